//! Tests of a few cluster managers on a perfect network, where every message arrives in the next
//! step.

use super::*;
use ringlane_cluster_types::fingerprint::ClusterFingerprint;
use ringlane_cluster_types::identity::Role;
use ringlane_cluster_types::status::Health;
use ringlane_cluster_types::version::Version;
use ringlane_types::key::{Database, Databases};

mod admin;
mod identity;
mod routers;
mod upgrading;

const STEP: Duration = Duration::from_millis(20);
/// A node without a cluster has said within this time what it waits for.
const REPORTED_AFTER: Duration = Duration::from_secs(4);

struct World {
    now: Instant,
    nodes: Vec<Node>,
    /// Gossip arrives, but messages between managers do not.
    unlinked: bool,
    /// What a new view brings never arrives.
    unsettled: bool,
    replication: Replication,
    /// That of the nodes started from now on.
    link_version: u16,
    role: Role,
}

struct Node {
    manager: ClusterManager,
    address: SocketAddr,
    running: bool,
    view: Option<Arc<View>>,
    handed_over: bool,
}

fn address(number: u8) -> SocketAddr {
    SocketAddr::new([127, 0, 0, number].into(), 7946)
}

impl World {
    fn new() -> Self {
        Self {
            now: Instant::from_millis(1_700_000_000_000),
            nodes: Vec::new(),
            unlinked: false,
            unsettled: false,
            replication: Replication::default(),
            link_version: ringlane_cluster_types::link::VERSION,
            role: Role::Data,
        }
    }

    fn start(&mut self, id: &str, number: u8, join: &[u8]) -> usize {
        let ring = RingParameters { replicas: self.replication.replicas(), ..Default::default() };
        let terms = ClusterFingerprint::new("test", ring, self.replication);
        let mut membership = MembershipSettings::new(terms);
        membership.join = join.iter().map(|number| address(*number)).collect();
        (membership.link_version, membership.role) = (self.link_version, self.role);
        membership.forget_after = Duration::from_secs(20);
        let boot = Boot(self.now.as_millis());
        let identity = Identity::new(id, boot, address(number), address(number));
        let settings = ManagerSettings {
            membership,
            join_names: Vec::new(),
            ring,
            mode: ringlane_cluster_types::mode::Mode::of_quorums(self.replication),
            replication: self.replication,
            replace_after: Some(Duration::from_secs(10)),
            hint_age: Duration::from_secs(600),
            keeps_data: false,
            is_join_only: false,
            weight: 1,
            core_count: 1,
            zone: Default::default(),
        };
        let seed = boot.0 ^ u64::from(number);
        let node = Node {
            manager: ClusterManager::new(identity, settings, seed),
            address: address(number),
            running: true,
            view: None,
            handed_over: false,
        };
        self.nodes.push(node);
        let at = self.nodes.len() - 1;
        self.deliver(at, ManagerEvent::Start);
        at
    }

    fn deliver(&mut self, at: usize, event: ManagerEvent<'_>) {
        let mut effects = Vec::new();
        self.nodes[at].manager.handle(event, self.now, &mut effects);
        let key = self.nodes[at].manager.identity().key;
        for effect in effects {
            match effect {
                ManagerEffect::Datagram { to, bytes } => {
                    let from = self.nodes[at].address;
                    if let Some(to) = self.find(|node| node.address == to) {
                        self.deliver(to, ManagerEvent::Datagram { from, bytes: &bytes });
                    }
                }
                ManagerEffect::Send { to, bytes } if !self.unlinked => {
                    if let Some(to) = self.find(|node| node.manager.identity().key == to) {
                        self.deliver(to, ManagerEvent::Message { from: key, bytes: &bytes });
                    }
                }
                ManagerEffect::Notice(ManagerNotice::ViewChanged(view)) => {
                    let epoch = view.epoch();
                    self.nodes[at].view = Some(view);
                    if !self.unsettled {
                        self.deliver(at, ManagerEvent::Settled { core: 0, epoch });
                    }
                }
                ManagerEffect::DataRejected(_) => {}
                ManagerEffect::HandedOver => self.nodes[at].handed_over = true,
                _ => {}
            }
        }
    }

    fn find(&self, is: impl Fn(&Node) -> bool) -> Option<usize> {
        self.nodes.iter().position(|node| node.running && is(node))
    }

