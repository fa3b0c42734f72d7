//! The settings that a node runs with: the frozen [`Config`], and those that came after its release.

use std::ops::Deref;

use crate::Config;

/// The settings that [`Config`] has no place for. The default is the behaviour of 0.3.0.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct LaterSettings {
    /// The name that Sentinel and Redis Cluster clients are given instead of this node's IP address.
    pub announce_host: Option<String>,
    /// Whether `/health` has the meaning of `/safe-to-stop`.
    pub strict_health: bool,
    /// How long after its start the node waits for the members that may have the only copy of writes, if
    /// all nodes have restarted. `None` for no limit.
    pub restart_wait: Option<std::time::Duration>,
}

/// A node's settings at its start. Some fields are private, so a new one breaks no program.
#[derive(Clone, Debug)]
pub struct NodeConfig {
    /// The settings beside those of [`Config`].
    pub later: LaterSettings,
    released: Config,
    sentinel_port: Option<u16>,
    replica_port: Option<u16>,
    followed_prefixes: Vec<String>,
    is_join_only: bool,
}

impl From<Config> for NodeConfig {
    fn from(released: Config) -> Self {
        Self {
            sentinel_port: released.sentinel_port(),
            replica_port: released.replica_port(),
            followed_prefixes: released.followed_prefixes(),
            is_join_only: released.is_join_only(),
            later: LaterSettings::default(),
            released,
        }
    }
}

impl NodeConfig {
    /// The fields of [`Config`], to adapt them to the host. The later settings stay as they are.
    pub fn released_mut(&mut self) -> &mut Config {
        &mut self.released
    }

    /// See [`Config::sentinel_port`].
    pub fn sentinel_port(&self) -> Option<u16> {
        self.sentinel_port
    }

    /// See [`Config::replica_port`].
    pub fn replica_port(&self) -> Option<u16> {
        self.replica_port
    }

    /// See [`Config::followed_prefixes`].
    pub fn followed_prefixes(&self) -> &[String] {
        &self.followed_prefixes
    }

    /// See [`Config::is_join_only`].
    pub fn is_join_only(&self) -> bool {
        self.is_join_only
    }
}

impl Deref for NodeConfig {
    type Target = Config;

    #[inline]
    fn deref(&self) -> &Config {
        &self.released
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_settings_behind_the_released_accessors_are_decoded() {
        let mut config = Config::default();
        config.set_sentinel_port(Some(1));
        config.set_replica_port(Some(2));
        config.set_followed_prefixes(&["a:".into(), "b:".into()]);
        config.set_join_only(true);
        let config = NodeConfig::from(config);
        assert_eq!((config.sentinel_port(), config.replica_port()), (Some(1), Some(2)));
        assert_eq!(config.followed_prefixes(), ["a:", "b:"]);
        assert!(config.is_join_only());
    }
}
