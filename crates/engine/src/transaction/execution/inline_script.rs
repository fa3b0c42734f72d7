//! Runs a script in its connection's turn, without a transaction or a lock.
//!
//! Most scripts finish within microseconds. A script starts at once if this thread runs all cores
//! of its keys and none of them has a transaction. Only a script that turns out to be long becomes
//! a transaction and takes the locks, which no other transaction can have taken in the meantime.

use std::sync::Arc;

use arrayvec::ArrayVec;

use super::scripting::{InlineScript, Runner, ScriptCall, ScriptHost, ScriptProgram, needs_node};
use super::{CAPACITY_BYTES_MIN, Stage, await_script, needs_of, script_transaction};
use crate::transaction::keyspace::{Access, CoreKeys, Halt};
use crate::transaction::publishing::deliver;
use crate::transaction::{Phase, Transaction, place_of};
use crate::{BoundedOutput, Engine, Outbox, Session};
use ringlane_cluster::coordinator::ClientRef;
use ringlane_programs::{Executor, Keyspace, ProgramRequest};
use ringlane_protocol::Context;
use ringlane_protocol::resp::{RespCommand, RespForm, TransactionCommand};
use ringlane_pubsub::slot_of;
use ringlane_shard::UndoLog;
use ringlane_types::call::Arguments;
use ringlane_types::channel::Publication;
use ringlane_types::hash::KeyHash;
use ringlane_types::key::Key;
use ringlane_types::program::{CoreView, ProgramContext, Visit};
use ringlane_types::time::Instant;
use ringlane_types::{Budget, DatabaseMap};

/// Budget, in requests, of a script that starts inline. The rest runs in later turns.
const INLINE_REQUESTS: u32 = 512;
/// Maximum cores of such a script.
const CORES_MAX: usize = 8;

/// The cores that an inline script may use, in ascending order, each with what it has changed.
pub(super) type InlineCores = ArrayVec<(u32, UndoLog), CORES_MAX>;

/// Why a scripting command cannot begin at once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Obstacle {
    /// One of its cores has a transaction, or waits for the disk or for a blocked client.
    Busy,
    /// Waiting would not help.
    Other,
}

/// The script has been rolled back, and must run again with the whole node locked.
pub(super) struct NeedsNode;

/// A scripting command that begins at once.
pub(super) struct InlineCall<'c> {
    pub(super) host: &'c Arc<ScriptHost>,
    pub(super) form: RespForm,
    pub(super) call: ScriptCall<Arguments<'c>>,
    pub(super) cores: &'c mut InlineCores,
}

/// The keys of the cores of an inline script.
struct InlineKeys<'k, O> {
    engine: &'k mut Engine,
    outbox: &'k mut O,
    cores: &'k mut InlineCores,
    client: ClientRef,
    context: ProgramContext,
    budget: Budget,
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
            CoreKeys { participant, client, context, databases, access, budget }
                .execute(asked, response)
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
        let (client, context, budget) = (self.client, self.context, &mut self.budget);
        engine.participate(|participant| {
            let (databases, access) =
                (&DatabaseMap::default(), Access::Inline(&mut self.cores[0].1));
            CoreKeys { participant, client, context, databases, access, budget }.visit(visit, look)
        })
    }
}

impl<O: Outbox> InlineKeys<'_, O> {
    /// Runs a script. Returns whether it has finished, and the cost in requests.
    fn run(&mut self, mut script: InlineScript<'_>, executor: &mut Executor) -> (bool, u32) {
        if executor.run(&mut script, self).is_ok() {
            return (true, INLINE_REQUESTS - self.budget.left());
        }
        // A script that has ended with its budget needs no transaction to deliver its reply.
        self.budget = Budget::UNLIMITED;
        (script.runner.is_done() && executor.run(&mut script, self).is_ok(), 2 * INLINE_REQUESTS)
    }
}

impl Engine {
    /// This engine if it is that of `core`, or else the neighbour that an inline script has chosen.
    #[inline]
    fn or_neighbour<'e>(&'e mut self, core: u32, outbox: &'e mut impl Outbox) -> &'e mut Self {
        match core == self.router.core() {
            true => self,
            false => outbox.neighbour(core, true).expect("no core leaves within a turn"),
        }
    }

