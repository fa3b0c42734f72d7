//! Client side of MULTI/EXEC and other transactions: plans the commands, dispatches them and
//! encodes the replies.
//!
//! A short transaction on the keys of this thread runs [`inline`]. The commands of any other are decoded once
//! for planning and once for writing the replies, so that no state has to be kept per command. For locking and execution, see the [parent](super).

use std::mem;

mod dependent;
mod gathering;
mod inline;
mod inline_move;
mod inline_queue;
mod inline_script;
mod multi_key;
mod planning;
mod replies;
mod scripting;
mod scripts;
mod split_read;
mod tour;

use gathering::InlineCores;
pub use gathering::Loan;
pub(crate) use gathering::{CORES_MAX, Obstacle, Patience};
pub(crate) use inline_queue::QueueBuffers;
use scripting::ScriptCall;
pub use scripting::{NodeFacts, ScriptHost};

use super::{Phase, Transaction, Verdict};
use crate::{BoundedOutput, Engine, InputState, Outbox, Session, Stop};
use ringlane_protocol::pipeline::Claim;
use ringlane_protocol::resp::{Collected, RespDecoder, RespForm, TransactionCommand, Watched};
use ringlane_protocol::{Context, Decoder, Output, ReplyForm};
use ringlane_types::call::Arguments;
use ringlane_types::command::Access;
use ringlane_types::hash::KeyHash;
use ringlane_types::key::{Database, Key};
use ringlane_types::program::{ProgramCall, ProgramKind, ProgramNeeds};
use ringlane_types::request::{Get, ItemRef, Operation, Request, Value};
use ringlane_types::time::Instant;

/// Reply capacity, in bytes, that a transaction gets before its actual need is known.
const CAPACITY_BYTES: usize = 32 << 10;
/// The initial capacity when connection memory is scarce; this much needs no reservation.
const CAPACITY_BYTES_MIN: usize = 8 << 10;
/// Maximum size of a planned transaction relative to its commands. DEL of short keys is the worst.
const PLANNED_TIMES: usize = 4;
const NO_CONNECTION_MEMORY: &[u8] = b"-OOM connection memory is used up: nothing was performed\r\n";

/// A transaction of a connection, which processes nothing else meanwhile.
#[derive(Debug)]
pub(crate) struct Execution {
    purpose: Purpose,
    form: RespForm,
    /// The queued commands, or the arguments of a single command.
    commands: Vec<u8>,
    count: u32,
    watched: Vec<Watched>,
    /// The database selected when the transaction begins.
    database: Database,
    /// The time against which the commands are planned.
    now: Instant,
    /// What TIME has replied, if it is among the commands.
    micros: Option<u64>,
    /// Whether all conditions have been planned.
    has_conditions: bool,
    /// An already planned command reads keys only when its reply is due.
    has_looked: bool,
    /// An already planned command subscribes or unsubscribes, which takes effect with its reply.
    has_subscribed: bool,
    /// The header of the reply array has been written.
    is_begun: bool,
    /// Offset in `commands` up to which planning, or replying, has progressed.
    position: usize,
    stage: ExecStage,
    /// Bytes reserved for the replies.
    reserved: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Purpose {
    /// EXEC.
    Execute,
    /// MGET, MSET or a similar command on a standalone node, or such a read of one hash tag in a cluster.
    MultiKey,
    /// WATCH.
    Watch,
    /// MSETNX.
    StoreIfNone,
    /// MSET on one hash tag of a strict cluster.
    StoreAll,
    /// DEL or UNLINK on one hash tag of a strict cluster.
    DeleteAll,
    /// RENAME, LMOVE and similar commands.
    Program,
    /// EVAL and other scripting commands.
    Script,
    /// A command that has run inline, and has its reply in place of the commands.
    Reply,
}

#[derive(Debug)]
enum ExecStage {
    /// The commands are being translated into requests.
    Planning(Box<Transaction>),
    /// The transaction can start once this many bytes are available for its replies.
    AwaitingCapacity(Box<Transaction>, usize),
    /// The transaction is in flight.
    Away,
    /// The replies are being written.
    Replying(Box<Transaction>),
}

impl Execution {
    /// Returns the memory use in bytes.
    fn bytes(&self) -> usize {
        let travels = match &self.stage {
            ExecStage::Away => self.commands.len(),
            ExecStage::Planning(it)
            | ExecStage::AwaitingCapacity(it, _)
            | ExecStage::Replying(it) => it.bytes(),
        };
        self.commands.len() + travels
    }
}

impl Session {
    fn execution(&self) -> Option<&Execution> {
        match &self.upcoming {
            InputState::Transaction(execution) => Some(execution),
            _ => None,
        }
    }

