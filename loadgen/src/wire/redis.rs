//! Client side of the Redis protocol, RESP2 and RESP3.

use super::{
    Asked, Part, ReplyDecoder, ReplyOutcome, Trouble, WireRequest, counted, line_bytes,
    read_decimal, refused, unspoken, write_decimal,
};
use crate::workload::keys::KEY_BYTES_MAX;
use crate::workload::mix::WorkloadCommand;
use crate::workload::{Wanted, Workload};

/// What an expire sets where sets give no exptime: keys outlast the run.
const EXPIRE_SECONDS: u32 = 86_400;

/// Appends a request.
#[inline]
pub(crate) fn encode(workload: &Workload, request: &WireRequest<'_>, out: &mut Vec<u8>) {
    let Wanted { key, .. } = request.keys[0];
    let mut capacity = [0; KEY_BYTES_MAX];
    match request.command {
        WorkloadCommand::Get => {
            out.extend_from_slice(b"*2\r\n$3\r\nGET\r\n");
            string(workload.keys.spell(key, &mut capacity), out);
        }
        WorkloadCommand::Multiget => {
            out.push(b'*');
            write_decimal(request.keys.len() as u64 + 1, out);
            out.extend_from_slice(b"\r\n$4\r\nMGET\r\n");
            for wanted in request.keys {
                string(workload.keys.spell(wanted.key, &mut capacity), out);
            }
        }
        WorkloadCommand::Set => {
            let expires = request.ttl_seconds > 0;
            out.extend_from_slice(if expires { b"*5\r\n" } else { b"*3\r\n" });
            out.extend_from_slice(b"$3\r\nSET\r\n");
            item(workload, request.keys[0], &mut capacity, out);
            if expires {
                string(b"EX", out);
                number(request.ttl_seconds, out);
            }
        }
        WorkloadCommand::Delete => {
            out.extend_from_slice(b"*2\r\n$3\r\nDEL\r\n");
            string(workload.keys.spell(key, &mut capacity), out);
        }
        WorkloadCommand::Incr => {
            out.extend_from_slice(b"*2\r\n$4\r\nINCR\r\n");
            string(workload.keys.spell_counter(key, &mut capacity), out);
        }
        WorkloadCommand::Create => {
            out.extend_from_slice(b"*3\r\n$5\r\nSETNX\r\n");
            string(workload.keys.spell_counter(key, &mut capacity), out);
            string(b"0", out);
        }
        WorkloadCommand::Exists => {
            out.extend_from_slice(b"*2\r\n$6\r\nEXISTS\r\n");
            string(workload.keys.spell(key, &mut capacity), out);
        }
        WorkloadCommand::Expire => {
            out.extend_from_slice(b"*3\r\n$6\r\nEXPIRE\r\n");
            string(workload.keys.spell(key, &mut capacity), out);
            number(if request.ttl_seconds > 0 { request.ttl_seconds } else { EXPIRE_SECONDS }, out);
        }
        WorkloadCommand::Multiset => {
            out.push(b'*');
            write_decimal(2 * request.keys.len() as u64 + 1, out);
            out.extend_from_slice(b"\r\n$4\r\nMSET\r\n");
            request.keys.iter().for_each(|&wanted| item(workload, wanted, &mut capacity, out));
        }
        WorkloadCommand::Transaction => {
            out.extend_from_slice(b"*1\r\n$5\r\nMULTI\r\n");
            for &wanted in request.keys {
                out.extend_from_slice(b"*3\r\n$3\r\nSET\r\n");
                item(workload, wanted, &mut capacity, out);
            }
            out.extend_from_slice(b"*1\r\n$4\r\nEXEC\r\n");
        }
    }
}

/// A key and its value.
#[inline]
fn item(
    workload: &Workload,
    wanted: Wanted,
    capacity: &mut [u8; KEY_BYTES_MAX],
    out: &mut Vec<u8>,
) {
    string(workload.keys.spell(wanted.key, capacity), out);
    length(workload.values.value_bytes(wanted.key), out);
    workload.values.write(wanted.key, workload.stamp(wanted.version), out);
    out.extend_from_slice(b"\r\n");
}

#[inline]
fn number(number: u32, out: &mut Vec<u8>) {
    length(number.max(1).ilog10() as usize + 1, out);
    write_decimal(number.into(), out);
    out.extend_from_slice(b"\r\n");
}

#[inline]
fn string(bytes: &[u8], out: &mut Vec<u8>) {
    length(bytes.len(), out);
    out.extend_from_slice(bytes);
    out.extend_from_slice(b"\r\n");
}

