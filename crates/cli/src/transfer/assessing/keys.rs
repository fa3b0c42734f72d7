//! Scans the keys of a server for their types, and estimates their memory in Ringlane.
//!
//! A plain sample would miss the few huge keys that can hold most of the data. So every key is asked
//! for its type and for its size in Redis, which costs little and does not count as a use. Keys of one
//! type and of sizes within a factor of two form a *stratum*. The first keys of each are weighed, and
//! their ratio to Redis' size is applied to the whole stratum.

use std::collections::BTreeMap;
use std::io;
use std::time::Instant;

use ringlane_types::ValueType;
use ringlane_types::key::{Database, KEY_BYTES_MAX, KeyBuf};

use super::report::{Report, Topic};
use super::sampling::{self, Found};
use super::server::{Server, checked, is_refusal};
use super::weighing::Scale;
use crate::client::RedisReply;
use crate::client::resp::Pipelined;
use crate::transfer::pace::Pace;
use crate::transfer::survey::select;
use crate::transfer::tally::KeyName;
use crate::transfer::{REPORT_EVERY, database, peer};

/// The keys of a stratum that are weighed: as many as have these bytes, within these bounds.
const WEIGHED_BYTES: u64 = 8 << 20;
const WEIGHED_MIN: u64 = 8;
const WEIGHED_MAX: u64 = 200;
/// The longest string that a node takes without `--max-item-size`.
const STRING_BYTES_MAX: u64 = 512 << 20;
/// Most types that are counted apart.
const TYPES_MAX: usize = 64;

/// What the keys need in Ringlane.
#[derive(Clone, Copy, Default)]
pub(super) struct Data {
    /// The items and their index, as `used_memory` counts them.
    pub(super) bytes: u64,
    pub(super) longest_string: u64,
    pub(super) largest_collection: u64,
    /// Some keys are not counted.
    pub(super) is_partial: bool,
}

/// Some keys, and a description of the first.
#[derive(Default)]
struct Counted {
    keys: u64,
    first: String,
}

#[derive(Default)]
struct Stratum {
    keys: u64,
    redis_bytes: u64,
    /// The size in Redis of its largest key, unless these are strings.
    largest_collection: u64,
    /// How many keys were weighed or could not be read.
    tried: u64,
    /// The size of the weighed keys in Redis, and in Ringlane.
    weighed_redis_bytes: u64,
    weighed_bytes: u64,
    /// Why a key could not be read.
    refusal: Option<String>,
}

/// The scan of one database.
struct DatabaseScan {
    number: u64,
    /// By type, and by the logarithm of the size.
    strata: BTreeMap<(usize, u32), Stratum>,
    /// The string that is largest in Redis, with that size.
    largest_string: (u64, Vec<u8>),
}

pub(super) struct KeyScan {
    pace: Pace,
    /// The keys of a database after which its scan ends.
    sample: Option<u64>,
    scale: Scale,
    reported: Instant,
    scanned: u64,
    /// The keys that `sample` has left out.
    extrapolated: u64,
    data: Data,
    types: BTreeMap<String, u64>,
    /// The keys that cannot move, by topic and name.
    blocked: BTreeMap<(Topic, String), Counted>,
    /// The keys whose type is unknown, and those of which only the size is.
    untyped: Counted,
    unweighed: Counted,
    /// Why there are more keys than were scanned.
    gaps: Vec<String>,
}

impl Counted {
    fn add(&mut self, keys: u64, describe: impl FnOnce() -> String) {
        if self.keys == 0 {
            self.first = describe();
        }
        self.keys += keys;
    }

    fn amount(&self) -> String {
        format!("{} {}", self.keys, if self.keys == 1 { "key" } else { "keys" })
    }
}

impl KeyScan {
    pub(super) fn new(scale: Scale, rate: u32, sample: Option<u64>) -> Self {
        Self {
            pace: Pace::new(Some(rate)),
            sample,
            scale,
            reported: Instant::now(),
            scanned: 0,
            extrapolated: 0,
            data: Data::default(),
            types: BTreeMap::new(),
            blocked: BTreeMap::new(),
            untyped: Counted::default(),
            unweighed: Counted::default(),
            gaps: Vec::new(),
        }
    }

    pub(super) fn add_gap(&mut self, gap: String) {
        self.gaps.push(gap);
    }

    pub(super) fn read(&mut self, server: &mut Server<'_>) -> io::Result<()> {
        if server.survey.field("redis_version").is_none() {
            let count = Database::COUNT_MAX;
            self.add_gap(format!("without INFO, databases from {count} on and shards are unknown"));
        }
        for (number, announced) in server.survey.databases.clone() {
            select(server.wire()?, number)?.map_err(io::Error::other)?;
            self.read_database(server, number, announced)?;
            server.disconnect();
        }
        let gap = server.survey.later_gap(server.port)?;
        self.gaps.extend(gap);
        Ok(())
    }

