//! CLUSTERSCAN: the SCAN of a whole cluster, on a port whose SCAN lists only one node's keys.
//!
//! Keys are not stored by slot, so a scan of one slot looks at all keys. The client's node filters
//! them, because the queries between nodes name no slot.

use crate::context::encoded;
use crate::core_message::{CoreQuery, KeySlots, Slice};
use crate::node_commands::keys::{KeysWalk, keep_slots};
use crate::node_commands::route::Route;
use crate::node_commands::walks::{Collected, Frame, Walk};
use ringlane_protocol::resp::Scan;
use ringlane_types::key::Database;
use ringlane_types::scan_cursor::{ClusterCursor, KeyCursor};
use ringlane_types::transaction::MIXED_VERSIONS;

/// One call of CLUSTERSCAN.
pub(crate) struct ClusterScanWalk {
    keys: KeysWalk,
    slot: Option<u16>,
    is_in_cluster: bool,
    /// Whether the route lacks the other nodes, because some of them take no queries.
    is_partial: bool,
}

impl ClusterScanWalk {
    pub(crate) fn new(
        database: Database,
        scan: Scan<'_>,
        slot: Option<u16>,
        is_in_cluster: bool,
    ) -> Self {
        let keys = KeysWalk::some(database, scan, KeySlots::All);
        Self { keys, slot, is_in_cluster, is_partial: false }
    }
}

impl Walk for ClusterScanWalk {
    fn cursor(&self) -> Option<KeyCursor> {
        self.keys.cursor()
    }

    fn begin(&mut self, route: &Route) {
        self.is_partial = self.is_in_cluster && route.listers.is_none();
        self.keys.begin(route);
    }

    fn query(&self, bytes_max: usize) -> CoreQuery {
        self.keys.query(bytes_max)
    }

    fn record(&mut self, slice: &mut Slice) {
        self.keys.record(slice);
        keep_slots(slice, &self.slot.map_or(KeySlots::All, KeySlots::One));
    }

    fn has_enough(&self) -> bool {
        self.is_partial || self.keys.has_enough()
    }

    fn reply(&self, collected: &Collected, next: Option<KeyCursor>) -> Frame {
        if self.is_partial {
            return Frame::Instead(encoded(|data| data.error(MIXED_VERSIONS)));
        }
        let slot = self.slot.unwrap_or(0);
        let number = self.keys.next_cursor(next);
        let head = encoded(|data| {
            data.list(2);
            data.bytes(ClusterCursor { slot, number }.to_string().as_bytes());
            data.list(collected.count);
        });
        Frame::Around(head, b"")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringlane_types::data::{DataItem, EncodedResp};

    #[test]
    fn a_scan_of_a_slot_keeps_its_keys_and_ends_with_the_plain_cursor() {
        let scan = Scan { cursor: 0, pattern: None, value_type: None, count: 10 };
        let mut walk = ClusterScanWalk::new(Database::FIRST, scan, Some(15495), false);
        let bytes =
            encoded(|data| ["a", "b", "{a}x"].iter().for_each(|it| data.bytes(it.as_bytes())));
        let mut slice = Slice { bytes, count: 3, next: Some(7) };
        walk.record(&mut slice);
        assert_eq!((&slice.bytes[..], slice.count), (&b"$1\r\na\r\n$4\r\n{a}x\r\n"[..], 2));
        for (next, expected) in [(Some(KeyCursor::default()), "15495-{06S}-7"), (None, "0")] {
            let Frame::Around(head, _) = walk.reply(&Collected::default(), next) else {
                panic!("an error")
            };
            assert_eq!(EncodedResp(&head).nth(1), Some(DataItem::Bytes(expected.as_bytes())));
        }
    }
}
