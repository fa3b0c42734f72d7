//! Records stalls, the periods in which a core served no client, and keeps the latest by cause,
//! like Redis' latency monitor.

use std::collections::VecDeque;

use ringlane_types::time::Instant;

/// The minimum length of a stall: twice the longest that any work may hold a core.
pub const STALL_MICROS: u32 = 2000;
/// Samples kept per cause, one per second with a stall, as in Redis.
const SECONDS_KEPT: usize = 160;

/// What a core did for most of a stall.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StallCause {
    /// Executing requests from clients, or from other cores and nodes.
    Requests,
    /// The core's part of a node-wide command.
    NodeCommand,
    /// Transactions, and long commands on collections.
    Transactions,
    /// Coordinating replicas.
    Cluster,
    /// Expiring items, reclaiming memory, or checking all connections.
    Maintenance,
    /// Delivering messages and notifications to subscribers.
    Notifications,
    /// TLS handshakes.
    Tls,
    /// Sending replies and closing connections.
    Sending,
    /// Waiting for the write-ahead log.
    Log,
    /// The thread was off its CPU in the middle of a turn.
    Descheduled,
    /// The thread was woken late.
    LateWakeUp,
}

impl StallCause {
    /// All causes, in discriminant order.
    pub const ALL: [Self; 11] = [
        Self::Requests,
        Self::NodeCommand,
        Self::Transactions,
        Self::Cluster,
        Self::Maintenance,
        Self::Notifications,
        Self::Tls,
        Self::Sending,
        Self::Log,
        Self::Descheduled,
        Self::LateWakeUp,
    ];

    /// The cause's name in statistics, and its event name in LATENCY.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Requests => "requests",
            Self::NodeCommand => "node-command",
            Self::Transactions => "transactions",
            Self::Cluster => "cluster",
            Self::Maintenance => "maintenance",
            Self::Notifications => "notifications",
            Self::Tls => "tls",
            Self::Sending => "sending",
            Self::Log => "log",
            Self::Descheduled => "descheduled",
            Self::LateWakeUp => "late-wake-up",
        }
    }

    /// Looks up a cause by name.
    pub fn named(name: &[u8]) -> Option<Self> {
        Self::ALL.into_iter().find(|cause| cause.name().as_bytes() == name)
    }
}

/// One stall.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stall {
    /// The duration in microseconds.
    pub micros: u32,
    /// The main cause.
    pub cause: StallCause,
    /// When it ended.
    pub at: Instant,
}

/// The stalls of one cause, on all cores of a node.
#[derive(Clone, Debug, Default)]
pub struct StallSeries {
    /// The longest stall of each recent second that had any, oldest first.
    pub latest: VecDeque<Stall>,
    /// The number of stalls.
    pub count: u64,
    /// The length of the longest.
    pub max_micros: u32,
}

/// A node's stalls, by cause.
#[derive(Clone, Debug, Default)]
pub struct StallHistory([StallSeries; StallCause::ALL.len()]);

impl StallHistory {
    /// Records a stall.
    pub fn add(&mut self, stall: Stall) {
        let series = &mut self.0[stall.cause as usize];
        series.count += 1;
        series.max_micros = series.max_micros.max(stall.micros);
        // Cores report in any order.
        if let Some(last) =
            series.latest.back_mut().filter(|it| it.at.as_secs() >= stall.at.as_secs())
        {
            last.micros = last.micros.max(stall.micros);
            return;
        }
        if series.latest.len() == SECONDS_KEPT {
            series.latest.pop_front();
        }
        series.latest.push_back(stall);
    }

    /// Returns the stalls of `cause`.
    pub fn of(&self, cause: StallCause) -> &StallSeries {
        &self.0[cause as usize]
    }

    /// Clears the stalls of `cause`. Returns false if there were none.
    pub fn forget(&mut self, cause: StallCause) -> bool {
        std::mem::take(&mut self.0[cause as usize]).count > 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_longest_of_each_of_the_latest_seconds_is_kept() {
        let (mut history, cause) = (StallHistory::default(), StallCause::Tls);
        for second in 0..200u32 {
            for micros in [3000, 9000 - second, 4000] {
                history.add(Stall {
                    micros,
                    cause,
                    at: Instant::from_millis((1000 * second).into()),
                });
            }
        }
        let series = history.of(cause);
        assert_eq!((series.count, series.max_micros), (600, 9000));
        assert!(series.latest.iter().map(|it| it.micros).eq((40..200).map(|second| 9000 - second)));
        assert!(history.forget(cause) && !history.forget(cause));
    }
}
