//! Lends the engines of a thread's other cores, its own and borrowed ones, to the core that is running.

use super::borrowing::Borrower;
use super::member::Member;
use crate::outbound::Neighbours;
use ringlane_engine::{Engine, Loan};
use ringlane_io::CoreSet;
use ringlane_shard::Shard;
use ringlane_types::time::Instant;

// The cores of a thread later move to different threads. What one of them borrows from the others
// must therefore be `Send`, so that it cannot share an `Rc` with the borrower.
const _: () = {
    const fn assert_send<T: Send>() {}
    assert_send::<Engine>();
};

/// The members of a thread, apart from one.
pub(super) struct OtherMembers<'g> {
    /// The members below the missing one, and those above it.
    pub(super) below: &'g mut [Option<Member>],
    pub(super) above: &'g mut [Option<Member>],
    /// The cores that have begun this turn.
    pub(super) running: &'g mut CoreSet,
    /// Set when an engine is lent for a write.
    pub(super) has_shared_writes: &'g mut bool,
    pub(super) borrower: &'g mut Borrower,
    pub(super) now: Instant,
    pub(super) micros: u32,
}

impl Neighbours for OtherMembers<'_> {
    fn shard(&self, core: u32) -> Option<&Shard> {
        let member = match (core as usize).checked_sub(self.below.len() + 1) {
            Some(place) => &self.above[place],
            None => self.below.get(core as usize)?,
        };
        match member {
            Some(member) => Some(member.core.engine().shard()),
            None => self.borrower.shard(core as usize),
        }
    }

    fn engine(&mut self, core: u32, writes: bool) -> Option<&mut Engine> {
        let member = match (core as usize).checked_sub(self.below.len() + 1) {
            Some(place) => &mut self.above[place],
            None => self.below.get_mut(core as usize)?,
        };
        let Some(Member { core: neighbour, .. }) = member else {
            let engine = self.borrower.engine(core as usize, writes)?;
            *self.has_shared_writes |= writes;
            return Some(engine);
        };
        *self.has_shared_writes |= writes;
        // A read needs no turn of its core, unless the clock was set back since the last one.
        if (writes || self.now < neighbour.now()) && self.running.insert(core as usize) {
            neighbour.begin_turn(self.now, self.micros);
        }
        Some(neighbour.engine_mut())
    }

    fn borrow(&mut self, core: u32, is_urgent: bool) -> Loan {
        match self.shard(core) {
            Some(_) => Loan::AtHand,
            None => self.borrower.try_borrow(core as usize, is_urgent, self.now),
        }
    }

    fn is_borrowed(&self, core: u32) -> bool {
        self.borrower.shard(core as usize).is_some()
    }

    fn await_core(&mut self, core: u32) {
        self.borrower.want(core as usize);
    }
}
