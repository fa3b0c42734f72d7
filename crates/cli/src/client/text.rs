//! A memcached text protocol client for a node's client port, used for `stats` and `watch` events.

use std::io::{self, ErrorKind};
use std::time::Duration;

use super::{PATIENCE, Port, Wire, continue_line, read_line, send};

const UNAUTHENTICATED: &str = "CLIENT_ERROR unauthenticated";

/// A connection that has logged in, if it has to.
pub(crate) fn open(port: Port<'_>, patience: Duration) -> io::Result<Wire> {
    let mut wire = port.connect(patience)?;
    let Some([user, password]) = port.login()? else { return Ok(wire) };
    // The login is a `set`: a node that wants none would store the password.
    send(&mut wire, b"version\r\n")?;
    if read_line(&mut wire)? != UNAUTHENTICATED {
        return Ok(wire);
    }
    let head = format!("set login 0 0 {}\r\n", user.len() + 1 + password.len());
    send(&mut wire, &[head.as_bytes(), &user, b" ", &password, b"\r\n"].concat())?;
    (read_line(&mut wire)? == "STORED").then_some(wire).ok_or(ErrorKind::PermissionDenied.into())
}

/// The lines of a topic, each a name and a value.
pub(super) fn stats(wire: &mut Wire, topic: &str) -> io::Result<Vec<String>> {
    let topic = if topic == "general" { "" } else { topic };
    send(wire, format!("stats {topic}\r\n").as_bytes())?;
    let mut lines = Vec::new();
    loop {
        let line = read_line(wire)?;
        match line.strip_prefix("STAT ") {
            Some(pair) => lines.push(pair.to_owned()),
            None if line == "END" => return Ok(lines),
            None => return Err(refusal(&line)),
        }
    }
}

/// Sends `watch` with these words, and passes on each line until `is_wanted` is false.
pub(crate) fn watch(
    port: Port<'_>,
    words: &str,
    mut is_wanted: impl FnMut(&str) -> bool,
) -> io::Result<()> {
    let mut wire = open(port, PATIENCE)?;
    send(&mut wire, format!("watch {words}\r\n").as_bytes())?;
    let reply = read_line(&mut wire)?;
    if reply != "OK" {
        return Err(refusal(&reply));
    }
    let mut begun = Vec::new();
    loop {
        match continue_line(&mut wire, &mut begun) {
            Ok(line) if is_wanted(&line) => {}
            Ok(_) => return Ok(()),
            // Nothing has happened for a while.
            Err(error) if error.kind() == ErrorKind::WouldBlock => {}
            Err(_) => return Err(io::Error::other("it has closed the connection")),
        }
    }
}

fn refusal(line: &str) -> io::Error {
    match line.split_once(' ') {
        _ if line == UNAUTHENTICATED => ErrorKind::PermissionDenied.into(),
        Some(("CLIENT_ERROR" | "SERVER_ERROR" | "ERROR", why)) => io::Error::other(why),
        Some(("-ERR" | "-NOAUTH", _)) => ErrorKind::Unsupported.into(),
        // Redis has a WATCH, too.
        _ if line == "+OK" => ErrorKind::Unsupported.into(),
        _ if line == "ERROR" => io::Error::other("it does not support the request"),
        _ => ErrorKind::InvalidData.into(),
    }
}
