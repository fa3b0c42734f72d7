//! The settings of memory that outlives the process.

use ringlane_config::{MemoryPlace, WarmConfig};

use super::CliError;
use super::settings::Settings;

/// The settings of such memory, if the node has any.
pub(super) fn resolve(settings: &Settings) -> Result<Option<WarmConfig>, CliError> {
    let refuse = |sentence: &str| Err(CliError(sentence.into()));
    let place = match (&settings.memory_dir, settings.memory_fd_store.unwrap_or(false)) {
        (Some(_), true) => {
            return refuse("give either --memory-dir or --memory-fd-store, not both");
        }
        (Some(path), false) => MemoryPlace::Directory(path.clone()),
        (None, true) => MemoryPlace::FdStore,
        (None, false) if settings.memory_max_age.is_some() => {
            return refuse(
                "--memory-max-age has no effect alone: give --memory-dir or --memory-fd-store too",
            );
        }
        (None, false) => return Ok(None),
    };
    let age_max = settings.memory_max_age.map_or(WarmConfig::AGE_MAX, |age| age.0);
    Ok(Some(WarmConfig { place, age_max }))
}
