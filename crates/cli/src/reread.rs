//! Reloads the configuration file on SIGHUP.
//!
//! Only the settings that have changed in the file since it was last accepted are applied.
//!
//! Rejected alternative: applying the whole file again. SIGHUP is also sent for each new
//! certificate, and would undo the settings that operators have changed at run time.

use std::path::PathBuf;

use ringlane_config::live::{Assignment, LiveSetting, is_agreed};
use ringlane_config::reload::{FileChanges, SettingsFile};
use ringlane_sys::host::HostFacts;

use super::settings::Settings;
use super::{file, resolve};

/// The file of a node, and the flags that win over it.
#[derive(Debug)]
pub struct ConfigFile {
    path: PathBuf,
    flags: Settings,
    /// Both together, as last accepted.
    accepted: Settings,
    /// The same at the start: what cannot change is still so.
    started: Settings,
}

impl ConfigFile {
    /// The file that has given the settings `merged` together with `flags`.
    pub fn new(path: PathBuf, flags: Settings, merged: Settings) -> Self {
        Self { path, flags, started: merged.clone(), accepted: merged }
    }
}

impl SettingsFile for ConfigFile {
    fn name(&self) -> String {
        std::path::absolute(&self.path).unwrap_or_else(|_| self.path.clone()).display().to_string()
    }

    fn read_again(
        &mut self,
        accept: &dyn Fn(FileChanges) -> Result<(), String>,
    ) -> Result<(), String> {
        let now = self.flags.clone().or(file::read(&self.path).map_err(|error| error.0)?);
        let shown = self.path.display();
        let resolved = resolve::resolve(now.clone(), &HostFacts::gather());
        let config = resolved.map_err(|error| format!("{shown}: {error}"))?.config;
        let mut changes = FileChanges::default();
        let unlike_start = self.started.differences(&now);
        for changed in self.accepted.differences(&now) {
            let name = changed.shorthand_for.unwrap_or(changed.name);
            let assignment = |setting: &LiveSetting| -> Option<Assignment> {
                Some((setting.name.into(), setting.value(&config)?))
            };
            match LiveSetting::named(name).filter(|_| !is_agreed(name)).and_then(assignment) {
                Some(assignment) => changes.live.push(assignment),
                None if unlike_start.iter().any(|it| it.name == changed.name) => {
                    changes.fixed.push(changed.name.into())
                }
                None => {}
            }
        }
        accept(changes).map_err(|why| format!("{shown}: {why}"))?;
        self.accepted = now;
        Ok(())
    }
}
