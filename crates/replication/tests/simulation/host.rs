//! A node's store and disk, and the effects of its replica on them.

use ringlane_cluster_types::position::Position;
use ringlane_cluster_types::term::NodeId;
use ringlane_replication::protocol::{
    Body, Change, CopyScope, Effects, Event, Message, NotStored, PartOutcome, PartQuery, Progress,
};

use crate::history::History;
use crate::network::{Network, Packet};
use crate::store::{self, Store, decoded};

/// A persisted change. It has no records if it clears the store.
struct Written {
    records: Option<Vec<u8>>,
    progress: Progress,
}

pub struct Host {
    pub store: Store,
    /// The progress before the first change on the disk.
    initial: Progress,
    disk: Vec<Written>,
    synced: usize,
    /// No change of another node fits.
    pub is_full: bool,
}

impl Host {
    pub fn new(seed: u64, initial: Progress) -> Self {
        Self { store: Store::new(seed), initial, disk: Vec::new(), synced: 0, is_full: false }
    }

    pub fn unsynced(&self) -> usize {
        self.disk.len() - self.synced
    }

    fn progress_after(&self, changes: usize) -> Progress {
        self.disk[..changes].last().map_or(self.initial, |written| written.progress)
    }

    pub fn written_progress(&self) -> Progress {
        self.progress_after(self.disk.len())
    }

    pub fn synced_progress(&self) -> Progress {
        self.progress_after(self.synced)
    }

    pub fn sync(&mut self, changes: usize) {
        self.synced += changes.min(self.unsynced());
    }

    /// Loses the unsynced changes, and loads the others into new shards.
    pub fn recover(&mut self, seed: u64) {
        self.disk.truncate(self.synced);
        self.store = Store::new(seed);
        let cleared = self.disk.iter().rposition(|it| it.records.is_none()).unwrap_or(0);
        for records in self.disk[cleared..].iter().filter_map(|it| it.records.as_ref()) {
            self.store.apply(decoded(records));
        }
    }

    /// Makes every change on the disk say that more may have been acknowledged.
    pub fn forget_bounds(&mut self) {
        self.initial = self.initial.without_unsynced();
        self.disk.iter_mut().for_each(|it| it.progress = it.progress.without_unsynced());
    }
}

/// The surroundings of one node's replica during a call.
pub struct Surroundings<'w> {
    pub node: usize,
    pub host: &'w mut Host,
    pub network: &'w mut Network,
    pub history: &'w mut History,
    pub events: &'w mut Vec<(usize, Event)>,
    /// The leader has reported a loss, and has yet to append the first entry of its term.
    pub is_lossy: bool,
}

impl Surroundings<'_> {
    fn record_entry(&mut self, records: &[u8], position: Position) {
        let previous = self.host.written_progress().data.unwrap_or_default();
        let digest = self.host.store.digest();
        if records.is_empty() {
            self.history.check_store(previous, digest);
        }
        if std::mem::take(&mut self.is_lossy) {
            self.history.lossy_term = self.history.lossy_term.max(position.term);
        }
        self.history.record_entry(position, previous, digest);
    }
}

impl Effects for Surroundings<'_> {
    fn send(&mut self, to: NodeId, message: &Message<'_>) {
        match message.body {
            Body::Accept { copy: CopyScope::All, .. } => self.history.count("copy of all keys"),
            Body::Accept { copy: CopyScope::Keys, .. } => self.history.count("copy of some keys"),
            Body::Accept { end, .. } if end.term < message.term => self.history.count("adoption"),
            Body::Part { number: 1.., .. } => self.history.count("later part"),
            _ => {}
        }
        let mut bytes = Vec::new();
        message.write(&mut bytes);
        self.network.send(Packet { from: self.node, to: to.0 as usize, bytes });
    }

    fn is_linked(&self, node: NodeId) -> bool {
        self.network.is_linked(self.node, node.0 as usize)
    }

    fn has_capacity(&mut self, to: NodeId) -> bool {
        self.network.has_capacity(self.node, to.0 as usize)
    }

    fn store(&mut self, change: Change<'_>, progress: Progress) -> Result<(), NotStored> {
        let records = match change {
            Change::Clear | Change::Discard => {
                self.host.store.clear();
                None
            }
            Change::Remove(keys) => Some(self.host.store.remove(keys)),
            Change::Executed(records) => {
                self.record_entry(records, progress.data.expect("a leader has data"));
                Some(records.to_vec())
            }
            Change::Apply(records) if self.host.is_full => {
                self.host.store.apply(decoded(records).take(1));
                return Err(NotStored);
            }
            Change::Apply(records) => {
                let left_out = self.host.store.apply(decoded(records));
                if let Some(position) = progress.data {
                    assert_eq!(left_out, 0, "a record does not apply at {position:?}");
                    self.history.check_store(position, self.host.store.digest());
                }
                Some(records.to_vec())
            }
        };
        self.host.disk.push(Written { records, progress });
        Ok(())
    }

    fn add_keys(&mut self, records: &[u8], keys: &mut Vec<u8>) -> bool {
        store::add_keys(records, keys)
    }

    fn read_part(&mut self, query: PartQuery<'_>, part: &mut Vec<u8>) -> PartOutcome {
        let next = self.host.store.read_part(query.keys, query.cursor, part);
        next.map_or(PartOutcome::Last, PartOutcome::More)
    }

    fn report(&mut self, event: Event) {
        self.history.count(match event {
            Event::NeedsTerm { leader, .. } if leader.0 == self.node as u64 => "restarted leader",
            Event::NeedsTerm { .. } => "leader gives way",
            Event::CanSettle { .. } => "change of members",
            Event::DataLost { .. } => "loss",
            Event::StoreFailed => "full store",
        });
        self.is_lossy |= matches!(event, Event::DataLost { .. });
        self.events.push((self.node, event));
    }
}
