//! Runs a transaction, a script or a command such as LMOVE *inline*: in its connection's turn, without a
//! lock or a message.
//!
//! Most of them finish within microseconds. One starts at once if this thread runs or has
//! [borrowed](super::gathering) all cores of its keys, and none of them has a transaction. Only a program that turns out to be long becomes a transaction
//! and takes the locks, which no other transaction can have taken in the meantime.

use arrayvec::ArrayVec;

use super::tour::Tour;
use super::{
    CAPACITY_BYTES, ExecStage, Execution, Purpose, inspection, program_transaction,
    reply_bytes_max, resp,
};
use crate::transaction::keyspace::{Access, CoreKeys, Halt};
use crate::transaction::publishing::deliver;
use crate::transaction::rollback::reason_for_abort;
use crate::transaction::step::{self, StepContext};
use crate::transaction::{Phase, Transaction, place_of};
use crate::{BoundedOutput, Engine, Outbox, Session, quantum};
use ringlane_coordinator::ClientRef;
use ringlane_programs::{Executor, Finish, Keyspace, ProgramRequest, is_move};
use ringlane_protocol::resp::{RespForm, RespQuery};
use ringlane_protocol::{AdminCommand, Context, ReplyForm, Step};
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

/// Maximum cores of a program that starts inline.
pub(super) const CORES_MAX: usize = 8;
/// Maximum keys and bytes of a command that starts inline, and its budget in requests.
pub(super) const COMMAND_KEYS_MAX: usize = 16;
pub(super) const COMMAND_BYTES_MAX: usize = 4 << 10;
const COMMAND_REQUESTS: u32 = 1024;
/// Holds the elements that a command can gather within that budget.
const COMMAND_CAPACITY_BYTES: usize = 2 * CAPACITY_BYTES;
/// The highest COUNT of a SCAN that runs inline.
pub(super) const SCAN_COUNT_MAX: u32 = 128;

/// The cores that an inline program may use, in ascending order, each with what it has changed.
pub(super) type InlineCores = ArrayVec<(u32, UndoLog), CORES_MAX>;

/// Adds a core to `cores`, unless it is there. Returns its place, or `None` if there are too many.
pub(super) fn add_core(cores: &mut InlineCores, core: u32) -> Option<usize> {
    match cores.binary_search_by_key(&core, |(core, _)| *core) {
        Ok(place) => Some(place),
        Err(place) => cores.try_insert(place, (core, UndoLog::default())).ok().map(|()| place),
    }
}

