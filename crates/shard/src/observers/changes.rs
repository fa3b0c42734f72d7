//! The change feed: reports which keys recent calls to the shard have changed, and why.
//!
//! The feed is for consumers that must follow a shard, such as a log, keyspace notifications or
//! client-side caching. Without a consumer the feed costs nothing: requests reach it only on the
//! shard's slow path, and only removals check whether a feed exists. With a consumer, the shard
//! records the *keys* that a call may change. `Shard::take_changes` then visits each key with its
//! current record, borrowed from the shard's memory, so no value is copied unless the consumer
//! copies it. A flush is one change, however many keys it removes.
//!
//! Rejected alternatives: a callback per change would run in the middle of an operation. A copy of
//! each operation would omit evictions, and every consumer would have to recompute its effect.

use std::mem;

use super::Observers;
use crate::items::Items;
use crate::items::linking::RemovalReason;
use crate::versions::Versions;
use crate::versions::records::StoredRecord;
use ringlane_memory::item::Head;
use ringlane_types::call::{Call, KeyCommand};
use ringlane_types::hash::KeyHash;
use ringlane_types::key::{Database, Databases, Key, is_intent};
use ringlane_types::key_event::{KeyChange, KeyEvent};
use ringlane_types::program::{EventOverride, is_staging};
use ringlane_types::request::{Operation, Request, StoreMode};
use ringlane_types::time::{Deadline, Instant};

/// Why a record changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// A request.
    Client,
    /// A record from another replica.
    Replica,
    /// The record expired.
    Expiry,
    /// The record was evicted.
    Eviction,
}

/// A change of a shard.
#[derive(Clone, Copy, Debug)]
pub enum ShardChange<'s> {
    /// The record of a key changed.
    Record {
        /// The key.
        key: Key<'s>,
        /// Its record now, perhaps after several changes; `None` if there is none.
        record: Option<StoredRecord<'s>>,
        /// Why it changed.
        cause: Cause,
        /// The change as reported to clients; `None` for changes that are internal to the server.
        change: Option<KeyChange>,
        /// The client that made the change (see `Shard::set_change_origin`); 0 if unknown.
        author: u64,
    },
    /// Everything that was stored is gone.
    Flush {
        /// From these databases.
        databases: Databases,
        /// Only up to this version, if the shard has replicas.
        version: Option<u64>,
    },
    /// The feed overflowed: any record may have changed.
    Unknown,
}

/// Limit on the key bytes buffered until the consumer takes them: more than one turn changes.
const RECORDED_BYTES_MAX: usize = 4 << 20;

/// The changes that have not been taken yet.
#[derive(Default)]
pub(crate) struct Feed {
    recorded: Vec<Recorded>,
    /// The keys of `recorded`, one after another.
    keys: Vec<u8>,
    /// The last entry, if its outcome is not known yet.
    unsettled: Option<Unsettled>,
    /// The buffer overflowed, so some changes are missing.
    is_incomplete: bool,
}

/// A key's positions in `recorded` and `keys`.
#[derive(Clone, Copy)]
struct Unsettled {
    at: usize,
    key_at: usize,
    /// When it was recorded.
    now: Instant,
    /// The version of the expired item that the key had. The entry before this one is its expiry.
    expired: Option<u64>,
}

enum Recorded {
    Key {
        hash: KeyHash,
        database: Database,
        bytes: usize,
        cause: Cause,
        author: u64,
        becomes: Becomes,
    },
    Flush {
        databases: Databases,
        version: Option<u64>,
    },
}

/// What becomes of a record.
#[derive(Clone, Copy)]
enum Becomes {
    /// The record is as it was.
    Unchanged,
    /// The record counts as changed or gone, with an optional event.
    Known(Option<KeyEvent>),
    /// The record may have been changed by `event`.
    Changed { event: KeyEvent, before: Facts, after: Facts, terms: Terms },
}

