//! Drives a node's departure from the cluster: the node gives up its ranges of the hash ring and
//! reports progress while other nodes copy its items.

use std::rc::Rc;
use std::time::{Duration, Instant};

use futures_lite::future::or;

use super::ClusterDriver;
use crate::server::control::control_mesh::StatsRequest;
use crate::server::control::tasks;
use ringlane_cluster::manager::ManagerEvent;
use ringlane_config::{ClusterConfig, Fsync};
use ringlane_shard::Gauges;

/// Interval between progress counts.
const COUNT_EVERY: Duration = Duration::from_secs(1);
/// Interval between checks whether other nodes still depend on this one.
const RELEASE_POLL: Duration = Duration::from_millis(50);
/// Interval between progress log lines.
const REPORT_EVERY: Duration = Duration::from_secs(10);

/// A drained node keeps running for this long, so that an observer can see that the handover is
/// complete.
const SHOWN_FOR: Duration = Duration::from_secs(3);
/// The polling interval for clients that delay the node's goodbye.
const CLOSING_STEP: Duration = Duration::from_millis(10);

/// What the cores hold and have handed to other nodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Holdings {
    items: u64,
    item_bytes: u64,
    handed_records: u64,
    handed_bytes: u64,
    has_log: bool,
}

/// Leaves the roster, waits for other nodes to copy this node's items, and stops the node. It
/// waits for `--leave-timeout`, or as long as it takes while it is only drained. Unless that
/// timeout is 0, it then waits up to `--forget-after` while other nodes depend on it.
pub(super) async fn leave(driver: Rc<ClusterDriver>) {
    let config = driver.node.config.cluster.as_ref().expect("a leaving node is in a cluster");
    if config.is_router() {
        driver.event(ManagerEvent::Leave);
        return stop_when_shown(&driver).await;
    }
    let limit = config.leave_timeout;
    let before = holdings(&driver).await.unwrap_or_default();
    match driver.node.is_draining() {
        true => log::info!(kind = "stop"; "draining: this node exits once its items are copied"),
        false => {
            log::info!(kind = "stop"; "leaving the cluster: other nodes have {limit:?} to copy this node's items");
        }
    }
    let begun = Instant::now();
    let mut limited_since = begun;
    wait_for_provisional_writes(&driver, limit).await;
    // An operator who allows more time for copies wants them made now.
    if !driver.node.is_draining() && limit <= ClusterConfig::new(config.listen).leave_timeout {
        driver.event(ManagerEvent::WillReturn);
    }
    driver.event(ManagerEvent::Leave);
    let (mut now, mut report_at) = (before, REPORT_EVERY);
    let is_over = || driver.handed_over.get() || driver.node.is_hurried();
    loop {
        if driver.node.is_draining() {
            limited_since = Instant::now();
        }
        let has_ended = is_over() || limited_since.elapsed() >= limit;
        now = holdings(&driver).await.unwrap_or(now);
        if has_ended {
            break;
        }
        if begun.elapsed() >= report_at {
            report_at += REPORT_EVERY;
            match driver.check_memory_for_drain() {
                Ok(()) => log::info!(kind = "stop"; "leaving: {}", copied(before, now)),
                Err(why) => log::warn!(kind = "stop"; "leaving: {why}"),
            }
        }
        let pause = async {
            tasks::sleep(limit.saturating_sub(limited_since.elapsed()).min(COUNT_EVERY)).await;
        };
        or(driver.mesh.until(is_over), pause).await;
    }
    if !limit.is_zero() && wait_until_released(&driver, config.forget_after).await {
        now = holdings(&driver).await.unwrap_or(now);
    }
    if is_needed(&driver) {
        log::warn!(kind = "stop"; "stopping before the other replicas are in sync: keys may be unreadable until this node restarts");
    }
    let is_persistent = driver.node.config.is_persistent();
    let (warning, text) = account(config, is_persistent, driver.handed_over.get(), before, now);
    let level = if warning { log::Level::Warn } else { log::Level::Info };
    log::log!(level, kind = "stop"; "{text}, after {:.1} s", begun.elapsed().as_secs_f64());
    stop_when_shown(&driver).await;
}

async fn stop_when_shown(driver: &Rc<ClusterDriver>) {
    if driver.node.is_draining() && !driver.node.is_hurried() {
        driver.publish_members();
        tasks::sleep(SHOWN_FOR).await;
    }
    stop(driver).await;
}

/// Waits up to `limit` until the leaders have the writes that only this node holds. It stays a member meanwhile.
async fn wait_for_provisional_writes(driver: &ClusterDriver, limit: Duration) {
    let (node, begun) = (&driver.node, Instant::now());
    while node.provisional_writes() > 0
        && !node.is_hurried()
        && (node.is_draining() || begun.elapsed() < limit)
    {
        tasks::sleep(RELEASE_POLL).await;
    }
}

fn is_needed(driver: &ClusterDriver) -> bool {
    driver.state.borrow().manager.is_needed()
}

