//! Decides whether the shards draw their pages from one pool. Each then needs addresses for the memory
//! of the whole node, of which it uses only a part.

use super::holder::Holder;
use super::{needed_bytes, space_bytes, terms};
use crate::server::node::may_run_log;
use crate::server::preflight::can_reserve;
use ringlane_config::{Config, ShardLayout};
use ringlane_sys::host::{counts_addresses, physical_bytes};
use ringlane_sys::mapping::MemoryFile;

const COUNTED: &str = "`ulimit -v` or strict overcommit limits the address space";

/// The layout of shards on the heap.
pub(super) fn on_heap(config: &Config) -> ShardLayout {
    let has_overdraft = may_run_log(config)
        && can_reserve(config, ShardLayout { is_pooled: false, has_overdraft: true });
    if may_run_log(config) && !has_overdraft {
        log::warn!(kind = "memory";
            "a full replica has no overdraft and can drop out of its quorums: the kernel refuses the address space"
        );
    }
    let obstacle = match config.shard_capacity_bytes(ShardLayout { is_pooled: true, has_overdraft })
    {
        _ if counts_addresses() => Some(COUNTED),
        // The kernel refuses a single allocation of that size.
        bytes if bytes > physical_bytes() => Some("the limit exceeds the machine's RAM"),
        _ => None,
    };
    ShardLayout { is_pooled: decide(config, obstacle), has_overdraft }
}

/// The layout of shards in a memory file. They keep that of the `old` file, because a
/// cluster node cannot convert it.
pub(super) fn in_file(config: &Config, holder: &Holder, old: Option<&MemoryFile>) -> ShardLayout {
    let old_bytes = old.and_then(|file| file.metadata().ok()).map(|facts| facts.len());
    let bytes_of = |is_pooled, has_overdraft| {
        terms(config, ShardLayout { is_pooled, has_overdraft }).file_bytes()
    };
    // A node with several groups may have the file or the file system of one with coordinators.
    let has_overdraft = config.mode().leads_all_keys()
        || may_run_log(config)
            && [false, true].iter().all(|is_pooled| old_bytes != bytes_of(*is_pooled, false))
            && space_bytes(holder, old).is_none_or(|it| Some(it) >= bytes_of(false, true));
    let has_layout = |is_pooled| old_bytes == bytes_of(is_pooled, has_overdraft);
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
    ShardLayout { is_pooled: decide(config, obstacle), has_overdraft }
}

fn decide(config: &Config, obstacle: Option<&str>) -> bool {
    if let Some(obstacle) = obstacle.filter(|_| config.can_pool_memory()) {
        log::warn!(kind = "memory";
            "each core has a fixed share of --memory, into which each collection must fit: {obstacle}"
        );
    }
    obstacle.is_none()
}
