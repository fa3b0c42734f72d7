//! Encodes and decodes the response of the core that owns a key.

use super::CodecError;
use super::fields::{bit8, optional};
use super::reply;
use crate::backing_errors::{BackingError, BackingResponse};
use crate::data::EncodedResp;
use crate::request::{Hit, Marks, Number, Response, Value};
use crate::wire::{Reader, SliceWriter, Writer, key_length_byte, long_key_length_bytes};

const HIT_HEAD_BYTES: usize = 16;
const NUMBER_HEAD_BYTES: usize = 19;

/// Bits of a hit's marks and a number's.
mod mark {
    use crate::request::Marks;

    pub(super) const BINARY_KEY: u8 = Marks::BINARY_KEY.to_bits();
    /// The value is left out, and its length is in its place.
    pub(super) const LACKS_VALUE: u8 = 1 << 6;
    const _: () = assert!(Marks::ALL.to_bits() == !LACKS_VALUE, "every bit of a hit is known");
    pub(super) const CREATED: u8 = 1 << 5;
    pub(super) const NUMBER_KNOWN: u8 = BINARY_KEY | CREATED;
}

/// Length of `response` as a message, in bytes. It grows with the value of a hit: a caller that
/// does not want to copy a long value must check it first.
#[inline(always)]
pub fn encoded_response_bytes(response: &Response<'_>) -> usize {
    match response {
        Response::Hit(hit) => {
            HIT_HEAD_BYTES
                + optional(hit.flags != 0, 4)
                + optional(!hit.deadline.is_never(), 8)
                + optional(hit.deadline_before != hit.deadline, 8)
                + optional(hit.idle_seconds != 0, 4)
                + long_key_length_bytes(hit.key.len())
                + hit.key.len()
                + if hit.lacks_value() { 4 } else { hit.value_bytes as usize }
        }
        Response::Number(number) => {
            NUMBER_HEAD_BYTES
                + optional(!number.deadline.is_never(), 8)
                + optional(number.deadline_before != number.deadline, 8)
                + long_key_length_bytes(number.key.len())
                + number.key.len()
        }
        Response::Stored { .. } => 13,
        Response::QuorumNotReached { .. } => 3,
        Response::ReplyTooLarge { request, .. } => 5 + request.len(),
        Response::Data(data) => 1 + data.0.len(),
        Response::Backing(backing) => 10 + backing.detail.len(),
        _ => 1,
    }
}

/// Writes `response` into `out`, whose length must be [`encoded_response_bytes`] of it. A chained
/// value is written in one piece, and a hit's item position is omitted: it is meaningless to
/// another core.
///
/// # Panics
/// If `out` has another length, or a key is too long.
#[inline]
pub fn encode_response(response: &Response<'_>, out: &mut [u8]) {
    let mut writer = SliceWriter::new(out);
    match response {
        // These take the writer by value: a borrowed writer could not stay in registers.
        Response::Hit(hit) => return write_hit(hit, writer),
        Response::Number(number) => return write_number(number, writer),
        Response::Stored { cas, value_bytes } => {
            writer.put(&[reply::STORED]);
            writer.put_u32(*value_bytes);
            writer.put_u64(*cas);
        }
        Response::Miss => writer.put(&[reply::MISS]),
        Response::NotStored => writer.put(&[reply::NOT_STORED]),
        Response::Exists => writer.put(&[reply::EXISTS]),
        Response::NotFound => writer.put(&[reply::NOT_FOUND]),
        Response::Deleted => writer.put(&[reply::DELETED]),
        Response::NonNumeric => writer.put(&[reply::NON_NUMERIC]),
        Response::WrongType => writer.put(&[reply::WRONG_TYPE]),
        Response::TooLarge => writer.put(&[reply::TOO_LARGE]),
        Response::OutOfMemory => writer.put(&[reply::OUT_OF_MEMORY]),
        Response::NotCreated => writer.put(&[reply::NOT_CREATED]),
        Response::QuorumNotReached { needed, reached, is_unapplied } => {
            let tag = match is_unapplied {
                true => reply::QUORUM_NOT_REACHED_UNAPPLIED,
                false => reply::QUORUM_NOT_REACHED,
            };
            writer.put(&[tag, *needed, *reached]);
        }
        Response::Uncertain => writer.put(&[reply::UNCERTAIN]),
        Response::ReplyTooLarge { value_bytes, request } => {
            writer.put(&[reply::REPLY_TOO_LARGE]);
            writer.put_u32(*value_bytes);
            writer.put(request);
        }
        Response::Forbidden | Response::Loading => {
            unreachable!("the core of the connection says so itself")
        }
        Response::Busy => writer.put(&[reply::BUSY]),
        Response::Unlogged => writer.put(&[reply::UNLOGGED]),
        Response::Backing(backing) => return write_backing(backing, writer),
        Response::Data(data) => {
            writer.put(&[reply::DATA]);
            writer.put(data.0);
        }
    }
    writer.finish();
}

