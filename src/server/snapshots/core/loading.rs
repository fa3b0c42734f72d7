//! A core's side of loading a snapshot: turns batches of records into items.
//!
//! At first the core does nothing else, and connections wait in the listen backlog, so clients do
//! not notice a short load. If loading takes longer, the core starts its event loop, loads one
//! batch per iteration, and replies to clients that it is loading. Other nodes send no requests
//! meanwhile: a node joins its cluster only when everything is loaded.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender};
use std::time::Duration;

use super::{CoreSnapshots, LoadInput, LoadTerms};
use crate::server::node::Node;
use crate::server::snapshots::shared;
use ringlane_engine::{Engine, LoadingState};
use ringlane_metrics::stats::persistence::LoadTally;
use ringlane_shard::LoadOutcome;
use ringlane_sys::prefault::Prefaulter;
use ringlane_types::key::Databases;
use ringlane_types::time::Instant;

/// How long connections wait before they get replies that the node is loading.
const PATIENCE: Duration = Duration::from_millis(250);
/// How long a core waits for a batch before it does other work.
const BATCH_PATIENCE: Duration = Duration::from_micros(100);

/// Records that are being loaded.
pub(super) struct Load {
    pub(super) batches: Receiver<LoadInput>,
    pub(super) report: Sender<LoadTally>,
    /// `None` when replaying the write-ahead log.
    pub(super) terms: Option<Box<LoadTerms>>,
    pub(super) tally: LoadTally,
}

impl CoreSnapshots {
    /// Loads batches from the snapshot writer until the first turn is due. False if the core must
    /// not start its turns.
    pub(in crate::server) fn load(
        &mut self,
        engine: &mut Engine,
        node: &Node,
        prefaulter: &mut Prefaulter,
    ) -> bool {
        let serves = node.config.snapshots.as_ref().is_some_and(|it| it.serves_while_loading);
        // Existing items cannot be distinguished from loaded items.
        if serves && node.replication.is_none() && engine.shard().record_count() == 0 {
            engine.shard_mut().hide_loaded(node.clock.now());
            engine.set_service(LoadingState::Misses);
        } else {
            engine.set_service(LoadingState::Refusals);
        }
        let begun = std::time::Instant::now();
        while engine.service() != LoadingState::Full && begun.elapsed() < PATIENCE {
            let now = loading_time(engine, node, node.clock.now());
            if self.load_batch(engine, node, now) {
                prefaulter.record_used(engine.shard().touched_bytes(), now);
                continue;
            }
            match self.orders.recv_timeout(PATIENCE / 8) {
                Ok(order) => self.obey(order, engine, node.clock.now()),
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return false,
            }
        }
        true
    }

    /// Does a turn's share of the loading. True if there is more to do at once.
    pub(in crate::server) fn load_in_turn(
        &mut self,
        engine: &mut Engine,
        node: &Node,
        now: Instant,
    ) -> bool {
        let is_overrun = &shared(node).is_overrun;
        if engine.shard().hides_too_many() && !is_overrun.swap(true, Relaxed) {
            log::warn!(kind = "snapshot";
                "clients wrote more keys than can be tracked during loading: requests are refused \
                 until loading ends"
            );
        }
        if is_overrun.load(Relaxed) {
            engine.set_service(LoadingState::Refusals);
        }
        let now = loading_time(engine, node, now);
        self.load_batch(engine, node, now)
    }

    /// Loads the next batch if it comes soon, or reports after the last one. False if nothing is being loaded.
    fn load_batch(&mut self, engine: &mut Engine, node: &Node, now: Instant) -> bool {
        let Some(Load { batches, report, terms, tally }) = &mut self.load else { return false };
        match batches.recv_timeout(BATCH_PATIENCE) {
            Ok(LoadInput::TakeStray(key, to)) => {
                _ = to.send(engine.shard_mut().take_stray(&key, now))
            }
            Ok(LoadInput::Records(batch)) if terms.is_none() => {
                tally.left_out += engine.shard_mut().replay_changes(&batch, now)
            }
            Ok(LoadInput::Records(batch)) => {
                engine.shard_mut().load_records(&batch, now, |outcome| match outcome {
                    LoadOutcome::Done => {}
                    LoadOutcome::Expired => tally.expired += 1,
                    LoadOutcome::NoSpace => tally.left_out += 1,
                })
            }
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => {
                let (next_version, chosen) =
                    terms.as_ref().map_or((0, now), |it| (it.next_version, it.chosen));
                tally.evicted = engine.shard_mut().end_loading(next_version, chosen);
                tally.items = engine.shard().record_count() - engine.shard().tombstone_count();
                terms.iter().for_each(|terms| engine.load_flushes(&terms.first_core, chosen));
                let used = used_databases(engine, tally.items).to_bits();
                node.loaded_databases[engine.config().core as usize].store(used, Relaxed);
                let _ = report.send(*tally);
                self.load = None;
            }
        }
        true
    }
}

/// The databases that may have any of a shard's `items`.
fn used_databases(engine: &Engine, items: u64) -> Databases {
    let counts = engine.shard().database_items();
    // The counts leave out the items that have yet to be compared with a flush.
    let are_complete = counts.iter().sum::<u64>() >= items;
    let used = Databases::ALL.iter().filter(|it| !are_complete || counts[it.index()] > 0);
    used.fold(Databases::NONE, Databases::with)
}

/// The time at which records are loaded. A replica holds its keys at the time of its log.
fn loading_time(engine: &mut Engine, node: &Node, now: Instant) -> Instant {
    let Some(shared) = node.running_log() else { return now };
    engine.set_log_time(Some(shared.log_time()));
    engine.shard().expiry_time(now)
}
