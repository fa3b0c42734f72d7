//! The subscription table: maps channels and patterns to their subscribers, and subscribers to
//! their subscriptions.
//!
//! Each subscription is listed on both sides, along with its position in both lists, so that
//! unsubscribing costs the same whether a channel has one subscriber or a million.

use std::sync::Arc;

use crate::interest::{Interest, PATTERNS_SLOT, slot_of};
use crate::parted_map::PartedMap;
use crate::{NAME_BYTES_MAX, PubSubLimits};
use ringlane_types::channel::ChannelKind;
use ringlane_types::glob::Pattern;
use slab::Slab;

/// Bytes per subscription, in both lists and the map of positions. A map with churn is at times
/// only a quarter full: it doubles when the tombstones of removed entries have filled it.
const SUBSCRIPTION_BYTES: usize = 88;
/// The overhead of a name: its entries in such a map and in the slab, and two allocations.
const CHANNEL_BYTES: usize = 224;
/// The overhead of a tracked key prefix, for each client that tracks it.
const PREFIX_BYTES: usize = 32;
/// The additional bytes of a pattern in its parsed form.
const PARTS_BYTES: usize = 2 << 10;
/// The capacity, in channels, that an empty table keeps.
const CHANNELS_KEPT: usize = 1024;
/// The table size above which freed memory is worth returning to the operating system.
const MUCH_BYTES: usize = 1 << 20;
/// The number of names that are listed at a time; a batch may have a few more.
const NAMES_AT_ONCE: usize = 512;
/// The average pattern length, in bytes, up to which `patterns_max` patterns are allowed.
const PATTERN_BYTES: usize = 64;
/// Bytes of patterns whose matching against a channel name costs as much as one request.
const PATTERN_BYTES_PER_REQUEST: usize = 32;

/// Why a subscription is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refused {
    /// The name has more than [`NAME_BYTES_MAX`] bytes.
    NameTooLong,
    /// [`PubSubLimits::table_bytes_max`] would be exceeded.
    TableFull,
    /// [`PubSubLimits::patterns_max`] would be exceeded.
    TooManyPatterns,
    /// The pattern cannot be compared with names in a bounded time, see [`Pattern::new`].
    TooComplex,
}

/// What one subscriber has subscribed to, by kind.
#[derive(Debug, Default)]
pub(crate) struct Names([Vec<u32>; 3]);

impl Names {
    pub(crate) fn of(&self, kind: ChannelKind) -> &[u32] {
        &self.0[kind as usize]
    }

    pub(crate) fn last(&self) -> Option<u32> {
        self.0.iter().find_map(|names| names.last().copied())
    }
}

/// A name with subscribers.
#[derive(Debug)]
struct Channel {
    kind: ChannelKind,
    name: Arc<[u8]>,
    subscribers: Vec<u32>,
    /// The index of a pattern in the list of patterns.
    pattern_place: u32,
}

/// The position of a subscription in both lists.
#[derive(Clone, Copy, Debug)]
struct Place {
    /// The index among the subscribers of its name.
    in_channel: u32,
    /// The index among the names of its subscriber.
    in_names: u32,
}

/// All subscriptions of a core.
#[derive(Debug, Default)]
pub(crate) struct Table {
    ids: [PartedMap<Arc<[u8]>, u32>; 3],
    channels: Slab<Channel>,
    /// The position of each subscription, by name and subscriber.
    places: PartedMap<(u32, u32), Place>,
    patterns: Vec<(u32, Pattern)>,
    /// The total length of the patterns.
    pattern_bytes: usize,
    name_bytes: usize,
    /// Bytes of prefixes of keys, of which each client has a copy.
    prefix_bytes: usize,
    /// The peak size since memory was last returned to the operating system.
    peak_bytes: usize,
    pub(crate) interest: Interest,
}

impl Table {
    /// Creates a table whose names concern no other core.
    pub(crate) fn private() -> Self {
        Self { interest: Interest::private(), ..Self::default() }
    }

