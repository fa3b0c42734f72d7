//! The setting `--follow`: the prefixes whose rows a sidecar loads and invalidates.

use ringlane_types::backing::{PREFIX_BYTES_MAX, PREFIXES_MAX};

use super::{Config, ConfigError, require};

impl Config {
    pub(super) fn check_followed_prefixes(&self) -> Result<(), ConfigError> {
        let followed = self.followed_prefixes();
        for prefix in &followed {
            require((1..=PREFIX_BYTES_MAX).contains(&prefix.len()), || {
                format!("--follow needs a prefix of 1 to {PREFIX_BYTES_MAX} bytes")
            })?;
            require(self.backed.iter().all(|it| !prefix.starts_with(&it.prefix)), || {
                format!("--follow {prefix} lies within a prefix of --backed: choose another")
            })?;
        }
        require(followed.len() + self.backed.len() <= PREFIXES_MAX, || {
            format!("--follow and --backed take up to {PREFIXES_MAX} prefixes together")
        })
    }
}
