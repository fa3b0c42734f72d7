//! Per-command statistics for every protocol, in fixed memory: calls, outcomes and execution time.
//!
//! Counting a call is one addition to a counter indexed by its [`CommandId`]; all other work is on
//! rare paths. The caller, which has a clock, samples the time: see [`CommandStats::begin_sample`].
//! Rejected alternative: timing every command, since two clock reads take longer than an item
//! lookup.

use std::ops::Range;

use super::resp::{self, RESP_COMMANDS};
use super::text::meta;
use super::{
    Decoder, MEMCACHED_COMMANDS, MemcachedCommand, Output, ReplyContext, ReplyForm, compact, http,
    memcached_binary, text,
};
use ringlane_types::data::{DataItem, EncodedResp};
use ringlane_types::request::Response;
use ringlane_types::time::Instant;

mod other_codes;
mod outcomes;
mod refusals;

use other_codes::code_number;
pub use outcomes::{Outcomes, Reads};
pub use refusals::Refusals;

/// The protocols, in the order of their tables.
pub const PROTOCOLS: [&str; 5] = ["text", "binary", "compact", "redis", "http"];
const TEXT: usize = 0;
const BINARY: usize = 1;
const COMPACT: usize = 2;
const REDIS: usize = 3;
const HTTP: usize = 4;
/// The ids of the commands of each protocol.
const IDS: [Range<usize>; PROTOCOLS.len()] = [0..128, 128..384, 384..640, 640..1152, 1152..1280];

/// The codes with which errors begin: Redis', then memcached's. The last one stands for any other.
pub const ERROR_CODES: [&str; 15] = [
    "ERR",
    "NOAUTH",
    "NOPERM",
    "NOPROTO",
    "NOREPLICAS",
    "LOADING",
    "MISCONF",
    "OOM",
    "TRYAGAIN",
    "WRONGPASS",
    "WRONGTYPE",
    "ERROR",
    "CLIENT_ERROR",
    "SERVER_ERROR",
    "other",
];

type Table<T> = [T; CommandId::COUNT];

/// A command's rarely updated counters.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Rare {
    rejected: u64,
    failed: u64,
    missed: u64,
    further_keys: u64,
    sampled_calls: u64,
    sampled_nanos: u64,
}

/// Counts of all commands of one core.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommandStats {
    /// Stored inline, so that counting a call follows no pointer.
    calls: Table<u64>,
    rare: Box<Table<Rare>>,
    errors: [u64; ERROR_CODES.len()],
    /// Counts by code for some of the errors that count as `other`.
    other_codes: Vec<(Box<str>, u64)>,
    /// Reads of this core's collections, whose replies do not reveal whether the key exists.
    pub collection_reads: Reads,
    /// The errors that point to a problem of the node.
    pub refusals: Refusals,
}

/// The statistics of one command.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct CommandTotals {
    /// One of [`PROTOCOLS`].
    pub protocol: &'static str,
    /// The command's name, in lower case.
    pub name: &'static str,
    /// Calls; each key of a memcached retrieval counts, as in memcached's statistics.
    pub calls: u64,
    /// Commands rejected as malformed.
    pub rejected: u64,
    /// Calls that returned an error.
    pub failed: u64,
    /// Estimated time of all calls, in microseconds.
    pub micros: f64,
}

impl Default for CommandStats {
    fn default() -> Self {
        Self {
            calls: [0; CommandId::COUNT],
            rare: Box::new([Rare::default(); CommandId::COUNT]),
            errors: [0; ERROR_CODES.len()],
            other_codes: Vec::new(),
            collection_reads: Reads::default(),
            refusals: Refusals::default(),
        }
    }
}

/// Whether a request counts as a call: the later keys of a multi-key command do not.
#[inline]
pub fn is_call(form: &ReplyForm) -> bool {
    match form {
        ReplyForm::Resp(form) => !form.is_further_key(),
        ReplyForm::Compact(form) => !form.is_further_key(),
        _ => true,
    }
}

/// One command of one protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct CommandId(u16);

impl CommandId {
    /// Every [`CommandId::index`] is below this.
    pub const COUNT: usize = IDS[HTTP].end;

    #[inline]
    fn at(protocol: usize, code: usize) -> Self {
        Self((IDS[protocol].start + code) as u16)
    }

