//! Tests Pub/Sub subscriptions, message queues and their limits.
use std::collections::{BTreeMap, BTreeSet};

use super::*;
use ringlane_seeded::prelude::*;
use ringlane_types::glob::Pattern;

fn text(frame: &[u8]) -> String {
    String::from_utf8_lossy(frame).replace("\r\n", " ")
}

fn messages(pubsub: &mut PubSub, id: SubscriberId) -> Vec<String> {
    std::iter::from_fn(|| pubsub.next_message(id)).map(|frame| text(&frame)).collect()
}

#[test]
fn a_message_reaches_channel_and_pattern_once_each() {
    let mut pubsub = PubSub::default();
    let (one, other) = (pubsub.join(7), pubsub.join(8));
    pubsub.subscribe(one, ChannelKind::Channel, b"news").expect("room");
    pubsub.subscribe(one, ChannelKind::Channel, b"news").expect("it has already");
    pubsub.subscribe(one, ChannelKind::Pattern, b"n*").expect("room");
    pubsub.subscribe(other, ChannelKind::Shard, b"news").expect("room");
    assert_eq!(pubsub.publish(ChannelKind::Channel, b"news", b"hi"), 2);
    assert_eq!((pubsub.next_due(), pubsub.next_due()), (Some(7), None));
    assert_eq!(
        messages(&mut pubsub, one),
        [">3 $7 message $4 news $2 hi ", ">4 $8 pmessage $2 n* $4 news $2 hi "]
    );
    assert_eq!(pubsub.publish(ChannelKind::Shard, b"news", b""), 1);
    assert_eq!(messages(&mut pubsub, other), [">3 $8 smessage $4 news $0  "]);
    assert_eq!(pubsub.bytes_held().1, 0);
}

#[test]
fn who_does_not_read_is_ended_and_the_others_get_everything() {
    let limits = PubSubLimits { subscriber_bytes_max: 1000, ..PubSubLimits::default() };
    let mut pubsub = PubSub::new(limits);
    let (deaf, quick) = (pubsub.join(1), pubsub.join(2));
    for id in [deaf, quick] {
        pubsub.subscribe(id, ChannelKind::Channel, b"c").expect("room");
    }
    let mut heard = 0;
    for _ in 0..100 {
        pubsub.publish(ChannelKind::Channel, b"c", &[b'x'; 100]);
        heard += messages(&mut pubsub, quick).len();
    }
    assert_eq!((heard, pubsub.next_ended(), pubsub.next_ended()), (100, Some(1), None));
    assert!(!pubsub.maintain(), "that was not much");
    assert_eq!((pubsub.bytes_held().1, pubsub.counters.subscribers_ended), (0, 1));
    pubsub.leave(deaf);
    assert_eq!(pubsub.publish(ChannelKind::Channel, b"c", b""), 1);
}

#[test]
fn an_emptied_queue_gives_its_room_back() {
    let mut pubsub = PubSub::default();
    let id = pubsub.join(1);
    pubsub.subscribe(id, ChannelKind::Channel, b"c").expect("room");
    for _ in 0..1000 {
        pubsub.publish(ChannelKind::Channel, b"c", b"");
    }
    let capacity = |pubsub: &PubSub| pubsub.subscribers[id.slot() as usize].waiting.capacity();
    assert!(capacity(&pubsub) >= 1000);
    assert_eq!(messages(&mut pubsub, id).len(), 1000);
    assert!(capacity(&pubsub) <= 2 * ENTRIES_KEPT, "{}", capacity(&pubsub));
}

#[test]
fn a_message_longer_than_the_limit_gets_through_alone() {
    let limits = PubSubLimits { subscriber_bytes_max: 1000, ..PubSubLimits::default() };
    let mut pubsub = PubSub::new(limits);
    let id = pubsub.join(1);
    pubsub.subscribe(id, ChannelKind::Channel, b"c").expect("room");
    pubsub.publish(ChannelKind::Channel, b"c", &[b'x'; 5000]);
    assert_eq!((messages(&mut pubsub, id).len(), pubsub.next_ended()), (1, None));
}

#[test]
fn beyond_what_all_may_hold_the_slowest_are_ended() {
    let mut pubsub =
        PubSub::new(PubSubLimits { waiting_bytes_max: 10_000, ..PubSubLimits::default() });
    let ids: Vec<_> = (0..10).map(|connection| pubsub.join(connection)).collect();
    for (id, channel) in ids.iter().zip(0u8..) {
        pubsub.subscribe(*id, ChannelKind::Channel, &[channel]).expect("room");
    }
    for channel in (0..10u8).chain([0; 20]) {
        pubsub.publish(ChannelKind::Channel, &[channel], &[b'x'; 500]);
    }
    assert_eq!((pubsub.next_ended(), pubsub.next_ended()), (Some(0), None));
    assert!(pubsub.bytes_held().1 <= 10_000);
    assert!(ids[1..].iter().all(|id| pubsub.has_messages(*id)));
}

