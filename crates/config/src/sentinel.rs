//! Settings for clients that look for a master and its replicas: the Sentinel port, the replica
//! port and the service names.
//!
//! A new field of [`Config`], even a private one, would break the programs that build one with a
//! struct literal. The two ports are therefore stored as entries of [`Config::sentinel_names`] that
//! begin with a comma, which no name in a comma-separated list can. Only this file knows that.

use super::{Config, ConfigError, require};

const SENTINEL_PORT: &str = ",sentinel-port=";
const REPLICA_PORT: &str = ",replica-port=";

fn is_port(entry: &str) -> bool {
    entry.starts_with(SENTINEL_PORT) || entry.starts_with(REPLICA_PORT)
}

impl Config {
    /// The additional port that acts as a Redis Sentinel.
    pub fn sentinel_port(&self) -> Option<u16> {
        self.stored_port(SENTINEL_PORT)
    }

    /// Sets the [Sentinel port](Self::sentinel_port).
    pub fn set_sentinel_port(&mut self, port: Option<u16>) {
        self.store_port(SENTINEL_PORT, port);
    }

    /// The additional port for the Redis protocol on which the node reports that it is a replica.
    pub fn replica_port(&self) -> Option<u16> {
        self.stored_port(REPLICA_PORT)
    }

    /// Sets the [replica port](Self::replica_port).
    pub fn set_replica_port(&mut self, port: Option<u16>) {
        self.store_port(REPLICA_PORT, port);
    }

    /// The service names under which the node replies to Redis Sentinel's queries.
    pub fn service_names(&self) -> impl Iterator<Item = &str> {
        self.sentinel_names.iter().map(String::as_str).filter(|entry| !is_port(entry))
    }

    /// Replaces the [service names](Self::service_names), and keeps the two ports.
    pub fn set_service_names(&mut self, names: Vec<String>) {
        self.sentinel_names.retain(|entry| is_port(entry));
        self.sentinel_names.extend(names);
    }

    /// Whether the replica port is for Redis Cluster clients instead of Sentinel's. A cluster with a
    /// leader shows those clients its replicas without that port.
    pub fn has_cluster_replicas(&self) -> bool {
        self.redis_cluster && !self.has_leader()
    }

    fn stored_port(&self, prefix: &str) -> Option<u16> {
        self.sentinel_names.iter().find_map(|entry| entry.strip_prefix(prefix)?.parse().ok())
    }

    fn store_port(&mut self, prefix: &str, port: Option<u16>) {
        self.sentinel_names.retain(|entry| !entry.starts_with(prefix));
        self.sentinel_names.extend(port.map(|port| format!("{prefix}{port}")));
    }

    pub(super) fn check_sentinel_ports(&self) -> Result<(), ConfigError> {
        for (name, port) in [("Sentinel", self.sentinel_port()), ("replica", self.replica_port())] {
            let Some(port) = port else { continue };
            require(port != 0, || {
                format!("{name} port 0 cannot be listened on: omit it for none")
            })?;
            require(self.other_ports().filter(|other| *other == port).count() == 1, || {
                format!("{name} port {port} is in use for other clients: use another")
            })?;
        }
        let is_listed = self.sentinel_port().is_some() || self.has_cluster_replicas();
        require(self.replica_port().is_none() || is_listed, || {
            "no client would learn of the replica port: add --sentinel-port, or --redis-cluster in \
             a cluster without a leader"
                .into()
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_ports_and_the_names_do_not_affect_each_other() {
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