    /// The command that this reply form belongs to.
    #[inline]
    pub fn of(form: &ReplyForm) -> Self {
        match form {
            ReplyForm::Text(form) => Self::at(TEXT, form.command as usize),
            ReplyForm::Meta(form) => Self::at(TEXT, form.command() as usize),
            ReplyForm::MemcachedBinary(form) => Self::at(BINARY, form.opcode().into()),
            ReplyForm::Compact(form) => Self::at(COMPACT, form.opcode as usize),
            ReplyForm::Resp(form) => Self::at(REDIS, form.command as usize),
            ReplyForm::Http(form) => Self::at(HTTP, form.command as usize),
        }
    }

    /// The command's index in a table of all commands.
    #[inline]
    pub fn index(self) -> usize {
        self.0.into()
    }

    /// One of [`PROTOCOLS`].
    pub fn protocol(self) -> &'static str {
        PROTOCOLS[self.protocol_index()]
    }

    fn protocol_index(self) -> usize {
        IDS.partition_point(|ids| ids.end <= self.index())
    }

    /// The name in the protocol's command table. Quiet forms share the base command's name.
    pub fn name(self) -> &'static str {
        let protocol = self.protocol_index();
        name(protocol, self.index() - IDS[protocol].start).unwrap_or("unknown")
    }
}

impl CommandStats {
    /// Counts a call, or a later key of a multi-key command.
    #[inline]
    pub fn call(&mut self, form: &ReplyForm) {
        self.count(CommandId::of(form), !is_call(form));
    }

    #[inline(always)]
    fn count(&mut self, command: CommandId, is_further_key: bool) {
        if is_further_key {
            self.rare[command.index()].further_keys += 1;
        } else {
            self.calls[command.index()] += 1;
        }
    }

    /// The calls of a command so far.
    #[inline]
    pub fn calls(&self, command: CommandId) -> u64 {
        self.calls[command.index()]
    }

    /// Counts a call and encodes its reply, which must have a single part. One match on the
    /// protocol serves both purposes: matching twice costs 1 % of a read.
    #[inline]
    pub fn call_and_encode(
        &mut self,
        reply_context: &ReplyContext<'_>,
        response: &Response<'_>,
        now: Instant,
        out: &mut impl Output,
    ) {
        let calls = &mut self.calls;
        match reply_context.form {
            ReplyForm::Text(form) => {
                calls[IDS[TEXT].start + form.command as usize] += 1;
                text::encode(form, response, out);
            }
            ReplyForm::Meta(form) => {
                calls[IDS[TEXT].start + form.command() as usize] += 1;
                meta::encode(form, reply_context, response, now, out);
            }
            ReplyForm::Compact(form) => {
                self.count(CommandId::at(COMPACT, form.opcode as usize), form.is_further_key());
                compact::encode(form, reply_context, response, now, out);
            }
            ReplyForm::MemcachedBinary(form) => {
                calls[IDS[BINARY].start + form.opcode() as usize] += 1;
                memcached_binary::encode(form, reply_context, response, out);
            }
            ReplyForm::Resp(form) => {
                self.count(CommandId::at(REDIS, form.command as usize), form.is_further_key());
                resp::encode(form, reply_context, response, now, out);
            }
            ReplyForm::Http(form) => {
                calls[IDS[HTTP].start + form.command as usize] += 1;
                http::encode(form, reply_context, response, now, out);
            }
        }
    }

    /// Counts `response` if it is an error or a miss. Hits and misses take the fast path.
    #[inline]
    pub fn end_with(&mut self, form: &ReplyForm, response: &Response<'_>) {
        if matches!(response, Response::Miss) {
            self.rare[CommandId::of(form).index()].missed += 1;
        } else if !matches!(response, Response::Hit(_) | Response::Stored { .. }) {
            self.end(Failure::of(form, response));
        }
    }

    /// Counts the error or miss in `failure`, if any.
    #[inline]
    pub fn end(&mut self, failure: Failure) {
        match failure.0 {
            None => {}
            Some((command, MISSED)) => self.rare[command.index()].missed += 1,
            Some(_) => self.fail(failure),
        }
    }

    #[cold]
    fn fail(&mut self, failure: Failure) {
        if let Some((command, error)) = failure.0 {
            self.rare[command.index()].failed += 1;
            self.refusals.count(error);
            self.count_error(error & refusals::CODE_BITS);
        }
    }

