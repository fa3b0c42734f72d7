//! Quorum replication, which a cache uses and on which the strict protocol of 0.2.0 builds.
//!
//! Any replica coordinates a request (`coordinating`). If the request depends on the current record, the replica first updates its
//! copy (`reading`). It executes the request, and sends the result to the others until a write quorum has it (`writing`, `replica`).
//!
//! - Replicas act only on messages stamped with their own view, so both sides agree on the replica set.
//! - A node that became a replica in a new view serves a key only after it has copied the key from enough former holders, all of
//!   which have permanently left the old view by then (`range_transfer`).
//! - A replica acknowledges a write only if it holds nothing newer, so an acknowledged write is newer than every write acknowledged
//!   before it, regardless of clock skew.
//! - A write computed from the current record (`incr`, `cas`, `append`, `delete`) is *guarded*: a replica refuses the write if it
//!   holds a record that the coordinator had not seen.
//!
//! Short writes that queue up for one key are replicated together (`batching`). A write to a large collection is replicated as a delta
//! (the commands applied), and a replica that lacks the preceding version fetches what it has missed (`catch_up`). A replica that
//! has missed a write gets it from a hint (`handoff`) or from `anti_entropy`.

pub(crate) mod anti_entropy;
pub(crate) mod batching;
pub(crate) mod catch_up;
pub(crate) mod coordinating;
pub(crate) mod former_holders;
pub(crate) mod handoff;
pub(crate) mod hints;
pub(crate) mod on_demand_transfer;
pub(crate) mod range_transfer;
pub(crate) mod reading;
pub(crate) mod replica;
pub(crate) mod silent_replicas;
pub(crate) mod stepping_down;
pub(crate) mod tombstones;
pub(crate) mod writing;