/// Returns the value's length if `message` reports that the value exceeds the reply limit. The
/// check is cheap.
#[inline]
pub fn reply_too_large(message: &[u8]) -> Option<u32> {
    let (tag, rest) = message.split_first()?;
    if tag & reply::KIND != reply::REPLY_TOO_LARGE {
        return None;
    }
    rest.first_chunk().map(|bytes| u32::from_le_bytes(*bytes))
}

#[inline]
fn write_hit(hit: &Hit<'_>, mut writer: SliceWriter<'_>) {
    let mut head = [0; HIT_HEAD_BYTES];
    head[0] = reply::HIT
        | bit8(hit.flags != 0, reply::FLAGS)
        | bit8(!hit.deadline.is_never(), reply::DEADLINE)
        | bit8(hit.deadline_before != hit.deadline, reply::DEADLINE_BEFORE)
        | bit8(hit.idle_seconds != 0, reply::IDLE);
    head[1] = hit.marks.to_bits() | bit8(hit.lacks_value(), mark::LACKS_VALUE);
    head[2] = key_length_byte(hit.key.len());
    head[3] = hit.class;
    head[4..8].copy_from_slice(&hit.item_bytes.to_le_bytes());
    head[8..].copy_from_slice(&hit.cas.to_le_bytes());
    writer.put(&head);
    writer.put_long_key_length(hit.key.len());
    writer.optional_u32((hit.flags != 0).then_some(hit.flags));
    writer.deadlines(hit.deadline, hit.deadline_before);
    writer.optional_u32((hit.idle_seconds != 0).then_some(hit.idle_seconds));
    writer.put(hit.key);
    match &hit.value {
        _ if hit.lacks_value() => writer.put_u32(hit.value_bytes),
        Value::Whole(value) => writer.put(value),
        chained => return write_parts(chained, writer),
    }
    writer.finish();
}

#[cold]
fn write_parts(value: &Value<'_>, mut writer: SliceWriter<'_>) {
    value.parts().for_each(|part| writer.put(part));
    writer.finish();
}

#[cold]
fn write_backing(backing: &BackingResponse<'_>, mut writer: SliceWriter<'_>) {
    writer.put(&[reply::BACKING, backing.error as u8]);
    writer.put_u64(backing.version);
    writer.put(backing.detail);
    writer.finish();
}

fn write_number(number: &Number<'_>, mut writer: SliceWriter<'_>) {
    writer.put(&[
        reply::NUMBER
            | bit8(!number.deadline.is_never(), reply::DEADLINE)
            | bit8(number.deadline_before != number.deadline, reply::DEADLINE_BEFORE),
        bit8(number.created, mark::CREATED) | bit8(number.binary_key, mark::BINARY_KEY),
        key_length_byte(number.key.len()),
    ]);
    writer.put_u64(number.value);
    writer.put_u64(number.cas);
    writer.put_long_key_length(number.key.len());
    writer.deadlines(number.deadline, number.deadline_before);
    writer.put(number.key);
    writer.finish();
}

