//! Tests against the real server binary, one module for each feature. Tests of the cluster itself
//! are in `tests/cluster`.

mod acl;
mod admin;
mod attacks;
mod authentication;
mod backpressure;
mod bad_input;
mod blocking_commands;
mod cli;
mod client_tracking;
mod clients;
mod collections;
mod compact_protocol;
mod data_integrity;
mod event_loop_latency;
mod hash_flooding;
mod http;
mod import;
mod keyspace_notifications;
mod large_collections;
mod lifecycle;
mod loading;
mod memcached_binary;
mod memcached_text;
mod memory;
mod panics;
mod pinned_databases;
mod redis_command_list;
mod redis_protocol;
mod scripting;
mod seccomp;
mod snapshots;
mod stream_persistence;
mod tls;
mod warm_restart;
mod write_ahead_log;
