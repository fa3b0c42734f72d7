//! What one client may send at once, and how much may wait for it.

use super::size::Size;
use super::{ConfigError, Queues, require};
use ringlane_protocol::Limits;

impl Queues {
    pub(super) fn check_client_limits(&self) -> Result<(), ConfigError> {
        let (least, most) = (Limits::WORDS_LEAST, Limits::WORDS_MOST);
        require((least..=most).contains(&(self.words_max as usize)), || {
            format!("--max-arguments is out of range: use {least} to {most}")
        })?;
        for (flag, bytes, least, most) in [
            ("--query-buffer", self.multiget_line_bytes_max, 8 << 10, 1 << 30),
            ("--output-buffer", self.output_bytes_max, 4 << 10, 16 << 20),
        ] {
            require((least..=most).contains(&u64::from(bytes)), || {
                format!("{flag} is out of range: use {} to {}", Size(least), Size(most))
            })?;
        }
        Ok(())
    }
}
