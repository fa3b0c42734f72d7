//! A RESP2 client for a node's client port, used for items, client lists and settings.

use std::io::{self, BufRead, ErrorKind};
use std::time::Duration;

use super::{PATIENCE, Port, Wire, send};
use ringlane_protocol::resp::{RedisReply, RespValue, Unread};
use ringlane_types::data::DataWriter;

/// The longest reply that is read: the largest value, and a margin for the rest.
const REPLY_BYTES_MAX: usize = (1 << 30) + (1 << 20);

/// A connection that has logged in, if it has to, and chosen its database.
pub(crate) fn open(port: Port<'_>, database: u8) -> io::Result<Wire> {
    open_with(port, database, PATIENCE)
}

/// Like `open`, with `patience` as the reply timeout.
pub(crate) fn open_with(port: Port<'_>, database: u8, patience: Duration) -> io::Result<Wire> {
    let mut wire = port.connect(patience)?;
    if let Some([user, password]) = port.login()? {
        // A node without users refuses this too. One that wants a login says so at the next command.
        // Any other would let the connection go on with the rights of `default`.
        if let RedisReply::Error(why) = ask(&mut wire, &[b"AUTH", &user, &password])?
            && ask(&mut wire, &[b"ACL", b"USERS"])?.list().len() > 1
        {
            return Err(io::Error::other(format!("the login was refused: {why}")));
        }
    }
    if database != 0
        && let RedisReply::Error(why) =
            ask(&mut wire, &[b"SELECT", database.to_string().as_bytes()])?
    {
        return Err(io::Error::other(why.trim_start_matches("ERR ")));
    }
    Ok(wire)
}

/// Sends one command and returns its reply.
pub(crate) fn ask(wire: &mut Wire, words: &[&[u8]]) -> io::Result<RedisReply> {
    let mut command = Pipelined::default();
    command.push(words);
    Ok(command.ask(wire)?.remove(0))
}

/// A pipeline of commands. Either the commands or their replies must be short: nothing is read
/// until everything is sent.
#[derive(Default)]
pub(crate) struct Pipelined {
    bytes: Vec<u8>,
    count: usize,
}

impl Pipelined {
    /// Adds a command.
    pub(crate) fn push(&mut self, words: &[&[u8]]) {
        DataWriter(&mut self.bytes).strings(words);
        self.count += 1;
    }

    /// Sends the commands added since the last call, and reads no reply.
    pub(crate) fn send(&mut self, wire: &mut Wire) -> io::Result<()> {
        send(wire, &std::mem::take(self).bytes)
    }

    /// Sends the commands added since the last call, and returns one reply for each.
    pub(crate) fn ask(&mut self, wire: &mut Wire) -> io::Result<Vec<RedisReply>> {
        self.replies(wire).collect()
    }

    /// Like `ask`, but the replies end early with an error after which the node has closed.
    pub(crate) fn ask_until_refused(&mut self, wire: &mut Wire) -> io::Result<Vec<RedisReply>> {
        let mut replies = Vec::new();
        for reply in self.replies(wire) {
            match reply {
                Err(_) if matches!(replies.last(), Some(RedisReply::Error(_))) => break,
                reply => replies.push(reply?),
            }
        }
        Ok(replies)
    }

    /// Like `ask`, but reads each reply only when it is needed. All must be taken.
    pub(crate) fn replies(
        &mut self,
        wire: &mut Wire,
    ) -> impl Iterator<Item = io::Result<RedisReply>> {
        let count = self.count;
        // A node may refuse a long value and close before all of it is sent; its reason says more than that.
        let mut unsent = self.send(wire).err();
        (0..count).map(move |_| {
            match read(wire).map_err(|error| unsent.take().unwrap_or(error))? {
                RedisReply::Error(why) if why.starts_with("NOAUTH") => {
                    Err(ErrorKind::PermissionDenied.into())
                }
                reply => Ok(reply),
            }
        })
    }
}

/// Reads one reply, and leaves later ones in `wire`.
fn read(wire: &mut impl BufRead) -> io::Result<RedisReply> {
    let mut input = Vec::new();
    while input.len() <= REPLY_BYTES_MAX {
        let (known, arrived) = match wire.fill_buf() {
            // A signal ends a read that has a timeout.
            Err(error) if error.kind() == ErrorKind::Interrupted => continue,
            arrived => (input.len(), arrived?),
        };
        if arrived.is_empty() {
            return Err(ErrorKind::UnexpectedEof.into());
        }
        if known > 0 {
            input.extend_from_slice(arrived);
        }
        // Only a line feed can complete a reply.
        if known == 0 || arrived.contains(&b'\n') {
            // Most replies arrive whole, and are read in place.
            match RespValue::read(if known == 0 { arrived } else { &input }) {
                Ok((reply, length)) => {
                    let reply = reply.into();
                    wire.consume(length - known);
                    return Ok(reply);
                }
                Err(Unread::Invalid) => break,
                Err(Unread::Incomplete) => {}
            }
        }
        if known == 0 {
            input.extend_from_slice(arrived);
        }
        wire.consume(input.len() - known);
    }
    Err(ErrorKind::InvalidData.into())
}

#[cfg(test)]
mod tests {
    use super::RedisReply::*;
    use super::*;

    #[test]
    fn an_answer_is_read_whole_or_not_at_all() {
        let reply = b"*4\r\n$4\r\n\r\n:1\r\n*1\r\n:-2\r\n$0\r\n\r\n$-1\r\n";
        let parts = vec![Bytes(b"\r\n:1".into()), List(vec![Number(-2)]), Bytes(vec![]), Nothing];
        let two = [reply, &b":7\r\n"[..]].concat();
        let mut wire = io::BufReader::with_capacity(3, &two[..]);
        assert_eq!(
            [read(&mut wire).ok(), read(&mut wire).ok()],
            [Some(List(parts)), Some(Number(7))]
        );
        assert!((0..reply.len()).all(|end| read(&mut &reply[..end]).is_err()));
        for hostile in [&"*1\r\n".repeat(99), "$9223372036854775807\r\nx", "é\r\n"] {
            assert!(read(&mut hostile.as_bytes()).is_err(), "{hostile}");
        }
    }
}