    /// Recounts a call whose streamed data block had a bad trailer as a rejected command, as if it
    /// had arrived whole.
    ///
    /// # Panics
    /// If `malformed` holds no failure.
    #[cold]
    pub fn withdraw(&mut self, malformed: Failure) {
        let (command, error) = malformed.0.expect("a failure");
        // The statistics may have been reset while the value arrived.
        self.calls[command.index()] = self.calls[command.index()].saturating_sub(1);
        if error != UNREPORTED {
            self.rare[command.index()].rejected += 1;
            self.errors[error as usize] += 1;
        }
    }

    /// Counts an immediate reply of `decoder` to the `command` at the start of its input, either as
    /// a call or as a rejected command. Returns the command if it was a call.
    #[cold]
    pub fn replied(
        &mut self,
        decoder: &Decoder,
        command: &[u8],
        reply: &[u8],
    ) -> Option<CommandId> {
        const MALFORMED: &[u8] = b"CLIENT_ERROR";
        let (place, error) = match decoder {
            Decoder::Resp(decoder) => (
                decoder.last_command().map(|command| (REDIS, command as usize)),
                reply.strip_prefix(b"-"),
            ),
            Decoder::MemcachedBinary(_) => {
                (Some((BINARY, reply[1].into())), (reply[6..8] != [0, 0]).then_some(MALFORMED))
            }
            Decoder::Compact(_) => {
                (Some((COMPACT, reply[0].into())), (reply[2] != 0).then_some(MALFORMED))
            }
            // `HTTP/1.1 4..` or `5..`: a request that maps to no command.
            Decoder::Http(_) => (None, (reply[9] >= b'4').then_some(MALFORMED)),
            // Input from an unauthenticated client does not count as a command.
            Decoder::Login(_) => (None, reply.starts_with(MALFORMED).then_some(reply)),
            Decoder::Text(_) | Decoder::Undecided | Decoder::Known(_) => {
                let mut words = command.split(|byte| byte.is_ascii_whitespace());
                let name = words.find(|word| !word.is_empty()).unwrap_or_default();
                let is_error = ERROR_CODES[11..14].contains(&ERROR_CODES[error_code(reply)]);
                let command = MemcachedCommand::named(name).map(|command| (TEXT, command as usize));
                (command, is_error.then_some(reply))
            }
        };
        let command = place.map(|(protocol, code)| CommandId::at(protocol, code));
        if let Some(command) = command {
            match error {
                Some(_) => self.rare[command.index()].rejected += 1,
                None => self.calls[command.index()] += 1,
            }
        }
        if let Some(error) = error {
            self.refusals.count(refusals::flag_of_error(error));
            self.count_error(code_number(error));
            self.record_code(error);
        }
        command.filter(|_| error.is_none())
    }

    /// Starts a timing sample: the time until [`CommandStats::end_sample`] is divided among the
    /// calls in between.
    #[cold]
    pub fn begin_sample(&self) -> Sample {
        Sample(Box::new(self.calls))
    }

    /// Ends a sample that took `nanos` nanoseconds.
    #[cold]
    pub fn end_sample(&mut self, sample: &Sample, nanos: u64) {
        let calls = || self.calls.iter().zip(sample.0.iter());
        // A count falls if a call of an earlier sample is withdrawn.
        let total: u64 = calls().map(|(now, before)| now.saturating_sub(*before)).sum();
        if total == 0 {
            return;
        }
        for (rare, (now, before)) in self.rare.iter_mut().zip(calls()) {
            if now > before {
                rare.sampled_calls += now - before;
                rare.sampled_nanos += nanos * (now - before) / total;
            }
        }
    }

