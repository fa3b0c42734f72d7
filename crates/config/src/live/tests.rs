use ringlane_cluster_types::quorum::Replication;

use super::*;
use crate::ClusterConfig;

fn member() -> Config {
    let mut cluster = ClusterConfig::new("127.0.0.2:7000".parse().expect("an address"));
    cluster.replication = Replication::new(3, 2, 1).expect("valid");
    Config { cluster: Some(cluster), memory_bytes_max: Some(2 << 30), ..Config::default() }
}

fn change(config: &Config, wanted: &[(&str, &str)]) -> Result<Config, String> {
    let wanted: Vec<_> = wanted.iter().map(|&(name, value)| (name.into(), value.into())).collect();
    changed(config, config, &wanted).map_err(|error| error.to_string())
}

#[test]
fn each_setting_changes_alone_and_can_be_given_as_it_is_shown() {
    let values = "2GiB 7 lfu 4 5 6 7 8 9 10 11 3 0 1500ms 60 20000 16MiB 5 0 AKE 3 2 8MiB 9 \
                  1500ms 1MiB 0s -1 3 debug";
    assert_eq!(values.split(' ').count(), LIVE.len());
    for (setting, value) in LIVE.iter().zip(values.split(' ')) {
        let new = change(&member(), &[(setting.name, value)]).expect(setting.name);
        let old = setting.value(&member()).expect("a member has all");
        let expected = SettingChange { name: setting.name, old: old.clone(), new: value.into() };
        assert_eq!(differences(&member(), &new), [expected]);
        assert_eq!(change(&new, &[(setting.name, &old)]), Ok(member()));
    }
}

#[test]
fn a_change_is_checked_as_a_whole() {
    let alone = Config { cpus: vec![0, 1], item_bytes_max: 1 << 10, ..Config::default() };
    for (config, name, value, part) in [
        (&alone, "port", "1", "port cannot change while the node runs: these can: memory, "),
        (&alone, "memory", "lots\n", "memory lots\\n is not a size"),
        (&alone, "memory", "2GiB", "exceeds --memory-max, which is 1GiB"),
        (&alone, "memory", "6", "sized for 1GiB: give at least 8MiB"),
        (&alone, "max-entries", "1", "at least 2"),
        (&alone, "busy-poll", "20000", "at most 10000"),
        (&alone, "hot-key-age", "1s", "standalone"),
        (&member(), "write-quorum", "1", "use 2, with which the cluster was started, to 3"),
        (&member(), "rebalance-rate", "1k", "1MiB or more"),
        (&Config { item_bytes_max: 8 << 20, ..member() }, "memory", "10", "needs twice"),
    ] {
        let refusal = change(config, &[("log", "off"), (name, value)]).expect_err(name);
        assert!(refusal.contains(part), "{refusal}");
    }
}

#[test]
fn the_parts_of_the_cores_add_up_to_the_limit_of_items() {
    let config = Config { cpus: vec![0; 3], items_max: Some(11), ..Config::default() };
    assert_eq!([0, 1, 2].map(|core| config.core_items_max(core)), [3, 4, 4].map(Some));
}
