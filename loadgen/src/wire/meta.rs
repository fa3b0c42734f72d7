//! Client side of memcached's meta commands: `mg`, `ms`, `md`, `ma` and `mn`.
//!
//! A multiget is a sequence of quiet gets that return their keys, ended by a no-op, as clients of
//! this protocol send it.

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
            out.extend_from_slice(b"mg ");
            workload.keys.write(key, out);
            out.extend_from_slice(b" v\r\n");
        }
        WorkloadCommand::Multiget => {
            for wanted in request.keys {
                out.extend_from_slice(b"mg ");
                workload.keys.write(wanted.key, out);
                out.extend_from_slice(b" k q v\r\n");
            }
            out.extend_from_slice(b"mn\r\n");
        }
        WorkloadCommand::Set => {
            out.extend_from_slice(b"ms ");
            workload.keys.write(key, out);
            out.push(b' ');
            write_decimal(workload.values.value_bytes(key) as u64, out);
            if request.ttl_seconds > 0 {
                out.extend_from_slice(b" T");
                write_decimal(u64::from(request.ttl_seconds), out);
            }
            out.extend_from_slice(b"\r\n");
            workload.values.write(key, workload.stamp(version), out);
            out.extend_from_slice(b"\r\n");
        }
        WorkloadCommand::Delete => {
            out.extend_from_slice(b"md ");
            workload.keys.write(key, out);
            out.extend_from_slice(b"\r\n");
        }
        WorkloadCommand::Incr => {
            out.extend_from_slice(b"ma ");
            workload.keys.write_counter(key, out);
            out.extend_from_slice(b" v\r\n");
        }
        WorkloadCommand::Create => {
            out.extend_from_slice(b"ms ");
            workload.keys.write_counter(key, out);
            out.extend_from_slice(b" 1 MA\r\n0\r\n");
        }
        other => unreachable!("{other:?} is refused before the load"),
    }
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
        WorkloadCommand::Get | WorkloadCommand::Multiget | WorkloadCommand::Incr => {
            values(decoder, workload, asked, input)
        }
        _ => line(asked, input),
    }
}

/// `VA <bytes> <flags>*`, the data; `EN` for a miss; `MN` at the end of a multiget.
#[inline]
fn values(
    decoder: &mut ReplyDecoder,
    workload: &Workload,
    asked: &Asked<'_>,
    input: &[u8],
) -> Result<Part, Trouble> {
    const WANTED: &str = "VA, EN or MN";
    let Some(end) = line_bytes(input, WANTED)? else { return Ok(Part::Incomplete) };
    let head_bytes = end + 2;
    let tail = match &input[..end] {
        [b'V', b'A', b' ', tail @ ..] => tail,
        line if ends_values(line, asked.command) => {
            return Ok(Part::Last(head_bytes, decoder.found()));
        }
        line if is_error_line(line) => return Ok(Part::Last(head_bytes, refused(line))),
        _ => return Err(unspoken(WANTED, input)),
    };
    let split = memchr::memchr(b' ', tail).unwrap_or(tail.len());
    let value_bytes = read_decimal(&tail[..split]).ok_or_else(|| unspoken("VA <bytes>", input))?;
    let value_bytes = value_bytes as usize;
    if asked.command == WorkloadCommand::Incr {
        let Some(block) = input[head_bytes..].get(..value_bytes + 2) else {
            return Ok(Part::Incomplete);
        };
        let digits = &block[..value_bytes];
        let value = read_decimal(digits).ok_or_else(|| unspoken("a number", digits))?;
        return Ok(Part::Last(head_bytes + block.len(), counted(workload, &asked.keys[0], value)?));
    }
    let multiget = asked.command == WorkloadCommand::Multiget;
    match tail[split..].strip_prefix(b" k") {
        Some(key) => decoder.find_key(workload, asked, key)?,
        None if multiget => return Err(unspoken("the key of the value", input)),
        None => decoder.position = 1,
    }
    Ok(Part::Value { head_bytes, value_bytes, is_last: !multiget })
}

/// Whether no value follows.
fn ends_values(line: &[u8], command: WorkloadCommand) -> bool {
    match command {
        WorkloadCommand::Get => line == b"EN",
        WorkloadCommand::Incr => line == b"NF",
        WorkloadCommand::Multiget => line == b"MN",
        _ => false,
    }
}

/// One line that says it all.
fn line(asked: &Asked<'_>, input: &[u8]) -> Result<Part, Trouble> {
    const WANTED: &str = "HD, NF or NS";
    let Some(end) = line_bytes(input, WANTED)? else { return Ok(Part::Incomplete) };
    let outcome = match (asked.command, &input[..end]) {
        (_, b"HD") => ReplyOutcome::Hit(1),
        (WorkloadCommand::Delete, b"NF") | (WorkloadCommand::Create, b"NS") => ReplyOutcome::Miss,
        (_, line) if is_error_line(line) => refused(line),
        _ => return Err(unspoken(WANTED, input)),
    };
    Ok(Part::Last(end + 2, outcome))
}
