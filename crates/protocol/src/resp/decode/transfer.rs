//! Decodes commands on the whole values of several keys: RENAME, RENAMENX, COPY, MOVE, BITOP and
//! LCS.

use super::invocation::{Invocation, KEY_LENGTH};
use super::{Decoded, is_key};
use crate::resp::options::{Refusal, SYNTAX, integer};
use crate::resp::{RespCommand, TransactionCommand, Transfer, TransferKind};
use ringlane_types::call::{Arguments, BitOperation, CommonForm};
use ringlane_types::key::{Database, Key};

impl RespCommand {
    /// Whether it needs the whole values of its keys, wherever they are.
    pub(super) fn is_transfer(self) -> bool {
        use RespCommand::*;
        matches!(self, Rename | RenameNx | Copy | Move | BitOp | Lcs)
    }
}

impl<'b> Invocation<'b, '_> {
    /// `RENAME key key` and its like
    pub(super) fn transfer(mut self) -> Decoded<'b> {
        let transfer = match self.command {
            RespCommand::Rename => self.value_transfer(true, true)?,
            RespCommand::RenameNx => self.value_transfer(true, false)?,
            RespCommand::Copy => self.copy()?,
            RespCommand::Move => self.move_between_databases()?,
            RespCommand::BitOp => self.combine_bits()?,
            RespCommand::Lcs => self.common_subsequence()?,
            other => unreachable!("{other:?} transfers nothing"),
        };
        let target = transfer.target.map(|target| target.bytes);
        if !{ transfer.sources }.chain(target).all(is_key) {
            return Err(KEY_LENGTH);
        }
        Ok(self.transact(TransactionCommand::Transfer(transfer)))
    }

    /// The next argument, as a list of one.
    fn source(&mut self) -> Result<Arguments<'b>, Refusal> {
        let all = self.arguments.0;
        self.argument()?;
        Ok(Arguments(&all[..all.len() - self.arguments.0.len()]))
    }

    /// `key key`
    fn value_transfer(&mut self, moves: bool, replaces: bool) -> Result<Transfer<'b>, Refusal> {
        let sources = self.source()?;
        let target = Some(Key { database: self.database, bytes: self.argument()? });
        Ok(Transfer { kind: TransferKind::Value { moves, replaces }, sources, target })
    }

    /// `COPY key key [DB number] [REPLACE]`
    fn copy(&mut self) -> Result<Transfer<'b>, Refusal> {
        let mut transfer = self.value_transfer(false, false)?;
        let target = transfer.target.as_mut().expect("it has one");
        while let Some(option) = self.arguments.next() {
            if option.eq_ignore_ascii_case(b"REPLACE") {
                transfer.kind = TransferKind::Value { moves: false, replaces: true };
            } else if option.eq_ignore_ascii_case(b"DB") {
                target.database = self.next_database()?;
            } else {
                return Err(SYNTAX);
            }
        }
        self.check_places(transfer)
    }

    /// `MOVE key database`
    fn move_between_databases(&mut self) -> Result<Transfer<'b>, Refusal> {
        let sources = self.source()?;
        let key = { sources }.next().expect("one was taken");
        let target = Some(Key { database: self.next_database()?, bytes: key });
        let kind = TransferKind::Value { moves: true, replaces: false };
        self.check_places(Transfer { kind, sources, target })
    }

    fn next_database(&mut self) -> Result<Database, Refusal> {
        let number = u64::try_from(integer(self.arguments.next().ok_or(SYNTAX)?)?).ok();
        let database = number.and_then(|number| self.context.limits.database(number));
        database.ok_or(Refusal::Borrowed("ERR DB index is out of range"))
    }

    /// Refuses to store a value where it comes from.
    fn check_places(&self, transfer: Transfer<'b>) -> Result<Transfer<'b>, Refusal> {
        let source = { transfer.sources }.next().expect("there is one");
        if transfer.target == Some(Key { database: self.database, bytes: source }) {
            return Err("ERR source and destination objects are the same".into());
        }
        Ok(transfer)
    }

    /// `BITOP AND|OR|XOR|NOT key key...`
    fn combine_bits(&mut self) -> Result<Transfer<'b>, Refusal> {
        let operation = BitOperation::named(self.argument()?).ok_or(SYNTAX)?;
        let target = Some(Key { database: self.database, bytes: self.argument()? });
        let sources = self.few_arguments()?;
        if operation == BitOperation::Not && sources.count() != 1 {
            return Err("ERR BITOP NOT must be called with a single source key.".into());
        }
        Ok(Transfer { kind: TransferKind::Bits(operation), sources, target })
    }
    /// `LCS key key [LEN] [IDX] [MINMATCHLEN bytes] [WITHMATCHLEN]`
    fn common_subsequence(&mut self) -> Result<Transfer<'b>, Refusal> {
        let all = self.arguments.0;
        for _ in 0..2 {
            self.argument()?;
        }
        let sources = Arguments(&all[..all.len() - self.arguments.0.len()]);
        let (mut wants_length, mut wants_matches, mut with_lengths) = (false, false, false);
        let mut bytes_min = 0;
        while let Some(option) = self.arguments.next() {
            match &option.to_ascii_uppercase()[..] {
                b"LEN" => wants_length = true,
                b"IDX" => wants_matches = true,
                b"WITHMATCHLEN" => with_lengths = true,
                b"MINMATCHLEN" => {
                    let bytes = integer(self.arguments.next().ok_or(SYNTAX)?)?;
                    bytes_min = u32::try_from(bytes.max(0)).unwrap_or(u32::MAX);
                }
                _ => return Err(SYNTAX),
            }
        }
        let form = match (wants_length, wants_matches) {
            (true, true) => {
                let refusal = "ERR If you want both the length and indexes, please just use IDX.";
                return Err(refusal.into());
            }
            (true, false) => CommonForm::Length,
            (false, true) => CommonForm::Matches { bytes_min, with_lengths },
            (false, false) => CommonForm::Bytes,
        };
        Ok(Transfer { kind: TransferKind::Common(form), sources, target: None })
    }
}
