//! Deltas: command replication for large collections. A replica that holds the previous version of
//! a collection is sent the commands of a write instead of the whole value.
//!
//! A delta travels as the value of a [record](Form::Amended), whose version, expiry time and marks
//! (flag bits) are those after the write.
//!
//! ```text
//! delta  base u64 | is fresh u8 | command u16 | length u32 | arguments | command u16 | ...
//! ```

use crate::records::Records;
use ringlane_cluster_types::record::{Content, Form, Live, Record};
use ringlane_cluster_types::version::Version;
use ringlane_types::call::{Arguments, Call, KeyCommand};
use ringlane_types::request::{Operation, Response, Value};
use ringlane_types::wire::{Reader, Writer};
use ringlane_types::{ValueType, codec};

/// Bytes before the calls.
const HEAD_BYTES: usize = 9;
/// Bytes of a call before its arguments.
const CALL_BYTES: usize = 6;

/// The commands of one write.
#[derive(Clone, Copy, Debug)]
pub struct SentDelta<'b> {
    /// The version that the key had before.
    pub base: Version,
    /// The commands start from an empty key, so they can be replayed whatever a replica holds.
    pub is_fresh: bool,
    calls: &'b [u8],
}

impl<'b> SentDelta<'b> {
    /// Returns the delta in `record`, if the record holds one.
    pub fn of(record: &Record<'b>) -> Option<Self> {
        let Content::Live(Live { form: Form::Amended, value: Value::Whole(bytes), .. }) =
            record.content
        else {
            return None;
        };
        let mut reader = Reader::new(bytes);
        let base = Version(reader.u64().ok()?);
        let is_fresh = reader.u8().ok()? == 1;
        Some(Self { base, is_fresh, calls: reader.rest() })
    }

    /// Whether the delta can be applied to the record `held`.
    pub fn fits(&self, held: Option<&Record<'_>>) -> bool {
        self.is_fresh || held.is_some_and(|held| held.version == self.base && held.is_collection())
    }

    /// Iterates over the calls, stopping at the first malformed one.
    pub fn calls(&self) -> impl Iterator<Item = Call<'b>> + use<'b> {
        let mut reader = Reader::new(self.calls);
        std::iter::from_fn(move || {
            let function = KeyCommand::from_code(reader.u16().ok()?)?;
            Some(Call::new(function, Arguments(reader.long().ok()?)))
        })
    }

    /// Builds in `part` a delta of the calls in `record` from byte offset `from`, until they reach
    /// `bytes` bytes. Also returns the offset of the remaining calls, if any. Every part but the
    /// first has the record's own version as its base. A record that is not a delta is returned
    /// whole.
    pub(crate) fn part_of<'p>(
        record: &Record<'p>,
        from: usize,
        bytes: usize,
        part: &'p mut Vec<u8>,
    ) -> (Record<'p>, Option<usize>) {
        let (Some(whole), Content::Live(live)) = (SentDelta::of(record), record.content) else {
            return (*record, None);
        };
        let mut end = from;
        for call in (SentDelta { calls: &whole.calls[from..], ..whole }).calls() {
            end += CALL_BYTES + call.arguments.0.len();
            if end - from >= bytes {
                break;
            }
        }
        let next = Some(end).filter(|end| (from + 1..whole.calls.len()).contains(end));
        if from == 0 && next.is_none() {
            return (*record, None);
        }
        part.put_u64(if from == 0 { whole.base.0 } else { record.version.0 });
        part.put_u8((from == 0 && whole.is_fresh).into());
        part.put(&whole.calls[from..end]);
        let content = Content::Live(Live { value: Value::Whole(part), ..live });
        (Record { content, ..*record }, next)
    }

    /// Appends a call to a delta under construction.
    pub fn add_call(call: &Call<'_>, delta: &mut Vec<u8>) {
        delta.put_u16(call.function as u16);
        delta.put_long(call.arguments.0);
    }
}

/// A delta under construction while the requests of its write execute.
#[derive(Debug)]
pub(crate) struct Draft {
    bytes: Vec<u8>,
    /// The write cannot be replayed, so replicas must copy the collection.
    is_spoilt: bool,
}

impl Draft {
    /// Creates an empty delta on version `base`.
    pub(crate) fn new(base: Version) -> Self {
        let mut bytes = Vec::with_capacity(128);
        bytes.put_u64(base.0);
        bytes.put_u8(0);
        Self { bytes, is_spoilt: false }
    }

    /// Adds an operation that `store` has just executed, with its encoded response.
    /// `had_collection` is whether the key held a collection before.
    pub(crate) fn add(
        &mut self,
        operation: &Operation<'_>,
        response: &[u8],
        had_collection: bool,
        store: &mut impl Records,
    ) {
        // Other operations remove or replace a collection, or leave its elements unchanged.
        let Operation::Call(call) = operation else { return };
        let response = codec::decode_response(response);
        if call.function.value_type() == ValueType::String {
            self.is_spoilt |= call.function >= KeyCommand::CopyOut
                && !matches!(response, Ok(Response::WrongType));
        } else if let Ok(Response::Data(_)) = response {
            if !had_collection || store.has_started_over() {
                self.bytes.truncate(HEAD_BYTES);
                self.bytes[HEAD_BYTES - 1] = 1;
                self.is_spoilt = false;
            }
            self.is_spoilt = self.is_spoilt || !store.add_effect(call, &mut self.bytes);
        }
    }

    /// Falls back to a full copy of the collection if the delta exceeds `bytes_max`, or
    /// `fresh_bytes_max` if it starts from an empty key.
    pub(crate) fn limit(&mut self, bytes_max: usize, fresh_bytes_max: usize) {
        let is_fresh = self.bytes[HEAD_BYTES - 1] == 1;
        if self.bytes.len() > if is_fresh { fresh_bytes_max } else { bytes_max } {
            self.bytes = self.bytes[..HEAD_BYTES].to_vec();
            self.is_spoilt = true;
        }
    }

    /// The encoded length.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes.len()
    }

    /// Returns the record to send to replicas in place of `written`, the result of the write.
    pub(crate) fn in_place_of<'r>(&'r self, written: Record<'r>) -> Record<'r> {
        match written.content {
            Content::Live(live) if live.form == Form::Large && !self.is_spoilt => {
                let live = Live { form: Form::Amended, value: Value::Whole(&self.bytes), ..live };
                Record { content: Content::Live(live), ..written }
            }
            _ => written,
        }
    }
}
