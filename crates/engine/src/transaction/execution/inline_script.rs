//! Runs a script [inline](super::inline), in its connection's turn.

use std::sync::Arc;

use arrayvec::ArrayVec;

use super::ScriptReply;
use super::inline::{
    COMMAND_KEYS_MAX, CORES_MAX, InlineCores, InlineKeys, Obstacle, Started, add_core,
};
use super::scripting::{
    InlineScript, Need, Runner, ScriptCall, ScriptHost, ScriptLocks, ScriptProgram, further_need,
};
use super::{CAPACITY_BYTES_MIN, ExecStage, await_script, needs_of, program_transaction};
use crate::transaction::Transaction;
use crate::transaction::program::CLAIMS_AT_ONCE;
use crate::{BoundedOutput, Engine, Outbox, Session};
use ringlane_programs::Executor;
use ringlane_protocol::Context;
use ringlane_protocol::resp::{RespCommand, RespForm};
use ringlane_shard::UndoLog;
use ringlane_types::Budget;
use ringlane_types::call::Arguments;
use ringlane_types::key::{Database, Key};
use ringlane_types::program::{LockScope, ProgramNeeds};

/// Budget, in requests, of a script that starts inline. The rest runs in later turns.
const INLINE_REQUESTS: u32 = 512;

/// A scripting command that begins at once.
pub(super) struct InlineCall<'c> {
    pub(super) host: &'c Arc<ScriptHost>,
    pub(super) form: RespForm,
    pub(super) call: ScriptCall<Arguments<'c>>,
    pub(super) cores: &'c mut InlineCores,
    /// See [`ScriptLocks::is_on_keys`].
    pub(super) is_on_keys: bool,
}

