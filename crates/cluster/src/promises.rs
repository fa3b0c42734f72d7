//! Per-key Paxos promises, which a replica gives to nodes that are about to do a read-modify-write.
//!
//! A node that computes a write from the current value first asks a read quorum, and announces the
//! version that the write will have. A replica that replies promises to refuse other nodes' writes
//! to the key under an older version. Of two nodes that compute from the same record, at most one
//! is therefore acknowledged, even if the other was paused in between or its clock is ahead: its
//! version shows when it began, and a write in the meantime was either refused by a member of the
//! quorum or has a newer version. This is the first phase of Paxos, with versions as ballots, as in
//! CASPaxos (Rystsov, 2018), run per key.
//!
//! The latest promises are kept with the hash of their key. Older promises are merged per slot of
//! keys, so that their memory is constant and they need not be revoked. A write that is older than
//! the merged promises may be refused because of another key's promise, but only once: the refusal
//! carries the version, and the writer retries with a newer one.
//!
//! A node that gains a range inherits the promises of the former holders as one *floor*, below which
//! it promises nothing. An unconfirmed write of the former view is therefore older than every write
//! that is computed without it, and cannot overwrite that write when a repair delivers it.

use ringlane_cluster_types::version::Version;

/// Slots of one core.
const SLOTS: usize = 4096;
/// Promises that are kept with their key: a transaction makes up to 512, and many are under way at once.
const LATEST_MAX: usize = 8192;

const _: () = assert!(SLOTS.is_power_of_two(), "every slot gets as many keys");

/// The promises of one core.
#[derive(Debug, Default)]
pub struct Promises {
    /// Empty, or all slots.
    slots: Vec<Slot>,
    /// A ring: the promise with number `n`, from 1, is at `(n - 1) % LATEST_MAX`.
    latest: Vec<Promise>,
    count: u64,
    /// The newest promise that former holders of this core's ranges have made.
    floor: Version,
    /// The newest promise that this core has made or inherited under earlier views.
    bequest: Version,
}

#[derive(Clone, Copy, Debug, Default)]
struct Slot {
    /// Covers all promises of the slot. Most writes are newer, and need no further check.
    all: Newest,
    /// Covers the promises that have left the ring buffer.
    merged: Newest,
    /// The number of the slot's last promise; 0 for none.
    last: u64,
}

#[derive(Clone, Copy, Debug)]
struct Promise {
    hash: u64,
    version: Version,
    /// The number of the previous promise in the same slot.
    previous: u64,
}

/// A constant-size summary of any number of promises.
#[derive(Clone, Copy, Debug, Default)]
struct Newest {
    /// The newest version promised to any node.
    any: Version,
    /// The newest version promised to a different node.
    others: Version,
}

impl Newest {
    /// The newest version promised to a node other than the issuer of `version`.
    fn barrier(&self, version: Version) -> Version {
        if self.any.tie_breaker() == version.tie_breaker() { self.others } else { self.any }
    }

    fn add(&mut self, version: Version) {
        if self.any.tie_breaker() != version.tie_breaker() {
            self.others = self.others.max(self.any.min(version));
        }
        self.any = self.any.max(version);
        assert!(
            self.others == Version::NONE || self.others.tie_breaker() != self.any.tie_breaker(),
            "the second promise is to another node"
        );
    }
}

impl Promises {
    /// Promises the issuer of `version` to refuse other nodes' older writes to keys with this hash.
    ///
    /// # Errors
    /// If another node has been promised a newer version, which is returned. No promise is made.
    pub fn make(&mut self, hash: u64, version: Version) -> Result<(), Version> {
        if version < self.floor {
            return Err(self.floor);
        }
        self.against(hash, version).map_or(Ok(()), Err)?;
        self.add(hash, version);
        Ok(())
    }

    /// Ends the current view, whose promises new replicas will inherit.
    pub fn end_view(&mut self) {
        self.bequest = self.slots.iter().map(|slot| slot.all.any).fold(self.bequest, Version::max);
    }

    /// The floor for a node that copies records from this core.
    pub fn bequest(&self) -> Version {
        self.bequest
    }

    /// Takes over the promises of a former holder.
    pub fn inherit(&mut self, floor: Version) {
        self.floor = self.floor.max(floor);
        self.bequest = self.bequest.max(floor);
    }

    /// Refuses the writes of all nodes up to `version`. Returns the newest version that it promised.
    pub fn fence(&mut self, hash: u64, version: Version) -> Version {
        // A promise does not bind the node that it is made to, so two different nodes get one.
        let promised = [1, 2].map(|step| Version(version.0 + step));
        promised.into_iter().for_each(|version| self.add(hash, version));
        promised[1]
    }

