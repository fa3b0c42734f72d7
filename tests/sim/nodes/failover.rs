//! Checks how long clients go without service when a node dies, is cut off, joins or leaves.
//!
//! The clock is virtual, so the bounds do not depend on the machine. `tests/cluster` checks with real
//! processes that the service returns, and that no acknowledged write is lost.

use std::time::Duration;

use ringlane_config::ClusterConfig;
use ringlane_protocol::resp::RedisReply;
use ringlane_simulation::{Connection, Fault, Shape, Simulation};

use super::members::form;
use super::protocol::Protocol;

/// The longest time without service for a key, and the time after an event from which no request fails.
const GAP_MAX: Duration = Duration::from_secs(3);
/// The longest time that a node takes to leave.
const LEAVE_MAX: Duration = Duration::from_secs(5);
/// A time in which the failures would have to end, and then stay away.
const OBSERVED: Duration = Duration::from_secs(5);
/// The pause between two requests of a client.
const PAUSE: Duration = Duration::from_millis(10);
const KEYS: usize = 30;

/// Writes and reads one key after another, and repeats a request until it succeeds.
struct Client {
    node: usize,
    connection: Connection,
    successes: usize,
    is_waiting: bool,
    /// Whether its node may close the connection, as a store does if it loses the reply to a write.
    may_be_closed: bool,
    served_at: Duration,
    failed_at: Duration,
    longest_gap: Duration,
}

impl Client {
    fn step(&mut self, simulation: &mut Simulation) {
        let now = simulation.net.now();
        self.longest_gap = self.longest_gap.max(now - self.served_at);
        let Some(replies) = self.connection.receive(simulation) else {
            assert!(self.may_be_closed, "n{} has closed the connection", self.node);
            self.connection = Connection::open(simulation, self.node, 0).expect("the node runs");
            self.is_waiting = false;
            self.failed_at = now;
            return;
        };
        for reply in replies {
            self.is_waiting = false;
            match reply {
                RedisReply::Error(_) => self.failed_at = now,
                _ => (self.served_at, self.successes) = (now, self.successes + 1),
            }
        }
        if !std::mem::replace(&mut self.is_waiting, true) {
            let key = format!("{}:{}", self.node, self.successes / 3 % KEYS);
            let commands = [vec!["SET", &key, "1"], vec!["INCR", &key], vec!["GET", &key]];
            self.connection.send(simulation, &commands[self.successes % 3..][..1]);
        }
    }
}

/// A cluster with a client at some of its nodes.
struct Scene {
    simulation: Simulation,
    clients: Vec<Client>,
}

impl Scene {
    fn new(
        protocol: Protocol,
        nodes: usize,
        client_nodes: &[usize],
        configure: fn(&mut ClusterConfig),
    ) -> Self {
        let mut shape = Shape::new(nodes, 1);
        configure(shape.config.cluster.as_mut().expect("it has several nodes"));
        let mut simulation = form(protocol, shape);
        let client = |&node: &usize| Client {
            node,
            connection: Connection::open(&mut simulation, node, 0).expect("the node runs"),
            successes: 0,
            is_waiting: false,
            may_be_closed: false,
            served_at: simulation.net.now(),
            failed_at: Duration::ZERO,
            longest_gap: Duration::ZERO,
        };
        let clients = client_nodes.iter().map(client).collect();
        let mut scene = Self { simulation, clients };
        scene.run(Duration::from_secs(1));
        scene
    }

    fn run(&mut self, time: Duration) {
        for _ in 0..time.as_millis() / PAUSE.as_millis() {
            self.simulation.pass(PAUSE);
            self.clients.iter_mut().for_each(|client| client.step(&mut self.simulation));
        }
    }

