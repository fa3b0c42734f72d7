//! A core's side of the replicated log: applies the records of other leaders, reads the parts of copies, and passes the
//! orders about its own requests on.

use std::sync::atomic::Ordering::SeqCst;
use std::sync::mpsc::Receiver;
use std::time::Duration;

use super::part_reader::PartReader;
use super::sharded::spread_core::{self, SpreadCore};
use super::store::single_core::SingleCore;
use crate::context::CoreContext;
use crate::links::LinkTable;
use crate::node::node_view::review_memory;
use crate::sending::Sending;
use ringlane_engine::Engine;
use ringlane_journal::JournalReplay;
use ringlane_replication::cores::Cores;
use ringlane_replication::shared::{Order, Report, SharedReplication};
use ringlane_shard::{NotApplied, StrayReader};
use ringlane_types::key::Databases;
use ringlane_types::time::Instant;

/// How a core executes requests.
enum Execution {
    Single(SingleCore),
    Spread(SpreadCore),
}

/// One core's end of the replicated log.
pub(crate) struct LogCore {
    execution: Execution,
    orders: Receiver<Order>,
    /// The next order, if it has had to wait.
    deferred: Option<Order>,
    paused_until: Instant,
    parts: PartReader,
    strays: StrayReader,
    is_overdrawn: bool,
}

impl LogCore {
    /// Makes an engine that of a follower.
    pub(crate) fn new(engine: &mut Engine, shared: &SharedReplication) -> Self {
        let core = engine.config().core;
        engine.cancel_delayed_flushes();
        // Another replica may still have a key that this one has evicted, so misses are logged too.
        engine.begin_journal(true, Databases::NONE);
        let execution = match engine.coordinator() {
            None => Execution::Single(SingleCore::new(core)),
            Some(_) => Execution::Spread(SpreadCore::new(core)),
        };
        let orders = shared.orders[core as usize].take_receiver();
        let mut log_core = Self {
            execution,
            orders,
            deferred: None,
            paused_until: Instant::default(),
            parts: PartReader::default(),
            strays: StrayReader::default(),
            is_overdrawn: false,
        };
        log_core.instruct(engine, shared);
        log_core
    }

    /// `None` with several groups.
    #[inline]
    pub(crate) fn single(&mut self) -> Option<&mut SingleCore> {
        match &mut self.execution {
            Execution::Single(single) => Some(single),
            Execution::Spread(_) => None,
        }
    }

    /// Whether one of several groups waits for a time to pass before it closes.
    pub(crate) fn is_closing(&self) -> bool {
        matches!(&self.execution, Execution::Spread(it) if it.is_closing())
    }

    /// Returns the time until which clients have to pause, if the log is full.
    pub(crate) fn begin_turn(
        &mut self,
        cx: &mut CoreContext<'_>,
        shared: &SharedReplication,
    ) -> Option<Instant> {
        self.instruct(cx.engine, shared);
        (self.single().is_none_or(|it| !it.is_following()) && shared.pauses_clients()).then(|| {
            self.paused_until = cx.now.after(Duration::from_millis(1));
            self.paused_until
        })
    }

    fn instruct(&mut self, engine: &mut Engine, shared: &SharedReplication) {
        match &mut self.execution {
            Execution::Single(single) => single.instruct(engine, shared),
            Execution::Spread(_) => spread_core::instruct(engine, shared),
        }
    }

    /// Carries out the replicator's orders. True if some are left for the next turn.
    pub(crate) fn obey(
        &mut self,
        cx: &mut CoreContext<'_>,
        sending: &mut Sending,
        links: &mut LinkTable,
        cores: &mut Cores<'_>,
    ) -> bool {
        let mut applied_bytes = 0;
        while applied_bytes < cores.shared.limits.slice_bytes {
            let Some(order) = self.deferred.take().or_else(|| self.orders.try_recv().ok()) else {
                return false;
            };
            if let Order::Apply { records, .. } = &order {
                // A long read can outlast its connection.
                if cx.engine.has_locks() || awaits_memory(cx) {
                    self.deferred = Some(order);
                    return true;
                }
                applied_bytes += records.len();
            }
            if let Order::TakeStray(group, key) = &order {
                let bytes = cores.shared.limits.slice_bytes;
                match self.strays.read(key.get(), bytes, cx.engine.shard_mut(), cx.now) {
                    Some(records) => {
                        cores.report(cx.engine.config().core, Report::Stray(*group, records));
                    }
                    None => self.deferred = Some(order),
                }
                return true;
            }
            self.carry_out(order, cx, sending, links, cores);
        }
        true
    }

