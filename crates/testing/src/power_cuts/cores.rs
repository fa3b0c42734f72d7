//! The simulated server process of the power-cut tests: executes commands on one engine per core,
//! lists the items, and recovers them from the simulated disk.

use std::collections::BTreeMap;
use std::sync::Arc;

use bumpalo::Bump;
use xxhash_rust::xxh3::xxh3_64;

use crate::node::Replies;
use ringlane_cluster_types::link::Peer;
use ringlane_coordinator::ClientRef;
use ringlane_engine::cluster::PeerOutbox;
use ringlane_engine::{Engine, EngineConfig, Outbox, Session, Transaction};
use ringlane_journal::{
    JournalBase, JournalDisk, JournalLayout, JournalRecord, JournalRecovery, Placement, RenameGate,
};
use ringlane_protocol::{Context, Limits};
use ringlane_shard::{Eviction, ShardConfig};
use ringlane_snapshot::{CoreSummary, SavedRecords};
use ringlane_types::ValueType;
use ringlane_types::call::{Arguments, Call, KeyCommand};
use ringlane_types::hash::{HashSecret, core_of};
use ringlane_types::key::{Database, Key};
use ringlane_types::request::{Consistency, Operation, Request, Response};
use ringlane_types::time::{Deadline, Instant};

/// The keys that are looked at, in each of the first databases.
pub(super) const KEYS: [&str; 10] =
    ["a", "b", "c", "d", "list", "queue", "set", "hash", "zset", "x"];
pub(super) const DATABASES: u8 = 2;

/// All that clients can see of an item; of its value, a hash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Seen {
    pub(super) deadline: Deadline,
    version: u64,
    flags: u32,
    marks: u8,
    value_type: ValueType,
    value: u64,
}

impl Seen {
    /// A collection on which a long command is in progress. No client can read it, so it matches
    /// any contents.
    pub(super) const UNKNOWN: Self = Self {
        deadline: Deadline::NEVER,
        version: u64::MAX,
        flags: 0,
        marks: 0,
        value_type: ValueType::List,
        value: 0,
    };
}

/// The items of a node, by the database that clients know.
pub(super) type Items = BTreeMap<(u8, &'static str), Seen>;

/// A snapshot: the records and the summary of each core.
pub(super) struct Saved {
    pub(super) base: JournalBase,
    pub(super) files: Vec<(Vec<u8>, CoreSummary)>,
}

/// The cores of a process.
pub(super) struct Cores {
    pub(super) engines: Vec<Engine>,
    /// Transactions on their way, each with the core that it goes to.
    pub(super) travelling: Vec<(u32, Box<Transaction>)>,
    pub(super) rename_gate: Arc<RenameGate>,
    seed: u64,
    clients: u32,
}

/// What a client sends to other cores.
struct Sent<'s>(&'s mut Vec<(u32, Box<Transaction>)>, ClientRef);

impl PeerOutbox for Sent<'_> {
    fn buffer_for(&mut self, _to: Peer) -> Option<&mut Vec<u8>> {
        None
    }
}

impl Outbox for Sent<'_> {
    fn send(&mut self, _: u32, _: u32, _: Consistency, _: &Request<'_>) {
        unreachable!("single commands are given to the core of their key");
    }

    fn transact(&mut self, core: u32, transaction: Box<Transaction>) {
        self.0.push((core, transaction));
    }

    fn requester(&self, sequence: u32) -> ClientRef {
        ClientRef { sequence, ..self.1 }
    }

    fn is_full(&self) -> bool {
        false
    }
}

impl Cores {
    /// Empty ones, among which `seed` divides the keys.
    pub(super) fn new(core_count: u32, memory_bytes: u64, seed: u64) -> Self {
        let secret = Arc::new(HashSecret::of_seed(seed));
        let rename_gate = Arc::<RenameGate>::default();
        rename_gate.open(0);
        let engine = |core| {
            let mut engine = Engine::new(EngineConfig {
                core,
                core_count,
                hash_seed: seed,
                hash_secret: secret.clone(),
                shard: ShardConfig {
                    memory_bytes,
                    item_bytes_max: 256 << 10,
                    eviction: Eviction::Lru,
                },
                default_ttl: None,
                pipeline_requests_max: 64,
                pipeline_bytes_max: 1 << 20,
            });
            engine.shard_mut().expect_replay();
            engine.shard_mut().set_rename_gate(rename_gate.clone());
            engine
        };
        Self {
            engines: (0..core_count).map(engine).collect(),
            travelling: Vec::new(),
            rename_gate,
            seed,
            clients: 0,
        }
    }

    pub(super) fn owner(&self, key: &[u8]) -> usize {
        core_of(key, self.seed, self.engines.len() as u32) as usize
    }

