//! Client side of memcached's classic text commands.

use super::{
    Asked, Decoded, ReplyDecoder, ReplyOutcome, ReplyStage, Trouble, WireRequest, is_error_line,
    line_bytes, read_decimal, shrunk, unspoken, write_decimal,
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

/// Decodes a reply. See [`ReplyDecoder::next`].
#[inline]
pub(crate) fn decode(
    decoder: &mut ReplyDecoder,
    workload: &Workload,
    asked: &Asked<'_>,
    input: &[u8],
) -> Result<Decoded, Trouble> {
    match asked.command {
        WorkloadCommand::Get | WorkloadCommand::Multiget => values(decoder, workload, asked, input),
        _ => line(decoder, workload, asked, input),
    }
}

/// `VALUE <key> <flags> <bytes>`, the data, and so on until `END`.
#[inline]
fn values(
    decoder: &mut ReplyDecoder,
    workload: &Workload,
    asked: &Asked<'_>,
    input: &[u8],
) -> Result<Decoded, Trouble> {
    const WANTED: &str = "VALUE or END";
    let mut at = 0;
    loop {
        let rest = &input[at..];
        match decoder.stage {
            ReplyStage::Line if rest.starts_with(b"VALUE ") => {
                // The key has a known length, so the line's end is looked for behind it.
                let key_end = 6 + workload.keys.key_bytes();
                let Some(tail) = rest.get(key_end..) else {
                    return match memchr::memchr(b'\n', rest) {
                        Some(_) => Err(unspoken("a key of the requested length", rest)),
                        None => Ok(Decoded::More { consumed: at }),
                    };
                };
                let Some(tail_bytes) = line_bytes(tail, WANTED)? else {
                    return Ok(Decoded::More { consumed: at });
                };
                let Some(value_bytes) = value_length(&tail[..tail_bytes]) else {
                    return Err(unspoken("VALUE <key> <flags> <bytes>", rest));
                };
                let position = decoder.position;
                let wanted = decoder.find_key(workload, asked, &rest[6..key_end])?;
                let header = key_end + tail_bytes + 2;
                match decoder.begin_value(workload, &wanted, value_bytes, &rest[header..])? {
                    Some(taken) => at += header + taken,
                    None => {
                        decoder.position = position;
                        return Ok(Decoded::More { consumed: at });
                    }
                }
            }
            ReplyStage::Line if rest.starts_with(b"END\r\n") => return Ok(decoder.finish(at + 5)),
            ReplyStage::Line => {
                let Some(end) = line_bytes(rest, WANTED)? else {
                    return Ok(Decoded::More { consumed: at });
                };
                if !is_error_line(&rest[..end]) {
                    return Err(unspoken(WANTED, rest));
                }
                let words = String::from_utf8_lossy(&rest[..end]).into_owned();
                return Ok(decoder.done(at + end + 2, ReplyOutcome::Refused(words)));
            }
            ReplyStage::Value => {
                let Some(taken) = decoder.proceed_value(workload, asked, rest)? else {
                    return Ok(Decoded::More { consumed: at });
                };
                at += taken;
            }
            ReplyStage::AfterValue => {
                let Some(taken) = decoder.end_value_line(rest)? else {
                    return Ok(Decoded::More { consumed: at });
                };
                at += taken;
            }
        }
    }
}

/// The length in ` <flags> <bytes>` or ` <flags> <bytes> <cas>`.
#[inline]
fn value_length(tail: &[u8]) -> Option<usize> {
    // Flags are always stored as 0 here.
    let digits = tail.strip_prefix(b" 0 ")?;
    read_decimal(digits).map(|bytes| bytes as usize)
}

/// One line that says it all.
fn line(
    decoder: &mut ReplyDecoder,
    workload: &Workload,
    asked: &Asked<'_>,
    input: &[u8],
) -> Result<Decoded, Trouble> {
    let expected = match asked.command {
        WorkloadCommand::Set => "STORED",
        WorkloadCommand::Create => "STORED or NOT_STORED",
        WorkloadCommand::Delete => "DELETED or NOT_FOUND",
        _ => "a number or NOT_FOUND",
    };
    let Some(end) = line_bytes(input, expected)? else {
        return Ok(Decoded::More { consumed: 0 });
    };
    let line = &input[..end];
    let outcome = match (asked.command, line) {
        (WorkloadCommand::Set | WorkloadCommand::Create, b"STORED") => ReplyOutcome::Hit(1),
        (WorkloadCommand::Delete, b"DELETED") => ReplyOutcome::Hit(1),
        (WorkloadCommand::Create, b"NOT_STORED") => ReplyOutcome::Miss,
        (WorkloadCommand::Delete | WorkloadCommand::Incr, b"NOT_FOUND") => ReplyOutcome::Miss,
        (WorkloadCommand::Incr, [b'0'..=b'9', ..]) => match read_decimal(line) {
            Some(value) if workload.counted(&asked.keys[0], value) => ReplyOutcome::Hit(1),
            Some(value) => return Err(shrunk(workload, &asked.keys[0], value)),
            None => return Err(unspoken(expected, input)),
        },
        (_, line) if is_error_line(line) => {
            ReplyOutcome::Refused(String::from_utf8_lossy(line).into_owned())
        }
        _ => return Err(unspoken(expected, input)),
    };
    Ok(decoder.done(end + 2, outcome))
}
