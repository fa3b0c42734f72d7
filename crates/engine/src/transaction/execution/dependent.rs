//! Plans the commands between MULTI and EXEC that are not plain single-key requests.
//!
//! Commands that depend on values, such as RENAME, become programs (state machines that issue
//! single-key requests). Commands that read all keys become [tours](super::tour), and FLUSHALL and
//! SWAPDB become steps of a [plan](super::super::plan). Other node-level commands (INFO, CONFIG)
//! execute when their reply is due, after the commands on keys. In a cluster so do KEYS and DBSIZE,
//! and no write may follow them, because they would see that later write.

use std::sync::LazyLock;

use super::super::plan::PlanStep;
use super::super::{Planner, Transaction};
use super::tour::Tour;
use super::{ExecStage, Execution, inspection};
use ringlane_protocol::resp::RespQuery;
use ringlane_protocol::{AdminCommand, Context, Step};
use ringlane_types::backing::BackingError;
use ringlane_types::key::{Database, Databases, Key};
use ringlane_types::program::{LockScope, ProgramCall, ProgramKind, ProgramNeeds};
use ringlane_types::request::{Get, Operation, Request};

const WRITE_BEHIND_LOOK: &str = "ERR in a cluster no write may follow KEYS, SCAN, RANDOMKEY or \
    DBSIZE within MULTI: send them before it; nothing was performed";
static BACKED_DATABASE: LazyLock<String> = LazyLock::new(|| BackingError::WholeDatabase.coded());
const NOT_IN_CLUSTER: &str =
    "ERR in a cluster no transaction can flush or swap databases: nothing was performed";

/// How a transaction executes a command that is not a plain single-key request.
#[derive(Clone, Copy)]
pub(super) enum Dependent<'b> {
    Program(ProgramCall<'b>),
    /// In a cluster, a program without keys, or LCS on two hash tags of a split transaction.
    /// Each tag's part reads its key, and the program
    /// runs on those responses when its reply is due.
    SplitRead(ProgramCall<'b>),
    Flush(Databases),
    /// A flush on a node that forbids flushes.
    ForbiddenFlush,
    Swap([Database; 2]),
    /// A command that reads all keys of a standalone node.
    Tour(RespQuery<'b>),
    /// The command executes when its reply is due.
    Later {
        looks_at_keys: bool,
    },
}

impl Execution {
    /// Stops planning, and fails the transaction with this error.
    pub(super) fn refuse(&mut self, error: &str) {
        let ExecStage::Planning(transaction) = &mut self.stage else {
            unreachable!("it has begun")
        };
        transaction.fail(format!("-{error}\r\n").as_bytes());
        self.position = self.commands.len();
    }
}

impl Planner<'_> {
    /// Classifies a step that is neither a request nor an immediate reply.
    pub(super) fn dependent<'b>(&self, step: &Step<'b>, database: Database) -> Dependent<'b> {
        use RespQuery::*;
        if let Some(call) = step.nested_program() {
            // A program without keys only returns an error.
            let is_split = self.coordinator.is_some()
                && (call.keys().next().is_none()
                    || call.kind == ProgramKind::Lcs
                        && self.rules.splits_by_tag
                        && self.sole_tag(call, database).is_none());
            return if is_split { Dependent::SplitRead(call) } else { Dependent::Program(call) };
        }
        match *step {
            Step::Admin { command: AdminCommand::FlushAll { databases, .. }, .. } => {
                match self.rules.forbids_flushes {
                    true => Dependent::ForbiddenFlush,
                    false => Dependent::Flush(databases),
                }
            }
            Step::Admin { command: AdminCommand::Resp(query), .. } => match query {
                SwapDatabases(databases) => Dependent::Swap(databases),
                Keys(..) | Scan(..) | RandomKey(_) if self.rules.forbids_listings => {
                    Dependent::Later { looks_at_keys: false }
                }
                ItemCount(_) | Keys(..) | Scan(..) | RandomKey(_) => match self.coordinator {
                    None => Dependent::Tour(query),
                    Some(_) => Dependent::Later { looks_at_keys: true },
                },
                _ => Dependent::Later { looks_at_keys: false },
            },
            Step::Admin { .. } => Dependent::Later { looks_at_keys: false },
            _ => unreachable!("no transaction has {step:?}"),
        }
    }

    /// Plans a dependent command in `database`. An error fails the whole transaction.
    pub(super) fn plan_dependent(
        &self,
        dependent: Dependent<'_>,
        database: Database,
        (transaction, has_looked): (&mut Transaction, &mut bool),
        context: &Context<'_>,
    ) -> Result<(), &'static str> {
        let cores = self.router.config().core_count;
        match dependent {
            Dependent::Flush(_) | Dependent::Swap(_) if self.coordinator.is_some() => {
                return Err(NOT_IN_CLUSTER);
            }
            Dependent::Flush(it) if self.rules.has_backed_keys && it.contains(Database::FIRST) => {
                return Err(&BACKED_DATABASE);
            }
            Dependent::Swap(it) if self.rules.has_backed_keys && it.contains(&Database::FIRST) => {
                return Err(&BACKED_DATABASE);
            }
            Dependent::Flush(_) | Dependent::Swap(_) => {
                check_write(*has_looked)?;
            }
            Dependent::Program(call) => {
                check_write(*has_looked && call.writes())?;
                self.check_link_version(call)?;
            }
            _ => {}
        }
        match dependent {
            Dependent::Program(call) => self.plan_call(transaction, call, (database, context.now)),
            Dependent::SplitRead(call) => {
                let operation = Operation::Get(Get { omits_value: false, ..Get::INSPECT });
                for key in call.keys() {
                    let request = Request { operation, ..inspection(key, database, context) };
                    transaction.push(self.router.owner(&request), &request);
                }
            }
            Dependent::Flush(databases) => {
                transaction.push_for_all(Some(PlanStep::Flush(databases)), cores);
            }
            Dependent::Tour(query) => {
                let step = transaction.begin_stage().steps.len() as u64;
                let seed = (context.now.as_millis() << 20 ^ step).to_le_bytes();
                let random = self.router.hash(Key::from(&seed)).to_bits();
                let tour =
                    Tour::of(&AdminCommand::Resp(query), cores, self.shard.scan_tag(), random)
                        .expect("it is one");
                let needs = ProgramNeeds { reach: LockScope::Node, ..ProgramNeeds::default() };
                self.plan_program(transaction, (Box::new(tour), needs), [].into_iter(), database);
            }
            Dependent::Swap(databases) => {
                transaction.push_for_all(None, cores).swap(databases);
            }
            Dependent::Later { looks_at_keys } => *has_looked |= looks_at_keys,
            Dependent::ForbiddenFlush => {}
        }
        Ok(())
    }
}

/// Rejects a write if an earlier command reads keys only when its reply is due.
pub(super) fn check_write(has_looked: bool) -> Result<(), &'static str> {
    if has_looked { Err(WRITE_BEHIND_LOOK) } else { Ok(()) }
}
