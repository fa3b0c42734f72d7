//! Tests of routers: nodes that follow the roster without being on it.

use super::*;

impl World {
    fn start_router(&mut self, id: &str, number: u8, join: &[u8]) -> usize {
        (self.role, self.link_version) = (Role::Router, ringlane_cluster_types::link::VERSION);
        let at = self.start(id, number, join);
        self.role = Role::Data;
        at
    }
}

#[test]
fn routers_in_the_seed_list_neither_delay_a_bootstrap_nor_make_its_quorum() {
    let mut world = World::new();
    world.replication = Replication::new(3, 2, 2).expect("valid");
    world.start_router("r", 1, &[1, 2, 3, 4]);
    world.start_router("s", 2, &[1, 2, 3, 4]);
    world.start("a", 3, &[1, 2, 3, 4]);
    world.run(30);
    assert!(world.nodes.iter().all(|node| node.view.is_none()));
    world.start("b", 4, &[1, 2, 3, 4]);
    world.run(5);
    (0..4).for_each(|at| assert_eq!(world.members(at), ["a", "b"]));
}

#[test]
fn a_cluster_of_link_version_17_refuses_routers_until_it_is_finalized() {
    let mut world = World::new();
    world.link_version = 17;
    world.start("a", 1, &[1, 2]);
    world.link_version = 18;
    world.start("b", 2, &[1, 2]);
    world.run(10);
    let routers = [world.start_router("r", 8, &[1]), world.start_router("s", 9, &[2])];
    world.run(10);
    for router in routers {
        let awaits = world.nodes[router].manager.awaits().expect("it is refused");
        assert!(awaits.contains("run `ringlane cluster finalize`"), "{awaits}");
    }
    assert_eq!(world.nodes[0].manager.members().len(), 2);
    world.nodes[0].running = false;
    world.start("a", 1, &[1, 2]);
    world.run(10);
    world.deliver(1, ManagerEvent::Finalize);
    world.run(20);
    routers.into_iter().for_each(|router| assert_eq!(world.members(router), ["a", "b"]));
}

#[test]
fn a_refused_router_has_no_member_declared_dead_during_an_upgrade() {
    let mut world = World::new();
    world.link_version = 17;
    world.start("a", 1, &[]);
    world.run(5);
    world.start_router("r", 8, &[1, 2, 3, 4]);
    let mut lives = Vec::new();
    for (id, number) in [("b", 2), ("c", 3), ("d", 4)] {
        // Each node accepts the router until it has the roster.
        world.unlinked = true;
        let at = world.start(id, number, &[1]);
        lives.push((at, world.nodes[at].manager.membership.identity().life()));
        world.run(3);
        world.unlinked = false;
        world.run(15);
    }
    assert_eq!(world.members(0), ["a", "b", "c", "d"]);
    for (at, life) in lives {
        assert_eq!(world.nodes[at].manager.membership.identity().life(), life, "it has rejoined");
    }
}

#[test]
fn a_router_that_a_starting_node_has_accepted_keeps_showing_the_refusal() {
    let mut world = World::new();
    world.link_version = 17;
    world.start("a", 1, &[]);
    world.run(5);
    let router = world.start_router("r", 8, &[1, 2]);
    world.unlinked = true;
    world.start("b", 2, &[1]);
    world.run(3);
    assert_eq!(world.nodes[router].manager.living().count(), 1, "it has no roster yet");
    world.unlinked = false;
    world.run(15);
    for _ in 0..30 {
        world.run(1);
        let manager = &world.nodes[router].manager;
        let awaits = manager.awaits().expect("it is refused");
        assert!(awaits.contains("run `ringlane cluster finalize`"), "{awaits}");
        assert_eq!(manager.living().count(), 0);
    }
}

#[test]
fn a_member_that_restarts_as_a_router_leaves_the_roster_and_can_come_back() {
    let mut world = World::new();
    for (id, number) in [("a", 1), ("b", 2), ("c", 3)] {
        world.start(id, number, &[1, 2, 3]);
    }
    world.run(10);
    world.nodes[2].running = false;
    let router = world.start_router("c", 3, &[1, 2]);
    world.run(8);
    [0, 1, router].into_iter().for_each(|at| assert_eq!(world.members(at), ["a", "b"]));
    world.nodes[router].running = false;
    world.start("c", 3, &[1, 2]);
    world.run(10);
    assert_eq!(world.members(0), ["a", "b", "c"]);
}

#[test]
fn routers_move_on_to_the_cluster_that_their_seed_nodes_form_next() {
    let mut world = World::new();
    world.start("a", 1, &[1, 2]);
    world.start("b", 2, &[1, 2]);
    let routers = [world.start_router("r", 8, &[1, 2]), world.start_router("s", 9, &[1, 2])];
    world.run(10);
    (world.nodes[0].running, world.nodes[1].running) = (false, false);
    world.start("c", 1, &[1]);
    world.run(25);
    routers.into_iter().for_each(|router| assert_eq!(world.members(router), ["c"]));
}
