//! Executes a read of several cores' keys, such as MGET, on all those cores at once.
//!
//! The read is *scattered* as one transaction for each core, so it takes one round trip. Their
//! [claims](super::claims) leave together, so all cores execute it at one place in the node's order.

use super::{Phase, Transaction, Verdict, place_of};
use crate::Outbox;

/// A read whose parts are in flight.
#[derive(Debug)]
pub(super) struct Scattered {
    pub(super) whole: Box<Transaction>,
    /// The number of parts that have not returned.
    pub(super) away: usize,
}

impl Scattered {
    /// Sends each part of the started transaction `whole` to its core.
    pub(super) fn new(mut whole: Box<Transaction>, outbox: &mut impl Outbox) -> Self {
        for part in &mut whole.parts {
            let (mut piece, core) = (Box::new(Transaction::new(whole.client)), part.core);
            piece.parts.push(std::mem::take(part));
            piece.capacity_max = whole.capacity_max;
            piece.start(whole.granted);
            piece.send_claims(|core, claim| outbox.claim(core, claim));
            part.core = core;
            outbox.transact(core, piece);
        }
        whole.enter(Phase::Done);
        Self { away: whole.parts.len(), whole }
    }

    /// Takes back a finished part.
    pub(super) fn gather(&mut self, mut piece: Box<Transaction>) {
        let (whole, part) = (&mut *self.whole, piece.parts.pop().expect("a piece has one part"));
        let place = place_of(&whole.parts, part.core);
        whole.parts[place] = part;
        whole.expected_bytes += piece.expected_bytes;
        match (whole.verdict, piece.verdict) {
            (Verdict::Failed, _) | (Verdict::Executed, Verdict::Executed) => {}
            (_, Verdict::Failed) => {
                (whole.verdict, whole.failure) = (Verdict::Failed, piece.failure)
            }
            _ => whole.verdict = Verdict::NeedsCapacity(whole.expected_bytes),
        }
        self.away -= 1;
    }
}
