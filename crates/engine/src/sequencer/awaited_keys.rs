//! Lets a blocked client take its element before a command that could delete or miss it.
//!
//! A shard puts off a command on a collection while its key is promised to a blocked client. It
//! cannot do that with DEL, EXISTS or EXPIRE, because later commands of their pipeline may have
//! executed. So the client's core runs such a command as a transaction, which can wait, whenever
//! clients may be blocked on its key. So it does with a push, whose reply waits for the hand-over.

use std::sync::atomic::{AtomicU32, Ordering::SeqCst};

use crate::{Engine, ParsedRequest};
use ringlane_protocol::ReplyForm;
use ringlane_types::call::KeyCommand;
use ringlane_types::hash::KeyHash;
use ringlane_types::key::Key;
use ringlane_types::request::{Operation, Request};

/// Keys that share a slot with an awaited key are only slower.
const SLOTS: usize = 1 << 14;

/// Counts the clients of a node that are blocked, by the hash of the key.
#[derive(Debug)]
pub(crate) struct AwaitedKeys {
    total: AtomicU32,
    slots: Box<[AtomicU32]>,
}

impl AwaitedKeys {
    pub(crate) fn new() -> Self {
        Self { total: AtomicU32::new(0), slots: (0..SLOTS).map(|_| AtomicU32::new(0)).collect() }
    }

    /// The slot is the same in all databases, because they can be swapped during a wait.
    fn slot(&self, hash: KeyHash) -> &AtomicU32 {
        &self.slots[hash.in_database(hash.database()).to_bits() as usize % SLOTS]
    }

    #[inline]
    pub(crate) fn are_none(&self) -> bool {
        self.total.load(SeqCst) == 0
    }

    /// Whether a client may be blocked on the key with this hash.
    pub(crate) fn may_contain(&self, hash: KeyHash) -> bool {
        self.slot(hash).load(SeqCst) > 0
    }

    /// Whether a request must run as a transaction, in order to wait for a blocked client.
    pub(crate) fn could_be_passed_by(&self, asked: &ParsedRequest<'_>) -> bool {
        use KeyCommand::{Expire, Object, Persist, ZRem};
        let concerns_elements = match asked.request.operation {
            Operation::Delete(_) | Operation::Store(_) | Operation::Arithmetic(_) => true,
            Operation::Get(get) => get.omits_value,
            Operation::Call(call) => {
                asked.request.operation.may_change() && call.function.may_grow()
                    || matches!(call.function, Expire | Persist | Object | ZRem)
            }
        };
        concerns_elements
            && matches!(asked.reply_context.form, ReplyForm::Resp(_))
            && self.may_contain(asked.request.hash)
    }
}

/// Whether two requests add to one key in the same way. Only the last of such a series waits for the
/// hand-over, or a pipeline of pushes would advance by one job for each woken client.
pub(crate) fn is_same_push(request: &Request<'_>, next: &Request<'_>) -> bool {
    matches!((request.operation, next.operation), (Operation::Call(one), Operation::Call(other))
        if one.function == other.function && one.is_short_write() && other.is_short_write() && one.function.may_grow())
        && request.hash == next.hash
}

impl Engine {
    /// Records that a client of this core begins or ceases to wait for the elements of a key.
    pub fn record_blocked(&self, key: Key<'_>, is_blocked: bool) {
        let Some(awaited) = self.transactions.tickets.shared_awaited() else { return };
        for count in [awaited.slot(self.router.hash(key)), &awaited.total] {
            let former =
                if is_blocked { count.fetch_add(1, SeqCst) } else { count.fetch_sub(1, SeqCst) };
            assert!(is_blocked || former > 0, "a wait ends after it has begun");
        }
    }

    /// The node's awaited keys, if there are any.
    #[inline]
    pub(crate) fn awaited_keys(&self) -> Option<&AwaitedKeys> {
        self.transactions.tickets.shared_awaited().filter(|it| !it.are_none())
    }
}
