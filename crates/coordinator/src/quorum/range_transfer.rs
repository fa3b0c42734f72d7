//! Range transfers (rebalancing): copies in the background the ring ranges that this core gained in
//! a new view (the agreed membership and its ring).
//!
//! The ranges are requested from each former holder part by part and core by core, at a bounded
//! rate, most recently used records first (`newest`). A holder replies only once it is in the new
//! view and has completed its own earlier transfers, so that it sends every write it has
//! acknowledged. A transfer is complete when every point of its ranges has been copied from enough
//! holders; the remaining holders are not needed.
//!
//! A part counts only once all its records are stored, unless the store may evict them anyway.
//! Otherwise it is requested again, and the core serves only the keys that it can fetch and store.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use super::catch_up::{ASK_AGAIN_AFTER, CatchUpTarget, CatchUps};
use crate::records::{Merged, Records, Refusal, Scanned};
use crate::state::topology::Topology;
use crate::{Effects, NotStored, Shared, Timer, Turn};
use leaving::Leaving;
use newest::Divisions;
use ringlane_cluster::message::{Message, Messages, NodeMessage};
use ringlane_cluster::roster::RosterMember;
use ringlane_cluster::view::{RangeTransfer, Source};
use ringlane_cluster_types::identity::{Boot, NodeKey};
use ringlane_cluster_types::link::Peer;
use ringlane_cluster_types::record::Record;
use ringlane_ring::{NodeIndex, Point};
use ringlane_types::hash::{HashSecret, KeyHash};
use ringlane_types::key::{Key, KeyBuf};
use ringlane_types::time::Instant;

mod departures;
mod large;
mod leaving;
mod newest;
mod source;

pub(crate) use large::Arrival;

/// Approximate bytes requested at a time. Clients wait while a holder collects them and a core
/// stores them: about 20 us each, and as much again in the kernel.
const PULL_BYTES: u32 = 32 << 10;
/// The position of the pass in the epoch field of a pull, above every valid epoch.
const PASS_SHIFT: u32 = 49;
/// How far arrivals may be ahead of the rate. An idle core sleeps longer than a part takes, and
/// catches up this way.
const AHEAD_MAX: Duration = Duration::from_millis(50);
/// A part that has not arrived after this is requested again.
const PULL_AGAIN_AFTER: Duration = Duration::from_secs(1);
/// The pause doubles with every further request for the same part, up to this.
const PULL_AGAIN_AFTER_MAX: Duration = Duration::from_secs(8);
/// Gossip reports a live member within this time of the view that adds it.
const SHOWN_WITHIN: Duration = Duration::from_secs(3);
/// Keys remembered as fetched while a range is being copied; beyond that they are fetched again.
const FETCHED_MAX: usize = 1 << 16;
/// Records examined per call in search of those that this node no longer owns.
const SWEEP_STEP: usize = 128;
const _: () = {
    assert!(AHEAD_MAX.as_millis() < PULL_AGAIN_AFTER.as_millis(), "a part is not late at once");
    assert!(PULL_BYTES > 0 && SWEEP_STEP > 0);
};

/// The range transfer state of one core.
#[derive(Debug)]
pub(crate) struct RangeTransfers {
    secret: Arc<HashSecret>,
    pulls: Vec<Pull>,
    /// Keys, by their hash, that were copied from enough former holders while their range is still
    /// being copied.
    fetched: HashSet<KeyHash, ahash::RandomState>,
    bucket: TokenBucket,
    /// The epoch that was last reported as settled.
    settled: u64,
    /// The latest epoch in which all live members were settled.
    rebalanced: u64,
    /// Stopping cores that have synced under this view, and the first epoch that each has covered.
    synced_cores: BTreeMap<Peer, u64>,
    /// Where the search for records that this node no longer owns continues.
    sweep: Option<u64>,
    /// The members that were dead when the sweep began, and so may not have copied their ranges.
    unsettled: Vec<NodeKey>,
    /// When the latest view took effect. It may name members that gossip has not reported yet.
    view_since: Instant,
    /// This node is stopping with most others, which will return with their data.
    is_cluster_stopping: bool,
    /// The cutoff times that decide which records are sent to other nodes first.
    divisions: Divisions,
    /// The progress of this core, once it is stopping.
    leaving: Option<Box<Leaving>>,
}