#[test]
fn many_that_end_at_once_are_forgotten_in_slices() {
    let mut pubsub =
        PubSub::new(PubSubLimits { subscriber_bytes_max: 200_000, ..PubSubLimits::default() });
    for connection in 0..40 {
        let id = pubsub.join(connection);
        pubsub.subscribe(id, ChannelKind::Channel, b"c").expect("room");
    }
    let waiting = |pubsub: &PubSub| pubsub.subscribers.iter().map(|(_, it)| it.waiting.len()).sum();
    let mut most: usize = 0;
    while pubsub.counters.subscribers_ended == 0 {
        most = most.max(waiting(&pubsub));
        pubsub.publish(ChannelKind::Channel, b"c", b"");
    }
    assert_eq!((pubsub.counters.subscribers_ended, waiting(&pubsub)), (40, 0));
    let slices = 1 + std::iter::from_fn(|| pubsub.maintain().then_some(())).count();
    assert_eq!(slices, most.div_ceil(DROPPED_AT_ONCE));
    assert_eq!(pubsub.bytes_held().1, 0);
}

#[test]
fn what_waits_for_many_counts_for_each() {
    let mut pubsub =
        PubSub::new(PubSubLimits { waiting_bytes_max: 1 << 20, ..PubSubLimits::default() });
    for connection in 0..1000 {
        let id = pubsub.join(connection);
        pubsub.subscribe(id, ChannelKind::Channel, b"c").expect("room");
    }
    for _ in 0..1000 {
        pubsub.publish(ChannelKind::Channel, b"c", b"");
        let entries: usize = pubsub.subscribers.iter().map(|(_, it)| it.waiting.len()).sum();
        assert!(entries * ENTRY_BYTES <= 1 << 20, "{entries}");
    }
}

#[test]
fn a_full_table_refuses_and_goes_on() {
    let limits = PubSubLimits { table_bytes_max: 6000, patterns_max: 2, ..PubSubLimits::default() };
    let mut pubsub = PubSub::new(limits);
    let id = pubsub.join(1);
    for pattern in [b"a*", b"b*"] {
        pubsub.subscribe(id, ChannelKind::Pattern, pattern).expect("room");
    }
    let third = pubsub.subscribe(id, ChannelKind::Pattern, b"c*");
    assert_eq!(third, Err(Refused::TooManyPatterns));
    let mut other = PubSub::default();
    let id_there = other.join(1);
    let complex = other.subscribe(id_there, ChannelKind::Pattern, &b"*?".repeat(100));
    assert_eq!(complex, Err(Refused::TooComplex));
    let long = pubsub.subscribe(id, ChannelKind::Channel, &[b'x'; NAME_BYTES_MAX + 1]);
    assert_eq!(long, Err(Refused::NameTooLong));
    let mut subscribe =
        |number: u32| pubsub.subscribe(id, ChannelKind::Channel, &number.to_le_bytes());
    let refused = (0..100).find(|number| subscribe(*number).is_err()).expect("it is full");
    assert!(refused > 3, "{refused}");
    assert_eq!(subscribe(refused), Err(Refused::TableFull));
    assert_eq!(subscribe(0), Ok(()), "it has already");
    pubsub.unsubscribe(id, ChannelKind::Channel, &0u32.to_le_bytes());
    pubsub.subscribe(id, ChannelKind::Channel, b"new").expect("there is room again");
    assert_eq!(pubsub.counters.subscriptions_refused, 4);
}

#[test]
fn one_with_many_subscriptions_leaves_in_slices() {
    let mut pubsub = PubSub::default();
    let (crowd, other) = (pubsub.join(1), pubsub.join(2));
    for number in 0..5000u32 {
        pubsub.subscribe(crowd, ChannelKind::Channel, &number.to_le_bytes()).expect("room");
    }
    pubsub.subscribe(other, ChannelKind::Channel, &0u32.to_le_bytes()).expect("room");
    pubsub.publish(ChannelKind::Channel, &0u32.to_le_bytes(), b"");
    pubsub.leave(crowd);
    assert_eq!(pubsub.publish(ChannelKind::Channel, &0u32.to_le_bytes(), b""), 1);
    let slices = std::iter::from_fn(|| pubsub.maintain().then_some(())).count();
    assert_eq!((slices, pubsub.subscribers()), (3, 1));
    assert_eq!((pubsub.next_due(), pubsub.next_due()), (Some(2), None));
    assert_eq!(pubsub.subscriber_count(ChannelKind::Channel, &1u32.to_le_bytes()), 0);
}

