//! `stats cores`: statistics per core. A Ringlane extension; memcached has no such topic.

use super::{Emit, Snapshot};

/// Renders every core. Requests are those of the core's own connections; a request forwarded to
/// another core counts there as served.
pub(super) fn render(snapshot: &Snapshot<'_>, emit: Emit<'_>) {
    for (number, core) in snapshot.cores.iter().enumerate() {
        let mut stat = |name: &str, value: u128| {
            emit(format_args!("core:{number}:{name}"), format_args!("{value}"));
        };
        let requests = core.local_requests + core.forwarded_requests;
        stat("cpu", snapshot.config.cpus.get(number).map_or(0, |&cpu| cpu as u128));
        stat("items", core.gauges.items.into());
        stat("bytes", core.gauges.item_bytes.into());
        stat("index_bytes", core.gauges.index_bytes.into());
        stat("used_bytes", core.gauges.used_bytes().into());
        stat("pages", core.gauges.pages_used.into());
        stat("free_pages", core.gauges.pages_free.into());
        stat("touched_bytes", core.gauges.touched_bytes.into());
        stat("evictions", core.counters.evictions.into());
        stat("chain_evictions", core.counters.chain_evictions.into());
        stat("connections", core.curr_connections.into());
        stat("connection_bytes", core.connection_bytes.into());
        stat("connection_bytes_peak", core.connection_bytes_peak.into());
        stat("stalled_kicks", core.connections.stalled_kicks.into());
        stat("uploads_refused", core.connections.uploads_refused.into());
        stat("strangers_closed", core.connections.strangers_closed.into());
        stat("quota_refusals", core.connections.quota_refusals.into());
        stat("quota_waits", core.connections.quota_waits.into());
        stat("requests", requests.into());
        stat("forwarded", core.forwarded_requests.into());
        stat("served", core.served_requests.into());
        stat("thread", core.thread.into());
        stat("busy_us", core.busy.as_micros());
        stat("idle_us", core.idle.as_micros());
        stat("longest_turn_us", core.longest_turn.as_micros());
        stat("stale_completions", core.stale_completions.into());
    }
}
