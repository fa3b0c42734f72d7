//! The Prometheus metric types: counter and gauge.

/// How a statistic changes over time.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    /// Only increases, except when statistics are reset. Its name ends in `_total`.
    Counter,
    /// Goes up and down.
    Gauge,
}
