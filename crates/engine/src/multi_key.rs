//! Makes MGET, MSET, DEL, EXISTS and similar commands atomic on a standalone node, without locks.
//!
//! A short command is *split* into one request for each key, and takes the usual request path. If
//! this thread has their cores at hand and nothing is in flight, those execute at once. Otherwise they leave
//! as a *group* in one turn, and so have one place in the node's [order](crate::sequencer).
//!
//! A command that is long, or that one shard could refuse after another has executed it, is a
//! transaction instead. Only a command that may have to wait for a database is not atomic.
//!
//! In a cluster, only the reads of one hash tag come here, and they are transactions.

use std::ops::Range;

use arrayvec::ArrayVec;

use crate::defer::COPIED_BYTES_MAX;
use crate::transaction::LONG_REPLIES;
use crate::transaction::execution::{CORES_MAX, Caller, Obstacle, reply_bytes_max, resp};
use crate::{Awaited, BoundedOutput, Engine, Outbox, Session};
use ringlane_protocol::pipeline::{Allowed, Claim, Completion, Order, Pipeline};
use ringlane_protocol::resp::RespCommand;
use ringlane_protocol::{Context, Output, ReplyContext};
use ringlane_types::backing::BackingMode;
use ringlane_types::call::Arguments;
use ringlane_types::codec;
use ringlane_types::command::Access;
use ringlane_types::key::{Database, Key};
use ringlane_types::request::ReplyLimit;
use ringlane_types::time::Instant;

/// Maximum arguments and bytes of a command that is split.
const SPLIT_ARGUMENTS: u32 = 512;
const SPLIT_BYTES: usize = 256 << 10;
/// On a node with at most this many cores, a command borrows them all. A group costs about three times as much, so
/// it is faster only where more threads than that share its work.
const FEW_CORES: u32 = 3;

/// A command on several keys, with its number of arguments.
#[derive(Clone, Copy)]
pub(crate) struct MultiKey<'b> {
    pub(crate) command: RespCommand,
    pub(crate) arguments: Arguments<'b>,
    pub(crate) count: u32,
}

impl<'b> MultiKey<'b> {
    fn writes(self) -> bool {
        self.command.spec().command.access > Access::Read
    }

    fn arguments_per_key(self) -> usize {
        if self.command == RespCommand::MSet { 2 } else { 1 }
    }

    fn keys(self, database: Database) -> impl Iterator<Item = Key<'b>> {
        let mut rest = self.arguments;
        std::iter::from_fn(move || {
            let bytes = rest.next()?;
            (self.arguments_per_key() == 2).then(|| rest.next());
            Some(Key { database, bytes })
        })
    }
}

impl<W, O: Outbox> Caller<'_, W, O> {
    /// Borrows the cores of a command that may be split. Returns whether it waits for them.
    #[inline(never)]
    pub(crate) fn awaits_cores_of(&mut self, asked: MultiKey<'_>) -> bool {
        let Self { engine, session, outbox, .. } = self;
        if engine.storage.cluster.is_some() || !session.pipeline.is_empty() {
            return false;
        }
        let cores = engine.cores_of(asked, session.decoder.database());
        // A group takes no lock, and leaves busy threads to work in parallel.
        if engine.router.config().core_count > FEW_CORES
            && engine.may_send_group(asked, session, *outbox)
        {
            engine.borrow_cores(cores, false, *outbox);
            return false;
        }
        let cores = ArrayVec::<_, CORES_MAX>::from_iter(cores.take(CORES_MAX));
        let is_logged = asked.writes() && engine.storage.shard.has_journal();
        cores.into_iter().all(|core| self.add_core(core).is_ok())
            && self.gather(&[], is_logged) == Err(Obstacle::Waits)
    }
}

