//! Tests trims with `DELREF` and `ACKED` against a model of a stream and its groups.

use std::collections::BTreeSet;

use super::bench;
use crate::bench::Bench;
use ringlane_seeded::prelude::*;
use ringlane_types::call::KeyCommand::*;
use ringlane_types::program::ProgramKind;

/// The ids in a reply whose elements have `step` strings and numbers each.
fn ids(reply: Vec<String>, step: usize) -> BTreeSet<u32> {
    reply.iter().step_by(step).map(|id| id.trim_end_matches("-0").parse().expect(id)).collect()
}

/// Creates a group that has read up to `last`, and acknowledged what is not `pending`.
fn add_group(bench: &mut Bench, name: usize, last: u32, pending: &BTreeSet<u32>) {
    bench.call(XGroupCreate, "s", &format!("1 {name} {last}"));
    for id in pending {
        assert_eq!(bench.call(XClaim, "s", &format!("1 {name} c 0 {id} FORCE JUSTID")).len(), 1);
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn a_trim_removes_the_oldest_entries_that_it_may(
        mut groups in prop::collection::vec((200..500u32, prop::collection::btree_set(1..=400u32, 0..400)), 0..3),
        deleted in prop::collection::btree_set(1..=400u32, 0..300),
        (respects, by_id) in any::<(bool, bool)>(),
        (threshold, limit) in (0..420u32, 0..300usize),
    ) {
        let mut bench = bench();
        (1..=400).for_each(|id| _ = bench.call(XAdd, "s", &format!("1 {id} field value")));
        for (name, (last, pending)) in groups.iter().enumerate() {
            add_group(&mut bench, name, *last, pending);
        }
        deleted.iter().for_each(|id| _ = bench.call(XDel, "s", &id.to_string()));
        let mut entries: BTreeSet<u32> = (1..=400).filter(|id| !deleted.contains(id)).collect();

        let is_needed = |id: &u32| groups.iter().any(|(last, pending)| id > last || pending.contains(id));
        let excess = if by_id { usize::MAX } else { entries.len().saturating_sub(threshold as usize) };
        let removed = entries.iter().copied().filter(|id| (!by_id || *id < threshold) && !(respects && is_needed(id)));
        let removed: Vec<u32> = removed.take(if limit == 0 { excess } else { excess.min(limit) }).collect();
        entries.retain(|id| !removed.contains(id));
        groups.iter_mut().for_each(|(_, pending)| pending.retain(|id| !removed.contains(id)));

        let (kept, option) = (if by_id { "MINID" } else { "MAXLEN" }, if respects { "ACKED" } else { "DELREF" });
        let reply = bench.run(ProgramKind::XTrim, &format!("s {kept} ~ {threshold} LIMIT {limit} {option}"));
        prop_assert_eq!(reply, [removed.len().to_string()]);
        prop_assert_eq!(ids(bench.call(XRange, "s", "- +"), 3), entries);
        for (name, (_, pending)) in groups.iter().enumerate() {
            prop_assert_eq!(&ids(bench.call(XPending, "s", &format!("1 {name} - + 999")), 4), pending);
        }
        bench.shard.check_invariants();
    }
}

#[test]
fn long_entries_are_trimmed_in_smaller_batches() {
    let mut bench = bench();
    (1..=40).for_each(|id| _ = bench.call(XAdd, "s", &format!("1 {id} f {}", "x".repeat(90_000))));
    add_group(&mut bench, 0, 40, &[7].into());
    assert_eq!(bench.run(ProgramKind::XTrim, "s MAXLEN 0 ACKED"), ["39"]);
    assert_eq!(ids(bench.call(XRange, "s", "- +"), 3), [7].into());
}
