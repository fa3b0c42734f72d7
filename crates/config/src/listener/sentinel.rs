//! The Sentinel port and the replica port, for clients that look for a master and its replicas.

use crate::{Config, ConfigError, require};

impl Config {
    /// Whether the replica port is for Redis Cluster clients instead of Sentinel's. A cluster with a
    /// leader shows those clients its replicas without that port.
    pub fn has_cluster_replicas(&self) -> bool {
        self.redis_cluster && !self.mode().leads_all_keys()
    }

    pub(crate) fn check_sentinel_ports(&self) -> Result<(), ConfigError> {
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