/// What is known of a change from the request.
#[derive(Clone, Copy)]
struct Terms {
    cause: Cause,
    /// The request sets the version, which may stay the same though the value changes.
    names_version: bool,
    /// The request sets a deadline.
    names_deadline: bool,
    /// The key is missing only because the same command has deleted it.
    replaces: bool,
}

/// The fields compared to detect a change: version, deadline and marks.
type Facts = (u64, Option<(Deadline, u8)>);

fn facts(record: Option<StoredRecord<'_>>) -> Facts {
    record.map_or((0, None), |record| {
        (record.version, record.item.map(|item| (item.deadline, item.marks)))
    })
}

/// The version of a key's item, if that has expired and has not been removed yet.
fn expired_version(
    key: &[u8],
    hash: KeyHash,
    now: Instant,
    items: &Items,
    versions: &Versions,
) -> Option<u64> {
    let (_, head) = items.find_any(key, hash)?;
    let is_gone = facts(versions.record(key, hash, now, items)).1.is_none();
    (is_gone && !items.is_flushed(&head)).then_some(head.version)
}

impl Terms {
    fn of(operation: &Operation<'_>) -> Self {
        let names_version = match operation {
            Operation::Store(store) => store.cas.is_some(),
            Operation::Delete(delete) => delete.cas.is_some() || delete.empty.is_some(),
            Operation::Arithmetic(arithmetic) => arithmetic.cas.is_some(),
            _ => false,
        };
        let joins = |mode| matches!(mode, StoreMode::Append | StoreMode::Prepend);
        let names_deadline = match operation {
            Operation::Store(store) => !joins(store.mode),
            Operation::Call(Call { function: KeyCommand::Set, arguments, .. }) => {
                !arguments.skip(1).any(|option| option.eq_ignore_ascii_case(b"KEEPTTL"))
            }
            _ => false,
        };
        Self { cause: Cause::Client, names_version, names_deadline, replaces: false }
    }
}

impl Becomes {
    /// Returns whether the record changed, and the change to report to clients.
    fn outcome(self) -> (bool, Option<KeyChange>) {
        let (event, before, after, terms) = match self {
            Becomes::Unchanged => return (false, None),
            Becomes::Known(event) => return (true, event.map(KeyChange::only)),
            Becomes::Changed { event, before, after, terms } => (event, before, after, terms),
        };
        let has_changed = before != after || terms.names_version;
        let is_new = before.1.is_none();
        let change = match after.1 {
            None if is_new => None,
            None => Some(event.without_value()),
            Some((deadline, _)) => {
                let has_other = before.1.is_some_and(|(before, _)| before != deadline);
                let is_value = is_new || before.0 != after.0 || terms.names_version;
                if is_value && event != KeyEvent::Expire {
                    let is_set = is_new || has_other || terms.names_deadline;
                    let sets_deadline = is_set && deadline != Deadline::NEVER;
                    let is_new = is_new && !terms.replaces;
                    Some(KeyChange { is_new, sets_deadline, ..KeyChange::only(event) })
                } else if deadline == Deadline::NEVER {
                    has_other.then_some(KeyChange::only(KeyEvent::Persist))
                } else {
                    (has_other || is_value).then_some(KeyChange::only(KeyEvent::Expire))
                }
            }
        };
        (has_changed, change.filter(|_| has_changed))
    }
}

impl Feed {
    /// Whether the expiry of this item has been recorded before the change that replaces it.
    fn has_expiry_of(&self, hash: KeyHash, head: &Head) -> bool {
        self.unsettled.is_some_and(|Unsettled { at, expired, .. }| {
            expired == Some(head.version)
                && matches!(self.recorded[at], Recorded::Key { hash: it, .. } if it == hash)
        })
    }

    /// Records a key. Returns false if the buffer is full.
    fn record(&mut self, key: &[u8], hash: KeyHash, cause: Cause, becomes: Becomes) -> bool {
        if self.keys.len() + key.len() > RECORDED_BYTES_MAX {
            self.is_incomplete = true;
            return false;
        }
        self.keys.extend_from_slice(key);
        let database = hash.database();
        self.recorded.push(Recorded::Key {
            hash,
            database,
            bytes: key.len(),
            cause,
            author: 0,
            becomes,
        });
        true
    }
}

