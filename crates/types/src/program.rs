//! Programs: multi-key commands implemented as state machines that issue one single-key request at
//! a time.
//!
//! A program has exclusive use of its keys while it runs. A program changes nothing directly, so
//! the write-ahead log, notifications, tracking and replication see only its requests. It knows
//! nothing of cores or nodes: the executor's keyspace routes each request to the key's owner.
//!
//! ```text
//! LMOVE a b LEFT RIGHT    LINDEX a 0  ->  "x"    RPUSH b x  ->  1    LPOP a  ->  "x"    done: "x"
//! ```

use std::fmt::Debug;
use std::time::Duration;

use crate::channel::Publication;
use crate::hash::core_of;
use crate::key::{Database, Databases, Key};
use crate::key_event::KeyEvent;
use crate::request::{Operation, Response};
use crate::time::Instant;

mod call;
mod references;
mod stream_reading;
mod visit;

pub use call::{LockScope, ProgramCall, ProgramKind, is_staging, key_count};
pub use references::References;
pub use stream_reading::StreamReading;
pub use visit::{CoreView, StandaloneCore, Visit, VisitPurpose};

/// A running multi-key command.
pub trait Program: Debug + Send {
    /// Returns the next step, doing little work per call. Not called after [`ProgramStep::Done`].
    fn next(&mut self, context: &ProgramContext) -> ProgramStep<'_>;

    /// Receives the response to the program's last request.
    fn replied(&mut self, response: &Response<'_>);

    /// Receives the core that [`ProgramStep::Visit`] has asked for. Returns the cost in requests.
    fn visit(&mut self, _core: &mut dyn CoreView) -> u32 {
        unreachable!("the program visits no core")
    }

    /// Whether its requests are commands that a client wrote, whose reads count as hits and misses.
    fn counts_reads(&self) -> bool {
        false
    }

    /// Whether its present command only moves data, and so may run on a full node.
    fn only_moves(&self) -> bool {
        false
    }

    /// Whether `reply` means that the program hit a limit. Its transaction is then rolled back.
    fn is_aborted(&self, reply: &Response<'_>) -> bool {
        crate::limit_errors::reports_limit(reply)
    }

    /// Takes the messages that a finished program has published on a standalone node.
    fn take_publications(&mut self) -> Vec<Publication> {
        Vec::new()
    }

    /// The only core at which [`Program::next`] may be called, if a part of its state cannot travel.
    fn home(&self) -> Option<u32> {
        None
    }
}

/// What a program may use.
#[derive(Clone, Copy, Debug)]
pub struct ProgramContext {
    /// The time at which the program's commands execute. It stands still in a transaction.
    pub now: Instant,
    /// The time of the core, by which the program's running time is measured.
    pub present: Instant,
    /// Bytes that the program may hold, including its reply.
    pub capacity: usize,
    /// The maximum capacity that [`ProgramStep::NeedsCapacity`] can obtain.
    pub capacity_max: usize,
    /// Maximum reply size.
    pub reply_bytes_max: usize,
    /// The TTL of values that are stored without one.
    pub default_ttl: Option<Duration>,
    /// The seed that maps keys to cores. Consecutive requests for one core are cheaper.
    pub hash_seed: u64,
    /// The [secret seed](crate::hash::HashSecret::member_seed) of this node's collections.
    pub member_seed: u64,
    /// The number of cores.
    pub core_count: u32,
    /// The databases that are kept whole on one core; `None` in a cluster.
    pub pinned: Option<Databases>,
    /// Whether the keys are those of one hash tag, at the leader of their group in a sharded store.
    pub is_in_group: bool,
    /// Whether subscribers get keyspace notifications in the order of the program's requests.
    pub orders_events: bool,
}

impl ProgramContext {
    /// Whether two keys are in one shard of a standalone node.
    pub fn share_shard(&self, one: Key<'_>, other: Key<'_>) -> bool {
        self.pinned.is_some_and(|pinned| {
            let core =
                |key: Key<'_>| core_of(key.placed_as(pinned), self.hash_seed, self.core_count);
            core(one) == core(other)
        })
    }
}

/// What must be known of a program before it runs.
#[derive(Clone, Copy, Debug, Default)]
pub struct ProgramNeeds {
    /// The keys that the program may access.
    pub reach: LockScope,
    /// Whether the program may change any key.
    pub writes: bool,
    /// Bytes that the program holds until it runs.
    pub own_bytes: usize,
    /// The capacity that the program needs at its start.
    pub capacity_min: usize,
    /// The maximum size of the reply, as a multiple of the size of the keys' values.
    pub reply_times: usize,
    /// The maximum working memory, as a multiple of the size of the keys' values.
    pub work_times: usize,
    /// The upper bound of that working memory; `None` for the size of one value.
    pub work_bytes_max: Option<usize>,
    /// The index of the key that receives the other keys' elements, and their growth factor.
    pub target: Option<(usize, usize)>,
}

/// The next step of a program.
#[derive(Clone, Copy, Debug)]
pub enum ProgramStep<'p> {
    /// The program needs the response to this request.
    Ask(Ask<'p>),
    /// The program needs a call of [`Program::visit`].
    Visit(Visit),
    /// The program has done work worth this many requests, and can continue.
    Worked(u32),
    /// The program needs this much capacity. It has changed nothing and starts again; other
    /// requests may use its keys meanwhile.
    NeedsCapacity(usize),
    /// The program has finished with this response.
    Done(Response<'p>),
}

/// A request of a program.
#[derive(Clone, Copy, Debug)]
pub struct Ask<'p> {
    /// The key. A request for a key outside the program's [`LockScope`] gets an error.
    pub key: &'p [u8],
    /// Its database, if that is not the one in which the program began.
    pub database: Option<Database>,
    /// What to do with it.
    pub operation: Operation<'p>,
    /// The keyspace notification for the change.
    pub reported: EventOverride,
    /// Whether statistics count a write as one change with the previous write.
    pub completes_change: bool,
}

/// What a change is called in keyspace notifications.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum EventOverride {
    /// The same event as for a client's request.
    #[default]
    AsUsual,
    /// The given event.
    As(KeyEvent),
    /// The given event, for a key that the command has deleted only to replace it, so that it is not new.
    Replacing(KeyEvent),
    /// Only the given event, whether or not the request changes its key.
    Only(KeyEvent),
    /// No event: another request reports the change.
    Not,
}
