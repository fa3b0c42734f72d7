//! Scripted cases of writes that exceed an entry of the log. None of them may cost a replica its keys.

use ringlane_protocol::resp::RedisReply::{self, Number};
use ringlane_simulation::{Connection, Shape, Simulation};
use ringlane_types::key::{Database, Key};

use super::cases::{SECOND, form};
use super::group::Group;
use crate::commands::{Words, error_of, words};

const ENTRY_BYTES: usize = 1 << 20;
const ENTRY_FULL: &str =
    "OOM the transaction or script writes too much for the replicated log: nothing was performed";

/// Overwrites each key with 10,000 bytes, in as many rounds as the argument says.
const OVERWRITE: &str = "for round = 1, tonumber(ARGV[1]) do for _, key in ipairs(KEYS) do \
    redis.pcall('SET', key, string.rep('x', 10000)) end end return 1";

fn with_short_entries(mut shape: Shape) -> Shape {
    shape.replicated_log.as_mut().unwrap().entry_bytes_max = ENTRY_BYTES;
    shape
}

fn store(cores: usize) -> Group {
    let mut group = form(with_short_entries(Group::shape(3, cores)));
    group.call("MSET a old b old c old d old");
    group
}

fn eval(script: &str, arguments: &str) -> Words {
    [vec!["EVAL".into(), script.into()], words(arguments)].concat()
}

fn send(group: &mut Group, commands: &[Words]) -> Connection {
    let client = Connection::open(&mut group.simulation, 0, 0).unwrap();
    client.send(&group.simulation, commands);
    client
}

#[track_caller]
fn await_replies(group: &mut Group, client: &mut Connection, count: usize) -> Vec<RedisReply> {
    let mut replies = Vec::new();
    for _ in 0..3000 {
        replies.extend(client.receive(&group.simulation).expect("the connection stays open"));
        if replies.len() == count {
            return replies;
        }
        group.simulation.pass(SECOND / 100);
    }
    panic!("only {} of {count} replies", replies.len());
}

/// How often the keys of each node have left the order of the log.
fn discontinuities(group: &mut Group) -> [u64; 3] {
    group.await_health();
    [0, 1, 2].map(|node| group.status(node).discontinuities)
}

#[test]
fn a_transaction_that_goes_on_writing_is_rolled_back_and_so_is_its_retry() {
    let library =
        format!("#!lua name=l\nredis.register_function('f', function(KEYS, ARGV) {OVERWRITE} end)");
    let rewrites = "DEL a; SETRANGE a 99999 x; COPY a new REPLACE; APPEND b x; ".repeat(50);
    let queue = "for i = 1, 500 do redis.call('RPUSH', KEYS[1], string.rep('x', 10000)) \
        redis.call('LPOP', KEYS[1]) end";
    for cores in [1, 2] {
        let mut group = store(cores);
        group.call_all(&[vec!["FUNCTION".into(), "LOAD".into(), library.as_str().into()]]);
        let before = discontinuities(&mut group);
        for commands in [
            vec![eval(OVERWRITE, "1 a 500")],
            vec![eval(OVERWRITE, "5 a b c d new 100")],
            vec![eval(queue, "1 new")],
            vec![words("FCALL f 5 a b c d new 100")],
            Vec::from_iter(format!("MULTI; {rewrites}EXEC").split("; ").map(words)),
            vec![words("MULTI"), words("DEL d"), eval(OVERWRITE, "1 a 500"), words("EXEC")],
        ] {
            for node in [0, 1] {
                let replies = group.call_at(node, &commands).unwrap();
                assert_eq!(replies.last().and_then(error_of), Some(ENTRY_FULL));
            }
            let values = group.call("MGET a b c d");
            assert_eq!(Vec::from_iter(values.list().iter().map(RedisReply::text)), ["old"; 4]);
            assert_eq!(group.call("DBSIZE"), Number(4));
        }
        assert_eq!(discontinuities(&mut group), before);
        group.compare_replicas().unwrap();
    }
}

#[test]
fn transactions_that_each_fit_an_entry_succeed() {
    let mut group = store(2);
    let scripts = vec![eval(OVERWRITE, "4 a b c d 25"); 3];
    assert_eq!(group.call_all(&scripts), [1; 3].map(Number));
}

