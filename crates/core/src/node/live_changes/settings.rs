//! The changes of settings.

use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use super::{ChangeTicket, SETTING, SOFT_LIMIT};
use crate::node::SharedNode;
use ringlane_config::live::{self, Assignment, LIVE, LiveSetting, SettingChange};
use ringlane_pubsub::SoftLimit;
use ringlane_replication::host::EventSetting;
use ringlane_shared::register::{Change, Register, Subject};
use ringlane_types::wire::{CodecError, Reader};

const EVENTS: &str = "notify-keyspace-events";

/// The outcome of a change of settings.
#[derive(Debug)]
pub struct ChangedSettings {
    /// The settings that have a new value on this node.
    pub changes: Vec<SettingChange>,
    /// `None` if they concern no other node.
    pub ticket: Option<ChangeTicket>,
}

impl SharedNode {
    /// Changes all of these settings or none, and logs the changes. `by` names their source.
    ///
    /// # Errors
    /// A sentence that says why they cannot be changed.
    pub fn change_settings(
        &self,
        wanted: &[Assignment],
        by: &str,
    ) -> Result<ChangedSettings, String> {
        self.change_with_soft_limit(wanted, None, by)
    }

    /// The same, and also sets the soft limit of a subscriber's backlog.
    pub(crate) fn change_with_soft_limit(
        &self,
        wanted: &[Assignment],
        soft_limit: Option<SoftLimit>,
        by: &str,
    ) -> Result<ChangedSettings, String> {
        let (changes, ticket) = self.record_changes(|register| -> Result<_, String> {
            let changes = self.change_own_settings(wanted, by)?;
            for (name, change) in self.shared_values(wanted, &changes) {
                self.record_setting(register, name, change);
            }
            if let Some(limit) = soft_limit {
                *self.soft_limit() = limit;
                if self.config.mode().leads_all_keys() {
                    let value =
                        [limit.bytes as u64, limit.duration.as_secs()].map(u64::to_le_bytes);
                    register.record(Subject::new(SOFT_LIMIT, b""), self.change_to(value.concat()));
                }
            }
            Ok(changes)
        });
        Ok(ChangedSettings { changes: changes?, ticket })
    }

    /// Applies the changed lines of this node's file. They reach other nodes where they end a client's change.
    ///
    /// # Errors
    /// A sentence that says why they cannot be applied.
    pub fn load_settings(&self, wanted: &[Assignment]) -> Result<Vec<SettingChange>, String> {
        let (changes, _) = self.record_changes(|register| {
            let changes = self.change_own_settings(wanted, "SIGHUP")?;
            for (name, change) in self.shared_values(wanted, &changes) {
                if name == EVENTS && self.config.mode().leads_all_keys() {
                    self.record_setting(register, name, change);
                } else if register.overrides_file(&Subject::new(SETTING, name.as_bytes())) {
                    self.record_setting(register, name, Change { is_from_file: true, ..change });
                }
            }
            Ok(changes)
        });
        changes
    }

    /// Gives a setting its configured value again, unless a client's change for all nodes is in force.
    pub fn reset_unless_shared(&self, name: &str) {
        let register = &self.live_changes().register;
        if !register.overrides_file(&Subject::new(SETTING, name.as_bytes()))
            && let Some(value) = LiveSetting::named(name).and_then(|it| it.value(&self.config))
            && let Err(why) = self.change_own_settings(&[(name.into(), value)], "the configuration")
        {
            log::warn!(kind = "settings"; "cannot return to the configured {name}: {why}");
        }
    }

    /// The values that other nodes must get. One that has not changed counts too: they may have been started with another.
    fn shared_values(
        &self,
        wanted: &[Assignment],
        changes: &[SettingChange],
    ) -> Vec<(&'static str, Change)> {
        let settings = self.settings();
        let is_set = |name| {
            wanted.iter().any(|it| live::setting_of(it) == name)
                || changes.iter().any(|it| it.name == name)
        };
        let is_store = self.config.mode().leads_all_keys();
        let is_shared = |name| match name {
            EVENTS => self.config.cluster.is_some(),
            _ => is_store && live::decides_results(name),
        };
        let shared = LIVE.iter().filter(|it| is_shared(it.name) && is_set(it.name));
        shared
            .filter_map(|it| Some((it.name, self.change_to(it.value(&settings)?.into()))))
            .collect()
    }

    fn record_setting(&self, register: &mut Register, name: &str, change: Change) {
        let subject = Subject::new(SETTING, name.as_bytes());
        register.record(subject.clone(), change);
        register.get(&subject).into_iter().for_each(|it| self.offer_events(&subject, &it.change));
    }

    pub(super) fn adopt_setting(&self, subject: &Subject, change: &Change) -> Result<(), String> {
        if subject.kind == SOFT_LIMIT {
            *self.soft_limit() =
                read_soft_limit(&change.value).or(Err("the soft limit is malformed"))?;
            return Ok(());
        }
        let [name, value] = [&*subject.name, &change.value].map(String::from_utf8_lossy);
        self.change_own_settings(&[(name.into(), value.into())], "another node")?;
        self.offer_events(subject, change);
        Ok(())
    }

    /// Lets the replicator send a new `notify-keyspace-events` in the way that nodes of 0.3.0 understand.
    fn offer_events(&self, subject: &Subject, change: &Change) {
        if let Some(log) = self.replication.as_ref().filter(|_| *subject.name == *EVENTS.as_bytes())
        {
            log.events_version.store(change.stamp, SeqCst);
        }
    }

    /// The setting `notify-keyspace-events`, for a node of 0.3.0.
    pub(crate) fn event_setting(&self) -> EventSetting {
        let register = &self.live_changes().register;
        let entry = register.get(&Subject::new(SETTING, EVENTS.as_bytes()));
        let letters = self.settings().notifications.keyspace_events.to_string();
        EventSetting { version: entry.map_or(0, |it| it.change.stamp), letters }
    }

    /// Takes over that setting from such a node, unless this node has a later one or the letters are invalid.
    pub(crate) fn adopt_event_setting(&self, EventSetting { version, letters }: EventSetting) {
        let subject = Subject::new(SETTING, EVENTS.as_bytes());
        let is_valid = self.check_settings(&[(EVENTS.into(), letters.clone())]).is_ok();
        let change = Change { stamp: version, is_from_file: false, value: letters.into() };
        self.record_changes(|register| {
            if is_valid && register.merge(&subject, change.clone()) {
                self.adopt_setting(&subject, &change).expect("the letters were checked");
            }
        });
    }
}

fn read_soft_limit(value: &[u8]) -> Result<SoftLimit, CodecError> {
    let mut reader = Reader::new(value);
    Ok(SoftLimit { bytes: reader.u64()? as usize, duration: Duration::from_secs(reader.u64()?) })
}
