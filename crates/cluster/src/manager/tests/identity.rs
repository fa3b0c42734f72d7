//! Tests of cluster identity: which clusters merge, and which members decide.

use super::*;

const STRICT: Replication = Replication::new(3, 2, 2).expect("valid");

/// Nodes a, b and c, of which the first is the seed node.
fn three(replication: Replication) -> World {
    let mut world = World { replication, ..World::new() };
    for (id, number) in [("a", 1), ("b", 2), ("c", 3)] {
        world.start(id, number, &[1]);
    }
    world.run(10);
    world
}

#[test]
fn only_a_disposable_minority_removes_the_majority() {
    for (replication, left) in [(STRICT, 3), (Replication::default(), 1)] {
        let mut world = three(replication);
        world.nodes[1..].iter_mut().for_each(|node| node.running = false);
        world.run(60);
        assert_eq!(world.members(0).len(), left);
    }
}

#[test]
fn a_restarted_seed_node_rejoins_and_a_stranger_at_its_address_does_not() {
    for replication in [STRICT, Replication::default()] {
        for (id, members) in [("a", &["a", "b", "c"][..]), ("x", &["x"])] {
            let mut world = three(replication);
            world.nodes[0].running = false;
            let at = world.start(id, 1, &[]);
            world.run(30);
            assert_eq!(world.members(at), members);
        }
    }
}

#[test]
fn a_node_joins_a_cluster_that_it_does_not_name_only_as_a_former_member() {
    for (id, joins) in [("a", true), ("x", false)] {
        let mut world = three(STRICT);
        world.nodes[0].running = false;
        let at = world.start(id, 1, &[9]);
        world.run(30);
        assert_eq!(world.nodes[at].view.is_some(), joins, "{id}");
    }
}

#[test]
fn disposable_clusters_merge_only_if_they_name_each_other() {
    for (join, members) in [([1, 2], 2), ([2, 9], 1)] {
        let mut world = World::new();
        world.start("a", 1, &[1, 2]);
        world.run(5);
        world.nodes[0].running = false;
        world.start("b", 2, &join);
        world.run(15);
        world.nodes[0].running = true;
        world.run(30);
        (0..2).for_each(|at| assert_eq!(world.members(at).len(), members));
    }
}
