//! The replica's end of Redis' replication protocol: PSYNC, the RDB data, and then commands.

use std::io::{self, BufRead, BufReader, ErrorKind, Read};
use std::time::{Duration, Instant};

use super::words::Words;
use crate::client::resp::{self, Pipelined};
use crate::client::{Port, Wire, read_line, send};

/// The longest wait for the next command, after which the caller gets a turn.
const POLL: Duration = Duration::from_secs(1);
/// A primary that is silent for this long is lost. It sends PING every ten seconds by default.
const SILENCE_MAX: Duration = Duration::from_secs(60);
/// The time between two keep-alives. The shortest `repl-timeout` is one second.
const KEEP_ALIVE_EVERY: Duration = Duration::from_millis(500);
/// The Valkey whose data is understood. A replica that names none is not sent field TTLs.
const VALKEY_RELEASE: &[u8] = b"9.1.0";
/// The length of the random mark around RDB data of unknown length.
const MARK_BYTES: usize = 40;
/// The most that one system call reads.
const BUFFER_BYTES: usize = 256 << 10;

/// A place in a primary's stream of commands.
#[derive(Clone, Debug)]
pub(super) struct Position {
    /// The id of the stream.
    history: String,
    /// The bytes before this place.
    pub(super) offset: u64,
}

/// A connection on which a primary sends its writes.
pub(super) struct Feed {
    wire: Wire,
    /// The end of the last whole command that was read.
    pub(super) position: Position,
    /// When this end last began to wait for bytes, or found some after a wait.
    heard: Instant,
    /// When the last keep-alive was sent.
    kept_alive: Instant,
}

/// How the RDB data ends.
pub(super) enum Framing {
    Length(u64),
    Mark(String),
}

fn is_timeout(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut | ErrorKind::Interrupted)
}

impl Feed {
    /// Asks for all data and the writes after it.
    pub(super) fn begin(port: Port<'_>) -> io::Result<Self> {
        let (mut feed, reply) = Self::request(port, Position { history: "?".into(), offset: 0 })?;
        let ["+FULLRESYNC", history, offset] = reply.split(' ').collect::<Vec<_>>()[..] else {
            return Err(ErrorKind::InvalidData.into());
        };
        let offset = offset.parse().map_err(|_| ErrorKind::InvalidData)?;
        feed.position = Position { history: history.into(), offset };
        // A replica that has acknowledged nothing counts as being at 0, so FAILOVER could choose it.
        if offset == 0 {
            feed.acknowledge(0)?;
        }
        Ok(feed)
    }

    /// Asks for the writes after `position`; `None` if the primary no longer has them.
    pub(super) fn resume(port: Port<'_>, position: Position) -> io::Result<Option<Self>> {
        let (mut feed, reply) = Self::request(port, position)?;
        let Some(rest) = reply.strip_prefix("+CONTINUE") else { return Ok(None) };
        if let Some(history) = rest.strip_prefix(' ') {
            feed.position.history = history.into();
        }
        Ok(Some(feed))
    }

    fn request(port: Port<'_>, position: Position) -> io::Result<(Self, String)> {
        let next = match position.history.as_str() {
            "?" => "-1".into(),
            _ => (position.offset + 1).to_string(),
        };
        let (wire, mut commands) = (resp::open_with(port, 0, POLL)?, Pipelined::default());
        // The primary has sent nothing that is unread.
        let wire = BufReader::with_capacity(BUFFER_BYTES, wire.into_inner());
        let mut feed = Self { wire, position, heard: Instant::now(), kept_alive: Instant::now() };
        // A server that does not know these refuses them, and uses the older form.
        commands.push(&[b"REPLCONF", b"capa", b"eof", b"capa", b"psync2"]);
        commands.push(&[b"REPLCONF", b"version", VALKEY_RELEASE]);
        commands.send(&mut feed.wire)?;
        feed.line()?;
        feed.line()?;
        commands.push(&[b"PSYNC", feed.position.history.as_bytes(), next.as_bytes()]);
        commands.send(&mut feed.wire)?;
        let reply = feed.line()?;
        match reply.strip_prefix('-') {
            Some(why) if why.starts_with("NOAUTH") => Err(ErrorKind::PermissionDenied.into()),
            Some(why) => Err(io::Error::other(format!("it refuses PSYNC: {why}"))),
            None => Ok((feed, reply)),
        }
    }

