//! The memcached meta commands: `mg`, `ms`, `md`, `ma`, `me`, `mn`.
//!
//! A meta command is a key and a few one-letter flags, and its reply echoes some of the flags in
//! request order. The flags are therefore parsed twice: once to determine the operation (`decode`),
//! and once from left to right to write the reply, for which a `ReplyContext` stores them as sent.
//! Rejected alternative: compiling the return flags into a list in the first pass, which would have
//! to be stored for every request to another core and saves nothing.

pub(super) mod base64;
mod decode;
mod encode;
mod flags;

use crate::MemcachedCommand;
pub(super) use decode::decode;
pub use encode::encode;

/// Maximum bytes of flags that a [`ReplyContext`](crate::ReplyContext) repeats.
pub(crate) const TAIL_BYTES_MAX: usize = 640;

/// The form of the reply to a meta command, apart from its return flags.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MetaForm {
    /// mg: `HD`, `VA` or `EN`.
    Get {
        /// v: return the value.
        value: bool,
        /// C: omit the value if the item's CAS token is the given one.
        compares: bool,
        /// q: a miss has no reply.
        quiet: bool,
        /// b: the key came as base64.
        binary_key: bool,
    },
    /// ms: `HD`, `NS`, `EX` or `NF`.
    Set {
        /// q: success has no reply.
        quiet: bool,
        /// b: the key came as base64.
        binary_key: bool,
        /// Length of the value sent, for `s` when it is not stored.
        value_bytes: u32,
    },
    /// md: `HD`, `EX` or `NF`.
    Delete {
        /// q: success has no reply.
        quiet: bool,
        /// b: the key came as base64.
        binary_key: bool,
    },
    /// ma: `HD`, `VA`, `NF`, `EX` or `NS`.
    Arithmetic {
        /// v: return the number.
        value: bool,
        /// q: success has no reply.
        quiet: bool,
        /// b: the key came as base64.
        binary_key: bool,
    },
    /// me: `ME` or `EN`.
    Inspect,
}

impl MetaForm {
    /// The command that this reply belongs to.
    pub(crate) fn command(self) -> MemcachedCommand {
        match self {
            MetaForm::Get { .. } => MemcachedCommand::MetaGet,
            MetaForm::Set { .. } => MemcachedCommand::MetaSet,
            MetaForm::Delete { .. } => MemcachedCommand::MetaDelete,
            MetaForm::Arithmetic { .. } => MemcachedCommand::MetaArithmetic,
            MetaForm::Inspect => MemcachedCommand::MetaDebug,
        }
    }
}

#[cfg(test)]
mod tests;
