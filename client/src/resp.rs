//! Commands and whole replies in RESP2 or RESP3, for occasional requests.

#[doc(inline)]
pub use ringlane_protocol::resp::{RespValue, Unread};

/// Appends a command.
pub fn command(words: &[&str], out: &mut Vec<u8>) {
    out.extend_from_slice(format!("*{}\r\n", words.len()).as_bytes());
    for word in words {
        out.extend_from_slice(format!("${}\r\n{word}\r\n", word.len()).as_bytes());
    }
}
