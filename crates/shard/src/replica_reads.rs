//! Reads on a follower of the replicated log, which must leave each key as the leader has logged it.

use crate::Shard;
use crate::loading::as_miss;
use ringlane_types::request::{Marks, Operation, Request, Response};
use ringlane_types::time::Instant;

impl Shard {
    /// Sets whether the keys follow a leader's log.
    pub fn set_replica(&mut self, is_replica: bool) {
        self.is_replica = is_replica;
        self.has_work |= is_replica;
    }

    /// Executes a read without taking a lease. It misses an expired key but does not remove it, because
    /// a later entry may extend the TTL.
    pub(super) fn read_replica(&mut self, request: &Request<'_>, now: Instant) -> Response<'_> {
        let found = self.items.find_any(request.key, request.hash);
        let has_expired = found.is_some_and(|(_, head)| self.items.deadline_of(&head).is_past(now));
        let request = &if has_expired { as_miss(request) } else { *request };
        match &request.operation {
            Operation::Get(get) => {
                let mut response = self.get(request, &get.without_lease(), now);
                if let Response::Hit(hit) = &mut response {
                    hit.marks = hit.marks.with(Marks::UNCONFIRMED, get.is_unconfirmed);
                }
                response
            }
            Operation::Call(call) => self.call(request, call, now),
            _ => unreachable!("no other operation only reads"),
        }
    }
}
