//! Carries four settings inside a [`Config`], for the programs that call their released accessors.
//!
//! A new field, even a private one, would break the programs that build a `Config` with a struct
//! literal. These settings are therefore entries `,NAME=VALUE` of [`Config::sentinel_names`]. No
//! name in a comma-separated list can begin with a comma. Only this file knows that.
//!
//! The list is closed. A node decodes it at its start, into the [`NodeConfig`](crate::NodeConfig)
//! in which every later setting is a field. Code that has only a `Config`, such as the released
//! `stats::Snapshot`, parses an entry at each use.

use std::fmt::Display;
use std::str::FromStr;

use super::Config;

const SENTINEL_PORT: &str = "sentinel-port";
const REPLICA_PORT: &str = "replica-port";
const FOLLOW: &str = "follow";
const JOIN_ONLY: &str = "join-only";
/// Separates the followed prefixes.
const SEPARATOR: &str = "\0";

fn is_added(entry: &str) -> bool {
    entry.starts_with(',')
}

/// The value in `entry`, if it is that of the setting `name`.
fn value_of<'e>(entry: &'e str, name: &str) -> Option<&'e str> {
    entry.strip_prefix(',')?.strip_prefix(name)?.strip_prefix('=')
}

impl Config {
    /// The service names under which the node replies to Redis Sentinel's queries.
    pub fn service_names(&self) -> impl Iterator<Item = &str> {
        self.sentinel_names.iter().map(String::as_str).filter(|entry| !is_added(entry))
    }

    /// Replaces the [service names](Self::service_names), and keeps all other settings.
    pub fn set_service_names(&mut self, names: Vec<String>) {
        self.sentinel_names.retain(|entry| is_added(entry));
        self.sentinel_names.extend(names);
    }

    /// The additional port that acts as a Redis Sentinel.
    pub fn sentinel_port(&self) -> Option<u16> {
        self.added(SENTINEL_PORT)
    }

    /// Sets the [Sentinel port](Self::sentinel_port).
    pub fn set_sentinel_port(&mut self, port: Option<u16>) {
        self.set_added(SENTINEL_PORT, port);
    }

    /// The additional port for the Redis protocol on which the node reports that it is a replica.
    pub fn replica_port(&self) -> Option<u16> {
        self.added(REPLICA_PORT)
    }

    /// Sets the [replica port](Self::replica_port).
    pub fn set_replica_port(&mut self, port: Option<u16>) {
        self.set_added(REPLICA_PORT, port);
    }

    /// The prefixes that are followed from the start. A sidecar can add others.
    pub fn followed_prefixes(&self) -> Vec<String> {
        let list = self.added::<String>(FOLLOW);
        list.iter().flat_map(|list| list.split(SEPARATOR)).map(String::from).collect()
    }

    /// Sets the [followed prefixes](Self::followed_prefixes), which must not contain NUL.
    pub fn set_followed_prefixes(&mut self, prefixes: &[String]) {
        self.set_added(FOLLOW, (!prefixes.is_empty()).then(|| prefixes.join(SEPARATOR)));
    }

    /// Whether the node never bootstraps a new, empty cluster.
    pub fn is_join_only(&self) -> bool {
        self.added(JOIN_ONLY).unwrap_or(false)
    }

    /// Sets [`Self::is_join_only`].
    pub fn set_join_only(&mut self, is_join_only: bool) {
        self.set_added(JOIN_ONLY, is_join_only.then_some(true));
    }

    fn added<T: FromStr>(&self, name: &str) -> Option<T> {
        self.sentinel_names.iter().find_map(|entry| value_of(entry, name)?.parse().ok())
    }

    fn set_added(&mut self, name: &str, value: Option<impl Display>) {
        self.sentinel_names.retain(|entry| value_of(entry, name).is_none());
        self.sentinel_names.extend(value.map(|value| format!(",{name}={value}")));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn added_settings_and_the_names_do_not_affect_each_other() {
        let mut config = Config::default();
        config.set_sentinel_port(Some(1));
        config.set_replica_port(Some(2));
        config.set_service_names(vec!["a".into(), "b".into()]);
        config.set_sentinel_port(Some(3));
        assert_eq!((config.sentinel_port(), config.replica_port()), (Some(3), Some(2)));
        assert_eq!(Vec::from_iter(config.service_names()), ["a", "b"]);
        config.set_sentinel_port(None);
        config.set_replica_port(None);
        assert_eq!(config.sentinel_names, ["a", "b"]);
    }
}