    /// Number of names of a kind.
    pub(crate) fn count(&self, kind: ChannelKind) -> usize {
        self.ids[kind as usize].len()
    }

    /// Returns an arbitrary channel, if there is one.
    pub(crate) fn any_channel(&self) -> Option<u32> {
        let ids = &self.ids[ChannelKind::Channel as usize];
        (0..).map_while(|part| ids.part_at(part)).flatten().next().copied()
    }

    pub(crate) fn bytes(&self) -> usize {
        self.name_bytes
            + self.prefix_bytes
            + self.channels.len() * CHANNEL_BYTES
            + self.places.len() * SUBSCRIPTION_BYTES
            + self.patterns.len() * PARTS_BYTES
    }

    /// The bytes that each subscriber's copy of a name uses.
    fn copy_bytes(&self, kind: ChannelKind, name_bytes: usize) -> usize {
        let is_prefix = kind == ChannelKind::Pattern && self.interest.is_private();
        if is_prefix { name_bytes + PREFIX_BYTES } else { 0 }
    }

    /// Whether much was freed since this was last true.
    pub(crate) fn should_trim(&mut self) -> bool {
        let should_trim = self.peak_bytes > MUCH_BYTES && self.bytes() < self.peak_bytes / 4;
        if should_trim {
            self.peak_bytes = self.bytes();
        }
        should_trim
    }

    pub(crate) fn find(&self, kind: ChannelKind, name: &[u8]) -> Option<u32> {
        self.ids[kind as usize].get(name).copied()
    }

    pub(crate) fn contains(&self, subscriber: u32, kind: ChannelKind, name: &[u8]) -> bool {
        self.find(kind, name)
            .is_some_and(|channel| self.places.get(&(channel, subscriber)).is_some())
    }

    pub(crate) fn name(&self, channel: u32) -> &Arc<[u8]> {
        &self.channels[channel as usize].name
    }

    pub(crate) fn subscribers(&self, channel: u32) -> &[u32] {
        &self.channels[channel as usize].subscribers
    }

    pub(crate) fn subscribers_mut(&mut self, channel: u32) -> &mut Vec<u32> {
        &mut self.channels[channel as usize].subscribers
    }

    /// The cost of matching a name against all patterns, in requests.
    pub(crate) fn pattern_requests(&self) -> u32 {
        (self.pattern_bytes / PATTERN_BYTES_PER_REQUEST) as u32
    }

    pub(crate) fn patterns(&self) -> &[(u32, Pattern)] {
        &self.patterns
    }

    pub(crate) fn some_names(
        &self,
        kind: ChannelKind,
        from: usize,
        mut visit: impl FnMut(&[u8], usize),
    ) -> Option<usize> {
        let (mut next, mut visited) = (from, 0);
        while visited < NAMES_AT_ONCE {
            for &channel in self.ids[kind as usize].part_at(next)? {
                let Channel { name, subscribers, .. } = &self.channels[channel as usize];
                visit(name, subscribers.len());
                visited += 1;
            }
            next += 1;
        }
        Some(next)
    }

