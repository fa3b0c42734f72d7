//! Decodes commands that run as [programs](ringlane_types::program), such as LMOVE, SINTER,
//! ZUNIONSTORE and SORT.
//!
//! A program is a state machine that issues single-key requests. This module examines only the
//! command's keys.

use super::Decoded;
use super::invocation::{Invocation, KEY_LENGTH};
use crate::resp::{RespCommand, RespQuery, TransactionCommand};
use crate::{AdminCommand, Step};
use ringlane_types::call::Arguments;
use ringlane_types::dump;
use ringlane_types::program::{ProgramCall, ProgramKind, References};
use ringlane_types::values::stream_id::StreamId;

pub(crate) mod whole_values;

macro_rules! same_names {
    ($command:expr, $($name:ident)*) => {
        match $command {
            $(RespCommand::$name => Some(ProgramKind::$name),)*
            _ => None,
        }
    };
}

impl RespCommand {
    /// Returns the program that the command runs with these arguments, if any.
    #[inline]
    pub fn program(self, arguments: Arguments<'_>) -> Option<ProgramCall<'_>> {
        if let Some((call, _)) = self.awaited_program(arguments) {
            return Some(call);
        }
        if matches!(self, Self::Restore | Self::RestoreAsking) {
            // For an invalid payload, Redis first reports whether the key exists.
            // A payload of Redis may contain anything, but has a zero before its checksum.
            let mut rest = arguments;
            let is_program = rest.nth(2).is_some_and(|payload| {
                !dump::is_string(payload) || payload.iter().nth_back(8) == Some(&0)
            }) || dump::usage_option(rest).is_some();
            return is_program.then_some(ProgramCall { kind: ProgramKind::Restore, arguments });
        }
        let kind = same_names!(self,
            XRead XReadGroup XClaim XAutoClaim MSetEx LMove RPopLPush SMove LMPop ZMPop SInter SUnion SDiff SInterStore SUnionStore SDiffStore
            SInterCard ZInter ZUnion ZDiff ZInterStore ZUnionStore ZDiffStore ZInterCard ZRangeStore
            XDelEx XAckDel XAdd XTrim Sort SortRo PfCount PfMerge GeoSearchStore GeoRadius GeoRadiusByMember
            JsonMGet JsonMSet
        )?;
        let call = ProgramCall { kind, arguments };
        if matches!(self, Self::XAdd | Self::XTrim) {
            // A shard trims as KEEPREF does.
            let mut options = arguments;
            options.next();
            return (References::split(options)?.0 != References::Keep).then_some(call);
        }
        if self == Self::XClaim {
            // A single id needs only one request.
            let second = { arguments }.nth(5).and_then(|word| StreamId::parse(word, 0));
            return second.map(|_| call);
        }
        // With a single key, these run as key commands.
        let is_plain = matches!(self, Self::PfCount | Self::GeoRadius | Self::GeoRadiusByMember);
        (!is_plain || call.keys().nth(1).is_some()).then_some(call)
    }
}

impl<'b> Invocation<'b, '_> {
    pub(super) fn run(&self, call: ProgramCall<'b>) -> Decoded<'b> {
        if call.kind == ProgramKind::Restore {
            let mut arguments = call.arguments;
            arguments.next();
            super::keys::restore_terms(arguments, self.context.now)?;
        }
        if !call.has_valid_keys() {
            return Err(KEY_LENGTH);
        }
        Ok(self.transact(TransactionCommand::Program(call)))
    }
}

impl<'b> Step<'b> {
    /// The program that this step runs inside a transaction or script, where no command blocks.
    pub fn nested_program(&self) -> Option<ProgramCall<'b>> {
        use TransactionCommand::{Program, StoreIfNone};
        match *self {
            Step::Transaction { command: Program(call), .. } => Some(call),
            Step::Transaction { command: StoreIfNone(arguments), .. } => {
                Some(ProgramCall { kind: ProgramKind::MSetNx, arguments })
            }
            Step::Admin { command: AdminCommand::Resp(RespQuery::Await(query)), .. } => {
                Some(query.call)
            }
            Step::Admin { command: AdminCommand::Resp(RespQuery::Pop(query)), .. } => {
                let kind = ProgramKind::of_first_pop(query.function);
                Some(ProgramCall { kind, arguments: query.keys })
            }
            _ => None,
        }
    }
}
