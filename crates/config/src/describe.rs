//! The configuration in words, one line per setting: for `ringlane check` and the admin port's `/config`.

use std::fmt::Write;
use std::time::Duration;

use super::node_address::NodeAddress;
use super::notifications::Notifications;
use super::size::Size;
use super::tls::TlsConfig;
use super::{ClusterConfig, Config, LfuConfig, Permissions, SlowLogConfig};

/// The configuration, one newline-terminated line per setting.
pub fn describe(config: &Config) -> String {
    let mut text = String::new();
    each_setting(config, |name, value| {
        let _ = writeln!(text, "  {name:<16} {value}");
    });
    text
}

/// Calls `line` with the name and the value of each setting.
pub fn each_setting(config: &Config, mut line: impl FnMut(&str, String)) {
    let span = |span: Option<Duration>, none: &str| match span {
        Some(span) => format!("{} s", span.as_secs()),
        None => none.to_owned(),
    };
    let cores = config.core_count();
    describe_ports(config, &mut line);
    line("cores", format!("{cores} on CPU {}", ranges(&config.cpus)));
    describe_items(config, &mut line);
    line("scripts", config.scripts.describe());
    line("default TTL", span(config.default_ttl, "none"));
    line("max connections", config.connections_max.to_string());
    if let Some(count) = config.redis_connections_max {
        line("to the Redis port", format!("at most {count} of them"));
    }
    if config.per_address.apply() {
        line("per address", per_address(config));
    }
    line("connection mem", Size(config.connection_memory_bytes).to_string());
    line("per client", per_client(config));
    line("subscriber queue", Size(config.queues.subscriber_bytes_max).to_string());
    line("tracking memory", Size(config.tracking_memory_bytes).to_string());
    line("idle timeout", span(config.idle_timeout, "none"));
    let users = config.auth_file.as_ref().map(|file| match &file.path {
        Some(path) => format!("those of {}", path.display()),
        None => "default, with the password of --requirepass".into(),
    });
    line("users", users.unwrap_or_else(|| "everybody, without a password".into()));
    config.tls.iter().for_each(|tls| describe_tls(tls, &mut line));
    line("busy poll", format!("at most {} µs", config.busy_poll.as_micros()));
    line("gather", format!("at most {} µs", config.gather.as_micros()));
    line("clients may", allowed(config.permissions));
    if let Some(delimiter) = config.prefix_delimiter {
        line("key prefixes", format!("counted up to {}", char::from(delimiter)));
    }
    describe_notifications(&config.notifications, &mut line);
    config.snapshots.iter().for_each(|snapshots| line("snapshots", snapshots.describe()));
    config.journal.iter().for_each(|journal| line("log of writes", journal.describe()));
    config.warm.iter().for_each(|warm| line("lasting memory", warm.describe()));
    if let Some(path) = &config.pid_file {
        line("pid file", path.display().to_string());
    }
    if let Some(cluster) = &config.cluster {
        describe_cluster(cluster, &mut line);
    }
    line("slow log", slow_log(config.slow_log));
    line("log", config.log.name().into());
}

fn describe_items(config: &Config, line: &mut impl FnMut(&str, String)) {
    let per_core = config.shard().memory_bytes;
    line("memory", format!("{}, {} per core", Size(config.memory_bytes), mebibytes(per_core)));
    line("memory max", Size(config.memory_bytes_max.unwrap_or(config.memory_bytes)).to_string());
    line(
        "max entries",
        config.items_max.map_or("as many as fit".into(), |items| items.to_string()),
    );
    line("memory locked", if config.lock_memory { "yes" } else { "no" }.into());
    line("max item size", Size(config.item_bytes_max as u64).to_string());
    line("eviction", config.eviction.name().into());
    line("packed", super::thresholds::described(&config.thresholds));
    line("lfu", lfu(config.lfu));
    line("databases", config.limits().databases.to_string());
    let pinned = config.pinned_databases.to_string();
    line("pinned databases", if pinned.is_empty() { "none".into() } else { pinned });
}

