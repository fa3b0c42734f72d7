//! Many strings that fill the memory and the tombstones, with the state that each must have.

use std::collections::BTreeMap;
use std::ops::Range;

use ringlane_protocol::resp::RedisReply;
use ringlane_simulation::Simulation;

use super::server::{Server, is_open};
use crate::commands::{Words, error_of, words};
use crate::explore::Report;

/// Short enough that a pipeline and its replies fit into the connection memory.
const PIPELINE_MAX: usize = 50;

/// The state of each key, by its number. Keys whose last write has an unknown outcome are left out.
#[derive(Default)]
pub struct Ballast(BTreeMap<usize, State>);

#[derive(Clone, Copy)]
enum State {
    Stored { bytes: usize },
    Refused,
    Deleted,
}

fn has_ttl(number: usize) -> bool {
    number.is_multiple_of(2)
}

fn value(number: usize, bytes: usize) -> Vec<u8> {
    vec![b'a' + (number % 26) as u8; bytes]
}

/// Sends one command for each number. A closed connection leaves replies out.
fn call_each(
    server: &mut Server,
    numbers: &[usize],
    command: impl Fn(usize) -> Words,
) -> Vec<(usize, RedisReply)> {
    let pipelines = numbers.chunks(PIPELINE_MAX).flat_map(|numbers| {
        let replies = server.call(&Vec::from_iter(numbers.iter().copied().map(&command)));
        numbers.iter().copied().zip(replies.unwrap_or_default())
    });
    pipelines.collect()
}

/// Leaves 16,000 tombstones, in few transactions on different hash tags.
pub fn churn(server: &mut Server) {
    let pipeline = (0..32).flat_map(|tag| {
        let keys = Vec::from_iter((0..500).map(|number| format!("{{{tag}}}{number}")));
        [format!("MSET {} 1", keys.join(" 1 ")), format!("DEL {}", keys.join(" "))]
            .map(|it| words(&it))
    });
    server.call(&Vec::from_iter(pipeline));
}

impl Ballast {
    /// The keys must be new.
    pub fn store(&mut self, server: &mut Server, numbers: Range<usize>, bytes: usize) {
        let set = |number| {
            let ttl = if has_ttl(number) { words("EX 100000") } else { Vec::new() };
            [words(&format!("SET ballast{number}")), vec![value(number, bytes)], ttl].concat()
        };
        for (number, reply) in call_each(server, &Vec::from_iter(numbers), set) {
            if !is_open(&reply) {
                self.0.insert(
                    number,
                    error_of(&reply).map_or(State::Stored { bytes }, |_| State::Refused),
                );
            }
        }
    }

    pub fn purge(&mut self, server: &mut Server, numbers: Range<usize>) {
        let before = BTreeMap::from_iter(numbers.filter_map(|number| self.0.remove_entry(&number)));
        let delete = |number| words(&format!("DEL ballast{number}"));
        for (number, reply) in call_each(server, &Vec::from_iter(before.keys().copied()), delete) {
            match reply {
                // An evicted key counts as missing, but other replicas may still have it.
                RedisReply::Number(0) if server.may_evict(has_ttl(number)) => {}
                RedisReply::Number(_) => _ = self.0.insert(number, State::Deleted),
                reply if is_open(&reply) => {}
                _ => _ = self.0.insert(number, before[&number]),
            }
        }
    }

    /// Forgets the keys, after a command that removes or hides all of them.
    pub fn forget(&mut self) {
        self.0.clear();
    }

    /// Reads every key through the newest node, once the cluster is whole.
    pub fn audit(&self, server: &mut Server, report: &mut Report) {
        // A cluster that lacks the memory for a change of members may rightly never complete it.
        if server.simulation.wait_for("recovery", Simulation::is_healthy).is_ok() {
            report.count("recovery");
        }
        server.node = server.simulation.nodes.iter().rposition(Option::is_some).expect("one runs");
        let get = |number| words(&format!("GET ballast{number}"));
        for (number, reply) in call_each(server, &Vec::from_iter(self.0.keys().copied()), get) {
            let kind = match (self.0[&number], &reply) {
                (State::Refused | State::Deleted, RedisReply::Nothing)
                | (_, RedisReply::Error(_)) => continue,
                (State::Stored { bytes }, _) if reply.bytes() == value(number, bytes) => continue,
                (State::Stored { .. }, RedisReply::Nothing)
                    if server.may_evict(has_ttl(number)) =>
                {
                    report.count("eviction");
                    continue;
                }
                (State::Stored { .. }, RedisReply::Nothing) => {
                    "a key is lost although the policy keeps it"
                }
                (State::Stored { .. }, _) => "a key changes without a command",
                (State::Deleted, _) => "a deleted key returns",
                (State::Refused, _) => "a refused command changes a key",
            };
            report.fail(kind, format!("ballast{number}"));
        }
    }
}