    fn run(&mut self, seconds: u64) {
        for _ in 0..seconds * 1000 / STEP.as_millis() as u64 {
            self.now = self.now.after(STEP);
            for at in 0..self.nodes.len() {
                let due = self.nodes[at].manager.next_deadline().is_some_and(|d| d <= self.now);
                if self.nodes[at].running && due {
                    self.deliver(at, ManagerEvent::Tick);
                }
            }
        }
    }

    fn members(&self, at: usize) -> Vec<String> {
        let view = self.nodes[at].view.as_ref().expect("it has a view");
        view.roster().members().iter().map(|member| member.id.to_string()).collect()
    }
}

#[test]
fn a_node_without_anybody_to_join_founds_a_cluster_and_others_join_it() {
    let mut world = World::new();
    world.start("a", 1, &[]);
    world.start("b", 2, &[1]);
    world.start("c", 3, &[2]);
    world.run(10);
    (0..3).for_each(|at| assert_eq!(world.members(at), ["a", "b", "c"]));
    let stamp = |at: usize| world.nodes[at].view.as_ref().unwrap().stamp();
    assert!(stamp(0) == stamp(1) && stamp(1) == stamp(2));
}

#[test]
fn of_nodes_that_all_name_each_other_only_one_founds() {
    let mut world = World::new();
    for (id, number) in [("c", 3), ("b", 2), ("a", 1)] {
        world.start(id, number, &[1, 2, 3]);
    }
    world.run(15);
    (0..3).for_each(|at| assert_eq!(world.members(at), ["a", "b", "c"]));
}

/// Ids from "a" on, each with those it joins, start 100 ms apart; the seconds until all agree.
fn seconds_until_formed(lists: &[&[u8]], replication: Replication) -> u64 {
    let mut world = World::new();
    world.replication = replication;
    let ids = ["a", "b", "c"];
    for (at, join) in lists.iter().enumerate().rev() {
        world.start(ids[at], at as u8 + 1, join);
        world.now = world.now.after(Duration::from_millis(100));
    }
    let formed = |world: &World| {
        let roster = |node: &Node| node.view.as_ref().map(|view| view.roster().members().len());
        world.nodes.iter().all(|node| roster(node) == Some(lists.len()))
    };
    for seconds in 0..60 {
        if formed(&world) {
            return seconds;
        }
        world.run(1);
    }
    panic!("no cluster after a minute with {lists:?}");
}

#[test]
fn any_sensible_lists_form_a_cluster_within_seconds() {
    let (one, strict) = (Replication::default(), Replication::new(3, 2, 2).expect("valid"));
    let lists: [(&str, &[&[u8]]); 7] = [
        ("all", &[&[1, 2, 3], &[1, 2, 3], &[1, 2, 3]]),
        ("all others", &[&[2, 3], &[1, 3], &[1, 2]]),
        ("one seed, which names itself", &[&[1], &[1], &[1]]),
        ("one seed, which names nobody", &[&[], &[1], &[1]]),
        ("the next one", &[&[2], &[3], &[1]]),
        ("two nodes, each other", &[&[2], &[1]]),
        ("the last one as seed", &[&[3], &[3], &[3]]),
    ];
    for (name, lists) in lists {
        for replication in [one, strict] {
            let seconds = seconds_until_formed(lists, replication);
            assert!(seconds <= 5, "{name}: {seconds} s at {replication:?}");
        }
    }
}

#[test]
fn a_newcomer_that_reaches_few_of_its_list_founds_nothing_and_says_why() {
    let mut world = World::new();
    let stray = world.start("stray", 9, &[1, 2, 3]);
    world.run(60);
    assert!(world.nodes[stray].view.is_none());
    world.now = world.now.after(REPORTED_AFTER);
    let mut effects = Vec::new();
    world.nodes[stray].manager.handle(ManagerEvent::Tick, world.now, &mut effects);
    let lines = effects.iter().filter_map(|effect| match effect {
        ManagerEffect::Log(line) => Some(line.text.as_str()),
        _ => None,
    });
    let waits = "no cluster yet: waiting for an answer from 127.0.0.1:7946, 127.0.0.2:7946, \
                 127.0.0.3:7946";
    assert_eq!(lines.collect::<Vec<_>>(), [waits]);
}

