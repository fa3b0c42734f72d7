//! `ringlane cluster`: shows a running node's cluster, for people and for scripts, and administers
//! it.
//!
//! The data comes from the node's `stats cluster`, which any client can request and which the admin
//! port also serves. A key's owners are computed locally from the member list, as any client could
//! do.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use clap::{Args, Subcommand};
use ringlane_admin::steering::SteeringCommand;
use ringlane_cluster::manager::SKEW_WARNING_MILLIS;
use ringlane_metrics::stats::json::is_number;
use ringlane_ring::{Ring, RingHash, RingNode, RingParameters};
use ringlane_types::key::{Databases, Key, MEMCACHED_KEY_BYTES_MAX};

use super::CliError;
use super::client::Port;
use super::dialling::Dialling;
use super::local_node::CLIENT_DEFAULT;
use ringlane_config::values::{UnitDuration, complaint, printable};

mod all_nodes;
mod distribution;
mod hot_keys;
mod rotation;
mod steering;
mod watching;

/// The subcommands of `ringlane cluster`.
#[derive(Debug, Subcommand)]
pub enum Inquiry {
    /// Show the membership and the traffic between nodes
    Status(Target),
    /// Show each key's point on the ring and its replicas in preference order
    Ring {
        #[command(flatten)]
        target: Target,
        /// The keys
        #[arg(value_name = "KEY", required = true)]
        keys: Vec<String>,
    },
    /// Show how evenly keys, items and bytes are spread over the nodes
    Distribution(Target),
    /// Show the most requested keys across all nodes
    Hotkeys(Target),
    /// Show the membership and this node's rates repeatedly, until interrupted
    Watch {
        #[command(flatten)]
        target: Target,
        /// The refresh interval
        #[arg(long, value_name = "DURATION", default_value = "1s")]
        every: UnitDuration,
    },
    /// Hand a node's items over to the other nodes, without a timeout, and then stop it
    Drain(steering::NodeOrder),
    /// Remove a dead node from the membership now, rather than after --forget-after
    Forget(steering::NodeOrder),
    /// Make a node the first replica and leader of its keys, until it restarts or another is promoted
    Promote(steering::NodeOrder),
    /// Change a node's share of the keys until it restarts
    Reweight {
        #[command(flatten)]
        order: steering::NodeOrder,
        /// The new weight, 1 to 100
        #[arg(value_name = "WEIGHT")]
        weight: u32,
    },
    /// Switch all nodes to the key that is now in their key files, without a restart
    RotateKey(rotation::Rotation),
    /// End a rolling upgrade: enable the new features and formats, and give up the rollback. A strict cluster first compares its replicas, and pauses briefly
    Finalize(steering::FinalizeOrder),
}

/// Which node to query, and the output format.
#[derive(Args, Debug)]
pub struct Target {
    /// Client address of a node of the cluster
    /// [default: that of --config, or 127.0.0.1:11211]
    #[arg(long, value_name = "ADDR:PORT")]
    address: Option<String>,
    /// Use the node's admin port instead; `distribution` and `hotkeys` need the comma-separated
    /// admin addresses of all nodes
    #[arg(long, value_name = "ADDR:PORT")]
    admin: Option<String>,
    #[command(flatten)]
    dialling: Dialling,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

impl Target {
    fn port(&self) -> Port<'_> {
        match &self.admin {
            Some(admin) => Port::Admin(admin, &self.dialling),
            None => Port::Client(self.address.as_deref().unwrap_or(CLIENT_DEFAULT), &self.dialling),
        }
    }
}

impl Inquiry {
    /// Takes what the flags omit from the node's configuration file.
    fn complete(&mut self) -> Result<(), CliError> {
        match self {
            Self::Status(target)
            | Self::Distribution(target)
            | Self::Hotkeys(target)
            | Self::Ring { target, .. }
            | Self::Watch { target, .. } => {
                target.dialling.complete_either(&mut target.address, &mut target.admin)
            }
            Self::Drain(order)
            | Self::Forget(order)
            | Self::Promote(order)
            | Self::Reweight { order, .. } => order.common.complete(),
            Self::Finalize(order) => order.common.complete(),
            Self::RotateKey(rotation) => rotation.complete(),
        }
    }
}

