//! HTTP requests to an admin port, whose responses always state their length.

use std::io::{self, BufRead, ErrorKind};

use super::{Port, Wire, read_bytes, read_line, send};

/// Maximum size of a response body in bytes: more than the largest cluster produces.
const BODY_BYTES_MAX: u64 = 16 << 20;
/// Maximum number of headers in a response.
const FIELDS_MAX: usize = 64;

/// One request.
pub(super) struct AdminRequest<'r> {
    pub method: &'r str,
    pub target: &'r str,
    /// JSON, or nothing.
    pub body: &'r str,
    /// What is sent in place of the login.
    pub proof: Option<String>,
}

impl AdminRequest<'_> {
    /// Sends the request and returns the status and body of the response.
    pub(super) fn ask(&self, port: Port<'_>, wire: &mut Wire) -> io::Result<(u16, String)> {
        let Self { method, target, body, proof } = self;
        // That field shows that no web page has had a browser send this.
        let mut head =
            format!("{method} {target} HTTP/1.1\r\nHost: {port}\r\nRinglane-Console: 1\r\n");
        if let Some(authorization) = proof.clone().or(port.dialling().authorization()?) {
            head += &format!("Authorization: {authorization}\r\n");
        }
        if !body.is_empty() {
            head +=
                &format!("Content-Type: application/json\r\nContent-Length: {}\r\n", body.len());
        }
        send(wire, format!("{head}\r\n{body}").as_bytes())?;
        match read_reply(wire)? {
            (401, _) => Err(ErrorKind::PermissionDenied.into()),
            reply => Ok(reply),
        }
    }
}

fn read_reply(wire: &mut impl BufRead) -> io::Result<(u16, String)> {
    let status = |line: &str| line.strip_prefix("HTTP/1.1 ")?.split(' ').next()?.parse().ok();
    let status = status(&read_line(wire)?).ok_or(ErrorKind::InvalidData)?;
    let mut length = None;
    for _ in 0..FIELDS_MAX {
        match (read_line(wire)?.to_ascii_lowercase().split_once(':'), length) {
            (Some(("content-length", value)), _) => length = value.trim().parse().ok(),
            (Some(_), _) => {}
            (None, Some(length @ ..=BODY_BYTES_MAX)) => {
                return Ok((status, String::from_utf8_lossy(&read_bytes(wire, length)?).into()));
            }
            (None, _) => break,
        }
    }
    Err(ErrorKind::InvalidData.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_has_a_status_and_a_body() {
        let reply = b"HTTP/1.1 503 Service Unavailable\r\nContent-Length: 3\r\n\r\nno\n";
        assert_eq!(read_reply(&mut &reply[..]).ok(), Some((503, "no\n".into())));
        assert!((0..reply.len()).all(|end| read_reply(&mut &reply[..end]).is_err()));
        for other in ["VALUE a 0 1\r\n\r\n", "HTTP/1.1 200 OK\r\n\r\n", "HTTP/1.1 x\r\n\r\n"] {
            assert!(read_reply(&mut other.as_bytes()).is_err(), "{other}");
        }
    }
}
