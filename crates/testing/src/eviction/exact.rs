//! Reference caches for variable-size items that evict in the exact order of their policy.

use std::collections::{BTreeSet, HashMap};

/// The value by which items are ordered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Order {
    /// The last use.
    Lru,
    /// Uses per byte, on top of the value of the last item evicted (GreedyDual-Size-Frequency).
    Gdsf,
}

/// Items up to a number of bytes.
pub(super) struct Exact {
    order: Order,
    capacity: u64,
    bytes: u64,
    items: HashMap<u64, Item>,
    /// Values, as bits, with their keys. Values are positive, so that bits are in the same order.
    values: BTreeSet<(u64, u64)>,
    /// The value of the last item evicted.
    evicted: f64,
    reads: u64,
}

struct Item {
    value: u64,
    uses: u32,
    bytes: u64,
}

impl Exact {
    pub(super) fn new(order: Order, capacity: u64) -> Self {
        Self {
            order,
            capacity,
            bytes: 0,
            items: HashMap::new(),
            values: BTreeSet::new(),
            evicted: 0.0,
            reads: 0,
        }
    }

    /// Reads `key`, storing it with `bytes` on a miss; returns whether it hit.
    pub(super) fn read(&mut self, key: u64, bytes: u64) -> bool {
        self.reads += 1;
        let hit = self.items.get(&key).is_some_and(|item| self.values.remove(&(item.value, key)));
        if !hit {
            while self.bytes + bytes > self.capacity {
                let (value, key) = self.values.pop_first().expect("an item fits");
                self.bytes -= self.items.remove(&key).expect("it is there").bytes;
                self.evicted = f64::from_bits(value);
            }
            self.bytes += bytes;
            self.items.insert(key, Item { value: 0, uses: 0, bytes });
        }
        let item = self.items.get_mut(&key).expect("it is there now");
        item.uses += 1;
        let value = match self.order {
            Order::Lru => self.reads as f64,
            Order::Gdsf => self.evicted + f64::from(item.uses) / item.bytes as f64,
        };
        item.value = value.to_bits();
        self.values.insert((item.value, key));
        hit
    }
}

#[test]
fn lru_evicts_the_oldest_and_gdsf_the_largest() {
    for (order, small_stays) in [(Order::Lru, false), (Order::Gdsf, true)] {
        let mut cache = Exact::new(order, 100);
        assert!(!cache.read(1, 10) && !cache.read(2, 80) && !cache.read(3, 20));
        assert_eq!(cache.read(1, 10), small_stays);
    }
}
