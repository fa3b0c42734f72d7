//! Types and replies for commands on the whole values of several keys.
//!
//! RENAME, COPY, MOVE and BITOP store their result under another key; LCS returns its result.

use super::encode::number;
use super::{RespCommand, RespForm};
use crate::Output;
use ringlane_types::call::{Arguments, BitOperation, CommonForm};
use ringlane_types::data::EncodedResp;
use ringlane_types::key::Key;
use ringlane_types::request::Response;

/// What such a command asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Transfer<'b> {
    /// What comes of the values.
    pub kind: TransferKind,
    /// The keys whose values it takes.
    pub sources: Arguments<'b>,
    /// The key under which it is stored, if it is.
    pub target: Option<Key<'b>>,
}

/// What comes of the values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TransferKind {
    /// The value of the only source as it is, with its flags and its deadline.
    Value {
        /// The source is removed.
        moves: bool,
        /// A value that the target has is replaced.
        replaces: bool,
    },
    /// The bits of all values, combined. Without any the target is removed.
    Bits(BitOperation),
    /// The longest common subsequence of both, which is stored nowhere.
    Common(CommonForm),
}

/// What has come of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TransferOutcome {
    /// Nothing: the source has no value.
    NoSource,
    /// Nothing: the target has a value.
    Taken,
    /// The target has a value of this length now.
    Stored(usize),
}

impl TransferOutcome {
    /// The error that it is to the command of this form, if it is one.
    pub fn failure(self, form: RespForm) -> Option<Response<'static>> {
        let is_rename = matches!(form.command, RespCommand::Rename | RespCommand::RenameNx);
        (is_rename && self == Self::NoSource)
            .then_some(Response::Data(EncodedResp(b"-ERR no such key\r\n")))
    }
}

/// Writes the reply to a transfer command that has not [failed](TransferOutcome::failure).
pub fn encode_transfer(form: RespForm, outcome: TransferOutcome, out: &mut impl Output) {
    use RespCommand::*;
    match (form.command, outcome) {
        (Rename, _) => out.bytes(b"+OK\r\n"),
        (BitOp, TransferOutcome::Stored(length)) => number(b":", length as i64, out),
        (_, TransferOutcome::Stored(_)) => number(b":", 1, out),
        (_, TransferOutcome::NoSource | TransferOutcome::Taken) => number(b":", 0, out),
    }
}
