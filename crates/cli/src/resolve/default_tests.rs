//! Tests that the defaults documented in the settings table match the defaults that a node gets.

use ringlane_config::settings::{Setting, SettingDefault};

use super::tests::host;
use super::*;

/// Enables every section, so that every setting has an effect.
const ALL_SECTIONS: &str = "-p 11211 -s socket --tls-port 1 --tls-cert c --admin 127.0.0.1:2 \
                            --snapshot-dir s --log-dir l --memory-dir m \
                            --cluster-listen 127.0.0.2:7000";

/// The values of the computed defaults with those sections, on the host of the tests.
const COMPUTED: [(&str, &str); 17] = [
    ("cores", "4"),
    ("cpus", "0-1,4-5"),
    ("pin", "auto"),
    ("consolidate", "on"),
    ("memory", "1GiB"),
    ("memory-max", "16GiB"),
    ("max-connections", "10000"),
    ("connection-memory", "256MiB"),
    ("script-memory", "256MiB"),
    ("max-item-size", "1MiB"),
    ("query-buffer", "8MiB"),
    ("tls-key", "c"),
    ("tls-client-auth", "required"),
    ("node-id", "127.0.0.2:7000"),
    ("cluster-advertise", "127.0.0.2:7000"),
    ("ring-hash", "md5"),
    ("tombstone-memory", "32MiB"),
];

fn config(settings: Settings) -> Config {
    resolve(settings, &host()).expect("the settings are valid").config
}

/// The configurations without the setting and with `value` for it.
fn without_and_with(name: &str, value: &str, mut others: Settings) -> (Config, Config) {
    others.take(name);
    let with = Settings::of(&format!("--{name}={value}")).or(others.clone());
    (config(others), config(with))
}

#[test]
fn giving_a_literal_default_changes_nothing() {
    for setting in Setting::all() {
        let SettingDefault::Value(value) = setting.default else { continue };
        let others = Settings::of(&format!("-l 127.0.0.1 {ALL_SECTIONS}"));
        let (without, with) = without_and_with(setting.name, value, others);
        assert_eq!(without, with, "{}", setting.name);
    }
}

#[test]
fn giving_a_computed_default_changes_nothing() {
    for setting in Setting::all().filter(|it| matches!(it.default, SettingDefault::Computed(_))) {
        let name = setting.name;
        let (_, value) = COMPUTED.iter().find(|(it, _)| *it == name).expect(name);
        let mut others = Settings::of(&format!("--tls-ca a {ALL_SECTIONS}"));
        others.take("memory-dir");
        // Listing the CPUs changes the default of `pin`.
        let others = if name == "cpus" { Settings::of("--pin auto").or(others) } else { others };
        let (mut without, mut with) = without_and_with(name, value, others);
        // Only the getter computes this default.
        for config in [&mut without, &mut with] {
            // A given size also binds the Redis protocol.
            if ["max-item-size", "query-buffer"].contains(&name) {
                config.redis_limits = Default::default();
            }
            let cluster = config.cluster.as_mut().expect("a cluster");
            cluster.tombstone_bytes_max =
                Some(cluster.core_tombstone_bytes(config.memory_bytes, 1));
        }
        assert_eq!(without, with, "{name}");
    }
}

#[test]
fn a_setting_without_a_default_has_no_value() {
    let (plain, given) = (config(Settings::default()), Settings::of(ALL_SECTIONS));
    let full = config(given.clone());
    for setting in Setting::all().filter(|it| matches!(it.default, SettingDefault::Unset(_))) {
        let config = if given.has(setting.name) { &plain } else { &full };
        let value = setting.value(config).unwrap_or_default();
        assert!(["", "none"].contains(&value.as_str()), "{} is {value}", setting.name);
    }
    // The rows of the following cannot read their values back.
    assert!(plain.unix_socket.is_none() && plain.auth_file.is_none() && plain.tls.is_none());
    assert!(plain.snapshots.is_none() && plain.journal.is_none() && plain.warm.is_none());
    assert!(plain.cluster.is_none() && plain.verbosity == 0);
    assert_eq!(full.tls.expect("TLS").client_auth, None);
    let cluster = full.cluster.expect("a cluster");
    assert!(cluster.join.is_empty() && cluster.members.is_none() && cluster.key.is_none());
}
