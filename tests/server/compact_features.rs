//! Tests the compact protocol's optional features on one node: leases, tracking and CORE.

mod cluster;
pub(super) mod wire;

use std::io::{Read, Write};
use std::net::TcpStream;

use ringlane_harness::authority::Authority;
use ringlane_harness::{PATIENCE, Server, free_port, http, resp, scratch_dir};
use ringlane_protocol::compact::client::Frame;
use ringlane_protocol::compact::{Opcode, Status, Topology, features, hello_value};
use ringlane_types::users::Credentials;
use rustls::{ClientConnection, StreamOwned};
use wire::{Pushed, Wire, connect, fill, lease, on, plain_client, set};

use crate::acl::write_users;

const USERS: &[(&str, &str)] = &[("alice", "~mine:* +@all"), ("root", "~* +@all")];

fn move_to(core: &[u8; 2]) -> Frame<'_> {
    Frame { value: core, ..Frame::new(Opcode::Core, 1) }
}

fn log_in(client: &mut Wire<impl Read + Write>, user: &str) {
    let credentials = Credentials { user: user.as_bytes(), password: b"secret" };
    let value = &hello_value(Some(&credentials), Some(features::ALL));
    client.demand(Status::Ok, Frame { value, ..Frame::new(Opcode::Hello, 1) });
}

#[test]
fn hello_offers_leases_only_with_versions() {
    for (flags, expected) in [(&[][..], features::ALL), (&["-C"], features::ALL ^ features::LEASES)]
    {
        let server = Server::listening(flags);
        let list = connect(server.address()).hello(None);
        assert_eq!(
            Topology::from_bytes(&list).map(|it| it.features),
            Ok(expected | features::FOLLOWING | features::AUDIT | features::TIMELINES)
        );
    }
}

#[test]
fn the_flags_of_an_empty_item_are_reported_only_with_outcomes() {
    let server = Server::listening(&[]);
    let mut client = connect(server.address());
    client.demand(Status::Ok, Frame { client_flags: 7, ..set("empty", "") });
    client.demand(Status::Ok, Frame { client_flags: 7, ..set("full", "v") });
    for (wanted, expected) in [(None, 0), (Some(features::OUTCOMES), 7)] {
        client.hello(wanted);
        let flags = ["empty", "full"]
            .map(|key| client.demand(Status::Ok, on(Opcode::Exists, key)).client_flags);
        assert_eq!(flags, [expected, 0]);
    }
}

#[test]
fn one_client_wins_each_lease() {
    let server = Server::listening(&["--cores", "2"]);
    let mut clients = [(); 8].map(|()| connect(server.address()));
    wire::check_one_winner(&mut clients);
    clients[0].demand(Status::Invalid, Frame { ttl_millis: Some(0), ..lease("key") });
    clients[0].demand(Status::Invalid, Frame { value: b"odd", ..lease("key") });
    let short = clients[0].demand(Status::NotFound, Frame { ttl_millis: Some(50), ..lease("key") });
    ringlane_harness::wait_for("the end of the lease", || {
        clients[1].demand(Status::NotFound, lease("key")).is_won
    });
    clients[0].demand(Status::NotFound, fill("key", &short));
}

#[test]
fn a_placeholder_is_a_miss_in_every_protocol() {
    let port = free_port();
    let server = Server::listening(&["--cores", "2", "--http-port", &port.to_string()]);
    wire::check_placeholders_are_misses(server.address(), server.address());
    let mut web = plain_client(([127, 0, 0, 1], port).into());
    assert_eq!(server.connect().ask("mg page N100"), "HD W");
    assert_eq!(http::ask(&mut web, "GET /cache/page", "", b"").status, 404);
    let mut client = connect(server.address());
    assert!(!client.demand(Status::NotFound, lease("page")).is_won);
    client.demand(Status::Ok, set("page", ""));
    assert_eq!(http::ask(&mut web, "GET /cache/page", "", b"").status, 200);
}

#[test]
fn a_placeholder_is_still_a_miss_after_a_restart() {
    for (name, save) in [("--snapshot-dir", "SAVE"), ("--log-dir", "PING")] {
        let directory = scratch_dir(&format!("placeholders{name}"));
        let mut flags = vec![name, directory.to_str().expect("a plain path")];
        flags.extend(if name == "--log-dir" { &["--fsync", "always"][..] } else { &[] });
        let server = Server::listening(&flags);
        let mut client = connect(server.address());
        let won = client.win("leased");
        client.demand(Status::Ok, set("empty", ""));
        client.demand(Status::Ok, on(Opcode::MarkStale, "empty"));
        assert!(client.demand(Status::Ok, lease("empty")).is_won);
        let mut redis = server.connect();
        redis.send(&resp::command(&[save]));
        assert!(redis.line().starts_with('+'));
        drop(server);

        let server = Server::listening(&flags);
        server.await_loading();
        let mut client = connect(server.address());
        client.demand(Status::NotFound, on(Opcode::Get, "leased"));
        client.demand(Status::Ok, on(Opcode::Get, "empty"));
        assert!(!client.demand(Status::NotFound, lease("leased")).is_won, "{name}");
        client.demand(Status::Ok, fill("leased", &won));
    }
}

