//! What the strict protocol of 0.2.0 adds to quorum replication, and the migration from it. It gets fixes, and no features.
//!
//! - A write of several keys is an *intent* until a commit quorum has it (`intents`, `undecided`, `recovery`).
//! - A request that changes nothing replies only when every later read will find the records that it has seen (`write_back`).
//! - A refused write is executed again only if no other request can have read it, so it takes effect at most once. Otherwise its
//!   outcome is unknown. To keep that rare, all writes of a key are forwarded to its first replica.
//!
//! The table of intents exists in every mode, because restored data may bring intents along, and their waiters outlast a migration.

pub(crate) mod comparison;
pub(crate) mod intents;
pub(crate) mod migration;
pub(crate) mod recovery;
pub(crate) mod undecided;
pub(crate) mod write_back;