/// A service whose name stands for all nodes that run, as far as they are known yet.
#[test]
fn a_node_that_joins_by_name_waits_until_the_name_has_an_address() {
    let mut world = World::new();
    for (id, number) in [("a", 1), ("b", 2)] {
        let at = world.start(id, number, &[]);
        let ClusterManager { settings, .. } = &world.nodes[at].manager;
        let settings =
            ManagerSettings { join_names: vec!["nodes:7946".into()], ..settings.clone() };
        let identity = world.nodes[at].manager.identity().clone();
        world.nodes[at].manager = ClusterManager::new(identity, settings, 5 + u64::from(number));
        world.nodes[at].view = None;
        world.deliver(at, ManagerEvent::Start);
    }
    world.run(30);
    assert!(world.nodes.iter().all(|node| node.view.is_none()), "neither knows of the other");
    let waits = world.nodes[0].manager.awaits();
    assert_eq!(waits.as_deref(), Some("waiting for an answer from nodes:7946"));
    for at in 0..2 {
        let addresses = &[address(2), address(1)];
        world.deliver(at, ManagerEvent::Resolved { name: "nodes:7946", addresses });
        // A failure later does no harm.
        world.deliver(at, ManagerEvent::Resolved { name: "nodes:7946", addresses: &[] });
    }
    world.run(5);
    (0..2).for_each(|at| assert_eq!(world.members(at), ["a", "b"]));
}

#[test]
fn without_the_first_of_them_the_next_one_founds() {
    let mut world = World::new();
    world.start("c", 3, &[1, 2, 3]);
    world.start("b", 2, &[1, 2, 3]);
    world.run(25);
    (0..2).for_each(|at| assert_eq!(world.members(at), ["b", "c"]));
}

#[test]
fn nobody_founds_while_one_who_may_know_of_a_cluster_is_remembered() {
    let mut world = World::new();
    world.start("a", 1, &[]);
    world.unlinked = true;
    let b = world.start("b", 2, &[1, 2]);
    world.run(2);
    world.nodes[0].running = false;
    world.run(18);
    assert!(world.nodes[b].view.is_none(), "its first data would be what others have already");
    world.run(30);
    assert_eq!(world.members(b), ["b"]);
}

#[test]
fn fewer_than_a_write_quorum_found_no_cluster_that_promises_quorums() {
    let mut world = World::new();
    world.replication = Replication::new(3, 2, 2).expect("valid");
    let b = world.start("b", 2, &[1, 2, 3]);
    world.run(40);
    assert!(world.nodes[b].view.is_none());
    world.start("c", 3, &[1, 2, 3]);
    world.run(10);
    assert_eq!(world.members(b), ["b", "c"]);
}

#[test]
fn a_half_of_those_listed_founds_no_cluster_that_promises_quorums() {
    let mut world = World::new();
    world.replication = Replication::new(3, 2, 2).expect("valid");
    let a = world.start("a", 1, &[1, 2, 3, 4]);
    world.start("b", 2, &[1, 2, 3, 4]);
    world.run(40);
    assert!(world.nodes[a].view.is_none(), "the others may have replaced both");
    world.start("c", 3, &[1, 2, 3, 4]);
    world.run(10);
    assert_eq!(world.members(a), ["a", "b", "c"]);
}

#[test]
fn a_dead_node_stays_a_member_for_a_while_and_is_then_removed() {
    let mut world = World::new();
    world.start("a", 1, &[]);
    world.start("b", 2, &[1]);
    let c = world.start("c", 3, &[1]);
    world.run(10);
    world.nodes[c].running = false;
    world.run(12);
    assert_eq!(world.members(0), ["a", "b", "c"]);
    world.run(30);
    (0..2).for_each(|at| assert_eq!(world.members(at), ["a", "b"]));
}

/// The members on whom keys are placed, after one of `count` nodes has been dead for a while, and after
/// it has returned.
fn placed_without_one_and_after(count: u8, replication: Replication) -> (usize, usize) {
    let mut world = World::new();
    world.replication = replication;
    for number in 1..=count {
        world.start(&format!("n{number}"), number, &[1, 2, 3]);
    }
    world.run(15);
    let placed = |world: &World| {
        let view = world.nodes[0].view.as_ref().expect("it has a view");
        assert_eq!(view.roster().members().len(), count as usize, "nobody has lost its seat");
        view.ring().shares().iter().filter(|share| **share > 0).count()
    };
    world.nodes[1].running = false;
    world.run(10);
    assert_eq!(placed(&world), count as usize, "it has just died");
    world.run(7);
    let without = placed(&world);
    world.nodes[1].running = true;
    world.run(5);
    (without, placed(&world))
}

