//! Counts the instructions per write on the one thread that all writes of a store's leader pass.
//!
//! That thread runs the replicator. Here it has neither clients nor keys, so all its work is serial.

use ringlane_harness::{has_tool, require};
use ringlane_simulation::{Connection, Shape, Simulation};
use ringlane_types::key::Key;

use super::callgrind;
use crate::commands::{Words, error_of, words};

const PIPELINE: usize = 16;
const VALUE_BYTES: usize = 100;
const ROUNDS: usize = 8;
/// Two million writes a second, on a CPU that executes three billion instructions in that time.
const INSTRUCTIONS_MAX: u64 = 1500;

/// A pipeline of writes to the keys of `core`.
fn writes(simulation: &mut Simulation, node: usize, core: usize) -> Vec<Words> {
    let engine = simulation.node(node).core_mut(0).engine();
    let keys = (0..).map(|number| format!("key:{number:08}"));
    let keys = keys.filter(|key| engine.core_of(Key::from(key.as_bytes())) as usize == core);
    let write = |key| words(&format!("SET {key} {}", "v".repeat(VALUE_BYTES)));
    keys.take(PIPELINE).map(write).collect()
}

/// Lets each client send its pipeline, and waits for all replies.
fn run_round(simulation: &mut Simulation, clients: &mut [(Connection, Vec<Words>)]) {
    clients.iter().for_each(|(client, writes)| client.send(simulation, writes));
    let mut missing = clients.len() * PIPELINE;
    for _ in 0..100_000 {
        let due = clients.iter().filter_map(|(client, _)| client.readable_at(simulation)).min();
        simulation.step(due);
        for (client, _) in clients.iter_mut() {
            let replies = client.receive(simulation).expect("the connection stays open");
            assert_eq!(replies.iter().find_map(error_of), None);
            missing -= replies.len();
        }
        if missing == 0 {
            return;
        }
    }
    panic!("{missing} writes have no reply");
}

fn serial_instructions(threads: usize) -> u64 {
    // Each shard reserves addresses for all of the memory, and valgrind has few.
    let shape = Shape::new(3, threads)
        .with_memory(threads as u64 * (2 << 20))
        .with_disk()
        .with_replicated_log();
    let mut simulation = Simulation::form(1, Shape { turn_chance: 1.0, ..shape }, None).unwrap();
    let leader = simulation.leaders()[0];
    (0..3).for_each(|node| simulation.node(node).counted_threads = 0..usize::from(node == leader));
    let mut clients = Vec::from_iter((1..threads).map(|core| {
        let client = Connection::open(&mut simulation, leader, core).expect("the node runs");
        (client, writes(&mut simulation, leader, core))
    }));
    run_round(&mut simulation, &mut clients);
    let rounds = || (0..ROUNDS).for_each(|_| run_round(&mut simulation, &mut clients));
    callgrind::count(rounds) / (ROUNDS * (threads - 1) * PIPELINE) as u64
}

#[test]
#[ignore = "takes long: .ci/run slow"]
fn instructions() {
    if !callgrind::is_running() {
        require!(has_tool("valgrind"), "valgrind");
        return callgrind::run_test("cost::ceiling::instructions");
    }
    // The links of three nodes with 64 threads would need more than 20,000 descriptors.
    let [few, many] = [8, 32].map(serial_instructions);
    println!("serial instructions per write: {few} on 8 threads, {many} on 32");
    assert!(many <= few, "the work per write grows with the threads");
    assert!(cfg!(debug_assertions) || few <= INSTRUCTIONS_MAX);
}
