//! How a running node is asked: over its client port, or over its admin port.

use std::fmt;
use std::io::{self, BufRead, BufReader, ErrorKind, Read, Write};

use super::dialling::{Dialling, Stream};
use crate::cli::CliError;
use crate::cli::values::complaint;

/// Longest answer of an admin port in bytes: more than the largest cluster has to say.
const ANSWER_BYTES_MAX: u64 = 16 << 20;

/// What else it means if a node closes without an answer.
const OR_TLS: &str = "or wants TLS (--tls-ca) or a valid certificate (--tls-cert)";

/// An address of a node, with the flag that named it.
#[derive(Clone, Copy, Debug)]
pub(super) enum Port<'a> {
    /// Where it takes clients.
    Client(&'a str, &'a Dialling),
    /// Where it serves its admin pages.
    Admin(&'a str, &'a Dialling),
}

impl fmt::Display for Port<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (Port::Client(address, _) | Port::Admin(address, _)) = self;
        f.write_str(address)
    }
}

impl Port<'_> {
    fn connect(self) -> io::Result<Box<dyn Stream>> {
        let (Port::Client(address, dialling) | Port::Admin(address, dialling)) = self;
        dialling.connect(address)
    }

    /// The statistics of `topic`, as names and values.
    pub(super) fn stats(self, topic: &str) -> Result<Vec<(String, String)>, CliError> {
        let lines = match self {
            Port::Client(..) => stats_of_client_port(self, topic),
            Port::Admin(..) => stats_of_admin_port(self, topic),
        };
        let lines = lines.map_err(|error| self.complaint(&error))?;
        let pairs = lines.iter().filter_map(|line| line.split_once(' '));
        Ok(pairs.map(|(name, value)| (name.into(), value.into())).collect())
    }

    /// Gives an admin port a command; what came of it. `proof` shows that the operator has the cluster's key.
    pub(super) fn command(self, target: &str, proof: Option<String>) -> Result<String, CliError> {
        let answer = request(self, "POST", target, proof);
        match answer.map_err(|error| self.complaint(&error))? {
            (200, text) => Ok(text),
            (403 | 409, text) => Err(CliError(text.trim_end().into())),
            _ => Err(self.complaint(&ErrorKind::InvalidData.into())),
        }
    }

    /// The sentence about a node that does not answer as it should.
    fn complaint(self, error: &io::Error) -> CliError {
        let (flag, address, example) = match self {
            Port::Client(address, _) => ("--address", address, "127.0.0.1:11211"),
            Port::Admin(address, _) => ("--admin", address, "127.0.0.1:9100"),
        };
        let reason = match error.kind() {
            ErrorKind::InvalidInput => format!("is not an address: use one such as {example}"),
            ErrorKind::ConnectionRefused => {
                "refused the connection: is a node running there?".into()
            }
            ErrorKind::UnexpectedEof | ErrorKind::InvalidData | ErrorKind::ConnectionReset => {
                match self {
                    Port::Client(..) => format!("is not a Ringlane node, {OR_TLS}"),
                    Port::Admin(..) => {
                        format!("is not the admin port of a Ringlane node, {OR_TLS}")
                    }
                }
            }
            ErrorKind::PermissionDenied if matches!(self, Port::Admin(..)) => {
                "wants a valid login: give a file with USER:PASSWORD as --login-file".into()
            }
            ErrorKind::PermissionDenied => {
                "lets in only clients that log in: ask the node's admin port with --admin".into()
            }
            ErrorKind::WouldBlock | ErrorKind::TimedOut => "did not answer within 5 s".into(),
            _ => return CliError(format!("{flag} {address} cannot be queried: {error}")),
        };
        CliError(complaint(flag, address, &reason))
    }
}

fn stats_of_client_port(port: Port<'_>, topic: &str) -> io::Result<Vec<String>> {
    let mut socket = port.connect()?;
    let topic = if topic == "general" { "" } else { topic };
    socket.write_all(format!("stats {topic}\r\n").as_bytes())?;
    let mut lines = Vec::new();
    for line in BufReader::new(socket).lines() {
        let line = line?;
        match line.trim_end() {
            "END" => return Ok(lines),
            "CLIENT_ERROR unauthenticated" => return Err(ErrorKind::PermissionDenied.into()),
            line => match line.strip_prefix("STAT ") {
                Some(pair) => lines.push(pair.to_owned()),
                None => return Err(ErrorKind::InvalidData.into()),
            },
        }
    }
    Err(ErrorKind::UnexpectedEof.into())
}

fn stats_of_admin_port(port: Port<'_>, topic: &str) -> io::Result<Vec<String>> {
    match request(port, "GET", &format!("/stats/{topic}"), None)? {
        (200, text) => Ok(text.lines().map(str::to_owned).collect()),
        (403 | 503, text) => Err(io::Error::other(text.trim_end().to_owned())),
        _ => Err(ErrorKind::InvalidData.into()),
    }
}

/// Sends one request to an admin port, with a `proof` or else the login; status and body of the answer.
fn request(
    port: Port<'_>,
    method: &str,
    target: &str,
    proof: Option<String>,
) -> io::Result<(u16, String)> {
    let (Port::Client(_, dialling) | Port::Admin(_, dialling)) = port;
    let authorization = proof.or(dialling.authorization()?);
    let fields = authorization.map(|it| format!("Authorization: {it}\r\n")).unwrap_or_default();
    let mut socket = port.connect()?;
    let head =
        format!("{method} {target} HTTP/1.1\r\nHost: {port}\r\n{fields}Connection: close\r\n\r\n");
    socket.write_all(head.as_bytes())?;
    let mut answer = String::new();
    socket.take(ANSWER_BYTES_MAX).read_to_string(&mut answer)?;
    match parse_answer(&answer).ok_or(ErrorKind::InvalidData)? {
        (401, _) => Err(ErrorKind::PermissionDenied.into()),
        answer => Ok(answer),
    }
}

/// Status and body of a whole HTTP answer.
fn parse_answer(answer: &str) -> Option<(u16, String)> {
    let (head, body) = answer.split_once("\r\n\r\n")?;
    let status = head.strip_prefix("HTTP/1.1 ")?.split(' ').next()?.parse().ok()?;
    Some((status, body.into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_has_a_status_and_a_body() {
        let answer = "HTTP/1.1 503 Service Unavailable\r\nContent-Length: 3\r\n\r\nno\n";
        assert_eq!(parse_answer(answer), Some((503, "no\n".into())));
        for other in ["", "VALUE a 0 1\r\n\r\n", "HTTP/1.1 200 OK\r\n", "HTTP/1.1 x\r\n\r\n"] {
            assert_eq!(parse_answer(other), None, "{other}");
        }
    }
}
