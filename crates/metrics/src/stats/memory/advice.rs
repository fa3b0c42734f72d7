//! Diagnoses memory problems and suggests remedies in plain sentences, as for MEMORY DOCTOR.
//!
//! Each finding has a threshold below which it is not worth an operator's time. A full cache that
//! evicts is working as intended, so eviction alone is not a finding.

use std::fmt::{self, Display};

use super::MemoryUse;
use crate::stats::{Snapshot, classes};
use ringlane_shard::Eviction;

const MIB: u64 = 1 << 20;
/// Fewer evictions say nothing about a workload.
const EVICTIONS_MIN: u64 = 1000;
/// An item that is evicted this soon after its last use would probably have been used again.
const YOUNG_SECONDS: u64 = 60;
/// Memory that the process and each core may use outside all limits.
const PROGRAM_BYTES: u64 = 64 * MIB;
const CORE_BYTES: u64 = 16 * MIB;

type Finding = fn(&MemoryUse, &Snapshot<'_>) -> Option<String>;

/// The most urgent first.
const FINDINGS: [Finding; 8] =
    [swapped, refusing, outgrown, connections, churning, stranded, slack, sparse_index];

/// Returns all findings that apply.
pub(super) fn all(memory: &MemoryUse, snapshot: &Snapshot<'_>) -> Vec<String> {
    FINDINGS.iter().filter_map(|finding| finding(memory, snapshot)).collect()
}

/// Returns a usage summary followed by all findings, as one text.
pub(super) fn letter(memory: &MemoryUse, snapshot: &Snapshot<'_>) -> String {
    let (used, limit) = (Bytes(memory.used()), Bytes(memory.limit));
    let mut text = format!("Items and their index take {used} of the limit of {limit}");
    if let Some(resident) = snapshot.process.resident {
        text += &format!("; the whole process has {} of RAM", Bytes(resident.bytes));
    }
    let findings = all(memory, snapshot);
    text += if findings.is_empty() { ". Nothing needs attention.\n" } else { ".\n" };
    findings.iter().fold(text, |text, finding| text + "\n * " + finding + "\n")
}

fn swapped(_: &MemoryUse, snapshot: &Snapshot<'_>) -> Option<String> {
    let bytes = snapshot.process.resident?.swapped_bytes;
    (bytes >= 4 * MIB).then(|| {
        format!(
            "{} of the process are in swap. A core that touches swapped memory stalls all of its \
             clients. Lower --memory, or keep the process from being swapped.",
            Bytes(bytes)
        )
    })
}

fn refusing(memory: &MemoryUse, snapshot: &Snapshot<'_>) -> Option<String> {
    let refused = snapshot.sum(|core| core.counters.store_no_memory);
    let evicts = snapshot.config.eviction != Eviction::None;
    let help = match snapshot.config.eviction.evicts_any_key() {
        true => "Raise --memory.",
        false => "Raise --memory, give keys a TTL, or choose a policy with --eviction.",
    };
    if refused > 0 {
        return Some(format!("Writes were refused for lack of memory, {refused} so far. {help}"));
    }
    let is_nearly_full = memory.used() + memory.slack > memory.limit / 10 * 9;
    (!evicts && is_nearly_full)
        .then(|| format!("Memory is nearly full and nothing is evicted: writes will fail. {help}"))
}

fn outgrown(memory: &MemoryUse, snapshot: &Snapshot<'_>) -> Option<String> {
    let resident = snapshot.process.resident?.bytes;
    let own = PROGRAM_BYTES + CORE_BYTES * snapshot.cores.len() as u64;
    let allowed = memory.limit + snapshot.config.connection_memory_bytes + memory.receive_buffers;
    (resident > allowed + own + memory.limit / 8).then(|| {
        format!(
            "The process has {} of RAM, far more than the {} that items and connections may take. Hints and \
             tombstones of a cluster, tracked keys and subscriptions have limits of their own: leave room for \
             them on the host, or lower them.",
            Bytes(resident),
            Bytes(allowed)
        )
    })
}

fn connections(_: &MemoryUse, snapshot: &Snapshot<'_>) -> Option<String> {
    let closed = snapshot.sum(|core| core.connections.stalled_kicks);
    let refused = snapshot.sum(|core| core.connections.uploads_refused);
    (closed + refused > 0).then(|| {
        format!(
            "Connection memory ran out: {closed} connections were closed and {refused} large \
             values refused. Look in CLIENT LIST for clients that do not read their replies, or \
             raise --connection-memory."
        )
    })
}

fn churning(_: &MemoryUse, snapshot: &Snapshot<'_>) -> Option<String> {
    let evicted = snapshot.sum(|core| core.counters.evictions);
    if evicted < EVICTIONS_MIN {
        return None;
    }
    let unread = snapshot.sum(|core| core.counters.evicted_unfetched);
    if unread > evicted / 10 * 9 {
        return Some(format!(
            "{} % of the evicted items were never read. If clients would have read them later, \
             raise --memory. Otherwise storing them is wasted work, and `stats prefixes` helps to \
             find their source.",
            100 * unread / evicted
        ));
    }
    let class = classes::merged(snapshot).into_iter().max_by_key(|class| class.evicted)?;
    (class.evicted_time < YOUNG_SECONDS).then(|| {
        format!(
            "The last evicted item of about {} had been idle for {} s. If the hit ratio is too \
             low, raise --memory.",
            Bytes(class.chunk_size),
            class.evicted_time
        )
    })
}

fn stranded(memory: &MemoryUse, snapshot: &Snapshot<'_>) -> Option<String> {
    if memory.free_chunks < memory.limit / 4 || memory.unassigned > memory.limit / 10 {
        return None;
    }
    let classes = classes::merged(snapshot).into_iter();
    let class = classes.max_by_key(|class| class.free_chunks * class.chunk_size)?;
    Some(format!(
        "{} are in free chunks, mostly in slab class {}, for items of about {}. Items of other \
         sizes can use that memory only after its pages are reassigned; `slabs reassign` does so \
         immediately.",
        Bytes(memory.free_chunks),
        class.class,
        Bytes(class.chunk_size)
    ))
}

fn slack(memory: &MemoryUse, _: &Snapshot<'_>) -> Option<String> {
    (memory.slack > memory.limit / 5).then(|| {
        format!(
            "{} are lost in chunks that their items do not fill. Lists, sets, hashes and sorted \
             sets that have shrunk cause this, and rewriting them compacts them; `stats bigkeys` \
             names the largest.",
            Bytes(memory.slack)
        )
    })
}

fn sparse_index(memory: &MemoryUse, _: &Snapshot<'_>) -> Option<String> {
    /// Several times the index space that one key needs.
    const BYTES_PER_KEY: u64 = 64;
    (memory.index > memory.limit / 10 && memory.index > BYTES_PER_KEY * memory.keys).then(|| {
        format!(
            "The index takes {} for only {} keys: it grew for many more keys and does not shrink. \
             If the key count will stay low, a restart frees that memory for items.",
            Bytes(memory.index),
            memory.keys
        )
    })
}

/// A byte count in human-readable form.
struct Bytes(u64);

impl Display for Bytes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.0.max(1).ilog2() / 10).min(4) {
            0 => write!(f, "{} bytes", self.0),
            step => {
                let unit = ["KiB", "MiB", "GiB", "TiB"][step as usize - 1];
                write!(f, "{:.1} {unit}", self.0 as f64 / (1u64 << (10 * step)) as f64)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::stats::tests::with_snapshot;
    use crate::stats::{CoreStats, ProcessStats, Resident};
    use ringlane_shard::ClassStats;

    /// The advice for a full, healthy cache after `change` has modified its first core and its
    /// process. The last argument of `change` is 1% of the memory limit.
    fn advice(change: impl FnOnce(&mut CoreStats, &mut Resident, u64)) -> Vec<String> {
        let (mut percent, mut found) = (0, Vec::new());
        with_snapshot(|_| {}, |snapshot| percent = snapshot.memory_bytes() / 100);
        let mut resident = Resident { bytes: 110 * percent, ..Resident::default() };
        let mut core = CoreStats::default();
        let gauges = &mut core.gauges;
        (gauges.item_bytes, gauges.chunk_bytes) = (85 * percent, 90 * percent);
        (gauges.slab_bytes, gauges.index_bytes) = (95 * percent, 5 * percent);
        (core.counters.evictions, core.counters.evicted_unfetched) = (10_000, 5000);
        let class = ClassStats { class: 7, chunk_size: 1536, ..ClassStats::default() };
        core.classes = vec![ClassStats { evicted: 10_000, evicted_time: 600, ..class }];
        change(&mut core, &mut resident, percent);
        let process = &ProcessStats { resident: Some(resident), ..ProcessStats::default() };
        let look = |snapshot: &Snapshot<'_>| {
            let snapshot = &Snapshot { process, ..*snapshot };
            found = all(&MemoryUse::of(snapshot), snapshot);
        };
        with_snapshot(|cores| cores[0] = core, look);
        found
    }

