//! Stores the RDB data with which a feed begins.

use std::cell::{Cell, RefCell};
use std::io::{self, Read};

use super::feed::{Feed, Framing};
use super::footprint::number;
use super::storing::Writers;
use super::volatile::{Expiring, VolatileNames};
use crate::client::{Port, read_bytes};
use crate::transfer::node::Node;
use crate::transfer::tally::Tally;
use crate::transfer::{
    Fate, Item, SourceArguments, Transfer, expansion_max, rdb, unreadable, wall_time,
};
use ringlane_rdb::{RdbFault, Record};
use ringlane_types::key::KEY_BYTES_MAX;

/// The properties of RDB data precede its keys, and fit into this size.
const HEAD_BYTES: usize = 1024;
/// The opcode and the name of a property. A name this short is never compressed.
const STREAM_DATABASE: &[u8] = b"\xfa\x0erepl-stream-db";

pub(super) struct Loaded {
    pub(super) tally: Tally,
    pub(super) volatile: VolatileNames,
    /// The database of the first commands. A replica passes on its primary's without a new SELECT.
    pub(super) selected: u64,
}

/// Reads from the feed, keeps it alive, and retains the first bytes.
struct Data<'f> {
    feed: &'f mut Feed,
    head: Vec<u8>,
    /// Time may have passed since the last read. Most reads are too short for a look at the clock.
    has_waited: &'f Cell<bool>,
}

impl Read for Data<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.has_waited.take() || !self.feed.has_input() {
            self.feed.keep_alive();
        }
        let count = self.feed.read(buffer)?;
        self.head.extend_from_slice(&buffer[..count.min(HEAD_BYTES - self.head.len())]);
        Ok(count)
    }
}

pub(super) fn load(
    feed: &mut Feed,
    port: Port<'_>,
    source: &SourceArguments,
    node: &mut Node<'_>,
) -> Result<Loaded, String> {
    let failed = |error| unreadable(port, &error);
    let faulty = |fault| format!("cannot use the data of {port}: {fault}");
    let (node_port, framing) = (node.port, feed.await_data().map_err(failed)?);
    let (mut transfer, volatile) = (source.begin(node, None), RefCell::new(VolatileNames::new()));
    let length = if let Framing::Length(length) = framing { length } else { u64::MAX };
    let has_waited = Cell::new(false);
    let mut data = Data { feed, head: Vec::new(), has_waited: &has_waited }.take(length);
    let inspect = |record: &Record| match record {
        Record::Key { key, deadline, value: Ok(value), .. } => {
            volatile.borrow_mut().add(key, Expiring::of(value, *deadline));
        }
        Record::Key { key, .. } => volatile.borrow_mut().add_missing(key),
        _ => {}
    };
    std::thread::scope(|scope| {
        let mut writers = Writers::start(scope, node_port);
        let store = |transfer: &mut Transfer<'_>, items: Vec<Item>| {
            let (now, mut unfit) = (wall_time(), Vec::new());
            let mut count = |item: &Item, fate| record(item, fate, transfer, &volatile);
            for item in items {
                let is_gone = item.deadline.is_past(now) || item.value.is_void();
                match is_gone || item.key.bytes.len() > KEY_BYTES_MAX {
                    true => unfit.push(Ok(item)),
                    false => writers.add(item, &mut count)?,
                }
            }
            if source.rate.is_some() {
                writers.send(&mut count)?;
            }
            has_waited.set(true);
            // This also reports the progress.
            transfer.deliver(unfit)
        };
        rdb::deliver(&mut data, expansion_max(length), &mut transfer, faulty, inspect, store)?;
        writers.finish(&mut |item: &Item, fate| record(item, fate, &mut transfer, &volatile))
    })?;
    let selected = stream_database(&data.get_ref().head);
    let is_whole = match framing {
        Framing::Length(_) => data.limit() == 0,
        Framing::Mark(mark) => {
            read_bytes(feed, mark.len() as u64).map_err(failed)? == mark.as_bytes()
        }
    };
    let selected = selected.filter(|_| is_whole).ok_or_else(|| faulty(RdbFault::Malformed))?;
    Ok(Loaded { tally: transfer.tally, volatile: volatile.into_inner(), selected })
}

fn record(item: &Item, fate: Fate, transfer: &mut Transfer<'_>, volatile: &RefCell<VolatileNames>) {
    if fate != Fate::Stored {
        volatile.borrow_mut().add_missing(&item.key.bytes);
    }
    transfer.tally.count_key(item.key.database.number().into(), &item.key.bytes, fate);
}

/// The property `repl-stream-db`, or 0 without it; `None` if it is malformed.
fn stream_database(head: &[u8]) -> Option<u64> {
    let Some(at) = memchr::memmem::find(head, STREAM_DATABASE) else { return Some(0) };
    match head[at + STREAM_DATABASE.len()..] {
        // -1 stands for none.
        [0xc0, a, ..] => a.cast_signed().max(0).try_into().ok(),
        [0xc1, a, b, ..] => i16::from_le_bytes([a, b]).try_into().ok(),
        [0xc2, a, b, c, d, ..] => i32::from_le_bytes([a, b, c, d]).try_into().ok(),
        [length, ref digits @ ..] => number(digits.get(..length.into())?),
        [] => None,
    }
}
