//! Runs a transaction, a script or a command such as LMOVE *inline*: in its connection's turn, without a
//! lock or a message.
//!
//! Most of them finish within microseconds. One starts at once if this thread runs or has
//! [borrowed](super::gathering) all cores of its keys, and none of them has a transaction. Only a program that turns out to be long becomes a transaction
//! and takes the locks, which no other transaction can have taken in the meantime.

use arrayvec::ArrayVec;

use super::gathering::{CORES_MAX, InlineCores, Obstacle, require};
use super::tour::Tour;
use super::{
    CAPACITY_BYTES, Caller, ExecStage, Purpose, inspection, program_transaction, reply_bytes_max,
};
use crate::transaction::keyspace::{Access, CoreKeys, Halt};
use crate::transaction::publishing::deliver;
use crate::transaction::rollback::reason_for_abort;
use crate::transaction::step::{self, StepContext};
use crate::transaction::{Phase, Transaction, place_of};
use crate::{BoundedOutput, CACHED_BYTES_MAX, Engine, Outbox, quantum};
use ringlane_coordinator::ClientRef;
use ringlane_programs::{Executor, Finish, Keyspace, ProgramRequest, is_move};
use ringlane_protocol::resp::{RespForm, RespQuery};
use ringlane_protocol::{AdminCommand, ReplyForm, Step};
use ringlane_pubsub::slot_of;
use ringlane_shard::UndoLog;
use ringlane_types::channel::ChannelKind;
use ringlane_types::command::Categories;
use ringlane_types::data::EncodedResp;
use ringlane_types::hash::KeyHash;
use ringlane_types::key::{Database, Key};
use ringlane_types::limit_errors::UNDECLARED_KEY;
use ringlane_types::program::{
    CoreView, EventOverride, LockScope, ProgramCall, ProgramContext, ProgramKind, Visit,
};
use ringlane_types::request::Response;
use ringlane_types::time::Instant;
use ringlane_types::transaction::WatchedState;
use ringlane_types::{Budget, DatabaseMap, codec};

/// Maximum keys and bytes of a command that starts inline, and its budget in requests.
pub(super) const COMMAND_KEYS_MAX: usize = 16;
const COMMAND_BYTES_MAX: usize = 4 << 10;
const COMMAND_REQUESTS: u32 = 1024;
/// Holds the elements that a command can gather within that budget.
const COMMAND_CAPACITY_BYTES: usize = 2 * CAPACITY_BYTES;
/// The highest COUNT of a SCAN that runs inline.
const SCAN_COUNT_MAX: u32 = 128;

/// A key of a command, with the hash under which its core stores it.
#[derive(Clone, Copy)]
pub(super) struct PlacedKey<'k> {
    pub(super) bytes: &'k [u8],
    pub(super) hash: KeyHash,
    pub(super) core: u32,
}

/// Whether a command waits if it finds no element.
pub(super) fn is_blocking(form: RespForm) -> bool {
    form.command.spec().command.categories.contain(Categories::BLOCKING)
}

