//! Checks the rules between cluster settings, all of which require `--cluster-listen`.

use ringlane_config::settings::{ConfigSection, SettingInputs};
use ringlane_config::{ClusterConfig, Config};
use ringlane_ring::RingHash;

use crate::CliError;
use crate::settings::Settings;

/// The settings that concern only a node with keys or a vote.
const DATA_SETTINGS: [&str; 15] = [
    "weight",
    "snapshot-dir",
    "log-dir",
    "memory-dir",
    "memory-fd-store",
    "max-entries",
    "lock-memory",
    "eviction",
    "disable-evictions",
    "tombstone-memory",
    "hint-memory",
    "hint-age",
    "replace-after",
    "rebalance-rate",
    "leave-timeout",
];

/// Completes the cluster section, or refuses cluster settings on a standalone node.
pub fn complete(
    settings: &Settings,
    inputs: &SettingInputs,
    config: &mut Config,
) -> Result<(), CliError> {
    let Some(cluster) = &mut config.cluster else {
        return match settings.given().find(|(it, _)| it.section == Some(ConfigSection::Cluster)) {
            None => Ok(()),
            Some((setting, _)) => Err(CliError(format!(
                "--{} has no effect on a standalone node: give --cluster-listen ADDR:PORT or \
                 omit it",
                setting.name
            ))),
        };
    };
    let [replicas, write, read] =
        [inputs.replicas, inputs.write_quorum, inputs.read_quorum].map(|it| it.unwrap_or(1));
    cluster.replication = ClusterConfig::replication(replicas, write, read)
        .map_err(|error| CliError(error.to_string()))?;
    if inputs.stand_ins {
        cluster.replication = cluster.replication.with_stand_ins();
    }
    if cluster.is_router() {
        check_router(settings)?;
    }
    if !settings.has("node-id") {
        cluster.node_id = cluster.advertise.to_string();
    }
    if config.redis_cluster && !settings.has("ring-hash") {
        cluster.ring_hash = RingHash::Slots;
    }
    crate::etcd::client(cluster).map_err(CliError)?;
    cluster.pinned_databases = config.pinned_databases;
    cluster.backed = config.backed.clone();
    Ok(())
}

fn check_router(settings: &Settings) -> Result<(), CliError> {
    if let Some(name) = DATA_SETTINGS.iter().find(|name| settings.has(name)) {
        return Err(CliError(format!(
            "--{name} has no effect on a router, which holds no keys: omit it"
        )));
    }
    match settings.given().any(|(it, _)| matches!(it.name, "join" | "members" | "etcd")) {
        true => Ok(()),
        false => {
            Err(CliError("a router cannot bootstrap a cluster: name data nodes with --join".into()))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings(line: &str) -> Settings {
        Settings::of(line)
    }

    fn resolve(settings: &Settings) -> Result<Option<ClusterConfig>, CliError> {
        let inputs = settings.inputs();
        let mut config = crate::resolve::as_given(settings, &inputs);
        complete(settings, &inputs, &mut config).map(|()| config.cluster)
    }

    fn complaint(line: &str) -> String {
        resolve(&settings(line)).expect_err(line).to_string()
    }

    #[test]
    fn a_node_is_alone_unless_it_listens_for_others() {
        assert_eq!(resolve(&settings("-m 64")), Ok(None));
        for flags in ["--join 127.0.0.2:7000", "--replicas 3", "--hot-key-age 0"] {
            let text = complaint(flags);
            let flag = flags.split(' ').next().expect("a flag");
            assert!(text.starts_with(flag) && text.contains("--cluster-listen"), "{text}");
        }
    }

    #[test]
    fn a_node_is_called_by_the_address_others_know_it_by() {
        let cluster = |line: &str| resolve(&settings(line)).expect(line).expect("a cluster");
        let plain = cluster("--cluster-listen 127.0.0.2:7000");
        assert_eq!(plain, ClusterConfig::new("127.0.0.2:7000".parse().expect("an address")));
        assert_eq!(plain.node_id, "127.0.0.2:7000");
        let hidden = "--cluster-listen 0.0.0.0:7000 --cluster-advertise 10.0.0.1:7001";
        assert_eq!(cluster(hidden).node_id, "10.0.0.1:7001");
        assert_eq!(cluster(hidden).listen.port(), 7000);
        assert_eq!(cluster("--cluster-listen 127.0.0.2:7000 --node-id a").node_id, "a");
    }

    #[test]
    fn clients_that_choose_nodes_by_slots_have_some() {
        let hash = |line: &str| {
            let line = format!("--cluster-listen 127.0.0.2:7000 {line}");
            resolve(&settings(&line)).expect("valid").expect("a cluster").ring_hash
        };
        assert_eq!(hash(""), RingHash::Md5);
        assert_eq!(hash("--redis-cluster"), RingHash::Slots);
        assert_eq!(
            hash("--redis-cluster --ring-hash xxh3"),
            RingHash::Xxh3,
            "and is refused later"
        );
    }

    #[test]
    fn quorums_above_the_replicas_are_refused() {
        let line = "--cluster-listen 127.0.0.2:7000 --replicas 3 --write-quorum 4";
        assert!(complaint(line).contains("write quorum of 4"));
        let line = "--cluster-listen 127.0.0.2:7000 --read-quorum 2";
        assert!(complaint(line).contains("--replicas"));
    }
}
