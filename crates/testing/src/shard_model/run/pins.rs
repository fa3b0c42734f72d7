//! Checks that pinned items, whose values are being sent, stay unchanged whatever happens to their
//! keys.

use std::ops::Range;

use super::{Input, Pair};
use ringlane_types::request::Response;

/// A value that is being sent.
pub(super) struct Pinned {
    /// Where its pieces lie in the shard's memory: they are sent from there.
    pieces: Vec<Range<usize>>,
    /// What it is.
    value: Vec<u8>,
    /// How often it is being sent.
    pub(super) count: u32,
}

impl Pair<'_> {
    pub(super) fn pin(&mut self, input: &mut Input<'_>) {
        if input.byte() & 1 == 0
            && let Some(&item) = self.pins.keys().min()
        {
            self.shard.unpin(item);
            self.model.counters.total_items = self.shard.counters().total_items;
            let pinned = self.pins.get_mut(&item).expect("it is pinned");
            pinned.count -= 1;
            if pinned.count == 0 {
                self.pins.remove(&item);
            }
            return;
        }
        let key = input.key();
        let request = self.inspect(&key);
        let memory = self.shard.memory().as_ptr().addr();
        if self.pins.len() < 3
            && let Response::Hit(hit) = self.shard.execute(&request, self.now)
        {
            let (item, value) = (hit.item.expect("it is ours"), hit.value.to_vec());
            let place = |piece: &[u8]| {
                let start = piece.as_ptr().addr() - memory;
                start..start + piece.len()
            };
            let pieces: Vec<_> = hit.value.parts().map(place).collect();
            self.shard.pin(item);
            // The shard must accept each piece as this item's, as it does before a send.
            for piece in &pieces {
                let token = self.shard.pin_value(item, memory + piece.start..memory + piece.end);
                self.shard.release_pin(token);
            }
            self.pins.entry(item).or_insert(Pinned { pieces, value, count: 0 }).count += 1;
        }
    }

    pub(super) fn check_pins(&self) {
        let memory = self.shard.memory();
        for Pinned { pieces, value, .. } in self.pins.values() {
            let sent: Vec<u8> =
                pieces.iter().flat_map(|piece| &memory[piece.clone()]).copied().collect();
            assert_eq!(&sent, value, "a pinned value stays");
        }
    }
}
