//! Translates a connection's commands into the requests of a transaction, as many as the work
//! budget of one event-loop iteration allows.

use std::time::Duration;

use super::super::time::time_of;
use super::super::{Transaction, Verdict};
use super::dependent::{Dependent, check_write};
use super::{ExecStage, Execution, Purpose, inspection, resp, take_word};
use crate::transaction::Planner;
use crate::{Session, quantum};
use ringlane_protocol::resp::{ChannelCommand, RespDecoder, RespForm, TransactionCommand, Watched};
use ringlane_protocol::{Context, ImmediateReply, ReplyContext, ReplyForm, Step};
use ringlane_types::DatabaseMap;
use ringlane_types::backing::BackingError;
use ringlane_types::channel::Publication;
use ringlane_types::command::Access;
use ringlane_types::key::{Database, Key};
use ringlane_types::limit_errors::is_limit_error;
use ringlane_types::program::ProgramCall;
use ringlane_types::request::{Delete, Get, Operation, Request, Store};
use ringlane_types::transaction::{Receivers, StepMessage, WatchedState};

impl Planner<'_> {
    /// Plans conditions and commands, and counts them in `planned`. Returns false if planning
    /// continues in another turn.
    pub(super) fn plan(
        &mut self,
        execution: &mut Execution,
        session: &mut Session,
        context: &Context<'_>,
        planned: &mut u64,
    ) -> bool {
        while !session.quantum.is_spent() {
            let ExecStage::Planning(transaction) = &mut execution.stage else {
                unreachable!("it has begun")
            };
            if let claimed @ 1.. = self.claim_next_keys(transaction) {
                session.spend(claimed as u32);
                continue;
            }
            let before = execution.bytes();
            if !execution.has_conditions {
                execution.has_conditions = !self.plan_condition(execution, context);
            } else if !self.plan_command(execution, session, context) {
                return true;
            }
            let copied = execution.bytes() - before;
            session.spend(1 + quantum::of_input(copied));
            *planned += 1;
        }
        false
    }

    /// Adds the next condition of a transaction. False if there are no more.
    fn plan_condition(&self, execution: &mut Execution, context: &Context<'_>) -> bool {
        let Execution { purpose, commands, watched, database, position, stage, .. } = execution;
        let ExecStage::Planning(transaction) = stage else { unreachable!("it has begun") };
        match purpose {
            Purpose::Watch | Purpose::MultiKey | Purpose::Program | Purpose::Script => {
                return false;
            }
            Purpose::StoreAll | Purpose::DeleteAll | Purpose::Reply => return false,
            Purpose::Execute => {
                let Some(Watched { key, hash, seen }) = watched.pop() else { return false };
                let request = Request { key: &key, hash, operation: Operation::Get(Get::INSPECT) };
                transaction.expect(self.router.owner(&request), &request, seen);
            }
            Purpose::StoreIfNone => {
                let Some(key) = take_word(commands, position) else {
                    *position = 0;
                    return false;
                };
                take_word(commands, position).expect("pairs");
                if *database == Database::FIRST
                    && self
                        .shard
                        .backing_mode(key, self.router.stored_hash(Key::from(key)))
                        .is_some()
                {
                    execution.refuse(&BackingError::Conditions.coded());
                    return true;
                }
                let request = inspection(key, *database, context);
                transaction.expect(self.router.owner(&request), &request, WatchedState::Nothing);
            }
        }
        true
    }

    /// Plans the next command. Returns false if there are no more.
    fn plan_command(
        &mut self,
        execution: &mut Execution,
        session: &mut Session,
        context: &Context<'_>,
    ) -> bool {
        if matches!(execution.purpose, Purpose::Program | Purpose::Script) {
            return false;
        }
        if matches!(execution.purpose, Purpose::Execute | Purpose::MultiKey) {
            return self.plan_collected(execution, session, context).unwrap_or_else(|error| {
                execution.refuse(&error);
                true
            });
        }
        let Execution { purpose, commands, database, position, stage, .. } = execution;
        let ExecStage::Planning(transaction) = stage else { unreachable!("it has begun") };
        let Some(key) = take_word(commands, position) else { return false };
        let mut request = inspection(key, *database, context);
        if *purpose == Purpose::DeleteAll {
            request.operation = Operation::Delete(Delete::default());
        } else if matches!(purpose, Purpose::StoreIfNone | Purpose::StoreAll) {
            let value = take_word(commands, position).expect("pairs");
            let store = Store { refusal_removes: false, ..Store::set(value) };
            request.operation = Operation::Store(store);
        }
        self.plan_request(request, false, transaction, context);
        true
    }

    /// Plans the next queued command of EXEC. An error fails the whole transaction.
    fn plan_collected(
        &mut self,
        execution: &mut Execution,
        session: &mut Session,
        context: &Context<'_>,
    ) -> Result<bool, String> {
        let Execution { form, commands, database, position, stage, has_looked, .. } = execution;
        let ExecStage::Planning(transaction) = stage else { unreachable!("it has begun") };
        let decoder = resp(&mut session.decoder);
        if transaction.verdict == Verdict::Failed {
            // Planning may have stopped in the middle of a multi-key command.
            decoder.forget_command();
        }
        let chosen = decoder.database();
        let rest = &commands[*position..];
        match decoder.next_planned(rest, context) {
            Step::Request { consumed, request, reply_context, .. } => {
                *position += consumed;
                let is_relative = self.has_relative_time(decoder, rest, &request, context);
                check_write(*has_looked && request.operation.may_change())?;
                if form.is_tracked() && reads(&reply_context) {
                    session.record_read(self.pubsub, request.key);
                }
                self.plan_request(request, is_relative, transaction, context);
            }
            Step::Reply { reply: ImmediateReply::Bytes(error), .. } if is_limit_error(error) => {
                return Err(String::from_utf8_lossy(error[1..].trim_ascii_end()).into_owned());
            }
            Step::Reply { consumed, .. } => *position += consumed,
            Step::Channel { consumed, command, .. } => {
                *position += consumed;
                let is_alone = execution.purpose == Purpose::MultiKey;
                let has_subscribed = &mut execution.has_subscribed;
                self.plan_on_channel(command, session, transaction, is_alone, has_subscribed)?;
            }
            Step::Transaction {
                consumed,
                command: TransactionCommand::Script(command, arguments),
                ..
            } => {
                *position += consumed;
                check_write(*has_looked && command.spec().command.access == Access::Write)?;
                self.plan_script(transaction, session, (*form, command, arguments), chosen)?;
                session.spend(quantum::of_words(consumed));
            }
            mut step @ (Step::Transaction { consumed, reply_context, .. }
            | Step::Admin { consumed, reply_context, .. }) => {
                *position += consumed;
                self.admission.authorize_nested(session, self.router.databases(), &mut step, &reply_context, "multi").map_err(|denial| {
                    let name = denial.name();
                    format!(
                        "NOPERM this user has no permissions for the {name}: nothing was performed"
                    )
                })?;
                let dependent = self.dependent(&step, chosen);
                if let Dependent::Program(call) | Dependent::SplitRead(call) = dependent {
                    self.record_keys_of(session, call, *form);
                }
                let planned = (&mut **transaction, has_looked);
                self.plan_dependent(dependent, chosen, planned, context)?;
                if execution.purpose == Purpose::MultiKey {
                    transaction.leave_program_alone();
                }
                session.spend(quantum::of_words(consumed));
            }
            Step::Incomplete => {
                assert_eq!(*position, commands.len(), "collected as whole commands");
                // A SELECT in the transaction takes effect only once the transaction has executed.
                decoder.select(*database);
                self.place_messages(transaction, *database);
                return Ok(false);
            }
            step => unreachable!("no transaction has {step:?}"),
        }
        Ok(true)
    }

    /// Records a program's keys for client-side caching and for WAIT.
    pub(super) fn record_keys_of(
        &mut self,
        session: &mut Session,
        call: ProgramCall<'_>,
        form: RespForm,
    ) {
        if form.is_tracked() && !call.writes() {
            call.keys().for_each(|key| session.record_read(self.pubsub, key));
        }
        let database = resp(&mut session.decoder).database();
        session.record_changed_by(self.coordinator, call, database);
    }

    /// Adds a message to the transaction, unless it has to follow a change of the client's own
    /// subscriptions. Such a message, and any with coordinators, is published when its reply is due.
    fn plan_on_channel(
        &self,
        command: ChannelCommand<'_>,
        session: &Session,
        transaction: &mut Transaction,
        is_alone: bool,
        has_subscribed: &mut bool,
    ) -> Result<(), &'static str> {
        match command {
            // With groups, a message from this node could overtake those of the leader.
            ChannelCommand::Publish { .. }
                if self.coordinator.is_some_and(|it| it.is_unsure_of_groups()) =>
            {
                return Err("TRYAGAIN this node has yet to join its cluster, not performed");
            }
            _ if *has_subscribed
                || self.coordinator.is_some_and(|it| !it.mode().routes_by_group()) => {}
            ChannelCommand::Publish { kind, channel, message } => {
                let publication = Publication::new(kind, channel, message);
                let receivers =
                    if session.is_per_node { Receivers::OfClientNode } else { Receivers::All };
                match self.coordinator {
                    Some(_) => transaction.push_message(&StepMessage { publication, receivers }),
                    None => self.plan_publication(transaction, publication, is_alone),
                }
            }
            ChannelCommand::Track(_) => {}
            _ => *has_subscribed = true,
        }
        Ok(())
    }

    /// Whether the time in `request` depends on when its `command` is decoded.
    fn has_relative_time(
        &self,
        decoder: &mut RespDecoder,
        command: &[u8],
        request: &Request<'_>,
        context: &Context<'_>,
    ) -> bool {
        let time = time_of(&request.operation).filter(|_| self.coordinator.is_none());
        let later = Context { now: context.now.after(Duration::from_millis(1)), ..*context };
        time.is_some()
            && matches!(decoder.next_planned(command, &later),
                Step::Request { request, .. } if time_of(&request.operation) != time)
    }

    fn plan_request(
        &self,
        mut request: Request<'_>,
        is_relative: bool,
        transaction: &mut Transaction,
        context: &Context<'_>,
    ) {
        let (core, time) = (self.router.owner(&request), time_of(&request.operation));
        // The executing core applies the database mapping that is current then.
        self.router.adjust(&mut request, &DatabaseMap::default(), context.now);
        if self.router.orders_events && request.operation.may_change() {
            transaction.order_next_request(core);
        }
        if is_relative || time.is_none() && time_of(&request.operation).is_some() {
            let part = transaction.part(core);
            part.relative.push(part.requests.count());
        }
        transaction.push(core, &request);
    }
}

/// Whether a command only reads.
fn reads(reply_context: &ReplyContext<'_>) -> bool {
    matches!(reply_context.form, ReplyForm::Resp(form) if form.command.spec().command.access_max == Access::Read)
}
