//! Minimal RESP2 and RESP3 support for occasional requests such as `CLUSTER SLOTS`: encodes
//! commands, and re-exports the parser of whole replies.

#[doc(inline)]
pub use ringlane_protocol::resp::{RespValue, Unread};

/// Appends a command.
pub fn command(words: &[&str], out: &mut Vec<u8>) {
    out.extend_from_slice(format!("*{}\r\n", words.len()).as_bytes());
    for word in words {
        out.extend_from_slice(format!("${}\r\n{word}\r\n", word.len()).as_bytes());
    }
}