    #[inline]
    fn add(&mut self, hash: u64, version: Version) {
        if self.slots.is_empty() {
            self.slots = vec![Slot::default(); SLOTS];
            self.latest.reserve_exact(LATEST_MAX);
        }
        assert!(self.slots.len() == SLOTS && version != Version::NONE);
        let slot = &mut self.slots[hash as usize % SLOTS];
        let promise = Promise { hash, version, previous: slot.last };
        let at = self.count as usize % LATEST_MAX;
        self.count += 1;
        slot.last = self.count;
        slot.all.add(version);
        match self.latest.get_mut(at) {
            None => self.latest.push(promise),
            Some(oldest) => {
                self.slots[oldest.hash as usize % SLOTS].merged.add(oldest.version);
                *oldest = promise;
            }
        }
    }

    /// A promise that forbids a write under `version`, if one does.
    #[inline]
    pub fn against(&self, hash: u64, version: Version) -> Option<Version> {
        let slot = self.slots.get(hash as usize % SLOTS)?;
        if slot.all.barrier(version) <= version {
            None
        } else {
            self.look_closer(slot, hash, version)
        }
    }

    #[cold]
    fn look_closer(&self, slot: &Slot, hash: u64, version: Version) -> Option<Version> {
        let kept = |number: u64| {
            let is_kept = number > 0 && self.count - number < LATEST_MAX as u64;
            is_kept.then(|| self.latest[(number - 1) as usize % LATEST_MAX])
        };
        let chain = std::iter::successors(kept(slot.last), |promise| kept(promise.previous));
        let is_foreign = |other: &Version| other.tie_breaker() != version.tie_breaker();
        let own = chain.filter(|promise| promise.hash == hash).map(|promise| promise.version);
        own.filter(is_foreign).chain([slot.merged.barrier(version)]).find(|other| *other > version)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Version number `time` of node `node`.
    fn of(node: u64, time: u64) -> Version {
        Version(time << 20 | node)
    }

    #[test]
    fn what_is_older_than_a_promise_is_refused_to_others_only() {
        let mut promises = Promises::default();
        assert_eq!(promises.against(7, of(1, 1)), None);
        promises.make(7, of(1, 5)).unwrap();
        assert_eq!(promises.against(7, of(2, 4)), Some(of(1, 5)));
        assert_eq!(promises.against(7, of(2, 6)), None);
        assert_eq!(promises.against(7, of(1, 4)), None, "a node knows what it does");
        assert_eq!(promises.against(8, of(2, 4)), None, "another slot");
        assert_eq!(promises.make(7, of(2, 4)), Err(of(1, 5)));
        assert_eq!(promises.against(7, of(1, 3)), None, "nothing was promised");
    }

    #[test]
    fn a_newer_promise_to_one_node_hides_none_to_another() {
        let mut promises = Promises::default();
        promises.make(7, of(2, 5)).unwrap();
        promises.make(7, of(1, 8)).unwrap();
        promises.make(7, of(1, 9)).unwrap();
        assert_eq!(promises.against(7, of(1, 4)), Some(of(2, 5)));
        assert_eq!(promises.against(7, of(1, 6)), None);
        assert_eq!(promises.against(7, of(2, 6)), Some(of(1, 9)));
        assert_eq!(promises.against(7, of(3, 6)), Some(of(1, 9)));
        promises.make(7, of(1, 7)).unwrap();
        assert_eq!(promises.against(7, of(2, 8)), Some(of(1, 9)), "the newest stands");
    }

    #[test]
    fn no_promise_is_forgotten_and_only_old_ones_hold_for_other_keys() {
        let (mut promises, neighbour) = (Promises::default(), 7 + SLOTS as u64);
        promises.make(7, of(1, 5)).unwrap();
        for other in 0..3 * LATEST_MAX as u64 {
            assert_eq!(promises.against(7, of(2, 4)), Some(of(1, 5)), "after {other} more");
            let is_merged = other >= LATEST_MAX as u64;
            assert_eq!(promises.against(neighbour, of(2, 4)).is_some(), is_merged);
            promises.make(8 + other % 100, of(3, 9)).unwrap();
        }
    }

    #[test]
    fn an_older_promise_for_another_key_of_the_slot_hides_none() {
        let (mut promises, neighbour) = (Promises::default(), 7 + SLOTS as u64);
        promises.make(7, of(1, 8)).unwrap();
        promises.make(neighbour, of(2, 5)).unwrap();
        assert_eq!(promises.against(neighbour, of(1, 4)), Some(of(2, 5)));
        assert_eq!(promises.against(7, of(2, 6)), Some(of(1, 8)));
        assert_eq!(promises.against(neighbour, of(3, 6)), None);
    }
}
