//! Tests the replies of a node that is still loading its data.
//!
//! The node's file is a pipe, so loading lasts as long as the test needs.

use std::fs::{self, File};
use std::io::Write;
use std::net::TcpStream;
use std::path::Path;
use std::process::{Command, Stdio};

use ringlane_harness::{Client, Server, free_port, http, resp};

use crate::lifecycle::scratch;
use crate::snapshots::{
    converse, fill, generation, persistence, redis, several_cores, start, stop, text, value,
};

const LOADING: &str = "-LOADING Redis is loading the dataset in memory";

/// A node that has loaded most of 2,000 items, the pipe that it reads, and the rest of the file.
fn start_loading(directory: &Path, flags: &[&str]) -> (Server, File, Vec<u8>) {
    let server = start(directory, &[]);
    fill(&server, 0..2000, 1000);
    stop(server);
    let (path, snapshots) = (generation(directory, 1).join("core-0"), directory.join("snapshots"));
    let mut bytes = fs::read(&path).expect("it was saved");
    fs::remove_file(&path).expect("it is ours");
    assert!(Command::new("mkfifo").arg(&path).status().expect("it is installed").success());
    let usual = ["-m", "64", "-t", several_cores(), "--snapshot-dir", text(&snapshots)];
    let server = Server::start_unloaded(&[], &[&usual, flags].concat(), Stdio::null());
    let mut pipe = File::options().write(true).open(&path).expect("the node reads it");
    let rest = bytes.split_off(bytes.len() * 3 / 4);
    pipe.write_all(&bytes).expect("the node reads it");
    server.wait_for("half of it", |server| server.stat("curr_items") >= 1000);
    (server, pipe, rest)
}

fn finish(server: &Server, mut pipe: File, rest: &[u8]) {
    // Of a damaged file not all is read.
    let _ = pipe.write_all(rest);
    drop(pipe);
    server.await_loading();
}

#[test]
fn while_it_loads_each_protocol_says_so_and_connections_go_on_afterwards() {
    let (directory, port) = (scratch("refusing"), free_port());
    let (server, pipe, rest) = start_loading(&directory, &["--http-port", &port.to_string()]);
    let (mut memcached, mut client) = (server.connect(), server.connect());
    let long = format!("set key1 0 0 300000\r\n{}", "x".repeat(300_000));
    for request in
        ["get key1", "mg key1 v", "set key1 0 0 1\r\nx", &long, "delete key1", "flush_all"]
    {
        assert_eq!(memcached.ask(request), "SERVER_ERROR loading", "{}", &request[..8]);
    }
    for command in
        ["GET key1", "PING", "DEL key1 key2", "DBSIZE", "FLUSHALL", "RENAME key1 x", "BLPOP a 0"]
    {
        assert_eq!(redis(&mut client, command), LOADING, "{command}");
    }
    converse(
        &server,
        &[("MULTI", "+OK"), ("DEL key1", "+QUEUED"), ("EXEC", LOADING), ("ECHO x", "x")],
    );
    let mut web = Client::new(TcpStream::connect(("127.0.0.1", port)).expect("it listens"));
    assert_eq!(http::ask(&mut web, "GET /cache/key1", "", b"").status, 503);
    assert_eq!(persistence(&server, "loading"), 1);
    server.wait_for("its progress", |server| {
        2 * persistence(server, "loading_loaded_bytes") > persistence(server, "loading_total_bytes")
    });
    finish(&server, pipe, &rest);
    assert!(memcached.fetch("key1") == Some(value(1, 1000)));
    assert_eq!(redis(&mut client, "DBSIZE"), ":2000");
    assert_eq!(http::ask(&mut web, "GET /cache/key1", "", b"").status, 200);
}

#[test]
fn a_node_that_serves_while_it_loads_misses_and_lets_clients_win() {
    for is_damaged in [false, true] {
        let directory = scratch(if is_damaged { "serving-damaged" } else { "serving" });
        let (server, pipe, mut rest) = start_loading(&directory, &["--serve-while-loading"]);
        let (mut memcached, mut client) = (server.connect(), server.connect());
        for number in 0..2000 {
            let key = format!("key{number}");
            assert!(memcached.fetch(&key).is_none());
            match number % 10 {
                0 => assert_eq!(redis(&mut client, &format!("SET {key} new NX")), "+OK"),
                1 => assert_eq!(redis(&mut client, &format!("DEL {key}")), ":0"),
                2 => assert_eq!(memcached.ask(&format!("mg {key} v")), "EN"),
                _ => {}
            }
        }
        client.send(&[resp::command(&["GET", "key0"]), resp::command(&["KEYS", "*"])].concat());
        assert_eq!([client.line(), client.line(), client.line()], ["$3", "new", LOADING]);
        rest[100] ^= u8::from(is_damaged);
        finish(&server, pipe, &rest);
        for number in 0..2000 {
            let expected = match number % 10 {
                _ if is_damaged => None,
                0 => Some(b"new".to_vec()),
                1 => None,
                _ => Some(value(number, 1000)),
            };
            assert!(memcached.fetch(&format!("key{number}")) == expected, "{number}");
        }
    }
}

#[test]
fn a_delayed_flush_that_falls_due_while_it_loads_takes_the_snapshot_with_it() {
    for (delay, items) in [(1, ":0"), (1000, ":2001")] {
        let directory = scratch(&format!("serving-flush-{delay}"));
        let (server, pipe, rest) = start_loading(&directory, &["--serve-while-loading"]);
        let mut client = server.connect();
        client.store("new", b"1");
        assert_eq!(client.ask(&format!("flush_all {delay}")), "OK");
        server.wait_for("the flush", |_| delay > 1 || server.connect().fetch("new").is_none());
        finish(&server, pipe, &rest);
        assert_eq!(client.fetch("key1").is_some(), delay > 1);
        converse(&server, &[("DBSIZE", items)]);
    }
}

#[test]
fn a_node_that_is_stopped_while_it_loads_saves_nothing() {
    let directory = scratch("unloaded");
    let (server, pipe, _) = start_loading(&directory, &["--serve-while-loading"]);
    converse(&server, &[("SET key1 new", "+OK")]);
    server.signal("TERM");
    let mut client = TcpStream::connect(server.address()).map(Client::new);
    // It closes its connections, so it knows that it stops.
    client.iter_mut().for_each(|client| _ = client.rest());
    drop(pipe);
    assert_eq!(server.ended().code(), Some(0));
    assert!(!generation(&directory, 2).exists());
}