    fn stage(&self) -> Option<&ExecStage> {
        self.execution().map(|execution| &execution.stage)
    }

    /// Bytes held for a transaction, from MULTI until its last reply is written.
    pub fn transaction_bytes(&self) -> usize {
        let collected = match &self.decoder {
            Decoder::Resp(decoder) => decoder.collected_bytes(),
            _ => 0,
        };
        collected + self.execution().map_or(0, Execution::bytes)
    }

    /// Discards the commands queued since MULTI. The client is notified in the reply to the next
    /// command, or to EXEC.
    pub fn drop_transaction(&mut self) {
        resp(&mut self.decoder).drop_collected();
    }

    /// Bytes reserved outside the connection for responses in transit.
    #[inline]
    pub fn bytes_reserved(&self) -> usize {
        self.pipeline.bytes_reserved() + self.execution().map_or(0, |execution| execution.reserved)
    }

    /// Whether a transaction has started and its reply is incomplete. No push may come between the
    /// reply's elements, and a client must not get a key's invalidation before a value that was
    /// read after that change.
    pub(crate) fn is_in_transaction(&self) -> bool {
        matches!(self.upcoming, InputState::InTransaction | InputState::Transaction(_))
    }

    /// Whether a transaction is in flight.
    #[inline]
    pub fn is_transaction_away(&self) -> bool {
        matches!(self.stage(), Some(ExecStage::Away))
    }

    /// Abandons a transaction that is in flight, so that no reply is written for it.
    pub fn abandon_transaction(&mut self) {
        self.is_continuation_away = false;
        if self.is_transaction_away() {
            self.upcoming = InputState::Request;
        }
    }

    /// Whether a transaction still awaits its reply.
    #[inline]
    pub fn has_transaction(&self) -> bool {
        self.execution().is_some()
    }

    /// Whether a transaction waits for connection memory; see [`Engine::resume`].
    #[inline]
    pub fn awaits_capacity(&self) -> bool {
        matches!(self.stage(), Some(ExecStage::AwaitingCapacity(..)))
    }

    /// Takes back a transaction that is [done](Transaction::is_done). Feed the engine afterwards,
    /// even without further input.
    ///
    /// # Panics
    /// If the session has no transaction in flight.
    pub fn end_transaction(&mut self, transaction: Box<Transaction>) {
        let InputState::Transaction(execution) = &mut self.upcoming else { panic!("none is away") };
        assert!(matches!(execution.stage, ExecStage::Away), "each comes home once");
        execution.on_complete(transaction);
    }
}

impl Execution {
    fn on_complete(&mut self, mut transaction: Box<Transaction>) {
        assert!(transaction.is_done(), "it goes home last");
        self.stage = match transaction.verdict {
            Verdict::NeedsCapacity(bytes) if bytes <= transaction.capacity_max => {
                // A waiting transaction must not hold memory that others wait for.
                self.reserved = 0;
                ExecStage::AwaitingCapacity(transaction, bytes)
            }
            _ => {
                self.reserved = 0;
                self.position = 0;
                transaction.set_publisher(None);
                ExecStage::Replying(transaction)
            }
        };
    }
}

/// Maximum total bytes of a transaction's replies.
pub(crate) fn reply_bytes_max(context: &Context<'_>) -> usize {
    (4 * context.limits.transaction_bytes_max)
        .min(1 << 30)
        .max(2 * context.limits.value_bytes_max())
}

pub(crate) fn resp(decoder: &mut Decoder) -> &mut RespDecoder {
    match decoder {
        Decoder::Resp(decoder) => decoder,
        _ => unreachable!("only Redis has transactions"),
    }
}

/// A connection that calls a transaction, a script or a command on several keys, with the engine that serves it.
pub(crate) struct Caller<'c, W, O> {
    pub(crate) engine: &'c mut Engine,
    pub(crate) session: &'c mut Session,
    context: &'c Context<'c>,
    out: &'c mut W,
    pub(crate) outbox: &'c mut O,
    /// The cores of the command, if it runs [`inline`].
    cores: InlineCores,
    /// How many turns the command has waited for its cores. `None` unless it may wait.
    waits: Option<u8>,
}

