//! Scripted cases of clients in a strict cluster whose members change.

use std::time::Duration;

use ringlane_protocol::resp::RedisReply;
use ringlane_simulation::{Connection, Shape, SimNode, Simulation};

use super::protocol::Protocol;

pub type Pipeline = Vec<Vec<String>>;

pub fn pipeline(lines: impl IntoIterator<Item = String>) -> Pipeline {
    lines.into_iter().map(|line| line.split(' ').map(String::from).collect()).collect()
}

pub fn call(simulation: &mut Simulation, node: usize, commands: &Pipeline) -> Vec<RedisReply> {
    let mut connection = Connection::open(simulation, node, 0).expect("the node runs");
    let replies = connection.call(simulation, commands).unwrap();
    connection.close(simulation);
    replies
}

/// Forms a cluster in which node 2 leads, if one node does.
pub fn form(protocol: Protocol, shape: Shape) -> Simulation {
    let mut simulation = Simulation::form(1, protocol.apply(shape), None).unwrap();
    if protocol == Protocol::Leader {
        simulation.promote(2);
        let leads =
            |simulation: &Simulation| simulation.leaders() == [2] && simulation.is_healthy();
        simulation.wait_for("node 2 leads", leads).unwrap();
    }
    simulation
}

/// Sends one pipeline again and again.
struct Repeater {
    connection: Connection,
    commands: Pipeline,
    replies: Vec<RedisReply>,
    sent: usize,
}

impl Repeater {
    fn new(simulation: &mut Simulation, node: usize, commands: Pipeline) -> Self {
        let connection = Connection::open(simulation, node, 0).expect("the node runs");
        Self { connection, commands, replies: Vec::new(), sent: 0 }
    }
}

/// Keeps the clients busy until `is_done`.
fn repeat(
    simulation: &mut Simulation,
    clients: &mut [Repeater],
    is_done: impl Fn(&Simulation) -> bool,
) {
    let limit = simulation.net.now() + Duration::from_secs(20);
    while !is_done(simulation) {
        assert!(simulation.net.now() < limit, "the event does not happen");
        simulation.pass(Duration::from_micros(200));
        for client in &mut *clients {
            client.replies.extend(client.connection.receive(simulation).expect("its node runs"));
            if client.replies.len() == client.sent {
                client.connection.send(simulation, &client.commands);
                client.sent += client.commands.len();
            }
        }
    }
}

fn repeat_for(simulation: &mut Simulation, clients: &mut [Repeater], millis: u64) {
    let until = simulation.net.now() + Duration::from_millis(millis);
    repeat(simulation, clients, |it| it.net.now() >= until);
}

#[test]
fn mget_and_exists_of_one_tag_never_see_half_a_write() {
    Protocol::for_each(read_while_two_keys_change);
}

fn read_while_two_keys_change(protocol: Protocol) {
    let mut simulation = form(protocol, Shape::new(3, 2));
    let mut clients = [
        &["MSET {t}a 1 {t}b 1", "MSET {t}a 2 {t}b 2", "DEL {t}a {t}b"][..],
        &["MGET {t}a {t}b"],
        &["EXISTS {t}a {t}b"],
        // A leader can execute a whole pipeline between two reads, which then see only its last write.
        &["MSET {t}a 2 {t}b 2"],
    ]
    .into_iter()
    .zip((0..3).cycle())
    .map(|(lines, node)| {
        Repeater::new(&mut simulation, node, pipeline(lines.iter().map(|it| it.to_string())))
    })
    .collect::<Vec<_>>();
    repeat_for(&mut simulation, &mut clients, 1500);
    let texts = |client: &Repeater| {
        let text = |reply: &RedisReply| match reply.number() {
            Some(number) => number.to_string(),
            None => reply.list().iter().map(RedisReply::text).collect(),
        };
        Vec::from_iter(std::collections::BTreeSet::from_iter(client.replies.iter().map(text)))
    };
    assert_eq!(texts(&clients[1]), ["", "11", "22"]);
    assert_eq!(texts(&clients[2]), ["0", "2"]);
}

#[test]
fn mget_of_one_tag_is_repeated_elsewhere_when_its_coordinator_dies() {
    Protocol::for_each(read_while_a_node_dies);
}

fn read_while_a_node_dies(protocol: Protocol) {
    for nodes in [3, 4] {
        let mut simulation = form(protocol, Shape::new(nodes, 1));
        let mut clients = Vec::from_iter((0..24).map(|tag| {
            let commands = pipeline([format!("MGET {{{tag}}}a {{{tag}}}b")]);
            Repeater::new(&mut simulation, tag % 2, commands)
        }));
        repeat_for(&mut simulation, &mut clients, 20);
        simulation.crash(2);
        repeat_for(&mut simulation, &mut clients, 300);
        for client in &clients {
            assert_eq!(client.replies.iter().find(|reply| reply.list().len() != 2), None);
        }
    }
}

