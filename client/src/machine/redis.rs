//! Commands and replies in Redis' protocol, version 2.

use std::io::Write;

use ringlane_protocol::resp::{RespCommand, RespValue};
use ringlane_types::command::{Access, Categories, Keyword};

use super::message::{Operation, Request, Response};
use crate::error::{Error, ErrorKind, Result};
use crate::value::Reply;

/// Commands that would change the state of a connection that other callers use.
const STATEFUL: &str = "AUTH CLIENT DISCARD EXEC HELLO MONITOR MULTI PSUBSCRIBE PSYNC \
    PUNSUBSCRIBE QUIT RESET SELECT SSUBSCRIBE SUBSCRIBE SUNSUBSCRIBE SYNC UNSUBSCRIBE UNWATCH WATCH";

impl Request {
    /// A Redis command, which is routed by its first key.
    ///
    /// Fails for commands that change the state of their connection, such as MULTI and SUBSCRIBE.
    pub fn command(words: &[impl AsRef<[u8]>]) -> Result<Self> {
        let word = |at: usize| words.get(at).map(AsRef::as_ref);
        let invalid = |message| Error::new(ErrorKind::Invalid, message);
        let name = word(0).ok_or_else(|| invalid("the command is empty".into()))?;
        let is_named = |other: &&str| name.eq_ignore_ascii_case(other.as_bytes());
        if let Some(name) = STATEFUL.split(' ').find(is_named) {
            return Err(invalid(format!("{name} would change a connection that others share")));
        }
        let command = RespCommand::named(name);
        let spec = command.map(|command| &command.spec().command);
        let key_at = spec.and_then(|spec| match spec.keys {
            keys if keys.first > 0 => Some(keys.first as usize),
            keys if keys.counted > 0 => Some(keys.counted as usize + 1),
            keys if keys.keyword == Some(Keyword::Streams) => {
                let at = words.iter().position(|it| it.as_ref().eq_ignore_ascii_case(b"STREAMS"));
                at.map(|at| at + 1)
            }
            _ => None,
        });
        let operation = Operation::Command {
            is_read: spec.is_some_and(|spec| spec.access_max == Access::Read),
            may_block: spec.is_some_and(|spec| spec.categories.contain(Categories::BLOCKING)),
        };
        let mut request = Self::new(operation, key_at.and_then(word).unwrap_or_default());
        encode(words, &mut request.value);
        Ok(request)
    }
}

pub(super) fn encode(words: &[impl AsRef<[u8]>], out: &mut Vec<u8>) {
    write!(out, "*{}\r\n", words.len()).expect("a vector accepts all bytes");
    for word in words.iter().map(AsRef::as_ref) {
        write!(out, "${}\r\n", word.len()).expect("a vector accepts all bytes");
        out.extend_from_slice(word);
        out.extend_from_slice(b"\r\n");
    }
}

/// The words of an encoded command.
pub(super) fn words(command: &[u8]) -> Option<impl Iterator<Item = &[u8]>> {
    let Ok((RespValue::List(words), _)) = RespValue::read(command) else { return None };
    Some(words.into_iter().filter_map(|word| match word {
        RespValue::Text(text) => Some(text),
        _ => None,
    }))
}

/// Finds the end of a reply, and resumes where it stopped when more bytes have arrived.
#[derive(Debug, Default)]
pub(super) struct Scanner {
    scanned: usize,
    /// The number of values that must follow the next one.
    further: u64,
}

impl Scanner {
    /// Returns the reply at the start of `input` with its length, once it is whole.
    pub(super) fn next(&mut self, input: &[u8], max: usize) -> Result<Option<(Reply, usize)>> {
        let malformed = || Error::new(ErrorKind::Protocol, "the reply is not RESP2");
        let too_long = || Error::new(ErrorKind::TooLarge, format!("the reply exceeds {max} bytes"));
        loop {
            let rest = input.get(self.scanned..).unwrap_or_default();
            let Some(end) = rest.windows(2).position(|pair| pair == b"\r\n") else {
                return if input.len() > max { Err(too_long()) } else { Ok(None) };
            };
            let count = || -> Option<i32> { std::str::from_utf8(&rest[1..end]).ok()?.parse().ok() };
            let (payload, elements) = match rest[0] {
                b'+' | b'-' | b':' => (0, 0),
                b'$' => (usize::try_from(count().ok_or_else(malformed)?).map_or(0, |n| n + 2), 0),
                b'*' => (0, u64::try_from(count().ok_or_else(malformed)?).unwrap_or(0)),
                _ => return Err(malformed()),
            };
            let next = self.scanned + end + 2 + payload;
            if next > max {
                return Err(too_long());
            } else if next > input.len() {
                return Ok(None);
            }
            self.scanned = next;
            match (self.further + elements).checked_sub(1) {
                Some(further) => self.further = further,
                None => break,
            }
        }
        let length = std::mem::take(&mut self.scanned);
        let (value, _) = RespValue::read(&input[..length]).map_err(|_| malformed())?;
        Ok(Some((owned(value), length)))
    }
}

fn owned(value: RespValue<'_>) -> Reply {
    match value {
        RespValue::Null => Reply::Nil,
        RespValue::Text(text) => Reply::Bytes(text.into()),
        RespValue::Error(line) => Reply::Error(String::from_utf8_lossy(line).into()),
        RespValue::Number(number) => Reply::Integer(number),
        RespValue::List(all) | RespValue::Map(all) => {
            Reply::Array(all.into_iter().map(owned).collect())
        }
    }
}

/// Turns an error reply into an error.
pub(super) fn response(reply: Reply) -> Result<Response> {
    let Reply::Error(message) = reply else {
        return Ok(Response { reply: Some(Box::new(reply)), ..Response::default() });
    };
    let kind = match message.split(' ').next() {
        Some("NOAUTH" | "WRONGPASS") => ErrorKind::Unauthenticated,
        Some("NOPERM") => ErrorKind::NotAllowed,
        Some("OOM") => ErrorKind::OutOfMemory,
        Some("LOADING") => ErrorKind::Unavailable,
        Some("CLUSTERDOWN" | "TRYAGAIN" | "NOREPLICAS") => ErrorKind::OutcomeUnknown,
        _ if message.starts_with("ERR outcome unknown") => ErrorKind::OutcomeUnknown,
        _ => ErrorKind::Command,
    };
    Err(Error::new(kind, message))
}
