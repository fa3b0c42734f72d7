//! Puts the requests that cores send each other into one order, which every shard follows.
//!
//! What a core has collected for a shard in one turn takes a *ticket* of that shard, and a shard
//! serves its tickets in order. A core takes its tickets for all shards in one step, so any two turns
//! have the same order on every shard that they share. Shards then work in parallel, and the result
//! is that of one turn after the other, as in Calvin (Thomson et al., SIGMOD 2012).
//!
//! ```text
//! core 0:  SET a, SET b          shard of a:  ticket 7: SET a     ticket 8: GET a
//! core 1:  GET b, GET a          shard of b:  ticket 3: SET b     ticket 4: GET b
//! ```
//!
//! A request of Redis' protocol executes at once, without a ticket, only if its connection has
//! nothing in flight and its shard has served every ticket. Otherwise it takes the mesh, also to its
//! own core. Requests of other protocols wait only for the tickets of pipelines and of commands on
//! several keys. A transaction on several cores has its place in the same order: see
//! `transaction::claims`. For reads that return unexecuted, see [`ringlane_protocol::pipeline`].
//!
//! Rejected alternative: sending a request only when the connection's earlier ones are on the same
//! core. A pipeline would need a round trip for nearly every request.

use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex};

use crate::Engine;
use crate::message_order::{CoreMessageOrder, MessageOrder};
use awaited_keys::AwaitedKeys;

pub(crate) mod awaited_keys;

/// Issues the tickets of a node's shards.
#[derive(Clone, Debug)]
pub struct Sequencer {
    issued: Arc<[Issued]>,
    /// Held while a core takes tickets that must have the same order on all shards.
    issuing: Arc<Mutex<()>>,
    awaited: Arc<AwaitedKeys>,
    messages: Arc<MessageOrder>,
}

/// The tickets of one shard. Each shard's counters have a cache line of their own.
#[derive(Debug, Default)]
#[repr(align(64))]
struct Issued {
    count: AtomicU64,
    /// The value of `count` after the last ticket whose requests are ordered among each other.
    ordered: AtomicU64,
}

impl Sequencer {
    /// The sequencer of a node with this many cores.
    pub fn new(core_count: usize) -> Self {
        let issued = (0..core_count).map(|_| Issued::default()).collect();
        let messages = Arc::new(MessageOrder::new(core_count));
        Self { issued, issuing: Arc::default(), awaited: Arc::new(AwaitedKeys::new()), messages }
    }

    /// Passes a ticket of each of the `cores` to `take`. No shard may learn of its ticket before this
    /// returns. Unless the requests `are_ordered` among each other, no lock is needed.
    pub fn issue(
        &self,
        cores: impl Iterator<Item = usize>,
        are_ordered: bool,
        mut take: impl FnMut(usize, u64),
    ) {
        let _issuing = are_ordered.then(|| self.issuing.lock().expect("issuing does not panic"));
        for core in cores {
            let Issued { count, ordered } = &self.issued[core];
            let ticket = count.fetch_add(1, SeqCst);
            if are_ordered {
                ordered.store(ticket + 1, SeqCst);
            }
            take(core, ticket);
        }
    }

    /// Gives a batch on these engines one place in the order, after the tickets so far. The later ones do not
    /// exist for the engines until [`Engine::end_batch`]. The batch's requests must have arrived before this call.
    pub fn begin_batch<'e>(&self, engines: impl Iterator<Item = &'e mut Engine>) {
        let _issuing = self.issuing.lock().expect("issuing does not panic");
        for tickets in engines.map(|engine| &mut engine.transactions.tickets) {
            tickets.horizon = self.issued[tickets.core].count.load(SeqCst);
        }
    }
}

/// How far a shard has come with its tickets.
#[derive(Debug)]
pub(crate) struct Tickets {
    /// Absent in a cluster, whose coordinators order the requests for each key.
    sequencer: Option<Sequencer>,
    core: usize,
    served: u64,
    /// Whether some requests of the next ticket have been served.
    is_amid: bool,
    /// The number of tickets that precede the running batch; the maximum without one.
    horizon: u64,
}

impl Tickets {
    pub(crate) fn new(core: u32) -> Self {
        Self { sequencer: None, core: core as usize, served: 0, is_amid: false, horizon: u64::MAX }
    }

    /// Whether the shard follows the order of its node.
    #[inline]
    pub(crate) fn are_followed(&self) -> bool {
        self.sequencer.is_some()
    }

    /// The number of tickets that the shard has issued.
    #[inline]
    pub(crate) fn issued(&self) -> u64 {
        let issued = self.sequencer.as_ref().map(|it| it.issued[self.core].count.load(SeqCst));
        issued.unwrap_or(0).min(self.horizon)
    }

    /// Whether the shard has served its first `count` tickets.
    #[inline]
    pub(crate) fn has_served(&self, count: u64) -> bool {
        self.served >= count
    }

    /// Whether the shard has yet to serve a ticket, whose other requests a client may have seen.
    #[inline]
    pub(crate) fn are_pending(&self) -> bool {
        !self.has_served(self.issued())
    }

    /// Like `are_pending`, for the tickets whose requests are ordered among each other.
    #[inline]
    pub(crate) fn are_ordered_pending(&self) -> bool {
        let ordered = self.sequencer.as_ref().map(|it| it.issued[self.core].ordered.load(SeqCst));
        !self.has_served(ordered.unwrap_or(0).min(self.horizon))
    }

    /// Whether the shard may be between two requests of a command on several keys.
    pub(crate) fn is_amid_group(&self) -> bool {
        self.is_amid && self.are_ordered_pending()
    }

    /// The keys on which the clients of a standalone node are blocked.
    #[inline]
    pub(crate) fn shared_awaited(&self) -> Option<&AwaitedKeys> {
        self.sequencer.as_ref().map(|it| &*it.awaited)
    }
}

impl Engine {
    /// Makes a standalone node's shard follow the order of `sequencer`.
    pub fn share_sequencer(&mut self, sequencer: Sequencer) {
        self.router.message_order = CoreMessageOrder::new(&sequencer.messages, self.router.core());
        self.transactions.tickets.sequencer = Some(sequencer);
    }

    /// Records that [`Engine::serve`] has been given all requests of the first `count` tickets, and
    /// some of the next one if it `is_amid` that.
    #[inline]
    pub fn record_served_tickets(&mut self, count: u64, is_amid: bool) {
        let tickets = &mut self.transactions.tickets;
        (tickets.served, tickets.is_amid) = (count, is_amid);
    }

    /// Whether the next ticket has to wait for the end of a [batch](Sequencer::begin_batch).
    #[inline]
    pub fn is_due_for_batch(&self) -> bool {
        self.transactions.tickets.has_served(self.transactions.tickets.horizon)
    }

    /// Lets the shard go on with the tickets that follow a batch.
    pub fn end_batch(&mut self) {
        self.transactions.tickets.horizon = u64::MAX;
    }

    /// Whether a request may have to wait for a lock, or for requests that have a ticket.
    #[inline]
    pub fn is_contended(&self) -> bool {
        self.has_locks() || self.transactions.tickets.are_pending()
    }
}
