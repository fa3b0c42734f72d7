//! The settings of the log of writes.

use ringlane_config::JournalConfig;

use super::CliError;
use super::settings::{Settings, take_given};

/// The settings of the log, if there is one.
pub(super) fn resolve(settings: &Settings) -> Result<Option<JournalConfig>, CliError> {
    let Some(directory) = &settings.log_dir else {
        let given = [
            ("fsync", settings.fsync.is_some()),
            ("log-rewrite-size", settings.log_rewrite_size.is_some()),
        ];
        return match given.into_iter().find(|(_, is_given)| *is_given) {
            Some((name, _)) => {
                Err(CliError(format!("--{name} has no effect alone: give --log-dir too")))
            }
            None => Ok(None),
        };
    };
    let mut config = JournalConfig::new(directory.clone());
    take_given! { settings => config:
        fsync => fsync;
        log_rewrite_size => rewrite_bytes;
    }
    Ok(Some(config))
}
