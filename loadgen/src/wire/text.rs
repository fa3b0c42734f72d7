//! Client side of memcached's classic text commands.

use super::{
    Asked, Part, ReplyDecoder, ReplyOutcome, Trouble, WireRequest, counted, is_error_line,
    line_bytes, read_decimal, refused, unspoken, write_decimal,
};
use crate::workload::mix::WorkloadCommand;
use crate::workload::{Wanted, Workload};

/// Appends a request.
#[inline]
pub(crate) fn encode(workload: &Workload, request: &WireRequest<'_>, out: &mut Vec<u8>) {
    let Wanted { key, version } = request.keys[0];
    match request.command {
        WorkloadCommand::Get => {
            out.extend_from_slice(b"get ");
            workload.keys.write(key, out);
        }
        WorkloadCommand::Multiget => {
            out.extend_from_slice(b"get");
            for wanted in request.keys {
                out.push(b' ');
                workload.keys.write(wanted.key, out);
            }
        }
        WorkloadCommand::Set => {
            out.extend_from_slice(b"set ");
            workload.keys.write(key, out);
            out.extend_from_slice(b" 0 ");
            write_decimal(u64::from(request.ttl_seconds), out);
            out.push(b' ');
            write_decimal(workload.values.value_bytes(key) as u64, out);
            out.extend_from_slice(b"\r\n");
            workload.values.write(key, workload.stamp(version), out);
        }
        WorkloadCommand::Delete => {
            out.extend_from_slice(b"delete ");
            workload.keys.write(key, out);
        }
        WorkloadCommand::Incr => {
            out.extend_from_slice(b"incr ");
            workload.keys.write_counter(key, out);
            out.extend_from_slice(b" 1");
        }
        WorkloadCommand::Create => {
            out.extend_from_slice(b"add ");
            workload.keys.write_counter(key, out);
            out.extend_from_slice(b" 0 0 1\r\n0");
        }
        other => unreachable!("{other:?} is refused before the load"),
    }
    out.extend_from_slice(b"\r\n");
}

/// Decodes the next part of a reply. See [`ReplyDecoder::next`].
#[inline]
pub(super) fn decode(
    decoder: &mut ReplyDecoder,
    workload: &Workload,
    asked: &Asked<'_>,
    input: &[u8],
) -> Result<Part, Trouble> {
    match asked.command {
        WorkloadCommand::Get | WorkloadCommand::Multiget => values(decoder, workload, asked, input),
        _ => line(workload, asked, input),
    }
}

/// `VALUE <key> <flags> <bytes>`, the data, and so on until `END`.
#[inline]
fn values(
    decoder: &mut ReplyDecoder,
    workload: &Workload,
    asked: &Asked<'_>,
    input: &[u8],
) -> Result<Part, Trouble> {
    const WANTED: &str = "VALUE or END";
    if input.starts_with(b"END\r\n") {
        return Ok(Part::Last(5, decoder.found()));
    }
    if !input.starts_with(b"VALUE ") {
        return match line_bytes(input, WANTED)? {
            None => Ok(Part::Incomplete),
            Some(end) if is_error_line(&input[..end]) => {
                Ok(Part::Last(end + 2, refused(&input[..end])))
            }
            Some(_) => Err(unspoken(WANTED, input)),
        };
    }
    // The key has a known length, so the line's end is looked for behind it.
    let key_end = 6 + workload.keys.key_bytes();
    let Some(tail) = input.get(key_end..) else {
        return match memchr::memchr(b'\n', input) {
            Some(_) => Err(unspoken("a key of the requested length", input)),
            None => Ok(Part::Incomplete),
        };
    };
    let Some(tail_bytes) = line_bytes(tail, WANTED)? else { return Ok(Part::Incomplete) };
    let Some(value_bytes) = value_length(&tail[..tail_bytes]) else {
        return Err(unspoken("VALUE <key> <flags> <bytes>", input));
    };
    decoder.find_key(workload, asked, &input[6..key_end])?;
    Ok(Part::Value { head_bytes: key_end + tail_bytes + 2, value_bytes, is_last: false })
}

/// The length in ` <flags> <bytes>` or ` <flags> <bytes> <cas>`.
#[inline]
fn value_length(tail: &[u8]) -> Option<usize> {
    // Flags are always stored as 0 here.
    let digits = tail.strip_prefix(b" 0 ")?;
    read_decimal(digits).map(|bytes| bytes as usize)
}

/// One line that says it all.
fn line(workload: &Workload, asked: &Asked<'_>, input: &[u8]) -> Result<Part, Trouble> {
    let expected = match asked.command {
        WorkloadCommand::Set => "STORED",
        WorkloadCommand::Create => "STORED or NOT_STORED",
        WorkloadCommand::Delete => "DELETED or NOT_FOUND",
        _ => "a number or NOT_FOUND",
    };
    let Some(end) = line_bytes(input, expected)? else { return Ok(Part::Incomplete) };
    let line = &input[..end];
    let outcome = match (asked.command, line) {
        (WorkloadCommand::Set | WorkloadCommand::Create, b"STORED") => ReplyOutcome::Hit(1),
        (WorkloadCommand::Delete, b"DELETED") => ReplyOutcome::Hit(1),
        (WorkloadCommand::Create, b"NOT_STORED") => ReplyOutcome::Miss,
        (WorkloadCommand::Delete | WorkloadCommand::Incr, b"NOT_FOUND") => ReplyOutcome::Miss,
        (WorkloadCommand::Incr, [b'0'..=b'9', ..]) => match read_decimal(line) {
            Some(value) => counted(workload, &asked.keys[0], value)?,
            None => return Err(unspoken(expected, input)),
        },
        (_, line) if is_error_line(line) => refused(line),
        _ => return Err(unspoken(expected, input)),
    };
    Ok(Part::Last(end + 2, outcome))
}
