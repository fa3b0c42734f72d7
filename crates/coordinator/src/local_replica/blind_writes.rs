//! Tracks the blind writes (plain sets) that this core has in progress in a strict cluster, to
//! decide what becomes of one that the other replicas refuse.
//!
//! A write that another request has read must not get a second version: it would take effect again,
//! and overwrite whatever that request wrote. So a refused write has one of three [`Standing`]s.
//!
//! A write that was replaced here needs no second version. A long value, for example, is overtaken
//! on its link by the short write that follows it. The later write *includes* the earlier one if it
//! is blind too, or was computed from it. A replica that applies the later write then counts for
//! both, and they take effect one directly after the other.

use std::collections::HashMap;
use std::collections::hash_map::Entry;

use arrayvec::ArrayVec;
use ringlane_cluster_types::identity::NodeKey;
use ringlane_cluster_types::version::Version;
use ringlane_ring::REPLICAS_MAX;

/// What has happened on this core to a blind write since it was executed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Standing {
    /// No request has read it, and only its own messages have carried it to other nodes.
    Unread,
    /// A request or another node may have read it.
    Exposed,
    /// A later write of this core includes it, and has not failed.
    Included,
}

/// The blind writes of one key.
#[derive(Debug, Default)]
struct KeyWrites {
    /// The number of operations that are in progress.
    open: u32,
    /// The newest blind write.
    newest: Version,
    /// The end of the chain of writes computed from `newest`, or `newest` itself.
    last: Version,
    /// Whether `last` has failed, so that earlier writes cannot wait for it.
    has_failed: bool,
    /// Whether `newest` may have been read.
    is_exposed: bool,
    /// For each replica, the newest blind write that is included in a write which it has applied.
    applied: ArrayVec<(NodeKey, Version), REPLICAS_MAX>,
}

/// The blind writes of one core, by the hash of their key. Each entry belongs to an operation in
/// progress, so the table of operations bounds this one.
#[derive(Debug)]
pub(crate) struct BlindWrites {
    by_hash: HashMap<u64, KeyWrites, ahash::RandomState>,
}

impl BlindWrites {
    pub(crate) fn new(hasher: ahash::RandomState) -> Self {
        Self { by_hash: HashMap::with_hasher(hasher) }
    }

    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.by_hash.is_empty()
    }

    /// Records that an operation has executed a blind write. `is_first` is false if the operation
    /// has done so before.
    pub(crate) fn begin(&mut self, hash: u64, version: Version, is_first: bool) {
        let writes = self.by_hash.entry(hash).or_default();
        writes.open += u32::from(is_first);
        if version > writes.newest {
            writes.newest = version;
            writes.last = version;
            writes.is_exposed = false;
            writes.has_failed = false;
        }
    }

    /// Records that an operation with a blind write has ended.
    pub(crate) fn end(&mut self, hash: u64) {
        let Entry::Occupied(mut writes) = self.by_hash.entry(hash) else {
            unreachable!("a blind write ends once, after it has begun");
        };
        writes.get_mut().open -= 1;
        if writes.get().open == 0 {
            writes.remove();
        }
    }

    /// Records that the write `version` was computed here from `base`.
    pub(crate) fn record_computed(&mut self, hash: u64, base: Version, version: Version) {
        if let Some(writes) = self.by_hash.get_mut(&hash).filter(|writes| writes.last == base) {
            writes.last = version;
            writes.has_failed = false;
        }
    }

    /// Records that this core's write `version` will not reach its quorum.
    pub(crate) fn record_failed(&mut self, hash: u64, version: Version) {
        if let Some(writes) = self.by_hash.get_mut(&hash).filter(|writes| writes.last == version) {
            writes.has_failed = true;
        }
    }

    /// Records that `nodes` have applied this core's write `version`.
    pub(crate) fn record_applied(
        &mut self,
        hash: u64,
        version: Version,
        is_blind: bool,
        nodes: impl Iterator<Item = NodeKey>,
    ) {
        let Some(writes) = self.by_hash.get_mut(&hash) else { return };
        let included = match is_blind {
            true => version,
            false if (writes.newest..=writes.last).contains(&version) => writes.newest,
            false => return,
        };
        for node in nodes {
            if let Some((_, known)) = writes.applied.iter_mut().find(|(other, _)| *other == node) {
                *known = included.max(*known);
                continue;
            }
            if writes.applied.is_full() {
                // The replicas have changed.
                writes.applied.remove(0);
            }
            writes.applied.push((node, included));
        }
    }

    /// Whether `node` has applied a write that includes the blind write `version`.
    pub(crate) fn is_included_at(&self, hash: u64, version: Version, node: NodeKey) -> bool {
        let mut applied = self.by_hash.get(&hash).into_iter().flat_map(|writes| &writes.applied);
        applied.any(|&(other, included)| other == node && included >= version)
    }

    /// Marks the record of the key as observed.
    pub(crate) fn expose(&mut self, hash: u64) {
        if let Some(writes) = self.by_hash.get_mut(&hash) {
            writes.is_exposed = true;
        }
    }

    /// Marks all records as observed.
    pub(crate) fn expose_all(&mut self) {
        self.by_hash.values_mut().for_each(|writes| writes.is_exposed = true);
    }

    /// The standing of the blind write `version`, which is in progress.
    pub(crate) fn standing(&self, hash: u64, version: Version) -> Standing {
        let writes = self.by_hash.get(&hash).expect("the write is in progress");
        match (writes.last > version, writes.is_exposed) {
            (true, _) if writes.has_failed => Standing::Exposed,
            (true, _) => Standing::Included,
            (false, true) => Standing::Exposed,
            (false, false) => Standing::Unread,
        }
    }
}
