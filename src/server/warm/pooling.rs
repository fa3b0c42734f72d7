//! Decides whether the shards draw their pages from one pool. Each then needs addresses for the memory
//! of the whole node, of which it uses only a part.

use super::holder::Holder;
use super::{needed_bytes, space_bytes, terms};
use crate::server::node::may_run_log;
use ringlane_config::Config;
use ringlane_sys::host::{counts_addresses, physical_bytes};
use ringlane_sys::mapping::MemoryFile;

const COUNTED: &str = "`ulimit -v` or strict overcommit limits the address space";

/// Whether shards on the heap use a pool.
pub(super) fn on_heap(config: &Config) -> bool {
    let obstacle = match config.shard_capacity_bytes(may_run_log(config), true) {
        _ if counts_addresses() => Some(COUNTED),
        // The kernel refuses a single allocation of that size.
        bytes if bytes > physical_bytes() => Some("the limit exceeds the machine's RAM"),
        _ => None,
    };
    decide(config, obstacle)
}

/// Whether shards in a memory file use a pool. They keep the layout of the `old` file, because a
/// cluster node cannot convert it.
pub(super) fn in_file(config: &Config, holder: &Holder, old: Option<&MemoryFile>) -> bool {
    let old_bytes = old.and_then(|file| file.metadata().ok()).map(|facts| facts.len());
    let has_layout = |is_pooled| old_bytes == terms(config, is_pooled).file_bytes();
    // A debt, an overdraft, or pages on their way to the kernel can exceed the limit for a while.
    let is_tight = space_bytes(holder, old).is_some_and(|it| it < needed_bytes(config) / 2 * 3);
    let obstacle = match () {
        () if holder.has_huge_pages() => Some("hugetlbfs reserves the whole file"),
        () if has_layout(true) => None,
        () if counts_addresses() => Some(COUNTED),
        () if is_tight => {
            Some("the file system of --memory-dir has less than 1.5 times that space")
        }
        () if has_layout(false) => Some("the memory file has that layout until it is removed"),
        () => None,
    };
    decide(config, obstacle)
}

fn decide(config: &Config, obstacle: Option<&str>) -> bool {
    if let Some(obstacle) = obstacle.filter(|_| config.can_pool_memory()) {
        log::warn!(kind = "memory";
            "each core has a fixed share of --memory, into which each collection must fit: {obstacle}"
        );
    }
    obstacle.is_none()
}