impl Engine {
    /// If a command executes key by key now, makes the connection's decoder split it next. Returns how many of its
    /// requests have to execute at once, whatever else has arrived for their shards meanwhile.
    #[inline(never)]
    pub(crate) fn split(
        &mut self,
        session: &mut Session,
        asked: MultiKey<'_>,
        context: &Context<'_>,
        outbox: &mut impl Outbox,
    ) -> Option<usize> {
        let (database, is_alone) = (session.decoder.database(), session.pipeline.is_empty());
        let parts = asked.count as usize / asked.arguments_per_key();
        let mut parts_at_once = 0;
        if let Some(coordinator) = self.coordinator() {
            // No transaction accepts a stale value.
            let is_backed = self.backing.is_some() && self.must_wait_by_key(asked, database);
            if !is_backed && !coordinator.allows_stale_reads() {
                return None;
            }
        } else if asked.count > SPLIT_ARGUMENTS || asked.arguments.0.len() > SPLIT_BYTES {
            return None;
        } else if self.backing.is_some() && self.must_wait_by_key(asked, database) {
            is_alone.then_some(())?;
        } else if self.backing.is_some() && asked.writes()
            || outbox.pressure_level() > 0
            || self.could_pass_blocked(asked, database)
            || self.has_too_long_key(asked, database)
        {
            return None;
        } else if is_alone && self.executes_at_once(asked, database, outbox) {
            parts_at_once = parts;
        } else if self.may_send_group(asked, session, outbox) {
            session.pipeline.begin_split(parts as u16, reply_bytes_max(context));
        } else {
            return None;
        }
        resp(&mut session.decoder).split_next();
        Some(parts_at_once)
    }

    /// Whether a command has a key that may have to wait for the database, which no transaction can.
    #[cold]
    fn must_wait_by_key(&self, asked: MultiKey<'_>, database: Database) -> bool {
        asked.keys(database).any(|key| {
            let mode = self.backing_mode(key.bytes, self.stored_hash(key));
            mode.is_some_and(|it| asked.command != RespCommand::MSet || it == BackingMode::Through)
        })
    }

    /// Whether a command could delete, replace or find a key whose elements are meant for a blocked client.
    fn could_pass_blocked(&self, asked: MultiKey<'_>, database: Database) -> bool {
        asked.command != RespCommand::MGet
            && self.awaited_keys().is_some_and(|awaited| {
                asked.keys(database).any(|key| awaited.may_contain(self.router.hash(key)))
            })
    }

    /// Whether a subscriber may hear of a command.
    #[inline]
    fn is_heard_command(&self, asked: MultiKey<'_>, database: Database) -> bool {
        self.router.orders_events
            && asked.writes()
            && asked.keys(database).any(|key| self.is_heard(key))
    }

    /// Whether MSET has a key that a small shard cannot store.
    fn has_too_long_key(&self, asked: MultiKey<'_>, database: Database) -> bool {
        let shard = &self.storage.shard;
        asked.command == RespCommand::MSet
            && !shard.can_store_key(asked.arguments.0.len())
            && asked.keys(database).any(|key| !shard.can_store_key(key.bytes.len()))
    }

    /// The cores of a command's keys, with repetitions. On a small node, listing all cores is cheaper.
    fn cores_of(&self, asked: MultiKey<'_>, database: Database) -> impl Iterator<Item = u32> {
        let count = self.router.config().core_count;
        let lists_all = count <= asked.count.max(FEW_CORES);
        let keys = asked.keys(database).take(if lists_all { 0 } else { usize::MAX });
        (0..if lists_all { count } else { 0 }).chain(keys.map(|key| self.router.core_of(key)))
    }