#[inline]
fn length(bytes: usize, out: &mut Vec<u8>) {
    out.push(b'$');
    write_decimal(bytes as u64, out);
    out.extend_from_slice(b"\r\n");
}

/// Decodes the next part of a reply. `null` is the protocol version's encoding of nil. See
/// [`ReplyDecoder::next`].
#[inline]
pub(super) fn decode(
    decoder: &mut ReplyDecoder,
    workload: &Workload,
    asked: &Asked<'_>,
    input: &[u8],
    null: &[u8],
) -> Result<Part, Trouble> {
    match asked.command {
        WorkloadCommand::Get | WorkloadCommand::Multiget => values(decoder, asked, input, null),
        WorkloadCommand::Transaction => transaction(decoder, asked.keys.len(), input),
        _ => line(workload, asked, input),
    }
}

/// A value or nothing for each key, behind their number if there are several.
#[inline]
fn values(
    decoder: &mut ReplyDecoder,
    asked: &Asked<'_>,
    input: &[u8],
    null: &[u8],
) -> Result<Part, Trouble> {
    const WANTED: &str = "a string or null for each key";
    let Some(end) = line_bytes(input, WANTED)? else { return Ok(Part::Incomplete) };
    let head_bytes = end + 2;
    let begins = asked.command == WorkloadCommand::Multiget && !decoder.has_count;
    let is_last = decoder.position + 1 == asked.keys.len();
    match (&input[..end], begins) {
        ([b'-', words @ ..], _) if decoder.position == 0 => {
            Ok(Part::Last(head_bytes, refused(words)))
        }
        ([b'*', count @ ..], true) if read_decimal(count) == Some(asked.keys.len() as u64) => {
            decoder.has_count = true;
            Ok(Part::Inner(head_bytes))
        }
        (line, false) if line == null => {
            decoder.position += 1;
            Ok(if is_last {
                Part::Last(head_bytes, decoder.found())
            } else {
                Part::Inner(head_bytes)
            })
        }
        ([b'$', digits @ ..], false) => {
            let value_bytes = read_decimal(digits).ok_or_else(|| unspoken(WANTED, input))?;
            decoder.position += 1;
            Ok(Part::Value { head_bytes, value_bytes: value_bytes as usize, is_last })
        }
        _ => Err(unspoken(WANTED, input)),
    }
}

/// Decodes the reply lines of MULTI, `count` SETs and EXEC, followed by one result per SET. Any
/// line may be an error; an error from EXEC is the last line.
fn transaction(decoder: &mut ReplyDecoder, count: usize, input: &[u8]) -> Result<Part, Trouble> {
    const WANTED: &str = "+OK, +QUEUED for each set, and an array of +OK";
    let Some(end) = line_bytes(input, WANTED)? else { return Ok(Part::Incomplete) };
    let line = &input[..end];
    let place = decoder.position;
    let exec = count + 1;
    let is_right = match line {
        [b'-', words @ ..] => {
            decoder.refusal.get_or_insert_with(|| refused(words));
            true
        }
        [b'*', digits @ ..] => place == exec && read_decimal(digits) == Some(count as u64),
        b"+QUEUED" => (1..exec).contains(&place),
        b"+OK" => place == 0 || place > exec,
        _ => false,
    };
    if !is_right {
        return Err(unspoken(WANTED, line));
    }
    decoder.position += 1;
    if place == exec + count || (place == exec && line[0] == b'-') {
        return Ok(Part::Last(end + 2, decoder.refusal.take().unwrap_or(ReplyOutcome::Hit(1))));
    }
    Ok(Part::Inner(end + 2))
}

/// One line that says it all.
fn line(workload: &Workload, asked: &Asked<'_>, input: &[u8]) -> Result<Part, Trouble> {
    use WorkloadCommand::{Create, Delete, Exists, Expire, Incr, Multiset, Set};
    let expected = if matches!(asked.command, Set | Multiset) { "+OK" } else { "a number" };
    let Some(end) = line_bytes(input, expected)? else { return Ok(Part::Incomplete) };
    let outcome = match (asked.command, &input[..end]) {
        (Set | Multiset, b"+OK") => ReplyOutcome::Hit(1),
        (Delete | Create | Exists | Expire, b":1") => ReplyOutcome::Hit(1),
        (Delete | Create | Exists | Expire, b":0") => ReplyOutcome::Miss,
        (Incr, [b':', digits @ ..]) => match read_decimal(digits) {
            Some(value) => counted(workload, &asked.keys[0], value)?,
            None => return Err(unspoken(expected, input)),
        },
        (_, [b'-', words @ ..]) => refused(words),
        _ => return Err(unspoken(expected, input)),
    };
    Ok(Part::Last(end + 2, outcome))
}
