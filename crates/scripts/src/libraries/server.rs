//! The Lua `redis` library, also named `server`: command calls, and helpers that build replies.

use ringlane_types::data::{DataWriter, EncodedResp};

use super::Functions;
use crate::code::{self, LIBRARY_CHUNK, SCRIPT_CHUNK};
use crate::exchange::Event;
use crate::lua::{Fallible, Lua, Raised, Slot, Type};
use crate::numbers;

pub(super) const FUNCTIONS: Functions = &[
    ("call", |lua| raised(ask(lua, Event::Call)?)),
    ("pcall", |lua| ask(lua, Event::Call).map(|_| 1)),
    ("acl_check_cmd", |lua| raised(ask(lua, Event::Check)?)),
    ("error_reply", error_reply),
    ("status_reply", status_reply),
    ("sha1hex", sha1_hex),
    ("setresp", set_version),
    ("set_repl", set_replication),
    ("log", log),
];

/// The handler for uncaught errors: records the line of the error.
pub(super) fn record_line(lua: &mut Lua<'_>) -> Fallible<Slot> {
    lua.meter.exchange.line.set(lua.line_in(SCRIPT_CHUNK).or_else(|| lua.line_in(LIBRARY_CHUNK)));
    Ok(lua.arguments())
}

/// Raises an error table, like the errors of commands.
pub(super) fn fail<T>(lua: &mut Lua<'_>, text: &str) -> Fallible<T> {
    lua.push_tagged("err", |lua| lua.push_bytes(format!("ERR {text}").as_bytes()))?;
    Err(Raised::Value)
}

fn raised(is_error: bool) -> Fallible<Slot> {
    if is_error { Err(Raised::Value) } else { Ok(1) }
}

/// Passes the arguments to the owner as a command, and pushes the reply. Returns true if the reply
/// is an error.
fn ask(lua: &mut Lua<'_>, event: Event) -> Fallible<bool> {
    let exchange = &lua.meter.exchange;
    let mut buffer = exchange.buffer.take();
    buffer.clear();
    if let Some(refusal) = write_command(lua, &mut buffer)? {
        buffer.clear();
        DataWriter(&mut buffer).error(refusal);
    } else {
        exchange.buffer.set(buffer);
        lua.meter.suspend(event);
        buffer = exchange.buffer.take();
    }
    lua.admit(buffer.len())?;
    lua.push_reply(&mut EncodedResp(&buffer))?;
    let is_error = EncodedResp(&buffer).is_error();
    exchange.buffer.set(buffer);
    Ok(is_error)
}

/// Encodes the arguments as a command. Returns an error message if they are invalid.
fn write_command(lua: &Lua<'_>, out: &mut Vec<u8>) -> Fallible<Option<&'static str>> {
    if lua.arguments() == 0 {
        return Ok(Some("ERR Please specify at least one argument for this call"));
    }
    DataWriter(out).list(lua.arguments() as usize);
    for slot in 1..=lua.arguments() {
        if let Some(bytes) = lua.bytes(slot) {
            DataWriter(out).begin_bytes(bytes.len());
            lua.append(out, bytes)?;
            out.extend_from_slice(b"\r\n");
            continue;
        }
        let Some(number) = lua.number(slot) else {
            return Ok(Some("ERR Command arguments must be strings or integers"));
        };
        lua.spend(8)?;
        match numbers::whole(number) {
            Some(whole) => DataWriter(out).bytes(itoa::Buffer::new().format(whole).as_bytes()),
            None => DataWriter(out).bytes(numbers::exact(number).as_bytes()),
        }
    }
    Ok(None)
}

/// The only argument, if it is a string.
fn only_text<'a>(lua: &Lua<'a>) -> Option<&'a [u8]> {
    (lua.arguments() == 1 && lua.type_of(1) == Type::String).then(|| lua.text(1).ok())?
}

const NO_TEXT: &[u8] = b"ERR wrong number or type of arguments";

/// `redis.error_reply`. A single word is not treated as an error code, and gets the code `ERR`.
fn error_reply(lua: &mut Lua<'_>) -> Fallible<Slot> {
    let text = only_text(lua).unwrap_or(NO_TEXT);
    let text = text.strip_prefix(b"-").unwrap_or(text);
    let code: &[u8] = if text.contains(&b' ') { b"" } else { b"ERR " };
    lua.push_tagged("err", |lua| lua.push_bytes([code, text].concat().trim_ascii_end())).map(|_| 1)
}

fn status_reply(lua: &mut Lua<'_>) -> Fallible<Slot> {
    let (tag, text) = only_text(lua).map_or(("err", NO_TEXT), |text| ("ok", text));
    lua.push_tagged(tag, |lua| lua.push_bytes(text)).map(|_| 1)
}

fn sha1_hex(lua: &mut Lua<'_>) -> Fallible<Slot> {
    if lua.arguments() != 1 {
        return fail(lua, "wrong number of arguments");
    }
    let mut hash = sha1_smol::Sha1::new();
    for piece in lua.text(1).unwrap_or_default().chunks(4096) {
        lua.spend(piece.len())?;
        hash.update(piece);
    }
    lua.give_bytes(&code::hexadecimal(&hash))
}

fn set_version(lua: &mut Lua<'_>) -> Fallible<Slot> {
    match lua.integer(1) {
        Ok(version @ (2 | 3)) => lua.meter.exchange.version3.set(version == 3),
        _ => return fail(lua, "RESP version must be 2 or 3."),
    }
    Ok(0)
}

/// `redis.set_repl` has no effect: replicas that differ would be repaired anyway.
fn set_replication(lua: &mut Lua<'_>) -> Fallible<Slot> {
    match lua.integer(1) {
        Ok(0..=3) => Ok(0),
        _ => fail(
            lua,
            "Invalid replication flags. Use REPL_AOF, REPL_REPLICA, REPL_ALL or REPL_NONE.",
        ),
    }
}

/// `redis.log` writes nothing: clients must not control the log's content.
fn log(lua: &mut Lua<'_>) -> Fallible<Slot> {
    match lua.integer(1) {
        _ if lua.arguments() < 2 => fail(lua, "server.log() requires two arguments or more."),
        Ok(0..=3) => Ok(0),
        _ => fail(lua, "Invalid log level."),
    }
}
