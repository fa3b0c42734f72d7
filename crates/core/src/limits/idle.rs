//! Closes connections that have been idle for longer than `--idle-timeout`.

use std::time::Duration;

use crate::context::CoreContext;
use crate::monitors::monitor_connection;

/// Closes the connections that have sent nothing, or read none of their replies, for `timeout`.
/// One whose command waits for a leader is not idle.
pub(crate) fn close_idle(cx: &mut CoreContext<'_>, timeout: Duration) {
    for index in 0..cx.clients.table().slots() {
        if let Some(connection) = cx.clients.get_mut(index)
            && !connection.is_aborted()
            && connection.is_silent(timeout, cx.now)
        {
            if !connection.pending.is_empty() && cx.engine.tunnels().is_waiting(index) {
                continue;
            }
            cx.clients.abort(index);
            cx.clients.counters.idle_kicks += 1;
            monitor_connection(cx.engine, cx.clients, index, Some("idle_timeout"));
        }
    }
}