#[test]
fn an_entry_takes_a_last_write_and_a_rollback_of_any_length() {
    let mut group = store(2);
    let before = discontinuities(&mut group);
    assert_eq!(group.call("SETRANGE long 3999999 x"), Number(4_000_000));
    group.call(&format!("MSET a new b {}", "x".repeat(2 * ENTRY_BYTES)));
    let replies = group.call_at(0, &[eval(OVERWRITE, "1 long 500")]).unwrap();
    assert_eq!(error_of(&replies[0]), Some(ENTRY_FULL));
    assert_eq!(group.call("STRLEN long"), Number(4_000_000));
    assert_eq!(discontinuities(&mut group), before);
    group.compare_replicas().unwrap();
}

#[test]
fn scripts_that_overlap_share_the_limit() {
    let mut group = store(2);
    let before = discontinuities(&mut group);
    let slow = OVERWRITE.replace("redis.pcall", "for i = 1, 20000 do end redis.pcall");
    let keys = ["a", "b", "c", "d"];
    let clients = keys.map(|key| send(&mut group, &[eval(&slow, &format!("1 {key} 90"))]));
    let mut refused = 0;
    for (key, mut client) in keys.into_iter().zip(clients) {
        let replies = await_replies(&mut group, &mut client, 1);
        let is_refused = error_of(&replies[0]) == Some(ENTRY_FULL);
        refused += usize::from(is_refused);
        assert_eq!(
            group.call(&format!("STRLEN {key}")),
            Number(if is_refused { 3 } else { 10_000 })
        );
    }
    assert!(refused > 0);
    assert_eq!(discontinuities(&mut group), before);
    group.compare_replicas().unwrap();
}

#[test]
fn other_clients_pause_when_they_have_filled_the_entry_of_a_long_script() {
    let mut group = store(2);
    let before = discontinuities(&mut group);
    let slow = "redis.call('SET', KEYS[1], 'new') for i = 1, 50000 do redis.call('GET', KEYS[1]) end \
        return redis.call('APPEND', KEYS[1], 'er')";
    let mut script = send(&mut group, &[eval(slow, "1 a")]);
    let is_running = |simulation: &Simulation| {
        let mut cores = simulation.nodes[0].as_ref().unwrap().cores();
        cores.any(|it| it.engine().shard().has_uncommitted())
    };
    group.simulation.wait_for("the script has written", is_running).unwrap();
    let engine = group.simulation.node(0).core_mut(0).engine();
    let core_of =
        |key: &str| engine.core_of(Key { database: Database::FIRST, bytes: key.as_bytes() });
    let unlocked = (0..1000).map(|key| key.to_string()).filter(|key| core_of(key) != core_of("a"));
    let writes =
        Vec::from_iter(unlocked.take(200).map(|key| words(&format!("SETRANGE {key} 49999 x"))));
    let mut writer = send(&mut group, &writes);
    let mut items: u64 = 0;
    while is_running(&group.simulation) {
        items = group.simulation.node(0).cores().map(|it| it.engine().shard().record_count()).sum();
        group.simulation.step(None);
    }
    assert!((20..150).contains(&items), "{items} items");
    assert_eq!(await_replies(&mut group, &mut script, 1), [Number(5)]);
    assert_eq!(await_replies(&mut group, &mut writer, 200), [50_000; 200].map(Number));
    assert_eq!(discontinuities(&mut group), before);
}

#[test]
fn with_several_groups_a_script_that_goes_on_writing_is_rolled_back() {
    let mut group = Group::form(1, with_short_entries(Group::shape(3, 2).with_groups()));
    let mut call = |node, command: Words| group.call_at(node, &[command]).unwrap().remove(0);
    assert_eq!(call(0, words("SETRANGE {t}long 3999999 x")), Number(4_000_000));
    assert_eq!(call(0, eval(OVERWRITE, "1 {t}a 90")), Number(1));
    call(0, words("SET {t}a old"));
    for node in 0..3 {
        let reply = call(node, eval(OVERWRITE, "2 {t}a {t}new 250"));
        assert!(error_of(&reply).is_some_and(|it| it.contains("changes too much")), "{reply:?}");
        assert_eq!(call(node, words("GET {t}a")).text(), "old");
        assert_eq!(call(node, words("EXISTS {t}long {t}new")), Number(1));
    }
    group.await_health();
    assert_eq!([0, 1, 2].map(|node| group.status(node).store_failures), [0; 3]);
}
