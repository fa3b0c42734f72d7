//! Joins the deliveries of XREADGROUP, XCLAIM and XAUTOCLAIM into one reply.
//!
//! A shard hands over only a few stream entries at a time, so that no request takes long.

use crate::requester::{MALFORMED, Reply, Requester, Step, Words};
use ringlane_types::call::KeyCommand;
use ringlane_types::data::{DataItem, DataWriter, EncodedResp};
use ringlane_types::program::EventOverride;
use ringlane_types::request::ReplyLimit;

/// A delivery with at least this many entries or bytes may have ended at the shard's limit.
pub(crate) const DELIVERY_ENTRIES: usize = 64;
const DELIVERY_BYTES: usize = 48 << 10;

/// Requests a delivery. `write` appends the arguments after the time.
pub(crate) fn deliver(
    requester: &mut Requester,
    (key, function): (&[u8], KeyCommand),
    write: impl FnOnce(&mut Words<'_>),
) -> Step<Vec<u8>> {
    // Once entries are delivered, the command cannot restart with more capacity.
    let limit = if requester.has_changed { ReplyLimit::FULL } else { requester.reply_limit() };
    let millis = requester.context.now.as_millis() as usize;
    let write = |words: &mut Words<'_>| write(words.number(millis));
    requester.call_within(key, function, limit, EventOverride::AsUsual, write).and_then(Reply::data)
}

/// The elements of several lists, in order.
#[derive(Debug, Default)]
pub(crate) struct JoinedList {
    pub(crate) count: usize,
    pub(crate) bytes: Vec<u8>,
}

/// What one list has added to a [`JoinedList`].
pub(crate) struct Joined<'r> {
    /// Whether the shard may have had more entries than it could hand over.
    pub(crate) is_full: bool,
    /// The first string of the last element, which is its id.
    pub(crate) last_id: Option<&'r [u8]>,
}

impl JoinedList {
    /// Takes the list at the start of `reply`, and appends its elements.
    pub(crate) fn join<'r>(&mut self, reply: &mut EncodedResp<'r>) -> Step<Joined<'r>> {
        let Some(DataItem::List(count)) = reply.next() else { return Err(MALFORMED) };
        let (all, mut last_id) = (reply.0, None);
        for _ in 0..count {
            let (mut left, mut id) = (1, None);
            while left > 0 {
                left -= 1;
                match reply.next().ok_or(MALFORMED)? {
                    DataItem::List(nested) => left += nested,
                    DataItem::Bytes(string) => id = id.or(Some(string)),
                    _ => {}
                }
            }
            last_id = id;
        }
        let bytes = all.len() - reply.0.len();
        self.bytes.extend_from_slice(&all[..bytes]);
        self.count += count;
        Ok(Joined { is_full: count >= DELIVERY_ENTRIES || bytes >= DELIVERY_BYTES, last_id })
    }

    pub(crate) fn write(&self, reply: &mut DataWriter<'_>) {
        reply.list(self.count);
        reply.0.extend_from_slice(&self.bytes);
    }
}
