//! A simulated Redis client: encodes commands, and parses replies and pushes.

use std::os::fd::OwnedFd;
use std::time::Duration;

use ringlane_protocol::resp::{RedisReply, RespValue, Unread};

use super::workload::{Role, Step};

pub struct Client {
    pub role: Role,
    pub socket: Option<OwnedFd>,
    input: Vec<u8>,
    /// The request in flight.
    pub request: Option<Request>,
    /// When the client sends its next request.
    pub next_at: Duration,
}

/// Commands that are sent as one pipeline.
pub struct Request {
    pub step: Step,
    pub commands: Vec<String>,
    pub replies: Vec<RedisReply>,
    pub sent_at: Duration,
}

/// Encodes commands whose arguments are separated by spaces. A tab stands for a space in a script.
pub fn encode(commands: &[String]) -> Vec<u8> {
    let mut bytes = String::new();
    for command in commands {
        bytes += &format!("*{}\r\n", command.split(' ').count());
        command.split(' ').for_each(|word| bytes += &format!("${}\r\n{word}\r\n", word.len()));
    }
    bytes.into_bytes()
}

impl Client {
    pub fn new(role: Role) -> Self {
        Self { role, socket: None, input: Vec::new(), request: None, next_at: Duration::ZERO }
    }

    /// Adds received bytes. Returns the complete messages, and for each whether it is a push.
    pub fn receive(&mut self, bytes: &[u8]) -> Vec<(RedisReply, bool)> {
        self.input.extend(bytes);
        let mut messages = Vec::new();
        while let Some(&kind) = self.input.first() {
            // A push has the form of an array.
            self.input[0] = if kind == b'>' { b'*' } else { kind };
            match RespValue::read(&self.input) {
                Ok((value, length)) => {
                    messages.push((RedisReply::from(value), kind == b'>'));
                    self.input.drain(..length);
                }
                Err(Unread::Incomplete) => {
                    self.input[0] = kind;
                    break;
                }
                Err(Unread::Invalid) => panic!("not RESP: {}", self.input.escape_ascii()),
            }
        }
        messages
    }

    /// Forgets the connection. Returns its socket, and the request whose outcome stays unknown.
    pub fn disconnect(&mut self) -> (Option<OwnedFd>, Option<Request>) {
        self.input.clear();
        (self.socket.take(), self.request.take())
    }
}
