//! Decides where a Lua script (EVAL, FCALL) runs and what it locks, and writes its reply.
//!
//! A script may access any key of a standalone node. It locks its declared keys. If it then needs
//! more, it is rolled back and runs again with more locks, as do its later calls: the lock of the
//! messages if it publishes, the whole cores of its keys for an undeclared key, and at last the whole
//! node. Such a *wide* script is also one that declares no key, one inside MULTI, and every script
//! while a rollback would send notifications.
//!
//! A script whose cores are free and at hand needs no lock at first: see `inline`.
//!
//! In a cluster nothing is locked: a script is a step that the coordinator of its keys runs.

use super::super::program::CLAIMS_AT_ONCE;
use super::scripting::{calls_and_result, further_need, reads_and_result};
use std::sync::Arc;

use super::scripting::{
    Need, ScriptCall, ScriptHost, ScriptLocks, ScriptProgram, published_and_reply,
};
use super::{
    CAPACITY_BYTES_MIN, Caller, ExecStage, Obstacle, Purpose, needs_of, program_transaction, resp,
};
use crate::message_order::MESSAGES_KEY;
use crate::output::write_reply;
use crate::transaction::libraries::changes_libraries;
use crate::transaction::{Phase, Planner, Transaction};
use crate::{BoundedOutput, Outbox, Session, quantum};
use ringlane_protocol::command_stats::Failure;
use ringlane_protocol::resp::{ChannelCommand, RespCommand, RespDecoder, RespForm};
use ringlane_protocol::{Context, ReplyContext, ReplyForm, Step};
use ringlane_types::call::{Arguments, Call, KeyCommand};
use ringlane_types::command::Access;
use ringlane_types::data::EncodedResp;
use ringlane_types::key::{Database, Key};
use ringlane_types::program::{LockScope, ProgramNeeds};
use ringlane_types::request::{Operation, Request, Response};
use ringlane_types::transaction::ESTIMATE_BYTES_MAX;

pub(super) const SWITCHED_OFF: &str =
    "ERR scripts are switched off: start the server with --scripts on";

impl Transaction {
    /// The need with which a finished script must run again, if any.
    pub(super) fn need_of_script(&self) -> Option<Need> {
        let failure = self.failure()?;
        // Scripts that overlap keep their keys from eviction, so one may succeed alone.
        let is_oom = matches!(failure, Response::Data(EncodedResp([b'-', b'O', b'O', b'M', ..])));
        match further_need(&failure) {
            Some(Need::Node) if self.is_script_on_keys => Some(Need::Cores),
            None if is_oom && self.is_script_on_keys => Some(Need::Cores),
            need => need,
        }
    }
}

