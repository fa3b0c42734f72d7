//! Nodes as real processes on loopback addresses, driven by clients that remember every answer:
//! what a cluster does from day to day, and when nodes die, hang, leave and come.

#[path = "cluster/channels.rs"]
mod channels;
#[path = "cluster/collections.rs"]
mod collections;
#[path = "cluster/compact.rs"]
mod compact;
#[path = "cluster/copies.rs"]
mod copies;
#[path = "cluster/counters.rs"]
mod counters;
#[path = "cluster/databases.rs"]
mod databases;
#[path = "cluster/delays.rs"]
mod delays;
#[path = "cluster/deletions.rs"]
mod deletions;
#[path = "cluster/everyday.rs"]
mod everyday;
#[path = "cluster/failures.rs"]
mod failures;
#[path = "cluster/histories.rs"]
mod histories;
mod live;
#[path = "cluster/load.rs"]
mod load;
#[path = "cluster/logs.rs"]
mod logs;
#[path = "cluster/long_commands.rs"]
mod long_commands;
#[path = "cluster/long_values.rs"]
mod long_values;
#[path = "cluster/membership.rs"]
mod membership;
#[path = "cluster/names.rs"]
mod names;
#[path = "cluster/nodes.rs"]
mod nodes;
#[path = "cluster/programs.rs"]
mod programs;
#[path = "cluster/queues.rs"]
mod queues;
#[path = "cluster/reads.rs"]
mod reads;
#[path = "cluster/relay.rs"]
mod relay;
#[path = "cluster/restarts.rs"]
mod restarts;
#[path = "cluster/scripts.rs"]
mod scripts;
#[path = "cluster/sealed.rs"]
mod sealed;
#[path = "cluster/settings.rs"]
mod settings;
#[path = "cluster/slices.rs"]
mod slices;
#[path = "support/steered_disk.rs"]
mod steered_disk;
#[path = "cluster/steering.rs"]
mod steering;
#[path = "cluster/topology.rs"]
mod topology;
#[path = "cluster/transactions.rs"]
mod transactions;
#[path = "cluster/waits.rs"]
mod waits;

/// Three copies, two of which take part in every request.
const THREE_COPIES: [&str; 6] = ["--replicas", "3", "--write-quorum", "2", "--read-quorum", "2"];
