//! Tests that `--memory` is one limit for all cores, and that unused memory returns to the system.

use ringlane_harness::{Client, Server, judges, resp};

use crate::rollback::run;
use crate::scripting::{ask, reply};

/// Eight cores, whatever the machine has.
fn start(flags: &[&str]) -> Server {
    let cpus = ["{cpu}"; 8].join(",");
    Server::start(&[&["-m", "128", "-t", "8", "--cpus", &cpus, "--pin", "off"], flags].concat())
}

/// Pushes up to `count` times 100 KB. Returns the number of pushes before the first refusal.
fn push(client: &mut Client, key: &str, count: usize) -> usize {
    let element = "e".repeat(1000);
    let command = [&["RPUSH", key][..], &[element.as_str(); 100]].concat();
    let pushes = (0..count).take_while(|_| ask(client, &command).starts_with(':')).count();
    assert_eq!(run(client, &format!("LLEN {key}")), format!(":{}", 100 * pushes));
    pushes
}

fn fill(client: &mut Client, count: usize) {
    let value = "v".repeat(2000);
    for first in (0..count).step_by(100) {
        let set = |number: usize| resp::command(&["SET", &number.to_string(), &value]);
        client.send(&Vec::from_iter((first..first + 100).flat_map(set)));
        (0..100).for_each(|_| assert_eq!(reply(client), "+OK"));
    }
}

fn info(client: &mut Client, name: &str) -> u64 {
    let text = run(client, "INFO memory");
    let value = text.split_whitespace().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
    value.unwrap_or_else(|| panic!("no {name} in {text}")).parse().unwrap()
}

#[test]
fn one_list_fills_the_node_which_then_reports_its_memory_as_used() {
    let server = start(&["--eviction", "none"]);
    let client = &mut server.connect();
    let pushed = push(client, "first", 2000) * 100_000;
    assert!(((128 << 20) / 100 * 85..128 << 20).contains(&pushed), "{pushed} bytes");
    assert!(100 * info(client, "used_memory") > 90 * info(client, "maxmemory"));
    for key in ["second", "third"] {
        assert_eq!(run(client, "FLUSHALL"), "+OK");
        assert_eq!(push(client, key, 500), 500);
    }
}

#[test]
fn a_long_string_and_a_list_displace_the_idle_keys_of_all_cores() {
    let server = start(&[]);
    let client = &mut server.connect();
    fill(client, 70_000);
    // The keys must be idle for longer than a slow machine pauses the pushes.
    std::thread::sleep(std::time::Duration::from_secs(2));
    let long = "l".repeat(25 << 20);
    assert_eq!(ask(client, &["SET", "long", &long]), "+OK");
    assert!(ask(client, &["GET", "long"]) == long);
    assert_eq!(push(client, "list", 400), 400);
}

#[test]
fn two_growing_queues_displace_idle_keys_and_not_each_other() {
    for policy in ["adaptive", "lru"] {
        let server = Server::start(&["-m", "48", "-t", "1", "--eviction", policy]);
        let client = &mut server.connect();
        fill(client, 30_000);
        let value = "v".repeat(20_000);
        (0..2400)
            .for_each(|it| assert_eq!(ask(client, &["SET", &format!("l{it}"), &value]), "+OK"));
        std::thread::sleep(std::time::Duration::from_secs(3));
        let element = "e".repeat(1000);
        for (number, key) in (2..82).zip(["first", "second"].into_iter().cycle()) {
            let command = [&["RPUSH", key][..], &[element.as_str(); 100]].concat();
            assert_eq!(ask(client, &command), format!(":{}", number / 2 * 100), "{policy}");
            run(client, &format!("LINDEX {key} 0"));
        }
    }
}

#[test]
fn neither_a_lower_limit_nor_a_hopeless_copy_evicts_what_is_in_use() {
    let server = start(&["--eviction", "lru"]);
    let (client, value) = (&mut server.connect(), "v".repeat(5000));
    (0..10_000).for_each(|it| _ = ask(client, &["SET", &format!("{{idle}}{it}"), &value]));
    std::thread::sleep(std::time::Duration::from_secs(2));
    assert_eq!(push(client, "list", 500), 500);
    assert_eq!(run(client, "CONFIG SET maxmemory 88mb"), "+OK");
    server.wait_for("the lower limit", |server| {
        let client = &mut server.connect();
        assert_eq!(run(client, "LINDEX list 0").len(), 1000);
        info(client, "used_memory") <= 88 << 20
    });
    assert!(run(client, "COPY list other").starts_with("-OOM"));
    assert!(run(client, "DBSIZE")[1..].parse::<u32>().unwrap() > 2000);
    assert_eq!(run(client, "LLEN list"), ":50000");
}

#[test]
fn a_flush_returns_the_memory() {
    let server = start(&[]);
    let (client, empty) = (&mut server.connect(), server.rss_bytes());
    fill(client, 50_000);
    assert!(server.rss_bytes() > empty + (90 << 20));
    assert_eq!(run(client, "FLUSHALL"), "+OK");
    server.wait_for("the memory", |server| server.rss_bytes() < empty + (30 << 20) || !judges());
}
