//! Scripted cases of commands that exhaust the memory of a strict cluster.

use ringlane_protocol::resp::RedisReply;
use ringlane_shard::Eviction;
use ringlane_simulation::{Shape, Simulation};

use super::members::{call, pipeline};

fn cluster(eviction: Eviction) -> Simulation {
    let mut shape = Shape::new(3, 1).with_memory(2 << 20);
    shape.config.eviction = eviction;
    Simulation::form(1, shape, None).unwrap()
}

fn ask(simulation: &mut Simulation, node: usize, line: &str) -> RedisReply {
    call(simulation, node, &pipeline([line.into()])).remove(0)
}

/// Adds members of a kilobyte to a set.
fn add(simulation: &mut Simulation, key: &str, members: std::ops::Range<u32>) -> RedisReply {
    let members = Vec::from_iter(members.map(|member| format!("{member:0>1000}")));
    ask(simulation, 0, &format!("SADD {key} {}", members.join(" ")))
}

fn is_out_of_memory(reply: &RedisReply) -> bool {
    matches!(reply, RedisReply::Error(error) if error.starts_with("OOM"))
}

#[test]
fn a_command_that_runs_out_of_memory_adds_none_of_its_elements() {
    let mut simulation = cluster(Eviction::None);
    let mut count = 0;
    let refusal = loop {
        match add(&mut simulation, "set", count..count + 300) {
            RedisReply::Number(300) => count += 300,
            other => break other,
        }
    };
    assert!(count > 0 && is_out_of_memory(&refusal), "{refusal:?}");
    for node in 0..3 {
        assert_eq!(ask(&mut simulation, node, "SCARD set").number(), Some(count.into()));
    }
}

#[test]
fn a_result_does_not_evict_its_source() {
    let mut simulation = cluster(Eviction::Fifo);
    for first in (0..1000).step_by(100) {
        assert_eq!(add(&mut simulation, "{t}source", first..first + 100).number(), Some(100));
    }
    let refusal = ask(&mut simulation, 0, "SUNIONSTORE {t}result {t}source");
    assert!(is_out_of_memory(&refusal), "{refusal:?}");
    assert_eq!(ask(&mut simulation, 0, "SCARD {t}source").number(), Some(1000));
}

#[test]
fn deleting_a_key_that_a_quorum_has_evicted_removes_the_last_copy() {
    let mut shape = Shape::new(3, 1);
    shape.config.eviction = Eviction::Fifo;
    let mut simulation = Simulation::form(1, shape, None).unwrap();
    (0..2).for_each(|node| _ = ask(&mut simulation, node, "CONFIG SET maxmemory 2mb"));
    for key in 0..600 {
        ask(&mut simulation, 0, &format!("SET key{key} {key:0>8000}"));
    }
    (0..2).for_each(|node| _ = ask(&mut simulation, node, "CONFIG RESETSTAT"));
    let deletions = call(&mut simulation, 0, &pipeline((0..60).map(|key| format!("DEL key{key}"))));
    assert!(deletions.contains(&RedisReply::Number(0)), "some quorum lacks its key");
    let reads = call(&mut simulation, 2, &pipeline((0..60).map(|key| format!("EXISTS key{key}"))));
    assert!(reads.iter().all(|it| *it == RedisReply::Number(0)), "{reads:?}");
}