    /// Whether a script could begin on this core now.
    fn is_free_for_script(&self) -> bool {
        self.is_free_for_transaction() && self.transactions.journal_admits()
    }

    /// Checks that a scripting command can begin at once, and lists its `cores`.
    #[inline]
    pub(super) fn inline_cores(
        &mut self,
        call: &ScriptCall<Arguments<'_>>,
        cores: &mut InlineCores,
        outbox: &mut impl Outbox,
    ) -> Result<(), Obstacle> {
        use RespCommand::*;
        let here = self.router.core();
        match call.command {
            // These reply in their first step, so they never need the locks of `take_over`.
            ScriptExists | ScriptShow | ScriptKill | FunctionList | FunctionStats
            | FunctionKill | FunctionDump => {
                cores.push((here, UndoLog::default()));
                return Ok(());
            }
            // The other subcommands are queued. They need an interpreter, of which few may be in
            // use, or wait for the disk or for other nodes.
            command if !command.runs_script() => return Err(Obstacle::Other),
            _ if self.storage.cluster.is_some() => return Err(Obstacle::Other),
            _ if self.router.config().core_count == 1 => cores.push((here, UndoLog::default())),
            _ => self.list_cores(call, cores).ok_or(Obstacle::Other)?,
        }
        // The log keeps the changes of several cores together only for a transaction.
        if cores.len() > 1 && self.storage.shard.has_journal() {
            return Err(Obstacle::Other);
        }
        let mut is_free = true;
        for &(core, _) in &*cores {
            is_free &= match core == here {
                true => self.is_free_for_script(),
                false => outbox
                    .neighbour(core, true)
                    .filter(|neighbour| neighbour.allows_shortcut() && self.allows_shortcut())
                    .ok_or(Obstacle::Other)?
                    .is_free_for_script(),
            };
        }
        if is_free { Ok(()) } else { Err(Obstacle::Busy) }
    }

    /// Lists the cores that a script locks. `None` if they are too many.
    fn list_cores(
        &mut self,
        call: &ScriptCall<Arguments<'_>>,
        cores: &mut InlineCores,
    ) -> Option<()> {
        let mut add = |core: u32| match cores.binary_search_by_key(&core, |(core, _)| *core) {
            Ok(_) => Some(()),
            Err(place) => cores.try_insert(place, (core, UndoLog::default())).ok(),
        };
        let mut keys = self.planner().script_keys(call).peekable();
        match keys.peek() {
            None => (0..self.router.config().core_count).try_for_each(add),
            Some(_) => {
                keys.try_for_each(|bytes| add(self.core_of(Key { database: call.database, bytes })))
            }
        }
    }

    /// Whether a command is a script that waits for a later turn, so that a convoy ends.
    #[inline]
    pub(crate) fn holds_script_back(
        &mut self,
        session: &mut Session,
        command: TransactionCommand<'_>,
        now: Instant,
        outbox: &mut impl Outbox,
    ) -> bool {
        let TransactionCommand::Script(command, arguments) = command else { return false };
        outbox.convoy().is_some_and(|convoy| convoy.holds_back(now)) && {
            let database = super::resp(&mut session.decoder).database();
            let Some(host) = &self.scripts else { return false };
            let (scope, user) = (self.script_scope(host, (command, arguments), database), None);
            let call =
                ScriptCall { command, arguments, database, version3: false, user, scope, cores: 0 };
            self.inline_cores(&call, &mut InlineCores::new(), outbox) == Err(Obstacle::Busy)
        }
    }