fn describe_ports(config: &Config, line: &mut impl FnMut(&str, String)) {
    let mut listening: Vec<String> = config.main_addresses().map(|it| it.to_string()).collect();
    if let Some(unix) = &config.unix_socket {
        listening.push(format!("{} (mode {:o})", unix.path.display(), unix.mode));
    }
    line("listen", listening.join(", "));
    if let Some(port) = config.redis_port {
        let mode = if config.redis_cluster { ", in cluster mode" } else { "" };
        line("Redis port", format!("{port}{mode}"));
    }
    if let Some(port) = config.http_port {
        line("HTTP port", port.to_string());
    }
    if let Some(base) = config.shard_ports {
        line("shard ports", format!("{base} to {}", base as usize + config.core_count() - 1));
    }
    if let Some(admin) = config.admin {
        line("admin", admin.to_string());
    }
}

fn lfu(LfuConfig { log_factor, decay_minutes }: LfuConfig) -> String {
    format!("log factor {log_factor}, decay time {decay_minutes} min")
}

fn slow_log(SlowLogConfig { threshold_micros, entries_max }: SlowLogConfig) -> String {
    match threshold_micros {
        ..0 => "off".into(),
        _ => format!("the last {entries_max} calls of {threshold_micros} µs or more"),
    }
}

fn allowed(permissions: Permissions) -> String {
    let allowed: Vec<&str> = [
        ("cas", permissions.cas),
        ("flush_all", permissions.flush),
        ("shutdown", permissions.shutdown),
        ("listing keys", permissions.dump),
        ("watching", permissions.watch),
    ]
    .into_iter()
    .filter_map(|(name, allowed)| allowed.then_some(name))
    .collect();
    allowed.join(", ")
}

fn describe_tls(tls: &TlsConfig, line: &mut impl FnMut(&str, String)) {
    let ports = [
        tls.on_all_ports.then(|| "all TCP ports for clients".into()),
        tls.port.map(|port| format!("port {port}")),
        tls.on_admin_port.then(|| "the admin port".into()),
    ];
    line("TLS", ports.into_iter().flatten().collect::<Vec<_>>().join(", "));
    for files in &tls.certificates {
        line("certificate", files.chain.display().to_string());
    }
    if let Some(auth) = &tls.client_auth {
        let mode = if auth.is_required { "required" } else { "optional" };
        line("client certs", format!("{mode}, issued by {}", auth.authorities.display()));
    }
}

fn describe_notifications(notifications: &Notifications, line: &mut impl FnMut(&str, String)) {
    let events = notifications.keyspace_events;
    line("keyspace events", if events.are_told() { events.to_string() } else { "none".into() });
    if let Some(channel) = &notifications.change_channel {
        line("changes", format!("published on {channel}"));
    }
}

fn describe_cluster(cluster: &ClusterConfig, line: &mut impl FnMut(&str, String)) {
    let mut at = format!("{} at {}", cluster.node_id, cluster.advertise);
    if cluster.advertise.ip() != Some(cluster.listen) {
        at += &format!(", listening on {}", cluster.listen);
    }
    line("cluster", cluster.name.clone());
    line("node", format!("{at}, weight {}", cluster.weight));
    let join = cluster.join.iter().map(NodeAddress::to_string).collect::<Vec<_>>().join(", ");
    if !join.is_empty() {
        line("join", join);
    }
    if let Some(members) = &cluster.members {
        let members = members.iter().map(|member| format!("{}={}", member.id, member.address));
        line("members", members.collect::<Vec<_>>().join(", "));
    }
    let key =
        if cluster.key.is_some() { "given" } else { "none: anyone who reaches the port can join" };
    line("cluster key", key.into());
    let replication = cluster.replication;
    line(
        "replication",
        format!(
            "replicas {}, write quorum {}, read quorum {}",
            replication.replicas(),
            replication.write_quorum(),
            replication.read_quorum()
        ),
    );
    line(
        "ring",
        format!("{}, {} points per weight", cluster.ring_hash.name(), cluster.points_per_weight),
    );
    line(
        "liveness",
        format!(
            "probe every {:?}, dead after {:?}, replace after {:?}, forget after {:?}",
            cluster.probe_period, cluster.dead_after, cluster.replace_after, cluster.forget_after
        ),
    );
    line("operations", format!("time out after {:?}", cluster.operation_timeout));
    line(
        "hints",
        format!("at most {} for {:?}", Size(cluster.hint_bytes_max), cluster.hint_age_max),
    );
    line("link queue", Size(cluster.link_queue_bytes_max).to_string());
    line("link memory", format!("{} per direction", Size(cluster.link_bytes_max)));
    line("operation mem", Size(cluster.operation_bytes_max).to_string());
    line("rebalancing", format!("{} per second", Size(cluster.rebalance_bytes_per_second)));
    line("leave timeout", format!("{:?}", cluster.leave_timeout));
    let hot = cluster.hot_keys;
    line(
        "hot keys",
        format!(
            "{} requests in {:?}, copies at most {} for {:?}",
            hot.threshold,
            hot.window,
            Size(hot.cache_bytes_max),
            hot.cache_age_max
        ),
    );
}

