//! Tests that `RESTORE` and `FUNCTION RESTORE` accept the `DUMP` and `FUNCTION DUMP` payloads of
//! earlier releases.

use std::fs;

use ringlane_harness::{Server, resp};

use crate::inventory;
use crate::node::{Node, RECORDED_AT, ShiftedClock, scratch};
use crate::release::{Facts, Release};
use crate::script::{Reply, call, execute};

const FLAGS: &str = "--memory 32MiB --scripts on";

/// Each key of database 0 with its payload.
pub fn payloads(server: &Server) -> Vec<(Vec<u8>, Vec<u8>)> {
    let mut client = server.connect();
    let dump = |key: Vec<u8>| {
        let payload = call(&mut client, &[b"DUMP", &key[..]]).bytes().to_vec();
        (key, payload)
    };
    inventory::keys(server, 0).into_iter().map(dump).collect()
}

/// A payload holds neither the CAS token nor the marks of memcached's meta commands.
fn contents(server: &Server) -> Facts {
    let mut facts = inventory::items(&[server]);
    facts
        .retain(|it| it.starts_with("db0 ") && !it.contains(" cas => ") && !it.contains(" marks "));
    facts.extend(inventory::functions(server));
    facts
}

/// The fixture is a pipeline of `RESTORE` commands and one `FUNCTION RESTORE`.
#[test]
#[ignore = "writes the records of a release"]
fn record() {
    let release = &ringlane_harness::skip_unless!(Release::to_record(), "RINGLANE_RECORD");
    let node = Node::start(&ShiftedClock::at(RECORDED_AT), 1, FLAGS);
    for name in ["small.txt", "large.txt", "changes.txt"] {
        execute(&node.server, &release.input(name));
    }
    let (mut client, mut pipeline) = (node.server.connect(), Vec::new());
    for (key, payload) in payloads(&node.server) {
        let expiry = call(&mut client, &[b"PEXPIRETIME", &key[..]]).to_string();
        let expiry = if expiry == ":-1" { "0" } else { &expiry[1..] };
        let words = [b"RESTORE", &key[..], expiry.as_bytes(), &payload, b"ABSTTL"];
        pipeline.extend(resp::command(&words));
    }
    let libraries = call(&mut client, &["FUNCTION", "DUMP"]);
    pipeline.extend(resp::command(&[b"FUNCTION", &b"RESTORE"[..], libraries.bytes()]));
    let directory = scratch();
    fs::write(directory.join("restore.resp"), pipeline).unwrap();
    release.pack("stored/dumps", &directory);
    release.write_facts("replies/dumps.txt", &contents(&node.server));
}

#[test]
fn dump_payloads_restore_whole() {
    for release in Release::all().into_iter().chain([Release::named("snapshot-4")]) {
        let directory = scratch();
        release.unpack("stored/dumps", &directory);
        let node = Node::start(&ShiftedClock::at(RECORDED_AT + 300), 2, FLAGS);
        let mut client = node.server.connect();
        client.send(&fs::read(directory.join("restore.resp")).unwrap());
        client.send(&resp::command(&["PING"]));
        let replies = std::iter::repeat_with(|| Reply::read(&mut client).to_string());
        for (number, reply) in replies.take_while(|reply| reply != "+PONG").enumerate() {
            assert_eq!(reply, "+OK", "payload {number} of {}", release.name);
        }
        release.assert_kept("replies/dumps.txt", &contents(&node.server));
    }
}
