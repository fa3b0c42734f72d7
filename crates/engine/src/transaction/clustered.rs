//! Transactions of a cluster: short ones on keys of which one core has the only copy.
//!
//! Whoever else wants such a key asks that core, and a short transaction is one slice of its work, so nobody finds
//! it half done. That the core has the only copy is looked up in the same slice: keys may have moved since the
//! client began. Refused: locks on other nodes, which may die with them, and keys with several copies, whose
//! records are agreed upon one by one.

use super::{Transaction, decoded};
use crate::Engine;

impl Engine {
    /// Whether a transaction that begins here can be performed here, as all can without a cluster.
    pub(super) fn may_perform(&self, transaction: &Transaction) -> bool {
        let has_only_copy = |message| {
            let request = decoded(message, &self.transactions.databases);
            self.point(request.key).is_some_and(|point| self.is_sole_replica(&point))
        };
        let mut messages = transaction.parts[transaction.due].requests.iter();
        self.cluster_part.is_none() || transaction.is_short() && messages.all(has_only_copy)
    }
}
