//! Queues the clients that are blocked on a core's keys (BLPOP, XREAD BLOCK and similar commands),
//! and decides which to wake.
//!
//! One client per key is woken at a time: the client that has waited longest. That client tries to
//! take elements, and then leaves the queue or stays at its head, so clients are served in arrival
//! order. An unused wake-up passes to the next client. Stream readers do not compete for entries
//! and are all woken, but only one consumer per group is: see [`lines`].
//!
//! In a cluster, clients renew their queue entries periodically. The entries of a dead or hung node
//! expire when the renewals stop.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::time::Duration;

use ringlane_cluster::message::Waiter;
use ringlane_types::ValueType;
use ringlane_types::key::KeyBuf;
use ringlane_types::time::Instant;

mod lines;

/// How often a blocked client renews its queue entries in a cluster.
pub const RENEW_EVERY: Duration = Duration::from_secs(1);
/// How long a queue entry survives in a cluster without renewal.
const KEPT_FOR: Duration = Duration::from_secs(3);
/// How long a woken client has to act before the next one is woken.
const TURN: Duration = Duration::from_millis(500);
/// Pause in wake-ups after a woken client found nothing, since this replica may be stale. A change
/// of the key ends the pause.
const REST: Duration = Duration::from_millis(20);
/// If a key has more elements than this, none is reserved for clients that have waited longer.
const RESERVED_MAX: usize = 64;
/// Replaces the value type for consumers that are not at the head of their group's queue.
const IN_LINE: u8 = u8::MAX;
/// Memory per queue entry, excluding the key, on this core and on the client's core.
pub const PLACE_BYTES: usize = 512;

/// The type and length of a key's collection; `None` if the key holds no collection.
pub type Stock = Option<(ValueType, usize)>;

/// The clients that wait for keys of one core.
#[derive(Debug, Default)]
pub struct BlockedClients {
    by_key: BTreeMap<KeyBuf, List>,
    /// When each key must be checked next, even if it does not change.
    due: BTreeSet<(Instant, KeyBuf)>,
    /// In a cluster, the memory limit for the queue entries of other nodes' clients.
    foreign_bytes_max: Option<usize>,
    foreign_bytes: usize,
}

/// The clients blocked on one key.
#[derive(Debug, Default)]
struct List {
    /// The queue entries, ordered by awaited type, each with the time of its last renewal.
    places: BTreeMap<(u8, Waiter), Instant>,
    /// The time until which no further client is woken, and the currently woken client, if any.
    turn: Option<(Instant, Option<Waiter>)>,
    /// Stream readers not yet woken since they blocked or the stream changed.
    readers: Vec<Waiter>,
    /// Woken readers that have not responded yet, and whether the stream has changed since. They
    /// are not woken again meanwhile, or wake-ups would pile up when changes outpace read attempts.
    reading: BTreeMap<Waiter, bool>,
    /// The time until which other commands wait for the readers that a change has woken.
    readers_turn: Option<Instant>,
    lines: lines::Lines,
    /// This key's entry in [`BlockedClients::due`].
    due_at: Option<Instant>,
}

impl List {
    /// Returns the clients that wait for this type, in order.
    fn waiters(&self, value_type: ValueType) -> impl Iterator<Item = Waiter> {
        let first = (value_type as u8, Waiter { since: 0, node: None, core: 0, id: 0 });
        let places = self.places.range(first..).map(|(place, _)| *place);
        places.take_while(move |place| place.0 == first.0).map(|(_, waiter)| waiter)
    }

    fn has_turn(&self, waiter: Waiter) -> bool {
        self.turn.is_some_and(|(_, other)| other == Some(waiter))
    }
}

/// The bytes that an entry counts against the remote limit. A node limits its own clients.
fn foreign_bytes(key: &KeyBuf, waiter: Waiter) -> usize {
    if waiter.node.is_some() { 2 * key.bytes.len() + PLACE_BYTES } else { 0 }
}

impl BlockedClients {
    /// The number of keys with blocked clients, and of those with a blocked consumer of a group.
    pub fn key_counts(&self) -> [u64; 2] {
        let with_groups = self.by_key.values().filter(|list| !list.lines.is_empty()).count();
        [self.by_key.len() as u64, with_groups as u64]
    }

    /// Creates the queues of a cluster node, with a memory limit for other nodes' clients.
    pub fn in_cluster(foreign_bytes_max: usize) -> Self {
        Self { foreign_bytes_max: Some(foreign_bytes_max), ..Self::default() }
    }