impl Planner<'_> {
    /// Builds the call for a connection's scripting command, and records its keys.
    fn script_call<'b>(
        &mut self,
        session: &mut Session,
        (form, command, arguments): (RespForm, RespCommand, Arguments<'b>),
        database: Database,
        ScriptLocks { scope, may_publish, .. }: ScriptLocks,
    ) -> ScriptCall<Arguments<'b>> {
        if form.is_tracked() {
            command.script_keys(arguments).for_each(|key| session.record_read(self.pubsub, key));
        }
        if self.coordinator.is_some() && command.spec().command.access_max > Access::Read {
            let keys = command.script_keys(arguments).map(|bytes| Key { database, bytes });
            session.record_written(self.coordinator, keys);
        }
        let user = session.user.as_ref().filter(|user| user.limited_rights().is_some()).cloned();
        let (version3, is_tracked) = (form.version3, form.is_tracked());
        let mut call = ScriptCall {
            command,
            arguments,
            version3,
            is_tracked,
            database,
            user,
            scope,
            may_publish,
            cores: 0,
        };
        let bit_of = |key| 1 << (self.router.core_of(key) % u64::BITS);
        call.cores = match scope {
            LockScope::Node => u64::MAX,
            _ => self.script_keys(&call).fold(0, |cores, key| cores | bit_of(key)),
        };
        call
    }

    /// Returns the keys whose cores the script locks. A dummy key stands for a pinned database.
    pub(super) fn script_keys<'b>(
        &self,
        call: &ScriptCall<Arguments<'b>>,
    ) -> impl Iterator<Item = Key<'b>> + Clone + use<'b> {
        let mut declared = call.command.script_keys(call.arguments).peekable();
        let is_pinned = call.command.runs_script() && self.router.pinned().contains(call.database);
        let any = (is_pinned && declared.peek().is_none()).then_some(&b"key"[..]);
        let database = call.database;
        let keys = declared.chain(any).map(move |bytes| Key { database, bytes });
        let keys = keys.chain(call.may_publish.then_some(MESSAGES_KEY));
        keys.take(if call.scope == LockScope::Node { 0 } else { usize::MAX })
    }

    /// Adds a scripting command after all other commands.
    pub(super) fn plan_script(
        &mut self,
        transaction: &mut Transaction,
        session: &mut Session,
        asked: (RespForm, RespCommand, Arguments<'_>),
        database: Database,
    ) -> Result<(), String> {
        let host = self.scripts.cloned().ok_or(SWITCHED_OFF)?;
        let needs_locks = asked.1.runs_script() && self.coordinator.is_none();
        let locks = if needs_locks { ScriptLocks::NODE } else { ScriptLocks::NONE };
        let call = self.script_call(session, asked, database, locks);
        if self.coordinator.is_some() {
            return self.plan_script_step(transaction, &host, &call);
        }
        // Among other commands, the maximum size of one value is reserved for the script's reply.
        let reply_bytes = self.router.item_bytes_max().min(ESTIMATE_BYTES_MAX);
        self.plan_script_call(transaction, host, call, Some(reply_bytes));
        Ok(())
    }

    /// Adds a script that the coordinator of its keys runs.
    fn plan_script_step(
        &self,
        transaction: &mut Transaction,
        host: &ScriptHost,
        call: &ScriptCall<Arguments<'_>>,
    ) -> Result<(), String> {
        let mut keys = self.script_keys(call);
        let key =
            keys.next().ok_or("ERR in a cluster MULTI takes only scripts that declare a key")?;
        if keys.any(|other| other.tag(self.router.pinned()) != key.tag(self.router.pinned())) {
            return Err(crate::transaction::clustered::SEVERAL_SLOTS.into());
        }
        let step = host.step_of(call, self.router.config().default_ttl)?;
        let operation = Operation::Call(Call::new(KeyCommand::Script, Arguments(&step)));
        let hash = self.router.hash(key);
        self.plan_step(transaction, &Request { key: key.bytes, hash, operation });
        Ok(())
    }

    /// Adds a scripting command. Among other commands, it has `reply_bytes` reserved.
    fn plan_script_call(
        &self,
        transaction: &mut Transaction,
        host: Arc<ScriptHost>,
        call: ScriptCall<Arguments<'_>>,
        reply_bytes: Option<usize>,
    ) {
        let logs_libraries = changes_libraries(call.command)
            && self.shard.has_journal()
            && self.coordinator.is_none();
        if logs_libraries {
            transaction.library_edition = Some(host.edition());
        }
        let capacity_min = reply_bytes.unwrap_or(0);
        let (keys, database) = (self.script_keys(&call), call.database);
        // The script starts on the last core that it locks.
        let core = match call.scope {
            LockScope::Node => Some(self.router.config().core_count - 1),
            _ => keys.clone().map(|key| self.router.core_of(key)).max(),
        };
        let core = core.unwrap_or(self.router.core());
        let reach = if transaction.is_script_on_keys { LockScope::Keys } else { call.scope };
        let needs = ProgramNeeds { reach, capacity_min, ..needs_of(&call) };
        let declared =
            (call.scope == LockScope::Node).then(|| call.command.script_keys(call.arguments));
        let may_publish = call.may_publish;
        let mut program = Box::new(ScriptProgram::new(host, core, call));
        program.is_logged_change = logs_libraries && reply_bytes.is_some();
        self.plan_program(transaction, (program, needs), keys, database);
        if may_publish {
            transaction.set_publisher(self.router.message_order.add_publisher());
        }
        let declared = declared.into_iter().flatten().map(|bytes| Key { database, bytes });
        self.declare_keys(transaction, declared);
    }

    /// Builds the transaction for a scripting command. Returns the connection's new stage.
    fn send_script(
        &self,
        host: &Arc<ScriptHost>,
        call: ScriptCall<Arguments<'_>>,
        is_on_keys: bool,
        context: &Context<'_>,
        outbox: &mut impl Outbox,
    ) -> ExecStage {
        let mut transaction = program_transaction(context, outbox);
        transaction.is_script_on_keys = is_on_keys;
        let planned_bytes = super::PLANNED_TIMES * call.arguments.0.len();
        if planned_bytes > super::CAPACITY_BYTES && !outbox.admits(planned_bytes) {
            transaction.fail(super::NO_CONNECTION_MEMORY);
            return ExecStage::Planning(transaction);
        }
        let is_clustered = self.coordinator.is_some();
        if is_clustered && self.script_keys(&call).next().is_some() {
            if let Err(error) = self.plan_script_step(&mut transaction, host, &call) {
                transaction.fail(format!("-{}\r\n", error.replace(['\r', '\n'], " ")).as_bytes());
            }
            return ExecStage::Planning(transaction);
        }
        let needs_locks = call.command.runs_script() && !is_clustered;
        self.plan_script_call(&mut transaction, Arc::clone(host), call, None);
        transaction.leave_program_alone();
        if needs_locks {
            return ExecStage::Planning(transaction);
        }
        // The command uses no keys, locally or on replicas, so it skips locking.
        transaction.start(CAPACITY_BYTES_MIN);
        transaction.enter(Phase::Following);
        outbox.transact(self.router.core(), transaction);
        ExecStage::Away
    }
}

