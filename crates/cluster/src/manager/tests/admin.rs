//! Tests of which cluster administration requests are accepted and which are refused.

use super::*;
use ringlane_types::key::Databases;

/// Nodes n1 to `n{count}`, of which those with a number in `dead` have just died.
fn world(count: u8, replication: (u8, u8, u8), dead: &[u8]) -> World {
    let mut world = World::new();
    let (copies, write, read) = replication;
    world.replication = Replication::new(copies, write, read).expect("valid");
    for number in 1..=count {
        world.start(&format!("n{number}"), number, &[1, 2, 3]);
    }
    world.run(15);
    dead.iter().for_each(|number| world.nodes[usize::from(*number) - 1].running = false);
    world.run(6);
    world
}

fn forget(world: &mut World, at: usize, id: &str, is_forced: bool) -> Result<(), SteeringRefusal> {
    let node = world.nodes[at].manager.forgettable(id, is_forced)?;
    world.deliver(at, ManagerEvent::Forget(node));
    Ok(())
}

#[test]
fn a_dead_member_is_forgotten_at_once_when_others_have_its_items() {
    let mut world = world(3, (3, 2, 2), &[3]);
    assert_eq!(world.members(0), ["n1", "n2", "n3"]);
    assert_eq!(forget(&mut world, 0, "n3", false), Ok(()));
    world.run(2);
    (0..2).for_each(|at| assert_eq!(world.members(at), ["n1", "n2"]));
    world.nodes[2].running = true;
    world.run(10);
    (0..3).for_each(|at| assert_eq!(world.members(at), ["n1", "n2", "n3"], "it may come back"));
}

#[test]
fn who_lives_or_is_no_member_is_not_forgotten_even_by_force() {
    let mut world = world(3, (3, 2, 2), &[]);
    assert_eq!(forget(&mut world, 0, "n3", true), Err(SteeringRefusal::IsAlive));
    assert_eq!(forget(&mut world, 0, "n1", true), Err(SteeringRefusal::IsAlive));
    assert_eq!(forget(&mut world, 0, "n4", true), Err(SteeringRefusal::NotAMember));
    // Nor by an event that comes too late.
    world.deliver(0, ManagerEvent::Forget(NodeKey::of("n3")));
    world.run(3);
    assert_eq!(world.members(0), ["n1", "n2", "n3"]);
}

#[test]
fn a_member_that_may_hold_the_only_copy_is_forgotten_only_by_force() {
    let refusal = Err(SteeringRefusal::MayHoldOnlyCopies);
    for (count, replication, dead) in [
        (3, (1, 1, 1), &[3][..]),
        (3, (3, 1, 3), &[3]),
        (5, (3, 2, 2), &[4, 5]),
        (5, (2, 1, 1), &[4, 5]),
    ] {
        let mut world = world(count, replication, dead);
        let id = format!("n{count}");
        assert_eq!(forget(&mut world, 0, &id, false), refusal, "{replication:?}");
        assert_eq!(forget(&mut world, 0, &id, true), Ok(()));
        world.run(2);
        assert!(!world.members(1).contains(&id), "{replication:?}");
    }
    // The same two, once the copies of both have been made again.
    let mut world = world(5, (2, 1, 1), &[4, 5]);
    world.run(10);
    assert_eq!(forget(&mut world, 0, "n5", false), Ok(()));
}

#[test]
fn the_rest_of_a_lost_majority_goes_on_when_each_of_the_dead_is_forgotten_by_force() {
    let mut world = world(3, (3, 2, 2), &[2, 3]);
    let refusal = Err(SteeringRefusal::NoMajority { alive: 1, members: 3 });
    assert_eq!(forget(&mut world, 0, "n2", false), refusal);
    assert_eq!(forget(&mut world, 0, "n2", true), Ok(()));
    world.run(3);
    assert_eq!(world.members(0), ["n1", "n2", "n3"], "n3 might live and decide with n2");
    assert_eq!(forget(&mut world, 0, "n3", true), Ok(()));
    world.run(3);
    assert_eq!(world.members(0), ["n1"]);
}

#[test]
fn a_node_is_not_drained_when_requests_or_items_would_suffer() {
    let drain = |count, replication, dead: &[u8]| {
        world(count, replication, dead).nodes[0].manager.check_drain()
    };
    assert_eq!(drain(3, (3, 2, 2), &[]), Ok(()));
    assert_eq!(drain(2, (1, 1, 1), &[]), Ok(()));
    assert_eq!(drain(1, (1, 1, 1), &[]), Err(SteeringRefusal::IsLast));
    assert_eq!(drain(2, (1, 1, 1), &[2]), Err(SteeringRefusal::IsLast));
    let too_few = SteeringRefusal::TooFewLeft { left: 1, needed: 2 };
    assert_eq!(drain(3, (3, 2, 2), &[3]), Err(too_few));
    assert_eq!(drain(3, (1, 1, 1), &[3]), Err(SteeringRefusal::WaitsFor("n3".into())));
}

#[test]
fn a_node_is_not_drained_into_members_that_lack_memory() {
    let check_pinned = |count, used_mebibytes: u64, pinned| {
        let mut world = world(count, (3, 2, 2), &[]);
        let manager = &mut world.nodes[0].manager;
        let usage =
            NodeUsage { bytes: used_mebibytes << 20, limit_bytes: 100 << 20, ..Default::default() };
        manager.usage.extend((1..=count).map(|it| (NodeKey::of(&format!("n{it}")), usage)));
        manager.check_memory_for_drain(pinned)
    };
    let check = |count, used_mebibytes| check_pinned(count, used_mebibytes, Databases::NONE);
    assert!(check_pinned(4, 50, Databases::ALL).is_err(), "a database moves as a whole");
    assert!(check(4, 70).is_err(), "items cannot fill all of the memory");
    assert_eq!(check(4, 50), Ok(()));
    assert_eq!(check(3, 100), Ok(()), "the other two have every key already");
    let refusal = check(4, 90).unwrap_err();
    assert!(matches!(refusal, SteeringRefusal::LacksMemory(..)) && refusal.yields_to_force());
}