/// The progress of copying from one holder.
#[derive(Debug)]
struct Pull {
    epoch: u64,
    pass: u16,
    node: NodeKey,
    boot: Boot,
    core: u16,
    cursor: u64,
    /// When to request the next part, or this one again.
    due: Instant,
    under_way: bool,
    /// How long to wait for a part. It is reset only by a part that was requested once: a holder
    /// that is merely slow serves every request.
    patience: Duration,
    /// Whether the current part has been requested more than once.
    is_repeated: bool,
    /// Whether a record of the current part could not be stored.
    is_stalled: bool,
    /// About how many bytes are still to come.
    bytes_left: u64,
    /// The collections still missing from the last part, and the cursor of the next part.
    awaited: large::Awaited,
    next: Option<u64>,
}

impl Pull {
    /// The epoch field of its messages. A late reply from an earlier pass does not match it.
    fn tag(&self) -> u64 {
        self.epoch | u64::from(self.pass) << PASS_SHIFT
    }

    /// Doubles the pause before the current part is requested again.
    fn back_off(&mut self, now: Instant) {
        self.patience = (self.patience * 2).min(PULL_AGAIN_AFTER_MAX);
        self.is_repeated = true;
        self.due = now.after(self.patience);
    }

    /// Whether `transfer` still waits for the holder that this pull copies from.
    fn is_for(&self, transfer: &RangeTransfer) -> bool {
        let members = transfer.before.roster().members().iter().zip(&transfer.sources);
        let mut missing = members.filter(|(_, source)| **source == Source::Missing);
        transfer.epoch() == self.epoch
            && missing.any(|(member, _)| member.key == self.node && member.boot == self.boot)
    }
}

/// One part of a former holder's records: the reply to [`NodeMessage::Pull`].
#[derive(Clone, Copy, Debug)]
pub(crate) struct Part<'b> {
    pub epoch: u64,
    /// The start of the part in the holder's store.
    pub cursor: u64,
    /// Where the next part begins; `None` after the last.
    pub next: Option<u64>,
    /// In the first part: about how many bytes all parts of this core have.
    pub expected_bytes: u64,
    pub merges: &'b [u8],
}

/// The rate limiter that the transfers from all holders share.
#[derive(Debug, Default)]
struct TokenBucket {
    /// The time at which the rate would have allowed everything that has arrived.
    earned: Instant,
    /// The remainder below the clock's unit, in bytes.
    rest: u64,
}

impl TokenBucket {
    /// Records that `bytes` have arrived; returns when more may be requested.
    fn arrived(&mut self, bytes: usize, bytes_per_second: u64, now: Instant) -> Instant {
        let bytes = self.rest + bytes as u64;
        let millis = bytes * 1000 / bytes_per_second.max(1);
        self.rest = bytes - millis * bytes_per_second.max(1) / 1000;
        debug_assert!(self.rest <= bytes_per_second.max(1) / 1000 + 1, "less than a millisecond's");
        self.earned = self.earned.max(now).after(Duration::from_millis(millis));
        now.after(self.earned.since(now).saturating_sub(AHEAD_MAX))
    }
}

impl RangeTransfers {
    /// Creates the state with no transfer in progress.
    pub(crate) fn new(secret: Arc<HashSecret>) -> Self {
        Self {
            pulls: Vec::new(),
            fetched: HashSet::with_hasher(secret.table_hasher()),
            bucket: TokenBucket::default(),
            settled: 0,
            rebalanced: 0,
            synced_cores: BTreeMap::new(),
            sweep: None,
            unsettled: Vec::new(),
            view_since: Instant::default(),
            is_cluster_stopping: false,
            divisions: Divisions::default(),
            leaving: None,
            secret,
        }
    }

    /// Returns the number of nodes being copied from, and the approximate bytes left.
    pub(crate) fn left(&self) -> (usize, u64) {
        let bytes = self.pulls.iter().map(|pull| pull.bytes_left);
        (self.pulls.len(), bytes.fold(0, u64::saturating_add))
    }

    /// Whether a transfer waits because a record could not be stored.
    pub(crate) fn is_stalled(&self) -> bool {
        self.pulls.iter().any(|pull| pull.is_stalled)
    }

    /// Whether the members have changed since all of them were last settled.
    #[inline]
    pub(crate) fn has_former_holders(&self, topology: &Topology) -> bool {
        topology.view().is_some_and(|view| view.epoch() > self.rebalanced)
    }

