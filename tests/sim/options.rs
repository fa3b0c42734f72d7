//! The options of a simulation run, and the statistics of the cases that the run has exercised.

use std::time::Duration;

use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt, SeedableRng};
use ringlane_cluster_types::quorum::Replication;
use ringlane_ring::RingHash;
use ringlane_types::key::Databases;

use crate::workload::Shape;

/// A rule broken on purpose, to see that it is found out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sabotage {
    /// A replica says that it holds what it does not.
    AcknowledgeWithoutApplying,
    /// Deletions are not remembered.
    DropTombstones,
    /// Repairs and hints do not arrive.
    SkipRepair,
    /// A replica that is asked by another one has nothing.
    DenyCopies,
    /// A node that is asked to coordinate a read in place of another node responds without a
    /// quorum.
    TrustHedges,
    /// Copies that are to be made again are reported, and not sent.
    SendNoCopies,
    /// Replicas are informed that leases have zero duration, and so do not wait for the lease
    /// holders.
    ShortenGrants,
    /// A set or delete that is retried elsewhere may still execute on the node that received it
    /// first.
    UnfixVersions,
    /// Nodes do not advertise their zones.
    HideZones,
    /// The cluster manager is not notified of lost tombstones.
    HideLostTombstones,
    /// Cores do not report that writes have missed a replica.
    HideMissedReplicas,
    /// Replicas are sent one key of a transaction only.
    SendHalfTransactions,
    /// Data of any age is said to be current.
    TrustOldData,
    /// Nodes do not remember which other nodes had data.
    ForgetMembers,
    /// A node that has lost the memory of a core does not say so.
    HideLostCores,
    /// A power cut takes acknowledged writes from every disk.
    SyncNothing,
    /// A replica amends a large collection whatever its version is.
    IgnoreBases,
    /// A replica applies the commands of some deltas twice.
    AmendTwice,
    /// It is sent SPOP instead of what was drawn.
    LeaveChanceToReplicas,
    /// A replica skips the searches and removals in deltas.
    SkipRemovals,
    /// Each part of a long reply reads the collection's current state.
    RereadParts,
    /// A shard loads its snapshot and not its log.
    SkipLog,
    /// It keeps only the first piece of a collection.
    SkipPieces,
    /// A replica applies only the first part of a delta.
    SkipParts,
    /// A coordinator leaves large collections as a transaction has made them that it undoes.
    KeepTrials,
}

/// What a run is like.
#[derive(Clone, Debug)]
pub struct Options {
    pub replication: Replication,
    pub nodes: usize,
    pub cores: u16,
    pub ring_hash: RingHash,
    /// Databases whose keys are kept together.
    pub pinned: Databases,
    pub skew_max: i64,
    /// Whether nodes keep cluster time, while their system clocks step. Otherwise each keeps its
    /// skew, as with link version 17.
    pub cluster_time: bool,
    pub faults: bool,
    /// Whether the nodes keep their records in real shards.
    pub shards: bool,
    /// Frames per thousand that leave their link without capacity for a while.
    pub congested_per_mille: u32,
    /// Values longer than this count as long.
    pub long_bytes: usize,
    /// Whether every other read is allowed no value at first.
    pub limited_reads: bool,
    /// Whether members speak of versions that are still far away.
    pub lies: bool,
    /// Databases that the clients use; another one is flushed again and again.
    pub databases: u8,
    /// The copies of a node that has been dead for this long are made again.
    pub replace_after: Option<Duration>,
    /// Whether all clients count on one key, over a network so slow that several nodes coordinate it.
    pub contention: bool,
    /// Over how many zones the nodes are spread; 0 for none.
    pub zones: usize,
    /// Whether every key that is read is leased, for as long as can be.
    pub leases: bool,
    /// Whether nodes keep saying that they have lost tombstones, so that dead ones are forgotten at once.
    pub forgets_early: bool,
    /// Whether clients ask for transactions, and for single keys of those.
    pub transactions: bool,
    /// Whether they work on collections instead, which takes real shards.
    pub collections: bool,
    /// Whether they move jobs or amounts between keys, and audit the result.
    pub transfers: bool,
    /// On which types, and whether elements are so long that commands take several turns.
    pub shapes: &'static [Shape],
    pub long_elements: bool,
    /// Whether those shards, if they keep their data, also keep their memory.
    pub keeps_memory: bool,
    /// Whether operators keep raising the quorums and taking that back.
    pub changes_quorums: bool,
    /// Whether nodes start again with data of their former process, and the power fails now and then.
    pub keeps_data: bool,
    /// Whether a crash then takes all that one core had.
    pub loses_cores: bool,
    pub keeps_hints: bool,
    /// Whether transfers are slow, and nodes stop during them, each as soon as it is released.
    pub stops_early: bool,
    /// The work of a transaction's slice, if that is not the usual.
    pub slice_work: Option<usize>,
    pub compare_every: Duration,
    pub sabotage: Option<Sabotage>,
    pub trace: bool,
}