    /// The next line, after the empty ones that a primary sends while it prepares its data.
    fn line(&mut self) -> io::Result<String> {
        loop {
            let line = read_line(self)?;
            if !line.is_empty() {
                return Ok(line);
            }
        }
    }

    /// Waits until the RDB data begins.
    pub(super) fn await_data(&mut self) -> io::Result<Framing> {
        let line = self.line()?;
        match line.strip_prefix("$EOF:") {
            Some(mark) if mark.len() == MARK_BYTES => Ok(Framing::Mark(mark.into())),
            _ => {
                let length = line.strip_prefix('$').and_then(|it| it.parse().ok());
                length.map(Framing::Length).ok_or(ErrorKind::InvalidData.into())
            }
        }
    }

    /// Whether more has arrived than was read.
    pub(super) fn has_input(&self) -> bool {
        !self.wire.buffer().is_empty()
    }

    /// Replaces `words` with the next command. Returns false if none begins within [`POLL`].
    pub(super) fn command(&mut self, words: &mut Words) -> io::Result<bool> {
        if !self.has_input() {
            match self.wire.fill_buf() {
                Err(error) if is_timeout(&error) && self.heard.elapsed() < SILENCE_MAX => {
                    return Ok(false);
                }
                outcome => _ = outcome?,
            }
            self.heard = Instant::now();
        }
        // An empty line is a keep-alive, and has no offset.
        if let [b'\r' | b'\n', ..] = self.wire.buffer() {
            self.consume(1);
            return Ok(false);
        }
        words.clear();
        let mut bytes = 0;
        for _ in 0..self.length(b'*', &mut bytes)? {
            let length = self.length(b'$', &mut bytes)?;
            words.read(self, length)?;
            self.read_exact(&mut [0; 2])?;
            bytes += length + 2;
        }
        self.position.offset += bytes;
        Ok(words.count() > 0)
    }

    /// Reads a line of `kind` and a number, and adds its size to `bytes`.
    fn length(&mut self, kind: u8, bytes: &mut u64) -> io::Result<u64> {
        let mut next = || {
            let byte = *self.fill_buf()?.first().ok_or(ErrorKind::UnexpectedEof)?;
            self.consume(1);
            *bytes += 1;
            io::Result::Ok(byte)
        };
        let mut length = (next()? == kind).then_some(0_u64);
        while let Some(so_far) = length {
            length = match next()? {
                digit @ b'0'..=b'9' => {
                    so_far.checked_mul(10).and_then(|it| it.checked_add((digit - b'0').into()))
                }
                b'\r' if next()? == b'\n' => return Ok(so_far),
                _ => None,
            };
        }
        Err(ErrorKind::InvalidData.into())
    }

    /// Sends an empty line if one is due, so that the primary does not drop a busy replica.
    pub(super) fn keep_alive(&mut self) {
        if self.kept_alive.elapsed() >= KEEP_ALIVE_EVERY {
            self.kept_alive = Instant::now();
            // A read notices a lost connection, after the data that has arrived.
            let _ = send(&mut self.wire, b"\n");
        }
    }

    /// Reports that the node has every write before `offset`.
    ///
    /// FAILOVER promotes a replica that has acknowledged exactly the primary's offset, so this names
    /// a byte inside a command. That satisfies WAIT, whose request follows the awaited writes.
    pub(super) fn acknowledge(&mut self, offset: u64) -> io::Result<()> {
        self.acknowledge_exactly(offset.checked_sub(1).unwrap_or(1))
    }

    /// Like `acknowledge`, for a primary that delays its shutdown until it gets its own offset.
    pub(super) fn acknowledge_exactly(&mut self, offset: u64) -> io::Result<()> {
        let mut commands = Pipelined::default();
        commands.push(&[b"REPLCONF", b"ACK", offset.to_string().as_bytes()]);
        commands.send(&mut self.wire)
    }
}

/// Reads wait for up to [`SILENCE_MAX`].
impl BufRead for Feed {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        if !self.has_input() {
            self.heard = Instant::now();
            while let Err(error) = self.wire.fill_buf() {
                if !is_timeout(&error) || self.heard.elapsed() >= SILENCE_MAX {
                    return Err(error);
                }
            }
        }
        Ok(self.wire.buffer())
    }

    fn consume(&mut self, count: usize) {
        self.wire.consume(count);
    }
}

impl Read for Feed {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.fill_buf()?.read(buffer)?;
        self.consume(count);
        Ok(count)
    }
}
