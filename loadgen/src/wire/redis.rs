//! Client side of the Redis protocol, RESP2 and RESP3.

use super::{
    Asked, Decoded, ReplyDecoder, ReplyOutcome, ReplyStage, Trouble, WireRequest, line_bytes,
    read_decimal, shrunk, unspoken, write_decimal,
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

/// Decodes a reply. `null` is the protocol version's encoding of nil. See [`ReplyDecoder::next`].
#[inline]
pub(crate) fn decode(
    decoder: &mut ReplyDecoder,
    workload: &Workload,
    asked: &Asked<'_>,
    input: &[u8],
    null: &[u8],
) -> Result<Decoded, Trouble> {
    match asked.command {
        WorkloadCommand::Get | WorkloadCommand::Multiget => {
            values(decoder, workload, asked, input, null)
        }
        WorkloadCommand::Transaction => transaction(decoder, asked.keys.len(), input),
        _ => line(decoder, workload, asked, input),
    }
}

/// A value or nothing for each key, behind their number if there are several.
#[inline]
fn values(
    decoder: &mut ReplyDecoder,
    workload: &Workload,
    asked: &Asked<'_>,
    input: &[u8],
    null: &[u8],
) -> Result<Decoded, Trouble> {
    const WANTED: &str = "a string or null for each key";
    let many = asked.command == WorkloadCommand::Multiget;
    let mut at = 0;
    loop {
        let rest = &input[at..];
        match decoder.stage {
            ReplyStage::Line if decoder.position == asked.keys.len() => {
                decoder.more = false;
                return Ok(decoder.finish(at));
            }
            ReplyStage::Line => {
                let Some(end) = line_bytes(rest, WANTED)? else {
                    return Ok(Decoded::More { consumed: at });
                };
                let begins = many && !decoder.more;
                match (&rest[..end], begins) {
                    ([b'-', words @ ..], _) if decoder.position == 0 => {
                        return Ok(refused(decoder, words, at + end + 2));
                    }
                    ([b'*', count @ ..], true)
                        if read_decimal(count) == Some(asked.keys.len() as u64) =>
                    {
                        decoder.more = true;
                        at += end + 2;
                    }
                    (line, false) if line == null => {
                        decoder.position += 1;
                        at += end + 2;
                    }
                    ([b'$', digits @ ..], false) => {
                        let Some(value_bytes) = read_decimal(digits) else {
                            return Err(unspoken(WANTED, rest));
                        };
                        let wanted = asked.keys[decoder.position];
                        let behind = &rest[end + 2..];
                        let value_bytes = value_bytes as usize;
                        match decoder.begin_value(workload, &wanted, value_bytes, behind)? {
                            Some(taken) => {
                                decoder.position += 1;
                                at += end + 2 + taken;
                            }
                            None => return Ok(Decoded::More { consumed: at }),
                        }
                    }
                    _ => return Err(unspoken(WANTED, rest)),
                }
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

fn refused(decoder: &mut ReplyDecoder, words: &[u8], consumed: usize) -> Decoded {
    decoder.more = false;
    let words = String::from_utf8_lossy(words).into_owned();
    decoder.done(consumed, ReplyOutcome::Refused(words))
}

/// Decodes the reply lines of MULTI, `count` SETs and EXEC, followed by one result per SET. Any
/// line may be an error; an error from EXEC is the last line.
fn transaction(decoder: &mut ReplyDecoder, count: usize, input: &[u8]) -> Result<Decoded, Trouble> {
    const WANTED: &str = "+OK, +QUEUED for each set, and an array of +OK";
    let (exec, mut at) = (count + 1, 0);
    while let Some(end) = line_bytes(&input[at..], WANTED)? {
        let (line, place) = (&input[at..at + end], decoder.position);
        let is_right = match line {
            [b'-', words @ ..] => {
                decoder.refusal.get_or_insert_with(|| String::from_utf8_lossy(words).into_owned());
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
        (at, decoder.position) = (at + end + 2, place + 1);
        if place == exec + count || (place == exec && line[0] == b'-') {
            let refusal = decoder.refusal.take();
            return Ok(
                decoder.done(at, refusal.map_or(ReplyOutcome::Hit(1), ReplyOutcome::Refused))
            );
        }
    }
    Ok(Decoded::More { consumed: at })
}

/// One line that says it all.
fn line(
    decoder: &mut ReplyDecoder,
    workload: &Workload,
    asked: &Asked<'_>,
    input: &[u8],
) -> Result<Decoded, Trouble> {
    use WorkloadCommand::{Create, Delete, Exists, Expire, Incr, Multiset, Set};
    let expected = if matches!(asked.command, Set | Multiset) { "+OK" } else { "a number" };
    let Some(end) = line_bytes(input, expected)? else {
        return Ok(Decoded::More { consumed: 0 });
    };
    let outcome = match (asked.command, &input[..end]) {
        (Set | Multiset, b"+OK") => ReplyOutcome::Hit(1),
        (Delete | Create | Exists | Expire, b":1") => ReplyOutcome::Hit(1),
        (Delete | Create | Exists | Expire, b":0") => ReplyOutcome::Miss,
        (Incr, [b':', digits @ ..]) => match read_decimal(digits) {
            Some(value) if workload.counted(&asked.keys[0], value) => ReplyOutcome::Hit(1),
            Some(value) => return Err(shrunk(workload, &asked.keys[0], value)),
            None => return Err(unspoken(expected, input)),
        },
        (_, [b'-', words @ ..]) => return Ok(refused(decoder, words, end + 2)),
        _ => return Err(unspoken(expected, input)),
    };
    Ok(decoder.done(end + 2, outcome))
}
