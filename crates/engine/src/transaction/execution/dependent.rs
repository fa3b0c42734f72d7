//! Plans, and replies to, the commands between MULTI and EXEC that are not plain single-key
//! requests.
//!
//! Commands that depend on values become [chains](ringlane_types::transaction::Link), and commands
//! on all keys become legs of a [script](super::super::script). Other node-level commands (INFO,
//! CONFIG, KEYS) execute when their reply is due, after the commands on keys. No write may follow
//! such a command if it reads keys, because the command would see that later write.

use super::super::script::Leg;
use super::super::transfer::{compared, event_of};
use super::super::{OWN, Transaction, messages::encoded};
use super::{Execution, Stage, inspection};
use crate::defer::write_reply;
use crate::preprocess::limit_deadline;
use crate::{BoundedOutput, Engine, Session, quantum};
use ringlane_protocol::command_stats::Failure;
use ringlane_protocol::resp::{
    PopQuery, RespForm, RespQuery, TransactionCommand, Transfer, TransferKind, TransferOutcome,
    encode_no_list, encode_transfer, popped,
};
use ringlane_protocol::{
    AdminCommand, AdminReply, Context, ReplyContext, ReplyForm, Step, encode_admin,
};
use ringlane_types::call::{Arguments, Call, CommonForm};
use ringlane_types::codec;
use ringlane_types::data::{DataWriter, EncodedResp};
use ringlane_types::key::{Database, Databases, Key};
use ringlane_types::program::ProgramCall;
use ringlane_types::request::{Delete, Get, Operation, Request, Response, Store};
use ringlane_types::time::Deadline;
use ringlane_types::transaction::{Link, LinkKind};

mod nested;

pub(crate) use nested::nested_program;

const WRITE_BEHIND_LOOK: &str = "ERR within MULTI no write may follow KEYS, SCAN or RANDOMKEY, nor \
                                 DBSIZE in a cluster: nothing was performed";
const NOT_IN_CLUSTER: &str =
    "ERR in a cluster no transaction can flush or swap databases: nothing was performed";
const TOO_MANY_LEGS: &str = "ERR too many commands depend on each other beside one on all keys: \
                             nothing was performed";