#[derive(Clone, Debug)]
enum Event {
    Subscribe(usize, ChannelKind, String),
    Unsubscribe(usize, ChannelKind, String),
    Publish(bool, String),
    Read(usize),
    Leave(usize),
}

fn event() -> impl Strategy<Value = Event> {
    let kind = || prop::sample::select(ChannelKind::ALL.to_vec());
    prop_oneof![
        4 => (0usize..6, kind(), "[ab*]{1,2}").prop_map(|(who, kind, name)| Event::Subscribe(who, kind, name)),
        2 => (0usize..6, kind(), "[ab*]{1,2}").prop_map(|(who, kind, name)| Event::Unsubscribe(who, kind, name)),
        4 => (any::<bool>(), "[ab]{1,2}").prop_map(|(shard, name)| Event::Publish(shard, name)),
        1 => (0usize..6).prop_map(Event::Read),
        1 => (0usize..6).prop_map(Event::Leave),
    ]
}

proptest! {
    /// Against lists of subscriptions that are searched whole.
    #[test]
    fn everybody_gets_what_it_has_subscribed_to(events in prop::collection::vec(event(), 1..120)) {
        let mut pubsub = PubSub::default();
        let mut ids: Vec<_> = (0..6).map(|connection| pubsub.join(connection)).collect();
        let mut naive = vec![BTreeSet::<(u8, String)>::new(); 6];
        let mut due = [0; 6];
        let mut interest = BTreeMap::new();
        for event in events {
            match event {
                Event::Subscribe(who, kind, name) => {
                    pubsub.subscribe(ids[who], kind, name.as_bytes()).expect("room");
                    naive[who].insert((kind as u8, name));
                }
                Event::Unsubscribe(who, kind, name) => {
                    pubsub.unsubscribe(ids[who], kind, name.as_bytes());
                    naive[who].remove(&(kind as u8, name));
                }
                Event::Publish(shard, channel) => {
                    let kind = if shard { ChannelKind::Shard } else { ChannelKind::Channel };
                    let gets = |(other, name): &&(u8, String)| match *other {
                        1 => !shard && Pattern::new(name.as_bytes()).is_some_and(|it| it.matches(channel.as_bytes())),
                        other => other == kind as u8 && *name == channel,
                    };
                    let expected: Vec<usize> =
                        naive.iter().map(|names| names.iter().filter(gets).count()).collect();
                    let total: usize = expected.iter().sum();
                    let receivers = pubsub.publish(kind, channel.as_bytes(), b"m");
                    prop_assert_eq!(receivers as usize, total);
                    while let Some((slot, is_wanted)) = pubsub.next_change() {
                        interest.insert(slot, is_wanted);
                    }
                    let wants = |slot| interest.get(&slot) == Some(&true);
                    prop_assert!(total == 0 || wants(slot_of(channel.as_bytes())) || wants(PATTERNS_SLOT));
                    due.iter_mut().zip(expected).for_each(|(due, more)| *due += more);
                }
                Event::Read(who) => {
                    prop_assert_eq!(messages(&mut pubsub, ids[who]).len(), due[who]);
                    due[who] = 0;
                }
                Event::Leave(who) => {
                    pubsub.leave(ids[who]);
                    ids[who] = pubsub.join(who as u32);
                    (naive[who], due[who]) = (BTreeSet::new(), 0);
                }
            }
            for kind in ChannelKind::ALL {
                for (id, names) in ids.iter().zip(&naive) {
                    let count = names.iter().filter(|(other, _)| *other == kind as u8).count();
                    prop_assert_eq!(pubsub.count(*id, kind), count);
                }
            }
        }
        ids.into_iter().for_each(|id| pubsub.leave(id));
        prop_assert_eq!(pubsub.bytes_held(), (0, 0));
        while let Some((slot, is_wanted)) = pubsub.next_change() {
            interest.insert(slot, is_wanted);
        }
        prop_assert!(interest.values().all(|is_wanted| !is_wanted));
    }
}

#[test]
fn a_backlog_may_exceed_the_soft_limit_only_for_its_duration() {
    let limit = SoftLimit { bytes: 1000, duration: std::time::Duration::from_secs(2) };
    let mut pubsub = PubSub::default();
    let (deaf, slow) = (pubsub.join(1), pubsub.join(2));
    for id in [deaf, slow] {
        pubsub.subscribe(id, ChannelKind::Channel, b"c").unwrap();
    }
    let mut ended_at = |millis| {
        // The slow subscriber has a long backlog at every check, but catches up in between.
        messages(&mut pubsub, slow);
        pubsub.publish(ChannelKind::Channel, b"c", &[b'x'; 1000]);
        pubsub.enforce_soft_limit(limit, Instant::from_millis(millis));
        pubsub.next_ended()
    };
    assert_eq!([0, 2000, 2001, 9000].map(&mut ended_at), [None, None, Some(1), None]);
}
