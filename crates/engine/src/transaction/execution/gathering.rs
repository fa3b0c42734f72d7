//! Gathers the cores of a transaction, a script or a command such as LMOVE, so that it can run
//! [inline](super::inline).
//!
//! The cores of other threads are borrowed. If one is in use, or has a transaction, the command waits for a
//! later turn. A command that took locks instead would make the next ones take locks too, and with many
//! clients such a convoy never ends. All cores are borrowed before the first is examined, because a ticket
//! that one of them has served must be pending on the others.

use std::time::Duration;

use arrayvec::ArrayVec;

use super::Caller;
use crate::Outbox;
use ringlane_shard::UndoLog;
use ringlane_types::time::Instant;

/// Maximum cores of a program that starts inline.
pub(crate) const CORES_MAX: usize = 16;
/// How long commands wait for a core whose transactions do not become fewer.
const PATIENCE: Duration = Duration::from_millis(3);
/// How many turns a command waits at most. It could otherwise find one or another of its cores busy for ever.
const WAITS_MAX: u8 = u8::MAX;
/// After a wait in vain, no command waits for that core until the end of such a period: a short one after the first
/// failure, and then long ones. All cores have the same periods, so they try together to end a convoy.
const PERIOD_MILLIS: [u64; 2] = [16, 128];

/// The cores that an inline program may use, in ascending order, each with what it has changed.
pub(super) type InlineCores = ArrayVec<(u32, UndoLog), CORES_MAX>;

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

/// Why a command has not begun inline. It has had no effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Obstacle {
    /// It has to be decoded again in a later turn.
    Waits,
    /// It has to be planned as a transaction, or executed by the node.
    NotInline,
}

/// Lets a command go on inline if `condition` holds.
pub(super) fn require(condition: bool) -> Result<(), Obstacle> {
    if condition { Ok(()) } else { Err(Obstacle::NotInline) }
}

/// Decides whether commands wait for a core's transactions to end.
#[derive(Debug, Default)]
pub(crate) struct Patience {
    /// The lowest load since commands have begun to wait, and when the core has reached it.
    lowest: Option<(usize, Instant)>,
    /// When commands may wait again, if the core has not been free since they gave up.
    retry_at: Option<Instant>,
}

impl Patience {
    /// Whether waiting for the core is worthwhile, now that its transactions make up this `load`.
    fn lasts(&mut self, load: usize, now: Instant) -> bool {
        let longest = Duration::from_millis(PERIOD_MILLIS[1]);
        if self.retry_at.is_some_and(|at| now < at && at.since(now) <= longest) {
            return false;
        }
        self.lowest.take_if(|(lowest, _)| load < *lowest);
        let (_, since) = *self.lowest.get_or_insert((load, now));
        if now.distance(since) > PATIENCE {
            self.give_up(now);
        }
        self.lowest.is_some()
    }

    fn give_up(&mut self, now: Instant) {
        let period = PERIOD_MILLIS[usize::from(self.retry_at.is_some())];
        self.retry_at = Some(Instant::from_millis((now.as_millis() + 1).next_multiple_of(period)));
        self.lowest = None;
    }
}

impl<W, O: Outbox> Caller<'_, W, O> {
    /// Adds a core to those of the command, unless it is there.
    #[inline]
    pub(crate) fn add_core(&mut self, core: u32) -> Result<(), Obstacle> {
        let added = || (core, UndoLog::default());
        match self.cores.iter().position(|(other, _)| *other >= core) {
            None => require(self.cores.try_push(added()).is_ok()),
            Some(place) if self.cores[place].0 == core => Ok(()),
            Some(place) => require(self.cores.try_insert(place, added()).is_ok()),
        }
    }

    /// Checks that the command can begin on its cores now, after borrowing those and the `further` ones.
    #[inline(always)]
    pub(crate) fn gather(&mut self, further: &[u32], writes: bool) -> Result<(), Obstacle> {
        let Self { engine, outbox, cores, .. } = self;
        let mut needed = cores.iter().map(|(core, _)| *core).chain(further.iter().copied());
        let now = self.context.now;
        if !outbox.has_other_threads()
            || engine.borrow_cores(needed.clone(), true, *outbox) != Loan::Later
        {
            let mut is_free = true;
            for (core, _) in cores.iter() {
                let owner = engine.at_hand(*core, writes, *outbox).ok_or(Obstacle::NotInline)?;
                if owner.is_free_for_transaction()
                    && (!writes || owner.transactions.journal_admits())
                {
                    owner.patience = Patience::default();
                } else {
                    require(
                        self.waits.is_some()
                            && owner.patience.lasts(owner.transactions.load(), now),
                    )?;
                    is_free = false;
                }
            }
            if is_free {
                return Ok(());
            }
        }
        let waits = self.waits.filter(|waits| *waits < WAITS_MAX).ok_or(Obstacle::NotInline)?;
        require(needed.all(|core| outbox.await_core(core)))?;
        self.session.waits = waits + 1;
        Err(Obstacle::Waits)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_wait_while_a_convoy_drains_and_seldom_beside_a_long_script() {
        let mut patience = Patience::default();
        let mut lasts =
            |load: u64, millis| patience.lasts(load as usize, Instant::from_millis(millis));
        assert!((0..50).all(|millis| lasts(51 - millis, millis)));
        let waits = Vec::from_iter((50..300).filter(|millis| lasts(1, *millis)));
        assert_eq!(waits, [50, 64, 128, 256].map(|it| [it, it + 1, it + 2, it + 3]).concat());
    }
}