/// What a transaction makes of such a command.
#[derive(Clone, Copy)]
pub(super) enum Dependent<'b> {
    Chain(Chained<'b>),
    /// LCS: both values are read, and compared when the reply is due.
    Comparison(CommonForm, Arguments<'b>),
    Program(ProgramCall<'b>),
    Flush(Databases),
    /// A flush on a node that forbids flushes.
    ForbiddenFlush,
    Swap([Database; 2]),
    Count(Database),
    /// The command executes when its reply is due.
    Later {
        looks_at_keys: bool,
    },
}

/// A command that becomes a chain.
#[derive(Clone, Copy)]
pub(super) enum Chained<'b> {
    Transfer(Transfer<'b>),
    StoreIfNone(Arguments<'b>),
    Pop(PopQuery<'b>),
}

impl<'b> Chained<'b> {
    /// Calls `visit` with the kind and the request of each link. Its keys are in `database` unless it names another.
    fn links(
        self,
        database: Database,
        context: &Context<'_>,
        mut visit: impl FnMut(LinkKind, Request<'b>),
    ) {
        let look = Operation::Get(Get::INSPECT);
        let store = |value| Operation::Store(Store { refusal_removes: false, ..Store::set(value) });
        let here = |bytes| Key { database, bytes };
        let mut link = |kind, key: Key<'b>, operation| {
            visit(kind, Request { operation, ..inspection(key.bytes, key.database, context) });
        };
        match self {
            Self::StoreIfNone(pairs) => {
                pairs.step_by(2).for_each(|key| link(LinkKind::Vacant, here(key), look));
                for (key, value) in pairs.step_by(2).zip(pairs.skip(1).step_by(2)) {
                    link(LinkKind::Then, here(key), store(value));
                }
            }
            Self::Pop(PopQuery { function, keys, .. }) => {
                let pop = Operation::Call(Call::new(function, Arguments(b"")));
                keys.for_each(|key| link(LinkKind::Pop, here(key), pop));
            }
            Self::Transfer(Transfer { kind, mut sources, target }) => {
                let target = target.expect("what is stored has a target");
                let TransferKind::Value { moves, replaces } = kind else {
                    let TransferKind::Bits(bits) = kind else { unreachable!("it is stored") };
                    sources.for_each(|key| link(LinkKind::Bits(bits), here(key), look));
                    return link(LinkKind::Put, target, store(b""));
                };
                let source = here(sources.next().expect("there is one"));
                link(LinkKind::Take, source, look);
                if !replaces {
                    link(LinkKind::Vacant, target, look);
                }
                if source != target {
                    link(LinkKind::Put, target, store(b""));
                    if moves {
                        link(LinkKind::Then, source, Operation::Delete(Delete::default()));
                    }
                }
            }
        }
    }
}

fn form_of(reply_context: &ReplyContext<'_>) -> RespForm {
    let ReplyForm::Resp(form) = reply_context.form else {
        unreachable!("only Redis has transactions")
    };
    form
}

impl Execution {
    /// Stops planning, and fails the transaction with this error.
    pub(super) fn refuse(&mut self, error: &str) {
        let Stage::Planning(transaction) = &mut self.stage else { unreachable!("it has begun") };
        transaction.fail(format!("-{error}\r\n").as_bytes());
        self.position = self.commands.len();
    }
}

impl<'b> Dependent<'b> {
    /// Classifies a step that names its keys and is neither a request nor an immediate reply.
    fn on_keys(step: &Step<'b>) -> Option<Self> {
        Some(match *step {
            Step::Transaction { command, .. } => match command {
                TransactionCommand::Transfer(transfer) => match transfer.kind {
                    TransferKind::Common(form) => Self::Comparison(form, transfer.sources),
                    _ => Self::Chain(Chained::Transfer(transfer)),
                },
                TransactionCommand::Program(call) => Self::Program(call),
                TransactionCommand::StoreIfNone(pairs) => Self::Chain(Chained::StoreIfNone(pairs)),
                _ => return None,
            },
            Step::Admin { command: AdminCommand::Resp(query), .. } => match query {
                RespQuery::Pop(query) => Self::Chain(Chained::Pop(query)),
                RespQuery::Await(query) => Self::Program(query.call),
                _ => return None,
            },
            _ => return None,
        })
    }
}

impl Engine {
    /// Classifies a step that is neither a request nor an immediate reply.
    pub(super) fn dependent<'b>(&self, step: &Step<'b>) -> Dependent<'b> {
        use RespQuery::*;
        if let Some(dependent) = Dependent::on_keys(step) {
            return dependent;
        }
        match *step {
            Step::Admin { command: AdminCommand::FlushAll { databases, .. }, .. } => {
                match self.transactions.forbids_flushes {
                    true => Dependent::ForbiddenFlush,
                    false => Dependent::Flush(databases),
                }
            }
            Step::Admin { command: AdminCommand::Resp(query), .. } => match query {
                SwapDatabases(databases) => Dependent::Swap(databases),
                ItemCount(database) if self.cluster_part.is_none() => Dependent::Count(database),
                ItemCount(_) | Keys(..) | Scan(..) | RandomKey(_) => {
                    Dependent::Later { looks_at_keys: true }
                }
                _ => Dependent::Later { looks_at_keys: false },
            },
            Step::Admin { .. } => Dependent::Later { looks_at_keys: false },
            _ => unreachable!("no transaction has {step:?}"),
        }
    }

    /// Adds what such a command of a connection with this `database` does. The error refuses the transaction.
    pub(super) fn plan_dependent(
        &self,
        (dependent, reply_context): (Dependent<'_>, &ReplyContext<'_>),
        database: Database,
        (transaction, has_looked): (&mut Transaction, &mut bool),
        context: &Context<'_>,
    ) -> Result<(), &'static str> {
        let cores = self.config.core_count;
        match dependent {
            Dependent::Flush(_) | Dependent::Swap(_) if self.cluster_part.is_some() => {
                return Err(NOT_IN_CLUSTER);
            }
            Dependent::Chain(_) | Dependent::Flush(_) | Dependent::Swap(_) => {
                check_write(*has_looked)?;
            }
            Dependent::Program(call) => check_write(*has_looked && call.writes())?,
            _ => {}
        }
        match dependent {
            Dependent::Chain(chained) => {
                self.plan_chain((chained, form_of(reply_context)), database, transaction, context);
            }
            Dependent::Program(call) => self.plan_call(transaction, call, database),
            Dependent::Comparison(_, keys) => {
                let operation = Operation::Get(Get { omits_value: false, ..Get::INSPECT });
                for key in keys {
                    let request = Request { operation, ..inspection(key, database, context) };
                    transaction.push(self.owner(&request), &request);
                }
            }
            Dependent::Flush(databases) => {
                transaction.push_for_all(Some(Leg::Flush(databases)), cores);
            }
            Dependent::Count(database) => {
                transaction.push_for_all(Some(Leg::Count(database)), cores);
            }
            Dependent::Swap(databases) => {
                transaction.push_for_all(None, cores).databases.swap(databases);
            }
            Dependent::Later { looks_at_keys } => *has_looked |= looks_at_keys,
            Dependent::ForbiddenFlush => {}
        }
        let is_too_long = transaction.script.as_ref().is_some_and(|script| script.is_too_long());
        if is_too_long { Err(TOO_MANY_LEGS) } else { Ok(()) }
    }

    fn plan_chain(
        &self,
        (chained, form): (Chained<'_>, RespForm),
        database: Database,
        transaction: &mut Transaction,
        context: &Context<'_>,
    ) {
        let event = matches!(chained, Chained::Transfer(_)).then(|| event_of(form.command));
        let deadline = self.config.default_ttl.map(|ttl| Deadline::at(context.now.after(ttl)));
        let (mut last, mut joins_tags) = (None, false);
        chained.links(database, context, |kind, mut request| {
            let tag = request.full_key().tag(self.pinned);
            let before = last.replace((kind, tag));
            joins_tags |= before.is_some_and(|(_, other)| other != tag);
            // Links of one kind can execute in any order, except pops, which look for the first
            // element.
            if before.is_none_or(|(other, _)| other != kind || kind == LinkKind::Pop) {
                transaction.begin_stage();
            }
            if let Some(deadline) = deadline {
                limit_deadline(&mut request.operation, deadline);
            }
            let link = Link { kind, is_first: before.is_none() };
            transaction.push_link(self.owner(&request), (link, &request), event);
        });
        transaction.begin_stage().joins_tags |= joins_tags;
    }

    /// Writes the reply to a dependent command, which must not be one that executes
    /// [later](Dependent::Later).
    pub(super) fn reply_to_dependent(
        &mut self,
        (dependent, reply_context): (Dependent<'_>, &ReplyContext<'_>),
        (database, transaction): (Database, &mut Transaction),
        session: &mut Session,
        context: &Context<'_>,
        out: &mut impl BoundedOutput,
    ) {
        // What is no response of a shard, and not the same in both versions of the protocol.
        let mut bytes = Vec::new();
        let data = |data: &[u8]| Some(encoded(&Response::Data(EncodedResp(data))));
        let response = match dependent {
            Dependent::Chain(chained) => {
                let decision = self.decision_of(chained, database, transaction, context);
                reply_to_chain(
                    (matches!(chained, Chained::Pop(_)), form_of(reply_context)),
                    decision,
                    &mut bytes,
                )
            }
            Dependent::Comparison(form, keys) => {
                let (mut values, mut failure) = (Vec::new(), None);
                for key in keys {
                    match transaction.next_reply(self.core_of(Key { database, bytes: key })) {
                        Response::Hit(hit) => values.push(hit.value.to_vec()),
                        Response::Miss => values.push(Vec::new()),
                        Response::WrongType => {}
                        other => failure = Some(encoded(&other)),
                    }
                }
                let (reply, work) = compared(form, &values);
                session.spend(work + quantum::of_input(values.iter().map(Vec::len).sum()));
                failure.or_else(|| data(&reply))
            }
            Dependent::Program(_) => Some(encoded(&transaction.next_program_reply())),
            Dependent::Count(_) => {
                DataWriter(&mut bytes).integer(transaction.next_count() as i64);
                None
            }
            Dependent::Flush(_) | Dependent::Swap(_) => data(b"+OK\r\n"),
            Dependent::ForbiddenFlush => {
                encode_admin(reply_context, AdminReply::FlushNotAllowed, &mut bytes);
                None
            }
            Dependent::Later { .. } => unreachable!("the node answers it"),
        };
        self.commands.call(&reply_context.form);
        if let Some(response) = response {
            session.spend(quantum::of_input(response.len()));
            let response = codec::decode_response(&response).expect(OWN);
            self.commands.end(Failure::of(&reply_context.form, &response));
            write_reply(reply_context, &response, &mut session.pipeline, context.now, out);
        } else if reply_context.form.has_reply() {
            self.reply(&mut session.pipeline, out, |out| out.bytes(&bytes));
        }
    }

    /// Consumes the responses of a chain. Returns the encoded response that decides the command,
    /// and its key.
    fn decision_of<'b>(
        &self,
        chained: Chained<'b>,
        database: Database,
        transaction: &mut Transaction,
        context: &Context<'_>,
    ) -> Option<(Vec<u8>, &'b [u8])> {
        let mut decision = None;
        chained.links(database, context, |_, request| {
            let response = transaction.next_reply(self.owner(&request));
            if decision.is_none() && !matches!(response, Response::Miss) {
                decision = Some((encoded(&response), request.key));
            }
        });
        decision
    }
}

/// Rejects a write if an earlier command reads keys only when its reply is due.
pub(super) fn check_write(has_looked: bool) -> Result<(), &'static str> {
    if has_looked { Err(WRITE_BEHIND_LOOK) } else { Ok(()) }
}

/// Writes the reply to a chain's command to `bytes`, or returns the encoded response from which to
/// build the reply.
fn reply_to_chain(
    (pops, form): (bool, RespForm),
    decision: Option<(Vec<u8>, &[u8])>,
    bytes: &mut Vec<u8>,
) -> Option<Vec<u8>> {
    let Some((response, key)) = decision else {
        match pops {
            true => encode_no_list(form, bytes),
            false => encode_transfer(form, TransferOutcome::Stored(0), bytes),
        }
        return None;
    };
    let outcome = match (pops, codec::decode_response(&response).expect(OWN)) {
        (true, Response::Data(data)) => {
            let element = popped(key, data).unwrap_or_else(|| data.0.to_vec());
            return Some(encoded(&Response::Data(EncodedResp(&element))));
        }
        (_, Response::Stored { value_bytes, .. }) => TransferOutcome::Stored(value_bytes as usize),
        (_, Response::NotFound) => TransferOutcome::NoSource,
        (_, Response::NotStored) => TransferOutcome::Taken,
        _ => return Some(response),
    };
    if let Some(failure) = outcome.failure(form) {
        return Some(encoded(&failure));
    }
    encode_transfer(form, outcome, bytes);
    None
}