    /// Begins a scripting command on its `cores`, and replies if it ends within its budget.
    pub(super) fn run_inline(
        &mut self,
        session: &mut Session,
        InlineCall { host, form, call, cores }: InlineCall<'_>,
        context: &Context<'_>,
        out: &mut impl BoundedOutput,
        outbox: &mut impl Outbox,
    ) -> Result<(), NeedsNode> {
        // As in a transaction, the interpreter belongs to the last core.
        let (home, _) = *cores.last().expect("a script has a core");
        let logged = self.or_neighbour(home, outbox).storage.shard.journal_position();
        session.spend(Runner::beginning_requests(call.command, call.arguments.0.len()));
        let mut runner = host.begin(home, call.clone());
        for (core, _) in &*cores {
            self.or_neighbour(*core, outbox).storage.shard.hold_change(true);
        }
        let mut executor = std::mem::take(&mut self.inline_executor);
        executor.reset(call.database);
        let capacity = super::reply_bytes_max(context);
        let (has_finished, spent) = InlineKeys {
            context: self.router.program_context(context.now, capacity, capacity),
            client: outbox.requester(0),
            budget: Budget::new(INLINE_REQUESTS),
            engine: self,
            outbox,
            cores,
        }
        .run(InlineScript { host, runner: &mut runner }, &mut executor);
        session.spend(spent);
        if has_finished {
            let outcome = if needs_node(&executor.reply()) { Err(NeedsNode) } else { Ok(()) };
            if outcome.is_ok() {
                self.reply_to_script(session, (form, &executor.reply()), context, out, outbox);
            }
            while let Some((core, undo)) = cores.pop() {
                let engine = self.or_neighbour(core, outbox);
                engine.transactions.locks.record_all_whole();
                engine.storage.commit_or_roll_back_now(undo, runner.is_aborted(), context.now);
                engine.storage.shard.hold_change(engine.has_locks());
            }
            self.publish_inline(session, &runner.take_publications(), out, outbox);
            host.end(home, runner);
            executor.reset(call.database);
            self.inline_executor = executor;
            return outcome;
        }
        let mut transaction = script_transaction(context, outbox);
        let program = ScriptProgram::of(Arc::clone(host), home, runner);
        let started = (program, executor, context.now);
        self.take_over(&mut transaction, &call, started, cores.take(), outbox);
        let engine = self.or_neighbour(home, outbox);
        if engine.storage.shard.journal_position() > logged {
            engine.participate(|it| it.open_in_journal(&mut transaction));
        }
        outbox.transact(home, transaction);
        await_script(session, (form, call.command, call.arguments), context.now, Stage::Away);
        Ok(())
    }

    /// Delivers the messages of a script that has finished inline. It has counted their receivers,
    /// so it would have become a transaction if another thread had any.
    #[inline]
    fn publish_inline(
        &mut self,
        session: &mut Session,
        messages: &[Publication],
        out: &mut impl BoundedOutput,
        outbox: &mut impl Outbox,
    ) {
        for message in messages {
            self.pubsub.counters.messages_published += 1;
            session.spend(deliver(&mut self.pubsub, message).1);
            let others =
                (0..self.router.config().core_count).filter(|it| *it != self.router.core());
            for core in others {
                if outbox.may_subscribe(core, slot_of(message.channel()))
                    && let Some(neighbour) = outbox.neighbour(core, true)
                {
                    session.spend(deliver(&mut neighbour.pubsub, message).1);
                }
            }
            self.deliver(session, out);
        }
    }

    /// Puts the transaction of a script that started inline into the state it would have reached.
    fn take_over(
        &mut self,
        transaction: &mut Transaction,
        call: &ScriptCall<Arguments<'_>>,
        (program, executor, now): (ScriptProgram, Executor, Instant),
        cores: InlineCores,
        outbox: &mut impl Outbox,
    ) {
        assert!(call.command.runs_script(), "only a script releases the locks that it is given");
        let (planner, database) = (self.planner(), call.database);
        let keys = planner.script_keys(call).map(|bytes| Key { database, bytes });
        let needs = needs_of(call);
        planner.plan_program(transaction, (Box::new(program), needs), keys, database);
        transaction.leave_program_alone();
        transaction.start(CAPACITY_BYTES_MIN);
        transaction.enter(Phase::Following);
        transaction.times.record_locking(now);
        *transaction.programs().running(0).1 = executor;
        assert_eq!(transaction.parts.len(), cores.len(), "the script has the cores that it locks");
        for (core, undo) in cores {
            let engine = self.or_neighbour(core, outbox);
            let locks = &mut engine.transactions.locks;
            assert!(locks.claim_all(transaction.client), "no other transaction has had a turn");
            let place = place_of(&transaction.parts, core);
            transaction.parts[place].undo = undo;
            engine.participate(|it| it.hold_expiry(&mut transaction.parts[place].locked_at, now));
        }
    }
}
