//! Sends every command of the table on a new connection, to a standalone node and to the leader, a follower
//! or a spare of a store. The reply must have the same type or error, and leave the connection in the same state.

use rand::RngExt;
use ringlane_harness::cpu;
use ringlane_protocol::resp::RespCommand;
use ringlane_simulation::{Shape, Simulation, TICK, encode};

use super::receive;
use crate::commands::{Command, KeyType, Vocabulary, Words, words};
use crate::explore::{Case, Check, Random, Report, explore};
use crate::replicas::group::Group;

/// What the connection has sent before.
const OPENINGS: [&str; 4] =
    ["PING", "HELLO 3", "HELLO 3; SUBSCRIBE news", "SELECT 1; CLIENT SETNAME n"];
/// Shows the protocol version, the database, the name and the mode.
const PROBE: &str =
    "PING probe; GET missing; COPY missing missing DB 1; CLIENT GETNAME; PING; QUIT";

struct Table;

#[derive(Debug)]
struct Setup {
    seed: u64,
    opening: &'static str,
    role: Role,
}

/// The node that the clients use.
#[derive(Clone, Copy, Debug)]
enum Role {
    Leader = 0,
    Follower = 1,
    Spare = 3,
}

impl Check for Table {
    type Setup = Setup;
    type Step = Command;

    fn name(&self) -> String {
        "forwarding: table".into()
    }

    fn case_count(&self) -> u64 {
        OPENINGS.len() as u64 + 2
    }

    fn generate(&self, number: u64, random: &mut Random) -> Case<Setup, Command> {
        let rows = RespCommand::ALL.iter().filter(|row| **row != RespCommand::Shutdown);
        let steps = rows.map(|row| Vocabulary::small("").command(*row, random)).collect();
        let opening = OPENINGS[number as usize % OPENINGS.len()];
        let role = match number % self.case_count() {
            0 => Role::Leader,
            5 => Role::Spare,
            _ => Role::Follower,
        };
        Case { setup: Setup { seed: random.random(), opening, role }, steps }
    }

    fn run(&self, setup: &Setup, steps: &[Command], report: &mut Report) {
        let shapes = [Shape::new(1, 2), Shape::new(3, 2).with_replicated_log()];
        let mut groups = shapes.map(|shape| Group::form(setup.seed, shape));
        groups[1].promote(0);
        if matches!(setup.role, Role::Spare) {
            groups[1].simulation.grow();
            groups[1].await_health();
        }
        for command in steps {
            let alone = outcome(&mut groups[0], 0, setup.opening, command);
            let found = outcome(&mut groups[1], setup.role as usize, setup.opening, command);
            report.subject = command.name().into();
            report.count(command.name());
            if alone != found {
                report
                    .fail("the outcomes differ", format!("  alone: {alone:?}\n  found: {found:?}"));
            }
        }
    }
}

/// The error or the first byte of the command's reply, and the replies to the probe.
fn outcome(group: &mut Group, node: usize, opening: &str, command: &Command) -> String {
    let (vocabulary, mut setup) = (Vocabulary::small(""), pipeline("FLUSHALL"));
    setup.extend(Vocabulary::definitions());
    for key_type in KeyType::ALL {
        let keys = [0, 1].map(|number| vocabulary.key(key_type, number));
        let used = keys.iter().filter(|key| command.keys.contains(key));
        setup.extend(used.flat_map(|key| vocabulary.fill(key_type, key)));
    }
    group.call_at(0, &setup).unwrap();
    let last = [vec![command.words.clone()], pipeline(PROBE)].concat();
    let text = converse(&mut group.simulation, node, &pipeline(opening), &last);
    let first = text.lines().next().unwrap_or_default();
    let kind = if first.starts_with('-') { first } else { first.get(..1).unwrap_or_default() };
    format!("{kind} {}", text.rsplit_once("probe\r\n").unwrap_or_default().1)
}

fn pipeline(commands: &str) -> Vec<Words> {
    commands.split("; ").map(words).collect()
}

/// Sends two pipelines, one after the other, and returns the replies to the second.
fn converse(simulation: &mut Simulation, node: usize, first: &[Words], last: &[Words]) -> String {
    let (socket, mut replies) = (simulation.connect_to_core(node, 0).unwrap(), Vec::new());
    for (commands, ticks) in [(first, 200), (last, 50_000)] {
        let mut bytes = Vec::new();
        commands.iter().for_each(|words| encode(words, &mut bytes));
        simulation.net.write(&socket, &bytes);
        replies.clear();
        receive(simulation, &socket, ticks * TICK, &mut replies);
    }
    simulation.net.close(socket);
    String::from_utf8_lossy(&replies).into()
}

#[test]
fn every_command_has_the_outcome_that_it_has_on_a_standalone_node() {
    cpu::take_slot();
    explore(&Table).assert_covers(["SWAPDB", "CLIENT|MAINT_NOTIFICATIONS"]);
}
