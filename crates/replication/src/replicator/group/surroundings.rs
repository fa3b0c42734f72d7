//! Gives a replica its links, its store and the parts of copies.

use bytes::Bytes;

use crate::cores::Cores;
use crate::protocol::{
    Change, Effects, Event, Message, NotStored, PartOutcome, PartQuery, Progress,
};
use crate::replicator::storage::applier::Applier;
use crate::replicator::storage::copies::Copies;
use crate::replicator::storage::group_state::put_header;
use crate::replicator::transport::post::{Post, Topic};
use ringlane_cluster_types::term::NodeId;
use ringlane_journal::{JournalRecord, JournalRecords, KeyState};
use ringlane_types::wire::Writer;

/// What a replica acts on.
pub(crate) struct Surroundings {
    pub(crate) store: Applier,
    pub(crate) copies: Copies,
    /// Names the group in messages.
    pub(crate) digest: u64,
    /// What the replica has reported since the replicator last looked.
    pub(crate) events: Vec<Event>,
    /// The replica waits for capacity of a stream, or for a part of a copy.
    pub(crate) is_stalled: bool,
}

/// The surroundings of a replica during one call.
pub(crate) struct ReplicaEffects<'e, 'c> {
    around: &'e mut Surroundings,
    post: &'e mut Post,
    cores: &'e mut Cores<'c>,
}

impl Surroundings {
    pub(crate) fn new(store: Applier) -> Self {
        let copies = Copies::new(store.keys().clone());
        let digest = store.keys().arcs.digest();
        Self { store, copies, digest, events: Vec::new(), is_stalled: false }
    }

    pub(crate) fn has_work(&self) -> bool {
        self.is_stalled
            || !self.store.is_idle()
            || !self.copies.is_empty()
            || !self.events.is_empty()
    }

    pub(crate) fn with<'e, 'c>(
        &'e mut self,
        post: &'e mut Post,
        cores: &'e mut Cores<'c>,
    ) -> ReplicaEffects<'e, 'c> {
        ReplicaEffects { around: self, post, cores }
    }
}

impl Effects for ReplicaEffects<'_, '_> {
    fn send(&mut self, to: NodeId, message: &Message<'_>) {
        let write = |out: &mut Vec<u8>| {
            out.put_u64(self.around.digest);
            message.write(out);
        };
        self.post.send(to, Topic::Log, write, &Bytes::new());
    }

    fn send_records(&mut self, to: NodeId, message: &Message<'_>, records: &Bytes) {
        let write = |out: &mut Vec<u8>| {
            out.put_u64(self.around.digest);
            _ = message.write_head(out);
        };
        self.post.send(to, Topic::Log, write, records);
    }

    fn is_linked(&self, node: NodeId) -> bool {
        self.post.outboxes.contains_key(&node)
    }

    fn has_capacity(&mut self, to: NodeId) -> bool {
        let has_capacity = self.post.has_capacity(to);
        self.around.is_stalled |= !has_capacity;
        has_capacity
    }

    fn store(&mut self, change: Change<'_>, progress: Progress) -> Result<(), NotStored> {
        let is_whole = self.around.store.keys().arcs.is_whole();
        match change {
            Change::Clear if !is_whole => self.cores.shared.status().full_copies += 1,
            Change::Discard if !is_whole => {}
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
            // A flush by version holds in the whole cluster, whichever log has it.
            Ok(JournalRecord::Flush(_, version)) => version.is_some(),
            other => matches!(other, Ok(JournalRecord::Turn { .. } | JournalRecord::Mark(_))),
        })
    }

    fn read_part(&mut self, query: PartQuery<'_>, part: &mut Vec<u8>) -> PartOutcome {
        self.around.is_stalled = true;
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