    /// The live nodes that may still hand on records at `point`, although they are no longer its
    /// replicas.
    pub(crate) fn former_holders(&self, point: Point, topology: &Topology) -> Vec<NodeKey> {
        let members = topology.members(point);
        let mut holders = Vec::new();
        for view in topology.views().filter(|view| view.epoch() >= self.rebalanced) {
            for RosterMember { key, boot, .. } in
                view.ring().replicas(point).iter().map(|node| view.member(*node))
            {
                if topology.peers.is_alive(*key, *boot)
                    && members.iter().all(|member| member.0 != *key)
                    && !holders.contains(key)
                {
                    holders.push(*key);
                }
            }
        }
        holders
    }

    /// Whether gossip reports this boot of a node as dead, or should have reported it alive by now.
    pub(crate) fn is_dead(
        &self,
        node: NodeKey,
        boot: Boot,
        topology: &Topology,
        now: Instant,
    ) -> bool {
        let since = topology.peers.dead_since(node, boot, self.view_since.after(SHOWN_WITHIN));
        since.is_some_and(|since| since <= now)
    }

    /// Whether `key` has to be fetched first, for a transfer after the first of `epochs` and before
    /// the second.
    pub(crate) fn must_fetch_key<S: Records, O: Effects>(
        &self,
        key: Key<'_>,
        point: Point,
        epochs: std::ops::Range<u64>,

        topology: &Topology,
        turn: &mut Turn<'_, S, O>,
    ) -> bool {
        let transfer = topology.pending_transfer(point, epochs.start);
        if transfer.is_none_or(|transfer| transfer.epoch() >= epochs.end) {
            return false;
        }
        if self.has_fetched(key) {
            return false;
        }
        let mut transfers = topology.placement.iter().flat_map(|it| &it.transfers);
        topology.mode.relies_on_quorums()
            || turn.held(key).is_none()
            || transfers.any(|transfer| transfer.is_exchange)
    }

    /// Whether `key` has been fetched from enough of its former holders.
    pub(crate) fn has_fetched(&self, key: Key<'_>) -> bool {
        self.fetched.contains(&KeyHash::of_key(key, &self.secret))
    }

    /// Records that `key` has been fetched from enough of its former holders.
    pub(crate) fn record_fetched(&mut self, key: Key<'_>) {
        // Keep the latest keys: a transaction waits until all of its keys are in the set.
        if self.fetched.len() == FETCHED_MAX {
            self.fetched.clear();
        }
        self.fetched.insert(KeyHash::of_key(key, &self.secret));
        assert!(self.fetched.len() <= FETCHED_MAX);
    }

    /// Starts to copy the ranges that a new view assigns to this node. Stops the sweep, because
    /// other nodes must first copy the ranges that this node has lost.
    pub(crate) fn on_view<S: Records, O: Effects>(
        &mut self,
        shared: &mut Shared<'_>,
        turn: &mut Turn<'_, S, O>,
    ) {
        self.sweep = None;
        self.view_since = turn.now;
        self.synced_cores.clear();
        shared.timers.set(Timer::Sweep, None);
        self.fetched.clear();
        self.record_gone_sources(shared, turn.now);
        self.finish(shared, turn);
    }

    /// Updates the transfers after a node's liveness has changed.
    pub(crate) fn on_liveness<S: Records, O: Effects>(
        &mut self,
        shared: &mut Shared<'_>,
        turn: &mut Turn<'_, S, O>,
    ) {
        self.record_gone_sources(shared, turn.now);
        self.finish(shared, turn);
    }

    /// Starts to drop the records that this node no longer owns, once every live member has its
    /// data. A replaced node keeps its records: it has returned and is about to get its keys back.
    pub(crate) fn begin_sweep(&mut self, shared: &mut Shared<'_>) {
        let Topology { me, boot, .. } = *shared.topology;
        let view = shared.topology.view().expect("its data has been copied");
        self.rebalanced = view.epoch();
        let own = view.index_of(me, boot).map(|node| view.member(node));
        if own.is_some_and(RosterMember::is_replaced) {
            return;
        }
        let is_dead =
            |member: &&RosterMember| !shared.topology.peers.is_alive(member.key, member.boot);
        self.unsettled =
            view.roster().members().iter().filter(is_dead).map(|member| member.key).collect();
        self.sweep = Some(0);
        // The sweep continues in every tick, so its timer is always due.
        shared.timers.set(Timer::Sweep, Some(Instant::default()));
    }