impl Options {
    pub fn of_seed(seed: u64) -> Self {
        let mut random = Xoshiro256PlusPlus::seed_from_u64(seed ^ 0x0b5e55ed);
        let quorums = [(3, 2, 2), (3, 2, 2), (3, 2, 2), (3, 3, 1), (3, 1, 3), (2, 2, 1), (5, 3, 3)];
        let (n, w, r) = quorums[random.random_range(0..quorums.len())];
        Self {
            replication: Replication::new(n, w, r).expect("valid"),
            nodes: n as usize + random.random_range(0..3),
            cores: random.random_range(1..3),
            ring_hash: if seed % 7 < 3 { RingHash::Slots } else { RingHash::Xxh3 },
            skew_max: random.random_range(0..3) * 1500,
            cluster_time: false,
            faults: random.random_range(0..20) != 0,
            shards: random.random_range(0..3) == 0,
            congested_per_mille: [0, 5, 50][random.random_range(0..3)],
            long_bytes: [0, 1 << 14][random.random_range(0..2)],
            limited_reads: random.random_range(0..2) == 0,
            lies: seed.is_multiple_of(4),
            databases: if seed.is_multiple_of(3) { 3 } else { 1 },
            pinned: Databases::NONE,
            replace_after: (seed % 5 < 2).then_some(Duration::from_secs(2)),
            contention: false,
            zones: [0, 0, 2, 3][random.random_range(0..4)],
            leases: random.random_range(0..3) == 0,
            forgets_early: random.random_range(0..6) == 0,
            transactions: false,
            collections: false,
            transfers: false,
            shapes: &Shape::ALL[[0..2, 2..4, 0..4][seed as usize / 2 % 3].clone()],
            long_elements: false,
            keeps_memory: seed.is_multiple_of(2),
            changes_quorums: false,
            keeps_data: false,
            loses_cores: false,
            keeps_hints: true,
            stops_early: false,
            slice_work: None,
            compare_every: Duration::from_secs(2),
            sabotage: None,
            trace: false,
        }
    }

    /// The memory of a real shard. A collection that grows passes through all classes, and none may be evicted.
    pub fn shard_bytes(&self) -> u64 {
        match (self.collections, self.long_elements) {
            (false, _) => 1 << 20,
            (true, false) => 16 << 20,
            (true, true) => 64 << 20,
        }
    }

    /// The same for a cluster in which nothing fails but what the test has fail.
    pub fn without_faults(seed: u64) -> Self {
        let calm = Self::of_seed(seed);
        Self {
            faults: false,
            leases: false,
            congested_per_mille: 0,
            lies: false,
            databases: 1,
            ..calm
        }
    }
}

/// What a run has exercised.
#[derive(Clone, Debug, Default)]
pub struct Stats {
    pub acknowledged: u64,
    pub unclear: u64,
    pub transactions: u64,
    /// Those that were refused after they had begun.
    pub undone: u64,
    pub replied_in_parts: u64,
    /// Commands that went into a backlog.
    pub replied_later: u64,
    /// Cores that have taken over their memory.
    pub warm_starts: u64,
    pub collections_copied: u64,
    /// Holds of a tag.
    pub sliced: u64,
    /// Intents in doubt that committed, and those that did not.
    pub recovered: u64,
    pub rolled_back: u64,
    pub crashes: u64,
    /// Those while another node was dead, and replaced.
    pub crashes_beyond: u64,
    /// And restarts of all nodes at once.
    pub power_cuts: u64,
    /// Starts with data.
    pub restored: u64,
    pub partitions: u64,
    pub pauses: u64,
    pub resets: u64,
    pub refused: u64,
    pub joins: u64,
    pub leaves: u64,
    pub lost: u64,
    pub duplicated: u64,
    pub hints: u64,
    pub repairs: u64,
    pub retries: u64,
    pub filled: u64,
    pub forwarded: u64,
    pub hedged: u64,
    pub congested: u64,
    pub put_off: u64,
    pub versions_refused: u64,
    pub flushes: u64,
    pub leased_reads: u64,
    pub leases_revoked: u64,
    pub promotions: u64,
    /// The most changes of the quorums that a node was seen to know.
    pub quorum_changes: u64,
    /// Nodes that were forgotten, and have dropped their records.
    pub redundant: u64,
    /// Bytes of gossip, and of frames between cluster managers.
    pub manager_bytes: u64,
    pub events: u64,
}

impl Stats {
    pub fn add(&mut self, other: &Stats) {
        self.acknowledged += other.acknowledged;
        self.unclear += other.unclear;
        self.transactions += other.transactions;
        self.undone += other.undone;
        self.replied_in_parts += other.replied_in_parts;
        self.replied_later += other.replied_later;
        self.warm_starts += other.warm_starts;
        self.collections_copied += other.collections_copied;
        self.sliced += other.sliced;
        self.recovered += other.recovered;
        self.rolled_back += other.rolled_back;
        self.crashes += other.crashes;
        self.crashes_beyond += other.crashes_beyond;
        self.power_cuts += other.power_cuts;
        self.restored += other.restored;
        self.partitions += other.partitions;
        self.pauses += other.pauses;
        self.resets += other.resets;
        self.refused += other.refused;
        self.joins += other.joins;
        self.leaves += other.leaves;
        self.lost += other.lost;
        self.duplicated += other.duplicated;
        self.hints += other.hints;
        self.repairs += other.repairs;
        self.retries += other.retries;
        self.filled += other.filled;
        self.forwarded += other.forwarded;
        self.hedged += other.hedged;
        self.congested += other.congested;
        self.put_off += other.put_off;
        self.versions_refused += other.versions_refused;
        self.flushes += other.flushes;
        self.leased_reads += other.leased_reads;
        self.leases_revoked += other.leases_revoked;
        self.promotions += other.promotions;
        self.quorum_changes += other.quorum_changes;
        self.redundant += other.redundant;
        self.manager_bytes += other.manager_bytes;
        self.events += other.events;
    }
}