    /// Does what a starting node does.
    pub(super) fn recover(
        &mut self,
        disk: &impl JournalDisk,
        saved: Option<&Saved>,
        now: Instant,
    ) -> JournalRecovery {
        let recovery =
            JournalRecovery::plan(disk, saved.map(|it| it.base)).expect("it can be read");
        let mut layout = JournalLayout::default();
        if let Some(saved) = saved.filter(|_| recovery.fault.is_none()) {
            layout.shown = saved.files[0].1.shown;
            for (records, summary) in &saved.files {
                for (mut record, number) in SavedRecords::new(records).map(Result::unwrap).zip(0..)
                {
                    let stored = record.key.database.index();
                    if number >= summary.flushed[stored] {
                        record.key.database = layout.shown[stored];
                        let owner = self.owner(record.key.bytes);
                        self.engines[owner].shard_mut().load_record(&record, now);
                    }
                }
            }
        }
        let mut batches = vec![Vec::new(); self.engines.len()];
        let mut placement = Placement::default();
        let owner = |key: Key<'_>| self.owner(key.bytes);
        let visit = |change: &JournalRecord<'_>| _ = placement.put(change, owner, &mut batches);
        let replay = recovery
            .replay(disk, (layout, BTreeMap::new()), |_| true, visit)
            .expect("it was checked");
        for (engine, batch) in self.engines.iter_mut().zip(batches) {
            engine.shard_mut().replay_changes(&batch, now);
        }
        for (key, holder) in placement.take_strays() {
            let records = self.engines[holder].shard_mut().take_stray(&key, now);
            let owner = self.owner(&key.bytes);
            self.engines[owner].shard_mut().replay_changes(&records, now);
        }
        for engine in &mut self.engines {
            engine.shard_mut().end_replay(now);
            engine.take_replayed_layout(&replay);
            engine.shard_mut().end_loading(replay.next_version, now);
        }
        recovery
    }

    /// Has a new client of `core` send `input`, and leave when a transaction is on its way.
    pub(super) fn feed(&mut self, core: usize, mut input: &[u8], now: Instant) {
        let (scratch, limits, engine) = (Bump::new(), Limits::default(), &mut self.engines[core]);
        let secret = engine.config().hash_secret.clone();
        let context = Context { limits: &limits, now, hash_secret: &secret, scratch: &scratch };
        let (mut session, before) = (Session::default(), self.travelling.len());
        self.clients += 1;
        let client =
            ClientRef { core: core as u32, connection: self.clients, ..ClientRef::default() };
        let mut out = Replies { unread_max: usize::MAX, ..Replies::default() };
        while self.travelling.len() == before && (!input.is_empty() || session.has_transaction()) {
            let mut outbox = Sent(&mut self.travelling, client);
            input = &input
                [engine.feed(&mut session, input, &context, &mut out, &mut outbox).consumed..];
            engine.resume(&mut session, now, &mut out, &mut outbox);
        }
    }

    /// What clients can see.
    pub(super) fn items(&mut self, now: Instant) -> Items {
        let keys = (0..DATABASES).flat_map(|database| KEYS.map(|name| (database, name)));
        keys.filter_map(|key| Some((key, self.seen(key, now)?))).collect()
    }

    fn seen(&mut self, (database, name): (u8, &str), now: Instant) -> Option<Seen> {
        let (key, owner) = (name.as_bytes(), self.owner(name.as_bytes()));
        let engine = &mut self.engines[owner];
        let database = engine.databases().stored(Database::from_bits(database));
        let hash = engine.shard().hash_key(Key { database, bytes: key });
        if engine.unfinished_keys().any(|it| it == hash) {
            return Some(Seen::UNKNOWN);
        }
        let record = engine.shard().record(key, hash, now)?;
        let (item, version, value_type) = (record.item?, record.version, record.value_type);
        let (deadline, flags, marks) = (item.deadline, item.flags, item.marks);
        let seen = |value| Some(Seen { deadline, version, flags, marks, value_type, value });
        // With the number of strings whose order counts.
        let (function, arguments, ordered): (_, &[u8], _) = match value_type {
            ValueType::String => return seen(xxh3_64(&item.value.to_vec())),
            ValueType::List => (KeyCommand::LRange, b"$1\r\n0\r\n$2\r\n-1\r\n", usize::MAX / 2),
            ValueType::Stream => (KeyCommand::XRange, b"$1\r\n-\r\n$1\r\n+\r\n", usize::MAX / 2),
            ValueType::Json => (KeyCommand::JsonGet, b"", usize::MAX / 2),
            ValueType::Bloom => (KeyCommand::BloomInfo, b"", usize::MAX / 2),
            ValueType::Set => (KeyCommand::SMembers, b"", 1),
            ValueType::Hash => (KeyCommand::HGetAll, b"", 2),
            ValueType::SortedSet => (
                KeyCommand::ZRange,
                b"$1\r\n0\r\n$2\r\n-1\r\n$10\r\nWITHSCORES\r\n",
                usize::MAX / 2,
            ),
        };
        let operation = Operation::Call(Call::new(function, Arguments(arguments)));
        let Response::Data(data) =
            engine.shard_mut().execute(&Request { key, hash, operation }, now)
        else {
            panic!("{name} cannot be read");
        };
        if ordered > 2 {
            return seen(xxh3_64(data.0));
        }
        let lines: Vec<_> = data.0.split_inclusive(|byte| *byte == b'\n').skip(1).collect();
        seen(lines.chunks(2 * ordered).map(|it| xxh3_64(&it.concat())).fold(0, u64::wrapping_add))
    }
}
