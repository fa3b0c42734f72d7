//! Validates the per-client limits: request size, pipeline depth and buffer sizes.

use crate::size::Size;
use crate::{ConfigError, Queues, require};
use ringlane_protocol::Limits;

impl Queues {
    pub(crate) fn check(&self) -> Result<(), ConfigError> {
        require(self.mesh_ring_bytes.is_power_of_two() && self.mesh_ring_bytes >= 1024, || {
            format!("a mesh ring of {} bytes is not a power of two from 1024", self.mesh_ring_bytes)
        })?;
        let buffers = self.receive_buffers;
        require(buffers.is_power_of_two() && buffers <= 32_768, || {
            format!("{buffers} receive buffers are not a power of two up to 32768")
        })?;
        require(self.receive_buffer_bytes >= 256, || {
            format!("receive buffers of {} bytes are below 256", self.receive_buffer_bytes)
        })?;
        self.check_client_limits()?;
        require(self.pipeline_depth_max > 0, || {
            "a pipeline depth of 0 admits no request: allow at least 1".into()
        })
    }

    pub(crate) fn check_client_limits(&self) -> Result<(), ConfigError> {
        let least = Limits::WORDS_LEAST;
        let most = Limits::WORDS_MOST;
        require((least..=most).contains(&(self.words_max as usize)), || {
            format!("--max-arguments is out of range: use {least} to {most}")
        })?;
        for (flag, bytes, least, most) in [
            ("--query-buffer", self.multiget_line_bytes_max, 8 << 10, 1 << 30),
            ("--output-buffer", self.output_bytes_max, 4 << 10, 16 << 20),
        ] {
            require((least..=most).contains(&u64::from(bytes)), || {
                let least = Size(least);
                let most = Size(most);
                format!("{flag} is out of range: use {least} to {most}; a plain number counts MiB")
            })?;
        }
        Ok(())
    }
}
