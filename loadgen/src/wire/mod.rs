//! Encodes requests and decodes replies for the load generator.
//!
//! The server's decoders parse requests, so the client has its own decoders for replies. These know
//! the request, which makes them strict: a well-formed reply that does not belong to the request is
//! an error too. Values are checked in place, piece by piece as their bytes arrive, so that a long
//! value is never assembled.

pub(crate) mod binary;
pub(crate) mod login;
pub(crate) mod meta;
pub(crate) mod redis;
#[cfg(test)]
mod tests;
pub(crate) mod text;

use crate::workload::mix::WorkloadCommand;
use crate::workload::values::{Check, HEAD_BYTES, Mismatch, shown};
use crate::workload::{Verify, Wanted, Workload};

/// A protocol a server may be loaded through.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Protocol {
    /// memcached's classic text commands.
    Text,
    /// memcached's meta commands.
    Meta,
    /// Ringlane's compact binary protocol.
    Binary,
    /// The Redis protocol, RESP2.
    Redis,
    /// The Redis protocol, RESP3.
    Redis3,
}

impl Protocol {
    /// The name used in flags and reports.
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Protocol::Text => "text",
            Protocol::Meta => "meta",
            Protocol::Binary => "binary",
            Protocol::Redis => "redis",
            Protocol::Redis3 => "redis3",
        }
    }

    /// Whether it is a version of Redis' protocol.
    pub(crate) const fn is_redis(self) -> bool {
        matches!(self, Protocol::Redis | Protocol::Redis3)
    }
}

/// One request to be written.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WireRequest<'a> {
    /// What to do.
    pub command: WorkloadCommand,
    /// The key, or all of a command that has many.
    pub keys: &'a [Wanted],
    /// Exptime of a set or expire in seconds.
    pub ttl_seconds: u32,
}

/// What came back for one request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ReplyOutcome {
    /// The server did what was asked. For reads: this many keys were there.
    Hit(u32),
    /// A key was not there: get, delete, incr.
    Miss,
    /// The server refused, in these words: an error line.
    Refused(String),
}

/// What the bytes at hand yielded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Decoded {
    /// The reply is incomplete. `consumed` bytes have been processed; the rest must be passed
    /// again, followed by more input.
    More {
        /// Bytes used up.
        consumed: usize,
    },
    /// The reply ended after `consumed` bytes.
    Done {
        /// Bytes used up.
        consumed: usize,
        /// The outcome of the reply.
        outcome: ReplyOutcome,
    },
}

/// An invalid reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Trouble {
    /// The other side does not speak the protocol, or lost its place in it.
    Unspoken {
        /// What was expected.
        expected: &'static str,
        /// What came, shortened and escaped.
        received: String,
    },
    /// A reply that is well-formed but wrong.
    Wrong(WrongReply),
}

/// A wrong reply with its evidence.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct WrongReply {
    /// The key that was asked for.
    pub key: String,
    /// What is wrong, in a few words.
    pub what: String,
    /// What was due.
    pub expected: String,
    /// What came.
    pub received: String,
}

/// Decodes one connection's replies and keeps the position within the current reply.
#[derive(Clone, Debug, Default)]
pub(crate) struct ReplyDecoder {
    stage: ReplyStage,
    check: Option<Check>,
    /// Bytes of the value that have not arrived.
    remaining: usize,
    /// Values seen in this reply.
    hits: u32,
    /// The reply's position among the keys of a multiget.
    position: usize,
    /// Whether the reply ends with the current value.
    is_last_value: bool,
    /// Redis: whether the reply's number of values has been read.
    has_count: bool,
    /// Redis: the first error among the replies to a transaction.
    refusal: Option<ReplyOutcome>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum ReplyStage {
    #[default]
    Line,
    Value,
    AfterValue,
}

/// What a protocol finds in a reply, outside the bytes of its values.
enum Part {
    /// Nothing has wholly arrived.
    Incomplete,
    /// This many bytes, after which the reply continues.
    Inner(usize),
    /// The head of a value. The decoder's position is just behind the value's key.
    Value { head_bytes: usize, value_bytes: usize, is_last: bool },
    /// This many bytes end the reply.
    Last(usize, ReplyOutcome),
}

/// The request whose reply is being decoded.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Asked<'a> {
    /// What was asked.
    pub command: WorkloadCommand,
    /// Of these keys.
    pub keys: &'a [Wanted],
}

/// Maximum length of a reply line, far above the length that any of the commands used returns.
const LINE_BYTES_MAX: usize = 2048;

/// Appends a request to `out`.
#[inline]
pub(crate) fn encode(
    protocol: Protocol,
    workload: &Workload,
    request: &WireRequest<'_>,
    out: &mut Vec<u8>,
) {
    match protocol {
        Protocol::Text => text::encode(workload, request, out),
        Protocol::Meta => meta::encode(workload, request, out),
        Protocol::Binary => binary::encode(workload, request, out),
        Protocol::Redis | Protocol::Redis3 => redis::encode(workload, request, out),
    }
}