    /// `announced` is the number of keys that INFO has shown.
    fn read_database(
        &mut self,
        server: &mut Server<'_>,
        number: u64,
        announced: u64,
    ) -> io::Result<()> {
        let mut scan =
            DatabaseScan { number, strata: BTreeMap::new(), largest_string: (0, Vec::new()) };
        let mut cursor = b"0".to_vec();
        let mut scanned = 0;
        let is_whole = loop {
            let keys = match peer::scan(server.wire()?, &mut cursor) {
                Err(error) if is_refusal(&error.to_string()) => {
                    self.add_gap(format!("SCAN is refused ({error})"));
                    return Ok(());
                }
                keys => keys?,
            };
            for keys in keys.chunks(self.pace.batch()) {
                self.pace.wait(keys.len());
                self.read_keys(server, keys, &mut scan)?;
                scanned += keys.len() as u64;
                if self.reported.elapsed() >= REPORT_EVERY {
                    let all = announced.max(scanned);
                    eprintln!("{}: {scanned} of {all} keys of database {number}", server.port);
                    self.reported = Instant::now();
                }
            }
            if cursor == b"0" || self.sample.is_some_and(|sample| scanned >= sample) {
                break cursor == b"0";
            }
        };
        let mut all = scanned;
        if !is_whole {
            let size = server.ask(&[b"DBSIZE"])?.ok().and_then(|it| it.number());
            all = size.map_or(announced, i64::unsigned_abs).max(scanned);
            if all == scanned {
                self.add_gap(format!("database {number} has more keys than --sample"));
            }
        }
        self.scanned += scanned;
        self.extrapolated += all - scanned;
        self.add_up(&scan, all as f64 / scanned.max(1) as f64);
        self.check_length(server, &scan)
    }

    fn read_keys(
        &mut self,
        server: &mut Server<'_>,
        keys: &[Vec<u8>],
        scan: &mut DatabaseScan,
    ) -> io::Result<()> {
        let mut commands = Pipelined::default();
        for key in keys {
            commands.push(&[b"TYPE", key]);
            commands.push(&[b"MEMORY", b"USAGE", key]);
        }
        let replies = commands.ask(server.wire()?)?;
        for (key, replies) in keys.iter().zip(replies.as_chunks::<2>().0.iter()) {
            let name = KeyName { database: scan.number, key };
            let Some((database, value_type)) = self.classify(&name, &replies[0]) else { continue };
            match checked(b"MEMORY USAGE", &replies[1]) {
                Ok(&RedisReply::Number(bytes @ 1..)) => {
                    let key = KeyBuf { database, bytes: key.clone() };
                    let found = Found { key, value_type, redis_bytes: bytes.unsigned_abs() };
                    self.add(server, &found, scan)?;
                }
                // It has gone meanwhile.
                Ok(_) => {}
                Err(why) => self.unweighed.add(1, || why),
            }
        }
        Ok(())
    }

    /// Counts a key by its reply to TYPE. `None` unless Ringlane can store it.
    fn classify(
        &mut self,
        name: &KeyName<'_>,
        reply: &RedisReply,
    ) -> Option<(Database, ValueType)> {
        let mut type_name = match checked(b"TYPE", reply) {
            Ok(reply) if reply.bytes() == b"none" => return None,
            Ok(reply) => reply.text(),
            Err(why) => {
                self.untyped.add(1, || why);
                return None;
            }
        };
        let value_type = ValueType::ALL.into_iter().find(|it| it.name() == type_name);
        if self.types.len() >= TYPES_MAX && !self.types.contains_key(&type_name) {
            type_name = "other".into();
        }
        *self.types.entry(type_name.clone()).or_default() += 1;
        let (topic, subject, why) = match (database(name.database), value_type) {
            _ if matches!(&*type_name, "MBbloom--" | "bloomfltr") => {
                (Topic::Type, type_name, ringlane_rdb::FOREIGN_FILTER.into())
            }
            (_, None) => (Topic::Type, type_name, "Ringlane lacks this type".into()),
            (Err(why), _) => (Topic::Keys, "database".into(), why),
            _ if name.key.len() > KEY_BYTES_MAX => {
                (Topic::Keys, "name".into(), format!("a key has at most {KEY_BYTES_MAX} bytes"))
            }
            (Ok(database), Some(value_type)) => return Some((database, value_type)),
        };
        let blocked = self.blocked.entry((topic, subject)).or_default();
        blocked.add(1, || format!("such as {name}; {why}"));
        None
    }