    /// Queues a client or renews its entry, which ends a failed wake-up. `group` is a hash.
    pub fn list(
        &mut self,
        key: &KeyBuf,
        waiter: Waiter,
        (value_type, group): (ValueType, Option<u64>),
        now: Instant,
    ) {
        let list = self.by_key.entry(key.clone()).or_default();
        let is_behind = group.is_some_and(|group| list.lines.is_behind(waiter, group));
        let place = (if is_behind { IN_LINE } else { value_type as u8 }, waiter);
        let bytes = foreign_bytes(key, waiter);
        if !list.places.contains_key(&place) {
            if self.foreign_bytes + bytes > self.foreign_bytes_max.unwrap_or(0) {
                return;
            }
            self.foreign_bytes += bytes;
            list.readers.extend((place.0 == ValueType::Stream as u8).then_some(waiter));
            group.into_iter().for_each(|group| list.lines.join(waiter, group));
        }
        list.places.insert(place, now);
        if list.reading.remove(&waiter) == Some(true) {
            list.readers.push(waiter);
        }
        if list.has_turn(waiter) {
            list.turn = self.foreign_bytes_max.map(|_| (now.after(REST), None));
        }
    }

    /// Removes a client's queue entry and its pending wake-up.
    pub fn forget(&mut self, key: &KeyBuf, waiter: Waiter) {
        let Some(list) = self.by_key.get_mut(key) else { return };
        for kind in ValueType::ALL.map(|it| it as u8).into_iter().chain([IN_LINE]) {
            if list.places.remove(&(kind, waiter)).is_some() {
                self.foreign_bytes -= foreign_bytes(key, waiter);
            }
        }
        list.reading.remove(&waiter);
        if let Some(next) = list.lines.leave(waiter)
            && let Some(heard_at) = list.places.remove(&(IN_LINE, next))
        {
            list.places.insert((ValueType::Stream as u8, next), heard_at);
            list.readers.push(next);
        }
        if list.has_turn(waiter) {
            list.turn = None;
        }
    }

    /// Records that a key has changed and has elements.
    pub fn record_change(&mut self, key: &KeyBuf, now: Instant) {
        let Some(list) = self.by_key.get_mut(key) else { return };
        let readers = list.waiters(ValueType::Stream);
        list.readers = readers.filter(|reader| !list.reading.contains_key(reader)).collect();
        list.reading.values_mut().for_each(|has_news| *has_news = true);
        list.readers_turn = Some(now.after(TURN));
        list.turn.take_if(|(_, waiter)| waiter.is_none());
    }

    /// Whether an element remains for `waiter` after each earlier client has taken one.
    pub fn leaves_some_for(&self, key: &KeyBuf, waiter: Waiter, stock: Stock) -> bool {
        let (Some(list), Some((value_type, count))) = (self.by_key.get(key), stock) else {
            return true;
        };
        let ahead = list.waiters(value_type).take(RESERVED_MAX).take_while(|it| *it < waiter);
        ahead.count() < count
    }

    /// Wakes the clients that are next in line. Must be called after every other change. Returns
    /// whether any client still waits for the key.
    pub fn call(
        &mut self,
        key: &KeyBuf,
        stock: Stock,
        now: Instant,
        mut call: impl FnMut(Waiter),
    ) -> bool {
        let Some(list) = self.by_key.get_mut(key) else { return false };
        let mut readers = std::mem::take(&mut list.readers);
        // A dead node's consumers each become the head of their queue and are then removed.
        readers.retain(|reader| list.places.contains_key(&(ValueType::Stream as u8, *reader)));
        // A consumer whose stream is gone gets an error, while XREAD keeps waiting.
        let is_stream = matches!(stock, Some((ValueType::Stream, _)));
        readers.retain(|reader| is_stream || list.lines.contains(*reader));
        list.reading.extend(readers.iter().map(|reader| (*reader, false)));
        readers.into_iter().for_each(&mut call);
        list.readers_turn.take_if(|until| list.reading.is_empty() || *until <= now);
        if let Some((value_type, _)) = stock.filter(|_| !is_stream && list.turn.is_none()) {
            let first = list.waiters(value_type).next();
            list.turn = first.inspect(|it| call(*it)).map(|_| (now.after(TURN), first));
        }
        let is_awaited = !list.places.is_empty();
        let renewal = self.foreign_bytes_max.map(|_| now.after(RENEW_EVERY));
        let times = [list.due_at, list.turn.map(|(until, _)| until), list.readers_turn, renewal];
        let due_at = times.into_iter().flatten().min().filter(|_| is_awaited);
        if due_at != list.due_at {
            list.due_at.into_iter().for_each(|at| _ = self.due.remove(&(at, key.clone())));
            self.due.extend(due_at.map(|at| (at, key.clone())));
            list.due_at = due_at;
        }
        if !is_awaited {
            self.by_key.remove(key);
        }
        is_awaited
    }

