//! Schedules the background sweeps that remove expired hash fields (HEXPIRE).
//!
//! Commands hide expired fields themselves, so a sweep only frees memory, reports the expirations,
//! and removes a hash that has no fields left. The hashes that are due first are kept in a schedule
//! of bounded size. If more hashes have expiring fields, a scan over all items finds the next
//! hashes when they are due.
//!
//! Rejected alternative: the TTL wheel, which holds each item only once, for the item's own expiry
//! time.

use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

use super::chunks::chunks;
use crate::Shard;
use crate::continuation::Continuation;
use crate::keyspace::keyspace;
use ringlane_collections::{Collection, push_timed_call};
use ringlane_memory::index::Entry;
use ringlane_memory::item::Head;
use ringlane_types::call::{Arguments, Call, KeyCommand};
use ringlane_types::data::EncodedResp;
use ringlane_types::hash::KeyHash;
use ringlane_types::key::Key;
use ringlane_types::request::{ItemRef, Operation, Request, Response};
use ringlane_types::time::Instant;
use ringlane_types::{PackedForm, ValueType};

/// Maximum number of hashes in the schedule, which then takes about 2 MiB.
const SCHEDULE_MAX: usize = if cfg!(test) { 64 } else { 1 << 15 };
/// Items that the scan visits per slice.
const WALKED_ITEMS: usize = 64;
/// The work budget of a sweep slice, in item moves, and each hash's cost besides its blocks.
const WORK_MAX: u32 = 128;
const HASH_WORK: u32 = 4;
/// Delay before a failed sweep is retried.
const RETRY: Duration = Duration::from_millis(50);
/// How long a replica keeps expired fields, for earlier commands that are still in flight.
const REPLICA_DELAY: Duration = Duration::from_secs(1);

/// The shard's state for field expiry.
pub(crate) struct FieldExpiry {
    /// Due times with key hash bits, and the reverse map.
    schedule: BTreeSet<(Instant, u64)>,
    due: HashMap<u64, Instant>,
    /// The earliest due time of a hash that may be missing from the schedule.
    horizon: Option<Instant>,
    /// Where the scan resumes.
    cursor: Option<u64>,
    /// The arguments with which [`KeyCommand::HAt`] repeats the last command, if that depends on its time.
    pub(super) timed_call: Vec<u8>,
}

impl Default for FieldExpiry {
    /// The memory may come from another process, so a scan is due.
    fn default() -> Self {
        let (schedule, due, timed_call) = Default::default();
        Self { schedule, due, horizon: Some(Instant::default()), cursor: None, timed_call }
    }
}

impl FieldExpiry {
    /// Schedules a sweep of `hash` at `at`, unless one is due earlier.
    pub(crate) fn record(&mut self, hash: KeyHash, at: Instant) {
        let bits = hash.to_bits();
        if self.due.get(&bits).is_some_and(|due| *due <= at) {
            return;
        }
        if let Some(later) = self.due.insert(bits, at) {
            self.schedule.remove(&(later, bits));
        }
        self.schedule.insert((at, bits));
        if self.schedule.len() > SCHEDULE_MAX
            && let Some((at, bits)) = self.schedule.pop_last()
        {
            self.due.remove(&bits);
            self.horizon = Some(self.horizon.map_or(at, |horizon| horizon.min(at)));
        }
    }

    fn take_due(&mut self, now: Instant) -> Option<KeyHash> {
        self.schedule.first().filter(|(at, _)| *at <= now)?;
        let (_, bits) = self.schedule.pop_first()?;
        self.due.remove(&bits);
        Some(KeyHash::from_bits(bits))
    }
}

