//! Counts the instructions per write on the threads that all writes of a node pass: the one that writes the
//! write-ahead log, and on a store's leader the one that runs the replicator.
//!
//! The replicator's thread has neither clients nor keys here, so all its work is serial.

use ringlane_harness::{has_tool, require};
use ringlane_simulation::{Connection, Shape, Simulation};
use ringlane_types::key::Key;

use super::{await_replies, callgrind};
use crate::commands::{Words, words};

const PIPELINE: usize = 16;
const VALUE_BYTES: usize = 100;
const ROUNDS: usize = 8;
/// Two million writes a second, on a CPU that executes three billion instructions in that time.
const INSTRUCTIONS_MAX: u64 = 1500;

/// A pipeline of writes to the keys of `core`.
fn writes(simulation: &mut Simulation, core: usize) -> Vec<Words> {
    let engine = simulation.node(0).core_mut(0).engine();
    let keys = (0..).map(|number| format!("key:{number:08}"));
    let keys = keys.filter(|key| engine.core_of(Key::from(key.as_bytes())) as usize == core);
    let write = |key| words(&format!("SET {key} {}", "v".repeat(VALUE_BYTES)));
    keys.take(PIPELINE).map(write).collect()
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SerialThread {
    Replicator,
    LogWriter,
}

/// A node of this many `threads` with a write-ahead log, in which only the `counted` thread is counted.
fn node_with(threads: usize, counted: SerialThread) -> Simulation {
    let nodes = if counted == SerialThread::Replicator { 3 } else { 1 };
    // Each shard reserves addresses for all of the memory, and valgrind has few.
    let mut shape = Shape::new(nodes, threads).with_memory(threads as u64 * (2 << 20)).with_disk();
    shape.turn_chance = 1.0;
    if counted == SerialThread::Replicator {
        // The links of three nodes with 64 threads would need more than 20,000 descriptors.
        shape = Shape { other_cores: Some(8), ..shape.with_replicated_log() };
    }
    let mut simulation = Simulation::form(1, shape, None).unwrap();
    (0..nodes).for_each(|node| simulation.node(node).counted_threads = 0..0);
    match counted {
        SerialThread::LogWriter => simulation.node(0).counts_log_writer = true,
        SerialThread::Replicator => {
            simulation.promote(0);
            simulation.wait_for("it leads", |it| it.leaders() == [0] && it.is_healthy()).unwrap();
            simulation.node(0).counted_threads = 0..1;
        }
    }
    simulation
}

fn serial_instructions(threads: usize, counted: SerialThread) -> u64 {
    let mut simulation = node_with(threads, counted);
    let open = |core| Connection::open(&mut simulation, 0, core).expect("the node runs");
    let mut clients = Vec::from_iter((1..threads).map(open));
    let pipelines = Vec::from_iter((1..threads).map(|core| writes(&mut simulation, core)));
    let mut round = || {
        clients.iter().zip(&pipelines).for_each(|(client, it)| client.send(&simulation, it));
        await_replies(&mut simulation, &mut clients, PIPELINE);
    };
    round();
    let rounds = || (0..ROUNDS).for_each(|_| round());
    callgrind::count(rounds) / (ROUNDS * (threads - 1) * PIPELINE) as u64
}

#[test]
#[ignore = "takes long: .ci/run slow"]
fn instructions() {
    if !callgrind::is_running() {
        require!(has_tool("valgrind"), "valgrind");
        return callgrind::run_test("cost::ceiling::instructions");
    }
    for counted in [SerialThread::Replicator, SerialThread::LogWriter] {
        let [few, many] = [8, 64].map(|threads| serial_instructions(threads, counted));
        println!("{counted:?}: {few} instructions per write on 8 threads, {many} on 64");
        assert!(many <= few, "the work per write grows with the threads");
        assert!(cfg!(debug_assertions) || few <= INSTRUCTIONS_MAX);
    }
}
