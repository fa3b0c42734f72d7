//! Tests a standalone node whose system clock is wrong or changes.

use std::process::Stdio;

use ringlane_harness::{Client, Server, ShiftedClock, resp, scratch_dir, wait_for};

fn start(clock: &ShiftedClock, flags: &[&str]) -> Server {
    let flags = [&["-m", "16", "--busy-poll", "0", "-t", "2"], flags].concat();
    Server::start_by(&clock.prefix().each_ref().map(String::as_str), &flags, Stdio::piped())
}

fn send(client: &mut Client, line: &str) {
    client.send(&resp::command(&Vec::from_iter(line.split(' '))));
}

fn call(client: &mut Client, line: &str) -> String {
    send(client, line);
    client.line()
}

fn wait_for_host_time(server: &Server) {
    server.wait_for("the corrected time", |server| {
        server.stat("time").cast_signed().abs_diff(ShiftedClock::host_seconds()) < 5
    });
}

#[test]
fn a_node_follows_a_corrected_clock_in_both_directions() {
    for error in [3600, -3600] {
        let clock = ShiftedClock::ahead_by(error);
        let server = start(&clock, &[]);
        let (mut client, mut blocked) = (server.connect(), server.connect());
        let expiry = ShiftedClock::host_seconds() + 7200;
        assert_eq!(call(&mut client, &format!("SET {{a}}old 1 EXAT {expiry}")), "+OK");
        assert_eq!(call(&mut client, "CLIENT PAUSE 1"), "+OK");
        send(&mut blocked, "BLPOP nothing 2");
        clock.set_ahead_by(0);
        wait_for_host_time(&server);

        assert_eq!(call(&mut client, "EXPIRETIME {a}old"), format!(":{expiry}"));
        let soon = ShiftedClock::host_seconds() + 600;
        assert_eq!(call(&mut client, &format!("SET {{a}}new 1 EXAT {soon}")), "+OK");
        let ttl: u32 = call(&mut client, "TTL {a}new")[1..].parse().unwrap();
        assert!((500..=600).contains(&ttl), "{ttl}");
        assert_eq!(call(&mut client, "SET {a}brief 1 PX 50"), "+OK");
        wait_for("active expiry", || call(&mut client, "DBSIZE") == ":2");
        assert_eq!(blocked.line(), "*-1");
        wait_for("the warning", || server.log().contains("the system clock has changed"));
    }
}

#[test]
fn every_policy_still_evicts_after_the_clock_is_set_back() {
    let clock = ShiftedClock::ahead_by(3600);
    let policies = ["lru", "lfu", "ttl", "adaptive"];
    let servers = policies.map(|policy| start(&clock, &["--eviction", policy]));
    let fill = |server: &Server, prefix: &str| {
        let (mut client, value) = (server.connect(), "v".repeat(20_000));
        for key in 0..1000 {
            assert_eq!(call(&mut client, &format!("SET {prefix}{key} {value} EX 900")), "+OK");
        }
    };
    servers.iter().for_each(|server| fill(server, "old"));
    clock.set_ahead_by(0);
    for server in &servers {
        wait_for_host_time(server);
        fill(server, "new");
    }
}

#[test]
fn logged_data_survives_starts_with_a_clock_that_is_behind() {
    let (clock, directory) = (ShiftedClock::ahead_by(0), scratch_dir("clock-behind"));
    let flags = ["--log-dir", directory.to_str().unwrap(), "--fsync", "always"];
    for (run, shift) in [0, -120, -86_400, 0].into_iter().enumerate() {
        clock.set_ahead_by(shift);
        let server = start(&clock, &flags);
        let mut client = server.connect();
        assert_eq!(call(&mut client, "INCR saved"), format!(":{}", run + 1));
        assert_eq!(call(&mut client, "SAVE"), "+OK");
        assert_eq!(call(&mut client, "INCR logged"), format!(":{}", run + 1));
    }
}
