//! Keeps the writes of a pipeline in order after a crash.
//!
//! Each core logs its writes when it executes them, so a pipeline's later write can reach the
//! write-ahead log before an earlier one. A connection with several writes in flight therefore counts
//! as a partly logged transaction until all have returned: replay never ends among them. A warm
//! restart discards the memory of a process that died meanwhile.

use std::collections::hash_map::Entry;
use std::collections::{HashMap, HashSet};

use ringlane_coordinator::ClientRef;
use ringlane_types::hash::HashSecret;

/// The writes that a core's connections have sent through the mesh. A write stays here until its
/// response arrives, even if its connection closes.
#[derive(Debug)]
pub(crate) struct PipelinedWrites {
    in_flight: HashSet<ClientRef, ahash::RandomState>,
    by_connection: HashMap<ClientRef, Writes, ahash::RandomState>,
    /// The connections whose writes have overlapped.
    open: i32,
}

#[derive(Debug, Default)]
struct Writes {
    in_flight: u32,
    have_overlapped: bool,
}

impl PipelinedWrites {
    pub(crate) fn new(secret: &HashSecret) -> Self {
        Self {
            in_flight: HashSet::with_hasher(secret.table_hasher()),
            by_connection: HashMap::with_hasher(secret.table_hasher()),
            open: 0,
        }
    }

    /// The number of connections that count as a partly logged transaction.
    pub(crate) fn open(&self) -> i32 {
        self.open
    }

    /// Records a write before it leaves the core.
    pub(crate) fn record_sent(&mut self, request: ClientRef) {
        assert!(self.in_flight.insert(request), "a request is sent again only after its response");
        let writes = self.by_connection.entry(ClientRef { sequence: 0, ..request }).or_default();
        writes.in_flight += 1;
        if writes.in_flight > 1 && !std::mem::replace(&mut writes.have_overlapped, true) {
            self.open += 1;
        }
    }

    /// Records the response to any request.
    pub(crate) fn record_response(&mut self, request: ClientRef) {
        if self.in_flight.remove(&request)
            && let Entry::Occupied(mut writes) =
                self.by_connection.entry(ClientRef { sequence: 0, ..request })
        {
            writes.get_mut().in_flight -= 1;
            if writes.get().in_flight == 0 {
                self.open -= i32::from(writes.remove().have_overlapped);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_connection_is_open_from_its_second_write_until_all_have_returned() {
        let mut writes = PipelinedWrites::new(&HashSecret::of_seed(1));
        let request =
            |connection, sequence| ClientRef { connection, sequence, ..Default::default() };
        writes.record_sent(request(1, 0));
        writes.record_sent(request(2, 0));
        assert_eq!(writes.open(), 0);
        writes.record_sent(request(1, 2));
        for (sequence, open) in [(1, 1), (2, 1), (0, 0)] {
            writes.record_response(request(1, sequence));
            assert_eq!(writes.open(), open, "after response {sequence}");
        }
    }
}