/// Queries the node and returns the text to print.
pub fn inquire(mut inquiry: Inquiry) -> Result<String, CliError> {
    inquiry.complete()?;
    match inquiry {
        Inquiry::Status(target) => {
            let cluster = Cluster::ask(target.port())?;
            Ok(if target.json { cluster.json() } else { cluster.table() })
        }
        Inquiry::Distribution(target) => distribution::inquire(&target),
        Inquiry::Hotkeys(target) => hot_keys::inquire(&target),
        Inquiry::Watch { target, every } => watching::watch(&target, every.0),
        Inquiry::Drain(order) => steering::drain(&order),
        Inquiry::Finalize(order) => steering::finalize(&order),
        Inquiry::Forget(order) => steering::forget(&order),
        Inquiry::Promote(order) => order.give(SteeringCommand::Promote),
        Inquiry::Reweight { order, weight } => order.give(SteeringCommand::Reweight(weight)),
        Inquiry::RotateKey(rotation) => rotation::rotate(&rotation),
        Inquiry::Ring { target, keys } => Cluster::ask(target.port())?.places(&keys, target.json),
    }
}

/// What a node reported.
struct Cluster {
    /// Statistics of the node and the cluster, in the node's order.
    stats: Vec<(String, String)>,
    /// Each member's statistics by its id.
    members: BTreeMap<String, BTreeMap<String, String>>,
}

impl Cluster {
    fn ask(port: Port<'_>) -> Result<Self, CliError> {
        let mut cluster = Cluster { stats: Vec::new(), members: BTreeMap::new() };
        for (name, value) in port.stats("cluster")? {
            let member = name.strip_prefix("member:").and_then(|rest| rest.rsplit_once(':'));
            match member {
                Some((id, what)) => {
                    let member = cluster.members.entry(id.into()).or_default();
                    member.insert(what.into(), value);
                }
                None => cluster.stats.push((name, value)),
            }
        }
        if cluster.stat("cluster_enabled") == "1" {
            Ok(cluster)
        } else {
            Err(CliError(format!(
                "the node at {port} is standalone: start it with --cluster-listen to cluster it"
            )))
        }
    }

    fn stat(&self, name: &str) -> &str {
        let found = self.stats.iter().find(|(known, _)| known == name);
        found.map_or("", |(_, value)| value)
    }

    fn table(&self) -> String {
        let mut text = self.members_table();
        text.push('\n');
        for names in [
            &["forwarded", "served", "coordinated", "quorum_failures", "uncertain"][..],
            &["hints", "hint_bytes", "hints_handed_over", "read_repairs", "compared_records"],
            &["filled_records", "filled_bytes", "arriving_share", "handed_records", "handed_bytes"],
        ] {
            let shown: Vec<String> =
                names.iter().map(|name| format!("{name} {}", self.stat(name))).collect();
            let _ = writeln!(text, "{}", shown.join(", "));
        }
        text
    }

    fn members_table(&self) -> String {
        let mut text = String::new();
        let stat = |name| self.stat(name);
        if !stat("summary").is_empty() {
            let _ = writeln!(text, "{}", stat("summary"));
        }
        let _ = writeln!(
            text,
            "cluster {}, seen from {}: epoch {}, {} replicas, write quorum {}, read quorum {}",
            stat("cluster_name"),
            stat("node_id"),
            stat("epoch"),
            stat("replicas"),
            stat("write_quorum"),
            stat("read_quorum"),
        );
        text += &self.roles();
        text.extend(self.upgrade_line());
        text.push('\n');
        // Earlier releases have no summary until there is a cluster.
        if stat("summary").is_empty() && !stat("awaits").is_empty() {
            let _ = writeln!(text, "no cluster yet: {}\n", stat("awaits"));
        }
        let widest = self.members.keys().map(String::len).max().unwrap_or(0).max(4);
        let has_zones = self.members.values().any(|member| member.contains_key("zone"));
        let last = if has_zones { "breaker    zone" } else { "breaker" };
        let _ = writeln!(
            text,
            "{:widest$}  {:7}  {:21}  {:>6}  {:>6}  {:>7}  {:>7}  {last}",
            "node", "state", "address", "weight", "share", "settled", "version"
        );
        for (id, member) in &self.members {
            let of = |name: &str| member.get(name).map_or("-", String::as_str);
            let share = of("share").parse::<f64>().map_or(0.0, |share| share * 100.0);
            let (state, weight) = match (of("roster"), of("state")) {
                (_, "dead") if of("role") == "router" => ("gone", "router"),
                (_, state) if of("role") == "router" => (state, "router"),
                ("none", "dead") => ("gone", "-"),
                ("none", _) => ("outside", "-"),
                (_, state) => (state, of("weight")),
            };
            let breaker = if of("excluded") == "1" { "excluded" } else { of("breaker") };
            let zone = of("zone");
            let last = if has_zones { format!("{breaker:9}  {zone}") } else { breaker.into() };
            let _ = writeln!(
                text,
                "{id:widest$}  {state:7}  {:21}  {weight:>6}  {share:>5.1}%  {:>7}  {:>7}  {last}",
                of("address"),
                of("settled"),
                of("link_version"),
            );
        }
        text + &self.warnings()
    }

