//! Runs a program, such as a script or LMOVE, in its connection's turn, without a transaction or a
//! lock.
//!
//! Most programs finish within microseconds. A program starts at once if this thread runs all cores
//! of its keys and none of them has a transaction. Only a program that turns out to be long becomes
//! a transaction and takes the locks, which no other transaction can have taken in the meantime.

use arrayvec::ArrayVec;

use super::{CAPACITY_BYTES, ExecStage, Execution, Purpose, program_transaction, reply_bytes_max};
use crate::transaction::keyspace::{Access, CoreKeys, Halt};
use crate::transaction::rollback::reason_for_abort;
use crate::transaction::{Phase, Transaction, place_of};
use crate::{BoundedOutput, Engine, Outbox, Session};
use ringlane_coordinator::ClientRef;
use ringlane_programs::{Executor, Finish, Keyspace, ProgramRequest};
use ringlane_protocol::Context;
use ringlane_protocol::resp::RespForm;
use ringlane_shard::UndoLog;
use ringlane_types::hash::KeyHash;
use ringlane_types::key::{Database, Key};
use ringlane_types::program::{CoreView, LockScope, ProgramCall, ProgramContext, Visit};
use ringlane_types::time::Instant;
use ringlane_types::{Budget, DatabaseMap};

/// Maximum cores of a program that starts inline.
const CORES_MAX: usize = 8;
/// Maximum keys and bytes of a command that starts inline, and its budget in requests.
const COMMAND_KEYS_MAX: usize = 16;
const COMMAND_BYTES_MAX: usize = 4 << 10;
const COMMAND_REQUESTS: u32 = 128;

/// The cores that an inline program may use, in ascending order, each with what it has changed.
pub(super) type InlineCores = ArrayVec<(u32, UndoLog), CORES_MAX>;

/// Adds a core to `cores`, unless it is there. Returns its place, or `None` if there are too many.
pub(super) fn add_core(cores: &mut InlineCores, core: u32) -> Option<usize> {
    match cores.binary_search_by_key(&core, |(core, _)| *core) {
        Ok(place) => Some(place),
        Err(place) => cores.try_insert(place, (core, UndoLog::default())).ok().map(|()| place),
    }
}

/// Why a program cannot begin at once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Obstacle {
    /// One of its cores has a transaction, or waits for the disk or for a blocked client.
    Busy,
    /// Waiting would not help.
    Other,
}

/// The keys of the cores of an inline program.
pub(super) struct InlineKeys<'k, O> {
    pub(super) engine: &'k mut Engine,
    pub(super) outbox: &'k mut O,
    pub(super) cores: &'k mut InlineCores,
    pub(super) client: ClientRef,
    pub(super) context: ProgramContext,
    pub(super) budget: Budget,
}

impl<O: Outbox> Keyspace for InlineKeys<'_, O> {
    type Stop = Halt;

    fn context(&self) -> ProgramContext {
        self.context
    }

    fn hash(&self, key: Key<'_>) -> KeyHash {
        self.engine.router.hash(key)
    }

    fn admit_step(&mut self, _home: Option<u32>) -> Result<(), Halt> {
        if self.budget.is_spent() { Err(Halt::Turn) } else { Ok(()) }
    }

    fn spend(&mut self, requests: u32) {
        self.budget.spend(requests);
    }

    fn execute(&mut self, asked: &ProgramRequest<'_>, response: &mut Vec<u8>) -> Result<(), Halt> {
        let mut place = 0;
        if self.cores.len() > 1 {
            // Any core refuses a key that it does not own.
            let owner = self.engine.router.owner(&asked.request);
            place = self.cores.iter().position(|(core, _)| *core == owner).unwrap_or(0);
            self.cores[place].1.overdraft = self.cores.iter().find_map(|(_, undo)| undo.overdraft);
        }
        let (core, undo) = &mut self.cores[place];
        let (client, context, budget) = (self.client, self.context, &mut self.budget);
        self.engine.or_neighbour(*core, self.outbox).participate(|participant| {
            let (databases, access) = (&DatabaseMap::default(), Access::Inline(undo));
            let keys = &mut CoreKeys { participant, client, context, databases, access, budget };
            let outcome = keys.execute(asked, response);
            // Only a transaction can wait for the blocked clients.
            if keys.participant.storage.shard.has_promises() {
                keys.budget.spend(u32::MAX);
            }
            outcome
        })
    }

    fn visit(
        &mut self,
        visit: Visit,
        look: &mut dyn FnMut(&mut dyn CoreView) -> u32,
    ) -> Result<(), Halt> {
        let engine = match visit.core == self.engine.router.core() {
            true => &mut *self.engine,
            false => self.outbox.neighbour(visit.core, false).ok_or(Halt::Core(visit.core))?,
        };
        // Only a transaction can wait for the messages that precede a script's own.
        if engine.router.message_order.has_pending() {
            return Err(Halt::Core(visit.core));
        }
        let (client, context, budget) = (self.client, self.context, &mut self.budget);
        engine.participate(|participant| {
            let (databases, access) =
                (&DatabaseMap::default(), Access::Inline(&mut self.cores[0].1));
            CoreKeys { participant, client, context, databases, access, budget }.visit(visit, look)
        })
    }
}

