//! Reports the node's state to systemd, as `sd_notify` does: ready, alive and stopping.
//!
//! The node is ready once it has loaded its data. It does not wait for its cluster, whose other
//! nodes may be started after it. The watchdog is notified only after every core has replied to a
//! query, so systemd restarts a node in which one core hangs.

use std::env;
use std::rc::Rc;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use futures_lite::future::or;
use socket2::{Domain, SockAddr, Socket, Type};

use super::control_mesh::{ControlMesh, StatsRequest};
use super::tasks;
use crate::server::node::Node;

/// Notifications per watchdog timeout.
const NOTIFICATIONS_PER_TIMEOUT: u32 = 4;
/// Longest wait for systemd to accept a notification.
const SEND_TIMEOUT: Duration = Duration::from_secs(1);

/// Stays open, so that a node without free descriptors can still notify the watchdog.
static SOCKET: LazyLock<Option<(Socket, SockAddr)>> = LazyLock::new(|| {
    let address = address()?;
    let socket = Socket::new(Domain::UNIX, Type::DGRAM, None)
        .and_then(|socket| socket.set_write_timeout(Some(SEND_TIMEOUT)).map(|()| socket))
        .inspect_err(|error| log::warn!(kind = "start"; "cannot notify systemd: {error}"));
    Some((socket.ok()?, address))
});

/// The address of systemd's notification socket, if systemd has started this process.
pub(crate) fn address() -> Option<SockAddr> {
    let name = env::var("NOTIFY_SOCKET").ok().filter(|name| !name.is_empty())?;
    SockAddr::unix(name.strip_prefix('@').map_or(name.clone(), |it| format!("\0{it}"))).ok()
}

/// Reports that the node has loaded its data and accepts clients.
pub(crate) fn report_ready() {
    notify("READY=1", 0);
}

/// Notifies the watchdog until the cores stop, and then reports that the node is stopping.
///
/// A node that hands over its data does not count as stopping yet: systemd would end a long drain
/// after `TimeoutStopSec`.
pub(crate) async fn report_until_stop(node: Arc<Node>, mesh: Rc<ControlMesh>) {
    if SOCKET.is_none() {
        return;
    }
    let stop = mesh.until(|| node.is_stopping() || node.has_ended());
    match watchdog_timeout() {
        Some(timeout) => or(stop, watch_cores(&node, &mesh, timeout)).await,
        None => stop.await,
    }
    notify("STOPPING=1", libc::MSG_DONTWAIT);
}

/// `WatchdogSec` of the unit, if it is meant for this process.
fn watchdog_timeout() -> Option<Duration> {
    let is_ours =
        env::var("WATCHDOG_PID").ok().is_none_or(|it| it.parse() == Ok(std::process::id()));
    let micros = env::var("WATCHDOG_USEC").ok()?.parse().ok()?;
    (is_ours && micros > 0).then(|| Duration::from_micros(micros))
}

async fn watch_cores(node: &Node, mesh: &ControlMesh, timeout: Duration) {
    let mut was_late = false;
    loop {
        // Cores need not reply while they load, and systemd starts its watchdog only afterwards.
        if node.snapshot_status().is_none_or(|it| it.loading_percent.is_none()) {
            if let Err(core) = mesh.collect(StatsRequest::Totals).await {
                if !std::mem::replace(&mut was_late, true) {
                    log::warn!(kind = "fault";
                        "core {core} does not respond: systemd's watchdog is not notified until it does");
                }
                continue;
            }
            was_late = false;
            notify("WATCHDOG=1", libc::MSG_DONTWAIT);
        }
        tasks::sleep(timeout / NOTIFICATIONS_PER_TIMEOUT).await;
    }
}

fn notify(state: &str, flags: i32) {
    let Some((socket, address)) = &*SOCKET else { return };
    if let Err(error) = socket.send_to_with_flags(state.as_bytes(), address, flags) {
        log::warn!(kind = "fault"; "cannot send {state} to systemd: {error}");
    }
}