#[test]
fn a_dead_node_is_replaced_until_it_returns_if_that_is_safe_and_others_can() {
    let quorums = |n, w, r| Replication::new(n, w, r).expect("valid");
    for replication in [quorums(2, 1, 1), quorums(2, 2, 2)] {
        assert_eq!(placed_without_one_and_after(3, replication), (2, 3), "{replication:?}");
    }
    assert_eq!(placed_without_one_and_after(4, quorums(3, 2, 2)), (3, 4));
    // In order: all three nodes are needed; one replica serves reads alone; no other copies exist.
    for replication in [quorums(3, 2, 2), quorums(2, 2, 1), quorums(1, 1, 1)] {
        assert_eq!(placed_without_one_and_after(3, replication), (3, 3), "{replication:?}");
    }
}

#[test]
fn a_minority_replaces_nobody_when_the_others_are_back() {
    let mut world = World::new();
    world.replication = Replication::new(2, 2, 2).expect("valid");
    for number in 1..=5 {
        world.start(&format!("n{number}"), number, &[1, 2, 3]);
    }
    world.run(15);
    let epoch = |world: &World| world.nodes[0].view.as_ref().expect("it has a view").epoch();
    let before = epoch(&world);
    world.nodes[2..].iter_mut().for_each(|node| node.running = false);
    world.run(18);
    world.nodes[2..].iter_mut().for_each(|node| node.running = true);
    world.run(10);
    assert_eq!(epoch(&world), before);
}

#[test]
fn a_restarted_node_is_a_member_under_its_new_boot() {
    let mut world = World::new();
    world.start("a", 1, &[]);
    world.start("b", 2, &[1]);
    let first = world.start("c", 3, &[1]);
    world.run(10);
    world.nodes[first].running = false;
    world.run(2);
    let second = world.start("c", 3, &[1]);
    world.run(15);
    let boot = world.nodes[second].manager.identity().boot;
    let roster = world.nodes[0].view.as_ref().unwrap().roster().clone();
    assert!(roster.has(NodeKey::of("c"), boot));
}

#[test]
fn a_restarted_node_is_added_though_others_still_wait_for_its_former_boot() {
    let mut world = World::new();
    world.start("a", 1, &[]);
    world.start("b", 2, &[1]);
    let first = world.start("c", 3, &[1]);
    world.run(10);
    world.unsettled = true;
    world.start("d", 4, &[1]);
    world.run(5);
    world.nodes[first].running = false;
    world.run(2);
    let second = world.start("c", 3, &[1]);
    world.run(15);
    let boot = world.nodes[second].manager.identity().boot;
    let roster = world.nodes[0].view.as_ref().unwrap().roster().clone();
    assert!(roster.has(NodeKey::of("c"), boot));
}

#[test]
fn a_leaving_node_is_removed_and_hears_when_it_may_go() {
    let mut world = World::new();
    world.start("a", 1, &[]);
    let b = world.start("b", 2, &[1]);
    world.run(10);
    world.deliver(b, ManagerEvent::Leave);
    world.run(10);
    assert_eq!(world.members(0), ["a"]);
    assert!(world.nodes[b].handed_over);
}

#[test]
fn a_leaving_node_waits_for_those_that_it_cannot_reach_any_more() {
    let mut world = World::new();
    world.start("a", 1, &[]);
    let b = world.start("b", 2, &[1]);
    let c = world.start("c", 3, &[1]);
    world.run(10);
    world.unsettled = true;
    world.deliver(b, ManagerEvent::Leave);
    world.run(2);
    assert_eq!(world.members(b), ["a", "c"]);
    let epoch = world.nodes[b].view.as_ref().unwrap().epoch();
    [0, c].into_iter().for_each(|at| world.nodes[at].running = false);
    world.run(8);
    assert!(!world.nodes[b].handed_over, "no node has reported that it copied anything");
    for at in [0, c] {
        world.nodes[at].running = true;
        world.deliver(at, ManagerEvent::Settled { core: 0, epoch });
    }
    world.run(10);
    assert!(world.nodes[b].handed_over);
}