    #[test]
    fn a_full_cache_that_evicts_needs_no_advice_and_each_fault_has_its_own() {
        type Fault = fn(&mut CoreStats, &mut Resident, u64);
        assert_eq!(advice(|_, _, _| {}), [""; 0]);
        let faults: [(Fault, &str); 9] = [
            (
                |_, resident, _| resident.swapped_bytes = 5 * MIB,
                "5.0 MiB of the process are in swap",
            ),
            (|core, _, _| core.counters.store_no_memory = 3, "lack of memory, 3 so far"),
            (|_, resident, _| resident.bytes += 8 << 30, "far more than"),
            (|core, _, _| core.connections.stalled_kicks = 2, "2 connections were closed"),
            (|core, _, _| core.counters.evicted_unfetched = 9500, "95 % of the evicted"),
            (|core, _, _| core.classes[0].evicted_time = 4, "1.5 KiB had been idle for 4 s"),
            (|core, _, percent| core.gauges.chunk_bytes = 60 * percent, "mostly in slab class 7"),
            (|core, _, percent| core.gauges.item_bytes = 60 * percent, "do not fill"),
            (|core, _, percent| core.gauges.index_bytes = 15 * percent, "for only 0 keys"),
        ];
        for (fault, words) in faults {
            let found = advice(fault);
            assert!(found.len() == 1 && found[0].contains(words), "{words}: {found:?}");
        }
    }
}
