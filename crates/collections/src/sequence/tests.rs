use super::*;
use crate::layout::{compare, push_listed, push_string, score};
use crate::testing::Heap;
use ringlane_seeded::prelude::*;

fn listed(sequence: &Sequence, memory: &Heap) -> Vec<Vec<u8>> {
    let mut all = Vec::new();
    sequence.visit(0, memory, |element| {
        all.push(text(element).to_vec());
        true
    });
    let mut back = Vec::new();
    sequence.visit_back(Reading::Whole, sequence.count().saturating_sub(1), memory, |element| {
        back.insert(0, text(element).to_vec());
        true
    });
    assert_eq!(all, back);
    all
}

/// A length: mostly short, sometimes longer than a block.
fn length(random: u16) -> usize {
    match random % 40 {
        0 => 3000 + random as usize % 9000,
        1..=4 => 300 + random as usize % 900,
        _ => random as usize % 60,
    }
}

proptest! {
    #[test]
    fn a_list_is_what_was_put_into_it(steps in prop::collection::vec(any::<(u8, u16, u16)>(), 1..800)) {
        let (mut memory, mut naive) = (Heap::default(), Vec::<Vec<u8>>::new());
        let mut sequence = Sequence::new(Layout::Listed);
        for (number, (kind, place, size)) in steps.into_iter().enumerate() {
            let index = match kind % 8 { 0..2 => 0, 2..4 => naive.len(), _ => place as usize % (naive.len() + 1) };
            if kind < 190 {
                let value = vec![number as u8; length(size)];
                let mut element = Vec::new();
                push_listed(&mut element, &value);
                sequence.insert(sequence.seek(index, &memory), &element, &mut memory).expect("room");
                naive.insert(index, value);
            } else {
                let count = (size as usize % 20).min(naive.len() - index);
                sequence.remove_range(index, count, &mut memory);
                naive.drain(index..index + count);
            }
            prop_assert_eq!(sequence.count(), naive.len());
        }
        prop_assert_eq!(listed(&sequence, &memory), naive);
        sequence.clear(&mut memory);
        prop_assert_eq!(memory.used(), 0);
    }

    #[test]
    fn a_hash_is_what_was_put_into_it(steps in prop::collection::vec(any::<(u8, u16, u16)>(), 1..1500)) {
        let mut memory = Heap::default();
        let mut naive = std::collections::BTreeMap::new();
        let mut sequence = Sequence::new(Layout::Field);
        for (kind, name, size) in steps {
            let name = format!("field {}", name % 700).into_bytes();
            let found = sequence.find(&name, 5, &memory);
            prop_assert_eq!(found.is_some(), naive.contains_key(&name));
            if kind < 50 {
                if let Some(found) = found {
                    sequence.remove(&found, &mut memory);
                    naive.remove(&name);
                }
                continue;
            }
            let value = vec![kind; length(size)];
            let mut element = Vec::new();
            push_string(&mut element, &name);
            push_string(&mut element, &value);
            match found {
                Some(found) => sequence.replace(&found, &element, 5, &mut memory).expect("room"),
                None => sequence.insert_hashed(&element, 5, &mut memory).expect("room"),
            }
            naive.insert(name, value);
        }
        let mut all = std::collections::BTreeMap::new();
        sequence.visit(0, &memory, |element| {
            let value = &element[crate::layout::string(element).1..];
            all.insert(text(element).to_vec(), text(value).to_vec()).is_none()
        });
        prop_assert_eq!(all, naive);
        sequence.clear(&mut memory);
        prop_assert_eq!(memory.used(), 0);
    }

    #[test]
    fn a_ranking_stays_in_order(steps in prop::collection::vec(any::<(i8, u16)>(), 1..1500)) {
        let (mut memory, mut naive) = (Heap::default(), Vec::<(f64, Vec<u8>)>::new());
        let mut sequence = Sequence::new(Layout::Ranked);
        for (value, name) in steps {
            let (value, name) = (f64::from(value % 9), format!("{:03}", name % 900).into_bytes());
            let order = crate::layout::score_order(value);
            let (within, cursor) = sequence.locate(
                value,
                &memory,
                |block| (block != order).then_some(block < order),
                |element| compare((score(element), text(&element[8..])), (value, &name)).is_lt(),
            );
            let there = naive.partition_point(|(other, text)| compare((*other, text), (value, &name)).is_lt());
            let rank = sequence.count_before(cursor) + within;
            prop_assert_eq!(rank, there);
            if naive.get(there).is_some_and(|other| *other == (value, name.clone())) {
                sequence.remove_range(rank, 1, &mut memory);
                naive.remove(there);
            } else {
                let mut element = value.to_le_bytes().to_vec();
                push_string(&mut element, &name);
                sequence.insert(cursor, &element, &mut memory).expect("room");
                naive.insert(there, (value, name));
            }
        }
        let mut all = Vec::new();
        sequence.visit(0, &memory, |element| {
            all.push((score(element), text(&element[8..]).to_vec()));
            true
        });
        prop_assert_eq!(all, naive);
    }
}

#[test]
fn nothing_is_lost_without_memory() {
    for capacity in 0..12 {
        let mut memory = Heap::default();
        memory.left = capacity;
        let mut sequence = Sequence::new(Layout::Member);
        let mut kept = Vec::new();
        for number in 0..2000 {
            let mut element = Vec::new();
            push_string(&mut element, format!("member {number}").as_bytes());
            if sequence.insert_hashed(&element, 1, &mut memory).is_ok() {
                kept.push(text(&element).to_vec());
            }
        }
        assert_eq!(sequence.count(), kept.len());
        assert!(kept.iter().all(|name| sequence.find(name, 1, &memory).is_some()), "{capacity}");
    }
}

#[test]
fn blocks_are_well_filled() {
    for (is_random, least) in [(false, 0.95), (true, 0.80)] {
        let (mut memory, mut sequence) = (Heap::default(), Sequence::new(Layout::Listed));
        let mut random = 1usize;
        for _ in 0..50_000 {
            random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(99);
            let index =
                if is_random { (random >> 33) % (sequence.count() + 1) } else { sequence.count() };
            sequence
                .insert(sequence.seek(index, &memory), &[4, 1, 2, 3, 4, 5], &mut memory)
                .expect("room");
        }
        let filled = sequence.bytes() as f64 / memory.used() as f64;
        assert!(filled > least, "{filled}");
    }
}
