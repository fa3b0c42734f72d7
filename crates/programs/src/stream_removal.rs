//! What the commands that remove stream entries with regard to consumer groups share: the requests
//! to one stream, and the list of its groups.

use crate::deliveries::deliver;
use crate::requester::{MALFORMED, Reply, Requester, Step, Words};
use ringlane_types::call::KeyCommand;
use ringlane_types::data::{DataItem, EncodedResp};
use ringlane_types::key_event::KeyEvent;
use ringlane_types::program::EventOverride;
use ringlane_types::request::ReplyLimit;
use ringlane_types::values::stream_id::StreamId;

mod by_id;
mod trimming;

pub(crate) use by_id::Deletion;
pub(crate) use trimming::Trimming;

/// The stream from which a command removes entries.
#[derive(Debug)]
struct Stream {
    key: Vec<u8>,
    /// The keyspace event of the command, until a removal has reported it.
    event: Option<KeyEvent>,
    /// The groups for which any entry was pending when they were listed.
    busy_groups: Vec<Vec<u8>>,
    /// The greatest id that every group has read.
    read_by_all: StreamId,
}

impl Stream {
    fn new(key: &[u8], event: KeyEvent) -> Self {
        let (key, event) = (key.to_vec(), Some(event));
        Self { key, event, busy_groups: Vec::new(), read_by_all: StreamId::MAX }
    }

    /// Lists the groups of the stream, which must exist.
    fn list_groups(&mut self, requester: &mut Requester) -> Step {
        // An older node ignores the argument, and describes every group in full.
        let write = |words: &mut Words<'_>| _ = words.push("REFERENCES");
        let groups = deliver(requester, (&self.key, KeyCommand::XInfoGroups), write)?;
        let mut items = EncodedResp(&groups).filter(|it| !matches!(it, DataItem::Map(_))).skip(1);
        let mut name = &b""[..];
        while let Some((field, value)) = items.next().zip(items.next()) {
            match (field, value) {
                (DataItem::Bytes(b"name"), DataItem::Bytes(bytes)) => name = bytes,
                (DataItem::Bytes(b"pending"), DataItem::Integer(1..)) => {
                    self.busy_groups.push(name.to_vec());
                }
                (DataItem::Bytes(b"last-delivered-id"), DataItem::Bytes(id)) => {
                    let id = StreamId::parse(id, 0).ok_or(MALFORMED)?;
                    self.read_by_all = self.read_by_all.min(id);
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// Acknowledges entries for a group. Returns how many were pending.
    fn acknowledge(
        &self,
        requester: &mut Requester,
        group: &[u8],
        ids: &[StreamId],
    ) -> Step<usize> {
        let millis = requester.context.now.as_millis() as usize;
        let write = |words: &mut Words<'_>| push_ids(words.number(millis).push(group), ids);
        change(requester, (&self.key, KeyCommand::XAck), EventOverride::Not, write)
    }

    /// Removes entries with XDEL or XTRIM. Returns their number.
    fn remove(
        &mut self,
        requester: &mut Requester,
        function: KeyCommand,
        write: impl FnOnce(&mut Words<'_>),
    ) -> Step<usize> {
        let event = self.event.map_or(EventOverride::Not, EventOverride::As);
        let count = change(requester, (&self.key, function), event, write)?;
        self.event.take_if(|_| count > 0);
        Ok(count)
    }
}

/// Requests a write whose reply counts its changes.
fn change(
    requester: &mut Requester,
    (key, function): (&[u8], KeyCommand),
    event: EventOverride,
    write: impl FnOnce(&mut Words<'_>),
) -> Step<usize> {
    let reply = requester.call_within(key, function, ReplyLimit::FULL, event, write);
    let count = reply.and_then(Reply::count)?;
    requester.has_changed |= count > 0;
    requester.completes_change = requester.has_changed;
    Ok(count)
}

fn push_ids(words: &mut Words<'_>, ids: &[StreamId]) {
    ids.iter().for_each(|id| _ = words.push(id.to_string()));
}

/// The ids in a reply of XRANGE or XPENDING: the first string of each element.
fn ids_in(reply: &[u8]) -> Step<Vec<StreamId>> {
    let (mut ids, mut items) = (Vec::new(), EncodedResp(reply).skip(1));
    while let Some(element) = items.next() {
        let (DataItem::List(length @ 1..), Some(DataItem::Bytes(id))) = (element, items.next())
        else {
            return Err(MALFORMED);
        };
        ids.push(StreamId::parse(id, 0).ok_or(MALFORMED)?);
        let mut left = length - 1;
        while left > 0 {
            left -= 1;
            if let DataItem::List(nested) = items.next().ok_or(MALFORMED)? {
                left += nested;
            }
        }
    }
    Ok(ids)
}
