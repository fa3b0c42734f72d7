//! A client port in Redis' protocol, version 2: items, clients and settings.

use std::io::{self, BufRead, ErrorKind};
use std::time::Duration;

use super::{PATIENCE, Port, Wire, read_bytes, read_line, send};
use ringlane_types::data::DataWriter;

/// Lists within lists: the answer to SCAN has two levels.
const DEPTH_MAX: u32 = 2;

/// An answer.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum RedisReply {
    Number(i64),
    /// A word or a value.
    Bytes(Vec<u8>),
    /// A value that does not exist.
    Nothing,
    List(Vec<RedisReply>),
    Error(String),
}

impl RedisReply {
    /// The word or value that it is, or nothing.
    pub(crate) fn bytes(&self) -> &[u8] {
        if let Self::Bytes(bytes) = self { bytes } else { &[] }
    }

    /// The same as text.
    pub(crate) fn text(&self) -> String {
        String::from_utf8_lossy(self.bytes()).into()
    }

    /// The list that it is, or an empty one.
    pub(crate) fn list(&self) -> &[Self] {
        if let Self::List(list) = self { list } else { &[] }
    }
}

/// A connection that has logged in, if it has to, and chosen its database.
pub(crate) fn open(port: Port<'_>, database: u8) -> io::Result<Wire> {
    open_with(port, database, PATIENCE)
}

/// The same, which waits this long for an answer.
pub(super) fn open_with(port: Port<'_>, database: u8, patience: Duration) -> io::Result<Wire> {
    let mut wire = port.connect(patience)?;
    if let Some([user, password]) = port.login()? {
        // A node without users refuses this too. One that wants a login says so at the next command.
        ask(&mut wire, &[b"AUTH", &user, &password])?;
    }
    if database != 0
        && let RedisReply::Error(why) =
            ask(&mut wire, &[b"SELECT", database.to_string().as_bytes()])?
    {
        return Err(io::Error::other(why.trim_start_matches("ERR ")));
    }
    Ok(wire)
}

/// The answer to a command.
pub(crate) fn ask(wire: &mut Wire, words: &[&[u8]]) -> io::Result<RedisReply> {
    let mut command = Pipelined::default();
    command.push(words);
    Ok(command.ask(wire)?.remove(0))
}

/// Commands that are sent together. Either they or their answers must be short: nothing is read until all is sent.
#[derive(Default)]
pub(crate) struct Pipelined {
    bytes: Vec<u8>,
    count: usize,
}

impl Pipelined {
    /// Adds a command.
    pub(crate) fn push(&mut self, words: &[&[u8]]) {
        let mut writer = DataWriter(&mut self.bytes);
        writer.list(words.len());
        words.iter().for_each(|word| writer.bytes(word));
        self.count += 1;
    }

    /// Sends those that were added since the last time, and returns an answer for each.
    pub(crate) fn ask(&mut self, wire: &mut Wire) -> io::Result<Vec<RedisReply>> {
        let Self { bytes, count } = std::mem::take(self);
        // A node may refuse a long value and close before all of it is sent; its reason says more than that.
        let mut unsent = send(wire, &bytes).err();
        let next =
            |_| match read(wire, DEPTH_MAX).map_err(|error| unsent.take().unwrap_or(error))? {
                RedisReply::Error(why) if why.starts_with("NOAUTH") => {
                    Err(ErrorKind::PermissionDenied.into())
                }
                reply => Ok(reply),
            };
        (0..count).map(next).collect()
    }
}

fn read(wire: &mut impl BufRead, depth: u32) -> io::Result<RedisReply> {
    let line = read_line(wire)?;
    let (kind, rest) = line.split_at_checked(1).ok_or(ErrorKind::InvalidData)?;
    Ok(match (kind, rest.parse::<i64>()) {
        ("+", _) => RedisReply::Bytes(rest.into()),
        ("-", _) => RedisReply::Error(rest.into()),
        (":", Ok(number)) => RedisReply::Number(number),
        ("$" | "*", Ok(..0)) => RedisReply::Nothing,
        ("$", Ok(length)) => {
            let bytes = read_bytes(wire, length.unsigned_abs())?;
            read_line(wire)?;
            RedisReply::Bytes(bytes)
        }
        ("*", Ok(count)) if depth > 0 => {
            RedisReply::List((0..count).map(|_| read(wire, depth - 1)).collect::<io::Result<_>>()?)
        }
        _ => return Err(ErrorKind::InvalidData.into()),
    })
}

#[cfg(test)]
mod tests {
    use super::RedisReply::*;
    use super::*;

    #[test]
    fn an_answer_is_read_whole_or_not_at_all() {
        let reply = b"*4\r\n$4\r\n\r\n:1\r\n*1\r\n:-2\r\n$0\r\n\r\n$-1\r\n";
        let parts = vec![Bytes(b"\r\n:1".into()), List(vec![Number(-2)]), Bytes(vec![]), Nothing];
        assert_eq!(read(&mut &reply[..], DEPTH_MAX).ok(), Some(List(parts)));
        assert!((0..reply.len()).all(|end| read(&mut &reply[..end], DEPTH_MAX).is_err()));
        for hostile in ["*1\r\n*1\r\n*1\r\n:1\r\n", "$9223372036854775807\r\nx", "é\r\n"] {
            assert!(read(&mut hostile.as_bytes(), DEPTH_MAX).is_err(), "{hostile}");
        }
    }
}
