//! Gathers the cores of a transaction, a script or a command such as LMOVE, so that it can run
//! [inline](super::inline).
//!
//! The cores of other threads are borrowed. If one is in use, or has a transaction, the command waits for a
//! later turn. A command that took locks instead would make the next ones take locks too, and with many
//! clients such a convoy never ends. All cores are borrowed before the first is examined, because a ticket
//! that one of them has served must be pending on the others.

use super::inline::{
    COMMAND_BYTES_MAX, CORES_MAX, InlineCores, Obstacle, SCAN_COUNT_MAX, add_core,
};
use crate::{Engine, Outbox, Session};
use ringlane_protocol::resp::{RespQuery, TransactionCommand};
use ringlane_protocol::{AdminCommand, Context, ReplyForm, Step};
use ringlane_types::key::Key;
use ringlane_types::program::{LockScope, ProgramKind};
use ringlane_types::time::Instant;

/// How many milliseconds a command waits for transactions.
const PATIENCE_MILLIS: u8 = 3;
/// After a wait in vain, a core's commands do not wait for the rest of such a period. All cores have the same
/// periods, so they try together to end a convoy.
const PERIOD_MILLIS: u64 = 128;

/// The outcome of [`Outbox::borrow`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Loan {
    /// The core is a neighbour.
    AtHand,
    /// The core is in use, and can be [awaited](Outbox::await_core).
    Later,
    /// The core can be reached only through the mesh.
    Refused,
}

/// What a core knows about convoys.
#[derive(Debug, Default)]
pub(crate) struct Patience {
    pub(super) has_met_transaction: bool,
    /// The latest period with a wait in vain.
    failed_in: Option<u64>,
}

/// What a connection's next command has waited for: nothing, a loan, or since this millisecond of a period
/// for transactions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Wait(u8);

impl Wait {
    pub(crate) const NONE: Self = Self(u8::MAX);
    const FOR_LOAN: Self = Self(u8::MAX - 1);
}

impl Patience {
    /// Returns the further `wait` of a command that has found a transaction.
    fn extend(&mut self, wait: Wait, now: Instant) -> Wait {
        let period = Some(now.as_millis() / PERIOD_MILLIS);
        let millis = (now.as_millis() % PERIOD_MILLIS) as u8;
        let since = if u64::from(wait.0) < PERIOD_MILLIS { wait.0 } else { millis };
        if millis.wrapping_sub(since) % PERIOD_MILLIS as u8 > PATIENCE_MILLIS {
            self.failed_in = period;
        }
        if self.failed_in == period { Wait::NONE } else { Wait(since) }
    }
}

impl Session {
    /// Whether its next command has been seen before, and has waited for its cores.
    pub(crate) fn has_waited(&self) -> bool {
        self.wait != Wait::NONE
    }
}

impl Engine {
    /// Borrows the cores of the command `step`. Returns whether the command has to wait for a later turn.
    #[inline]
    pub(crate) fn awaits_cores(
        &mut self,
        session: &mut Session,
        step: &Step<'_>,
        context: &Context<'_>,
        outbox: &mut impl Outbox,
    ) -> bool {
        if self.patience.has_met_transaction
            || outbox.has_other_threads()
            || session.wait != Wait::NONE
        {
            session.wait = self.gather(session, step, context, outbox).unwrap_or(Wait::NONE);
        }
        session.wait != Wait::NONE
    }

    /// Returns what a command waits for, if anything.
    #[inline(never)]
    fn gather(
        &mut self,
        session: &Session,
        step: &Step<'_>,
        context: &Context<'_>,
        outbox: &mut impl Outbox,
    ) -> Option<Wait> {
        let count = self.router.config().core_count;
        if self.storage.cluster.is_some() || !session.pipeline.is_empty() {
            return None;
        }
        if count as usize <= CORES_MAX && (0..count).all(|it| self.at_hand(it, outbox).is_some()) {
            self.patience.has_met_transaction = false;
            return None;
        }
        let cores = self.cores_of(session, step, context, outbox)?;
        let numbers = || cores.iter().map(|(core, _)| *core);
        let wait = match self.borrow_cores(numbers(), true, outbox) {
            Loan::Later if session.wait == Wait::NONE => Wait::FOR_LOAN,
            Loan::Later => session.wait,
            Loan::AtHand if self.admit_inline(&cores, outbox) == Err(Obstacle::Busy) => {
                self.patience.extend(session.wait, context.now)
            }
            _ => return None,
        };
        (wait != Wait::NONE && numbers().all(|core| outbox.await_core(core))).then_some(wait)
    }

    /// Lists the cores that a command needs in order to run inline. `None` if waiting for them is of no use.
    fn cores_of(
        &mut self,
        session: &Session,
        step: &Step<'_>,
        context: &Context<'_>,
        outbox: &mut impl Outbox,
    ) -> Option<InlineCores> {
        let decoder = session.redis_decoder()?;
        let database = decoder.database();
        let all = 0..self.router.config().core_count;
        if let Some(call) = step.nested_program() {
            // A blocking command does not pass the clients that wait already, and a stream has no quick test.
            let is_awaited =
                |key| self.awaited_keys().is_some_and(|it| it.may_contain(self.router.hash(key)));
            let blocks = matches!(step, Step::Admin { .. })
                && (matches!(call.kind, ProgramKind::XRead | ProgramKind::XReadGroup)
                    || call.keys_in(database).any(is_awaited));
            let is_short =
                call.arguments.0.len() <= COMMAND_BYTES_MAX && call.reach() == LockScope::Keys;
            (is_short && !blocks).then_some(())?;
            return listed(call.keys_in(database).map(|key| self.router.core_of(key)));
        }
        let (command, form) = match *step {
            Step::Admin { command: AdminCommand::Resp(RespQuery::Scan(_, scan)), .. } => {
                return listed(all).filter(|_| scan.count <= SCAN_COUNT_MAX);
            }
            Step::Transaction { command, reply_context, .. } => (command, reply_context.form),
            _ => return None,
        };
        match (command, form) {
            (TransactionCommand::Script(command, arguments), _) => {
                self.cores_of_script(command, arguments, database)
            }
            (TransactionCommand::MultiKey(command, ..), _) => {
                let cores = listed(all.clone())?;
                // A group takes no lock, and leaves busy threads to work in parallel.
                if self.may_send_group(command, &session.pipeline, outbox) {
                    self.borrow_cores(all, false, outbox);
                    return None;
                }
                Some(cores)
            }
            (_, ReplyForm::Resp(form)) if !self.may_run_inline(form, outbox) => None,
            (TransactionCommand::Execute, _) => self.cores_of_queue(decoder, context, outbox),
            (TransactionCommand::Watch(keys), _) => {
                listed(keys.map(|bytes| self.router.core_of(Key { database, bytes })))
            }
            _ => None,
        }
    }
}

/// `None` if the cores are too many.
fn listed(mut numbers: impl Iterator<Item = u32>) -> Option<InlineCores> {
    let mut cores = InlineCores::new();
    numbers.all(|core| add_core(&mut cores, core).is_some()).then_some(cores)
}