    /// Whether all requests of a command would execute directly on their shards, and succeed.
    fn executes_at_once(
        &self,
        asked: MultiKey<'_>,
        database: Database,
        outbox: &mut impl Outbox,
    ) -> bool {
        let (cores, here) = (self.router.config().core_count, self.router.core());
        let is_logged = asked.writes() && self.storage.shard.has_journal();
        let is_free = |engine: &Engine| {
            let shard = &engine.storage.shard;
            !(engine.is_contended() || shard.has_promises())
                && (cores == 1 || !is_logged || engine.transactions.journal_admits())
                && (asked.command != RespCommand::MSet
                    || shard.can_store(asked.count as usize, SPLIT_BYTES))
        };
        if !self.storage.shard.may_pin()
            || !is_free(self)
            || cores > 1 && self.is_heard_command(asked, database)
        {
            return false;
        }
        let mut has_long_values = false;
        for core in self.cores_of(asked, database).filter(|core| *core != here) {
            let Some(neighbour) = self.neighbour(core, is_logged, outbox).filter(|it| is_free(it))
            else {
                return false;
            };
            has_long_values |= neighbour.storage.shard.has_chunks_above(COPIED_BYTES_MAX);
        }
        // A neighbour's long value would take the mesh.
        let is_long = |key: Key<'_>| {
            let owner = Some(self.router.core_of(key)).filter(|core| *core != here);
            let shard = owner.and_then(|core| outbox.neighbour_shard(core));
            shard.is_some_and(|it| it.is_longer(key.bytes, self.stored_hash(key), COPIED_BYTES_MAX))
        };
        !(asked.command == RespCommand::MGet
            && has_long_values
            && asked.keys(database).any(is_long))
    }

    /// Whether all requests of a command can leave in this turn, and no shard can refuse only some.
    pub(crate) fn may_send_group(
        &self,
        asked: MultiKey<'_>,
        session: &Session,
        outbox: &impl Outbox,
    ) -> bool {
        let (command, pipeline) = (asked.command, &session.pipeline);
        let (here, shard) = (&self.transactions, &self.storage.shard);
        let is_on_this_thread =
            |core: u32| core == self.router.core() || outbox.neighbour_shard(core).is_some();
        let writes = asked.writes();
        // A log can begin to refuse writes, and a crash can stop the shards at different tickets.
        let could_be_torn = shard.has_journal() || shard.is_persistent();
        here.tickets.are_followed()
            && self.backing.is_none()
            && !(here.locks.are_all_taken() || here.is_held_by_journal())
            && !(writes && could_be_torn)
            && !self.is_heard_command(asked, session.decoder.database())
            && (command != RespCommand::MSet || shard.evicts_any_key())
            && !pipeline.conflicts(Order::of_group(writes))
            // On a single thread it is cheaper to wait, and then to execute at once.
            && (pipeline.is_empty() || !(0..self.router.config().core_count).all(is_on_this_thread))
    }

    /// Sends the deferred reads of a group again, all in this turn, once there is memory for the
    /// values that they have found. They have no reply limit, or values that keep changing their
    /// lengths could put them off for ever.
    #[cold]
    pub(crate) fn repeat_group(
        &mut self,
        group: Range<usize>,
        pipeline: &mut Pipeline,
        now: Instant,
        out: &mut impl BoundedOutput,
        outbox: &mut impl Outbox,
    ) -> Result<(), Awaited> {
        let bytes_max = pipeline.admit_repetition(group.clone()).ok_or(Awaited::Connection)?;
        if outbox.is_full() {
            return Err(Awaited::Others);
        }
        let allowed = |position: usize| {
            let reserved = pipeline.deferred(position).value_bytes.unwrap_or_default();
            (position, Allowed { reserved, ..Allowed::default() })
        };
        let is_deferred = |position: &usize| pipeline.next_deferred(*position) == Some(*position);
        let reads: Vec<_> = group.filter(is_deferred).map(allowed).collect();
        let bytes: usize = reads.iter().map(|(_, allowed)| allowed.reserved as usize).sum();
        if bytes > bytes_max {
            refuse(reads.iter().map(|(position, _)| *position), pipeline, now, out);
            return Ok(());
        }
        if !outbox.reserve(bytes, Claim::Known) {
            return Err(Awaited::Capacity);
        }
        outbox.require_order();
        for (position, allowed) in reads {
            let (sequence, deferred) = pipeline.undefer(position, allowed, false);
            let request = codec::decode_request(&deferred.request).expect("encoded by a core");
            let request = request.with_reply_limit(ReplyLimit::FULL);
            outbox.send(self.router.owner(&request), sequence, pipeline.consistency, &request);
        }
        Ok(())
    }
}

/// Completes the deferred reads at these positions with one error for their command.
fn refuse(
    positions: impl Iterator<Item = usize>,
    pipeline: &mut Pipeline,
    now: Instant,
    out: &mut impl BoundedOutput,
) {
    for (number, position) in positions.enumerate() {
        let write = |reply_context: &ReplyContext<'_>, out: &mut dyn Output| {
            if number == 0 && reply_context.form.has_reply() {
                out.bytes(LONG_REPLIES);
            }
        };
        let (sequence, _) = pipeline.undefer(position, Allowed::default(), false);
        pipeline.complete(sequence, Completion::Custom(&write), now, out);
    }
}
