//! Decodes SYNC, REPLCONF and PSYNC. A backup tool gets an RDB file, and a replica gets an error.

use super::invocation::Invocation;
use super::{Decoded, RespDecoder};
use crate::resp::options::{Refusal, SYNTAX, shown};
use crate::resp::{RespCommand, RespQuery};

/// After most other errors to PSYNC, a replica tries SYNC.
const NO_REPLICAS: &str =
    "NOMASTERLINK Ringlane sends no changes to replicas: for a backup, use redis-cli --rdb";

/// What a client wants of SYNC.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum SyncPurpose {
    /// All keys and function libraries.
    #[default]
    Backup,
    /// Only the libraries.
    Functions,
    /// It would take the file for the beginning of a stream of changes.
    Replica,
}

impl SyncPurpose {
    pub(super) const ALL: [Self; 3] = [Self::Backup, Self::Functions, Self::Replica];

    /// The purpose after an option of REPLCONF.
    fn with(self, option: &[u8], value: &[u8]) -> Result<Self, Refusal> {
        match (&option.to_ascii_lowercase()[..], value) {
            (b"listening-port", _) | (b"rdb-only", b"0") => Ok(Self::Replica),
            (b"rdb-only", b"1") if self == Self::Replica => Ok(Self::Backup),
            // The reply has its length in front, which every client understands.
            (b"capa" | b"ip-address" | b"version", _) | (b"rdb-only", b"1") => Ok(self),
            (b"rdb-only", _) => Err("ERR rdb-only must be 0 or 1".into()),
            (b"rdb-filter-only", _) if value.eq_ignore_ascii_case(b"functions") => {
                Ok(Self::Functions)
            }
            (b"rdb-filter-only", _) => {
                Err(format!("ERR Unsupported rdb-filter-only option: {}", shown(value)).into())
            }
            _ => Err(format!("ERR Unrecognized REPLCONF option: {}", shown(option)).into()),
        }
    }
}

impl RespDecoder {
    /// `SYNC`, `PSYNC id offset` and `REPLCONF [option value]...`
    #[cold]
    pub(super) fn about_backup<'b>(&mut self, call: Invocation<'b, '_>) -> Decoded<'b> {
        let mut purpose = self.sync_purpose();
        match call.command {
            RespCommand::ReplConf => {
                let mut words = call.few_arguments()?;
                while let Some(option) = words.next() {
                    purpose = purpose.with(option, words.next().ok_or(SYNTAX)?)?;
                }
                self.set_sync_purpose(purpose);
                Ok(call.word("OK"))
            }
            RespCommand::FullSync if purpose != SyncPurpose::Replica => {
                let has_only_functions = purpose == SyncPurpose::Functions;
                Ok(call.ask(RespQuery::Backup { has_only_functions }))
            }
            _ => Err(NO_REPLICAS.into()),
        }
    }
}
