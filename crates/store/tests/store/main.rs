//! Tests `ringlane-store` with real nodes, a real PostgreSQL and a real etcd.

mod compatibility;
mod connections;
mod election;
mod failures;
mod manual;
mod modes;
mod refusals;
mod rows;
mod setup;
mod startup;
mod waits;
