//! Tests of rolling upgrades: clusters whose nodes speak different versions of the inter-node
//! protocol.

use super::*;

fn versions(world: &World) -> Vec<Option<u16>> {
    let running = world.nodes.iter().filter(|node| node.running);
    running.map(|node| node.manager.roster().map(|roster| roster.link_version())).collect()
}

/// Nodes a and b of this release, and c of the previous one.
fn mixed() -> World {
    let mut world = World::new();
    world.start("a", 1, &[1, 2, 3]);
    world.start("b", 2, &[1, 2, 3]);
    world.link_version = 17;
    world.start("c", 3, &[1, 2, 3]);
    world.run(10);
    assert_eq!(versions(&world), [Some(17); 3]);
    world
}

fn replace_c(world: &mut World, link_version: u16) {
    world.nodes[2..].iter_mut().for_each(|node| node.running = false);
    world.link_version = link_version;
    world.start("c", 3, &[1, 2, 3]);
    world.run(10);
    assert_eq!(world.members(world.nodes.len() - 1), ["a", "b", "c"]);
}

fn finalize(world: &mut World) -> Result<(), SteeringRefusal> {
    let checked = world.nodes[0].manager.check_finalize();
    world.deliver(0, ManagerEvent::Finalize);
    world.run(10);
    checked
}

#[test]
fn the_version_rises_when_the_operator_finalizes_the_upgrade() {
    let mut world = mixed();
    assert_eq!(finalize(&mut world), Err(SteeringRefusal::NotUpgraded("c".into())));
    world.nodes[2].running = false;
    world.run(6);
    assert_eq!(finalize(&mut world), Err(SteeringRefusal::Absent("c".into())));
    assert_eq!(versions(&world), [Some(17); 2], "the old member may return");
    replace_c(&mut world, 18);
    assert_eq!(versions(&world), [Some(17); 3], "a refused request does not take effect later");
    assert_eq!(finalize(&mut world), Ok(()));
    assert_eq!(versions(&world), [Some(18); 3]);
}

#[test]
fn an_old_node_may_return_until_the_upgrade_is_finalized() {
    let mut world = mixed();
    for link_version in [18, 17, 18] {
        replace_c(&mut world, link_version);
        assert_eq!(versions(&world), [Some(17); 3]);
        let members = world.nodes[0].manager.members();
        let spoken = Vec::from_iter(members.iter().map(|member| member.link_version));
        assert_eq!(spoken, [18, 18, link_version].map(Some));
    }
}

#[test]
fn an_upgrade_is_not_finalized_while_items_move() {
    let mut world = mixed();
    world.unsettled = true;
    replace_c(&mut world, 18);
    assert_eq!(finalize(&mut world), Err(SteeringRefusal::Rebalancing));
    assert_eq!(versions(&world), [Some(17); 3]);
}

#[test]
fn a_new_cluster_starts_at_the_highest_version_and_admits_no_older_node() {
    let mut world = World::new();
    world.start("a", 1, &[]);
    assert_eq!(versions(&world), [Some(18)]);
    world.link_version = 17;
    world.start("b", 2, &[1]);
    world.run(10);
    assert_eq!(world.members(0), ["a"]);
}
