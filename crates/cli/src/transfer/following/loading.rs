//! Stores the RDB data with which a feed begins.

use std::io::{self, Read};

use super::feed::{Feed, Framing};
use super::footprint::number;
use super::volatile::{Expiring, VolatileNames};
use crate::client::{Port, read_bytes};
use crate::transfer::tally::Tally;
use crate::transfer::{Transfer, expansion_max, rdb, unreadable};
use ringlane_rdb::{RdbFault, Record};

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
}

impl Read for Data<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.feed.keep_alive();
        let count = self.feed.read(buffer)?;
        self.head.extend_from_slice(&buffer[..count.min(HEAD_BYTES - self.head.len())]);
        Ok(count)
    }
}

pub(super) fn load(
    feed: &mut Feed,
    port: Port<'_>,
    mut transfer: Transfer<'_>,
) -> Result<Loaded, String> {
    let failed = |error| unreadable(port, &error);
    let faulty = |fault| format!("cannot use the data of {port}: {fault}");
    let (framing, mut volatile) = (feed.await_data().map_err(failed)?, VolatileNames::new());
    let length = if let Framing::Length(length) = framing { length } else { u64::MAX };
    let mut data = Data { feed, head: Vec::new() }.take(length);
    rdb::deliver(&mut data, expansion_max(length), &mut transfer, faulty, |record| {
        if let Record::Key { key, deadline, value: Ok(value), .. } = record {
            volatile.add(key, Expiring::of(value, *deadline));
        }
    })?;
    let selected = stream_database(&data.get_ref().head);
    let is_whole = match framing {
        Framing::Length(_) => data.limit() == 0,
        Framing::Mark(mark) => {
            read_bytes(feed, mark.len() as u64).map_err(failed)? == mark.as_bytes()
        }
    };
    let selected = selected.filter(|_| is_whole).ok_or_else(|| faulty(RdbFault::Malformed))?;
    Ok(Loaded { tally: transfer.tally, volatile, selected })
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