impl<W: BoundedOutput, O: Outbox> Caller<'_, W, O> {
    /// Lets the command wait for its cores, since its input has not been consumed.
    #[inline]
    pub(crate) fn may_wait(&mut self) -> &mut Self {
        let waits = mem::take(&mut self.session.waits);
        // Watchers would see it twice.
        self.waits = self.engine.storage.hooks.monitor.is_none().then_some(waits);
        self
    }

    /// Makes the connection wait for a transaction.
    fn execute(
        &mut self,
        purpose: Purpose,
        form: RespForm,
        commands: Vec<u8>,
        stage: ExecStage,
    ) -> &mut Execution {
        self.session.upcoming = InputState::Transaction(Box::new(Execution {
            purpose,
            form,
            commands,
            count: 0,
            watched: Vec::new(),
            database: self.session.decoder.database(),
            now: self.context.now,
            micros: None,
            has_conditions: false,
            has_looked: false,
            has_subscribed: false,
            is_begun: false,
            position: 0,
            stage,
            reserved: 0,
        }));
        let InputState::Transaction(execution) = &mut self.session.upcoming else { unreachable!() };
        execution
    }

    /// Starts an atomic command. All earlier requests of the connection must have their replies. Returns false
    /// if it waits for its cores.
    #[cold]
    pub(crate) fn begin(&mut self, command: TransactionCommand<'_>, form: RespForm) -> bool {
        let mut collected = None;
        let outcome = match command {
            TransactionCommand::Script(command, arguments) => {
                return self.begin_script(form, command, arguments);
            }
            TransactionCommand::Program(call) => {
                self.engine.planner().record_keys_of(self.session, call, form);
                self.run_command(call, form, false)
            }
            TransactionCommand::StoreIfNone(arguments) if self.engine.backing.is_none() => {
                self.run_command(ProgramCall { kind: ProgramKind::MSetNx, arguments }, form, false)
            }
            TransactionCommand::Watch(keys) => self.run_watch(keys, form),
            TransactionCommand::Execute => {
                let taken = resp(&mut self.session.decoder).take_collected();
                self.run_queue(collected.insert(taken), form)
            }
            _ => Err(Obstacle::NotInline),
        };
        let decoder = resp(&mut self.session.decoder);
        match outcome {
            Ok(()) => {
                collected.into_iter().for_each(|collected| decoder.reuse_collected(collected));
                decoder.record_replied(form.command);
            }
            Err(Obstacle::Waits) => collected.into_iter().for_each(|it| decoder.put_back(it)),
            Err(Obstacle::NotInline) => self.begin_planning(command, collected, form),
        }
        outcome != Err(Obstacle::Waits)
    }

    fn begin_planning(
        &mut self,
        command: TransactionCommand<'_>,
        collected: Option<Box<Collected>>,
        form: RespForm,
    ) {
        let Self { engine, session, context, out, outbox, .. } = self;
        let database = session.decoder.database();
        let decoder = resp(&mut session.decoder);
        let mut transaction = Transaction::new(outbox.requester(0));
        let mut count = 0;
        let mut watched = Vec::new();
        let (purpose, commands) = match command {
            TransactionCommand::Execute => {
                let collected = *collected.expect("it has been taken");
                count = collected.count;
                watched = collected.watched;
                (Purpose::Execute, collected.commands)
            }
            TransactionCommand::MultiKey(command, arguments, count) => {
                (Purpose::MultiKey, multi_key::queued(command, arguments, count))
            }
            TransactionCommand::Watch(keys) => (Purpose::Watch, keys.0.to_vec()),
            TransactionCommand::StoreIfNone(pairs) => (Purpose::StoreIfNone, pairs.0.to_vec()),
            TransactionCommand::StoreAll(pairs) => (Purpose::StoreAll, pairs.0.to_vec()),
            TransactionCommand::DeleteAll(keys) => (Purpose::DeleteAll, keys.0.to_vec()),
            TransactionCommand::Program(call) => {
                engine.planner().plan_call(&mut transaction, call, (database, context.now));
                transaction.leave_program_alone();
                if let Err(error) = engine.planner().check_link_version(call) {
                    transaction.fail(format!("-{error}\r\n").as_bytes());
                }
                transaction.consistency =
                    ReplyForm::Resp(form).consistency(transaction.consistency);
                (Purpose::Program, call.arguments.0.to_vec())
            }
            TransactionCommand::Script(..) => unreachable!("it may begin at once"),
        };
        let planned_bytes = PLANNED_TIMES * commands.len();
        if planned_bytes > CAPACITY_BYTES && !outbox.admits(planned_bytes) {
            if purpose == Purpose::Watch {
                decoder.record_unwatched();
            }
            if form.has_reply() {
                out.bytes(NO_CONNECTION_MEMORY);
            }
            return;
        }
        transaction.is_watch = purpose == Purpose::Watch;
        transaction.may_split_by_key =
            matches!(purpose, Purpose::StoreAll | Purpose::DeleteAll | Purpose::MultiKey);
        transaction.capacity_max = reply_bytes_max(context);
        transaction.times.planned = context.now;
        let stage = ExecStage::Planning(Box::new(transaction));
        let execution = self.execute(purpose, form, commands, stage);
        execution.count = count;
        execution.watched = watched;
    }
}

