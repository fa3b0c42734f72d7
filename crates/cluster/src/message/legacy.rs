//! The messages that only the strict protocol of 0.2.0 and the migration from it use.

pub(super) mod intent;
pub(super) mod migration;