    /// Runs after an event, and checks that the clients of `nodes` are served again in time.
    fn assert_recovery(&mut self, event: &str, nodes: &[usize]) {
        let begun = self.simulation.net.now();
        for client in self.clients.iter_mut().filter(|client| nodes.contains(&client.node)) {
            (client.served_at, client.longest_gap) = (begun, Duration::ZERO);
        }
        self.run(OBSERVED);
        for client in self.clients.iter().filter(|client| nodes.contains(&client.node)) {
            let (gap, failing) = (client.longest_gap, client.failed_at.saturating_sub(begun));
            let outcome =
                format!("{event}, n{}: gap of {gap:?}, failures for {failing:?}", client.node);
            println!("{outcome}");
            assert!(gap < GAP_MAX && failing < GAP_MAX, "{outcome}");
        }
    }
}

fn default_timers(cluster: &mut ClusterConfig) {
    let ClusterConfig { probe_period, dead_after, operation_timeout, .. } =
        ClusterConfig::new(cluster.listen);
    *cluster = ClusterConfig { probe_period, dead_after, operation_timeout, ..cluster.clone() };
}

/// Silence is noticed only by a timeout, which is longer than [`GAP_MAX`] by default.
fn short_timers(cluster: &mut ClusterConfig) {
    cluster.probe_period = Duration::from_millis(300);
    (cluster.dead_after, cluster.operation_timeout) =
        (Duration::from_secs(1), Duration::from_secs(1));
}

#[test]
fn service_returns_within_three_seconds_of_a_crash() {
    let crash_and_restart = |mut scene: Scene| {
        // A store rightly closes the connection of a write that is in flight.
        scene.simulation.pass(PAUSE);
        scene.simulation.crash(2);
        scene.assert_recovery("crash", &[0, 1]);
        scene.simulation.start(2);
        scene.assert_recovery("restart", &[0, 1]);
    };
    Protocol::for_each(|protocol| {
        for nodes in [3, 5] {
            crash_and_restart(Scene::new(protocol, nodes, &[0, 1], default_timers));
        }
    });
    let one_copy: fn(&mut ClusterConfig) = |cluster| {
        default_timers(cluster);
        cluster.replication = ClusterConfig::replication(1, 1, 1).unwrap();
    };
    crash_and_restart(Scene::new(Protocol::Coordinators, 3, &[0, 1], one_copy));
}

#[test]
fn a_partition_stops_the_majority_for_less_than_three_seconds() {
    Protocol::for_each(|protocol| {
        let mut scene = Scene::new(protocol, 3, &[0, 1, 2], short_timers);
        for client in &mut scene.clients {
            client.may_be_closed = protocol == Protocol::Leader;
        }
        assert!(scene.simulation.inject(Fault::Partition, 2, OBSERVED));
        scene.assert_recovery("partition", &[0, 1]);
        assert!(scene.clients[2].longest_gap > GAP_MAX, "the minority is not served");
        scene.assert_recovery("healing", &[0, 1, 2]);
    });
}

#[test]
fn service_is_whole_within_three_seconds_after_a_link_has_healed() {
    Protocol::for_each(|protocol| {
        let mut scene = Scene::new(protocol, 3, &[0, 1, 2], short_timers);
        assert!(scene.simulation.inject(Fault::Cut(1), 0, GAP_MAX));
        scene.run(GAP_MAX);
        assert!(scene.clients.iter().all(|client| client.longest_gap < GAP_MAX));
        scene.assert_recovery("healing", &[0, 1, 2]);
    });
}

#[test]
fn a_join_or_a_departure_troubles_clients_for_less_than_three_seconds() {
    Protocol::for_each(|protocol| {
        let mut scene = Scene::new(protocol, 3, &[0, 1], default_timers);
        scene.simulation.grow();
        scene.assert_recovery("join", &[0, 1]);
        assert!(scene.simulation.leave(2));
        scene.assert_recovery("departure", &[0, 1]);
        assert!(OBSERVED <= LEAVE_MAX && scene.simulation.nodes[2].is_none(), "the node has left");
    });
}