impl Engine {
    /// Pairs this engine with a connection, for the command that the connection calls.
    #[inline]
    pub(crate) fn caller<'c, W, O>(
        &'c mut self,
        session: &'c mut Session,
        context: &'c Context<'c>,
        out: &'c mut W,
        outbox: &'c mut O,
    ) -> Caller<'c, W, O> {
        let cores = InlineCores::new();
        Caller { engine: self, session, context, out, outbox, cores, waits: None }
    }

    /// Advances a connection's transaction. Returns the reason if it stopped before the end.
    #[cold]
    pub(crate) fn go_on_with_transaction<'b>(
        &mut self,
        session: &mut Session,
        context: &Context<'b>,
        out: &mut impl BoundedOutput,
        outbox: &mut impl Outbox,
    ) -> Option<Stop<'b>> {
        let upcoming = mem::replace(&mut session.upcoming, InputState::InTransaction);
        let InputState::Transaction(mut execution) = upcoming else {
            panic!("there is no transaction");
        };
        if let (Purpose::Program, ExecStage::Replying(done)) = (execution.purpose, &execution.stage)
            && done.has_failed()
            && let Some(call) = execution.form.command.program(Arguments(&execution.commands))
            && let Some(next) = self.planner().fan_out_instead(done, call, execution.database)
        {
            execution.stage = ExecStage::Planning(next);
        }
        if let (Purpose::Script, ExecStage::Replying(done)) = (execution.purpose, &execution.stage)
            && let Some(need) = done.need_of_script()
        {
            session.upcoming = InputState::Request;
            session.update_decoder_user();
            let arguments = Arguments(&execution.commands);
            let mut caller = self.caller(session, context, out, outbox);
            caller.restart_script(execution.form, arguments, need);
            session.execution()?;
            return self.go_on_with_transaction(session, context, out, outbox);
        }
        let context = &Context { now: execution.now, ..*context };
        let stop = loop {
            match &execution.stage {
                ExecStage::Planning(_) => {
                    let mut planned = 0;
                    let is_planned =
                        self.planner().plan(&mut execution, session, context, &mut planned);
                    self.traffic.of_users += planned;
                    if !is_planned {
                        break Stop::QuantumUsed;
                    }
                    if let ExecStage::Planning(transaction) = &execution.stage {
                        self.record_written(session, transaction.written_keys());
                    }
                    let is_reserved = outbox.reserve(CAPACITY_BYTES, Claim::Usual);
                    execution.reserved = if is_reserved { CAPACITY_BYTES } else { 0 };
                    let capacity = execution.reserved.max(CAPACITY_BYTES_MIN);
                    self.send_off(&mut execution, capacity, outbox);
                }
                ExecStage::AwaitingCapacity(..) => {
                    if !self.grant_capacity(&mut execution, outbox) {
                        break Stop::HeldBack;
                    }
                }
                ExecStage::Away => break Stop::HeldBack,
                ExecStage::Replying(_) => {
                    let stop = match execution.form.has_reply() {
                        true => self.write_replies(&mut execution, session, context, out, outbox),
                        false => {
                            let out = &mut NoReply;
                            self.write_replies(&mut execution, session, context, out, outbox)
                        }
                    };
                    if let Some(stop) = stop {
                        break stop;
                    }
                    session.upcoming = InputState::Request;
                    resp(&mut session.decoder).record_replied(execution.form.command);
                    session.update_decoder_user();
                    // The client's own messages precede the reply to its next command.
                    self.deliver(session, out);
                    return None;
                }
            }
        };
        session.upcoming = InputState::Transaction(execution);
        Some(stop)
    }

    /// Starts a connection's transaction that waits for connection memory. Returns false if there
    /// is not enough yet.
    #[inline]
    pub(crate) fn resume_transaction(
        &mut self,
        session: &mut Session,
        outbox: &mut impl Outbox,
    ) -> bool {
        match &mut session.upcoming {
            InputState::Transaction(execution) => self.grant_capacity(execution, outbox),
            _ => true,
        }
    }

    /// Whether a transaction could begin on this core now, and would not have to start again.
    #[inline]
    fn is_free_for_transaction(&self) -> bool {
        self.transactions.are_none() && !self.storage.shard.has_promises()
    }

    fn grant_capacity(&mut self, execution: &mut Execution, outbox: &mut impl Outbox) -> bool {
        if let ExecStage::AwaitingCapacity(_, bytes) = execution.stage {
            if !outbox.reserve(bytes, Claim::Known) {
                return false;
            }
            execution.reserved = bytes;
            self.send_off(execution, bytes, outbox);
        }
        true
    }

    /// Dispatches a transaction to its first core.
    fn send_off(&mut self, execution: &mut Execution, capacity: usize, outbox: &mut impl Outbox) {
        let mut transaction = match mem::replace(&mut execution.stage, ExecStage::Away) {
            ExecStage::Planning(transaction) | ExecStage::AwaitingCapacity(transaction, _) => {
                transaction
            }
            stage => unreachable!("{stage:?} has begun"),
        };
        if transaction.verdict == Verdict::Failed {
            transaction.enter(Phase::Done);
            return execution.on_complete(transaction);
        }
        transaction.start(capacity);
        let Some(core) = transaction.first_core() else {
            return execution.on_complete(transaction);
        };
        if self
            .planner()
            .is_refused_by_cluster(&mut transaction, execution.purpose == Purpose::Execute)
        {
            return execution.on_complete(transaction);
        }
        if transaction.parts.len() > 1 && self.transactions.admits_claims() {
            // Its first core would send them too, but one exchange later.
            transaction.send_claims(|core, claim| outbox.claim(core, claim));
            return outbox.transact(core, transaction);
        }
        if self.storage.shard.has_journal() && self.storage.cluster.is_none() {
            // Each request may log a long string.
            let part = &mut transaction.parts[0];
            part.may_take_long |= part.requests.count() > crate::BATCH;
        }
        outbox.transact(core, transaction);
    }
}

