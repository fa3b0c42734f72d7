//! Copies large collections during a range transfer (rebalancing).
//!
//! A batch of the transfer carries only the keys and versions of such collections. The receiver
//! fetches the collections separately (`catch_up`) before it requests the next batch.

use super::{Pull, RangeTransfers};
use crate::quorum::catch_up::{CatchUpTarget, CatchUps};
use crate::records::{Records, Refusal};
use crate::{Effects, NotStored, Shared, Turn};
use ringlane_cluster_types::link::Peer;
use ringlane_cluster_types::version::Version;
use ringlane_types::key::{Key, KeyBuf};

/// The collections that a pull waits for, each with the version that its part has named.
pub(super) type Awaited = Vec<(KeyBuf, Version)>;

/// A reply received during a catch-up.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Arrival<'k> {
    pub key: Key<'k>,
    pub bytes: usize,
    /// The target of the catch-up, if the catch-up has ended and stored what it received.
    pub ended: Option<CatchUpTarget>,
}

impl Pull {
    fn source(&self) -> Peer {
        Peer { node: self.node, core: self.core }
    }
}

impl RangeTransfers {
    /// Handles data of a large collection. If a pull awaits it, it counts for the rate limit.
    pub(crate) fn on_arrival<S: Records, O: Effects>(
        &mut self,
        Arrival { key, bytes, ended }: Arrival<'_>,
        shared: &mut Shared<'_>,
        turn: &mut Turn<'_, S, O>,
    ) {
        let awaits = |pull: &Pull| pull.awaited.iter().any(|(other, _)| other.get() == key);
        if !self.pulls.iter().any(awaits) {
            return;
        }
        shared.counters.filled_bytes += bytes as u64;
        self.bucket.arrived(bytes, shared.settings.fill_bytes_per_second, turn.now);
        let held = turn.held_version(key);
        self.stop_awaiting(shared, turn, |source, other, version, _| {
            let is_ended = |lead: CatchUpTarget| lead.source == source && lead.version >= version;
            other == key && (held >= version || ended.is_some_and(is_ended))
        });
        self.set_timer(shared);
    }

    /// Requests the collections of due pulls again: a catch-up may be abandoned or not yet started.
    pub(super) fn await_again<S: Records, O: Effects>(
        &mut self,
        catch_ups: &mut CatchUps,
        shared: &mut Shared<'_>,
        turn: &mut Turn<'_, S, O>,
    ) {
        let now = turn.now;
        for pull in self.pulls.iter_mut().filter(|pull| pull.due <= now && !pull.awaited.is_empty())
        {
            pull.due = now.after(super::ASK_AGAIN_AFTER);
            for (key, version) in &pull.awaited {
                let lead = CatchUpTarget::of(pull.source(), *version);
                catch_ups.request(key.get(), lead, shared.timers, now);
            }
        }
        let mut evicted = Vec::new();
        for pull in &mut self.pulls {
            for (key, version) in &pull.awaited {
                if !catch_ups.is_resting(key.get(), now) || turn.held_version(key.get()) >= *version
                {
                    continue;
                }
                if turn.count_as_evicted(key.get(), *version) {
                    evicted.push(key.clone());
                } else {
                    // The catch-up starts again after its pause.
                    pull.is_stalled = true;
                    turn.effects.report_not_stored(NotStored::Transfer(Refusal::NoMemory));
                }
            }
        }
        self.stop_awaiting(shared, turn, |_, key, version, turn| {
            turn.held_version(key) >= version || evicted.iter().any(|other| other.get() == key)
        });
    }

    /// Stops waiting for the collections that pass `is_settled`, and advances the unblocked pulls.
    fn stop_awaiting<S: Records, O: Effects>(
        &mut self,
        shared: &mut Shared<'_>,
        turn: &mut Turn<'_, S, O>,
        is_settled: impl Fn(Peer, Key<'_>, Version, &mut Turn<'_, S, O>) -> bool,
    ) {
        let mut ready = Vec::new();
        for pull in self.pulls.iter_mut().filter(|pull| !pull.awaited.is_empty()) {
            let source = pull.source();
            pull.awaited.retain(|(key, version)| !is_settled(source, key.get(), *version, turn));
            if pull.awaited.is_empty() {
                pull.due = self.bucket.arrived(0, shared.settings.fill_bytes_per_second, turn.now);
                ready.push((pull.epoch, pull.node));
            }
        }
        // A pull that ends may remove other pulls.
        for named in ready {
            if let Some(at) = self.pulls.iter().position(|pull| (pull.epoch, pull.node) == named) {
                self.advance(at, shared, turn);
            }
        }
    }
}
