//! The binary encoding of single-key requests and their responses, for transfer between cores and
//! between nodes.
//!
//! A message has no length field: its carrier (a slot in a queue between cores, or a frame between
//! nodes) already knows the length, so a value is the remainder after the fixed part and the key.
//! The length is computed first and the caller passes a slice of exactly that length, so a message
//! is written once, directly into its slot.
//!
//! ```text
//! request    tag u8 | key length u8 | hash u64 | options u16 | optional fields | key | value
//! plain get  tag u8 | key length u8 | hash u64 | key
//! limited    tag u8 | key length u8 | hash u64 | reply limit u32 | key
//! hit        tag u8 | marks u8 | key length u8 | class u8 | item bytes u32 | cas u64
//!            | optional fields | key | value, or the length u32 of an omitted value
//! number     tag u8 | marks u8 | key length u8 | value u64 | cas u64 | optional fields | key
//! stored     tag u8 | value bytes u32 | cas u64
//! over       tag u8 | value bytes u32 | the request
//! call       tag u8 | key length u8 | hash u64 | command u16 | reply limit u32 | key | arguments
//! data       tag u8 | the reply
//! backing    tag u8 | error u8 | version u64 | detail
//! others     tag u8
//! ```
//!
//! A key of more than 250 bytes has the length 255, and its true length follows as a u16 after the
//! hash (in a response, after the CAS token). The hash includes the key's database.
//!
//! Numbers are little-endian. Fields that most requests leave at their default (client flags,
//! deadlines, compare tokens) are omitted: a bit marks each field that is present. Decoders accept
//! any bytes and return [`CodecError`] instead of guessing, because the same messages travel
//! between nodes.
//!
//! Rejected alternative: a general-purpose serializer, which would copy every field of every plain
//! get.

mod fields;
mod reply;
mod request;
mod response;

#[cfg(test)]
mod tests;

pub use crate::wire::CodecError;
pub use request::{
    LIMITED_GET_HEAD_BYTES, PLAIN_GET_HEAD_BYTES, decode_hash, decode_key, decode_plain_get,
    decode_request, encode_request, encoded_request, encoded_request_bytes,
};
pub use response::{
    append_response, decode_response, encode_response, encoded_response_bytes, reply_too_large,
};
