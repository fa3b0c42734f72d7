//! A Redis client's connection to a simulated node.

use std::os::fd::OwnedFd;
use std::time::Duration;

use ringlane_protocol::resp::{RedisReply, RespValue, Unread};

use crate::scheduler::{PATIENCE, Simulation};

/// Appends a command to `bytes`, as an array of its words.
pub fn encode(words: &[impl AsRef<[u8]>], bytes: &mut Vec<u8>) {
    bytes.extend(format!("*{}\r\n", words.len()).as_bytes());
    for word in words.iter().map(AsRef::as_ref) {
        bytes.extend(format!("${}\r\n", word.len()).as_bytes());
        bytes.extend(word);
        bytes.extend(b"\r\n");
    }
}

/// Splits received bytes into replies.
#[derive(Debug, Default)]
pub struct ReplyReader {
    input: Vec<u8>,
}

impl ReplyReader {
    /// Adds received bytes. Returns the complete messages, and for each whether it is a push.
    ///
    /// # Panics
    /// If the bytes are not RESP.
    pub fn receive(&mut self, bytes: &[u8]) -> Vec<(RedisReply, bool)> {
        self.input.extend_from_slice(bytes);
        let (mut messages, mut rest) = (Vec::new(), &self.input[..]);
        while !bytes.is_empty() {
            match read(rest) {
                Ok((reply, length)) => {
                    messages.push((reply, rest[0] == b'>'));
                    rest = &rest[length..];
                }
                Err(Unread::Incomplete) => break,
                Err(Unread::Invalid) => {
                    panic!("not RESP: {:.300}", rest.escape_ascii().to_string())
                }
            }
        }
        self.input.drain(..self.input.len() - rest.len());
        messages
    }
}

/// A reply and its length. Unlike [`RespValue`], this accepts pushes and arrays of any depth.
fn read(input: &[u8]) -> Result<(RedisReply, usize), Unread> {
    let [b'*' | b'>', b'0'..=b'9', ..] = input else {
        return match input {
            [b'>'] => Err(Unread::Incomplete),
            _ => RespValue::read(input).map(|(value, length)| (value.into(), length)),
        };
    };
    let line = input.iter().position(|byte| *byte == b'\n').ok_or(Unread::Incomplete)?;
    let count = String::from_utf8_lossy(&input[1..line - 1]).parse::<usize>();
    let (mut items, mut at) = (Vec::new(), line + 1);
    for _ in 0..count.map_err(|_| Unread::Invalid)? {
        let (item, length) = read(&input[at..])?;
        items.push(item);
        at += length;
    }
    Ok((RedisReply::List(items), at))
}

/// The client's end of a connection.
#[derive(Debug)]
pub struct Connection {
    socket: OwnedFd,
    reader: ReplyReader,
}

impl Connection {
    /// Connects to one core of a node. `None` if the node is down.
    pub fn open(simulation: &mut Simulation, node: usize, core: usize) -> Option<Self> {
        let socket = simulation.connect_to_core(node, core)?;
        Some(Self { socket, reader: ReplyReader::default() })
    }

    /// Sends commands as one pipeline.
    pub fn send<W: AsRef<[u8]>>(&self, simulation: &Simulation, commands: &[Vec<W>]) {
        let mut bytes = Vec::new();
        commands.iter().for_each(|words| encode(words, &mut bytes));
        simulation.net.write(&self.socket, &bytes);
    }

    /// Takes the replies and pushes that have arrived. `None` once the server has closed.
    pub fn receive(&mut self, simulation: &Simulation) -> Option<Vec<RedisReply>> {
        let bytes = simulation.net.read(&self.socket)?;
        Some(self.reader.receive(&bytes).into_iter().map(|(reply, _)| reply).collect())
    }

    /// When [`Self::receive`] will have more to do.
    pub fn readable_at(&self, simulation: &Simulation) -> Option<Duration> {
        simulation.net.readable_at(&self.socket)
    }

    /// Sends a pipeline, and runs the simulation until each command has a reply.
    ///
    /// # Errors
    /// If the server closes the connection, or does not reply in time.
    pub fn call<W: AsRef<[u8]>>(
        &mut self,
        simulation: &mut Simulation,
        commands: &[Vec<W>],
    ) -> Result<Vec<RedisReply>, String> {
        self.send(simulation, commands);
        let (mut replies, limit) = (Vec::new(), simulation.net.now() + PATIENCE);
        while replies.len() < commands.len() {
            if simulation.net.now() > limit {
                return Err("the server does not reply".into());
            }
            simulation.step(self.readable_at(simulation));
            replies.extend(self.receive(simulation).ok_or("the server closed the connection")?);
        }
        Ok(replies)
    }

    /// Closes the connection.
    pub fn close(self, simulation: &Simulation) {
        simulation.net.close(self.socket);
    }
}