#[test]
fn a_flush_reaches_those_that_come_back_later() {
    let mut world = World::new();
    world.start("a", 1, &[]);
    let b = world.start("b", 2, &[1]);
    world.run(10);
    world.nodes[b].running = false;
    let flushed = Flushed::of(Databases::only(Database::FIRST), Version(77));
    world.deliver(0, ManagerEvent::Flush(flushed));
    world.nodes[b].running = true;
    world.run(5);
    assert_eq!(world.nodes[b].manager.flushed, flushed);
}

#[test]
fn a_node_whose_link_is_lost_is_called_until_its_host_refuses() {
    let mut world = World::new();
    world.start("a", 1, &[]);
    world.start("b", 2, &[1]);
    world.run(10);
    let b = world.nodes[1].manager.identity().clone();
    let calls = |world: &mut World, event| {
        let mut effects = Vec::new();
        world.nodes[0].manager.handle(event, world.now, &mut effects);
        effects
            .iter()
            .filter(|effect| matches!(effect, ManagerEffect::ProbeListener { .. }))
            .count()
    };
    world.nodes[1].running = false;
    assert_eq!(calls(&mut world, ManagerEvent::LinkLost { node: b.key }), 1, "called at once");
    world.now = world.now.after(Duration::from_millis(60));
    assert_eq!(calls(&mut world, ManagerEvent::Tick), 1, "and again, as it may be about to close");
    let elsewhere = ManagerEvent::ConnectionRefused { node: b.key, address: address(9) };
    assert_eq!(calls(&mut world, elsewhere), 0);
    let health = |world: &World| {
        let members = world.nodes[0].manager.members();
        members.iter().find(|member| member.key == b.key).map(|member| member.health)
    };
    assert_eq!(health(&world), Some(Health::Alive), "that was another place");
    assert_eq!(
        calls(&mut world, ManagerEvent::ConnectionRefused { node: b.key, address: b.link }),
        0
    );
    assert_eq!(health(&world), Some(Health::Suspect));
    world.run(2);
    assert_eq!(health(&world), Some(Health::Dead));
    assert_eq!(calls(&mut world, ManagerEvent::LinkLost { node: b.key }), 0, "that is known");
}

#[test]
fn a_node_without_others_does_not_wait_for_them_when_it_leaves() {
    let mut world = World::new();
    world.start("a", 1, &[]);
    world.start("stray", 3, &[9]);
    world.run(10);
    for at in 0..2 {
        world.deliver(at, ManagerEvent::Leave);
        assert!(world.nodes[at].handed_over, "node {at}");
    }
}

#[test]
fn a_node_that_cannot_reach_others_waits_for_them_when_it_leaves() {
    let mut world = World::new();
    world.start("a", 1, &[]);
    world.start("b", 2, &[1]);
    world.run(10);
    world.nodes[1].running = false;
    world.deliver(0, ManagerEvent::Leave);
    world.run(8);
    assert!(!world.nodes[0].handed_over);
}

#[test]
fn a_flush_that_a_member_has_seen_in_the_future_is_not_passed_on_until_then() {
    let mut world = World::new();
    world.start("a", 1, &[]);
    world.start("b", 2, &[1]);
    world.run(10);
    let from = world.nodes[1].manager.identity().key;
    let version = Version::at(world.now.after(Duration::from_secs(40)));
    let flushed = Flushed::of(Databases::ALL, version);
    let report = |world: &mut World| {
        let mut bytes = Vec::new();
        NodeMessage::Status { stamp: 0, epoch: 0, settled: 0, flushed, hot: &[] }.write(&mut bytes);
        world.deliver(0, ManagerEvent::Message { from, bytes: &bytes });
        world.nodes[0].manager.flushed
    };
    assert_eq!(report(&mut world), Flushed::NOTHING);
    world.run(11);
    assert_eq!(report(&mut world), flushed, "the one who says so may be right by now");
}

#[test]
fn a_node_that_joins_another_history_misses_nobody_of_its_own() {
    let mut world = World::new();
    world.start("a", 1, &[]);
    world.run(2);
    let (b, c) = (world.start("b", 2, &[1]), world.start("c", 3, &[1]));
    world.run(5);
    world.unlinked = true;
    world.nodes[c].running = false;
    world.run(40);
    let manager = &mut world.nodes[b].manager;
    assert_eq!(manager.gone.len(), 1, "nobody can decide to remove it");
    manager.restart_empty("another history wins", world.now, &mut Vec::new());
    assert!(manager.gone.is_empty() && manager.roster().is_none());
    // Every node that counts as gone must be a member; the manager asserts this.
    world.run(5);
}
