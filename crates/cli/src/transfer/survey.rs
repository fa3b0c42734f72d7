//! Finds out what a server that speaks the Redis protocol holds, and why reading it may not yield all
//! data. Each such reason is a *gap*.

use std::collections::BTreeMap;
use std::io;
use std::ops::RangeInclusive;

use super::libraries;
use super::peer::{demand, keyspace_line};
use crate::client::{Port, RedisReply, Wire, resp};
use ringlane_config::values::printable;
use ringlane_types::key::Database;

/// What a server says about itself.
pub(super) struct Survey {
    info: String,
    /// The databases that may have keys and can be selected, with the number of keys that INFO shows.
    pub(super) databases: BTreeMap<u64, u64>,
    /// `Some` for a node of a Redis Cluster.
    pub(super) shard: Option<Shard>,
    /// The server hides keys that it has.
    pub(super) gaps: Vec<String>,
    /// It shows all its keys, but those may not be all that the user means.
    pub(super) doubts: Vec<String>,
}

/// A node's part of a Redis Cluster.
#[derive(Debug, Default)]
pub(super) struct Shard {
    /// The id of the node or, for a replica, of its primary.
    primary: String,
    slots: Vec<RangeInclusive<u16>>,
    is_migrating: bool,
    /// The address of each primary that has slots, by its id.
    primaries: BTreeMap<String, String>,
}

impl Survey {
    pub(super) fn of(port: Port<'_>) -> io::Result<Self> {
        let wire = &mut resp::open(port, 0)?;
        let info = demand(wire, &[b"INFO"])?.text();
        Self::with_info(port, wire, info)
    }

    /// Continues with the server's reply to INFO, which may be empty.
    pub(super) fn with_info(port: Port<'_>, wire: &mut Wire, info: String) -> io::Result<Self> {
        let databases = BTreeMap::from_iter(info.lines().filter_map(keyspace_line));
        let mut survey =
            Self { info, databases, shard: None, gaps: Vec::new(), doubts: Vec::new() };
        if survey.field("loading") == Some("1") {
            return Err(io::Error::other("it is still loading"));
        }
        survey.doubts.extend(lost_primary(port, &survey.info));
        survey.gaps.extend(dead_members(port, &survey.info));
        if survey.field("cluster_enabled") == Some("1") {
            match resp::ask(wire, &[b"CLUSTER", b"NODES"])? {
                RedisReply::Error(why) => survey.doubts.push(format!(
                    "{port} has only a part of its cluster's keys, and refuses CLUSTER NODES ({})",
                    printable(&why)
                )),
                nodes => survey.shard = Some(Shard::parse(&nodes.text())),
            }
        }
        survey.find_databases(port, wire)?;
        Ok(survey)
    }

    pub(super) fn field(&self, name: &str) -> Option<&str> {
        field(&self.info, name)
    }

    /// The primaries with slots in the server's Redis Cluster, as far as it shows them.
    pub(super) fn primary_count(&self) -> usize {
        self.shard.as_ref().map_or(0, |it| it.primaries.len())
    }

    fn find_databases(&mut self, port: Port<'_>, wire: &mut Wire) -> io::Result<()> {
        // Ringlane's INFO shows the keys of one node, while SCAN covers its cluster. A proxy may show none.
        let is_listed =
            self.field("ringlane_version").is_none() && self.info.contains("# Keyspace");
        for number in 0..if is_listed { 1 } else { Database::COUNT_MAX as u64 } {
            self.databases.entry(number).or_default();
        }
        let (mut refused, mut reason) = (Vec::new(), String::new());
        for number in Vec::from_iter(self.databases.keys().copied()) {
            let Err(why) = select(wire, number)? else { continue };
            self.databases.remove(&number);
            if !is_unknown_database(&why) {
                refused.push(number.to_string());
                reason = printable(&why);
            }
        }
        if !refused.is_empty() {
            let refused = refused.join(", ");
            self.gaps.push(format!("{port} refuses SELECT of database {refused} ({reason})"));
        }
        Ok(())
    }

