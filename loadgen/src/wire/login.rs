//! The login handshake of a load connection: encodes the request that authenticates or selects
//! RESP3, and checks the reply.

use super::{Protocol, Trouble};
use crate::workload::values::shown;
use ringlane_client::login::Login;
use ringlane_client::resp::{RespValue, Unread, command};
use ringlane_protocol::compact::client::{Frame, ResponseFrame};
use ringlane_protocol::compact::{Opcode, Status, login_value};

/// Appends the request, if one is needed; whether it is.
pub(crate) fn encode(protocol: Protocol, login: Option<&Login>, out: &mut Vec<u8>) -> bool {
    let Some(login @ Login { user, password }) = login else {
        if protocol == Protocol::Redis3 {
            command(&["HELLO", "3"], out);
        }
        return protocol == Protocol::Redis3;
    };
    match protocol {
        Protocol::Text | Protocol::Meta => {
            let length = user.len() + 1 + password.len();
            let request = format!("set login 0 0 {length}\r\n{user} {password}\r\n");
            out.extend_from_slice(request.as_bytes());
        }
        Protocol::Binary => {
            let value = login_value(&login.credentials());
            Frame { value: &value, ..Frame::new(Opcode::Hello, 0) }.encode(out);
        }
        Protocol::Redis => command(&["AUTH", user, password], out),
        Protocol::Redis3 => command(&["HELLO", "3", "AUTH", user, password], out),
    }
    true
}

/// Decodes the login reply and returns its length, or `None` if it is incomplete. Any reply except
/// a successful login is an error.
pub(crate) fn decode(protocol: Protocol, input: &[u8]) -> Result<Option<usize>, Trouble> {
    let refused = || Trouble::Unspoken {
        expected: "a welcome (is the password right, and does the server want one?)",
        received: shown(input),
    };
    let welcome: &[u8] = match protocol {
        Protocol::Text | Protocol::Meta => b"STORED\r\n",
        Protocol::Redis => b"+OK\r\n",
        Protocol::Redis3 => {
            return match RespValue::read(input) {
                Ok((RespValue::Map(_), length)) => Ok(Some(length)),
                Err(Unread::Incomplete) => Ok(None),
                _ => Err(refused()),
            };
        }
        Protocol::Binary => {
            return match ResponseFrame::decode(input) {
                Ok(Some((reply, length))) if reply.status == Status::Ok => Ok(Some(length)),
                Ok(None) => Ok(None),
                _ => Err(refused()),
            };
        }
    };
    match input.len() < welcome.len() {
        true if welcome.starts_with(input) => Ok(None),
        false if input.starts_with(welcome) => Ok(Some(welcome.len())),
        _ => Err(refused()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_welcome_is_read_in_pieces_and_a_refusal_is_trouble() {
        for (protocol, welcome, refusal) in [
            (Protocol::Text, &b"STORED\r\n"[..], &b"CLIENT_ERROR authentication failure\r\n"[..]),
            (Protocol::Redis, b"+OK\r\n", b"-WRONGPASS\r\n"),
            (Protocol::Redis3, b"%1\r\n$7\r\nmodules\r\n*0\r\n", b"-NOPROTO\r\n"),
            (
                Protocol::Binary,
                &[0x82, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0],
                &[0x82, 0, 0x43, 0, 0, 0, 0, 0, 0, 0, 0, 0],
            ),
        ] {
            for end in 0..welcome.len() {
                assert_eq!(decode(protocol, &welcome[..end]), Ok(None));
            }
            let more = [welcome, b"more"].concat();
            assert_eq!(decode(protocol, &more), Ok(Some(welcome.len())));
            assert!(decode(protocol, refusal).is_err());
        }
    }
}
