use ringlane_seeded::prelude::*;

use super::*;

pub(crate) fn member(id: &str, boot: u64) -> RosterMember {
    RosterMember::new(id, Boot(boot), SocketAddr::new([127, 0, 0, 1].into(), 7946))
}

fn removal(id: &str, boot: u64) -> RosterChange {
    RosterChange::Remove { key: NodeKey::of(id), boot: Boot(boot) }
}

fn ids(roster: &Roster) -> Vec<&str> {
    roster.members().iter().map(|member| &*member.id).collect()
}

#[test]
fn each_decision_is_chained_to_the_one_before() {
    let first = Roster::initial(member("b", 1), 42);
    let second = first.with(&[RosterChange::Add(member("a", 1))]).unwrap();
    assert_eq!((second.epoch, second.parent), (2, first.digest()));
    assert_eq!(ids(&second), ["a", "b"]);
    let other = Roster::initial(member("b", 1), 43);
    assert_ne!(other.digest(), first.digest(), "two foundings are two histories");
}

#[test]
fn a_restarted_node_gets_another_slot_and_a_new_weight_keeps_it() {
    let roster =
        Roster::initial(member("a", 1), 0).with(&[RosterChange::Add(member("b", 1))]).unwrap();
    let slot = |roster: &Roster| roster.member(NodeKey::of("b")).unwrap().slot;
    let restarted = roster.with(&[RosterChange::Add(member("b", 2))]).unwrap();
    assert_ne!(slot(&restarted), slot(&roster));
    let heavier = RosterMember { weight: 3, ..member("b", 1) };
    assert_eq!(slot(&roster.with(&[RosterChange::Add(heavier)]).unwrap()), slot(&roster));
}

#[test]
fn what_is_in_effect_or_overtaken_changes_nothing() {
    let roster =
        Roster::initial(member("a", 5), 0).with(&[RosterChange::Add(member("b", 5))]).unwrap();
    let earlier_life = RosterChange::Add(member("b", 4));
    for change in
        [RosterChange::Add(member("b", 5)), earlier_life, removal("b", 4), removal("c", 1)]
    {
        assert!(roster.satisfies(&change));
        assert_eq!(roster.with(&[change]), None);
    }
}

#[test]
fn a_founding_with_old_data_gives_way_to_one_that_was_made_without_its_founder() {
    let restarted_cluster = |ids: &[&str]| {
        let founder = |id: &&str| RosterMember { data: MemberData::BOOTSTRAP, ..member(id, 1) };
        Roster::restarted_cluster(founder(&ids[0]), ids.iter().map(founder).collect(), 7, 1)
    };
    let (unheard, serving) = (restarted_cluster(&["a", "b", "c"]), restarted_cluster(&["b", "c"]));
    assert!(serving.supersedes(&unheard) && !unheard.supersedes(&serving));
    for continuation in [Roster::initial(member("b", 2), 1), restarted_cluster(&["a"])] {
        assert!(serving.supersedes(&continuation) && !continuation.supersedes(&serving));
    }
}

#[test]
fn of_two_histories_without_a_common_member_the_one_with_the_later_term_wins() {
    use ringlane_cluster_types::term::{Members, Term};
    let history = |id: &str, epoch, number| {
        let leader = NodeKey::of(id).into();
        let members = Members::new(vec![leader], 1, 1).unwrap();
        let term =
            Term { number, leader, members, former: None, forgotten: Vec::new(), learner: None };
        let group = GroupTerm {
            term,
            leader_boot: Boot(1),
            arcs: ringlane_ring::Arcs::whole(),
            ends: Vec::new(),
        };
        let first = Roster::initial(member(id, 1), 0);
        Roster { epoch, lineage: 1, link_version: VERSION_MIN + 1, groups: vec![group], ..first }
    };
    let (restarted, cut_off) = (history("a", 3, 200), history("c", 51, 100));
    assert!(restarted.supersedes(&cut_off) && !cut_off.supersedes(&restarted));
}

#[test]
fn the_last_member_cannot_be_removed() {
    let roster = Roster::initial(member("a", 1), 0);
    assert_eq!(roster.with(&[removal("a", 1)]), None);
}

#[test]
fn a_replaced_member_keeps_its_seat_and_takes_its_keys_back() {
    let replacement = |id: &str| RosterChange::Replace { key: NodeKey::of(id), boot: Boot(1) };
    let whole = Roster::initial(member("a", 1), 0)
        .with(&[RosterChange::Add(member("b", 1)), RosterChange::Add(member("c", 1))])
        .unwrap();
    let without = whole.with(&[replacement("b")]).unwrap();
    assert_eq!(ids(&without), ["a", "b", "c"]);
    let ring = without.ring(RingParameters::default()).unwrap();
    assert_eq!((ring.shares()[1], ring.point_count()), (0, 300));
    assert_eq!(without.with(&[replacement("b")]), None);
    // Some node has to hold the keys.
    let alone = without.with(&[replacement("a"), replacement("c")]).unwrap();
    assert_eq!(alone.member(NodeKey::of("c")).unwrap().weight, 1);
    assert_eq!(alone.with(&[removal("c", 1)]), None);
    let back = without.with(&[RosterChange::Add(member("b", 1))]).unwrap();
    assert_eq!(back.members(), whole.members());
}

#[test]
fn slots_stay_distinct_however_often_nodes_come_and_go() {
    let mut roster = Roster::initial(member("a", 1), 0);
    for boot in 1..3000u64 {
        let id = format!("n{}", boot % 7);
        roster = roster.with(&[RosterChange::Add(member(&id, boot))]).unwrap();
        let mut slots: Vec<u16> = roster.members().iter().map(|member| member.slot).collect();
        slots.sort_unstable();
        slots.dedup();
        assert_eq!(slots.len(), roster.members().len());
    }
}

#[test]
fn a_roster_survives_the_wire_with_its_digest() {
    let roster = Roster::initial(member("a", 1), 7)
        .with(&[RosterChange::Add(RosterMember {
            weight: 9,
            zone: "east".into(),
            rank: 4,
            ..member("größe", 3)
        })])
        .unwrap();
    let mut bytes = Vec::new();
    roster.write(&mut bytes);
    let mut reader = Reader::new(&bytes);
    assert_eq!(Roster::read(&mut reader), Ok(roster));
    assert_eq!(reader.end(), Ok(()));
}

proptest! {
    #[test]
    fn any_bytes_are_taken_without_panic(bytes: Vec<u8>) {
        let _ = Roster::read(&mut Reader::new(&bytes));
        let _ = RosterChange::read(&mut Reader::new(&bytes));
    }
}