fn has_borrowed(cores: &InlineCores, outbox: &impl Outbox) -> bool {
    cores.iter().any(|(core, _)| outbox.is_borrowed(*core))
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
            // Only a transaction delivers a script's messages after its keyspace notifications.
            _ if self.storage.cluster.is_some() || self.router.orders_events => {
                return Err(Obstacle::Other);
            }
            _ if self.router.config().core_count == 1 => cores.push((here, UndoLog::default())),
            _ => self.list_cores(call, cores).ok_or(Obstacle::Other)?,
        }
        if has_borrowed(cores, outbox) {
            // With more keys, a long script could go on only by locking whole shards.
            let has_many_keys =
                call.command.script_keys(call.arguments).nth(COMMAND_KEYS_MAX).is_some();
            // The interpreter is this core's, since it never leaves its thread. After a crash, a warm
            // restart would therefore drop this shard too.
            let is_guest = cores.iter().all(|(core, _)| *core != here);
            let may_host =
                !self.storage.shard.is_persistent() && self.transactions.journal_admits();
            if has_many_keys || is_guest && !may_host {
                return Err(Obstacle::Other);
            }
        }
        self.admit_inline(cores, outbox)
    }

    /// Lists the cores that a script locks. `None` if they are too many.
    fn list_cores(
        &mut self,
        call: &ScriptCall<Arguments<'_>>,
        cores: &mut InlineCores,
    ) -> Option<()> {
        let mut add = |core: u32| add_core(cores, core).map(drop);
        let core_count = self.router.config().core_count;
        if call.cores != 0 && core_count <= u64::BITS {
            return (0..core_count).filter(|core| call.cores >> core & 1 == 1).try_for_each(add);
        }
        let mut keys = self.planner().script_keys(call).peekable();
        match keys.peek() {
            None => (0..core_count).try_for_each(add),
            Some(_) => keys.try_for_each(|key| add(self.core_of(key))),
        }
    }

    /// Lists the cores that a script needs in order to run inline. `None` if it never could.
    pub(super) fn cores_of_script(
        &mut self,
        command: RespCommand,
        arguments: Arguments<'_>,
        database: Database,
    ) -> Option<InlineCores> {
        let host = self.scripts.as_ref().filter(|_| command.runs_script())?;
        let ScriptLocks { scope, may_publish, .. } =
            self.script_locks(host, (command, arguments), database);
        // The subscribers to its messages may be anywhere.
        let is_small = self.router.config().core_count as usize <= CORES_MAX;
        let call = ScriptCall {
            command,
            arguments,
            database,
            version3: false,
            is_tracked: false,
            user: None,
            scope: if may_publish && is_small { LockScope::Node } else { scope },
            may_publish,
            cores: 0,
        };
        let mut cores = InlineCores::new();
        self.list_cores(&call, &mut cores).filter(|()| !self.router.orders_events)?;
        Some(cores)
    }

    /// Begins a scripting command on its `cores`, and replies if it ends within its budget. An error
    /// means that the script has been rolled back, and must run again.
    pub(super) fn run_inline(
        &mut self,
        session: &mut Session,
        InlineCall { host, form, call, cores, is_on_keys }: InlineCall<'_>,
        context: &Context<'_>,
        out: &mut impl BoundedOutput,
        outbox: &mut impl Outbox,
    ) -> Result<(), Need> {
        let has_borrowed = has_borrowed(cores, outbox);
        let (last, _) = *cores.last().expect("a script has a core");
        // As in a transaction, the interpreter belongs to the last core, unless that may be another thread's.
        let home = if has_borrowed { self.router.core() } else { last };
        let logged = self.logged_by(cores, outbox);
        let publisher = call.may_publish.then(|| self.router.message_order.add_publisher());
        session.spend(Runner::beginning_requests(call.command, call.arguments.0.len()));
        let mut runner = host.begin(home, call.clone());
        // A script's only key is in use from its first command on.
        let declared = call.command.script_keys(call.arguments);
        // If it turns out to be long, it does not keep other threads from their remaining keys.
        let mut hashes = ArrayVec::<_, COMMAND_KEYS_MAX>::new();
        let is_on_keys = has_borrowed && is_on_keys && {
            let hash = |bytes| self.router.hash(Key { database: call.database, bytes });
            declared.clone().all(|key| hashes.try_push(hash(key)).is_ok())
        };
        let count = if declared.clone().nth(1).is_some() { CLAIMS_AT_ONCE } else { 0 };
        for bytes in declared.take(count) {
            let key = Key { database: call.database, bytes };
            self.use_inline(cores, self.router.core_of(key), self.router.stored_hash(key), outbox);
        }
        self.begin_inline(cores, outbox);
        let mut executor = std::mem::take(&mut self.inline_executor);
        executor.reset(call.database);
        let capacity = super::reply_bytes_max(context);
        let mut keyspace = InlineKeys {
            context: self.router.program_context(context.now, capacity, capacity),
            client: outbox.requester(0),
            budget: Budget::new(INLINE_REQUESTS),
            engine: self,
            outbox,
            cores,
            declared: is_on_keys.then_some(&hashes),
        };
        let script = InlineScript { host, runner: &mut runner };
        let (has_finished, spent) = keyspace.run(script, &mut executor);
        let is_on_keys = keyspace.declared.is_some();
        session.spend(spent);
        if has_finished {
            let result = executor.reply();
            let outcome = further_need(&result).map_or(Ok(()), Err);
            if outcome.is_ok() {
                self.reply_to_script(
                    session,
                    ScriptReply::local(form, result),
                    context,
                    out,
                    outbox,
                );
            }
            self.end_inline(cores, runner.is_aborted(), context.now, outbox);
            // The script has counted the receivers, so it would have become a transaction if another
            // thread had any, or if an earlier message were on its way to them.
            for sent in runner.take_publications() {
                self.publish_inline(session, sent.kind, sent.channel(), sent.message(), outbox);
                self.deliver(session, out);
            }
            host.end(home, runner);
            executor.reset(call.database);
            self.inline_executor = executor;
            return outcome;
        }
        let program = ScriptProgram::of(Arc::clone(host), home, runner);
        let mut transaction = program_transaction(context, outbox);
        transaction.is_script_on_keys = is_on_keys;
        self.plan_rest(&mut transaction, program, &call);
        transaction.set_publisher(publisher.flatten());
        let has_logged = self.logged_by(cores, outbox) > logged;
        let capacity = CAPACITY_BYTES_MIN;
        let now = context.now;
        let started = Started { executor, cores: cores.take(), home, capacity, now, has_logged };
        self.take_over(transaction, started, outbox);
        await_script(session, form, call.arguments, context.now, ExecStage::Away);
        Ok(())
    }

    /// Plans the `transaction` in which a script goes on.
    fn plan_rest(
        &mut self,
        transaction: &mut Transaction,
        program: ScriptProgram,
        call: &ScriptCall<Arguments<'_>>,
    ) {
        assert!(call.command.runs_script(), "only a script releases the locks that it is given");
        let reach = if transaction.is_script_on_keys { LockScope::Keys } else { call.scope };
        let planned = (Box::new(program) as _, ProgramNeeds { reach, ..needs_of(call) });
        let planner = self.planner();
        planner.plan_program(transaction, planned, planner.script_keys(call), call.database);
    }
}