/// Decodes the response that [`encode_response`] wrote; `message` is exactly that message.
#[inline]
pub fn decode_response(message: &[u8]) -> Result<Response<'_>, CodecError> {
    let mut reader = Reader::new(message);
    let [tag] = reader.array()?;
    let kind = tag & reply::KIND;
    if kind == reply::HIT {
        return Ok(Response::Hit(read_hit(tag, reader)?));
    }
    if kind == reply::NUMBER {
        return Ok(Response::Number(read_number(tag, reader)?));
    }
    let response = match tag {
        reply::STORED => Response::Stored { value_bytes: reader.u32()?, cas: reader.u64()? },
        reply::MISS => Response::Miss,
        reply::NOT_STORED => Response::NotStored,
        reply::EXISTS => Response::Exists,
        reply::NOT_FOUND => Response::NotFound,
        reply::DELETED => Response::Deleted,
        reply::NON_NUMERIC => Response::NonNumeric,
        reply::WRONG_TYPE => Response::WrongType,
        reply::TOO_LARGE => Response::TooLarge,
        reply::OUT_OF_MEMORY => Response::OutOfMemory,
        reply::NOT_CREATED => Response::NotCreated,
        reply::QUORUM_NOT_REACHED | reply::QUORUM_NOT_REACHED_UNAPPLIED => {
            let [needed, reached] = reader.array()?;
            let is_unapplied = tag == reply::QUORUM_NOT_REACHED_UNAPPLIED;
            Response::QuorumNotReached { needed, reached, is_unapplied }
        }
        reply::UNCERTAIN => Response::Uncertain,
        reply::REPLY_TOO_LARGE => {
            let value_bytes = reader.u32()?;
            Response::ReplyTooLarge { value_bytes, request: reader.rest() }
        }
        reply::BUSY => Response::Busy,
        reply::UNLOGGED => Response::Unlogged,
        reply::BACKING => {
            let error = BackingError::from_code(reader.u8()?).ok_or(CodecError::Unknown)?;
            Response::Backing(BackingResponse {
                error,
                version: reader.u64()?,
                detail: reader.rest(),
            })
        }
        reply::DATA => Response::Data(EncodedResp(reader.rest())),
        _ => return Err(CodecError::Unknown),
    };
    reader.end()?;
    Ok(response)
}

#[inline(always)]
fn read_hit<'b>(tag: u8, mut reader: Reader<'b>) -> Result<Hit<'b>, CodecError> {
    let [marks, key_length, class] = reader.array()?;
    let item_bytes = reader.u32()?;
    let cas = reader.u64()?;
    let key_bytes = reader.key_length(key_length)?;
    let flags = reader.optional_u32(tag & reply::FLAGS != 0)?.unwrap_or(0);
    let (deadline, deadline_before) = reader.deadlines(tag)?;
    let idle_seconds = reader.optional_u32(tag & reply::IDLE != 0)?.unwrap_or(0);
    let key = reader.take(key_bytes)?;
    let lacks_value = marks & mark::LACKS_VALUE != 0;
    let omitted_bytes = reader.optional_u32(lacks_value)?;
    let value = reader.rest();
    if lacks_value && (omitted_bytes == Some(0) || !value.is_empty()) {
        return Err(CodecError::Trailing);
    }
    Ok(Hit {
        item: None,
        key,
        value: Value::Whole(value),
        value_bytes: omitted_bytes.unwrap_or(value.len() as u32),
        flags,
        cas,
        deadline,
        deadline_before,
        idle_seconds,
        marks: Marks::from_bits(marks),
        class,
        item_bytes,
    })
}

fn read_number<'b>(tag: u8, mut reader: Reader<'b>) -> Result<Number<'b>, CodecError> {
    let [marks, key_length] = reader.array()?;
    let value = reader.u64()?;
    let cas = reader.u64()?;
    let key_bytes = reader.key_length(key_length)?;
    let (deadline, deadline_before) = reader.deadlines(tag)?;
    if marks & !mark::NUMBER_KNOWN != 0 || tag & (reply::FLAGS | reply::IDLE) != 0 {
        return Err(CodecError::Unknown);
    }
    let key = reader.take(key_bytes)?;
    reader.end()?;
    Ok(Number {
        value,
        key,
        cas,
        deadline,
        deadline_before,
        created: marks & mark::CREATED != 0,
        binary_key: marks & mark::BINARY_KEY != 0,
    })
}

/// Appends the encoding of `response` to `out`, and returns its length.
#[inline]
pub fn append_response(response: &Response<'_>, out: &mut Vec<u8>) -> usize {
    let (start, bytes) = (out.len(), encoded_response_bytes(response));
    out.resize(start + bytes, 0);
    encode_response(response, &mut out[start..]);
    bytes
}
