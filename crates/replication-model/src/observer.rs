//! What clients have learnt. The protocol never reads this; the invariants do.

use crate::streams::{Log, Stream, WRITES_MAX, WriteId};

/// The knowledge of all clients together.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Observer {
    /// Every write that was acknowledged or read. A reply is sent as early as the rules allow.
    pub(crate) revealed: Log,
    /// The highest term that has served clients.
    pub(crate) served_term: u8,
    /// Two replies have shown different writes at one place of a stream.
    pub(crate) has_diverged: bool,
    /// A read has missed a write that was revealed before the read began.
    pub(crate) has_stale_read: bool,
    /// For each transaction, the first core's stream as the transaction read it.
    inputs: [Option<Stream>; WRITES_MAX],
}

impl Observer {
    /// Records that clients have seen `log` in this term.
    pub(crate) fn reveal(&mut self, log: Log, term: u8) {
        let merged = self.revealed.merged(log);
        self.has_diverged |= !log.is_prefix_of(merged) || !self.revealed.is_prefix_of(merged);
        (self.revealed, self.served_term) = (merged, self.served_term.max(term));
    }

    pub(crate) fn record_transaction(&mut self, id: WriteId, input: Stream) {
        self.inputs[usize::from(id) - 1] = Some(input);
    }

    /// Whether each transaction in `log` has both its input and its write on the second core.
    pub(crate) fn is_whole(&self, Log([first, second]): Log) -> bool {
        (1..).zip(self.inputs).all(|(id, input)| match input {
            Some(input) if second.contains(id) => input.is_prefix_of(first),
            Some(_) => !first.contains(id),
            None => true,
        })
    }
}
