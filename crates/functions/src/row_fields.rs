//! Reads a row, which is a JSON object, with the commands of a hash.
//!
//! Each member is a field. A string loses its quotes and escapes, `null` is no field, and any other
//! value keeps its JSON text, so that no number is rounded.

use std::borrow::Cow;

use ringlane_types::call::{Call, KeyCommand};
use ringlane_types::data::DataWriter;
use ringlane_types::limit_errors::LONG_REPLY;

type Field<'r> = (Cow<'r, [u8]>, Cow<'r, [u8]>);

/// Whether [`read_row_fields`] executes the command.
pub fn reads_row_fields(function: KeyCommand) -> bool {
    use KeyCommand::*;
    matches!(function, HGet | HMGet | HGetAll | HKeys | HVals | HLen | HExists | HStrLen)
}

/// Appends the reply of a hash command for a row, or for a missing one. HMGET, which can repeat a
/// field, fails beyond `reply_bytes_max`.
pub fn read_row_fields(
    call: &Call<'_>,
    row: Option<&[u8]>,
    reply_bytes_max: usize,
    reply: &mut DataWriter<'_>,
) {
    let Some(fields) = row.map_or(Some(Vec::new()), fields_of) else {
        return reply.error("WRONGTYPE the row is not a JSON object: read it with GET");
    };
    let get = |name: &[u8]| fields.iter().find(|it| *it.0 == *name).map(|it| &*it.1);
    let (first, start) = ({ call.arguments }.next().and_then(get), reply.0.len());
    match call.function {
        KeyCommand::HLen => reply.integer(fields.len() as i64),
        KeyCommand::HExists => reply.integer(first.is_some().into()),
        KeyCommand::HStrLen => reply.integer(first.map_or(0, |value| value.len() as i64)),
        KeyCommand::HGet => write_value(first, reply),
        KeyCommand::HMGet => {
            reply.list(call.arguments.count());
            for name in call.arguments {
                if reply.0.len() - start > reply_bytes_max {
                    reply.0.truncate(start);
                    return reply.error(LONG_REPLY);
                }
                write_value(get(name), reply);
            }
        }
        KeyCommand::HGetAll => {
            reply.map(fields.len());
            fields.iter().flat_map(|(name, value)| [name, value]).for_each(|it| reply.bytes(it));
        }
        function => {
            reply.list(fields.len());
            for (name, value) in &fields {
                reply.bytes(if function == KeyCommand::HKeys { name } else { value });
            }
        }
    }
}

fn write_value(value: Option<&[u8]>, reply: &mut DataWriter<'_>) {
    match value {
        Some(value) => reply.bytes(value),
        None => reply.null(),
    }
}

/// The fields of an object; `None` for any other text.
fn fields_of(row: &[u8]) -> Option<Vec<Field<'_>>> {
    let mut rest = row.trim_ascii().strip_prefix(b"{")?.strip_suffix(b"}")?.trim_ascii();
    let mut fields = Vec::new();
    while !rest.is_empty() {
        let (name, after) = split_at_outer(rest, b':')?;
        let (value, after) = split_at_outer(after, b',').filter(|it| !it.0.is_empty())?;
        match value {
            b"null" => {}
            [b'"', ..] => fields.push((unquoted(name)?, unquoted(value)?)),
            _ => fields.push((unquoted(name)?, value.into())),
        }
        rest = after;
    }
    Some(fields)
}

/// Splits at the first `separator` outside of strings and brackets, or else at the end.
fn split_at_outer(text: &[u8], separator: u8) -> Option<(&[u8], &[u8])> {
    let (mut depth, mut is_quoted, mut bytes) = (0_u32, false, text.iter().enumerate());
    while let Some((at, &byte)) = bytes.next() {
        match byte {
            b'"' => is_quoted = !is_quoted,
            b'\\' => _ = bytes.next(),
            _ if is_quoted => {}
            b'{' | b'[' => depth += 1,
            b'}' | b']' => depth = depth.checked_sub(1)?,
            _ if byte == separator && depth == 0 => {
                return Some((text[..at].trim_ascii(), &text[at + 1..]));
            }
            _ => {}
        }
    }
    (depth == 0 && !is_quoted).then_some((text.trim_ascii(), &[]))
}

/// The content of a JSON string.
fn unquoted(string: &[u8]) -> Option<Cow<'_, [u8]>> {
    let mut rest = string.strip_prefix(b"\"")?.strip_suffix(b"\"")?;
    if !rest.contains(&b'\\') {
        return Some(rest.into());
    }
    let mut content = Vec::with_capacity(rest.len());
    while let Some(at) = rest.iter().position(|byte| *byte == b'\\') {
        content.extend_from_slice(&rest[..at]);
        rest = &rest[at..];
        // A character above U+FFFF has two escapes.
        let mut units = Vec::new();
        while let Some(after) = rest.strip_prefix(b"\\u") {
            let (digits, after) = after.split_at_checked(4)?;
            units.push(u16::from_str_radix(std::str::from_utf8(digits).ok()?, 16).ok()?);
            rest = after;
        }
        if units.is_empty() {
            let at = b"\"\\/bfnrt".iter().position(|it| Some(it) == rest.get(1))?;
            content.push(b"\"\\/\x08\x0c\n\r\t"[at]);
            rest = &rest[2..];
        }
        content.extend_from_slice(String::from_utf16_lossy(&units).as_bytes());
    }
    content.extend_from_slice(rest);
    Some(content.into())
}