    /// Runs the timers that are due.
    pub(crate) fn tick<S: Records, O: Effects>(
        &mut self,
        catch_ups: &mut CatchUps,
        shared: &mut Shared<'_>,
        turn: &mut Turn<'_, S, O>,
    ) {
        if shared.timers.is_due(Timer::LostSources, turn.now) {
            self.record_gone_sources(shared, turn.now);
            self.finish(shared, turn);
        }
        if shared.timers.is_due(Timer::Pulls, turn.now) {
            self.await_again(catch_ups, shared, turn);
            self.pull(shared, turn);
        }
        if shared.timers.is_due(Timer::Sweep, turn.now) {
            self.sweep(shared, turn);
        }
    }

    /// Stops waiting for holders that will never reply: another boot has replaced them on the
    /// roster, or they are dead and no longer on the ring.
    ///
    /// If the quorums guarantee that no write is lost, the transfer waits for a dead node that is
    /// no longer on the ring until that node would be forgotten. The node may have been
    /// partitioned, and have left just as it returned, with the only copy of the writes it
    /// acknowledged meanwhile. The transfer does not wait for a node that has synced its records,
    /// or that an operator has forgotten.
    fn record_gone_sources(&mut self, shared: &mut Shared<'_>, now: Instant) {
        shared.timers.set(Timer::LostSources, None);
        // Writes to a range without its last holder would later overwrite that holder's records.
        if self.is_cluster_stopping {
            return;
        }
        let Some(placement) = &mut shared.topology.placement else { return };
        let roster = placement.view.roster().clone();
        let patience = if shared.settings.mode().relies_on_quorums() {
            shared.settings.forget_after
        } else {
            Duration::ZERO
        };
        for transfer in &mut placement.transfers {
            let before = transfer.before.clone();
            for (member, at) in before.roster().members().iter().zip(0..) {
                let present = roster.member(member.key);
                let same_boot = present.is_some_and(|present| present.boot == member.boot);
                let on_ring = same_boot && present.is_some_and(|present| !present.is_replaced());
                if transfer.sources[at] != Source::Missing || on_ring {
                    continue;
                }
                let restarted = present.is_some() && !same_boot;
                let dead_since =
                    shared.topology.peers.dead_since(member.key, member.boot, self.view_since);
                let is_optional = transfer.is_optional(NodeIndex(at as u16));
                let patience = if is_optional { Duration::ZERO } else { patience };
                let gone_at = dead_since.map(|since| since.after(patience));
                if restarted || gone_at.is_some_and(|at| at <= now) {
                    Arc::make_mut(transfer).sources[at] = Source::Gone;
                } else if let Some(at) = gone_at {
                    shared.timers.bring_forward(Timer::LostSources, at);
                }
            }
        }
    }

    /// Drops completed transfers, and reports the epoch up to which all ranges are copied.
    fn finish<S: Records, O: Effects>(
        &mut self,
        shared: &mut Shared<'_>,
        turn: &mut Turn<'_, S, O>,
    ) {
        let me = shared.topology.me;
        let boot = shared.topology.boot;
        let replication = shared.settings.copies();
        let Some(placement) = &mut shared.topology.placement else { return };
        placement.transfers.retain(|transfer| !transfer.is_complete(me, boot, replication));
        let settled = match placement.transfers.first() {
            Some(transfer) => {
                assert!(transfer.epoch() <= placement.view.epoch(), "no view is ahead of its time");
                transfer.epoch() - 1
            }
            None => placement.view.epoch(),
        };
        self.pulls.retain(|pull| placement.transfers.iter().any(|transfer| pull.is_for(transfer)));
        for transfer in &placement.transfers {
            self.add_pulls(transfer, me, turn.now);
        }
        if placement.transfers.is_empty() {
            self.fetched.clear();
        }
        assert!(
            !placement.transfers.is_empty() || self.pulls.is_empty(),
            "what is here is not copied"
        );
        if settled != self.settled {
            assert!(settled > self.settled, "what has been copied stays so");
            self.settled = settled;
            turn.effects.ranges_complete(settled);
        }
        self.set_timer(shared);
    }

    /// Requests the missing data of `transfer` from the former holders.
    fn add_pulls(&mut self, transfer: &RangeTransfer, me: NodeKey, now: Instant) {
        let epoch = transfer.epoch();
        for (member, source) in transfer.before.roster().members().iter().zip(&transfer.sources) {
            let node = member.key;
            let known = self.pulls.iter().any(|pull| pull.epoch == epoch && pull.node == node);
            if *source == Source::Missing && !known && node != me {
                let boot = member.boot;
                assert!(epoch > self.settled, "what is settled is not copied again");
                self.pulls.push(Pull {
                    epoch,
                    pass: transfer.pass,
                    node,
                    boot,
                    core: 0,
                    cursor: 0,
                    due: now,
                    under_way: false,
                    patience: PULL_AGAIN_AFTER,
                    is_repeated: false,
                    is_stalled: false,
                    bytes_left: 0,
                    awaited: Vec::new(),
                    next: None,
                });
            }
        }
    }

