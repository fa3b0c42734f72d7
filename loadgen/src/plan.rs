//! The parameters of one phase of a load test, such as which requests are sent and whether the loop
//! is open or closed. All load threads use the same parameters.

use std::sync::Arc;
use std::time::Duration;

use crate::schedule::Arrival;
use crate::source::Job;
use crate::wire::Protocol;
use ringlane_client::address::Address;
use ringlane_client::discovery::Directory;
use ringlane_client::login::Login;

/// How requests are paced.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum LoadMode {
    /// Closed loop: the next request is sent when a reply has arrived.
    Closed,
    /// At a rate, in requests per second over all threads.
    Open {
        /// Requests per second, above 0.
        rate: f64,
        /// Distribution of send times.
        arrival: Arrival,
    },
}

/// When a closed-loop connection sends again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Refill {
    /// When its whole pipeline has completed, as batching clients do.
    Batch,
    /// As soon as its pipeline has capacity.
    Sliding,
}

/// The plan of one phase.
#[derive(Clone, Debug)]
pub(crate) struct Plan {
    /// The job.
    pub job: Job,
    /// The load mode.
    pub pace: LoadMode,
    /// The server, or the first of several nodes.
    pub address: Address,
    /// Which endpoint serves each key.
    pub directory: Arc<Directory>,
    /// The protocol.
    pub protocol: Protocol,
    /// As whom every connection logs in, if at all.
    pub login: Option<Login>,
    /// How connections are encrypted, if they are.
    pub tls: Option<crate::tls::Connector>,
    /// Total connections of all threads.
    pub connections: usize,
    /// Maximum outstanding requests per connection.
    pub pipeline: usize,
    /// When a closed-loop connection sends again.
    pub refill: Refill,
    /// Load before anything is recorded.
    pub warmup: Duration,
    /// How long to record; `None` until the job is done.
    pub window: Option<Duration>,
    /// A request without a reply for this long is abandoned, together with its connection.
    pub timeout: Duration,
    /// Requests after which a connection is reopened; 0 means never.
    pub churn: u64,
    /// Poll instead of sleeping.
    pub spin: bool,
    /// CPUs, one for each thread.
    pub cpus: Vec<usize>,
    /// The processes whose total CPU time is measured.
    pub server_pids: Vec<u32>,
}
