//! The node's current settings.
//!
//! A change replaces the whole [`Config`] and increments a counter. Each core checks the counter
//! once per event-loop iteration, and then applies the settings that concern it. So the request
//! path reads no setting that another thread writes.

use std::sync::atomic::Ordering;
use std::sync::{Arc, MutexGuard};

use log::Level;

use super::{SharedNode, level_filter};
use ringlane_cluster_types::quorum::AgreedQuorums;
use ringlane_config::Config;
use ringlane_config::live::{self, Assignment, SettingChange};
use ringlane_pubsub::SoftLimit;
use ringlane_types::log_limiter::LogKind;
use ringlane_types::users::Users;

impl SharedNode {
    /// The settings as they are now.
    pub fn settings(&self) -> Arc<Config> {
        self.settings.lock().expect("a panic ends the process").clone()
    }

    /// The soft limit of a subscriber's backlog.
    pub(crate) fn soft_limit(&self) -> MutexGuard<'_, SoftLimit> {
        self.soft_limit.lock().expect("a panic ends the process")
    }

    /// How many times the settings have changed.
    #[inline]
    pub fn settings_news(&self) -> u64 {
        self.settings_news.load(Ordering::Acquire)
    }

    /// Changes all of these settings or none, on this node alone.
    ///
    /// # Errors
    /// A sentence that says why they cannot be changed.
    pub fn change_own_settings(
        &self,
        wanted: &[Assignment],
        by: &str,
    ) -> Result<Vec<SettingChange>, String> {
        if let Some((name, _)) = wanted.iter().find(|(name, _)| live::is_agreed(name)) {
            return Err(format!(
                "{name} is agreed by the members: use PATCH /config on the admin port"
            ));
        }
        let settings = self.settings.lock().expect("a panic ends the process");
        let new = self.checked(&settings, wanted)?;
        Ok(self.publish(settings, new, by))
    }

    /// Copies the quorums of a new roster into the settings, for display. The coordinators take
    /// them from the roster itself.
    pub fn record_quorums(&self, agreed: AgreedQuorums) {
        let settings = self.settings.lock().expect("a panic ends the process");
        let mut new = Config::clone(&settings);
        new.cluster.iter_mut().for_each(|it| it.replication = it.replication.as_agreed(agreed));
        self.publish(settings, new, "the roster");
    }

    fn publish(
        &self,
        mut settings: MutexGuard<'_, Arc<Config>>,
        new: Config,
        by: &str,
    ) -> Vec<SettingChange> {
        let mut changes = live::differences(&settings, &new);
        if new.told_zone != settings.told_zone {
            let old = settings.told_zone.clone();
            let new = new.told_zone.clone();
            changes.push(SettingChange { name: "availability-zone", old, new });
        }
        if changes.is_empty() {
            return changes;
        }
        self.keyspace_events.store(new.notifications.keyspace_events.bits(), Ordering::Relaxed);
        self.change_slow_log(|slow_log| slow_log.configure(new.slow_log));
        // A change of the level is logged if either level shows it.
        let level = (new.log != settings.log).then(|| level_filter(new.log));
        level.inspect(|&level| log::set_max_level(level.max(log::max_level())));
        self.log_changes(&changes, by);
        if let Some(level) = level {
            self.verbosity.store(0, Ordering::Relaxed);
            log::set_max_level(level);
        }
        *settings = Arc::new(new);
        self.settings_news.fetch_add(1, Ordering::SeqCst);
        drop(settings);
        self.wake_all();
        changes
    }

    /// Checks whether these settings could be changed.
    ///
    /// # Errors
    /// A sentence that says why they cannot be changed.
    pub fn check_settings(&self, wanted: &[Assignment]) -> Result<Config, String> {
        self.checked(&self.settings(), wanted)
    }

    /// The settings `now` with `wanted`, if this node can run with them.
    fn checked(&self, now: &Config, wanted: &[Assignment]) -> Result<Config, String> {
        let new = live::changed(&self.config, now, wanted).map_err(|error| error.to_string())?;
        if new.connections_max > now.connections_max {
            let needed = self.other_files + u64::from(new.connections_max);
            let allowed = self.host.raise_file_limit(needed);
            if allowed < needed {
                return Err(format!(
                    "{needed} open files are needed for {} connections but the limit is \
                     {allowed}: allow at most {}, or raise it with `prlimit`",
                    new.connections_max,
                    allowed.saturating_sub(self.other_files)
                ));
            }
        }
        Ok(new)
    }

    fn log_changes(&self, changes: &[SettingChange], by: &str) {
        let shown = |value: &str| if value.is_empty() { "\"\"".into() } else { value.to_owned() };
        let part = |it: &SettingChange| {
            format!("{} from {} to {}", it.name, shown(&it.old), shown(&it.new))
        };
        let line = changes.iter().map(part).collect::<Vec<_>>().join(", ");
        self.log(Level::Info, LogKind::Settings, &line, format_args!("{by} has changed {line}"));
    }
}

/// Returns a cheaply cloned copy of `config` without users; the current users are stored elsewhere.
pub(super) fn without_users(config: &Config) -> Config {
    let mut config = config.clone();
    config.auth_file.iter_mut().for_each(|file| file.users = Users::default());
    config
}
