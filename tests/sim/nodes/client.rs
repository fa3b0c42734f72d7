//! A simulated Redis client: encodes commands, and parses replies and pushes.

use std::os::fd::OwnedFd;
use std::time::Duration;

use ringlane_protocol::resp::RedisReply;
use ringlane_simulation::ReplyReader;

use super::workload::{Role, Step};

pub struct Client {
    pub role: Role,
    pub socket: Option<OwnedFd>,
    pub reader: ReplyReader,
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

impl Request {
    /// Whether the client must start again, because it would get no messages or invalidations. A node of
    /// a store refuses to subscribe or track while it has no leader.
    pub fn is_refused_subscription(&self) -> bool {
        matches!(self.step, Step::Subscribe)
            && self.replies.iter().any(|reply| matches!(reply, RedisReply::Error(_)))
    }
}

/// Encodes commands whose arguments are separated by spaces. A tab stands for a space in a script.
pub fn encode(commands: &[String]) -> Vec<u8> {
    let mut bytes = Vec::new();
    for command in commands {
        ringlane_simulation::encode(&Vec::from_iter(command.split(' ')), &mut bytes);
    }
    bytes
}

impl Client {
    pub fn new(role: Role) -> Self {
        Self {
            role,
            socket: None,
            reader: ReplyReader::default(),
            request: None,
            next_at: Duration::ZERO,
        }
    }

    /// Forgets the connection. Returns its socket, and the request whose outcome stays unknown.
    pub fn disconnect(&mut self) -> (Option<OwnedFd>, Option<Request>) {
        self.reader = ReplyReader::default();
        (self.socket.take(), self.request.take())
    }
}