/// The keys of the cores of an inline program.
pub(super) struct InlineKeys<'k, O> {
    engine: &'k mut Engine,
    outbox: &'k mut O,
    cores: &'k mut InlineCores,
    client: ClientRef,
    context: ProgramContext,
    pub(super) budget: Budget,
    /// The declared keys of a script, as long as it uses no others and could go on with just their locks.
    pub(super) declared: Option<&'k [KeyHash]>,
    /// A script halts before a write on several cores or a message, whose order a subscriber could notice.
    pub(super) orders_writes: bool,
    pub(super) orders_messages: bool,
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
        let owner = self.engine.router.owner(&asked.request);
        let Some(place) = self.cores.iter().position(|(core, _)| *core == owner) else {
            codec::append_response(&Response::Data(EncodedResp(UNDECLARED_KEY)), response);
            self.spend(1);
            return Ok(());
        };
        self.admit_step(None)?;
        self.declared.take_if(|declared| !declared.contains(&asked.request.hash));
        let asked =
            &ProgramRequest { request: self.engine.router.mapped(&asked.request), ..*asked };
        if self.orders_writes && self.engine.is_heard_write(&asked.request) {
            return Err(Halt::Turn);
        }
        let overdraft = self.cores.iter().find_map(|(_, undo)| undo.overdraft);
        let undo = &mut self.cores[place].1;
        undo.overdraft = overdraft;
        let engine = self.engine.or_neighbour(owner, self.outbox);
        engine.storage.shard.use_key(undo, asked.request.hash);
        let reply = |found: &Response<'_>| _ = codec::append_response(found, response);
        let work = engine.execute_inline(asked, self.client, Some(undo), self.context.now, reply);
        if asked.event != EventOverride::AsUsual || work.is_none() {
            engine.transactions.locks.record_piece(&asked.request, self.client);
        }
        // Only a transaction can run a command in slices, or wait for the blocked clients.
        let work =
            if engine.storage.shard.has_promises() { work.and(Some(u32::MAX)) } else { work };
        let bytes = codec::encoded_request_bytes(&asked.request) + response.len();
        self.spend(work.ok_or(Halt::Turn)?.saturating_add(2 + quantum::of_input(bytes)));
        Ok(())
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
        if self.orders_messages || engine.router.message_order.has_pending() {
            return Err(Halt::Core(visit.core));
        }
        let client = self.client;
        let context = self.context;
        let budget = &mut self.budget;
        engine.participate(|participant| {
            let databases = &DatabaseMap::default();
            let access = Access::Inspect { can_pause: true };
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

    /// Executes a request of a transaction, script or command on this core's shard, and passes the response
    /// to `reply`. Returns the cost of the shard's work in requests, or `None` if the request is long and
    /// has not begun.
    #[inline]
    pub(super) fn execute_inline(
        &mut self,
        asked: &ProgramRequest<'_>,
        client: ClientRef,
        undo: Option<&mut UndoLog>,
        now: Instant,
        reply: impl FnOnce(&Response<'_>),
    ) -> Option<u32> {
        let context = StepContext { client, undo, continuation: None, now };
        let step::Step::Done { work } = self.storage.execute_step(asked, context, reply) else {
            return None;
        };
        self.traffic.count(client.core == self.router.core(), 1);
        Some(quantum::WORK_WEIGHT * work)
    }

    /// The engine of `core`, if this thread has it and may execute on it directly.
    #[inline]
    pub(super) fn at_hand<'e>(
        &'e mut self,
        core: u32,
        writes: bool,
        outbox: &'e mut impl Outbox,
    ) -> Option<&'e mut Self> {
        if core == self.router.core() {
            return Some(self);
        }
        self.neighbour(core, writes, outbox)
    }
}

