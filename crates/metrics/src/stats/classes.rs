//! `stats items` and `stats slabs`: slab class statistics, summed over all shards by class number.

use super::{Emit, Snapshot, emit};
use ringlane_shard::ClassStats;

/// `stats items`: classes that hold items.
pub(super) fn items(snapshot: &Snapshot<'_>, emit: Emit<'_>) {
    for class in merged(snapshot).iter().filter(|class| class.number > 0) {
        let number = class.class;
        let mut stat = |name: &str, value: u64| {
            emit(format_args!("items:{number}:{name}"), format_args!("{value}"));
        };
        stat("number", class.number);
        stat("number_hot", 0);
        stat("number_warm", 0);
        stat("number_cold", class.number);
        stat("age_hot", 0);
        stat("age_warm", 0);
        stat("age", class.age);
        stat("mem_requested", class.mem_requested);
        stat("evicted", class.evicted);
        stat("evicted_nonzero", class.evicted_nonzero);
        stat("evicted_time", class.evicted_time);
        stat("outofmemory", class.outofmemory);
        stat("tailrepairs", 0);
        stat("reclaimed", class.reclaimed);
        stat("expired_unfetched", class.expired_unfetched);
        stat("evicted_unfetched", class.evicted_unfetched);
        for name in [
            "evicted_active",
            "crawler_reclaimed",
            "crawler_items_checked",
            "lrutail_reflocked",
            "moves_to_cold",
            "moves_to_warm",
            "moves_within_lru",
            "direct_reclaims",
        ] {
            stat(name, 0);
        }
        // All items count as cold. mtop shows nothing without these.
        stat("hits_to_hot", 0);
        stat("hits_to_warm", 0);
        stat("hits_to_cold", class.get_hits);
        stat("hits_to_temp", 0);
    }
}

/// `stats slabs`: classes that have pages, and two totals.
pub(super) fn slabs(snapshot: &Snapshot<'_>, emit: Emit<'_>) {
    let classes = merged(snapshot);
    for class in classes.iter().filter(|class| class.total_pages > 0) {
        let number = class.class;
        let mut stat = |name: &str, value: u64| {
            emit(format_args!("{number}:{name}"), format_args!("{value}"));
        };
        stat("chunk_size", class.chunk_size);
        stat("chunks_per_page", class.chunks_per_page);
        stat("total_pages", class.total_pages);
        stat("total_chunks", class.total_chunks);
        stat("used_chunks", class.used_chunks);
        stat("free_chunks", class.free_chunks);
        stat("free_chunks_end", 0);
        stat("get_hits", class.get_hits);
        stat("cmd_set", class.cmd_set);
        stat("delete_hits", class.delete_hits);
        stat("incr_hits", class.incr_hits);
        stat("decr_hits", class.decr_hits);
        stat("cas_hits", class.cas_hits);
        stat("cas_badval", class.cas_badval);
        stat("touch_hits", class.touch_hits);
    }
    emit! { emit:
        active_slabs = classes.iter().filter(|class| class.total_pages > 0).count(),
        total_malloced = snapshot.sum(|core| core.gauges.slab_bytes),
    }
}

/// The classes of all cores, added up, in order of their numbers. Ages are the maximum over the
/// cores.
pub(super) fn merged(snapshot: &Snapshot<'_>) -> Vec<ClassStats> {
    let mut merged: Vec<ClassStats> = Vec::new();
    for class in snapshot.cores.iter().flat_map(|core| &core.classes) {
        match merged.binary_search_by_key(&class.class, |known| known.class) {
            Err(at) => merged.insert(at, class.clone()),
            Ok(at) => {
                let before = merged[at].clone();
                merged[at].add(class);
                merged[at] = ClassStats {
                    class: class.class,
                    chunk_size: class.chunk_size,
                    chunks_per_page: class.chunks_per_page,
                    age: before.age.max(class.age),
                    evicted_time: before.evicted_time.max(class.evicted_time),
                    ..merged[at].clone()
                };
            }
        }
    }
    merged
}