    /// The set-up, and in a store a line for each duty. Earlier releases report only the leader.
    fn roles(&self) -> String {
        let with_duty = |duty: &str| {
            let members =
                self.members.iter().filter(|(_, it)| it.get("duty").is_some_and(|it| it == duty));
            let names = members.map(|(id, member)| match member.get("entries_behind") {
                Some(entries) if entries != "0" => format!("{id} ({entries} entries behind)"),
                _ => id.clone(),
            });
            Vec::from_iter(names).join(", ")
        };
        let lines = [
            ("leader", self.stat("leader").to_owned()),
            ("followers", with_duty("follower")),
            ("spares", with_duty("spare")),
            ("keys", self.stat("keys").to_owned()),
            ("set-up", self.stat("set_up").to_owned()),
        ];
        let given = lines.iter().filter(|(_, value)| !value.is_empty());
        given.fold(String::new(), |text, (name, value)| text + name + ": " + value + "\n")
    }

    /// A line for each weak setting of the node, and for each member whose clock is off.
    fn warnings(&self) -> String {
        let mut text = String::new();
        for (_, warning) in self.stats.iter().filter(|(name, _)| name.starts_with("warning:")) {
            let _ = writeln!(text, "warning: {}", printable(warning));
        }
        for (id, member) in &self.members {
            let skew = member.get("clock_skew_ms").and_then(|millis| millis.parse::<i64>().ok());
            if let Some(millis) = skew.filter(|it| it.saturating_abs() > SKEW_WARNING_MILLIS) {
                let seconds = millis as f64 / 1000.0;
                let _ = writeln!(text, "warning: the system clock of {id} is {seconds:+.1} s off");
            }
        }
        text
    }

    /// The agreed link version and the state of the upgrade, if the node reports them.
    fn upgrade_line(&self) -> Option<String> {
        let state = match self.stat("upgrade_finalized") {
            "" => return None,
            "0" => "upgrade not finalized, a rollback is possible",
            _ => "upgrade finalized",
        };
        Some(format!("link version {}: {state}\n", self.stat("link_version")))
    }

    fn json(&self) -> String {
        let mut text = String::from("{");
        for (name, value) in &self.stats {
            let _ = write!(text, "{}:{},", quoted(name), json_value(name, value));
        }
        text.push_str("\"nodes\":[");
        for (at, (id, member)) in self.members.iter().enumerate() {
            let _ = write!(text, "{}{{\"id\":{}", if at > 0 { "," } else { "" }, quoted(id));
            for (name, value) in member {
                let _ = write!(text, ",{}:{}", quoted(name), json_value(name, value));
            }
            text.push('}');
        }
        text.push_str("]}\n");
        text
    }