impl Engine {
    /// This engine if it is that of `core`, or else the neighbour that an inline program has chosen.
    #[inline]
    pub(super) fn or_neighbour<'e>(
        &'e mut self,
        core: u32,
        outbox: &'e mut impl Outbox,
    ) -> &'e mut Self {
        match core == self.router.core() {
            true => self,
            false => outbox.neighbour(core, true).expect("no core leaves within a turn"),
        }
    }

    /// Checks that a program could begin on these cores now.
    #[inline]
    pub(super) fn admit_inline(
        &mut self,
        cores: &InlineCores,
        outbox: &mut impl Outbox,
    ) -> Result<(), Obstacle> {
        let mut is_free = true;
        for &(core, _) in cores {
            let engine = match core == self.router.core() {
                true => &*self,
                false => outbox
                    .neighbour(core, true)
                    .filter(|neighbour| neighbour.allows_shortcut() && self.allows_shortcut())
                    .ok_or(Obstacle::Other)?,
            };
            is_free &= engine.is_free_for_transaction() && engine.transactions.journal_admits();
        }
        if is_free { Ok(()) } else { Err(Obstacle::Busy) }
    }

    /// Begins a program on its cores. Its `keys` are not evicted, even before it has used them.
    pub(super) fn begin_inline<'k>(
        &mut self,
        cores: &mut InlineCores,
        keys: impl Iterator<Item = Key<'k>>,
        outbox: &mut impl Outbox,
    ) {
        for (core, _) in &*cores {
            self.or_neighbour(*core, outbox).storage.shard.hold_change(true);
        }
        for key in keys {
            let (core, hash) = (self.router.core_of(key), self.router.stored_hash(key));
            if let Some((_, undo)) = cores.iter_mut().find(|(other, _)| *other == core) {
                self.or_neighbour(core, outbox).storage.shard.use_key(undo, hash);
            }
        }
    }

    /// A number that grows whenever one of the cores logs a change.
    pub(super) fn logged_by(&mut self, cores: &InlineCores, outbox: &mut impl Outbox) -> usize {
        if !self.storage.shard.has_journal() {
            return 0;
        }
        let position = |core| self.or_neighbour(core, outbox).storage.shard.journal_position();
        cores.iter().map(|(core, _)| *core).map(position).sum()
    }

    /// Commits or rolls back a program that has ended inline.
    pub(super) fn end_inline(
        &mut self,
        cores: &mut InlineCores,
        is_aborted: bool,
        now: Instant,
        outbox: &mut impl Outbox,
    ) {
        while let Some((core, undo)) = cores.pop() {
            let engine = self.or_neighbour(core, outbox);
            engine.transactions.locks.record_all_whole();
            engine.storage.commit_or_roll_back_now(undo, is_aborted, now);
            engine.storage.shard.hold_change(engine.has_locks());
        }
    }

    /// Puts the planned transaction of a program that started inline into the state that it would
    /// have reached, and sends it on.
    pub(super) fn take_over(
        &mut self,
        mut transaction: Box<Transaction>,
        Started { executor, cores, capacity, now, has_logged }: Started,
        outbox: &mut impl Outbox,
    ) {
        transaction.leave_program_alone();
        transaction.start(capacity);
        transaction.enter(Phase::Following);
        transaction.times.record_locking(now);
        *transaction.programs().running(0).1 = executor;
        assert_eq!(transaction.parts.len(), cores.len(), "the program has the cores that it locks");
        // The interpreter of a script belongs to the last core.
        let (home, _) = *cores.last().expect("a program has a core");
        for (core, undo) in cores {
            let place = place_of(&transaction.parts, core);
            (transaction.due, transaction.parts[place].undo) = (place, undo);
            self.or_neighbour(core, outbox).participate(|it| {
                it.claim_free_part(&mut transaction);
                if it.storage.shard.has_promises() {
                    transaction.record_fill(core, it.storage.shard.fill_count());
                }
                it.hold_expiry(&mut transaction.parts[place].locked_at, now);
            });
        }
        if has_logged {
            self.or_neighbour(home, outbox).participate(|it| it.mark_open(&mut transaction));
        }
        outbox.transact(home, transaction);
    }

    /// Lists the cores of a command's keys, if the command can begin at once.
    fn cores_of_command<'k>(
        &mut self,
        call: ProgramCall<'_>,
        keys: impl Iterator<Item = Key<'k>>,
        outbox: &mut impl Outbox,
    ) -> Option<InlineCores> {
        let is_short =
            call.arguments.0.len() <= COMMAND_BYTES_MAX && call.reach() == LockScope::Keys;
        (is_short && self.storage.cluster.is_none() && outbox.pressure_level() == 0)
            .then_some(())?;
        let (mut cores, mut used) = (InlineCores::new(), ArrayVec::<_, COMMAND_KEYS_MAX>::new());
        for key in keys {
            add_core(&mut cores, self.router.core_of(key))?;
            used.try_push(key).ok()?;
        }
        (!cores.is_empty() && self.admit_inline(&cores, outbox).is_ok()).then_some(())?;
        self.begin_inline(&mut cores, used.into_iter(), outbox);
        Some(cores)
    }

    /// Begins a command such as LMOVE at once, and replies if it ends within its budget. Returns
    /// false, without any effect, if it has to be planned as a transaction.
    pub(super) fn begins_command_inline(
        &mut self,
        session: &mut Session,
        (call, form, database): (ProgramCall<'_>, RespForm, Database),
        context: &Context<'_>,
        out: &mut impl BoundedOutput,
        outbox: &mut impl Outbox,
    ) -> bool {
        let (staging, now) = (call.staging(), context.now);
        let keys =
            || call.keys_in(database).chain(staging.iter().map(|bytes| Key { database, bytes }));
        let Some(mut cores) = self.cores_of_command(call, keys(), outbox) else { return false };
        let logged = self.logged_by(&cores, outbox);
        let mut program = ringlane_programs::start(call, database);
        let mut executor = std::mem::take(&mut self.inline_executor);
        executor.reset(database);
        // Watchers get the command, and not its requests.
        let watched = self.storage.hooks.monitor().and_then(|monitor| monitor.current.take());
        let mut keyspace = InlineKeys {
            context: self.router.program_context(now, CAPACITY_BYTES, reply_bytes_max(context)),
            client: outbox.requester(0),
            budget: Budget::new(COMMAND_REQUESTS),
            engine: self,
            outbox,
            cores: &mut cores,
        };
        let outcome = executor.run(&mut *program, &mut keyspace);
        session.spend(COMMAND_REQUESTS - keyspace.budget.left());
        if let Ok(finish) = outcome {
            self.end_inline(&mut cores, finish == Finish::Aborted, now, outbox);
        }
        self.attribute_to(watched);
        match outcome {
            Ok(Finish::Replied) => self.reply_with(form, &executor.reply(), now, out),
            Ok(Finish::Aborted) => {
                self.reply_with(form, &reason_for_abort(&executor.reply()), now, out);
            }
            Ok(Finish::NeedsCapacity(_)) => return false,
            Err(_) => {
                let mut transaction = program_transaction(context, outbox);
                let planned = (program, ringlane_programs::needs(call));
                self.planner().plan_program(&mut transaction, planned, keys(), database);
                let has_logged = self.logged_by(&cores, outbox) > logged;
                let started =
                    Started { executor, cores, capacity: CAPACITY_BYTES, now, has_logged };
                self.take_over(transaction, started, outbox);
                let commands = call.arguments.0.to_vec();
                Execution::begin(session, (Purpose::Program, form), commands, now, ExecStage::Away);
                return true;
            }
        }
        executor.reset(database);
        self.inline_executor = executor;
        true
    }
}

/// A program that has begun inline, and has not finished.
pub(super) struct Started {
    pub(super) executor: Executor,
    pub(super) cores: InlineCores,
    /// The bytes that its reply and working data may have.
    pub(super) capacity: usize,
    pub(super) now: Instant,
    /// Whether it has written to the write-ahead log.
    pub(super) has_logged: bool,
}
