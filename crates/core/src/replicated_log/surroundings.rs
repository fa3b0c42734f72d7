//! Gives a replica its links, its store and the parts of copies.

use bytes::Bytes;

use super::copies::Copies;
use super::cores::Cores;
use super::group_state::put_header;
use super::store::Store;
use super::stream::Outbox;
use super::streams::Outboxes;
use ringlane_journal::{JournalRecord, JournalRecords, KeyState};
use ringlane_replication::{
    Change, Effects, Event, Message, NodeId, NotStored, PartOutcome, PartQuery, Progress,
};
use ringlane_types::wire::Writer;

/// What a message on a stream is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Topic {
    Log,
    /// Changes of the loaded scripts.
    Scripts,
    ScriptProbe,
    /// The reply to a probe.
    AllScripts,
    /// Whether the sender is about to run out of memory.
    Full,
    /// The setting `notify-keyspace-events`.
    Events,
}

impl Topic {
    /// The topic and the body of a message, if it is from the cluster with this `lineage`.
    pub(super) fn of(message: &[u8], lineage: u64) -> Option<(Self, &[u8])> {
        let (topic, body) = message.strip_prefix(&lineage.to_le_bytes())?.split_first()?;
        let topics = [
            Self::Log,
            Self::Scripts,
            Self::ScriptProbe,
            Self::AllScripts,
            Self::Full,
            Self::Events,
        ];
        Some((*topics.get(usize::from(*topic))?, body))
    }
}

/// What a replica acts on.
pub(super) struct Surroundings {
    pub(super) store: Store,
    pub(super) copies: Copies,
    pub(super) outboxes: Outboxes,
    /// What the replica has reported since the replicator last looked.
    pub(super) events: Vec<Event>,
}

/// The surroundings of a replica during one call.
pub(super) struct ReplicaEffects<'e, 'c> {
    around: &'e mut Surroundings,
    cores: &'e mut Cores<'c>,
}

impl Surroundings {
    pub(super) fn new(store: Store) -> Self {
        Self { store, copies: Copies::default(), outboxes: Outboxes::new(), events: Vec::new() }
    }

    /// Sends a message. False if the stream is full, or there is none.
    pub(super) fn offer(&mut self, to: NodeId, topic: Topic, body: &[u8]) -> bool {
        let has_capacity = self.outboxes.get(&to).is_some_and(Outbox::has_capacity);
        if has_capacity {
            self.send(to, topic, |out| out.put(body), &Bytes::new());
        }
        has_capacity
    }

    /// A message follows the id of its cluster: nodes of two clusters can have links until one yields.
    fn send(&mut self, to: NodeId, topic: Topic, write: impl FnOnce(&mut Vec<u8>), tail: &Bytes) {
        if let Some(outbox) = self.outboxes.get_mut(&to) {
            outbox.push_with(tail, |out| {
                out.put_u64(self.store.checkpoint().lineage);
                out.put_u8(topic as u8);
                write(out);
            });
        }
    }

    pub(super) fn with<'e, 'c>(&'e mut self, cores: &'e mut Cores<'c>) -> ReplicaEffects<'e, 'c> {
        ReplicaEffects { around: self, cores }
    }
}

impl Effects for ReplicaEffects<'_, '_> {
    fn send(&mut self, to: NodeId, message: &Message<'_>) {
        self.around.send(to, Topic::Log, |out| message.write(out), &Bytes::new());
    }

    fn send_records(&mut self, to: NodeId, message: &Message<'_>, records: &Bytes) {
        self.around.send(to, Topic::Log, |out| _ = message.write_head(out), records);
    }

    fn is_linked(&self, node: NodeId) -> bool {
        self.around.outboxes.contains_key(&node)
    }

    fn has_capacity(&mut self, to: NodeId) -> bool {
        self.around.outboxes.get(&to).is_some_and(Outbox::has_capacity)
    }

    fn store(&mut self, change: Change<'_>, progress: Progress) -> Result<(), NotStored> {
        match change {
            Change::Clear => {
                log::info!(kind = "members"; "this replica has no log to continue: copying all keys");
                self.cores.shared.status().full_copies += 1;
            }
            Change::Discard => {
                log::info!(kind = "members"; "other nodes are the replicas: this node keeps no keys");
            }
            Change::Remove(_) => self.cores.shared.status().partial_copies += 1,
            Change::Apply(records) if self.around.store.lacks_keys() => {
                self.cores.shared.status().copied_bytes += records.len() as u64;
            }
            Change::Executed(_) | Change::Apply(_) => {}
        }
        self.around.store.add(change, progress)
    }

    /// Keys are encoded as the records that delete them.
    fn add_keys(&mut self, records: &[u8], keys: &mut Vec<u8>) -> bool {
        JournalRecords::new(records).all(|record| match record {
            Ok(JournalRecord::Key(key, _)) => {
                JournalRecord::Key(key, KeyState::Gone(None)).put(keys);
                true
            }
            other => matches!(other, Ok(JournalRecord::Turn { .. } | JournalRecord::Mark(_))),
        })
    }

    fn read_part(&mut self, query: PartQuery<'_>, part: &mut Vec<u8>) -> PartOutcome {
        let Surroundings { store, copies, .. } = &mut *self.around;
        if !store.is_applied() {
            return PartOutcome::Pending;
        }
        // The log's time has moved on with entries that the subscriber has yet to get.
        if !copies.is_amid_key(query) {
            put_header(store.state().next_version, store.state().time, part);
        }
        let outcome = copies.read(query, part, self.cores);
        if outcome == PartOutcome::Last {
            store.state().put_definitions(part);
        }
        outcome
    }

    fn report(&mut self, event: Event) {
        self.around.events.push(event);
    }
}
