//! Tests of rolling upgrades: clusters whose nodes speak different versions of the inter-node
//! protocol.

use super::*;

fn versions(world: &World) -> Vec<Option<u16>> {
    let running = world.nodes.iter().filter(|node| node.running);
    running.map(|node| node.manager.roster().map(|roster| roster.link_version())).collect()
}

#[test]
fn the_version_rises_when_the_last_old_member_is_upgraded() {
    let mut world = World::new();
    world.start("a", 1, &[1, 2, 3]);
    world.start("b", 2, &[1, 2, 3]);
    world.link_version = 17;
    let old = world.start("c", 3, &[1, 2, 3]);
    world.run(10);
    assert_eq!(versions(&world), [Some(17); 3]);
    world.nodes[old].running = false;
    world.run(10);
    assert_eq!(versions(&world), [Some(17); 2], "the old member may return");
    world.link_version = 18;
    world.start("c", 3, &[1, 2, 3]);
    world.run(10);
    assert_eq!(versions(&world), [Some(18); 3]);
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