/// An output that discards everything, for a client that has turned replies off.
struct NoReply;

impl Output for NoReply {
    fn bytes(&mut self, _: &[u8]) {}

    fn value(&mut self, _: &Value<'_>, _: Option<ItemRef>) {}
}

impl BoundedOutput for NoReply {
    fn is_full(&self) -> bool {
        false
    }
}

/// Builds a request that inspects a key without changing anything.
fn inspection<'k>(key: &'k [u8], database: Database, context: &Context<'_>) -> Request<'k> {
    let hash = KeyHash::of_key(Key { database, bytes: key }, context.hash_secret);
    Request { key, hash, operation: Operation::Get(Get::INSPECT) }
}

/// Returns the argument at `position`, and advances `position` to the next one.
fn take_word<'w>(words: &'w [u8], position: &mut usize) -> Option<&'w [u8]> {
    let mut rest = Arguments(&words[*position..]);
    let word = rest.next();
    *position = words.len() - rest.0.len();
    word
}

fn program_transaction(context: &Context<'_>, outbox: &impl Outbox) -> Box<Transaction> {
    let mut transaction = Box::new(Transaction::new(outbox.requester(0)));
    transaction.capacity_max = reply_bytes_max(context);
    transaction
}

fn needs_of(call: &ScriptCall<Arguments<'_>>) -> ProgramNeeds {
    ProgramNeeds {
        reach: call.scope,
        writes: call.command.spec().command.access == Access::Write,
        own_bytes: call.arguments.0.len(),
        ..ProgramNeeds::default()
    }
}
