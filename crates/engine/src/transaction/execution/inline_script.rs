//! Runs a script [inline](super::inline), in its connection's turn.

use std::sync::Arc;

use super::ScriptReply;
use super::inline::{InlineCores, InlineKeys, Obstacle, Started, add_core};
use super::scripting::{
    InlineScript, Need, Runner, ScriptCall, ScriptHost, ScriptLocks, ScriptProgram, further_need,
};
use super::{CAPACITY_BYTES_MIN, ExecStage, await_script, needs_of, program_transaction};
use crate::transaction::program::CLAIMS_AT_ONCE;
use crate::{BoundedOutput, Engine, Outbox, Session};
use ringlane_programs::Executor;
use ringlane_protocol::Context;
use ringlane_protocol::resp::{RespCommand, RespForm, TransactionCommand};
use ringlane_shard::UndoLog;
use ringlane_types::Budget;
use ringlane_types::call::Arguments;
use ringlane_types::key::Key;
use ringlane_types::time::Instant;

/// Budget, in requests, of a script that starts inline. The rest runs in later turns.
const INLINE_REQUESTS: u32 = 512;

/// A scripting command that begins at once.
pub(super) struct InlineCall<'c> {
    pub(super) host: &'c Arc<ScriptHost>,
    pub(super) form: RespForm,
    pub(super) call: ScriptCall<Arguments<'c>>,
    pub(super) cores: &'c mut InlineCores,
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
            let ScriptLocks { scope, may_publish, .. } =
                self.script_locks(host, (command, arguments), database);
            let call = ScriptCall {
                command,
                arguments,
                database,
                version3: false,
                is_tracked: false,
                user: None,
                scope,
                may_publish,
                cores: 0,
            };
            self.inline_cores(&call, &mut InlineCores::new(), outbox) == Err(Obstacle::Busy)
        }
    }

    /// Begins a scripting command on its `cores`, and replies if it ends within its budget. An error
    /// means that the script has been rolled back, and must run again.
    pub(super) fn run_inline(
        &mut self,
        session: &mut Session,
        InlineCall { host, form, call, cores }: InlineCall<'_>,
        context: &Context<'_>,
        out: &mut impl BoundedOutput,
        outbox: &mut impl Outbox,
    ) -> Result<(), Need> {
        // As in a transaction, the interpreter belongs to the last core.
        let (home, _) = *cores.last().expect("a script has a core");
        let logged = self.logged_by(cores, outbox);
        let publisher = call.may_publish.then(|| self.router.message_order.add_publisher());
        session.spend(Runner::beginning_requests(call.command, call.arguments.0.len()));
        let mut runner = host.begin(home, call.clone());
        // A script's only key is in use from its first command on.
        let declared = call.command.script_keys(call.arguments);
        let count = if declared.clone().nth(1).is_some() { CLAIMS_AT_ONCE } else { 0 };
        for bytes in declared.take(count) {
            let key = Key { database: call.database, bytes };
            self.use_inline(cores, self.router.core_of(key), self.router.stored_hash(key), outbox);
        }
        self.begin_inline(cores, outbox);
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
        let mut transaction = program_transaction(context, outbox);
        assert!(call.command.runs_script(), "only a script releases the locks that it is given");
        let program = Box::new(ScriptProgram::of(Arc::clone(host), home, runner));
        let planner = self.planner();
        let database = call.database;
        let keys = planner.script_keys(&call);
        planner.plan_program(&mut transaction, (program, needs_of(&call)), keys, database);
        transaction.set_publisher(publisher.flatten());
        let has_logged = self.logged_by(cores, outbox) > logged;
        let cores = cores.take();
        let capacity = CAPACITY_BYTES_MIN;
        let now = context.now;
        self.take_over(transaction, Started { executor, cores, capacity, now, has_logged }, outbox);
        await_script(session, form, call.arguments, context.now, ExecStage::Away);
        Ok(())
    }
}