impl<W: BoundedOutput, O: Outbox> Caller<'_, W, O> {
    /// Starts a scripting command. Returns false if it waits for its cores.
    pub(super) fn begin_script(
        &mut self,
        form: RespForm,
        command: RespCommand,
        arguments: Arguments<'_>,
    ) -> bool {
        // Taken rather than cloned, because all cores would write to the reference count.
        let Some(host) = self.engine.scripts.take() else {
            let error = format!("-{SWITCHED_OFF}\r\n");
            self.reply_to_script(form, Response::Data(EncodedResp(error.as_bytes())), false);
            return true;
        };
        let database = self.session.decoder.database();
        let locks = self.script_locks(&host, command, arguments);
        let asked = (form, command, arguments);
        let call = self.engine.planner().script_call(self.session, asked, database, locks);
        let gathered = self.gather_script(&call);
        let mut need = None;
        if gathered.is_ok() {
            need = self.run_script(&host, &call, form, locks.is_on_keys).err();
        } else if gathered == Err(Obstacle::NotInline) {
            let planner = self.engine.planner();
            let stage =
                planner.send_script(&host, call, locks.is_on_keys, self.context, self.outbox);
            self.execute(Purpose::Script, form, arguments.0.to_vec(), stage);
        }
        self.engine.scripts = Some(host);
        need.into_iter().for_each(|need| self.restart_script(form, arguments, need));
        gathered != Err(Obstacle::Waits)
    }

    /// Starts a script again that has been rolled back because it has a further `need`.
    pub(super) fn restart_script(&mut self, form: RespForm, arguments: Arguments<'_>, need: Need) {
        let script = { arguments }.next().expect("a call names its script");
        self.engine.scripts.as_ref().expect("a script has run").needs.insert(script, need);
        self.cores.clear();
        self.waits = None;
        self.begin_script(form, form.command, arguments);
    }

    /// What a scripting command outside MULTI locks.
    #[inline]
    fn script_locks(
        &self,
        host: &ScriptHost,
        command: RespCommand,
        arguments: Arguments<'_>,
    ) -> ScriptLocks {
        let crate::Engine { router, storage, .. } = &*self.engine;
        let is_pinned = router.pinned().contains(self.session.decoder.database());
        if !command.runs_script() || storage.cluster.is_some() {
            return ScriptLocks::NONE;
        }
        let is_wide = router.config().core_count == 1
            || storage.shard.is_followed()
            || command.script_keys(arguments).next().is_none() && !is_pinned
            || arguments.0.len() > CLAIMS_AT_ONCE
                && command.script_keys(arguments).nth(CLAIMS_AT_ONCE).is_some();
        let script = { arguments }.next().unwrap_or_default();
        match (!is_wide).then(|| host.needs.get(script)).filter(|it| !it.contain(Need::Node)) {
            None => ScriptLocks::NODE,
            Some(needs) => ScriptLocks {
                scope: LockScope::Cores,
                may_publish: needs.contain(Need::Messages),
                is_on_keys: !needs.contain(Need::Cores) && !is_pinned,
            },
        }
    }

    /// Writes the reply of the next script in a finished `transaction`.
    pub(super) fn reply_from(&mut self, form: RespForm, transaction: &mut Transaction) {
        let is_published = transaction.is_published();
        self.reply_to_script(form, transaction.next_program_reply(), is_published);
    }

    /// Writes a script's reply. In a cluster, also publishes its messages, unless the leader of its keys has.
    pub(super) fn reply_to_script(
        &mut self,
        form: RespForm,
        response: Response<'_>,
        is_published: bool,
    ) {
        let Self { engine, session, context, out, outbox, .. } = self;
        let (mut messages, response) = match response {
            Response::Data(data) => {
                let (reads, result) = reads_and_result(data);
                reads.for_each(|key| session.record_past_read(&mut engine.pubsub, key));
                let (calls, result) = calls_and_result(result);
                engine.storage.hooks.monitor_script_calls(calls);
                let (messages, reply) = published_and_reply(result);
                session.spend(quantum::of_input(data.0.len()));
                (messages, Response::Data(reply))
            }
            other => (&b""[..], other),
        };
        let reply_context = ReplyContext::plain(ReplyForm::Resp(form));
        engine.commands.end(Failure::of(&reply_context.form, &response));
        if let Response::Data(EncodedResp([b'-', error @ ..])) = response {
            engine.commands.record_code(error);
        }
        write_reply(&reply_context, &response, &mut session.pipeline, context.now, *out);
        while !messages.is_empty() {
            let database = resp(&mut session.decoder).database();
            let mut decoder = RespDecoder::of_script(session.user.clone(), database);
            let mut step = decoder.next_collected(messages, context).without_reply();
            let Step::Channel {
                consumed,
                command: command @ ChannelCommand::Publish { .. },
                reply_context,
            } = step
            else {
                if let Step::Admin { reply_context, .. } = step {
                    // Called only to record the denial.
                    let _ = engine.admission.authorize_nested(
                        session,
                        engine.router.databases(),
                        &mut step,
                        &reply_context,
                        "lua",
                    );
                }
                break;
            };
            if is_published {
                engine.pubsub.counters.messages_published += 1;
            } else if engine.storage.cluster.is_some() {
                engine.execute_on_channel(
                    session,
                    command,
                    &reply_context,
                    context.now,
                    *out,
                    *outbox,
                );
            }
            engine.commands.call(&reply_context.form);
            messages = &messages[consumed..];
        }
    }
}