fn mebibytes(bytes: u64) -> String {
    format!("{:.4}", bytes as f64 / (1 << 20) as f64)
        .trim_end_matches('0')
        .trim_end_matches('.')
        .to_owned()
        + "MiB"
}

fn per_client(config: &Config) -> String {
    let (query, output) = (config.limits().query_bytes_max(), config.queues.output_bytes_max);
    let (query, output) = (Size(query as u64), Size(output.into()));
    format!("{} arguments, {query} of a command, {output} unsent", config.queues.words_max)
}

fn per_address(config: &Config) -> String {
    let limits = config.per_address;
    let parts = [
        limits.connections.map(|count| format!("{count} connections")),
        limits.handshakes.map(|count| format!("{count} handshakes")),
        limits.requests.map(|count| format!("{count} requests in flight")),
        limits.memory_bytes.map(|bytes| Size(bytes).to_string()),
    ];
    parts.into_iter().flatten().collect::<Vec<_>>().join(", ")
}

/// Ascending numbers as people write them: `0-3,8`.
pub fn ranges(numbers: &[usize]) -> String {
    let mut text = String::new();
    let mut rest = numbers;
    while let Some(&first) = rest.first() {
        let run = rest.iter().zip(first..).take_while(|&(&number, next)| number == next).count();
        let separator = if text.is_empty() { "" } else { "," };
        text += &match run {
            1 => format!("{separator}{first}"),
            _ => format!("{separator}{first}-{}", first + run - 1),
        };
        rest = &rest[run..];
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_shown_as_ranges() {
        assert_eq!(ranges(&[0, 1, 2, 3, 8]), "0-3,8");
        assert_eq!(ranges(&[7]), "7");
        assert_eq!(ranges(&[]), "");
    }

    #[test]
    fn the_parts_of_memory_are_readable() {
        assert_eq!(mebibytes(512 << 20), "512MiB");
        assert_eq!(mebibytes((1 << 30) / 3), "341.3333MiB");
        assert_eq!(mebibytes(100 << 20), "100MiB");
    }

    #[test]
    fn a_member_of_a_cluster_shows_what_it_shares_with_the_others() {
        let cluster = ClusterConfig::new("127.0.0.2:7000".parse().expect("an address"));
        let text = describe(&Config { cluster: Some(cluster), ..Config::default() });
        for word in ["ringlane", "127.0.0.2:7000", "replicas 1", "md5, 150", "3s", "64MiB", "1000"]
        {
            assert!(text.contains(word), "{word} in {text}");
        }
    }

    #[test]
    fn every_line_names_what_a_flag_can_change() {
        let config = Config {
            redis_port: Some(6379),
            redis_cluster: true,
            redis_connections_max: Some(321),
            shard_ports: Some(12000),
            ..Config::default()
        };
        let text = describe(&config);
        for word in [
            "127.0.0.1:11211",
            "6379, in cluster mode",
            "321 of them",
            "12000",
            "CPU 0",
            "1GiB",
            "adaptive",
            "10000",
            "flush_all",
        ] {
            assert!(text.contains(word), "{word} in {text}");
        }
    }
}
