//! Elects, through etcd, the one sidecar that drains a partition's write-behind records.
//!
//! Loads and write-through records are served by every sidecar: their clients cannot wait for a
//! dead leader's lease to expire, and a node hands each out once.

use std::collections::BTreeMap;
use std::sync::Mutex;

use ringlane_etcd::{Client, Election, Options, Standing};

/// This sidecar's part in the elections.
pub struct DrainElection {
    /// `None` without etcd.
    election: Option<Election>,
    /// The last standing that was logged for each partition.
    logged: Mutex<BTreeMap<String, Standing>>,
}

impl DrainElection {
    /// Validates the options. etcd need not be reachable.
    pub fn start(options: &Options) -> Result<Self, String> {
        let start = || {
            let client = Client::new(options).map_err(|error| error.to_string())?;
            let host = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
            let name = format!("{}:{}", host.trim(), std::process::id());
            Election::start(client, &name).map_err(|error| format!("no thread for etcd: {error}"))
        };
        let election = (!options.endpoints.is_empty()).then(start).transpose()?;
        Ok(Self { election, logged: Mutex::default() })
    }

    /// Whether this sidecar drains a partition. Without a known leader all do, which is harmless.
    pub fn drains(&self, partition: &str) -> bool {
        self.election.as_ref().is_none_or(|it| it.standing(&key(partition)) != Standing::Follower)
    }

    /// Campaigns for exactly these partitions, and logs what has changed since the last call.
    pub fn campaign(&self, partitions: &[&str]) {
        let Some(election) = &self.election else { return };
        election.campaign(partitions.iter().map(|partition| key(partition)));
        let mut logged = self.logged.lock().expect("no thread panics with the lock");
        logged.retain(|partition, _| partitions.contains(&partition.as_str()));
        for &partition in partitions {
            let standing = election.standing(&key(partition));
            // A candidate begins as a follower.
            if logged.insert(partition.into(), standing).unwrap_or(Standing::Follower) == standing {
                continue;
            }
            match (standing, election.error()) {
                (Standing::Leader, _) => log::info!("leading the partition {partition}"),
                (Standing::Unreachable, Some(error)) => {
                    log::warn!("draining the partition {partition} without a leader: {error}");
                }
                _ => log::info!("another sidecar leads the partition {partition}"),
            }
        }
    }
}

fn key(partition: &str) -> String {
    format!("leaders/{partition}")
}