/// Waits up to `limit` until the other nodes can serve every key alone. Returns whether it waited.
async fn wait_until_released(driver: &ClusterDriver, limit: Duration) -> bool {
    let (begun, mut log_at) = (Instant::now(), Duration::ZERO);
    while is_needed(driver) && !driver.node.is_hurried() && begun.elapsed() < limit {
        if begun.elapsed() >= log_at {
            log_at += REPORT_EVERY;
            log::info!(kind = "stop"; "leaving: other nodes still need this node's data; a second signal skips the wait");
        }
        tasks::sleep(RELEASE_POLL).await;
    }
    !log_at.is_zero()
}

/// Closes clients before announcing the shutdown, which ends the links that their requests need.
async fn stop(driver: &Rc<ClusterDriver>) {
    let node = &driver.node;
    node.set_owes_goodbye(true);
    node.stop();
    while !node.has_closed_clients() {
        tasks::sleep(CLOSING_STEP).await;
    }
    let are_stored = node.config.journal.as_ref().is_some_and(|it| it.fsync == Fsync::Always);
    if !are_stored && let count @ 1.. = node.provisional_writes() {
        log::warn!(kind = "stop"; "{count} writes with the consistency one are lost: they have reached no write quorum");
    }
    if node.has_ended_replicas() == Some(true) {
        driver.event(ManagerEvent::ReplicasEnded);
        // The shutdown ends the links, and must not overtake this message.
        tasks::sleep(CLOSING_STEP).await;
    }
    driver.event(ManagerEvent::Shutdown);
    // Let the datagrams leave before the links break.
    tasks::sleep(CLOSING_STEP).await;
    node.set_owes_goodbye(false);
}

/// Returns the cores' holdings; `None` if the cores are about to stop, or a core does not reply.
async fn holdings(driver: &ClusterDriver) -> Option<Holdings> {
    if driver.node.is_stopping() {
        return None;
    }
    let reported = driver.mesh.collect(StatsRequest::Totals).await.ok()?;
    Some(reported.iter().fold(Holdings::default(), |sum, reported| {
        let Gauges { items, item_bytes, .. } = reported.stats.gauges;
        let counters = reported.stats.cluster.as_deref().map(|cluster| cluster.counters);
        let counters = counters.unwrap_or_default();
        Holdings {
            items: sum.items + items,
            item_bytes: sum.item_bytes + item_bytes,
            handed_records: sum.handed_records + counters.handed_records,
            handed_bytes: sum.handed_bytes + counters.handed_bytes,
            has_log: driver.node.running_log().is_some(),
        }
    }))
}

fn copied(before: Holdings, now: Holdings) -> String {
    let records = now.handed_records - before.handed_records;
    let bytes = now.handed_bytes - before.handed_bytes;
    if now.has_log {
        // The leaders send the copies, so this node cannot count them.
        return "other nodes copied from their leaders".into();
    }
    format!("other nodes copied {records} items, {}", mebibytes(bytes))
}

/// Returns whether items were lost, and a summary of the handover. With several replicas nothing is
/// lost; this node cannot know which peer has copied a key.
fn account(
    config: &ClusterConfig,
    is_persistent: bool,
    complete: bool,
    before: Holdings,
    now: Holdings,
) -> (bool, String) {
    let text = copied(before, now);
    if complete {
        return (false, format!("{text}: everything they needed"));
    }
    if config.replication.replicas() > 1 {
        return (false, format!("{text} and keep copying from each other"));
    }
    let left = now.items.saturating_sub(now.handed_records - before.handed_records);
    let bytes = now.item_bytes.checked_div(now.items).unwrap_or(0) * left;
    let fate = match is_persistent {
        true => {
            "stay only in this node's saved data: they return if the whole cluster is stopping, and \
             are lost if the other nodes keep running"
        }
        false => "are lost",
    };
    let size = mebibytes(bytes);
    (left > 0, format!("{text}; about {left} items, {size}, {fate} (see --leave-timeout)"))
}

fn mebibytes(bytes: u64) -> String {
    format!("{:.1} MiB", bytes as f64 / f64::from(1 << 20))
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringlane_cluster_types::quorum::Replication;

    #[test]
    fn only_what_has_no_other_copy_and_was_not_taken_counts_as_lost() {
        let address = ([127, 0, 0, 1], 7000).into();
        let alone = ClusterConfig::new(address);
        let replication = Replication::new(3, 2, 2).expect("valid");
        let three = ClusterConfig { replication, ..ClusterConfig::new(address) };
        let before = Holdings {
            items: 1000,
            item_bytes: 8 << 20,
            handed_records: 50,
            handed_bytes: 4096,
            has_log: false,
        };
        let now = Holdings { handed_records: 800, handed_bytes: 4096 + (6 << 20), ..before };
        assert_eq!(
            account(&alone, false, true, before, now),
            (false, "other nodes copied 750 items, 6.0 MiB: everything they needed".into())
        );
        let (warning, text) = account(&alone, false, false, before, now);
        assert!(warning && text.contains("about 250 items, ") && text.contains("--leave-timeout"));
        let (warning, text) = account(&three, false, false, before, now);
        assert!(!warning && !text.contains("lost"), "{text}");
    }
}
