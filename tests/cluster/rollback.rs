//! Tests that a transaction or script that hits a limit is rolled back on every replica.

use ringlane_harness::cluster::{Cluster, Node};
use ringlane_harness::{Client, wait_for};

use crate::THREE_COPIES;
use crate::scripting::run;
use crate::transactions::say;

const FLAGS: [&str; 6] = ["-I", "1m", "--scripts", "on", "--operation-timeout", "60s"];
const RESERVE: &str = "return redis.call('ZADD', KEYS[2], 1, redis.call('LPOP', KEYS[1]))";

fn element(number: usize) -> String {
    format!("{number:05}").repeat(200)
}

fn push(client: &mut Client, numbers: std::ops::Range<usize>) -> bool {
    let elements = Vec::from_iter(numbers.map(element)).join(" ");
    say(client, &[&format!("RPUSH {{q}} {elements}")])[0].starts_with(':')
}

#[test]
fn a_long_list_is_returned_through_any_node_or_is_not_deleted() {
    let cluster = Cluster::form(4, &[&THREE_COPIES[..], &FLAGS].concat());
    let drain = ["MULTI", "LRANGE {q} 0 -1", "DEL {q}", "EXEC"];
    let expected = Vec::from_iter((0..2000).map(element).chain([":1".into()]));
    for mut client in cluster.up().map(Node::client) {
        assert!((0..20).all(|batch| push(&mut client, 100 * batch..100 * batch + 100)));
        let reply = say(&mut client, &drain);
        assert!(reply == expected, "{:.100}", reply[0]);
    }
    let client = &mut cluster.nodes[0].client();
    assert!((0..60).all(|_| push(client, 0..100)));
    assert!(say(client, &drain)[0].ends_with("nothing was performed"));
    assert_eq!(say(client, &["LLEN {q}"]), [":6000"]);
}

#[test]
fn limits_roll_back_and_ordinary_errors_do_not() {
    let flags = [&THREE_COPIES[..], &FLAGS, &["--script-memory", "4MiB"]].concat();
    let cluster = Cluster::form(3, &flags);
    let client = &mut cluster.nodes[0].client();
    let reply = say(client, &["MULTI", "INCR n", "SETBIT n 99999999 1", "EXEC"]);
    assert!(reply[0].starts_with("-ERR string exceeds"), "{reply:?}");
    for (rest, error, value) in [
        ("redis.pcall('SETBIT', KEYS[1], 99999999, 1)", "string exceeds", "$-1"),
        ("return ('x'):rep(5e6)", "--script-memory", "$-1"),
        ("redis.call('LPOP', KEYS[1])", "WRONGTYPE", "1"),
        ("return {err = 'OOM\\32own'}", "OOM own", "2"),
    ] {
        let reply = run(client, "EVAL", &format!("redis.call('INCR', KEYS[1]) {rest}"), "1 n");
        assert!(reply[0].contains(error), "{reply:?}");
        cluster.up().for_each(|node| assert_eq!(say(&mut node.client(), &["GET n"]), [value]));
    }
}

#[test]
fn a_full_coordinator_loses_no_job() {
    let cluster = Cluster::form(1, &[&FLAGS[..], &["-m", "8", "--eviction", "none"]].concat());
    let (client, mut jobs) = (&mut cluster.nodes[0].client(), 0);
    for batch in [100, 1] {
        while push(client, jobs..jobs + batch) {
            jobs += batch;
            assert!(jobs < 50_000, "memory is limited");
        }
    }
    let reserved = (0..50).filter(|_| run(client, "EVAL", RESERVE, "2 {q} {q}z") == [":1"]).count();
    assert_eq!(reserved, 50, "workers can drain a full queue");
    let counts = say(client, &["MULTI", "LLEN {q}", "ZCARD {q}z", "EXEC"]);
    assert_eq!(counts, [jobs - reserved, reserved].map(|count| format!(":{count}")));
}

#[test]
#[ignore = "takes long: .ci/run slow"]
fn full_replicas_stop_the_writes_and_lose_no_job() {
    let flags =
        |memory| [&THREE_COPIES[..], &FLAGS, &["--eviction", "none", "-m", memory]].concat();
    let nonfull = Node::new("n0", None, &flags("256"));
    let small = ["n1", "n2"].map(|id| Node::new(id, Some(&nonfull), &flags("16")));
    let mut cluster = Cluster::of([nonfull].into_iter().chain(small).collect());
    // Each node coordinates some of the tags.
    let (client, mut jobs) = (&mut cluster.nodes[1].client(), [0; 16]);
    for tag in (0..jobs.len()).cycle().take(24_000) {
        let reply = say(client, &[&format!("RPUSH {{{tag}}} {}", element(jobs[tag]))]).remove(0);
        assert!(reply.starts_with(':') || reply.starts_with("-OOM"), "{reply}");
        jobs[tag] += usize::from(reply.starts_with(':'));
    }
    assert!((12_000..18_000).contains(&jobs.iter().sum::<usize>()), "{jobs:?}");
    for tag in 0..jobs.len() {
        assert_eq!(run(client, "EVAL", RESERVE, &format!("2 {{{tag}}} {{{tag}}}z")), [":1"]);
    }
    cluster.nodes[0].kill();
    cluster.wait_state(0, "dead");
    for (tag, jobs) in jobs.into_iter().enumerate() {
        assert_eq!(say(client, &[&format!("LLEN {{{tag}}}")]), [format!(":{}", jobs - 1)]);
        assert_eq!(say(client, &[&format!("DEL {{{tag}}} {{{tag}}}z")]), [":2"]);
    }
    wait_for("room for writes", || push(client, 0..100));
}
