//! The flags in the last column of the Redis command table.
//!
//! A command on keys needs no flag: it is allowed in MULTI and in scripts, and a write is refused
//! when memory is full. Any other command is allowed in MULTI or in scripts only if its row says
//! so.

/// The next word names a subcommand.
pub(crate) const SUBCOMMANDS: u16 = 1 << 0;
/// The command is allowed before authentication.
pub(crate) const NO_AUTH: u16 = 1 << 1;
/// The command executes at once after MULTI, instead of being queued.
pub(crate) const NOT_QUEUED: u16 = 1 << 2;
/// The command can be queued after MULTI. It must not change how later commands execute or reply,
/// because the transaction is planned in advance, and must not wait for the disk or close
/// connections.
pub(crate) const IN_MULTI: u16 = 1 << 3;
/// A script may call the command.
pub(crate) const IN_SCRIPT: u16 = 1 << 4;
/// A RESP2 subscriber may use the command, although replies and messages look alike there.
pub(crate) const WHILE_SUBSCRIBED: u16 = 1 << 5;
/// The command is refused when memory is full, although it writes no key.
pub(crate) const DENY_OOM: u16 = 1 << 6;
/// The write is allowed when memory is full.
pub(crate) const ALLOW_OOM: u16 = 1 << 7;
/// A null in the reply is a null array, which RESP2 distinguishes from a null string.
pub(crate) const NULL_ARRAY: u16 = 1 << 8;
/// The reply of a program may list members with their scores.
pub(crate) const SCORED: u16 = 1 << 9;