impl Shard {
    /// Removes one slice of expired fields, skipping locked keys. Returns true if more work
    /// remains.
    ///
    /// A hash that `is_followed` stays until its leader logs the removal, even without a live field.
    /// The log may still bring further parts of it, or change its TTL.
    pub fn sweep_fields(
        &mut self,
        now: Instant,
        is_locked: impl Fn(KeyHash) -> bool,
        is_followed: impl Fn(Key<'_>) -> bool,
    ) -> bool {
        self.observers.end_stale_readings(now, &mut self.items);
        if self.overdue.is_some() {
            return false;
        }
        let work = self.items.work();
        while let Some(hash) = self.expiry.take_due(now) {
            self.items.add_work(HASH_WORK);
            match is_locked(hash) {
                true => self.expiry.record(hash, now.after(RETRY)),
                false => self.sweep_hash(hash, now, &is_followed),
            }
            if self.items.work().wrapping_sub(work) >= WORK_MAX {
                return true;
            }
        }
        let expiry = &mut self.expiry;
        if expiry.cursor.is_none() && expiry.horizon.take_if(|horizon| *horizon <= now).is_some() {
            expiry.cursor =
                (self.items.usage_by_type()[ValueType::Hash as usize].items > 0).then_some(0);
        }
        expiry.cursor.is_some_and(|cursor| {
            self.walk_for_deadlines(cursor, now);
            true
        })
    }

    /// Keeps the expired fields of hashes for a while from `now`. A late entry of the log may change their TTL.
    pub fn spare_fields(&mut self, now: Instant) {
        let until = &mut self.collections.replication.spares_fields_until;
        *until = now.after(REPLICA_DELAY).max(*until);
    }

    fn walk_for_deadlines(&mut self, cursor: u64, now: Instant) {
        let mut timed = Vec::new();
        self.expiry.cursor = self.items.scan_buckets(cursor, WALKED_ITEMS, |place| {
            let mut seen = 0;
            self.items.visit_place(place, |head| {
                seen += 1;
                timed.extend(self.is_timed(&head).then_some(head));
            });
            seen
        });
        for head in timed {
            if let Some((_, next)) = self.deadlines_of(&head, now) {
                self.expiry.record(self.items.hash_of(&head), next);
            }
        }
    }

    fn sweep_hash(&mut self, hash: KeyHash, now: Instant, is_followed: impl Fn(Key<'_>) -> bool) {
        let memory = self.items.memory();
        let is_it = |item| self.items.hash_of(&Head::read(memory, item)) == hash;
        let Some((_, item)) = self.items.index().find(memory, hash, is_it) else { return };
        let head = Head::read(memory, item);
        let key = head.key(memory).to_vec();
        let deadlines = self.items.is_alive(&head, now).then(|| self.deadlines_of(&head, now));
        let Some((live, next)) = deadlines.flatten() else { return };
        let call = Call::new(KeyCommand::HSweep, Arguments(b""));
        let request = Request { key: &key, hash, operation: Operation::Call(call) };
        if self.versions.has_tombstones() && live == 0 {
            if is_followed(request.full_key()) {
                // This node may come to lead it.
                return self.expiry.record(hash, now.after(REPLICA_DELAY));
            }
            self.items.run_deferred_free(&mut self.observers);
            self.observers.resolve_changes(&self.items, &self.versions);
            return self.changing(|shard| keyspace!(shard).remove_expired(&head, now));
        }
        let due = if self.versions.has_tombstones() && next <= now {
            next.after(REPLICA_DELAY)
        } else {
            next
        };
        let due = due.max(self.collections.replication.spares_fields_until);
        if due <= now && self.versions.has_tombstones() {
            self.sweep_replica(&request, head.version, now);
        } else if due <= now {
            self.execute(&request, now);
        }
        // If the sweep removed any fields, it has already scheduled the next sweep.
        self.expiry.record(hash, if due <= now { now.after(RETRY) } else { due });
    }

    /// Sweeps a record without changing its version or logging: each replica sweeps on its own, and
    /// the sweep is not observable.
    fn sweep_replica(&mut self, request: &Request<'_>, version: u64, now: Instant) {
        self.items.run_deferred_free(&mut self.observers);
        self.observers.resolve_changes(&self.items, &self.versions);
        let (journal, next_cas) = (
            self.observers.suspend_journal(&mut self.items, &self.versions),
            self.versions.next_version(),
        );
        let mut arguments = Vec::new();
        let sweep = Call::new(KeyCommand::HSweep, Arguments(b""));
        push_timed_call(&sweep, now.before(REPLICA_DELAY), &mut arguments);
        self.versions.set_next_version(version);
        self.items.begin_change();
        self.call_collection(request, &Call::new(KeyCommand::HAt, Arguments(&arguments)), now);
        self.items.end_change();
        self.observers.resume_journal(journal);
        self.versions.set_next_version(next_cas);
    }

    /// Whether an item is a hash with fields that expire.
    fn is_timed(&self, head: &Head) -> bool {
        let memory = self.items.memory();
        self.items.type_of(head) == ValueType::Hash
            && match head.chain(memory) {
                Some(chain) => {
                    self.items.chain(chain).collection.as_ref().is_some_and(|it| it.is_timed())
                }
                None => PackedForm::of(head.unchained_value(memory))
                    .is_some_and(|(form, _)| form == PackedForm::Timed),
            }
    }

    /// For a hash with expiring fields, returns the live count at `time` and the first deadline.
    fn deadlines_of(&mut self, head: &Head, time: Instant) -> Option<(usize, Instant)> {
        self.is_timed(head).then_some(())?;
        let hash = self.collections.take_collection(Some(*head), ValueType::Hash, &mut self.items);
        let chunks = chunks!(self, head.item, time);
        let deadlines = hash.next_deadline(&chunks).map(|it| (hash.live_count(time, &chunks), it));
        self.put_back(head, hash);
        deadlines
    }

    /// Schedules a sweep of a changed hash for its first field expiry.
    #[cold]
    pub(super) fn record_deadlines(
        &mut self,
        hash: KeyHash,
        collection: &Collection,
        now: Instant,
    ) {
        let chunks = chunks!(self, ItemRef(0), now);
        if let Some(next) = collection.next_deadline(&chunks) {
            self.expiry.record(hash, next);
        }
    }

    /// Refuses to replay a replicated command older than a local sweep: it would miss fields.
    #[inline]
    pub(super) fn check_time(
        &self,
        head: &Head,
        call: &Call<'_>,
        time: Instant,
    ) -> Result<(), Response<'static>> {
        let chain = head.chain(self.items.memory()).filter(|_| self.versions.has_tombstones());
        let hash = chain.and_then(|chain| self.items.chain(chain).collection.as_ref());
        if call.function == KeyCommand::HLoad || hash.is_none_or(|hash| hash.is_whole_at(time)) {
            return Ok(());
        }
        Err(Response::Data(EncodedResp(
            b"-TRYAGAIN fields have expired since the time of the command\r\n",
        )))
    }

    /// Removes a hash all of whose fields have expired at `time`, so that a write finds none. Returns what is left.
    #[inline]
    pub(super) fn unless_expired(
        &mut self,
        request: &Request<'_>,
        found: Option<(Entry, Head)>,
        (time, now): (Instant, Instant),
    ) -> Option<(Entry, Head)> {
        if self.deadlines_of(&found?.1, time).is_none_or(|(live, _)| live > 0) {
            return found;
        }
        self.versions.count_changes(1);
        keyspace!(self).remove_or_bury(request, found, now);
        None
    }

    /// Finishes a command that changed a hash with expiring fields. False if the hash is now gone.
    #[cold]
    pub(super) fn end_timed_call(
        &mut self,
        request: &Request<'_>,
        (call, long): (&Call<'_>, &Continuation),
        now: Instant,
    ) -> bool {
        if self.observers.has_journal() || self.versions.has_tombstones() {
            push_timed_call(call, long.time, &mut self.expiry.timed_call);
        }
        let found = self.items.find_any(request.key, request.hash);
        self.unless_expired(request, found, (long.time, now)).is_some()
    }
}
