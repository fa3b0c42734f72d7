//! A server under assessment, which may refuse any command.

use std::borrow::Borrow;
use std::io;

use ringlane_config::values::printable;

use super::report::ServerSummary;
use crate::client::{Port, RedisReply, Wire, resp};
use crate::transfer::peer;
use crate::transfer::survey::Survey;

/// The reply to a command, or the server's error.
pub(super) type Refusable<T> = io::Result<Result<T, String>>;

pub(super) struct Server<'a> {
    pub(super) port: Port<'a>,
    /// It has no fields if the server refuses INFO.
    pub(super) survey: Survey,
    /// A connection that is in use; it may have selected any database.
    wire: Option<Wire>,
}

impl<'a> Server<'a> {
    pub(super) fn open(port: Port<'a>) -> io::Result<Self> {
        let wire = &mut resp::open(port, 0)?;
        let info = match resp::ask(wire, &[b"INFO"])? {
            RedisReply::Error(why) if is_refusal(&why) => String::new(),
            RedisReply::Error(why) => return Err(io::Error::other(why)),
            info => info.text(),
        };
        if info.contains("\nringlane_version:") {
            return Err(io::Error::other("it is a Ringlane node; name a Redis or Valkey"));
        } else if info.contains("_mode:sentinel") {
            return Err(io::Error::other("it is a Sentinel; name the primary that it watches"));
        }
        Ok(Self { port, survey: Survey::with_info(port, wire, info)?, wire: None })
    }

    pub(super) fn summary(&self) -> ServerSummary {
        let version = |field, name| Some(format!("{name} {}", self.survey.field(field)?));
        let software = version("valkey_version", "Valkey").or(version("redis_version", "Redis"));
        ServerSummary {
            address: self.port.to_string(),
            software: software.as_deref().map(printable),
        }
    }

    pub(super) fn wire(&mut self) -> io::Result<&mut Wire> {
        let wire = self.wire.take().map_or_else(|| peer::open(self.port), Ok)?;
        Ok(self.wire.insert(wire))
    }

    /// Closes the connection, so that the next is to database 0, and has not been idle.
    pub(super) fn disconnect(&mut self) {
        self.wire = None;
    }

    /// Sends a command. The inner error names it, with the server's reason.
    pub(super) fn ask(&mut self, words: &[&[u8]]) -> Refusable<RedisReply> {
        Ok(checked(words[0], resp::ask(self.wire()?, words)?))
    }
}

/// Turns an error reply to `command` into a clause.
pub(super) fn checked<R: Borrow<RedisReply>>(command: &[u8], reply: R) -> Result<R, String> {
    match reply.borrow() {
        RedisReply::Error(why) => {
            Err(format!("{} is refused ({})", command.escape_ascii(), why.trim_end()))
        }
        _ => Ok(reply),
    }
}

/// Whether an error says that the user may not run a command, or that it was renamed.
pub(super) fn is_refusal(why: &str) -> bool {
    why.starts_with("NOPERM") || why.starts_with("ERR unknown command")
}