impl ReplyDecoder {
    /// Decodes the reply to `asked` from `input`, which begins where the last call stopped.
    #[inline]
    pub(crate) fn next(
        &mut self,
        protocol: Protocol,
        workload: &Workload,
        asked: &Asked<'_>,
        input: &[u8],
    ) -> Result<Decoded, Trouble> {
        let mut at = 0;
        loop {
            let rest = &input[at..];
            let taken = match self.stage {
                ReplyStage::Line => {
                    let position = self.position;
                    match self.read_part(protocol, workload, asked, rest)? {
                        Part::Incomplete => None,
                        Part::Inner(bytes) => Some(bytes),
                        Part::Last(bytes, outcome) => return Ok(self.done(at + bytes, outcome)),
                        Part::Value { head_bytes, value_bytes, is_last } => {
                            self.is_last_value = is_last;
                            let wanted = &asked.keys[self.position - 1];
                            let taken = self.begin_value(
                                workload,
                                wanted,
                                value_bytes,
                                &rest[head_bytes..],
                            )?;
                            if taken.is_none() {
                                // The head is read again with more input.
                                self.position = position;
                            }
                            taken.map(|taken| head_bytes + taken)
                        }
                    }
                }
                ReplyStage::Value => self.proceed_value(workload, asked, rest)?,
                ReplyStage::AfterValue => match self.end_value(protocol, rest)? {
                    Some(bytes) if self.is_last_value => {
                        return Ok(self.done(at + bytes, self.found()));
                    }
                    taken => taken,
                },
            };
            let Some(taken) = taken else { return Ok(Decoded::More { consumed: at }) };
            at += taken;
        }
    }

    #[inline]
    fn read_part(
        &mut self,
        protocol: Protocol,
        workload: &Workload,
        asked: &Asked<'_>,
        input: &[u8],
    ) -> Result<Part, Trouble> {
        match protocol {
            Protocol::Text => text::decode(self, workload, asked, input),
            Protocol::Meta => meta::decode(self, workload, asked, input),
            Protocol::Binary => binary::decode(self, workload, asked, input),
            Protocol::Redis => redis::decode(self, workload, asked, input, b"$-1"),
            Protocol::Redis3 => redis::decode(self, workload, asked, input, b"_"),
        }
    }

    /// Begins a value of `wanted`, `value_bytes` long, whose first bytes are in `input`. `None`
    /// asks for more input; otherwise the number of bytes taken.
    #[inline]
    fn begin_value(
        &mut self,
        workload: &Workload,
        wanted: &Wanted,
        value_bytes: usize,
        input: &[u8],
    ) -> Result<Option<usize>, Trouble> {
        let at_hand = input.len().min(value_bytes);
        self.check = None;
        if workload.verify != Verify::Off {
            let key = wanted.key;
            if at_hand < value_bytes.min(HEAD_BYTES) {
                return Ok(None);
            }
            let check = workload.values.begin(key, value_bytes, &input[..at_hand]);
            let check = check.map_err(|mismatch| wrong_value(workload, key, mismatch))?;
            if let Some(what) = check.stamp.and_then(|stamp| workload.stale(wanted, stamp)) {
                return Err(stale(workload, wanted, what, &input[..at_hand]));
            }
            self.check = Some(check);
        }
        self.hits += 1;
        self.remaining = value_bytes - at_hand;
        self.stage = if self.remaining == 0 { ReplyStage::AfterValue } else { ReplyStage::Value };
        Ok(Some(at_hand))
    }

    /// Takes the next bytes of a value that has begun; the number taken, or nothing if there are none.
    #[inline]
    fn proceed_value(
        &mut self,
        workload: &Workload,
        asked: &Asked<'_>,
        input: &[u8],
    ) -> Result<Option<usize>, Trouble> {
        if input.is_empty() {
            return Ok(None);
        }
        let taken = input.len().min(self.remaining);
        if let Some(check) = &mut self.check {
            let key = asked.keys[self.position - 1].key;
            let checked = workload.values.proceed(check, &input[..taken]);
            checked.map_err(|mismatch| wrong_value(workload, key, mismatch))?;
        }
        self.remaining -= taken;
        if self.remaining == 0 {
            self.stage = ReplyStage::AfterValue;
        }
        Ok(Some(taken))
    }

    /// Takes the line end behind a value, if the protocol has one; the number of bytes taken, or
    /// nothing if it is incomplete.
    #[inline]
    fn end_value(&mut self, protocol: Protocol, input: &[u8]) -> Result<Option<usize>, Trouble> {
        let taken = match input {
            _ if protocol == Protocol::Binary => 0,
            [b'\r', b'\n', ..] => 2,
            [] | [_] => return Ok(None),
            _ => return Err(unspoken("a line end after the value", input)),
        };
        self.stage = ReplyStage::Line;
        Ok(Some(taken))
    }

