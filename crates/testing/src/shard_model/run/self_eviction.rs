//! Detects writes that evict their own item.
//!
//! A write frees space in the index before it looks up its key, so it may evict the item that it
//! was about to change. The reply does not always reveal that: appending to an empty value and
//! creating the value return the same length, but leave different flags and deadlines.

use super::{Pair, Reply};

impl Pair<'_> {
    /// Whether the shard holds an item for `key` that differs from the model's.
    pub(super) fn item_differs(&mut self, key: &[u8]) -> bool {
        let inspect = self.inspect(key);
        let found = Reply::of(&self.shard.execute(&inspect, self.now), key);
        let expected = self.model.execute(key, &inspect.operation, self.now);
        found != Reply::Miss && expected.allowing_for(&found) != found
    }
}

#[cfg(test)]
mod tests {
    use super::super::*;

    /// Has the same hash as the keys of [`Pair::fill`].
    const KEY: &[u8] = b"BCDEkey";

    /// Stores an empty value with flags, fills its index chain, and executes `operation` on it.
    fn evict_own_item(operation: Operation<'_>) {
        let secret = HashSecret::drawn(|| 0);
        let config =
            ShardConfig { memory_bytes: 1 << 20, item_bytes_max: 1 << 10, eviction: Eviction::Lru };
        let new_pair = || Pair::new(&config, &secret, 1, Instant::from_millis(1_700_000_000_000));
        let add_one = |pair: &mut Pair<'_>| pair.fill(&mut Input(&[]));

        let mut overfull = new_pair();
        while overfull.shard.counters().evictions == 0 {
            add_one(&mut overfull);
        }
        let mut pair = new_pair();
        pair.execute(KEY, Operation::Store(Store { flags: 7, ..Store::set(b"") }), None);
        pair.now = pair.now.after(Duration::from_secs(60));
        (1..overfull.shard.gauges().items).for_each(|_| add_one(&mut pair));
        assert_eq!(pair.shard.counters().evictions, 0);

        pair.execute(KEY, operation, None);
        assert_eq!(pair.shard.counters().evictions, 1);
        assert_eq!(pair.model.items[KEY].flags, 0, "the model kept the evicted item");
    }

    #[test]
    fn the_model_follows_an_append_with_vivify_that_evicts_its_own_item() {
        let (mode, vivify) = (StoreMode::Append, Some(Deadline::NEVER));
        evict_own_item(Operation::Store(Store { mode, vivify, ..Store::set(b"x") }));
    }

    #[test]
    fn the_model_follows_a_setrange_that_evicts_its_own_item() {
        let mut list = Vec::new();
        [b"0", b"x"].into_iter().for_each(|argument| Arguments::push(&mut list, argument));
        evict_own_item(Operation::Call(Call::new(KeyCommand::SetRange, Arguments(&list))));
    }
}
