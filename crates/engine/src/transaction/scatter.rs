//! Executes a read of several cores' keys, such as MGET, on all those cores at once.
//!
//! The read is *scattered* as one transaction for each core, so it takes one round trip and holds no
//! lock meanwhile. It may see only a part of a write that spans cores. The node therefore counts such
//! writes, and a read during which the count has changed is repeated as an ordinary transaction. A
//! write is counted once it has all its locks and before it changes anything, so a read that begins
//! later waits for it on every core.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};

use super::{Phase, Transaction, Verdict, place_of};

/// The number of atomic writes on several cores that a node has begun.
#[derive(Clone, Debug, Default)]
pub struct SpanningWrites(Arc<Count>);

#[derive(Debug, Default)]
#[repr(align(128))]
struct Count(AtomicU64);

impl SpanningWrites {
    pub(crate) fn record(&self) {
        self.0.0.fetch_add(1, SeqCst);
    }

    pub(super) fn count(&self) -> u64 {
        self.0.0.load(SeqCst)
    }
}

/// A read whose parts are in flight.
#[derive(Debug)]
pub(super) struct Scattered {
    pub(super) whole: Box<Transaction>,
    /// The number of parts that have not returned.
    pub(super) away: usize,
    /// The count of [`SpanningWrites`] before the first part left.
    pub(super) writes: u64,
}

impl Transaction {
    /// Whether the transaction may change keys of several cores.
    pub(super) fn is_spanning_write(&self) -> bool {
        self.parts.len() > 1
            && (self.parts.iter().any(|part| part.writes)
                || self.has_all_keys()
                || self.plan.as_ref().is_some_and(|plan| !plan.only_reads()))
    }
}

impl Scattered {
    /// Passes each part of the started transaction `whole` to `send`, with its core.
    pub(super) fn new(
        mut whole: Box<Transaction>,
        writes: &SpanningWrites,
        mut send: impl FnMut(u32, Box<Transaction>),
    ) -> Self {
        let writes = writes.count();
        for part in &mut whole.parts {
            let (mut piece, core) = (Box::new(Transaction::new(whole.client)), part.core);
            piece.parts.push(std::mem::take(part));
            piece.capacity_max = whole.capacity_max;
            piece.start(whole.granted);
            part.core = core;
            send(core, piece);
        }
        whole.enter(Phase::Done);
        Self { away: whole.parts.len(), whole, writes }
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