#[test]
fn a_stopping_node_fails_no_write_that_it_coordinates() {
    Protocol::for_each(write_while_a_node_leaves);
}

fn write_while_a_node_leaves(protocol: Protocol) {
    for nodes in [3, 4] {
        let mut simulation = form(protocol, Shape::new(nodes, 2));
        let mut clients = [0, 1].map(|node| {
            let commands = pipeline((0..60).map(|key| format!("INCR {}", key % 40)));
            Repeater::new(&mut simulation, node, commands)
        });
        repeat_for(&mut simulation, &mut clients, 20);
        let epoch = simulation.epoch();
        assert!(simulation.leave(2));
        repeat(&mut simulation, &mut clients, |it| it.epoch() > epoch);
        let before = clients.each_ref().map(|client| client.replies.len());
        repeat_for(&mut simulation, &mut clients, 200);
        for (client, before) in clients.iter().zip(before) {
            assert!(client.replies.len() > before + 120, "the writes go on");
            assert_eq!(client.replies.iter().find(|it| it.number().is_none()), None);
        }
    }
}

#[test]
fn the_replacement_of_a_dead_node_blocks_no_queue() {
    Protocol::for_each(move_jobs_while_a_node_is_replaced);
}

fn move_jobs_while_a_node_is_replaced(protocol: Protocol) {
    const QUEUES: usize = 24;
    let for_queues =
        |line: &str| pipeline((0..QUEUES).map(|queue| line.replace('#', &format!("{{{queue}}}"))));
    let mut simulation = form(protocol, Shape::new(3, 1));
    call(&mut simulation, 0, &for_queues("RPUSH #:a job"));
    simulation.crash(2);
    simulation.pass(Duration::from_secs(1));
    let moves = for_queues("LMOVE #:a #:b LEFT LEFT").into_iter();
    let moves = moves.zip(for_queues("LMOVE #:b #:a LEFT LEFT")).enumerate();
    let mut clients = Vec::from_iter(moves.map(|(queue, (there, back))| {
        Repeater::new(&mut simulation, queue % 2, vec![there, back])
    }));
    let (epoch, new) = (simulation.epoch(), simulation.grow());
    repeat(&mut simulation, &mut clients, |it| it.epoch() > epoch);
    repeat_for(&mut simulation, &mut clients, 50);
    simulation.pass(Duration::from_secs(3));

    let cores = simulation.nodes.iter().flatten().flat_map(SimNode::cores);
    let mut decided = 0;
    for coordinator in cores.filter_map(|core| core.engine().coordinator()) {
        assert_eq!(coordinator.transactions_in_doubt(), 0);
        decided += coordinator.counters().transactions_rolled_back;
    }
    if protocol == Protocol::Coordinators {
        assert!(decided > 0, "the new view has interrupted no transaction");
    }
    for reply in call(&mut simulation, new, &for_queues("EXISTS #:a #:b")) {
        assert_eq!(reply.number(), Some(1));
    }
}

#[test]
fn keys_that_are_deleted_or_expire_while_ranges_move_stay_absent_when_the_tombstones_overflow() {
    for (is_join, removal) in [(true, "DEL #"), (false, "DEL #"), (true, "PEXPIRE # 20")] {
        let mut shape = Shape::new(4, 1);
        let cluster = shape.config.cluster.as_mut().expect("it has several nodes");
        cluster.tombstone_bytes_max = Some(256 << 10);
        (cluster.rebalance_bytes_per_second, cluster.leave_timeout) =
            (1 << 20, Duration::from_secs(20));
        let mut simulation = Simulation::form(1, shape, None).unwrap();
        let for_keys =
            |line: &str| pipeline((0..1000).map(|it| line.replace('#', &it.to_string())));
        call(&mut simulation, 0, &for_keys(&format!("SET # {}", "v".repeat(8000))));
        let epoch = simulation.epoch();
        assert!(if is_join { simulation.grow() > 0 } else { simulation.leave(1) });
        simulation.wait_for("the members change", |it| it.epoch() > epoch).unwrap();
        let deleted = call(&mut simulation, 0, &for_keys(removal));
        assert!(deleted.iter().all(|reply| reply.number() == Some(1)));
        simulation.pass(Duration::from_millis(30));
        call(&mut simulation, 0, &for_keys("EXISTS #"));
        let churn = (0..12_000).flat_map(|it| [format!("SET x{it} v"), format!("DEL x{it}")]);
        call(&mut simulation, 0, &pipeline(churn));
        let shard = simulation.node(0).core_mut(0).engine().shard();
        assert!(shard.tombstone_horizon() > Default::default(), "no tombstone was dropped");
        assert!(!simulation.is_healthy(), "the ranges have moved already");
        simulation.wait_for("the ranges have moved", Simulation::is_healthy).unwrap();
        let found = call(&mut simulation, 0, &for_keys("EXISTS #"));
        assert_eq!(found.iter().filter(|reply| reply.number() != Some(0)).count(), 0);
    }
}
