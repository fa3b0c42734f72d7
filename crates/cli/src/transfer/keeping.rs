//! Notices if a node or its cluster loses keys that a transfer has already stored.

use std::time::Duration;

use super::node::Node;
use super::survey::{field, may_have_lost_keys, replicas_may_differ};
use crate::client::{Port, resp};
use ringlane_types::key::Database;

/// The age of other members' counts: their cores publish them once a second, and so do their nodes.
const COUNT_AGE_MAX: Duration = Duration::from_millis(2500);

/// What the node has said about itself before the transfer.
pub(super) struct Baseline {
    info: String,
}

fn info_of(node: &mut Node<'_>) -> Result<String, String> {
    Ok(node.with(Database::FIRST, |wire| resp::ask(wire, &[b"INFO"]))?.text())
}

impl Baseline {
    pub(super) fn of(node: &mut Node<'_>) -> Result<Self, String> {
        let info = info_of(node)?;
        if field(&info, "run_id").is_none() {
            eprintln!(
                "warning: {} refuses INFO, so evictions and restarts go unnoticed",
                node.port
            );
        }
        Ok(Self { info })
    }

    /// Warns if the node's cluster can lose writes that build on each other, or fails if `is_strict`.
    pub(super) fn review_quorums(&self, port: Port<'_>, is_strict: bool) -> Result<(), String> {
        if replicas_may_differ(&self.info) {
            let doubt = format!(
                "the cluster of {port} is not strict, so a replica that misses writes can apply later \
                 ones to an old value"
            );
            if is_strict {
                return Err(format!("{doubt}: leave out --strict, and end with `ringlane verify`"));
            }
            eprintln!("warning: {doubt}: end with `ringlane verify`");
        }
        Ok(())
    }

    /// Waits until the node knows what other members have evicted so far.
    pub(super) fn await_counts(&self) {
        if field(&self.info, "ringlane_evicted_elsewhere").is_some()
            && field(&self.info, "maxmemory_policy") != Some("noeviction")
        {
            std::thread::sleep(COUNT_AGE_MAX);
        }
    }

    /// Says why keys may have been lost since.
    pub(super) fn loss(&self, node: &mut Node<'_>) -> Result<Option<String>, String> {
        let (port, now) = (node.port, info_of(node)?);
        let growth = |name| {
            let count = |info| field(info, name)?.parse::<u64>().ok();
            count(&now)?.checked_sub(count(&self.info)?).filter(|growth| *growth > 0)
        };
        Ok(if may_have_lost_keys(&self.info, &now) {
            Some(format!("{port} or a member of its cluster was down meanwhile, and may lack keys"))
        } else if let Some(count) = growth("evicted_keys") {
            Some(format!("{port} has evicted {count} keys meanwhile: raise its --memory"))
        } else {
            growth("ringlane_evicted_elsewhere").map(|count| {
                format!("the cluster of {port} has evicted {count} keys meanwhile: raise --memory")
            })
        })
    }
}
