//! Runs a script [inline](super::inline), in its connection's turn.

use std::sync::Arc;

use arrayvec::ArrayVec;

use super::gathering::{CORES_MAX, Obstacle, require};
use super::inline::{COMMAND_KEYS_MAX, InlineKeys, Started};
use super::scripting::{
    InlineScript, Need, Runner, ScriptCall, ScriptHost, ScriptProgram, further_need,
};
use super::{
    CAPACITY_BYTES_MIN, Caller, ExecStage, Purpose, needs_of, program_transaction, reply_bytes_max,
};
use crate::transaction::program::CLAIMS_AT_ONCE;
use crate::{BoundedOutput, Outbox};
use ringlane_programs::Executor;
use ringlane_protocol::resp::{RespCommand, RespForm};
use ringlane_types::Budget;
use ringlane_types::call::Arguments;
use ringlane_types::key::Key;
use ringlane_types::program::{LockScope, ProgramNeeds};

/// Budget, in requests, of a script that starts inline. The rest runs in later turns.
const INLINE_REQUESTS: u32 = 512;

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

impl<W: BoundedOutput, O: Outbox> Caller<'_, W, O> {
    /// Lists and gathers the cores that a scripting command locks.
    #[inline]
    pub(super) fn gather_script(
        &mut self,
        call: &ScriptCall<Arguments<'_>>,
    ) -> Result<(), Obstacle> {
        use RespCommand::*;
        let here = self.engine.router.core();
        let core_count = self.engine.router.config().core_count;
        // These reply in their first step, so they never need the locks of `take_over`.
        if let ScriptExists | ScriptShow | ScriptKill | FunctionList | FunctionStats
        | FunctionKill | FunctionDump = call.command
        {
            return self.add_core(here);
        }
        // The other subcommands are queued. They need an interpreter, of which few may be in
        // use, or wait for the disk or for other nodes.
        require(call.command.runs_script())?;
        require(self.engine.storage.cluster.is_none())?;
        if call.cores != 0 && core_count <= u64::BITS {
            let mut locked = (0..core_count).filter(|core| call.cores >> core & 1 == 1);
            locked.try_for_each(|core| self.add_core(core))?;
        } else {
            let mut keys = self.engine.planner().script_keys(call);
            keys.try_for_each(|key| self.add_core(self.engine.core_of(key)))?;
            if self.cores.is_empty() {
                (0..core_count).try_for_each(|core| self.add_core(core))?;
            }
        }
        // The subscribers to its messages may be anywhere.
        let may_be_heard = call.may_publish && core_count as usize <= CORES_MAX;
        let all: [u32; CORES_MAX] = std::array::from_fn(|core| core as u32);
        self.gather(&all[..if may_be_heard { core_count as usize } else { 0 }], true)?;
        if !self.has_borrowed() {
            return Ok(());
        }
        // With more keys, a long script could go on only by locking whole shards.
        require(call.command.script_keys(call.arguments).nth(COMMAND_KEYS_MAX).is_none())?;
        // The interpreter is this core's, since it never leaves its thread. After a crash, a warm
        // restart would therefore drop this shard too.
        let may_host =
            !self.engine.storage.shard.is_persistent() && self.engine.transactions.journal_admits();
        require(may_host || self.cores.iter().any(|(core, _)| *core == here))
    }

    fn has_borrowed(&self) -> bool {
        self.cores.iter().any(|(core, _)| self.outbox.is_borrowed(*core))
    }

    /// Begins a scripting command on its cores, and replies if it ends within its budget. An error
    /// means that the script has been rolled back, and must run again. For `is_on_keys`, see
    /// [`ScriptLocks`](super::scripting::ScriptLocks).
    pub(super) fn run_script(
        &mut self,
        host: &Arc<ScriptHost>,
        call: &ScriptCall<Arguments<'_>>,
        form: RespForm,
        is_on_keys: bool,
    ) -> Result<(), Need> {
        let has_borrowed = self.has_borrowed();
        let (last, _) = *self.cores.last().expect("a script has a core");
        // As in a transaction, the interpreter belongs to the last core, unless that may be another thread's.
        let home = if has_borrowed { self.engine.router.core() } else { last };
        let journal_position = self.journal_position();
        let publisher = call.may_publish.then(|| self.engine.router.message_order.add_publisher());
        self.session.spend(Runner::beginning_requests(call.command, call.arguments.0.len()));
        let mut runner = host.begin(home, call.clone());
        // A script's only key is in use from its first command on.
        let declared = call.command.script_keys(call.arguments);
        let declared = declared.map(|bytes| Key { database: call.database, bytes });
        // If it turns out to be long, it does not keep other threads from their remaining keys.
        let mut hashes = ArrayVec::<_, COMMAND_KEYS_MAX>::new();
        let is_on_keys = has_borrowed
            && is_on_keys
            && declared.clone().all(|key| hashes.try_push(self.engine.router.hash(key)).is_ok());
        let count = if declared.clone().nth(1).is_some() { CLAIMS_AT_ONCE } else { 0 };
        for key in declared.take(count) {
            self.use_key(self.engine.router.core_of(key), self.engine.router.stored_hash(key));
        }
        self.hold_change(true);
        let mut executor = std::mem::take(&mut self.engine.inline_executor);
        executor.reset(call.database);
        let orders_events = self.engine.router.orders_events;
        let orders_writes = orders_events && !self.stays_here();
        let mut keyspace = self.keyspace(INLINE_REQUESTS, reply_bytes_max(self.context));
        keyspace.orders_writes = orders_writes;
        keyspace.orders_messages = orders_events;
        keyspace.declared = is_on_keys.then_some(&hashes);
        let script = InlineScript { host, runner: &mut runner };
        let (has_finished, spent) = keyspace.run(script, &mut executor);
        let is_on_keys = keyspace.declared.is_some();
        self.session.spend(spent);
        if has_finished {
            let result = executor.reply();
            let outcome = further_need(&result).map_or(Ok(()), Err);
            if outcome.is_ok() {
                self.reply_to_script(form, result, false);
            }
            self.end_inline(runner.is_aborted());
            // The script has counted the receivers, so it would have become a transaction if another
            // thread had any, or if an earlier message were on its way to them.
            for sent in runner.take_publications() {
                self.publish(sent.kind, sent.channel(), sent.message());
                self.engine.deliver(self.session, self.out);
            }
            host.end(home, runner);
            executor.reset(call.database);
            self.engine.inline_executor = executor;
            return outcome;
        }
        assert!(call.command.runs_script(), "only a script releases the locks that it is given");
        let program = Box::new(ScriptProgram::of(Arc::clone(host), home, runner));
        let mut transaction = program_transaction(self.context, self.outbox);
        transaction.is_script_on_keys = is_on_keys;
        let reach = if is_on_keys { LockScope::Keys } else { call.scope };
        let planned = (program as _, ProgramNeeds { reach, ..needs_of(call) });
        let planner = self.engine.planner();
        planner.plan_program(&mut transaction, planned, planner.script_keys(call), call.database);
        transaction.set_publisher(publisher.flatten());
        let capacity = CAPACITY_BYTES_MIN;
        self.take_over(transaction, Started { executor, home, capacity, journal_position });
        self.execute(Purpose::Script, form, call.arguments.0.to_vec(), ExecStage::Away);
        Ok(())
    }
}