    /// Adds another core's counts.
    pub fn add(&mut self, other: &Self) {
        let add = |sum: &mut u64, more: u64| *sum += more;
        let calls = self.calls.iter_mut();
        calls.zip(other.calls.iter()).for_each(|(sum, more)| add(sum, *more));
        let rare = self.rare.iter_mut();
        for (sum, more) in rare.zip(other.rare.iter()) {
            add(&mut sum.rejected, more.rejected);
            add(&mut sum.failed, more.failed);
            add(&mut sum.missed, more.missed);
            add(&mut sum.further_keys, more.further_keys);
            add(&mut sum.sampled_calls, more.sampled_calls);
            add(&mut sum.sampled_nanos, more.sampled_nanos);
        }
        self.errors.iter_mut().zip(other.errors).for_each(|(sum, more)| add(sum, more));
        self.collection_reads.keys += other.collection_reads.keys;
        self.collection_reads.misses += other.collection_reads.misses;
        self.refusals.add(&other.refusals);
        other.other_codes.iter().for_each(|(code, count)| self.count_code(code, *count));
    }

    /// The counts of one protocol's commands, by their codes.
    fn of_protocol(&self, protocol: usize) -> impl Iterator<Item = (&u64, &Rare)> {
        self.calls[IDS[protocol].clone()].iter().zip(&self.rare[IDS[protocol].clone()])
    }

    /// The commands that have been called or refused. Quiet forms count as the command itself.
    pub fn commands(&self) -> Vec<CommandTotals> {
        let mut found: Vec<CommandTotals> = Vec::new();
        for (number, protocol) in PROTOCOLS.into_iter().enumerate() {
            for (code, (&calls, rare)) in self.of_protocol(number).enumerate() {
                if calls + rare.rejected == 0 {
                    continue;
                }
                let Some(name) = name(number, code) else { continue };
                let mean = rare.sampled_nanos as f64 / rare.sampled_calls.max(1) as f64 / 1000.0;
                let same =
                    |other: &&mut CommandTotals| other.protocol == protocol && other.name == name;
                let micros = mean * calls as f64;
                let Rare { rejected, failed, .. } = *rare;
                match found.iter_mut().find(same) {
                    Some(sum) => {
                        sum.calls += calls;
                        sum.rejected += rejected;
                        sum.failed += failed;
                        sum.micros += micros;
                    }
                    None => {
                        found.push(CommandTotals {
                            protocol,
                            name,
                            calls,
                            rejected,
                            failed,
                            micros,
                        });
                    }
                }
            }
        }
        found
    }

    /// The error codes that have been returned, with their counts.
    pub fn errors(&self) -> impl Iterator<Item = (&'static str, u64)> {
        ERROR_CODES.into_iter().zip(self.errors).filter(|(_, count)| *count > 0)
    }
}

/// Classifies a response as an error, a miss or neither, to be counted once the response's borrows
/// have ended.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Failure(Option<(CommandId, u8)>);

impl Failure {
    /// Classifies `response` for the command of `form`.
    #[inline]
    pub fn of(form: &ReplyForm, response: &Response<'_>) -> Self {
        match response {
            // The response of a key command carries any error in its data.
            Response::Data(data) if !data.is_error() => Self::default(),
            Response::NonNumeric
            | Response::WrongType
            | Response::TooLarge
            | Response::OutOfMemory
            | Response::NotCreated
            | Response::Data(_)
            | Response::QuorumNotReached { .. }
            | Response::Uncertain
            | Response::Forbidden
            | Response::Loading
            | Response::Unlogged
            | Response::Backing(_)
            | Response::Busy => Self::known(form, response),
            Response::Miss => Self(Some((CommandId::of(form), MISSED))),
            _ => Self::default(),
        }
    }

    /// The failure of a store whose data block has a bad trailer.
    #[cold]
    pub(crate) fn malformed(form: &ReplyForm) -> Self {
        let is_silent = matches!(form, ReplyForm::Text(form) if form.noreply);
        let error = if is_silent { UNREPORTED } else { error_code(b"CLIENT_ERROR") as u8 };
        Self(Some((CommandId::of(form), error)))
    }

    #[cold]
    fn known(form: &ReplyForm, response: &Response<'_>) -> Self {
        let command = CommandId::of(form);
        let error = match (command.protocol_index(), response) {
            (_, Response::Data(data)) => match EncodedResp(data.0).next() {
                Some(DataItem::Error(error)) => error,
                _ => return Self::default(),
            },
            (REDIS, Response::OutOfMemory) => b"OOM".as_slice(),
            (REDIS, Response::QuorumNotReached { .. }) => b"NOREPLICAS",
            (REDIS, Response::Forbidden) => b"NOPERM",
            (REDIS, Response::Busy) => b"TRYAGAIN",
            (REDIS, Response::Loading) => b"LOADING",
            (REDIS, Response::Unlogged) => b"MISCONF",
            (REDIS, Response::WrongType) => b"WRONGTYPE",
            (REDIS, _) => b"ERR",
            (_, Response::NonNumeric | Response::WrongType | Response::Forbidden) => {
                b"CLIENT_ERROR"
            }
            _ => b"SERVER_ERROR",
        };
        Self(Some((command, code_number(error) | refusals::flag_of(command, response, error))))
    }
}

