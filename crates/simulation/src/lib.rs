//! Runs whole nodes of several cores in one thread, on a virtual clock, network and disk.
//!
//! Everything in `ringlane-core` and below is the product's code: connections, blocked clients, the
//! mesh, links, the engine, Lua, replication and the write-ahead log. This crate replaces what `src`
//! adds: the event loop, the cluster driver and the log's writer thread. There are no snapshots and
//! no TLS. A seed decides every order and delay, so a run repeats exactly.
//!
//! This crate is internal to Ringlane and has no stable API.

mod connection;
mod control;
mod disk;
mod node;
mod scheduler;
mod shape;

pub use connection::{Connection, ReplyReader, encode};
pub use node::SimNode;
pub use scheduler::{Backup, Fault, PATIENCE, Simulation, TICK};
pub use shape::{FIRST_PORT, OPERATION_TIMEOUT, Shape};
