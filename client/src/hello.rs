//! Sends HELLO, the request of Ringlane's compact binary protocol to which a node replies with its
//! identity and the cluster's topology. Each request opens its own connection.

use std::io::{Read, Write};
use std::time::Duration;

use ringlane_protocol::compact::client::{Frame, ResponseFrame};
use ringlane_protocol::compact::{Opcode, Status, login_value};
use socket2::{Domain, Socket, Type};

use crate::address::Address;
use crate::login::Login;

/// A longer reply is no description of a node.
const REPLY_BYTES_MAX: usize = 1 << 20;

/// Returns a node's HELLO reply, with `limit` as the timeout. Also logs in if `login` is given.
pub fn hello(address: &Address, login: Option<&Login>, limit: Duration) -> Result<Vec<u8>, String> {
    let failed = |error: std::io::Error| format!("{address}: {error}");
    let mut socket = connect(address, limit).map_err(failed)?;
    let mut request = Vec::new();
    let value = login.map(|login| login_value(&login.credentials())).unwrap_or_default();
    Frame { value: &value, ..Frame::new(Opcode::Hello, 1) }.encode(&mut request);
    socket.write_all(&request).map_err(failed)?;
    let unspoken = |input: &[u8]| {
        let words = shown(input);
        match input {
            [] => format!("{address} does not speak the binary protocol: no answer to HELLO"),
            _ => format!(
                "{address} does not speak the binary protocol: answered HELLO with \"{words}\""
            ),
        }
    };
    let (mut input, mut buffer) = (Vec::new(), [0; 4096]);
    loop {
        match ResponseFrame::decode(&input) {
            Ok(Some((response, _))) if response.status == Status::Ok => {
                return Ok(response.value.to_vec());
            }
            Ok(Some((response, _))) if response.status == Status::Unauthenticated => {
                let words = String::from_utf8_lossy(response.value);
                return Err(format!("{address} wants a user and the right password: {words}"));
            }
            Ok(None) if input.len() > REPLY_BYTES_MAX => {
                return Err(format!("{address} sent more than 1 MiB in reply to HELLO"));
            }
            Ok(None) if input.first().is_none_or(|&byte| byte == Opcode::Hello as u8) => {}
            _ => return Err(unspoken(&input)),
        }
        match socket.read(&mut buffer) {
            Ok(count) if count > 0 => input.extend_from_slice(&buffer[..count]),
            _ => return Err(unspoken(&input)),
        }
    }
}

/// A connection that waits no longer than `limit` for anything to arrive.
pub(crate) fn connect(address: &Address, limit: Duration) -> std::io::Result<Socket> {
    let domain = Domain::from(i32::from(address.socket().family()));
    let socket = Socket::new(domain, Type::STREAM, None)?;
    match address.socket().is_unix() {
        true => socket.connect(address.socket())?,
        false => socket.connect_timeout(address.socket(), limit)?,
    }
    socket.set_read_timeout(Some(limit))?;
    Ok(socket)
}

/// Formats the start of a reply as one line of text.
pub(crate) fn shown(bytes: &[u8]) -> String {
    const SHOWN_BYTES_MAX: usize = 48;
    let cut = if bytes.len() > SHOWN_BYTES_MAX { "..." } else { "" };
    format!("{}{cut}", bytes[..bytes.len().min(SHOWN_BYTES_MAX)].escape_ascii())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn error_for(reply: &[u8]) -> String {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().to_string().parse().unwrap();
        std::thread::scope(|scope| {
            scope.spawn(|| {
                let (mut stream, _) = listener.accept().unwrap();
                let _ = stream.read(&mut [0; 64]);
                let _ = stream.write_all(reply);
            });
            hello(&address, None, Duration::from_secs(60)).unwrap_err()
        })
    }

    #[test]
    fn a_server_of_another_protocol_is_named_in_a_sentence() {
        let error = error_for(b"ERROR\r\n");
        assert!(error.contains("does not speak the binary protocol"), "{error}");
        assert!(error.contains("ERROR"), "{error}");
    }

    #[test]
    fn an_endless_reply_is_refused() {
        let mut reply = vec![Opcode::Hello as u8, 0, 0, 0, 255, 255, 255, 255];
        reply.resize(2 * REPLY_BYTES_MAX, 0);
        let error = error_for(&reply);
        assert!(error.contains("more than 1 MiB"), "{error}");
    }
}
