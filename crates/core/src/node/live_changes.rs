//! Keeps the changes that clients make at run time equal on all nodes: the users and keyspace events of any
//! cluster, and the settings, pauses and ACL log of a store. What a node announces about itself travels in the same way.
//!
//! The thread of a command applies its change and records it in the [`Register`], under one lock. The control
//! executor sends it over the managers' links, and the reply waits until all live nodes have confirmed it. No
//! leader is needed, so a user can be disabled during an outage. Nothing is stored: the changes last while any node runs.
//!
//! ```text
//! confirmation  boot u64 | (subject | why it cannot be applied) ...
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::MutexGuard;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Duration;

use log::Level;

use super::SharedNode;
use super::manager_reports::ManagerReport;
use ringlane_cluster::manager::{ClusterManager, ManagerEffect};
use ringlane_cluster::message::LiveChangesMessage;
use ringlane_cluster_types::identity::{Boot, NodeKey};
use ringlane_shared::register::{Change, Register, Subject};
use ringlane_types::log_limiter::LogKind;
use ringlane_types::time::Instant;
use ringlane_types::wire::{Reader, Writer};

mod announcements;
mod limits;
mod operations;
mod settings;
mod users;

pub use limits::STORED_LIMITS;
use limits::StoredLimits;
pub(crate) use operations::{CoreOrders, Pauses};
pub use settings::ChangedSettings;

/// The kinds of subjects. Each of the first three is a part of a user.
const USER_PARTS: [u8; 3] = [0, 1, 2];
const SETTING: u8 = 3;
const SOFT_LIMIT: u8 = 4;
const PAUSES: u8 = 5;
const STATISTICS_RESET: u8 = 6;
const ACL_LOG_RESET: u8 = 7;
const ACL_LOG: u8 = 8;
const HOST: u8 = 9;
const FOLLOWER_LAGS: u8 = 10;
const COPY_RATE: u8 = 11;
const KEY_COUNTS: u8 = 12;

/// How long a reply waits for a node that counts as alive.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(10);

/// How long after its start a node holds logins and the replies to changes, unless it has joined by then.
const JOIN_TIME: Duration = Duration::from_secs(2);
/// Why a change of a user is lost.
const CONFLICT: &str = "another client has changed that user at the same time, which prevails";

/// How far a starting node has come in learning of the changes. Those precede its first roster.
#[derive(Debug, Default)]
pub(super) struct Joining {
    is_done: AtomicBool,
    /// It is known to have no data of a cluster.
    is_new: AtomicBool,
    /// Users have changed before it was done.
    has_changed_users: AtomicBool,
}

/// A node's record of the changes.
#[derive(Debug, Default)]
pub(super) struct LiveChanges {
    register: Register,
    /// All live nodes have the changes up to this revision.
    confirmed: u64,
    /// A node that lacks later ones.
    slowest: String,
    /// The nodes that serve the clients may be out of reach.
    is_isolated: bool,
    /// A node of a release that shares no changes, until that has been logged.
    ignored_by: Option<NodeKey>,
    /// The key of this node.
    own: u64,
    acl_log_sent_at: Instant,
    /// `None` unless the node keeps its limits in a file.
    limits: Option<StoredLimits>,
    /// The confirmations that wait for that file, by their receivers.
    unsent: BTreeMap<NodeKey, Confirmation>,
}

/// The reply to another node's changes.
#[derive(Debug, Default)]
struct Confirmation {
    revision: u64,
    /// Each subject that this node cannot apply, with the reason.
    refusals: BTreeMap<Subject, String>,
}

/// The changes of one command, which the other nodes have yet to confirm.
#[derive(Clone, Debug)]
pub struct ChangeTicket {
    revisions: RangeInclusive<u64>,
    since: Instant,
}