impl<W: BoundedOutput, O: Outbox> Caller<'_, W, O> {
    /// The engine of one of the program's cores.
    #[inline]
    pub(super) fn core(&mut self, core: u32) -> &mut Engine {
        self.engine.or_neighbour(core, self.outbox)
    }

    /// Whether the program has no other core than this one, so that its notifications need no order.
    pub(super) fn stays_here(&self) -> bool {
        self.cores.iter().all(|(core, _)| *core == self.engine.router.core())
    }

    /// Calls `work` with the engine of each of the program's cores, in descending order, and what it has changed there.
    #[inline]
    pub(super) fn on_cores(&mut self, mut work: impl FnMut(&mut Engine, &mut UndoLog)) {
        for (core, undo) in self.cores.iter_mut().rev() {
            work(self.engine.or_neighbour(*core, self.outbox), undo);
        }
    }

    /// The keys of the program's cores, for this many `requests` and with this much memory.
    pub(super) fn keyspace(&mut self, requests: u32, capacity: usize) -> InlineKeys<'_, O> {
        let reply_bytes = reply_bytes_max(self.context);
        InlineKeys {
            context: self.engine.router.program_context(self.context.now, capacity, reply_bytes),
            client: self.outbox.requester(0),
            budget: Budget::new(requests),
            declared: None,
            orders_writes: false,
            orders_messages: false,
            engine: self.engine,
            outbox: self.outbox,
            cores: &mut self.cores,
        }
    }

    /// Starts loading the items of these keys, each with its core, which another CPU may have changed last.
    #[inline]
    pub(super) fn prefetch(&mut self, keys: impl Iterator<Item = (u32, KeyHash)> + Clone) {
        let is_large = self.engine.storage.shard.touched_bytes() > CACHED_BYTES_MAX;
        if is_large && self.outbox.has_other_threads() {
            keys.clone()
                .for_each(|(core, hash)| self.core(core).storage.shard.prefetch_bucket(hash));
            keys.for_each(|(core, hash)| {
                self.core(core).storage.shard.prefetch_items([hash].into_iter())
            });
        }
    }

    /// Begins or ends one change of each core, so that a warm restart finds all of its writes or none.
    #[inline]
    pub(super) fn hold_change(&mut self, holds: bool) {
        if self.engine.storage.shard.is_persistent() {
            self.on_cores(|engine, _| {
                engine.storage.shard.hold_change(holds || engine.has_locks());
            });
        }
    }

    /// Keeps a key of `core` from being evicted until the program ends, even before it has used the key.
    #[inline]
    pub(super) fn use_key(&mut self, core: u32, hash: KeyHash) {
        if let Some((_, undo)) = self.cores.iter_mut().find(|(other, _)| *other == core) {
            let shard = &mut self.engine.or_neighbour(core, self.outbox).storage.shard;
            shard.prefetch_bucket(hash);
            shard.use_key(undo, hash);
        }
    }

    /// Queues a message for its subscribers, all of which are on this thread. Returns their number.
    pub(super) fn publish(&mut self, kind: ChannelKind, channel: &[u8], message: &[u8]) -> u32 {
        let Self { engine, outbox, session, .. } = self;
        engine.pubsub.counters.messages_published += 1;
        let slot = slot_of(channel);
        let mut all_receivers = 0;
        for core in 0..engine.router.config().core_count {
            let engine = match core == engine.router.core() {
                true => Some(&mut **engine),
                false if outbox.may_subscribe(core, slot) => outbox.neighbour(core, true),
                false => None,
            };
            let Some(engine) = engine else { continue };
            let (receivers, cost) = deliver(&mut engine.pubsub, kind, channel, message);
            all_receivers += receivers;
            session.spend(cost);
        }
        all_receivers
    }

    /// A number that grows whenever one of the cores logs a change.
    pub(super) fn journal_position(&mut self) -> usize {
        let mut sum = 0;
        if self.engine.storage.shard.has_journal() {
            self.on_cores(|engine, _| sum += engine.storage.shard.journal_position());
        }
        sum
    }

    /// A number that grows whenever a key of one of the cores changes.
    fn change_count(&mut self) -> u64 {
        let mut sum = 0;
        self.on_cores(|engine, _| sum += engine.storage.shard.change_count());
        sum
    }

    /// Commits or rolls back a program that has ended inline.
    pub(super) fn end_inline(&mut self, is_aborted: bool) {
        let now = self.context.now;
        self.on_cores(|engine, undo| {
            engine.transactions.locks.record_all_whole();
            engine.storage.commit_or_roll_back_now(undo, is_aborted, now);
        });
        self.hold_change(false);
    }

    /// Writes the reply to a command.
    pub(super) fn reply(&mut self, form: RespForm, response: &Response<'_>) {
        self.engine.reply_with(form, response, self.context.now, self.out);
    }

    /// Puts the planned transaction of a program that started inline into the state that it would
    /// have reached, and sends it on.
    pub(super) fn take_over(&mut self, mut transaction: Box<Transaction>, started: Started) {
        let Started { executor, home, capacity, journal_position } = started;
        let has_logged = self.journal_position() > journal_position;
        let cores = self.cores.take();
        let now = self.context.now;
        transaction.leave_program_alone();
        transaction.start(capacity);
        transaction.enter(Phase::Following);
        transaction.times.record_locking(now);
        *transaction.programs().running(0).1 = executor;
        assert_eq!(transaction.parts.len(), cores.len(), "the program has the cores that it locks");
        transaction.part(home).is_unlocked = cores.iter().all(|(core, _)| *core != home);
        for (core, undo) in cores {
            let place = place_of(&transaction.parts, core);
            transaction.due = place;
            transaction.parts[place].undo = undo;
            self.core(core).participate(|it| {
                it.claim_free_part(&mut transaction);
                if it.storage.shard.has_promises() {
                    transaction.record_fill(core, it.storage.shard.fill_count());
                }
                it.hold_expiry(&mut transaction.parts[place].locked_at, now);
            });
        }
        transaction.due = place_of(&transaction.parts, home);
        if has_logged {
            self.core(home).participate(|it| it.mark_open(&mut transaction));
        }
        self.outbox.transact(home, transaction);
    }

    /// Begins a command such as LMOVE, and replies if it ends within its budget. One that `may_block` needs an element.
    pub(super) fn run_command(
        &mut self,
        call: ProgramCall<'_>,
        form: RespForm,
        may_block: bool,
    ) -> Result<(), Obstacle> {
        let is_short = call.arguments.0.len() <= COMMAND_BYTES_MAX
            && (is_move(call.kind) || call.reach() == LockScope::Keys);
        require(is_short && self.engine.storage.cluster.is_none())?;
        require(self.outbox.pressure_level() == 0)?;
        let database = self.session.decoder.database();
        let staging = call.staging();
        let keys =
            || call.keys_in(database).chain(staging.iter().map(|bytes| Key { database, bytes }));
        let mut placed = ArrayVec::<_, COMMAND_KEYS_MAX>::new();
        for key in keys() {
            let core = self.engine.router.core_of(key);
            let hash = self.engine.router.stored_hash(key);
            require(placed.try_push(PlacedKey { bytes: key.bytes, hash, core }).is_ok())?;
            self.add_core(core)?;
        }
        require(!placed.is_empty())?;
        require(
            !self.engine.router.orders_events
                || self.stays_here()
                || !keys().any(|key| self.engine.is_heard(key)),
        )?;
        self.gather(&[], true)?;
        self.prefetch(placed.iter().map(|key| (key.core, key.hash)));
        require(!may_block || self.finds_elements(call))?;
        if is_move(call.kind) && self.has_moved(call, form, &placed) {
            return Ok(());
        }
        placed.iter().for_each(|key| self.use_key(key.core, key.hash));
        self.run_program(call, form, keys())
    }

    /// Runs the program of a command whose `keys` are at hand.
    #[inline(never)]
    fn run_program<'k>(
        &mut self,
        call: ProgramCall<'_>,
        form: RespForm,
        keys: impl Iterator<Item = Key<'k>>,
    ) -> Result<(), Obstacle> {
        self.hold_change(true);
        let is_final = ringlane_programs::is_final(call);
        self.cores.iter_mut().for_each(|(_, undo)| undo.is_final = is_final);
        let database = self.session.decoder.database();
        let journal_position = self.journal_position();
        let changes = is_blocking(form).then(|| self.change_count());
        let mut program = ringlane_programs::start(call, database);
        let mut executor = std::mem::take(&mut self.engine.inline_executor);
        executor.reset(database);
        // Watchers get the command, and not its requests.
        let watched = self.engine.storage.hooks.monitor().and_then(|it| it.current.take());
        let mut keyspace = self.keyspace(COMMAND_REQUESTS, COMMAND_CAPACITY_BYTES);
        let outcome = executor.run(&mut *program, &mut keyspace);
        let spent = COMMAND_REQUESTS - keyspace.budget.left();
        self.session.spend(spent);
        // A transaction may start again until its first change, and could then miss the elements and not wait.
        let gives_up = outcome.is_err() && changes == Some(self.change_count());
        if outcome.is_ok() || gives_up {
            self.end_inline(outcome == Ok(Finish::Aborted));
        }
        self.engine.attribute_to(watched);
        match outcome {
            Ok(Finish::Replied) => self.reply(form, &executor.reply()),
            Ok(Finish::Aborted) => self.reply(form, &reason_for_abort(&executor.reply())),
            Ok(Finish::NeedsCapacity(_)) => return Err(Obstacle::NotInline),
            Err(_) => {
                require(!gives_up)?;
                let mut transaction = program_transaction(self.context, self.outbox);
                let planned = (program, ringlane_programs::needs(call));
                self.engine.planner().plan_program(&mut transaction, planned, keys, database);
                let (home, _) = *self.cores.last().expect("a program has a core");
                let capacity = COMMAND_CAPACITY_BYTES;
                self.take_over(transaction, Started { executor, home, capacity, journal_position });
                self.execute(Purpose::Program, form, call.arguments.0.to_vec(), ExecStage::Away);
                return Ok(());
            }
        }
        executor.reset(database);
        self.engine.inline_executor = executor;
        Ok(())
    }

    /// Begins a command of the node, if it is a SCAN or a blocking command that need not wait.
    #[inline(never)]
    pub(crate) fn run_query(&mut self, step: &Step<'_>) -> Result<(), Obstacle> {
        let Step::Admin { command, reply_context, .. } = step else {
            unreachable!("it is a query")
        };
        let (ReplyForm::Resp(form), None) = (reply_context.form, &self.engine.storage.cluster)
        else {
            return Err(Obstacle::NotInline);
        };
        let Some(call) = step.nested_program() else { return self.run_scan(command, form) };
        // A stream may exist without new entries.
        require(!matches!(call.kind, ProgramKind::XRead | ProgramKind::XReadGroup))?;
        require(call.sources().next().is_some_and(|key| !self.is_awaited(key)))?;
        self.run_command(call, form, true)
    }

    /// Whether other clients may be blocked on `key`.
    fn is_awaited(&self, bytes: &[u8]) -> bool {
        let key = Key { database: self.session.decoder.database(), bytes };
        self.engine.awaited_keys().is_some_and(|it| it.may_contain(self.engine.router.hash(key)))
    }

    /// Whether a blocking pop finds a key that no other client waits for, and so need not wait itself.
    fn finds_elements(&mut self, call: ProgramCall<'_>) -> bool {
        let now = self.context.now;
        for key in call.sources() {
            if self.is_awaited(key) {
                return false;
            }
            let request = inspection(key, self.session.decoder.database(), self.context);
            let stored = self.engine.router.mapped(&request);
            let owner = self.core(self.engine.router.owner(&request));
            if owner.storage.look_at(&stored, now).0 != WatchedState::Nothing {
                return true;
            }
        }
        false
    }

    /// Replies to a SCAN that ends within the budget of a command.
    fn run_scan(&mut self, command: &AdminCommand<'_>, form: RespForm) -> Result<(), Obstacle> {
        let AdminCommand::Resp(RespQuery::Scan(_, scan)) = command else {
            return Err(Obstacle::NotInline);
        };
        require(scan.count <= SCAN_COUNT_MAX && self.outbox.pressure_level() == 0)?;
        require(!self.engine.transaction_rules.forbids_listings)?;
        let core_count = self.engine.router.config().core_count;
        if core_count as usize <= CORES_MAX {
            (0..core_count).try_for_each(|core| self.add_core(core))?;
            self.gather(&[], false)?;
        } else {
            require((0..core_count).all(|core| {
                let owner = self.engine.at_hand(core, false, self.outbox);
                owner.is_some_and(|it| it.is_free_for_transaction())
            }))?;
        }
        let scan_tag = self.engine.storage.shard.scan_tag();
        let mut tour = Tour::of(command, core_count, scan_tag, 0).expect("a scan is a tour");
        let mut executor = std::mem::take(&mut self.engine.inline_executor);
        let mut keyspace = self.keyspace(COMMAND_REQUESTS, CAPACITY_BYTES);
        let has_replied = executor.run(&mut tour, &mut keyspace) == Ok(Finish::Replied);
        let spent = COMMAND_REQUESTS - keyspace.budget.left();
        self.session.spend(spent);
        if has_replied {
            self.reply(form, &executor.reply());
        }
        executor.reset(Database::FIRST);
        self.engine.inline_executor = executor;
        require(has_replied)
    }
}

/// A program that has begun inline, and has not finished.
pub(super) struct Started {
    pub(super) executor: Executor,
    /// The core on which it goes on, and to which the interpreter of a script belongs.
    pub(super) home: u32,
    /// The bytes that its reply and working data may have.
    pub(super) capacity: usize,
    /// The [position](Caller::journal_position) of its cores when it began.
    pub(super) journal_position: usize,
}
