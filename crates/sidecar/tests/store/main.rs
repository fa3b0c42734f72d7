//! Tests `ringlane-store` with real nodes, a real PostgreSQL and a real etcd.

mod changes;
mod compatibility;
mod connections;
mod election;
mod failures;
mod followed;
mod following_audit;
mod following_failover;
mod following_faults;
mod following_mix;
mod following_rows;
mod following_slot;
mod following_stream;
mod following_tables;
mod following_writes;
mod manual;
mod modes;
mod refusals;
mod rivals;
mod rows;
mod setup;
mod startup;
mod waits;
