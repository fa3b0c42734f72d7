//! A client of any node of the replicated log gets the same bytes as a client of a standalone node.
//!
//! One connection sends commands that change its state, commands about its node and commands on keys,
//! pipelined and cut at any byte, while the leadership moves from node to node.

use std::os::fd::OwnedFd;
use std::time::Duration;

use rand::RngExt;
use ringlane_harness::cpu;
use ringlane_simulation::{PATIENCE, Shape, Simulation, TICK};

use crate::commands::pick;
use crate::explore::{Case, Check, Random, Report, explore};
use crate::replicas::group::Group;
use requests::{Protocol, Request};

mod administration;
mod cases;
mod client_ids;
mod quorums;
mod replica_reads;
mod requests;
mod retries;
mod table;

struct Forwarding;

#[derive(Debug)]
struct Setup {
    seed: u64,
    cores: usize,
    protocol: Protocol,
    has_small_limits: bool,
    moves_cores: bool,
}

#[derive(Clone, Debug)]
enum Step {
    Send(Request),
    /// Sends a request with a pause after this percentage of its bytes.
    Cut(Request, usize),
    Pass(Duration),
    Promote(usize),
}

impl Step {
    fn may_block(&self) -> bool {
        let (Self::Send(request) | Self::Cut(request, _)) = self else { return false };
        request.0.windows(5).any(|word| word == b"BLPOP" || word == b"BLOCK")
    }
}

impl Check for Forwarding {
    type Setup = Setup;
    type Step = Step;

    fn name(&self) -> String {
        "forwarding".into()
    }

    fn case_count(&self) -> u64 {
        40
    }

    fn generate(&self, number: u64, random: &mut Random) -> Case<Setup, Step> {
        use Protocol::*;
        let protocol = [Redis, Text, Redis, Binary, Compact][number as usize % 5];
        let [hands_over, has_small_limits, moves_cores] = random.random();
        let mut step = |_| match random.random_range(0..100) {
            0..3 if hands_over => Step::Promote(random.random_range(0..3)),
            0..25 => Step::Pass(TICK * pick(&[1, 5, 30, 300], random)),
            25..35 => Step::Cut(protocol.request(hands_over, random), random.random_range(0..100)),
            _ => Step::Send(protocol.request(hands_over, random)),
        };
        let mut steps = Vec::from_iter((0..300).map(&mut step));
        steps.push(Step::Send(protocol.last_request(random)));
        let (seed, cores) = (random.random(), random.random_range(1..=3));
        Case { setup: Setup { seed, cores, protocol, has_small_limits, moves_cores }, steps }
    }

    fn run(&self, setup: &Setup, steps: &[Step], report: &mut Report) {
        let [mut alone, mut shape] = [Shape::new(1, setup.cores), Group::shape(3, setup.cores)];
        // CAS tokens differ from node to node.
        (alone.config.permissions.cas, shape.config.permissions.cas, shape.moves_cores) =
            (false, false, setup.moves_cores);
        let cluster = shape.config.cluster.as_mut().unwrap();
        cluster.operation_timeout = Duration::from_secs(5);
        if setup.has_small_limits {
            cluster.link_queue_bytes_max = 64 << 10;
            shape = shape.with_small_log();
        }
        let expected = converse(&mut Group::form(setup.seed, alone).simulation, steps, report);
        let mut group = Group { simulation: crate::past::form(setup.seed, shape) };
        group.promote(1);
        let found = converse(&mut group.simulation, steps, report);
        report.subject = format!("{:?}", setup.protocol);
        if found != expected {
            let same = found.iter().zip(&expected).take_while(|(one, other)| one == other).count();
            let [one, other] = [&expected, &found]
                .map(|it| it[same.saturating_sub(40)..it.len().min(same + 120)].escape_ascii());
            report.fail("the replies differ", format!("\n  alone: {one}\n  found: {other}"));
        }
    }
}

/// Runs the steps on one connection to the first node, and returns all that it receives.
fn converse(simulation: &mut Simulation, steps: &[Step], report: &mut Report) -> Vec<u8> {
    let (socket, mut received) = (simulation.connect_to_core(0, 0).unwrap(), Vec::new());
    let mut leaders = simulation.leaders();
    let last_wait = steps.iter().rposition(Step::may_block);
    for (at, step) in steps.iter().enumerate() {
        match step {
            Step::Send(request) => simulation.net.write(&socket, &request.0),
            Step::Cut(request, percent) => {
                let (first, rest) = request.0.split_at(request.0.len() * percent / 100);
                simulation.net.write(&socket, first);
                receive(simulation, &socket, 50 * TICK, &mut received);
                simulation.net.write(&socket, rest);
            }
            Step::Pass(time) => _ = receive(simulation, &socket, *time, &mut received),
            Step::Promote(node) if simulation.shape.is_cluster() => simulation.promote(*node),
            Step::Promote(_) => {}
        }
        // A client that closes while it is blocked loses the rest of its pipeline.
        if Some(at) == last_wait {
            receive(simulation, &socket, Duration::from_secs(3), &mut received);
        }
        if std::mem::replace(&mut leaders, simulation.leaders()) != leaders {
            report.count(&format!("handover to {leaders:?}"));
        }
    }
    simulation.net.end_writing(&socket);
    if receive(simulation, &socket, PATIENCE, &mut received) {
        report.fail("the connection stays open", "");
    }
    simulation.net.close(socket);
    without_id(received)
}

/// Removes the client ID of the first reply to `HELLO` from all such replies.
fn without_id(mut replies: Vec<u8>) -> Vec<u8> {
    const FIELD: &[u8] = b"$2\r\nid\r\n:";
    let find = |all: &[u8], part: &[u8]| all.windows(part.len()).position(|it| it == part);
    let Some(start) = find(&replies, FIELD) else { return replies };
    let digits = replies[start + FIELD.len()..].iter().take_while(|it| it.is_ascii_digit());
    let field = Vec::from_iter(FIELD.iter().chain(digits).copied());
    while let Some(at) = find(&replies, &field) {
        replies.drain(at..at + field.len());
    }
    replies
}

/// Lets `time` pass, unless the server closes the connection. False if it has.
pub fn receive(
    simulation: &mut Simulation,
    socket: &OwnedFd,
    time: Duration,
    out: &mut Vec<u8>,
) -> bool {
    let end = simulation.net.now() + time;
    while simulation.net.now() < end {
        simulation.step(Some(simulation.net.readable_at(socket).map_or(end, |at| at.min(end))));
        let Some(bytes) = simulation.net.read(socket) else { return false };
        out.extend(bytes);
    }
    true
}

#[test]
fn any_node_replies_as_a_standalone_node_does() {
    cpu::take_slot();
    explore(&Forwarding).assert_covers((0..3).map(|node| format!("handover to [{node}]")));
}