#[test]
fn a_tracked_read_gets_one_invalidation_from_any_core() {
    let server = Server::listening(&["--cores", "2", "--consolidate", "off"]);
    let (mut reader, mut writer) = (connect(server.address()), connect(server.address()));
    for key in &(0..20).map(|number| format!("key:{number}")).collect::<Vec<_>>() {
        // The write follows the read in one batch.
        reader.send(&[on(Opcode::Get, key), on(Opcode::TrackedGet, key), set(key, "first")]);
        let statuses = [(); 3].map(|()| reader.reply().status);
        assert_eq!(statuses, [Status::NotFound, Status::NotFound, Status::Ok]);
        assert_eq!(reader.push(), Pushed::Key(key.clone().into()));
        assert_eq!(reader.demand(Status::Ok, on(Opcode::TrackedGet, key)).value, b"first");
        writer.demand(Status::Ok, set(key, "second"));
        assert_eq!(reader.push(), Pushed::Key(key.clone().into()));
        reader.demand(Status::Ok, on(Opcode::Get, key));
        writer.demand(Status::Ok, set(key, "untracked"));
    }
    writer.demand(Status::Ok, Frame::new(Opcode::Flush, 1));
    assert_eq!(reader.push(), Pushed::AllKeys);
    assert!(writer.pushes.is_empty());
    let calls = server.connect().stats_of("commands");
    assert!(
        calls.iter().any(|(name, calls)| name.contains("tracked_get") && calls == "40"),
        "{calls:?}"
    );
    assert!(!calls.keys().any(|name| name.contains("noop")), "{calls:?}");

    let list = reader.hello(None);
    let here = Topology::from_bytes(&list).expect("a list").core;
    reader.demand(Status::Ok, move_to(&here.to_le_bytes()));
    reader.demand(Status::NotAllowed, move_to(&(1 - here).to_le_bytes()));
}

#[test]
fn a_forbidden_key_is_not_tracked() {
    let folder = Authority::new();
    let users = write_users(&folder, USERS);
    let server = Server::listening(&["--cores", "1", "--auth-file", &users]);
    let (mut alice, mut root) = (connect(server.address()), connect(server.address()));
    log_in(&mut alice, "alice");
    log_in(&mut root, "root");
    alice.demand(Status::NotAllowed, on(Opcode::TrackedGet, "other"));
    alice.demand(Status::NotFound, on(Opcode::TrackedGet, "mine:1"));
    root.demand(Status::Ok, set("other", "1"));
    root.demand(Status::Ok, set("mine:1", "1"));
    assert_eq!(alice.push(), Pushed::Key("mine:1".into()));
}

/// Moves a connection back and forth, with its later requests already sent.
fn check_moves(mut client: Wire<impl Read + Write>) {
    log_in(&mut client, "alice");
    client.demand(Status::Ok, Frame { value: &[3], ..Frame::new(Opcode::Select, 1) });
    client.demand(Status::Invalid, move_to(&[2, 0]));
    let long = "v".repeat(40_000);
    for round in 0..40u16 {
        let (key, core) = (&format!("mine:{round}"), round % 2);
        let value = if round % 3 == 0 { &long } else { "short" };
        let (hello, target) = (Frame::new(Opcode::Hello, 1), core.to_le_bytes());
        let earlier = [set(key, value), on(Opcode::Get, key), move_to(&target)];
        let later =
            [hello, set("mine:later", value), on(Opcode::Get, key), on(Opcode::Get, "other")];
        client.send(&[&earlier[..], &later].concat());
        let [_, before, moved, list, stored, after, other] = [(); 7].map(|()| client.reply());
        assert_eq!(
            [moved.status, stored.status, other.status],
            [Status::Ok, Status::Ok, Status::NotAllowed]
        );
        assert_eq!(Topology::from_bytes(&list.value).map(|it| it.core), Ok(core));
        assert!(before.value == value.as_bytes() && after.value == value.as_bytes());
    }
}

#[test]
fn core_moves_a_connection_with_its_input_login_database_and_tls_session() {
    let authority = Authority::new();
    let users = write_users(&authority, USERS);
    for consolidate in ["on", "off"] {
        let (port, certificate) = (free_port(), authority.issue("node"));
        let tls = ["--tls-port", &port.to_string(), "--tls-cert", &certificate];
        let rest = ["--cores", "2", "--consolidate", consolidate, "--auth-file", &users];
        let server = Server::listening(&[&tls[..], &rest].concat());
        check_moves(connect(server.address()));

        let config = authority.client(&rustls::version::TLS13, None);
        let session = ClientConnection::new(config, "node".try_into().unwrap()).unwrap();
        let socket = TcpStream::connect(("127.0.0.1", port)).expect("the node listens");
        socket.set_read_timeout(Some(PATIENCE)).expect("above zero");
        socket.set_nodelay(true).expect("a TCP socket");
        check_moves(Wire::over(StreamOwned::new(session, socket)));

        // Clients that leave in the middle of a move.
        for core in [[0, 0], [1, 0]].repeat(10) {
            let mut client = connect(server.address());
            log_in(&mut client, "alice");
            client.send(&[move_to(&core), move_to(&[1 - core[0], 0])]);
        }
        let mut stats = server.connect();
        stats.store("login", b"root secret");
        ringlane_harness::wait_for("their end", || stats.stats()["curr_connections"] == "1");
    }
}

#[test]
fn a_moved_connection_still_counts_for_its_address() {
    let server = Server::listening(&["--cores", "2", "--address-connections", "2"]);
    let mut admitted = Vec::new();
    // The connection with which the harness has waited may still be closing.
    ringlane_harness::wait_for("two connections", || {
        let mut probe = plain_client(server.address());
        probe.try_send(&[0x83, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0]);
        let mut socket = probe.socket().try_clone().expect("a descriptor");
        let mut reply = [0; 12];
        let is_served = socket.read_exact(&mut reply).is_ok() && reply[0] == 0x83;
        admitted.extend(is_served.then(|| Wire::over(socket)));
        admitted.len() == 2
    });
    for client in &mut admitted {
        for core in [[0, 0], [1, 0]] {
            client.demand(Status::Ok, move_to(&core));
        }
        client.hello(None);
    }
    assert!(server.connect().line().starts_with("ERROR Too many"));
}
