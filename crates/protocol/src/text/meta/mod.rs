//! The memcached meta commands: `mg`, `ms`, `md`, `ma`, `me`, `mn`.
//!
//! A meta command is a key and a few one-letter flags, and its answer repeats some of them in the
//! order of the request. So the flags are parsed twice: once to determine the operation (`decode`),
//! and once from left to right to write the answer, for which a [`ReplyContext`] stores them as sent.
//! Refused: compiling the return flags into a list in the first pass, which would have to be stored
//! for every request to another core and saves nothing.
//!
//! [`ReplyContext`]: crate::Reply

pub(super) mod base64;
mod decode;
mod encode;
mod flags;

use crate::MemcachedCommand;
pub(super) use decode::decode;
pub use encode::encode;

/// Maximum bytes of flags that a [`ReplyContext`](crate::ReplyContext) repeats.
pub(crate) const TAIL_BYTES_MAX: usize = 640;

/// The form of the answer to a meta command, besides its return flags.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MetaForm {
    /// mg: `HD`, `VA` or `EN`.
    Get {
        /// v: return the value.
        value: bool,
        /// C: omit the value if the item's CAS token is the given one.
        compares: bool,
        /// q: a miss is not answered.
        quiet: bool,
        /// b: the key came as base64.
        binary_key: bool,
    },
    /// ms: `HD`, `NS`, `EX` or `NF`.
    Set {
        /// q: success is not answered.
        quiet: bool,
        /// b: the key came as base64.
        binary_key: bool,
        /// Length of the value sent, for `s` when it is not stored.
        value_bytes: u32,
    },
    /// md: `HD`, `EX` or `NF`.
    Delete {
        /// q: success is not answered.
        quiet: bool,
        /// b: the key came as base64.
        binary_key: bool,
    },
    /// ma: `HD`, `VA`, `NF`, `EX` or `NS`.
    Arithmetic {
        /// v: return the number.
        value: bool,
        /// q: success is not answered.
        quiet: bool,
        /// b: the key came as base64.
        binary_key: bool,
    },
    /// me: `ME` or `EN`.
    Inspect,
}

impl MetaForm {
    /// The command that is answered.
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