    pub(crate) fn add(
        &mut self,
        (subscriber, names): (u32, &mut Names),
        (kind, name): (ChannelKind, &[u8]),
        limits: &PubSubLimits,
    ) -> Result<(), Refused> {
        if self.contains(subscriber, kind, name) {
            return Ok(());
        }
        let known = self.find(kind, name);
        let new_bytes = if known.is_some() { 0 } else { name.len() + CHANNEL_BYTES };
        if name.len() > NAME_BYTES_MAX {
            return Err(Refused::NameTooLong);
        }
        let copy_bytes = self.copy_bytes(kind, name.len());
        if self.bytes() + SUBSCRIPTION_BYTES + new_bytes + copy_bytes > limits.table_bytes_max {
            return Err(Refused::TableFull);
        }
        let is_new_pattern = known.is_none() && kind == ChannelKind::Pattern;
        let pattern_bytes = self.pattern_bytes + name.len();
        if is_new_pattern
            && (self.patterns.len() >= limits.patterns_max
                || pattern_bytes > PATTERN_BYTES * limits.patterns_max)
        {
            return Err(Refused::TooManyPatterns);
        }
        let channel = match known {
            Some(channel) => channel,
            None if is_new_pattern => {
                let pattern = Pattern::new(name).ok_or(Refused::TooComplex)?;
                let id = self.open(kind, name);
                self.pattern_bytes = pattern_bytes;
                self.channels[id as usize].pattern_place = self.patterns.len() as u32;
                self.patterns.push((id, pattern));
                id
            }
            None => self.open(kind, name),
        };
        let subscribers = &mut self.channels[channel as usize].subscribers;
        let names = &mut names.0[kind as usize];
        let place = Place { in_channel: subscribers.len() as u32, in_names: names.len() as u32 };
        subscribers.push(subscriber);
        names.push(channel);
        self.places.insert((channel, subscriber), place);
        self.prefix_bytes += copy_bytes;
        self.peak_bytes = self.peak_bytes.max(self.bytes());
        Ok(())
    }

    pub(crate) fn remove(
        &mut self,
        (subscriber, names): (u32, &mut Names),
        kind: ChannelKind,
        name: &[u8],
    ) {
        if let Some(channel) = self.find(kind, name)
            && self.places.get(&(channel, subscriber)).is_some()
        {
            self.remove_at((subscriber, names), channel);
        }
    }

    /// Removes a subscription, which must exist.
    pub(crate) fn remove_at(&mut self, (subscriber, names): (u32, &mut Names), channel: u32) {
        let place = self.places.remove(&(channel, subscriber)).expect("it has subscribed");
        let Channel { kind, name, .. } = &self.channels[channel as usize];
        self.prefix_bytes -= self.copy_bytes(*kind, name.len());
        let Channel { kind, subscribers, .. } = &mut self.channels[channel as usize];
        let names = &mut names.0[*kind as usize];
        assert_eq!(subscribers.swap_remove(place.in_channel as usize), subscriber);
        assert_eq!(names.swap_remove(place.in_names as usize), channel);
        // The last entry of each list has moved into the freed position.
        let moved = "it is listed, so it has a place";
        if let Some(&other) = subscribers.get(place.in_channel as usize) {
            self.places.get_mut(&(channel, other)).expect(moved).in_channel = place.in_channel;
        }
        if let Some(&other) = names.get(place.in_names as usize) {
            self.places.get_mut(&(other, subscriber)).expect(moved).in_names = place.in_names;
        }
        if subscribers.is_empty() {
            self.close(channel);
        }
    }

    fn open(&mut self, kind: ChannelKind, name: &[u8]) -> u32 {
        let name: Arc<[u8]> = name.into();
        self.name_bytes += name.len();
        self.interest.gain(slot(kind, &name));
        let channel =
            Channel { kind, name: name.clone(), subscribers: Vec::new(), pattern_place: 0 };
        let id = self.channels.insert(channel) as u32;
        self.ids[kind as usize].insert(name, id);
        id
    }

    fn close(&mut self, channel: u32) {
        let Channel { kind, name, pattern_place, .. } = self.channels.remove(channel as usize);
        self.name_bytes -= name.len();
        self.interest.lose(slot(kind, &name));
        self.ids[kind as usize].remove(&*name);
        if kind == ChannelKind::Pattern {
            self.pattern_bytes -= name.len();
            self.patterns.swap_remove(pattern_place as usize);
            if let Some((moved, _)) = self.patterns.get(pattern_place as usize) {
                self.channels[*moved as usize].pattern_place = pattern_place;
            }
        }
        if self.channels.is_empty() && self.channels.capacity() > CHANNELS_KEPT {
            self.channels.shrink_to_fit();
        }
    }
}

fn slot(kind: ChannelKind, name: &[u8]) -> usize {
    if kind == ChannelKind::Pattern { PATTERNS_SLOT } else { slot_of(name) }
}