impl SharedNode {
    fn live_changes(&self) -> MutexGuard<'_, LiveChanges> {
        self.live_changes.lock().expect("a panic ends the process")
    }

    /// Runs `change`, and has what it records sent to the other nodes. There is no ticket if that is nothing.
    fn record_changes<T>(
        &self,
        change: impl FnOnce(&mut Register) -> T,
    ) -> (T, Option<ChangeTicket>) {
        let register = &mut self.live_changes().register;
        let first = register.revision() + 1;
        let outcome = change(register);
        let revisions = first..=register.revision();
        if revisions.is_empty() {
            return (outcome, None);
        }
        self.report_to_manager(ManagerReport::LiveChanges);
        (outcome, Some(ChangeTicket { revisions, since: self.clock.now() }))
    }

    /// A client's change of this moment.
    fn change_to(&self, value: Vec<u8>) -> Change {
        Change { stamp: self.clock.now().as_millis(), is_from_file: false, value }
    }

    /// Whether all live nodes have applied the changes; `None` while that is open. The error is a sentence for the client.
    pub fn outcome_of(&self, ticket: &ChangeTicket) -> Option<Result<(), String>> {
        let mut changes = self.live_changes();
        if let Some(node) = changes.ignored_by.take() {
            let line = format_args!(
                "a node runs an earlier release: repeat changes of users and settings there"
            );
            self.log(Level::Warn, LogKind::Settings, node, line);
        }
        let stored = match changes.changes_limits(&ticket.revisions) {
            true => changes.limits_outcome(self.clock.now())?,
            false => Ok(()),
        };
        let but = if self.holds_logins() {
            return None;
        } else if let Err(why) = stored {
            format!("cannot {why}")
        } else if changes.confirmed < *ticket.revisions.end() {
            if self.clock.now().distance(ticket.since) < CONFIRMATION_TIMEOUT {
                return None;
            }
            format!("node {} has not confirmed it yet", changes.slowest)
        } else if let Some(refusal) = changes.register.refusal(&ticket.revisions) {
            refusal.into()
        } else if changes.is_isolated {
            "half of the members or more are out of reach, and get it when they return".into()
        } else {
            return Some(Ok(()));
        };
        Some(Err(format!("this node has made the change, but {but}")))
    }

    /// Handles the messages about changes among the `effects` of the manager's last event, and adds those that are due.
    pub fn exchange_changes(&self, manager: &ClusterManager, effects: &mut Vec<ManagerEffect>) {
        let now = self.clock.now();
        let changes = &mut *self.live_changes();
        self.record_acl_log(changes, manager.identity().key, now);
        self.announce_self(&mut changes.register, manager.identity().key);
        let mut sends = Vec::new();
        for effect in effects.extract_if(.., |it| matches!(it, ManagerEffect::LiveChanges { .. })) {
            if let ManagerEffect::LiveChanges { from, message } = effect {
                self.on_changes(changes, from, message, manager);
            }
        }
        sends.extend(changes.take_confirmations(manager.identity().boot, now));
        if changes.register.revision() > 0 {
            let peers = BTreeMap::from_iter(manager.peers().map(|it| (it.key, it.boot)));
            changes.register.set_peers(&peers);
            for &node in peers.keys() {
                let is_to_node =
                    |it: &_| matches!(it, ManagerEffect::Send { to, .. } if *to == node);
                let message =
                    changes.register.next_message(node, || effects.iter().any(is_to_node), now);
                sends.extend(message.map(|(revision, body)| {
                    send(node, &LiveChangesMessage::Changes { revision, body })
                }));
            }
            self.review_confirmations(changes, manager);
        }
        self.joining.is_new.store(!manager.has_cluster_data(), SeqCst);
        if manager.roster().is_some() && !self.joining.is_done.swap(true, SeqCst) {
            self.announce_user_news();
        }
        // A node that starts must know of a disabled user before it gets the roster, and with it clients.
        effects.splice(..0, sends);
    }

    fn review_confirmations(&self, changes: &mut LiveChanges, manager: &ClusterManager) {
        let slowest = changes.register.slowest_peer();
        let confirmed = slowest.map_or(changes.register.revision(), |(_, revision)| revision);
        let is_expected = manager.roster().is_some() || !self.joining.is_new.load(SeqCst);
        changes.is_isolated =
            self.config.mode().runs_log() && is_expected && manager.lacks_majority();
        if confirmed < changes.register.revision() {
            changes.slowest = slowest.map(|(node, _)| name_of(node, manager)).unwrap_or_default();
        }
        if confirmed > changes.confirmed {
            changes.confirmed = confirmed;
            self.announce_user_news();
        }
    }

    /// Handles a message of another node.
    fn on_changes(
        &self,
        changes: &mut LiveChanges,
        from: NodeKey,
        message: LiveChangesMessage,
        manager: &ClusterManager,
    ) {
        match message {
            LiveChangesMessage::Changes { revision, body } => {
                let refusals = self.adopt_changes(&mut changes.register, &body, manager);
                let confirmation = changes.unsent.entry(from).or_default();
                confirmation.revision = revision;
                confirmation.refusals.extend(refusals);
            }
            LiveChangesMessage::Confirmation { revision, body } => {
                let name = name_of(from, manager);
                let mut reader = Reader::new(&body);
                let boot = reader.u64().ok().map(Boot);
                if boot.is_none() {
                    changes.ignored_by = Some(from);
                }
                let register = &mut changes.register;
                register.confirm(from, boot, revision);
                while let (Ok(subject), Ok(why)) = (Subject::read(&mut reader), reader.long()) {
                    let refusal = format!("node {name} cannot: {}", String::from_utf8_lossy(why));
                    register
                        .get_mut(&subject)
                        .into_iter()
                        .for_each(|it| it.refusal = Some(refusal.clone()));
                }
            }
        }
    }

    /// Applies the new changes of a message. Returns those that it cannot apply, with the reasons.
    fn adopt_changes(
        &self,
        register: &mut Register,
        message: &[u8],
        manager: &ClusterManager,
    ) -> BTreeMap<Subject, String> {
        let mut reader = Reader::new(message);
        let mut subjects = Vec::new();
        let mut refusals = BTreeMap::new();
        while let (Ok(subject), Ok(change)) =
            (Subject::read(&mut reader), Change::read(&mut reader))
        {
            let applies = !change.is_from_file || register.overrides_file(&subject);
            // Such a part is computed from its former value, so of two at once, one is lost.
            let rival = register.unconfirmed(&subject).filter(|it| {
                USER_PARTS[1..].contains(&subject.kind) && it.change.value != change.value
            });
            let rival = rival.map(|it| it.revision);
            if register.merge(&subject, change) {
                rival.into_iter().for_each(|revision| register.record_loss(revision, CONFLICT));
                subjects.extend(applies.then_some(subject));
            } else if rival.is_some() {
                refusals.insert(subject, CONFLICT.into());
            }
        }
        let mut users = BTreeSet::new();
        for subject in &subjects {
            let Some(entry) = register.get(subject) else { continue };
            let outcome = match subject.kind {
                kind if USER_PARTS.contains(&kind) && !users.insert(&subject.name) => Ok(()),
                kind if USER_PARTS.contains(&kind) => {
                    self.adopt_user(register, &subject.name, &subjects)
                }
                SETTING | SOFT_LIMIT => self.adopt_setting(subject, &entry.change),
                _ => {
                    self.adopt_operation(subject, &entry.change.value, manager.identity().key);
                    Ok(())
                }
            };
            if let Err(why) = outcome {
                let line = format_args!("cannot apply a change from another node: {why}");
                self.log(Level::Warn, LogKind::Settings, &why, line);
                refusals.insert(subject.clone(), why);
            }
        }
        if !subjects.is_empty() {
            self.forget_deleted_users(register);
        }
        refusals
    }
}

impl LiveChanges {
    /// The confirmations of this `boot`, once it has stored its limits or failed to.
    fn take_confirmations(&mut self, boot: Boot, now: Instant) -> Vec<ManagerEffect> {
        if self.unsent.is_empty() {
            return Vec::new();
        }
        let Some(stored) = self.limits_outcome(now) else { return Vec::new() };
        let mut sends = Vec::new();
        for (node, Confirmation { revision, mut refusals }) in std::mem::take(&mut self.unsent) {
            if let Err(why) = &stored {
                refusals.extend(limits::subjects().map(|subject| (subject, why.clone())));
            }
            let mut body = Vec::new();
            body.put_u64(boot.0);
            for (subject, why) in refusals {
                subject.write(&mut body);
                body.put_long(why.as_bytes());
            }
            sends.push(send(node, &LiveChangesMessage::Confirmation { revision, body }));
        }
        sends
    }
}

fn send(to: NodeKey, message: &LiveChangesMessage) -> ManagerEffect {
    ManagerEffect::Send { to, bytes: message.encode() }
}

fn name_of(node: NodeKey, manager: &ClusterManager) -> String {
    manager.peers().find(|it| it.key == node).map(|it| it.id.to_string()).unwrap_or_default()
}
