//! Cluster tests: real nodes on loopback addresses, driven by clients that record every reply.
//!
//! The tests cover normal operation and nodes that die, hang, leave and join.

mod admin;
mod adoption;
mod atomicity;
mod backups;
mod batches;
mod blocking_commands;
mod clocks;
mod collections;
mod commands;
mod compact_protocol;
mod counters;
mod databases;
mod demo;
mod distribution;
mod etcd;
mod failover;
mod flushes;
mod forwarding;
mod health_checks;
mod host_names;
mod http_pages;
mod identity;
mod init;
mod linearizability;
mod link_encryption;
mod link_security;
mod links;
mod load;
mod long_commands;
mod long_transactions;
mod long_values;
mod membership;
mod modules;
mod multi_key_commands;
mod network_latency;
mod option_matrix;
mod partitions;
mod pubsub;
mod reads;
mod relay;
mod replica_restarts;
mod replica_status;
mod replication;
mod restarts;
mod rollback;
mod routers;
mod scripting;
mod sentinel;
mod settings;
mod stand_ins;
mod status;
mod stops;
mod tombstones;
mod topology;
mod transactions;
mod upgrades;
mod wait;
mod write_ahead_log;

/// Three copies, two of which take part in every request.
const THREE_COPIES: [&str; 6] = ["--replicas", "3", "--write-quorum", "2", "--read-quorum", "2"];

/// For tests of healthy nodes that move much data: a busy machine must not cause a timeout.
const LONG_TIMEOUTS: [&str; 4] = ["--operation-timeout", "60s", "--dead-after", "60s"];