    /// The ring on which the members have their points.
    fn ring(&self) -> Result<Ring, CliError> {
        let trouble =
            |what: String| CliError(format!("the node's membership is not a valid ring: {what}"));
        let number = |text: &str| text.parse::<u32>().unwrap_or(0);
        let hash = RingHash::NAMES.iter().find(|(name, _)| *name == self.stat("ring_hash"));
        let parameters = RingParameters {
            hash: hash.ok_or_else(|| trouble("unknown ring hash".into()))?.1,
            points_per_weight: number(self.stat("vnodes")),
            replicas: number(self.stat("replicas")) as u8,
        };
        let seated = self.members.iter().filter_map(|(id, member)| {
            let weight = number(member.get("weight")?);
            let zone = member.get("zone").map_or("", String::as_str).into();
            let rank = member.get("rank").and_then(|rank| rank.parse().ok()).unwrap_or(0);
            (weight > 0).then(|| RingNode { zone, rank, ..RingNode::new(id.as_str(), weight) })
        });
        Ring::new(u64::from(number(self.stat("epoch"))), parameters, seated)
            .map_err(|error| trouble(error.to_string()))
    }

    fn places(&self, keys: &[String], json: bool) -> Result<String, CliError> {
        let mut ring = self.ring()?;
        if !self.stat("leader").is_empty() {
            let is_replica = |node: &&RingNode| {
                let share = self.members.get(&*node.id).and_then(|it| it.get("share"));
                share.and_then(|it| it.parse::<f64>().ok()).is_some_and(|it| it > 0.0)
            };
            let replicas = ring.nodes().iter().filter(is_replica).cloned();
            ring = Ring::new(ring.epoch(), ring.parameters(), replicas).unwrap_or(ring);
        }
        if let Some(key) =
            keys.iter().find(|key| !(1..=MEMCACHED_KEY_BYTES_MAX).contains(&key.len()))
        {
            let reason = format!("is not a key: keys have 1 to {MEMCACHED_KEY_BYTES_MAX} bytes");
            return Err(CliError(complaint("KEY", key, &reason)));
        }
        let widest = keys.iter().map(|key| key.chars().count()).max().unwrap_or(0);
        let is_pinned = self.stat("pinned_databases").split(',').any(|number| number == "0");
        let pinned = if is_pinned { Databases::FIRST } else { Databases::NONE };
        let mut text = String::new();
        for (at, key) in keys.iter().enumerate() {
            let point = ring.point_of(Key::from(key.as_bytes()).placed_as(pinned));
            let replicas = ring.replicas(point);
            let nodes = replicas.iter().map(|node| &*ring.nodes()[node.0 as usize].id);
            if json {
                let nodes: Vec<String> = nodes.map(quoted).collect();
                let comma = if at > 0 { "," } else { "" };
                let (key, nodes) = (quoted(key), nodes.join(","));
                // `place` is the deprecated name of `point`.
                let position = format!("\"point\":{0},\"place\":{0}", point.0);
                let _ = write!(text, "{comma}{{\"key\":{key},{position},\"nodes\":[{nodes}]}}");
            } else {
                let nodes: Vec<&str> = nodes.collect();
                let _ = writeln!(
                    text,
                    "{:widest$}  {:08x}  {}",
                    printable(key),
                    point.0,
                    nodes.join(" ")
                );
            }
        }
        Ok(if json { format!("[{text}]\n") } else { text })
    }
}

/// A statistic as JSON: numbers bare, everything else as a string.
fn json_value(name: &str, value: &str) -> String {
    let is_text = matches!(name, "cluster_name" | "node_id" | "zone" | "leader");
    let digits = value.strip_prefix('-').unwrap_or(value);
    if !is_text && is_number(digits) { value.into() } else { quoted(value) }
}

fn quoted(text: &str) -> String {
    let mut quoted = String::from("\"");
    for c in text.chars() {
        match c {
            '"' => quoted.push_str("\\\""),
            '\\' => quoted.push_str("\\\\"),
            c if c.is_control() => {
                let _ = write!(quoted, "\\u{:04x}", c as u32);
            }
            c => quoted.push(c),
        }
    }
    quoted.push('"');
    quoted
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn texts_are_quoted_as_json_demands_and_numbers_stay_bare() {
        assert_eq!(quoted("a\"b\\c\n"), "\"a\\\"b\\\\c\\u000a\"");
        assert_eq!(json_value("share", "0.2500"), "0.2500");
        assert_eq!(json_value("share", "127.0.0.1:7000"), "\"127.0.0.1:7000\"");
        assert_eq!(json_value("cluster_name", "007"), "\"007\"");
        assert_eq!(json_value("share", "inf"), "\"inf\"");
    }
}