    /// The code of each function library. The inner error is the server's.
    pub(super) fn libraries(&self, wire: &mut Wire) -> io::Result<Result<Vec<Vec<u8>>, String>> {
        let reply = resp::ask(wire, &[b"FUNCTION", b"LIST", b"WITHCODE"])?;
        if let RedisReply::Error(why) = &reply {
            let count = self.field("number_of_libraries");
            if count.map_or(!why.contains("unknown command"), |count| count != "0") {
                return Ok(Err(format!("FUNCTION LIST is refused: {why}")));
            }
        }
        Ok(Ok(libraries::listed_codes(&reply).map(<[u8]>::to_vec).collect()))
    }

    /// The doubt that exists if SCAN asks one of several replicas that need not agree.
    pub(super) fn weak_listing(&self, port: Port<'_>) -> Option<String> {
        replicas_may_differ(&self.info).then(|| format!(
                "the cluster of {port} is not strict, so a scan lacks the keys that one replica has \
                 missed: `redis-cli --rdb` compares the replicas"
        ))
    }

    /// The loaded modules, except those that have only keys, which are judged one by one.
    pub(super) fn modules(&self) -> impl Iterator<Item = &str> {
        let lines = self.info.lines().filter_map(|line| line.strip_prefix("module:name="));
        lines.filter_map(|it| it.split(',').next()).filter(|it| {
            !matches!(*it, "lua" | "vectorset" | "ReJSON" | "json" | "bf" | "redis-cell")
        })
    }

    /// Whether both surveys are of one process, or of one Ringlane cluster.
    pub(super) fn is_of_same_keys(&self, other: &Self) -> bool {
        let is_same = |name| self.field(name).is_some() && self.field(name) == other.field(name);
        ["run_id", "process_id"].into_iter().all(is_same) || is_same("ringlane_first_member")
    }

    /// Whether the server is responsible for `key`.
    pub(super) fn serves(&self, key: &[u8]) -> bool {
        self.shard.as_ref().is_none_or(|shard| {
            let slot = ringlane_ring::slot_of(key);
            shard.slots.iter().any(|slots| slots.contains(&slot))
        })
    }

    /// The gap that exists if the server has restarted, or its cluster has lost a member or moved slots, since
    /// this survey.
    pub(super) fn later_gap(&self, port: Port<'_>) -> io::Result<Option<String>> {
        if self.field("run_id").is_some() && self.field("ringlane_keys_missing") != Some("1") {
            let info = demand(&mut resp::open(port, 0)?, &[b"INFO"])?.text();
            if let Some(gap) = dead_members(port, &info) {
                return Ok(Some(gap));
            } else if may_have_lost_keys(&self.info, &info) {
                return Ok(Some(format!(
                    "{port} or members of its cluster were down meanwhile, with their keys"
                )));
            }
        }
        let Some(before) = &self.shard else { return Ok(None) };
        let now = Shard::parse(&demand(&mut resp::open(port, 0)?, &[b"CLUSTER", b"NODES"])?.text());
        let has_moved = before.is_migrating || now.is_migrating || before.slots != now.slots;
        Ok(has_moved.then(|| slots_have_moved(port)))
    }
}

/// A field in the text of INFO.
pub(super) fn field<'i>(info: &'i str, name: &str) -> Option<&'i str> {
    info.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))
}

/// Whether this INFO is that of a Ringlane cluster with several replicas that is not strict.
pub(super) fn replicas_may_differ(info: &str) -> bool {
    field(info, "ringlane_replicas_may_differ") == Some("1")
}

/// Whether a server may have been without some keys between two replies to INFO. A restart counts in
/// a strict cluster too, since all its nodes may have restarted.
pub(super) fn may_have_lost_keys(before: &str, now: &str) -> bool {
    let has_changed = |name| field(before, name).is_some_and(|it| field(now, name) != Some(it));
    let number = |info, name| field(info, name)?.parse::<u64>().ok();
    let seconds = |info| Some(number(info, "server_time_usec")? / 1_000_000);
    let elapsed = seconds(now).zip(seconds(before)).map(|(now, before)| now.saturating_sub(before));
    // Behind a load balancer, another node may reply.
    let is_older = elapsed.is_some_and(|it| number(now, "uptime_in_seconds") > Some(it + 1));
    has_changed("run_id") && !is_older
        || ["ringlane_key_outages", "ringlane_keys_missing"].into_iter().any(has_changed)
}

pub(super) fn slots_have_moved(port: Port<'_>) -> String {
    format!("slots of {port} have moved meanwhile, with their keys")
}