    /// The outcome of a read whose values have all arrived.
    #[inline]
    fn found(&self) -> ReplyOutcome {
        if self.hits > 0 { ReplyOutcome::Hit(self.hits) } else { ReplyOutcome::Miss }
    }

    /// Ends the current reply and prepares for the next.
    #[inline]
    fn done(&mut self, consumed: usize, outcome: ReplyOutcome) -> Decoded {
        self.stage = ReplyStage::Line;
        self.hits = 0;
        self.position = 0;
        self.has_count = false;
        Decoded::Done { consumed, outcome }
    }

    /// Moves behind `key`, one of the requested keys that follow those already returned. Servers
    /// reply to a multiget in request order and omit missing keys.
    #[inline]
    fn find_key(
        &mut self,
        workload: &Workload,
        asked: &Asked<'_>,
        key: &[u8],
    ) -> Result<(), Trouble> {
        while let Some(wanted) = asked.keys.get(self.position) {
            self.position += 1;
            if workload.keys.is(wanted.key, key) {
                return Ok(());
            }
        }
        Err(Trouble::Wrong(WrongReply {
            key: workload.keys.name(asked.keys[0].key),
            what: "the answer is for a key that was not requested, or out of order".into(),
            expected: workload.keys.name(asked.keys[0].key),
            received: shown(key),
        }))
    }
}

#[cold]
fn wrong_value(workload: &Workload, key: u64, mismatch: Mismatch) -> Trouble {
    Trouble::Wrong(WrongReply {
        key: workload.keys.name(key),
        what: mismatch.what,
        expected: mismatch.expected,
        received: mismatch.received,
    })
}

#[cold]
fn stale(workload: &Workload, wanted: &Wanted, what: String, received: &[u8]) -> Trouble {
    let mut expected = Vec::new();
    workload.values.write(wanted.key, workload.stamp(wanted.version), &mut expected);
    Trouble::Wrong(WrongReply {
        key: workload.keys.name(wanted.key),
        what,
        expected: shown(&expected),
        received: shown(received),
    })
}

/// The outcome of an increment that has returned `value`, which must show that the counter grew.
fn counted(workload: &Workload, wanted: &Wanted, value: u64) -> Result<ReplyOutcome, Trouble> {
    if workload.counted(wanted, value) {
        return Ok(ReplyOutcome::Hit(1));
    }
    Err(Trouble::Wrong(WrongReply {
        key: workload.keys.counter_name(wanted.key),
        what: "an increment did not grow the counter".into(),
        expected: format!("above {}", wanted.version),
        received: value.to_string(),
    }))
}

fn refused(words: &[u8]) -> ReplyOutcome {
    ReplyOutcome::Refused(String::from_utf8_lossy(words).into_owned())
}

#[cold]
fn unspoken(expected: &'static str, input: &[u8]) -> Trouble {
    let line = input.split(|&byte| byte == b'\n').next().unwrap_or(input);
    Trouble::Unspoken { expected, received: shown(line.trim_ascii_end()) }
}

/// The length of the first line without its ending, `None` if it has not arrived.
#[inline]
fn line_bytes(input: &[u8], expected: &'static str) -> Result<Option<usize>, Trouble> {
    match memchr::memchr(b'\n', &input[..input.len().min(LINE_BYTES_MAX)]) {
        Some(at) if at > 0 && input[at - 1] == b'\r' => Ok(Some(at - 1)),
        Some(_) => Err(unspoken(expected, input)),
        None if input.len() >= LINE_BYTES_MAX => Err(unspoken(expected, input)),
        None => Ok(None),
    }
}

/// An error line every memcached protocol has.
fn is_error_line(line: &[u8]) -> bool {
    line == b"ERROR"
        || [&b"ERROR "[..], b"CLIENT_ERROR ", b"SERVER_ERROR "].iter().any(|p| line.starts_with(p))
}

/// Appends `number` in decimal.
#[inline]
fn write_decimal(number: u64, out: &mut Vec<u8>) {
    out.extend_from_slice(itoa::Buffer::new().format(number).as_bytes());
}

/// Reads the decimal number that is all of `digits`.
#[inline]
fn read_decimal(digits: &[u8]) -> Option<u64> {
    if digits.is_empty() || digits.len() > 20 {
        return None;
    }
    let mut number = 0u64;
    for &digit in digits {
        let digit = digit.wrapping_sub(b'0');
        if digit > 9 {
            return None;
        }
        number = number.checked_mul(10)?.checked_add(u64::from(digit))?;
    }
    Some(number)
}
