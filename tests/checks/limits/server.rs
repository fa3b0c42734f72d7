//! Sends commands to a simulated node, and reads whole keys from it.

use ringlane_protocol::resp::RedisReply;
use ringlane_shard::Eviction;
use ringlane_simulation::{Connection, SimNode, Simulation};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::commands::{Words, error_of, words};

/// The errors after which a write may or may not take effect.
const OPEN_OUTCOMES: [&str; 3] = ["NOREPLICAS", "TRYAGAIN", "ERR outcome unknown"];

/// A summary of a key's value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Contents {
    type_name: String,
    pub length: usize,
    hash: u64,
    pub ttl: Option<Ttl>,
    /// A hash of the fields that expire, each with its [`Ttl`].
    expiring_fields: u64,
}

/// The magnitude of a TTL. The subject and the model have different clocks, and generated TTLs
/// differ manifold.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ttl(u32);

impl Ttl {
    /// Reads a reply in milliseconds.
    fn of(reply: &RedisReply) -> Option<Self> {
        reply.number()?.checked_ilog2().map(Self)
    }
}

pub struct Server {
    pub simulation: Simulation,
    /// The node that clients connect to.
    pub node: usize,
    calls: usize,
}

impl Server {
    pub fn new(simulation: Simulation) -> Self {
        Self { simulation, node: 0, calls: 0 }
    }

    /// Sends a pipeline on a new connection. `None` if that is closed or gets no reply.
    pub fn call(&mut self, pipeline: &[Words]) -> Option<Vec<RedisReply>> {
        self.calls += 1;
        if self.simulation.shape.has_leader() {
            self.simulation.wait_for("one node leads", |it| it.leaders().len() == 1).ok()?;
            self.node = self.simulation.leaders()[0];
        }
        let core = self.calls / 7 % self.simulation.shape.cores();
        let mut connection = Connection::open(&mut self.simulation, self.node, core)?;
        let replies = connection.call(&mut self.simulation, pipeline);
        connection.close(&self.simulation);
        replies.ok()
    }

    /// `Ok(None)` if the key does not exist, and an error if the server refuses to show it.
    pub fn read(&mut self, key: &str) -> Result<Option<Contents>, String> {
        let mut call = |commands: &[&str]| {
            let pipeline = Vec::from_iter(commands.iter().map(|it| words(&it.replace("KEY", key))));
            let replies = self.call(&pipeline).ok_or("no reply")?;
            match replies.iter().find_map(error_of) {
                Some(error) => Err(error.to_owned()),
                None => Ok(replies),
            }
        };
        let head = call(&["TYPE KEY", "PTTL KEY"])?;
        let (type_name, ttl) = (head[0].text(), Ttl::of(&head[1]));
        let replies = call(match &*type_name {
            "none" => return Ok(None),
            "string" => &["GET KEY"],
            "list" => &["LRANGE KEY 0 -1"],
            "set" => &["SMEMBERS KEY"],
            "hash" => &["HGETALL KEY"],
            "zset" => &["ZRANGE KEY 0 -1 WITHSCORES"],
            "ReJSON-RL" => &["JSON.GET KEY"],
            "MBbloom--" => &["DUMP KEY"],
            _ => &["XRANGE KEY - +", "XINFO GROUPS KEY"],
        })?;
        let length = replies[0].list().len() + replies[0].bytes().len();
        // The key has gone between two of these reads.
        if head[1].number() == Some(-2)
            || length == 0 && !matches!(&*type_name, "string" | "stream")
        {
            return Ok(None);
        }
        let hash = match &*type_name {
            "set" => unordered_hash(replies[0].list().chunks(1)),
            "hash" => unordered_hash(replies[0].list().chunks(2)),
            _ => hash(&replies),
        };
        let mut expiring_fields = 0_u64;
        if type_name == "hash" && length > 0 {
            let fields = Vec::from_iter(replies[0].list().iter().step_by(2).map(RedisReply::text));
            let ttls = call(&[&format!("HPTTL KEY FIELDS {} {}", fields.len(), fields.join(" "))])?;
            for (field, ttl) in fields.iter().zip(ttls[0].list()) {
                let hash = Ttl::of(ttl).map(|it| xxh3_64_with_seed(field.as_bytes(), it.0.into()));
                expiring_fields = expiring_fields.wrapping_add(hash.unwrap_or(0));
            }
        }
        Ok(Some(Contents { type_name, length, hash, ttl, expiring_fields }))
    }

    /// How often the shards have set out to evict, because the node was above its memory limit.
    pub fn repayments(&self) -> u64 {
        let cores = self.simulation.nodes.iter().flatten().flat_map(SimNode::cores);
        cores.map(|core| core.engine().shard().repayments()).sum()
    }

    /// Whether the eviction policy may drop a key.
    pub fn may_evict(&self, has_ttl: bool) -> bool {
        match self.simulation.shape.config.eviction {
            Eviction::None => false,
            Eviction::Ttl
            | Eviction::VolatileLru
            | Eviction::VolatileLfu
            | Eviction::VolatileRandom => has_ttl,
            _ => true,
        }
    }
}

/// Whether a reply leaves it open if its command takes effect.
pub fn is_open(reply: &RedisReply) -> bool {
    error_of(reply).is_some_and(|error| OPEN_OUTCOMES.iter().any(|it| error.starts_with(it)))
        || reply.list().iter().any(is_open)
}

pub fn hash(replies: &[RedisReply]) -> u64 {
    replies.iter().fold(1, |seed, reply| match reply {
        RedisReply::List(items) => xxh3_64_with_seed(&hash(items).to_le_bytes(), seed),
        RedisReply::Bytes(bytes) => xxh3_64_with_seed(bytes, seed),
        other => xxh3_64_with_seed(format!("{other:?}").as_bytes(), seed),
    })
}

pub fn unordered_hash<'r>(groups: impl Iterator<Item = &'r [RedisReply]>) -> u64 {
    groups.map(hash).fold(0, u64::wrapping_add)
}