    fn add(
        &mut self,
        server: &mut Server<'_>,
        found: &Found,
        scan: &mut DatabaseScan,
    ) -> io::Result<()> {
        let Found { key, value_type, redis_bytes } = found;
        if *value_type == ValueType::String && *redis_bytes > scan.largest_string.0 {
            scan.largest_string = (*redis_bytes, key.bytes.clone());
        }
        let stratum = scan.strata.entry((*value_type as usize, redis_bytes.ilog2())).or_default();
        stratum.keys += 1;
        stratum.redis_bytes = stratum.redis_bytes.saturating_add(*redis_bytes);
        if *value_type != ValueType::String {
            stratum.largest_collection = stratum.largest_collection.max(*redis_bytes);
        }
        // The same for all its keys, or smaller ones would be preferred.
        let wanted = (WEIGHED_BYTES >> redis_bytes.ilog2()).clamp(WEIGHED_MIN, WEIGHED_MAX);
        if stratum.tried >= wanted {
            return Ok(());
        }
        let sample = sampling::read(server, found)?;
        match sample.and_then(|it| it.map(|it| self.scale.weigh(&it)).transpose()) {
            Ok(None) => return Ok(()),
            Ok(Some(bytes)) => {
                stratum.weighed_bytes = stratum.weighed_bytes.saturating_add(bytes);
                stratum.weighed_redis_bytes =
                    stratum.weighed_redis_bytes.saturating_add(*redis_bytes);
            }
            Err(why) => stratum.refusal = Some(why),
        }
        stratum.tried += 1;
        Ok(())
    }

    /// Adds the memory of a database, in which each scanned key stands for `factor` keys.
    fn add_up(&mut self, scan: &DatabaseScan, factor: f64) {
        for stratum in scan.strata.values() {
            if stratum.weighed_redis_bytes > 0 {
                let ratio = stratum.weighed_bytes as f64 / stratum.weighed_redis_bytes as f64;
                let bytes = stratum.redis_bytes as f64 * ratio * factor;
                self.data.bytes = self.data.bytes.saturating_add(bytes as u64);
                let largest = (stratum.largest_collection as f64 * ratio) as u64;
                self.data.largest_collection = self.data.largest_collection.max(largest);
            } else if let Some(why) = &stratum.refusal {
                self.unweighed.add(stratum.keys, || why.clone());
            }
        }
    }

    fn check_length(&mut self, server: &mut Server<'_>, scan: &DatabaseScan) -> io::Result<()> {
        let (redis_bytes @ 1.., key) = &scan.largest_string else { return Ok(()) };
        let length = server.ask(&[b"STRLEN", key])?.ok().and_then(|it| it.number());
        let length = length.map_or(*redis_bytes, i64::unsigned_abs);
        self.data.longest_string = self.data.longest_string.max(length);
        if length > STRING_BYTES_MAX {
            let name = KeyName { database: scan.number, key };
            let why = "a string above 512MiB needs --max-item-size, which is at most 1GiB";
            let blocked = self.blocked.entry((Topic::Keys, "length".into())).or_default();
            blocked.add(1, || format!("or more, such as {name}; {why}"));
        }
        Ok(())
    }

    /// Returns the data, unless there is some but none could be weighed.
    pub(super) fn judge(mut self, report: &mut Report) -> Option<Data> {
        for ((topic, name), keys) in &self.blocked {
            report.blocks(*topic, name, &format!("{}, {}", keys.amount(), keys.first));
        }
        self.gaps.iter().for_each(|gap| report.not_checked(Topic::Keys, "unseen", gap));
        for (name, keys) in [("types", &self.untyped), ("sizes", &self.unweighed)] {
            if keys.keys > 0 {
                report.not_checked(
                    Topic::Keys,
                    name,
                    &format!("{}: {}", keys.amount(), keys.first),
                );
            }
        }
        if self.extrapolated > 0 {
            let text = format!(
                "{} keys are beyond --sample, so rare types and rare large keys may be missing",
                self.extrapolated
            );
            report.not_checked(Topic::Keys, "unscanned", &text);
        }
        report.keys = self.scanned;
        report.types = self.types;
        self.data.is_partial = !self.gaps.is_empty() || self.untyped.keys + self.unweighed.keys > 0;
        report.data_bytes = Some(self.data.bytes).filter(|it| *it > 0 || !self.data.is_partial);
        report.is_lower_bound = self.data.is_partial;
        report.data_bytes.map(|_| self.data)
    }
}
