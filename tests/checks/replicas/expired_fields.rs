//! Scripted cases of hashes whose fields expire on a group's followers before they do on its leader.

use ringlane_protocol::resp::RedisReply::Number;
use ringlane_simulation::Fault;

use super::cases::{SECOND, form};
use super::group::Group;
use super::large_keys::{grow, shape};
use crate::commands::words;

/// Hash tags that fall into several groups.
const TAGS: [&str; 8] = ["{a}", "{b}", "{c}", "{d}", "{e}", "{f}", "{g}", "{h}"];

#[test]
fn a_group_keeps_a_hash_whose_first_part_has_only_expired_fields() {
    let mut shape = shape().with_groups();
    shape.replicated_log.as_mut().unwrap().slice_bytes = 2000;
    let mut group = form(shape);
    grow(&mut group, "HSET {a}key N TEXT", 0..200);
    let expiring = Vec::from_iter((1..200).map(|it| it.to_string())).join(" ");
    group.call(&format!("HPEXPIRE {{a}}key 100 FIELDS 199 {expiring}"));
    group.simulation.pass(SECOND / 2);
    assert_eq!(group.call("COPY {a}key {a}copy"), Number(1));
    group.simulation.pass(SECOND);
    assert_exact_replicas(&mut group);
    assert_eq!(group.call("HLEN {a}copy"), Number(1));
}

#[test]
fn a_group_changes_the_ttl_of_a_hash_whose_fields_have_all_expired() {
    let for_each_tag = |command: &str| TAGS.map(|tag| words(&command.replace("TAG", tag)));
    for node in 0..3 {
        let mut group = Group::form(1, shape().with_groups());
        group.await_health();
        group.call_at(node, &for_each_tag("HSETEX TAGkey PX 200 FIELDS 1 field value")).unwrap();
        // The log's time stands still on the other two nodes.
        group.simulation.inject(Fault::Cut((node + 1) % 3), (node + 2) % 3, 2 * SECOND);
        group.simulation.pass(SECOND);
        group.call_at(node, &for_each_tag("EXPIRE TAGkey 1000")).unwrap();
        group.simulation.pass(3 * SECOND);
        assert_exact_replicas(&mut group);
        assert_eq!(group.call("DBSIZE"), Number(0));
    }
}

#[track_caller]
fn assert_exact_replicas(group: &mut Group) {
    group.await_health();
    for status in (0..3).map(|node| group.status(node)) {
        assert_eq!((status.divergences, status.store_failures), (0, 0));
    }
    group.promote(0);
    group.compare_replicas().unwrap();
}