    /// Whether a client is queued for elements of this type.
    pub fn contains(&self, key: &KeyBuf, waiter: Waiter, value_type: ValueType) -> bool {
        self.by_key.get(key).is_some_and(|it| it.places.contains_key(&(value_type as u8, waiter)))
    }

    /// Whether a client has been woken to take or read elements of a key, and has not done so yet.
    pub fn has_woken(&self, key: &KeyBuf) -> bool {
        self.by_key.get(key).is_some_and(|list| {
            matches!(list.turn, Some((_, Some(_)))) || list.readers_turn.is_some()
        })
    }

    /// Returns when [`BlockedClients::take_due`] will next return a key.
    #[inline]
    pub fn next_due(&self) -> Option<Instant> {
        self.due.first().map(|(at, _)| *at)
    }

    /// Expires one key's overdue wake-up and queue entries, and returns that key. A client that is
    /// still alive regains its entry with its next message.
    pub fn take_due(&mut self, now: Instant) -> Option<KeyBuf> {
        self.next_due().filter(|at| *at <= now)?;
        let (_, key) = self.due.pop_first()?;
        let list = self.by_key.get_mut(&key).expect("it is due as long as it is there");
        list.due_at = None;
        let idle = list.turn.take_if(|(until, _)| *until <= now).and_then(|(_, waiter)| waiter);
        let renewed = self.foreign_bytes_max.iter().flat_map(|_| &list.places);
        let silent = renewed.filter(|(_, at)| at.after(KEPT_FOR) <= now);
        let gone: Vec<Waiter> = silent.map(|((_, waiter), _)| *waiter).chain(idle).collect();
        gone.into_iter().for_each(|waiter| self.forget(&key, waiter));
        Some(key)
    }

