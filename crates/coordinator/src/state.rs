//! The state that all modes share: the settings, the topology, the operations in progress and their timers.
//!
//! These modules import no other folder. So where a shared type has a field for one mode, the field's type is here too: `leading`
//! and `repeating` for groups, `replicas` for quorums, and `undo` for intents.

pub(crate) mod ack_count;
pub(crate) mod client_ref;
pub(crate) mod clients;
pub(crate) mod congested;
pub(crate) mod key_map;
pub(crate) mod leading;
pub(crate) mod minority;
pub(crate) mod not_stored;
pub(crate) mod operation;
pub(crate) mod operations;
pub mod peers;
pub(crate) mod phase;
pub(crate) mod repeating;
pub(crate) mod replica_selector;
pub(crate) mod replicas;
pub(crate) mod scheduler;
pub(crate) mod settings;
pub(crate) mod timer;
pub(crate) mod topology;
pub(crate) mod transaction_keys;
pub(crate) mod undo;