/// Used instead of an error code: the error is not reported to the client.
const UNREPORTED: u8 = u8::MAX;
/// Used instead of an error code: a miss, which is not an error.
const MISSED: u8 = u8::MAX - 1;

/// The index of an error's code in [`ERROR_CODES`].
fn error_code(text: &[u8]) -> usize {
    let end = text.iter().position(|byte| !byte.is_ascii_uppercase() && *byte != b'_');
    let code = &text[..end.unwrap_or(text.len())];
    let known = ERROR_CODES.iter().position(|known| known.as_bytes() == code);
    known.unwrap_or(ERROR_CODES.len() - 1)
}

/// The calls at the beginning of a sample.
#[derive(Debug)]
pub struct Sample(Box<Table<u64>>);

fn name(protocol: usize, code: usize) -> Option<&'static str> {
    Some(match protocol {
        TEXT | HTTP => MEMCACHED_COMMANDS.get(code)?.name,
        BINARY => memcached_binary::command_of(code as u8)?.spec().name,
        COMPACT => compact::Opcode::from_code(code as u8)?.spec().command.name,
        _ => RESP_COMMANDS.get(code)?.command.name,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::resp::{RespCommand, RespForm};

    fn get() -> ReplyForm {
        ReplyForm::Resp(RespForm::new(RespCommand::Get, false))
    }

    #[test]
    fn calls_ends_and_errors_are_counted_by_command() {
        let mut stats = CommandStats::default();
        let sample = stats.begin_sample();
        for _ in 0..4 {
            stats.call(&get());
        }
        stats.end_sample(&sample, 8000);
        stats.call(&get());
        for response in [
            Response::Miss,
            Response::OutOfMemory,
            Response::Data(EncodedResp(b"-WRONGTYPE no\r\n")),
            Response::Data(EncodedResp(b":1\r\n")),
        ] {
            stats.end(Failure::of(&get(), &response));
        }
        stats.replied(&Decoder::Resp(Default::default()), b"WHAT\r\n", b"-WHAT ever\r\n");
        let mut both = stats.clone();
        both.add(&stats);
        let totals = both.commands();
        let get = totals.iter().find(|totals| totals.name == "GET").expect("it was called");
        assert_eq!((get.calls, get.rejected, get.failed), (10, 0, 4));
        assert_eq!(get.micros, 20.0);
        assert_eq!(totals.iter().map(|totals| totals.calls).sum::<u64>(), 10);
        let errors: Vec<_> = both.errors().collect();
        let each = ["OOM", "WRONGTYPE", "other"].map(|code| (code, 2));
        assert_eq!(errors, each);
    }

    #[test]
    fn a_call_can_be_withdrawn_during_a_sample_and_after_a_reset() {
        let mut stats = CommandStats::default();
        stats.call(&get());
        let sample = stats.begin_sample();
        for _ in 0..2 {
            stats.withdraw(Failure::of(&get(), &Response::OutOfMemory));
        }
        stats.call(&ReplyForm::Resp(RespForm::new(RespCommand::Set, false)));
        stats.end_sample(&sample, 8000);
        let called = stats.commands().into_iter().filter(|it| it.calls > 0);
        assert_eq!(Vec::from_iter(called.map(|it| (it.calls, it.micros))), [(1, 8.0)]);
    }

    #[test]
    fn each_command_has_a_place_of_its_own() {
        assert!(RESP_COMMANDS.len() <= IDS[REDIS].len());
        assert!(MEMCACHED_COMMANDS.len() <= IDS[TEXT].len().min(IDS[HTTP].len()));
        for command in RespCommand::ALL {
            let id = CommandId::of(&ReplyForm::Resp(RespForm::new(*command, false)));
            assert_eq!((id.protocol(), id.name()), ("redis", command.spec().command.name));
        }
    }
}