/// Whether a command waits if it finds no element.
pub(super) fn is_blocking(form: RespForm) -> bool {
    form.command.spec().command.categories.contain(Categories::BLOCKING)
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
    /// The declared keys of a script, as long as it uses no others and could go on with just their locks.
    pub(super) declared: Option<&'k [KeyHash]>,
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
        if engine.router.message_order.has_pending() {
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
        self.patience.has_met_transaction = !is_free;
        if is_free { Ok(()) } else { Err(Obstacle::Busy) }
    }

    /// Begins a program on its cores, as one change of each.
    pub(super) fn begin_inline(&mut self, cores: &InlineCores, outbox: &mut impl Outbox) {
        for (core, _) in cores {
            self.or_neighbour(*core, outbox).storage.shard.hold_change(true);
        }
    }

    /// Keeps a key of `core` from being evicted until the program ends, even before it has used the key.
    #[inline]
    pub(super) fn use_inline(
        &mut self,
        cores: &mut InlineCores,
        core: u32,
        hash: KeyHash,
        outbox: &mut impl Outbox,
    ) {
        if let Some((_, undo)) = cores.iter_mut().find(|(other, _)| *other == core) {
            self.or_neighbour(core, outbox).storage.shard.use_key(undo, hash);
        }
    }

    /// Queues a message for its subscribers, all of which are on this thread. Returns their number.
    pub(super) fn publish_inline(
        &mut self,
        session: &mut Session,
        kind: ChannelKind,
        channel: &[u8],
        message: &[u8],
        outbox: &mut impl Outbox,
    ) -> u32 {
        self.pubsub.counters.messages_published += 1;
        let slot = slot_of(channel);
        let mut all_receivers = 0;
        for core in 0..self.router.config().core_count {
            let engine = match core == self.router.core() {
                true => Some(&mut *self),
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
    pub(super) fn logged_by(&mut self, cores: &InlineCores, outbox: &mut impl Outbox) -> usize {
        if !self.storage.shard.has_journal() {
            return 0;
        }
        let position = |core| self.or_neighbour(core, outbox).storage.shard.journal_position();
        cores.iter().map(|(core, _)| *core).map(position).sum()
    }

    /// A number that grows whenever a key of one of the cores changes.
    fn changes_of(&mut self, cores: &InlineCores, outbox: &mut impl Outbox) -> u64 {
        let count = |core| self.or_neighbour(core, outbox).storage.shard.change_count();
        cores.iter().map(|(core, _)| *core).map(count).sum()
    }

    /// Commits or rolls back a program that has ended inline.
    pub(super) fn end_inline(
        &mut self,
        cores: &mut InlineCores,
        is_aborted: bool,
        now: Instant,
        outbox: &mut impl Outbox,
    ) {
        for (core, undo) in cores.iter_mut().rev() {
            let engine = self.or_neighbour(*core, outbox);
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
        Started { executor, cores, home, capacity, now, has_logged }: Started,
        outbox: &mut impl Outbox,
    ) {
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
            self.or_neighbour(core, outbox).participate(|it| {
                it.claim_free_part(&mut transaction);
                if it.storage.shard.has_promises() {
                    transaction.record_fill(core, it.storage.shard.fill_count());
                }
                it.hold_expiry(&mut transaction.parts[place].locked_at, now);
            });
        }
        transaction.due = place_of(&transaction.parts, home);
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
            let core = self.router.core_of(key);
            add_core(&mut cores, core)?;
            used.try_push((core, self.router.stored_hash(key))).ok()?;
        }
        (!cores.is_empty() && self.admit_inline(&cores, outbox).is_ok()).then_some(())?;
        for (core, hash) in used {
            self.use_inline(&mut cores, core, hash, outbox);
        }
        self.begin_inline(&cores, outbox);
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
        if is_move(call.kind) && self.moves_inline(session, call, form, context, out, outbox) {
            return true;
        }
        let staging = call.staging();
        let now = context.now;
        let keys =
            || call.keys_in(database).chain(staging.iter().map(|bytes| Key { database, bytes }));
        let Some(mut cores) = self.cores_of_command(call, keys(), outbox) else { return false };
        let logged = self.logged_by(&cores, outbox);
        let changes = is_blocking(form).then(|| self.changes_of(&cores, outbox));
        let mut program = ringlane_programs::start(call, database);
        let mut executor = std::mem::take(&mut self.inline_executor);
        executor.reset(database);
        // Watchers get the command, and not its requests.
        let watched = self.storage.hooks.monitor().and_then(|monitor| monitor.current.take());
        let mut keyspace = InlineKeys {
            context: self.router.program_context(
                now,
                COMMAND_CAPACITY_BYTES,
                reply_bytes_max(context),
            ),
            client: outbox.requester(0),
            budget: Budget::new(COMMAND_REQUESTS),
            declared: None,
            engine: self,
            outbox,
            cores: &mut cores,
        };
        let outcome = executor.run(&mut *program, &mut keyspace);
        session.spend(COMMAND_REQUESTS - keyspace.budget.left());
        // A transaction may start again until its first change, and could then miss the elements and not wait.
        let gives_up = outcome.is_err() && changes == Some(self.changes_of(&cores, outbox));
        if outcome.is_ok() || gives_up {
            self.end_inline(&mut cores, outcome == Ok(Finish::Aborted), now, outbox);
        }
        self.attribute_to(watched);
        match outcome {
            Ok(Finish::Replied) => self.reply_with(form, &executor.reply(), now, out),
            Ok(Finish::Aborted) => {
                self.reply_with(form, &reason_for_abort(&executor.reply()), now, out);
            }
            Ok(Finish::NeedsCapacity(_)) => return false,
            Err(_) if gives_up => return false,
            Err(_) => {
                let mut transaction = program_transaction(context, outbox);
                let planned = (program, ringlane_programs::needs(call));
                self.planner().plan_program(&mut transaction, planned, keys(), database);
                let has_logged = self.logged_by(&cores, outbox) > logged;
                let (home, _) = *cores.last().expect("a program has a core");
                let started = Started {
                    executor,
                    cores,
                    home,
                    capacity: COMMAND_CAPACITY_BYTES,
                    now,
                    has_logged,
                };
                self.take_over(transaction, started, outbox);
                let commands = call.arguments.0.to_vec();
                Execution::begin(session, Purpose::Program, form, commands, now, ExecStage::Away);
                return true;
            }
        }
        executor.reset(database);
        self.inline_executor = executor;
        true
    }

    /// Begins a command of the node at once, if it is a SCAN or a blocking command that need not wait.
    /// Returns false, without any effect, if the node has to execute it.
    #[inline(never)]
    pub(crate) fn begins_query_inline(
        &mut self,
        session: &mut Session,
        step: &Step<'_>,
        context: &Context<'_>,
        out: &mut impl BoundedOutput,
        outbox: &mut impl Outbox,
    ) -> bool {
        let Step::Admin { command, reply_context, .. } = step else { return false };
        let (ReplyForm::Resp(form), None) = (reply_context.form, &self.storage.cluster) else {
            return false;
        };
        let database = resp(&mut session.decoder).database();
        match step.nested_program() {
            Some(call) => {
                self.finds_elements(call, database, context, outbox)
                    && self.begins_command_inline(
                        session,
                        (call, form, database),
                        context,
                        out,
                        outbox,
                    )
            }
            None => {
                matches!(command, AdminCommand::Resp(RespQuery::Scan(_, scan)) if scan.count <= SCAN_COUNT_MAX)
                    && self.scans_inline(session, command, form, context, out, outbox)
            }
        }
    }

    /// Whether a blocking pop finds a key that no other client waits for, and so need not wait itself.
    fn finds_elements(
        &mut self,
        call: ProgramCall<'_>,
        database: Database,
        context: &Context<'_>,
        outbox: &mut impl Outbox,
    ) -> bool {
        // A stream may exist without new entries.
        if matches!(call.kind, ProgramKind::XRead | ProgramKind::XReadGroup) {
            return false;
        }
        for key in call.sources().take(COMMAND_KEYS_MAX) {
            let request = inspection(key, database, context);
            if self.awaited_keys().is_some_and(|awaited| awaited.may_contain(request.hash)) {
                return false;
            }
            let owner = self.router.owner(&request);
            let request = self.router.mapped(&request);
            let Some(engine) = self.at_hand(owner, outbox) else { return false };
            if engine.storage.look_at(&request, context.now).0 != WatchedState::Nothing {
                return true;
            }
        }
        false
    }

    /// The engine of `core`, if this thread has it and a read could execute there now.
    #[inline]
    pub(super) fn at_hand<'e>(
        &'e mut self,
        core: u32,
        outbox: &'e mut impl Outbox,
    ) -> Option<&'e mut Self> {
        let engine = match core == self.router.core() {
            true => self,
            false => outbox
                .neighbour(core, false)
                .filter(|neighbour| neighbour.allows_shortcut() && self.allows_shortcut())?,
        };
        engine.is_free_for_transaction().then_some(engine)
    }

    /// Replies to a SCAN that ends within the budget of a command.
    fn scans_inline(
        &mut self,
        session: &mut Session,
        command: &AdminCommand<'_>,
        form: RespForm,
        context: &Context<'_>,
        out: &mut impl BoundedOutput,
        outbox: &mut impl Outbox,
    ) -> bool {
        let core_count = self.router.config().core_count;
        if self.transaction_rules.forbids_listings
            || outbox.pressure_level() > 0
            || !(0..core_count).all(|core| self.at_hand(core, outbox).is_some())
        {
            return false;
        }
        let scan_tag = self.storage.shard.scan_tag();
        let mut tour = Tour::of(command, core_count, scan_tag, 0).expect("a scan is a tour");
        let mut executor = std::mem::take(&mut self.inline_executor);
        let mut keyspace = InlineKeys {
            context: self.router.program_context(context.now, CAPACITY_BYTES, usize::MAX),
            client: outbox.requester(0),
            budget: Budget::new(COMMAND_REQUESTS),
            declared: None,
            cores: &mut InlineCores::new(),
            engine: self,
            outbox,
        };
        let has_replied = executor.run(&mut tour, &mut keyspace) == Ok(Finish::Replied);
        session.spend(COMMAND_REQUESTS - keyspace.budget.left());
        if has_replied {
            self.reply_with(form, &executor.reply(), context.now, out);
        }
        executor.reset(Database::FIRST);
        self.inline_executor = executor;
        has_replied
    }
}

/// A program that has begun inline, and has not finished.
pub(super) struct Started {
    pub(super) executor: Executor,
    pub(super) cores: InlineCores,
    /// The core on which it goes on, and to which the interpreter of a script belongs.
    pub(super) home: u32,
    /// The bytes that its reply and working data may have.
    pub(super) capacity: usize,
    pub(super) now: Instant,
    /// Whether it has written to the write-ahead log.
    pub(super) has_logged: bool,
}
