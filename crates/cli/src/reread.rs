//! The configuration file, read again for SIGHUP.
//!
//! What counts is what has changed in the file since it was last accepted. Refused: to make the file true again as a
//! whole, since the same signal is sent for each new certificate, and would undo what operators have set meanwhile.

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

/// The keys whose values differ now. Users and keys are followed by other means, so only their paths count.
fn changed_keys(before: &Settings, now: &Settings) -> Vec<String> {
    let users = |it: &Settings| it.auth_file.as_ref().map(|file| file.0.path.clone());
    let key = |it: &Settings| it.cluster_key_file.as_ref().map(|file| file.path.clone());
    let mut keys = now.differences(before);
    keys.retain(|name| match name.as_str() {
        "auth-file" => users(now) != users(before),
        "cluster-key-file" => key(now) != key(before),
        _ => true,
    });
    keys.extend((now.verbose != before.verbose).then(|| "verbose".into()));
    keys
}

impl SettingsFile for ConfigFile {
    fn read_again(
        &mut self,
        accept: &dyn Fn(FileChanges) -> Result<(), String>,
    ) -> Result<(), String> {
        let now = self.flags.clone().or(file::read(&self.path).map_err(|error| error.0)?);
        let shown = self.path.display();
        let resolved = resolve::resolve(now.clone(), &HostFacts::gather());
        let config = resolved.map_err(|error| format!("{shown}: {error}"))?.config;
        let mut changes = FileChanges::default();
        let unlike_start = changed_keys(&self.started, &now);
        for key in changed_keys(&self.accepted, &now) {
            let name = match key.as_str() {
                "disable-evictions" => "eviction",
                "verbose" => "log",
                name => name,
            };
            let assignment = |setting: &LiveSetting| -> Option<Assignment> {
                Some((setting.name.into(), setting.value(&config)?))
            };
            match LiveSetting::named(name).filter(|_| !is_agreed(name)).and_then(assignment) {
                Some(assignment) => changes.live.push(assignment),
                None if unlike_start.contains(&key) => changes.fixed.push(key),
                None => {}
            }
        }
        accept(changes).map_err(|why| format!("{shown}: {why}"))?;
        self.accepted = now;
        Ok(())
    }
}
