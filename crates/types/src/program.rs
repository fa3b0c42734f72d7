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

use crate::key::Database;
use crate::key_event::KeyEvent;
use crate::request::{Operation, Response};
use crate::time::Instant;

mod call;
mod stream_reading;

pub use call::{LockScope, ProgramCall, ProgramKind, is_staging, key_count};
pub use stream_reading::StreamReading;

/// A command on several keys, at work.
pub trait Program: Debug + Send {
    /// What it wants next. Each call does little work. None follows [`ProgramStep::Done`].
    fn next(&mut self, context: &ProgramContext) -> ProgramStep<'_>;

    /// Takes the response to the request that it has just asked for.
    fn replied(&mut self, response: &Response<'_>);

    /// Whether its requests are commands that a client wrote, whose reads count as hits and misses.
    fn counts_reads(&self) -> bool {
        false
    }

    /// Whether it has ended at a limit, given its `reply`. Its transaction is then rolled back.
    fn is_aborted(&self, reply: &Response<'_>) -> bool {
        crate::limit_errors::reports_limit(reply)
    }

    /// The only core at which [`Program::next`] may be called, if a part of its state cannot travel.
    fn home(&self) -> Option<u32> {
        None
    }
}

/// What a program may use.
#[derive(Clone, Copy, Debug)]
pub struct ProgramContext {
    /// The time.
    pub now: Instant,
    /// Bytes that the program may hold, including its reply.
    pub capacity: usize,
    /// The most that it can have by [`ProgramStep::NeedsCapacity`].
    pub capacity_max: usize,
    /// Maximum reply size.
    pub reply_bytes_max: usize,
    /// The TTL of values that are stored without one.
    pub default_ttl: Option<Duration>,
    /// By which keys are spread over cores: requests for one core are cheaper in a row.
    pub hash_seed: u64,
    /// The number of those.
    pub core_count: u32,
}

/// What must be known of a program before it runs.
#[derive(Clone, Copy, Debug, Default)]
pub struct ProgramNeeds {
    /// The keys that it may ask for.
    pub reach: LockScope,
    /// Whether it may change any.
    pub writes: bool,
    /// Bytes that it holds until it runs.
    pub own_bytes: usize,
    /// The capacity that the program needs at its start.
    pub capacity_min: usize,
    /// The maximum size of the reply, as a multiple of the size of the keys' values.
    pub reply_times: usize,
    /// The same of what it holds while it runs.
    pub work_times: usize,
    /// The upper bound of that working memory; `None` for the size of one value.
    pub work_bytes_max: Option<usize>,
    /// Which of its keys gets elements of the others, and how many times as long they may be there.
    pub target: Option<(usize, usize)>,
}

/// What a program wants.
#[derive(Clone, Copy, Debug)]
pub enum ProgramStep<'p> {
    /// The response to a request.
    Ask(Ask<'p>),
    /// To go on: it has computed for as long as this many requests take.
    Worked(u32),
    /// This much capacity. The program has changed nothing and starts again; other requests may use
    /// its keys meanwhile.
    NeedsCapacity(usize),
    /// Nothing more: this is the command's response.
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
    /// What clients hear of the change.
    pub reported: EventOverride,
    /// Whether statistics count a write as one change with the previous write.
    pub completes_change: bool,
}

/// What a change is called in keyspace notifications.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum EventOverride {
    /// As if a client had asked for it.
    #[default]
    AsUsual,
    /// By this name.
    As(KeyEvent),
    /// Nothing: another request stands for it.
    Not,
}