    /// The keys that clients wait for, in order, from `first` on.
    pub fn keys(&self, first: Bound<&KeyBuf>) -> impl Iterator<Item = &KeyBuf> {
        self.by_key.range((first, Bound::Unbounded)).map(|(key, _)| key)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ValueType::{List, SortedSet, Stream};
    use ringlane_cluster_types::identity::NodeKey;

    fn key() -> KeyBuf {
        ringlane_types::key::Key::from(b"jobs").into()
    }

    fn waiter(id: u64, node: Option<NodeKey>) -> Waiter {
        Waiter { since: id, node, core: 0, id }
    }

    /// Returns the ids of the clients that are woken at time `millis`.
    fn called(lists: &mut BlockedClients, stock: Stock, millis: u64) -> Vec<u64> {
        let (now, mut ids) = (Instant::from_millis(millis), Vec::new());
        lists.take_due(now);
        lists.call(&key(), stock, now, |waiter| ids.push(waiter.id));
        ids
    }

    #[test]
    fn one_has_the_turn_at_a_time_in_the_order_in_which_they_came() {
        let (mut lists, stock) = (BlockedClients::default(), Some((List, 2)));
        for (id, value_type) in [(4, List), (1, SortedSet), (2, List), (3, List)] {
            lists.list(&key(), waiter(id, None), (value_type, None), Instant::default());
        }
        let may_take = |id| lists.leaves_some_for(&key(), waiter(id, None), stock);
        assert_eq!([2, 3, 4, 9].map(may_take), [true, true, false, false]);
        assert!(called(&mut lists, None, 0).is_empty());
        assert_eq!(called(&mut lists, stock, 0), [2]);
        assert!(called(&mut lists, stock, 1).is_empty());
        lists.list(&key(), waiter(2, None), (List, None), Instant::default());
        assert_eq!(called(&mut lists, stock, 2), [2], "it has found nothing, and stays first");
        lists.forget(&key(), waiter(2, None));
        assert_eq!(called(&mut lists, stock, 3), [3]);
        assert_eq!(called(&mut lists, stock, 503), [4], "an unused turn passes on");
        [1, 4].into_iter().for_each(|id| lists.forget(&key(), waiter(id, None)));
        assert!(called(&mut lists, stock, 504).is_empty());
        assert!(lists.by_key.is_empty() && lists.next_due().is_none());
    }

    #[test]
    fn places_of_other_nodes_are_bounded_and_given_up_unless_they_are_renewed() {
        let mut lists = BlockedClients::in_cluster(3 * PLACE_BYTES);
        let list = |lists: &mut BlockedClients, id, millis| {
            lists.list(
                &key(),
                waiter(id, Some(NodeKey(id))),
                (List, None),
                Instant::from_millis(millis),
            );
            assert!(called(lists, None, millis).is_empty());
        };
        (1..=3).for_each(|id| list(&mut lists, id, 0));
        assert_eq!(lists.by_key[&key()].places.len(), 2);
        list(&mut lists, 2, 2000);
        assert_eq!(called(&mut lists, Some((List, 1)), 3000), [2]);
        list(&mut lists, 2, 3001);
        assert!(called(&mut lists, Some((List, 1)), 3002).is_empty(), "this copy may be behind");
        lists.record_change(&key(), Instant::default());
        assert_eq!(called(&mut lists, Some((List, 1)), 3003), [2]);
        assert!(called(&mut lists, None, 9000).is_empty());
        assert!(lists.by_key.is_empty() && lists.foreign_bytes == 0);
    }

    #[test]
    fn of_each_group_one_is_called_and_the_next_when_that_leaves() {
        let (mut lists, stock) = (BlockedClients::default(), Some((Stream, 2)));
        let list = |lists: &mut BlockedClients, id: u64| {
            lists.list(&key(), waiter(id, None), (Stream, Some(id / 10)), Instant::default());
        };
        for expected in [&[11, 21][..], &[]] {
            [11, 12, 13, 14, 21, 22].into_iter().for_each(|id| list(&mut lists, id));
            assert_eq!(called(&mut lists, stock, 0), expected);
        }
        lists.record_change(&key(), Instant::default());
        assert_eq!(called(&mut lists, stock, 1), [11, 21]);
        list(&mut lists, 21);
        for (left, expected) in [(&[12][..], &[][..]), (&[11, 13], &[14]), (&[14, 22, 21], &[])] {
            left.iter().for_each(|id| lists.forget(&key(), waiter(*id, None)));
            assert_eq!(called(&mut lists, stock, 2), expected);
        }
        assert!(lists.by_key.is_empty());
    }

    #[test]
    fn a_stream_is_kept_for_its_readers_until_they_reply_or_their_turn_ends() {
        let (mut lists, stock) = (BlockedClients::default(), Some((Stream, 1)));
        let list = |lists: &mut BlockedClients| {
            lists.list(&key(), waiter(1, None), (Stream, None), Instant::default());
        };
        list(&mut lists);
        assert_eq!(called(&mut lists, stock, 0), [1]);
        assert!(!lists.has_woken(&key()), "nothing was added");
        list(&mut lists);
        for (replies, millis) in [(true, 1), (false, 500)] {
            lists.record_change(&key(), Instant::default());
            assert_eq!(called(&mut lists, stock, 0), [1]);
            assert!(lists.has_woken(&key()));
            if replies {
                list(&mut lists);
            }
            assert!(called(&mut lists, stock, millis).is_empty());
            assert!(!lists.has_woken(&key()));
        }
    }

    #[test]
    fn all_readers_of_a_stream_are_called_after_a_change_once_they_have_answered() {
        let (mut lists, stock) = (BlockedClients::default(), Some((Stream, 2)));
        for expected in [&[1, 2][..], &[]] {
            (1..=2).for_each(|id| {
                lists.list(&key(), waiter(id, None), (Stream, None), Instant::default())
            });
            assert_eq!(called(&mut lists, stock, 0), expected);
        }
        lists.record_change(&key(), Instant::default());
        assert_eq!(called(&mut lists, stock, 1), [1, 2]);
        lists.record_change(&key(), Instant::default());
        assert!(called(&mut lists, stock, 2).is_empty(), "they are still reading");
        for expected in [&[2][..], &[]] {
            lists.list(&key(), waiter(2, None), (Stream, None), Instant::default());
            assert_eq!(called(&mut lists, stock, 3), expected);
        }
    }
}
