//! The choices of `ringlane init`, which `init.toml` keeps for `init add`, and the rules between them.

use std::path::{Path, PathBuf};

use ringlane_config::values::{MemorySize, complaint, printable};
use ringlane_config::{CORE_MEMORY_BYTES_MAX, CORES_MAX};
use ringlane_ring::NODES_MAX;
use serde::{Deserialize, Serialize};

use super::host::Host;

/// The least memory that `init` configures, in bytes.
const MEMORY_BYTES_MIN: u64 = 64 << 20;

/// What the data is worth.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Purpose {
    /// It can be loaded again.
    Cache,
    /// It is the only copy.
    Store,
    /// The same, and it needs several hosts.
    ShardedStore,
}

/// The ports, which are the same on all hosts.
#[derive(Debug, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Ports {
    pub client: u16,
    pub admin: u16,
    pub cluster: u16,
}

/// All that the configuration files follow from.
#[derive(Debug, Deserialize, Serialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct Plan {
    pub purpose: Purpose,
    pub cluster_name: String,
    /// As the operator has written it.
    pub memory: String,
    pub data_dir: Option<String>,
    pub hosts: Vec<Host>,
    pub ports: Ports,
}

impl Plan {
    pub(super) fn from_toml(bytes: &[u8]) -> Result<Self, String> {
        toml::from_slice(bytes).map_err(|error: toml::de::Error| printable(error.message()))
    }

    pub(super) fn to_toml(&self) -> String {
        let fields = toml::to_string(self).expect("TOML can hold every field");
        format!(
            "# The choices that `ringlane init add` repeats. No node reads this file.\n{fields}"
        )
    }

    pub(super) fn is_cluster(&self) -> bool {
        self.hosts.len() > 1
    }

    /// Whether all nodes run on this machine.
    pub(super) fn is_local(&self) -> bool {
        self.hosts.iter().all(is_loopback)
    }

    /// Where a host keeps its data, if it does. A relative path starts at the host's directory.
    pub(super) fn data_dir(&self, host: &Host) -> Option<PathBuf> {
        let default = crate::settings::default_data_dir(self.is_local());
        let path = Path::new(self.data_dir.as_deref().unwrap_or(default));
        let is_shared = self.is_local() && self.is_cluster() && path.is_absolute();
        let path = if is_shared { path.join(host.name()) } else { path.into() };
        (self.purpose != Purpose::Cache).then_some(path)
    }

    /// Adds a host, or replaces the one of that name. Returns whether the name is new.
    pub(super) fn add(&mut self, host: &Host) -> Result<bool, String> {
        if let Some(known) = self.hosts.iter_mut().find(|it| it.name() == host.name()) {
            // A name alone keeps the address that it was given before.
            if host.address().is_none() && known.address().is_some() {
                return Err(format!("{host} had an address: write {known}"));
            }
            *known = host.clone();
            return Ok(false);
        }
        if !self.is_cluster() {
            return Err("this set-up is a standalone node: run `ringlane init` with all hosts, \
                        and move the data as docs/growing.md describes"
                .into());
        }
        self.hosts.push(host.clone());
        Ok(true)
    }

    /// Refuses choices with which the nodes would not start, or not form a cluster.
    pub(super) fn check(&self) -> Result<(), String> {
        let memory = self.memory.parse::<MemorySize>();
        let memory = memory.map_err(|why| complaint("--memory", &self.memory, &why))?;
        if memory.0 < MEMORY_BYTES_MIN {
            return Err(complaint("--memory", &self.memory, "is too small: use 64MiB or more"));
        }
        if memory.0 > CORE_MEMORY_BYTES_MAX * CORES_MAX as u64 {
            let why = "is too large: a node takes at most 32GiB for each of its cores";
            return Err(complaint("--memory", &self.memory, why));
        }
        if self.data_dir.as_deref() == Some("") {
            return Err("--data-dir is empty: give a directory".into());
        }
        let Ports { client, admin, cluster } = self.ports;
        let is_shared = client == admin || self.is_cluster() && [client, admin].contains(&cluster);
        if is_shared || [client, admin, cluster].contains(&0) {
            return Err(
                "give --port, --admin-port and --cluster-port different ports from 1 to 65535"
                    .into(),
            );
        }
        self.check_hosts()
    }

    fn check_hosts(&self) -> Result<(), String> {
        if self.hosts.len() > NODES_MAX {
            return Err(format!("a cluster has at most {NODES_MAX} nodes: give fewer hosts"));
        }
        for (index, host) in self.hosts.iter().enumerate().skip(1) {
            let is_same = |it: &&Host| it.name() == host.name() || it.target() == host.target();
            if let Some(same) = self.hosts[..index].iter().find(is_same) {
                return Err(format!(
                    "{same} and {host} are the same host: give each node its own name and address, \
                     such as 127.0.0.1, 127.0.0.2 and 127.0.0.3 on one machine"
                ));
            }
            let first = &self.hosts[0];
            if is_loopback(first) != is_loopback(host) {
                return Err(format!(
                    "{first} and {host} cannot reach each other: use loopback addresses for all \
                     hosts or for none"
                ));
            }
            if first.listen_address().is_ipv4() != host.listen_address().is_ipv4() {
                return Err(format!(
                    "{first} and {host} mix IPv4 and IPv6: use one of them, and write a name with \
                     an IPv6 address as NAME=ADDRESS"
                ));
            }
        }
        if self.purpose == Purpose::ShardedStore && self.hosts.len() < 3 {
            return Err("a sharded store keeps three copies: give three hosts or more".into());
        }
        if self.purpose == Purpose::Store && self.hosts.len() == 2 {
            return Err("a store on two hosts would stop when either fails: give three hosts, or \
                        one for a standalone node"
                .into());
        }
        Ok(())
    }
}

fn is_loopback(host: &Host) -> bool {
    host.listen_address().is_loopback()
}