/// The doubt that exists if this INFO is that of a replica without its primary.
pub(super) fn lost_primary(port: Port<'_>, info: &str) -> Option<String> {
    info.contains("\nmaster_link_status:down")
        .then(|| format!("{port} is a replica without its primary, and may lack writes"))
}

/// The gap that exists if this INFO is that of a Ringlane cluster in which keys have no live replica.
fn dead_members(port: Port<'_>, info: &str) -> Option<String> {
    info.contains("\nringlane_keys_missing:1")
        .then(|| format!("the cluster of {port} lacks the keys of its dead members"))
}

/// The addresses of the primaries of a Redis Cluster whose keys the `surveys` do not cover.
pub(super) fn missing_primaries<'s>(surveys: impl IntoIterator<Item = &'s Survey>) -> Vec<&'s str> {
    let shards = Vec::from_iter(surveys.into_iter().filter_map(|it| it.shard.as_ref()));
    let mut missing = BTreeMap::from_iter(shards.iter().flat_map(|it| &it.primaries));
    missing.retain(|id, _| shards.iter().all(|shard| shard.primary != **id));
    missing.into_values().map(String::as_str).collect()
}

/// The gap that exists if the `surveys` cover only a part of a Redis Cluster.
pub(super) fn missing_shards<'s>(surveys: impl IntoIterator<Item = &'s Survey>) -> Option<String> {
    let missing = missing_primaries(surveys);
    let flags = Vec::from_iter(missing.iter().map(|it| format!("--peer {}", printable(it))));
    (!flags.is_empty())
        .then(|| format!("the source is a Redis Cluster with more keys: add {}", flags.join(" ")))
}

/// Chooses the database of a connection, which is 0 at first. The inner error is the server's.
pub(super) fn select(wire: &mut Wire, number: u64) -> io::Result<Result<(), String>> {
    if number != 0
        && let RedisReply::Error(why) =
            resp::ask(wire, &[b"SELECT", number.to_string().as_bytes()])?
    {
        return Ok(Err(why));
    }
    Ok(Ok(()))
}

/// Whether an error of SELECT says that there is no such database.
pub(super) fn is_unknown_database(why: &str) -> bool {
    why.contains("DB index") || why.contains("not allowed in cluster mode")
}

impl Shard {
    /// Parses the reply to CLUSTER NODES.
    fn parse(nodes: &str) -> Self {
        let (mut shard, mut slots) = (Self::default(), BTreeMap::new());
        for line in nodes.lines() {
            let words = Vec::from_iter(line.split(' '));
            let [id, address, flags, primary, _, _, _, _, ref ranges @ ..] = words[..] else {
                continue;
            };
            if flags.split(',').any(|flag| flag == "myself") {
                shard.primary = if primary == "-" { id } else { primary }.into();
                shard.is_migrating = ranges.iter().any(|range| range.starts_with('['));
            }
            let ranges = Vec::from_iter(ranges.iter().filter_map(|range| {
                let (first, last) = range.split_once('-').unwrap_or((range, range));
                Some(first.parse::<u16>().ok()?..=last.parse().ok()?)
            }));
            if !ranges.is_empty() {
                let address = address.split(['@', ',']).next().unwrap_or_default();
                shard.primaries.insert(id.into(), address.into());
                slots.insert(id, ranges);
            }
        }
        shard.slots = slots.remove(shard.primary.as_str()).unwrap_or_default();
        shard
    }
}

#[cfg(test)]
mod tests {
    use super::{Survey, may_have_lost_keys};

    #[test]
    fn another_process_means_a_restart_unless_it_is_older_than_the_transfer() {
        let info = |id, seconds, uptime| {
            format!("run_id:{id}\nserver_time_usec:{seconds}000000\nuptime_in_seconds:{uptime}\n")
        };
        let later = [info("a", 160, 60), info("b", 160, 61), info("b", 160, 62)];
        assert_eq!(
            later.map(|it| may_have_lost_keys(&info("a", 100, 0), &it)),
            [false, true, false]
        );
    }

    #[test]
    fn modules_are_named_unless_they_are_built_in() {
        let info = "module:name=lua,ver=1\r\nmodule:name=search,ver=80000,api=1\r\n".into();
        let (databases, shard, gaps, doubts) = Default::default();
        assert!(Survey { info, databases, shard, gaps, doubts }.modules().eq(["search"]));
    }
}