impl Observers {
    pub(crate) fn enable_feed(&mut self, follow: bool) {
        if follow != self.is_followed() {
            self.feed = follow.then(Box::default);
            self.record_watchers();
        }
    }

    /// Takes the feed away, so that it misses the changes until [`Observers::resume_feed`].
    pub(crate) fn suspend_feed(&mut self) -> Option<Box<Feed>> {
        self.feed.take()
    }

    pub(crate) fn resume_feed(&mut self, feed: Option<Box<Feed>>) {
        self.feed = feed;
    }

    pub(crate) fn take_changes(
        &mut self,
        now: Instant,
        items: &Items,
        versions: &Versions,
        mut visit: impl FnMut(ShardChange<'_>),
    ) {
        self.resolve_changes(items, versions);
        let Some(mut feed) = self.feed.take() else { return };
        let mut keys = &feed.keys[..];
        for recorded in &feed.recorded {
            match *recorded {
                Recorded::Flush { databases, version } => {
                    visit(ShardChange::Flush { databases, version })
                }
                Recorded::Key { hash, database, bytes, cause, author, becomes } => {
                    let (key, rest) = keys.split_at(bytes);
                    keys = rest;
                    let (has_changed, change) = becomes.outcome();
                    if has_changed && (change.is_some() || !is_staging(key)) {
                        let record = versions.record(key, hash, now, items);
                        let key = Key { database, bytes: key };
                        visit(ShardChange::Record { key, record, cause, change, author });
                    }
                }
            }
        }
        if mem::take(&mut feed.is_incomplete) {
            visit(ShardChange::Unknown);
        }
        feed.recorded.clear();
        feed.keys.clear();
        self.feed = Some(feed);
    }

    #[inline]
    pub(crate) fn changes_recorded(&self) -> usize {
        self.feed.as_ref().map_or(0, |feed| feed.recorded.len())
    }

    pub(crate) fn renumber_changes(
        &mut self,
        from: usize,
        renumbered: impl Fn(Database) -> Database,
    ) {
        for recorded in self.feed.iter_mut().flat_map(|feed| &mut feed.recorded).skip(from) {
            match recorded {
                Recorded::Key { database, .. } => *database = renumbered(*database),
                Recorded::Flush { databases, .. } => {
                    *databases =
                        databases.iter().map(&renumbered).fold(Databases::NONE, Databases::with);
                }
            }
        }
    }

    pub(crate) fn set_change_origin(&mut self, from: usize, client: u64) {
        for recorded in self.feed.iter_mut().flat_map(|feed| &mut feed.recorded[from..]) {
            if let Recorded::Key { cause: Cause::Client, author, .. } = recorded {
                *author = client;
            }
        }
    }

    #[inline]
    pub(crate) fn is_followed(&self) -> bool {
        self.feed.is_some()
    }

    pub(crate) fn notify_changes(&mut self, from: usize, reported: EventOverride) {
        let event = match reported {
            EventOverride::AsUsual => return,
            EventOverride::As(name) => return self.name_changes(from, name),
            EventOverride::Replacing(name) => {
                self.revise_terms(from, |terms| terms.replaces = true);
                return self.name_changes(from, name);
            }
            EventOverride::Only(event) => Some(event),
            EventOverride::Not => None,
        };
        for recorded in self.feed.iter_mut().flat_map(|feed| &mut feed.recorded[from..]) {
            // The later slices of a request stay silent.
            if let Recorded::Key { cause: Cause::Client, becomes, .. } = recorded
                && !matches!(becomes, Becomes::Known(None))
            {
                *becomes = Becomes::Known(event);
            }
        }
    }

    /// Renames the changes recorded after the first `from`, which are part of a larger command.
    pub(crate) fn name_changes(&mut self, from: usize, name: KeyEvent) {
        for recorded in self.feed.iter_mut().flat_map(|feed| &mut feed.recorded[from..]) {
            if let Recorded::Key { becomes: Becomes::Changed { event, .. }, .. } = recorded {
                *event = name;
            }
        }
    }

    /// Makes the requests after the first `from` count as changes, even if they have left the version as it was.
    pub(crate) fn confirm_changes(&mut self, from: usize) {
        self.revise_terms(from, |terms| terms.names_version = true);
    }

    fn revise_terms(&mut self, from: usize, revise: fn(&mut Terms)) {
        for recorded in self.feed.iter_mut().flat_map(|feed| &mut feed.recorded[from..]) {
            if let Recorded::Key { becomes: Becomes::Changed { terms, .. }, .. } = recorded {
                revise(terms);
            }
        }
    }

    /// Captures the last request's effect on its record, before anything else can change it.
    pub(crate) fn resolve_changes(&mut self, items: &Items, versions: &Versions) {
        let Some(mut feed) = self.feed.take() else { return };
        if let Some(Unsettled { at, key_at, now, expired }) = feed.unsettled.take()
            && let Recorded::Key { hash, bytes, becomes, .. } = &mut feed.recorded[at]
        {
            let key = &feed.keys[key_at..key_at + *bytes];
            if let Becomes::Changed { after, .. } = becomes {
                *after = facts(versions.record(key, *hash, now, items));
            }
            // An item that is still there reports its expiry when it is removed.
            if expired.is_some()
                && expired == expired_version(key, *hash, now, items, versions)
                && let Recorded::Key { becomes, .. } = &mut feed.recorded[at - 1]
            {
                *becomes = Becomes::Unchanged;
            }
        }
        self.feed = Some(feed);
    }

    /// Records the key of a request that may change its record.
    pub(crate) fn record_request(
        &mut self,
        request: &Request<'_>,
        now: Instant,
        items: &mut Items,
        versions: &Versions,
    ) {
        self.journal_request(request, now, items, versions);
        if self.feed.is_some() && request.operation.may_change() {
            let (event, terms) = (KeyEvent::of(&request.operation), Terms::of(&request.operation));
            self.record_change((request.key, request.hash), event, terms, now, items, versions);
        }
    }

    /// Overrides how clients are notified of the current request.
    pub(crate) fn notify_request(&mut self, reported: EventOverride) {
        let is_it =
            |recorded: &Recorded| matches!(recorded, Recorded::Key { cause: Cause::Client, .. });
        let feed = self.feed.as_ref().filter(|feed| !feed.is_incomplete);
        if let Some(from) = feed.and_then(|feed| feed.recorded.iter().rposition(is_it)) {
            self.notify_changes(from, reported);
        }
    }

    /// Records the key of a record that another replica sent.
    #[inline]
    pub(crate) fn record_replica(
        &mut self,
        key: &[u8],
        hash: KeyHash,
        now: Instant,
        items: &mut Items,
        versions: &Versions,
    ) {
        if !self.is_watched {
            return;
        }
        if self.is_saving() {
            self.save_before_change(key, hash, items, versions);
        }
        if self.journal.is_some() {
            self.journal_replica(key, hash, now, items, versions);
        }
        if self.feed.is_some() && !is_intent(key) {
            let terms = Terms {
                cause: Cause::Replica,
                names_version: false,
                names_deadline: true,
                replaces: false,
            };
            self.record_change((key, hash), KeyEvent::Set, terms, now, items, versions);
        }
    }

    /// Records that another replica has given the value of `key` to another key.
    pub(crate) fn record_renamed_away(&mut self, key: Key<'_>, items: &Items) {
        if let Some(feed) = &mut self.feed {
            let becomes = Becomes::Known(Some(KeyEvent::Deleted));
            feed.record(key.bytes, items.hash_key(key), Cause::Replica, becomes);
        }
    }

    /// Records that a replica drops a record. Clients are not notified.
    pub(crate) fn record_dropped(
        &mut self,
        key: &[u8],
        hash: KeyHash,
        items: &mut Items,
        versions: &Versions,
    ) {
        self.resolve_changes(items, versions);
        self.journal_drop(key, hash, items, versions);
        if let Some(feed) = self.feed.as_mut().filter(|_| !is_intent(key)) {
            feed.record(key, hash, Cause::Replica, Becomes::Known(None));
        }
    }

    fn record_change(
        &mut self,
        (key, hash): (&[u8], KeyHash),
        event: KeyEvent,
        terms: Terms,
        now: Instant,
        items: &Items,
        versions: &Versions,
    ) {
        self.resolve_changes(items, versions);
        let before = facts(versions.record(key, hash, now, items));
        // A store's follower hears of each expiry from its leader.
        let may_replace = terms.cause == Cause::Client || versions.has_tombstones();
        let expired = (may_replace && before.1.is_none())
            .then(|| expired_version(key, hash, now, items, versions))
            .flatten();
        if let Some(feed) = &mut self.feed {
            if expired.is_some() {
                feed.record(key, hash, Cause::Expiry, Becomes::Known(Some(KeyEvent::Expired)));
            }
            let becomes = Becomes::Changed { event, before, after: before, terms };
            let (at, key_at) = (feed.recorded.len(), feed.keys.len());
            if feed.record(key, hash, terms.cause, becomes) {
                feed.unsettled = Some(Unsettled { at, key_at, now, expired });
            }
        }
    }

    /// Records a removal that no request asked for.
    #[cold]
    #[inline(never)]
    pub(crate) fn record_removal(&mut self, head: &Head, reason: RemovalReason, items: &Items) {
        self.count_removal(head, items);
        self.record_unsaved(head, reason, items);
        self.journal_removal(head, reason, items);
        let (cause, event) = match reason {
            RemovalReason::Evicted => (Cause::Eviction, KeyEvent::Evicted),
            RemovalReason::Expired => (Cause::Expiry, KeyEvent::Expired),
            // Part of a request, or of a flush that is recorded as a whole.
            RemovalReason::Removed | RemovalReason::Flushed => return,
        };
        let memory = items.memory();
        let hash = head.hash(memory, items.hash_secret());
        if let Some(feed) = self.feed.as_mut().filter(|feed| !feed.has_expiry_of(hash, head)) {
            feed.record(head.key(memory), hash, cause, Becomes::Known(Some(event)));
        }
    }

    /// Records that any record may have changed.
    pub(crate) fn record_unknown_changes(&mut self) {
        self.feed.iter_mut().for_each(|feed| feed.is_incomplete = true);
    }

    /// Records a flush.
    pub(crate) fn record_flush(
        &mut self,
        databases: Databases,
        version: Option<u64>,
        items: &mut Items,
        versions: &Versions,
    ) {
        self.journal_flush(databases, version, items, versions);
        // A versioned flush is saved as its version, since newer records survive it.
        if let (Some(saving), None) = (&mut self.saving, version) {
            saving.record_flush(databases);
        }

        if let Some(feed) = &mut self.feed {
            feed.recorded.push(Recorded::Flush { databases, version });
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;
    use std::rc::Rc;
    use std::time::Duration;

    use super::*;
    use crate::{Eviction, LiveRecord, Shard, ShardConfig, TombstonePolicy};
    use ringlane_types::call::{Arguments, Call, KeyCommand};
    use ringlane_types::hash::HashSecret;
    use ringlane_types::key::{Database, KeyBuf};
    use ringlane_types::request::{Arithmetic, Delete, Get, Store, StoreMode, Value};

    /// What a listener can know of an item.
    type Known = (u64, Vec<u8>, u32, Deadline);

    fn known(record: Option<StoredRecord<'_>>) -> Option<Known> {
        let record = record?;
        let item = record.item?;
        Some((record.version, item.value.to_vec(), item.flags, item.deadline))
    }

    /// A shard, paired with the contents that its change feed has reported.
    struct Pair {
        shard: Shard,
        reported: HashMap<KeyBuf, Known>,
        causes: HashMap<&'static str, u32>,
        now: Instant,
        random: u64,
        /// Of a shard with replicas: what the last change had.
        version: Option<u64>,
    }

    /// Versions carry their time.
    fn written(version: u64) -> Instant {
        Instant::from_millis(version >> 20)
    }

    impl Pair {
        /// A shard that is followed, with replicas or alone.
        fn new(config: &ShardConfig, replicated: bool) -> Self {
            let mut shard = Shard::new(config, Rc::new(HashSecret::of_seed(7)), 0, 1);
            let lifetime = Duration::from_secs(5);
            if replicated {
                shard.enable_tombstones(TombstonePolicy { lifetime, bytes_max: 0, written });
            }
            shard.track_changes(true);
            let now = Instant::from_millis(1_700_000_000_000);
            let (reported, causes) = (HashMap::new(), HashMap::new());
            Self { shard, reported, causes, now, random: 99, version: replicated.then_some(0) }
        }

        /// The version of a change that is made now.
        fn next_version(&mut self) -> Option<u64> {
            let version = self.version.as_mut()?;
            *version = (*version + 1).max(self.now.as_millis() << 20);
            Some(*version)
        }

        fn below(&mut self, count: u64) -> u64 {
            self.random ^= self.random << 13;
            self.random ^= self.random >> 7;
            self.random ^= self.random << 17;
            (self.random >> 20) % count
        }

        fn listen(&mut self) {
            let (reported, causes) = (&mut self.reported, &mut self.causes);
            self.shard.take_changes(self.now, |change| match change {
                ShardChange::Record { key, record, cause, .. } => {
                    let name = ["client", "replica", "expiry", "eviction"][cause as usize];
                    *causes.entry(name).or_default() += 1;
                    match known(record) {
                        Some(item) => reported.insert(key.into(), item),
                        None => reported.remove(&KeyBuf::from(key)),
                    };
                }
                ShardChange::Flush { databases, version } => {
                    *causes.entry("flush").or_default() += 1;
                    let goes = |of: u64| version.is_none_or(|version| of <= version);
                    reported.retain(|key, item| !databases.contains(key.database) || !goes(item.0));
                }
                ShardChange::Unknown => panic!("it is asked often enough"),
            });
        }

        fn request(&mut self) {
            let number = self.below(30_000);
            let database = Database::from_bits([0, 0, 0, 3][self.below(4) as usize]);
            let key =
                format!("key {number}").repeat(if number.is_multiple_of(50) { 40 } else { 1 });
            let key = Key { database, bytes: key.as_bytes() };
            let soon = Deadline::at(self.now.after(Duration::from_millis(1 + self.below(9000))));
            let value = vec![b'0' + (number % 10) as u8; 1 + self.below(300) as usize];
            let set = Store::set(&value);
            let call =
                |function, arguments| Operation::Call(Call::new(function, Arguments(arguments)));
            let operation = match self.below(20) {
                0..=5 => Operation::Store(set),
                6..=7 => Operation::Store(Store { deadline: soon, flags: 7, ..set }),
                8 => Operation::Store(Store { mode: StoreMode::Append, ..set }),
                9 => Operation::Store(Store { mode: StoreMode::Add, ..set }),
                10 => Operation::Delete(Delete::default()),
                11 => Operation::Arithmetic(Arithmetic {
                    create: Some((number, soon)),
                    ..Arithmetic::by(1, false)
                }),
                12..=13 => Operation::Get(Get { touch: Some(soon), ..Get::default() }),
                14 => call(KeyCommand::GetDel, b""),
                15 => call(KeyCommand::SetRange, b"$1\r\n3\r\n$5\r\nother\r\n"),
                16 => call(KeyCommand::GetRange, b"$1\r\n0\r\n$1\r\n2\r\n"),
                _ => Operation::Get(Get::default()),
            };
            let hash = self.shard.hash_key(key);
            let request = Request { key: key.bytes, hash, operation };
            let Some(version) = self.next_version() else {
                self.shard.execute(&request, self.now);
                return;
            };
            if self.below(3) > 0 {
                self.shard.execute_as(&request, version, self.now);
                return;
            }
            let (flags, marks, value) = (3, 0, Value::Whole(&value));
            let deadline = if self.below(2) == 0 { soon } else { Deadline::NEVER };
            let item = LiveRecord { deadline, flags, marks, value, token: None };
            let item = (self.below(4) > 0).then_some(&item);
            let put = self.shard.put_record(key.bytes, hash, version, item, self.now);
            put.expect("others give way");
        }

        fn flush(&mut self, databases: Databases) {
            match self.next_version() {
                Some(version) => self.shard.flush_records(databases, version),
                None => self.shard.flush(databases),
            }
        }

        fn check(&mut self) {
            let mut held = HashMap::new();
            let mut cursor = Some(0);
            while let Some(at) = cursor {
                cursor = self.shard.scan_records(at, 1000, self.now, |key, record| {
                    known(Some(record)).map(|item| held.insert(KeyBuf::from(key), item));
                });
            }
            let now = self.now;
            self.reported.retain(|_, (.., deadline)| !deadline.is_past(now));
            assert_eq!(self.reported.len(), held.len());
            assert!(self.reported == held, "the feed tells all there is");
        }
    }

    /// Follows a shard that evicts and expires, and wants all of these causes to occur.
    fn rebuild(replicated: bool, causes: &[&str]) {
        let config = ShardConfig {
            memory_bytes: 2 << 20,
            item_bytes_max: 64 << 10,
            eviction: Eviction::Lru,
        };
        let mut pair = Pair::new(&config, replicated);
        for round in 1..=60_000 {
            pair.request();
            // Some listeners let several calls pass.
            if round % 3 == 0 {
                pair.listen();
            }
            if round % 10 == 0 {
                pair.now = pair.now.after(Duration::from_millis(5));
                pair.shard.maintain(pair.now, 5);
            }
            if round % 9_000 == 0 {
                pair.flush(Databases::only(Database::from_bits((round / 3000 % 2) as u8 * 3)));
            }
            if round % 2_000 == 0 {
                pair.listen();
                pair.check();
            }
        }
        for cause in causes {
            assert!(pair.causes.get(cause).is_some_and(|count| *count > 3), "{:?}", pair.causes);
        }
    }

    #[test]
    fn the_feed_alone_rebuilds_a_shard_that_evicts_and_expires() {
        rebuild(false, &["client", "expiry", "eviction", "flush"]);
    }

    #[test]
    fn the_feed_alone_rebuilds_a_shard_that_has_replicas() {
        rebuild(true, &["client", "replica", "expiry", "eviction", "flush"]);
    }

    #[test]
    fn what_changes_nothing_is_not_told() {
        let mut pair = Pair::new(&ShardConfig::tiny(), false);
        let (hash, now) = (pair.shard.hash_key(b"k"), pair.now);
        let call = |function, arguments| Operation::Call(Call::new(function, Arguments(arguments)));
        for (operation, changes) in [
            (Operation::Get(Get::default()), 0),
            (Operation::Delete(Delete::default()), 0),
            (Operation::Store(Store { mode: StoreMode::Replace, ..Store::set(b"1") }), 0),
            (call(KeyCommand::GetDel, b""), 0),
            (Operation::Store(Store::set(b"1")), 1),
            (Operation::Store(Store { compare: Some(999), ..Store::set(b"2") }), 0),
            (Operation::Store(Store { mode: StoreMode::Add, ..Store::set(b"3") }), 0),
            (Operation::Arithmetic(Arithmetic::by(1, false)), 1),
            (call(KeyCommand::GetRange, b"$1\r\n0\r\n$1\r\n2\r\n"), 0),
            (call(KeyCommand::SetRange, b"$1\r\n3\r\n$1\r\n4\r\n"), 1),
            (call(KeyCommand::GetDel, b""), 1),
            (Operation::Store(Store::set(b"1")), 1),
            (Operation::Delete(Delete::default()), 1),
        ] {
            let before = pair.causes.values().sum::<u32>();
            pair.shard.execute(&Request { key: b"k", hash, operation }, now);
            pair.listen();
            assert_eq!(pair.causes.values().sum::<u32>() - before, changes, "{operation:?}");
        }
    }
}