    fn set_timer(&self, shared: &mut Shared<'_>) {
        shared.timers.set(Timer::Pulls, self.pulls.iter().map(|pull| pull.due).min());
    }

    /// Requests the parts that are due.
    fn pull<S: Records, O: Effects>(&mut self, shared: &mut Shared<'_>, turn: &mut Turn<'_, S, O>) {
        let now = turn.now;
        for pull in &mut self.pulls {
            if pull.due > now || !pull.awaited.is_empty() {
                continue;
            }
            pull.due = now.after(PULL_AGAIN_AFTER);
            if !shared.topology.is_present(pull.node, pull.boot) {
                continue;
            }
            assert!(pull.node != shared.topology.me, "nothing is copied from here to here");
            let to = Peer { node: pull.node, core: pull.core };
            let Some(out) = turn.effects.request_buffer(to, 0).open() else { continue };
            let epoch = pull.tag();
            let cursor = pull.cursor;
            NodeMessage::Pull { epoch, cursor, bytes_max: PULL_BYTES }.write(out);
            if std::mem::replace(&mut pull.under_way, true) {
                pull.back_off(now);
            } else {
                pull.due = now.after(pull.patience);
            }
        }
        self.set_timer(shared);
    }

    /// Removes some of the records that this node no longer owns.
    fn sweep<S: Records, O: Effects>(
        &mut self,
        shared: &mut Shared<'_>,
        turn: &mut Turn<'_, S, O>,
    ) {
        let topology = &*shared.topology;
        let (Some(cursor), Some(view)) = (self.sweep, topology.view()) else {
            return shared.timers.set(Timer::Sweep, None);
        };
        let mut others = Vec::new();
        let next = turn.store.scan(cursor, SWEEP_STEP, turn.now, &mut |scanned: Scanned<'_>| {
            let point = view.ring().point_of(topology.placed_as(scanned.key));
            // Keep a key held for a sloppy quorum while its own replicas are unreachable.
            let theirs = !view.holds(topology.me, topology.boot, point)
                && view.ring().replicas(point).iter().all(|node| {
                    let member = view.member(*node);
                    topology.peers.is_alive(member.key, member.boot)
                        && !self.unsettled.contains(&member.key)
                });
            if theirs {
                others.push((KeyBuf::from(scanned.key), scanned.record.version));
            }
        });
        for (key, version) in others {
            turn.store.forget(key.get(), version);
        }
        self.sweep = next;
        shared.timers.set(Timer::Sweep, next.map(|_| Instant::default()));
    }

    /// Merges a part that has arrived from a former holder.
    pub(crate) fn on_part<S: Records, O: Effects>(
        &mut self,
        from: Peer,
        Part { epoch, cursor, next, expected_bytes, merges }: Part<'_>,
        catch_ups: &mut CatchUps,
        shared: &mut Shared<'_>,
        turn: &mut Turn<'_, S, O>,
    ) {
        let expected = |pull: &Pull| {
            let part = (pull.tag(), pull.node, pull.core, pull.cursor);
            pull.under_way && part == (epoch, from.node, from.core, cursor)
        };
        let Some(at) = self.pulls.iter().position(expected) else { return };
        let epoch = self.pulls[at].epoch;
        if shared.topology.has_outlived(epoch, from.node, turn.store.tombstone_horizon()) {
            return;
        }
        let mut awaited = Vec::new();
        let mut not_stored = None;
        let mut records = 0;
        for message in Messages::new(merges) {
            let Ok(Ok(Message::Merge { key, record, .. })) = message.map(Message::read) else {
                shared.counters.malformed += 1;
                return;
            };
            let taken = take_record(from, key, &record, &mut awaited, catch_ups, shared, turn);
            not_stored = not_stored.or(taken.err());
            records += 1;
        }
        let rate = shared.settings.fill_bytes_per_second;
        let due = self.bucket.arrived(merges.len(), rate, turn.now);
        assert!(due >= turn.now, "the next part is not requested in the past");
        let pull = &mut self.pulls[at];
        assert!(pull.under_way && pull.node == from.node);
        pull.under_way = false;
        pull.is_stalled = not_stored.is_some();
        if let Some(what) = not_stored {
            turn.effects.report_not_stored(what);
            pull.back_off(turn.now);
            return self.set_timer(shared);
        }
        if !std::mem::take(&mut pull.is_repeated) {
            pull.patience = PULL_AGAIN_AFTER;
        }
        pull.due = due;
        shared.counters.filled_records += records;
        shared.counters.filled_bytes += merges.len() as u64;
        let cores = shared.topology.facts(from.node).map_or(0, |facts| facts.core_count);
        if cursor == 0 {
            pull.bytes_left = expected_bytes.saturating_mul(cores.saturating_sub(pull.core).into());
        }
        pull.bytes_left = pull.bytes_left.saturating_sub(merges.len() as u64);
        pull.next = next;
        pull.awaited = awaited;
        if pull.awaited.is_empty() {
            self.advance(at, shared, turn);
        } else {
            pull.due = turn.now.after(ASK_AGAIN_AFTER);
        }
        self.pull(shared, turn);
    }

    /// Advances a pull whose latest part has arrived completely.
    fn advance<S: Records, O: Effects>(
        &mut self,
        at: usize,
        shared: &mut Shared<'_>,
        turn: &mut Turn<'_, S, O>,
    ) {
        let pull = &mut self.pulls[at];
        pull.cursor = pull.next.unwrap_or(0);
        pull.is_stalled = false;
        if pull.next.is_none() {
            pull.core += 1;
            if pull.core >= shared.topology.facts(pull.node).map_or(0, |facts| facts.core_count) {
                let Pull { node, boot, epoch, .. } = *pull;
                self.on_copied(node, boot, epoch, shared, turn);
            }
        }
    }

    /// Records that everything has been copied from one holder.
    pub(crate) fn on_copied<S: Records, O: Effects>(
        &mut self,
        node: NodeKey,
        boot: Boot,
        epoch: u64,
        shared: &mut Shared<'_>,
        turn: &mut Turn<'_, S, O>,
    ) {
        let Some(placement) = &mut shared.topology.placement else { return };
        for transfer in placement.transfers.iter_mut().filter(|transfer| transfer.epoch() == epoch)
        {
            if let Some(index) = transfer.before.index_of(node, boot) {
                let source = transfer.sources[index.0 as usize];
                assert!(source != Source::Gone, "nothing comes from whoever is gone");
                Arc::make_mut(transfer).sources[index.0 as usize] = Source::Copied;
            }
        }
        self.finish(shared, turn);
    }
}