    fn carry_out(
        &mut self,
        order: Order,
        cx: &mut CoreContext<'_>,
        sending: &mut Sending,
        links: &mut LinkTable,
        cores: &mut Cores<'_>,
    ) {
        match order {
            // In a store, only that node has subscribers.
            Order::DoubtEvents if self.single().is_some() => {}
            Order::DoubtEvents => cx.engine.shard_mut().record_unknown_changes(),
            Order::ReviewMemory => review_memory(cx.engine, cx.node, &cx.node.settings()),
            Order::Apply { group, records, is_copying } => {
                self.instruct(cx.engine, cores.shared);
                match &mut self.execution {
                    Execution::Single(single) => single.prepare_to_apply(cx, cores.shared),
                    Execution::Spread(_) => spread_core::take_flushes(&records, cx, links),
                }
                let time = cx.engine.shard().expiry_time(cx.now);
                let outcome = cx.engine.shard_mut().apply_replicated(&records, is_copying, time);
                if outcome == Err(NotApplied::OtherBase) {
                    cores.shared.status().divergences += 1;
                }
                if self.single().is_none() {
                    cx.engine.coordinate(cx.now, links, |coordinator, turn| {
                        coordinator.on_applied(turn)
                    });
                }
                let is_stored = outcome.is_ok();
                cores.report(cx.engine.config().core, Report::Applied { group, is_stored });
            }
            Order::LimitSave { group, bytes } => {
                cx.engine.shard_mut().limit_save(bytes);
                cores.report(cx.engine.config().core, Report::Applied { group, is_stored: true });
            }
            Order::Rearrange(layout) => {
                cx.engine.take_replayed_layout(&JournalReplay {
                    layout: *layout,
                    ..JournalReplay::default()
                });
                cx.engine.cancel_delayed_flushes();
            }
            Order::ReadPart(request) => self.parts.add(request, cx.engine.shard_mut()),
            Order::EndCopy(subscriber) => self.parts.forget(subscriber, cx.engine.shard_mut()),
            order => match &mut self.execution {
                Execution::Single(single) => single.carry_out(order, cx, sending, cores),
                Execution::Spread(spread) => spread.carry_out(order, cx, links, cores),
            },
        }
    }

    /// Asks for the commit of this turn, after its sends. True if the core needs another turn at once.
    pub(crate) fn end_turn(
        &mut self,
        cx: &mut CoreContext<'_>,
        sending: &mut Sending,
        links: &mut LinkTable,
        cores: &mut Cores<'_>,
    ) -> bool {
        let has_more = match &mut self.execution {
            Execution::Single(single) => single.end_turn(cx, sending, cores),
            Execution::Spread(spread) => spread.end_turn(cx, links, cores),
        };
        let has_parts = self.parts.advance(cx.engine, cx.engine.shard().expiry_time(cx.now), cores);
        let is_overdrawn =
            self.single().is_none_or(|it| it.is_following()) && cx.engine.shard().is_overdrawn();
        cores.count_overdrawn(&mut self.is_overdrawn, is_overdrawn);
        has_more
            || has_parts
            || cx.now < self.paused_until && !cores.shared.pauses_clients()
            || !cx.engine.shard().admits_transactions() && cores.shared.holders.load(SeqCst) == 0
    }
}

/// Whether the shard could soon store no more of the log, while other shards are giving up pages.
fn awaits_memory(cx: &CoreContext<'_>) -> bool {
    cx.engine.shard().is_overdrawn() && cx.node.page_pool.iter().any(|it| it.pauses_clients(cx.now))
}
