//! Scripted cases of the coordinators on whole nodes.

use std::time::Duration;

use ringlane_protocol::resp::RedisReply;
use ringlane_simulation::{Connection, Fault, Shape, SimNode, Simulation};

use crate::commands::words;
use crate::explore::tracer;

#[test]
fn writes_wait_for_a_hung_coordinator_once_and_within_their_timeout() {
    for timeout in [Duration::from_secs(5), Duration::from_millis(400)] {
        let mut shape = Shape::new(3, 4);
        let cluster = shape.config.cluster.as_mut().unwrap();
        (cluster.operation_timeout, cluster.dead_after) = (timeout, Duration::from_secs(30));
        let simulation = &mut Simulation::form(1, shape, tracer()).unwrap();
        let mut client = Connection::open(simulation, 0, 0).unwrap();
        simulation.inject(Fault::Pause, 1, Duration::from_secs(20));
        let long_waits = (0..200).filter(|key| {
            let sent = simulation.net.now();
            let replies = client.call(simulation, &[words(&format!("SET key{key} 1"))]).unwrap();
            assert_eq!(replies[0].text(), "OK");
            simulation.net.now() - sent > Duration::from_millis(150)
        });
        assert_eq!(long_waits.count(), 1, "with a timeout of {timeout:?}");
    }
}

#[test]
fn a_conditional_write_that_a_partition_interrupts_does_not_take_effect_later() {
    let simulation = &mut Simulation::form(1, Shape::new(3, 1), tracer()).unwrap();
    simulation.promote(0);
    simulation.pass(Duration::from_secs(2));
    let set_unless = |tag: usize, key: &str, rival: &str| {
        let script = "return(redis.call('GET',KEYS[2]))or(redis.call('SET',KEYS[1],1))";
        words(&format!("EVAL {script} 2 {{{tag}}}{key} {{{tag}}}{rival}"))
    };
    let clients = [(); 40].map(|()| Connection::open(simulation, 0, 0).unwrap());
    for (tag, client) in clients.iter().enumerate() {
        client.send(simulation, &[set_unless(tag, "a", "b")]);
        simulation.pass(Duration::from_micros(100));
    }
    simulation.inject(Fault::Partition, 0, Duration::from_secs(6));
    simulation.pass(Duration::from_secs(4));
    let mut client = Connection::open(simulation, 1, 0).unwrap();
    client.call(simulation, &Vec::from_iter((0..40).map(|tag| set_unless(tag, "b", "a")))).unwrap();
    simulation.pass(Duration::from_secs(15));
    for tag in 0..40 {
        let exists = words(&format!("EXISTS {{{tag}}}a {{{tag}}}b"));
        assert_eq!(client.call(simulation, &[exists]).unwrap(), [RedisReply::Number(1)]);
    }
    let coordinator = simulation.node(0).core_mut(0).engine().coordinator().unwrap();
    assert!(coordinator.counters().transactions_rolled_back > 0);
}

/// Clients of all nodes poll a key whose value grows. Returns how many of their reads a lease has served.
fn poll_a_growing_value(read: &str) -> u64 {
    let mut shape = Shape::new(4, 1);
    shape.config.cluster.as_mut().unwrap().hot_keys.threshold = 10;
    let simulation = &mut Simulation::form(1, shape, tracer()).unwrap();
    let mut writer = Connection::open(simulation, 0, 0).unwrap();
    // Each has the highest value that any client had got when it sent its read.
    let mut readers =
        Vec::from_iter((0..12).map(|at| (Connection::open(simulation, at % 4, 0).unwrap(), 0)));
    readers.iter().for_each(|(reader, _)| reader.send(simulation, &[words(read)]));
    let mut highest = 0_usize;
    for value in 1..=8 {
        // A replica that is cut off from another gets the write late, and a revocation too.
        simulation.inject(Fault::Cut((value + 1) % 4), value % 4, Duration::from_millis(30));
        writer.send(simulation, &[words(&format!("SET {{t}}a {value}"))]);
        for _ in 0..200 {
            simulation.pass(Duration::from_millis(1));
            for (reader, least) in &mut readers {
                for reply in reader.receive(simulation).unwrap() {
                    let found = match reply.list().first().unwrap_or(&reply) {
                        RedisReply::Nothing => 0,
                        other => other.text().parse().unwrap(),
                    };
                    assert!(found >= *least, "{read} returns {found} after {least}");
                    highest = highest.max(found);
                    *least = highest;
                    reader.send(simulation, &[words(read)]);
                }
            }
        }
    }
    assert_eq!((highest, writer.receive(simulation).unwrap().len()), (8, 8));
    let cores = simulation.nodes.iter().flatten().flat_map(SimNode::cores);
    cores.map(|core| core.engine().coordinator().unwrap().counters().leased_reads).sum()
}

#[test]
fn no_read_misses_a_write_that_an_earlier_read_has_seen() {
    assert!(poll_a_growing_value("GET {t}a") > 0);
    assert_eq!(poll_a_growing_value("MGET {t}a {t}b"), 0);
}
