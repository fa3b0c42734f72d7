//! Encodes the replies to memcached's classic text commands.

use super::TextForm;
use crate::line_buffer::LineBuffer;
use crate::{MemcachedCommand, Output};
use ringlane_types::request::{Hit, Response};

/// Writes the reply to one request.
#[inline]
pub fn encode(form: TextForm, response: &Response<'_>, out: &mut impl Output) {
    use MemcachedCommand::*;
    match (form.command, response) {
        (Get | Gets | Gat | Gats, Response::Hit(hit)) => {
            value_line(hit, matches!(form.command, Gets | Gats), out);
            out.value(&hit.value, hit.item);
            out.bytes(if form.last { b"\r\nEND\r\n" } else { b"\r\n" });
        }
        (Get | Gets | Gat | Gats, Response::Miss) => {
            if form.last {
                out.bytes(b"END\r\n");
            }
        }
        _ => one_line(form, response, out),
    }
}

/// `VALUE <key> <flags> <bytes>[ <cas>]`.
#[inline]
fn value_line(hit: &Hit<'_>, cas: bool, out: &mut impl Output) {
    out.bytes(b"VALUE ");
    out.bytes(hit.key);
    let mut rest: LineBuffer<64> = LineBuffer::new();
    if hit.flags == 0 {
        rest.push(b" 0 ");
    } else {
        rest.push(b" ");
        rest.number(hit.flags);
        rest.push(b" ");
    }
    rest.number(hit.value_bytes);
    if cas {
        rest.push(b" ");
        rest.number(hit.cas);
    }
    rest.push(b"\r\n");
    out.bytes(rest.as_bytes());
}

/// Writes the replies that are a single line for any request.
fn one_line(form: TextForm, response: &Response<'_>, out: &mut impl Output) {
    if form.noreply {
        return;
    }
    let arithmetic = matches!(form.command, MemcachedCommand::Incr | MemcachedCommand::Decr);
    out.bytes(match response {
        Response::Number(number) => {
            let mut line = LineBuffer::<24>::new();
            line.number(number.value);
            line.push(b"\r\n");
            return out.bytes(line.as_bytes());
        }
        Response::QuorumNotReached { needed, reached, .. } => {
            return quorum_not_reached(*needed, *reached, out);
        }
        Response::Uncertain => UNCERTAIN,
        Response::ReplyTooLarge { .. } => unreachable!("the pipeline asks again"),
        Response::Data(_) => unreachable!("no command here calls a function"),
        Response::Busy => BUSY,
        Response::Loading => LOADING,
        Response::Unlogged => UNLOGGED,
        Response::Backing(backing) => return server_error(&backing.text(), out),
        Response::Forbidden => FORBIDDEN,
        Response::Stored { .. } => b"STORED\r\n",
        Response::Hit(_) => b"TOUCHED\r\n",
        Response::Deleted => b"DELETED\r\n",
        Response::NotStored | Response::NotCreated => b"NOT_STORED\r\n",
        Response::Exists => b"EXISTS\r\n",
        Response::Miss | Response::NotFound => b"NOT_FOUND\r\n",
        Response::NonNumeric => b"CLIENT_ERROR cannot increment or decrement non-numeric value\r\n",
        Response::WrongType => WRONG_TYPE,
        Response::TooLarge => TOO_LARGE,
        Response::OutOfMemory if arithmetic => OUT_OF_MEMORY,
        Response::OutOfMemory => OUT_OF_MEMORY_STORING,
    });
}

/// Writes an error whose text is one line.
#[cold]
pub(crate) fn server_error(text: &str, out: &mut impl Output) {
    [b"SERVER_ERROR ", text.as_bytes(), b"\r\n"].into_iter().for_each(|part| out.bytes(part));
}

/// Writes the quorum error, with the numbers of replicas needed and reached.
pub(crate) fn quorum_not_reached(needed: u8, reached: u8, out: &mut impl Output) {
    let mut line = LineBuffer::<80>::new();
    line.push(b"SERVER_ERROR quorum not reached: needed ");
    line.number(needed);
    line.push(b", reached ");
    line.number(reached);
    line.push(b"\r\n");
    out.bytes(line.as_bytes());
}

/// A request that was not executed because too many are waiting for other nodes.
pub(crate) const BUSY: &[u8] = b"SERVER_ERROR too much waits for other nodes, not performed\r\n";
/// The node cannot write its write-ahead log.
pub(crate) const UNLOGGED: &[u8] = b"SERVER_ERROR the log cannot be written, not performed\r\n";
/// The node is loading its items.
pub(crate) const LOADING: &[u8] = b"SERVER_ERROR loading\r\n";
pub(crate) const UNCERTAIN: &[u8] =
    b"SERVER_ERROR outcome unknown: the node that keeps the key went away\r\n";

/// A request that the user lacks permission for.
pub(crate) const FORBIDDEN: &[u8] = b"CLIENT_ERROR permission denied\r\n";

/// A string command on a key of another type.
pub(crate) const WRONG_TYPE: &[u8] = b"CLIENT_ERROR the value is a list, set or hash\r\n";

/// A store that exceeds the item size limit.
pub(crate) const TOO_LARGE: &[u8] = b"SERVER_ERROR object too large for cache\r\n";

/// A store for which there is no memory.
pub(crate) const OUT_OF_MEMORY_STORING: &[u8] = b"SERVER_ERROR out of memory storing object\r\n";

/// Any other operation for which there is no memory.
pub(crate) const OUT_OF_MEMORY: &[u8] = b"SERVER_ERROR out of memory\r\n";