/// Stores a record of a part, or adds it to `awaited` if it arrives separately.
fn take_record<S: Records, O: Effects>(
    from: Peer,
    key: Key<'_>,
    record: &Record<'_>,
    awaited: &mut large::Awaited,
    catch_ups: &mut CatchUps,
    shared: &mut Shared<'_>,
    turn: &mut Turn<'_, S, O>,
) -> Result<(), NotStored> {
    let lead = CatchUpTarget::of(from, record.version);
    let refusal = match catch_ups.merge(key, record, lead, shared, turn) {
        None => return Err(NotStored::TransferAheadOfClock),
        Some(Merged::Stored | Merged::Same | Merged::Older(_)) => return Ok(()),
        Some(Merged::Behind) => {
            awaited.push((key.into(), record.version));
            return Ok(());
        }
        Some(Merged::TooLarge) => Refusal::TooLarge,
        Some(Merged::NoMemory) => Refusal::NoMemory,
    };
    let is_evicted = turn.count_as_evicted(key, record.version);
    if is_evicted { Ok(()) } else { Err(NotStored::Transfer(refusal)) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn holders_share_the_rate_and_little_comes_ahead_of_it() {
        let begin = Instant::from_millis(1_700_000_000_000);
        let (mut bucket, mut due) = (TokenBucket::default(), [begin; 3]);
        let (mut arrived, rate, part) = (0, 32 << 20, 60_000);
        for millis in 0..2000 {
            let now = begin.after(Duration::from_millis(millis));
            for due in due.iter_mut().filter(|due| **due <= now) {
                *due = bucket.arrived(part, rate, now);
                arrived += part as u64;
            }
            // What may come ahead, the clock's unit, and a part of each.
            let most = rate * (millis + 50 + 1) / 1000 + 3 * part as u64;
            assert!(arrived <= most, "{arrived} bytes after {millis} ms");
        }
        assert!(arrived >= rate * 2 - rate / 100, "{arrived} bytes in 2 s");
    }
}
