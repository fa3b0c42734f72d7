//! Tests TLS on the real server: client admission, data transfer, certificate renewal and malicious
//! clients.

mod scene;

use std::io::{Read, Write};

use ringlane_harness::authority::Authority;
use ringlane_harness::{Receive, free_port, resp, ringlane};
use rustls::ALL_VERSIONS;
use rustls::version::{TLS12, TLS13};
use scene::{Scene, TlsClient, socket};

/// When the years 2200 and 2201 begin.
const EXPIRIES: [u64; 2] = [7_258_118_400, 7_289_654_400];

fn set(key: &str, value: &str) -> String {
    format!("set {key} 0 0 {}\r\n{value}\r\n", value.len())
}

/// What `ringlane` complains of.
fn complaint(line: &str) -> String {
    let output = ringlane().args(line.split(' ')).output().unwrap();
    assert_eq!(output.status.code(), Some(1), "{line}");
    String::from_utf8(output.stderr).unwrap()
}

#[test]
fn values_of_any_length_and_core_pass_between_protocols_and_ports() {
    let authority = Authority::new();
    let scene = Scene::start(&authority.issue("node"), &["-I", "4m"]);
    for version in ALL_VERSIONS {
        let config = authority.client(version, None);
        let (mut text, mut redis) = (scene.connect(&config), scene.connect(&config));
        for (number, bytes) in [0, 10, 9000, 16_384, 70_000, 3 << 20].repeat(3).iter().enumerate() {
            let key = format!("key-{number}");
            let value: String = (0..*bytes).map(|at| char::from(35 + (at % 89) as u8)).collect();
            text.expect(set(&key, &value), "STORED\r\n");
            let found = format!("${bytes}\r\n{value}\r\n");
            redis.expect(resp::command(&["GET", &key]).repeat(3), found.repeat(3));
            assert!(scene.ask_plainly(&format!("mg {key} v")) == found.replacen('$', "VA ", 1));
        }
        // Each request has its own TLS record, and the client then closes its side. All requests
        // must get replies.
        text.0.conn.set_buffer_limit(None);
        (0..2000).for_each(|_| text.0.conn.writer().write_all(b"mg a\r\n").unwrap());
        text.0.conn.send_close_notify();
        assert_eq!(text.rest(), "EN\r\n".repeat(2000));
    }
}

#[test]
fn a_client_is_shown_the_certificate_of_its_name_in_an_accepted_version() {
    let authority = Authority::new();
    let files = [authority.issue("node"), authority.issue("*.cache.example")].join(",");
    let scene = Scene::start(&files, &["--tls-protocols", "TLSv1.3"]);
    let config = authority.client(&TLS13, None);
    let is_served = |name| TlsClient::connect(scene.tls_port, name, &config).is_served();
    assert_eq!(["node", "a.cache.example", "127.0.0.1"].map(is_served), [true; 3]);
    assert!(!is_served("another"));
    assert!(!scene.connect(&authority.client(&TLS12, None)).is_served());
    scene.await_stat("ssl_handshake_errors", 2);
}

#[test]
fn only_valid_certificates_of_the_authority_get_in() {
    let (authority, other) = (Authority::new(), Authority::new());
    let (node, file, list) =
        (authority.issue("node"), authority.file(), authority.revoke(&["eve"]));
    let invalid = [authority.issue("eve"), authority.issue_until("old", 2001), other.issue("bob")];
    for mode in ["optional", "required"] {
        let flags = ["--tls-ca", &file, "--tls-crl", &list, "--tls-client-auth", mode];
        let scene = Scene::start(&node, &flags);
        for version in ALL_VERSIONS {
            let gets_in =
                |file: Option<&str>| scene.connect(&authority.client(version, file)).is_served();
            assert!(gets_in(Some(&authority.issue("alice"))));
            assert_eq!(gets_in(None), mode == "optional");
            invalid.iter().for_each(|file| assert!(!gets_in(Some(file)), "{mode}: {file}"));
        }
    }
}

#[test]
fn a_certificate_logs_in_the_user_of_the_chosen_field() {
    let authority = Authority::new();
    let (file, users) = (authority.file(), authority.write("users", "cn-alice:a\nbob:b\n"));
    for (choice, expected) in [
        (&[][..], [false, false]),
        (&["--tls-user", "cn"], [true, false]),
        (&["--tls-user", "san"], [false, true]),
    ] {
        let flags = [&["--tls-ca", &file, "--auth-file", &users], choice].concat();
        let scene = Scene::start(&authority.issue("node"), &flags);
        let client = |name| scene.connect(&authority.client(&TLS13, Some(&authority.issue(name))));
        assert_eq!(["alice", "bob"].map(|name| client(name).is_served()), expected, "{choice:?}");
        client("carol").expect(set("auth", "bob b") + "mn\r\n", "STORED\r\nMN\r\n");
    }
}

#[test]
fn sessions_resume_at_every_core_and_with_a_key_in_other_processes() {
    let authority = Authority::new();
    let (node, key) = (authority.issue("node"), authority.write("key", "sixteen bytes or more"));
    for flags in [&[][..], &["--tls-ticket-key", &key]] {
        let [one, other] = [(); 2].map(|()| Scene::start(&node, flags));
        for version in ALL_VERSIONS {
            let config = authority.client(version, None);
            // It stays, so that the next ones get the other core.
            let mut first = one.connect(&config);
            first.expect("refresh_certs\r\n", "OK\r\n");
            assert!((0..4).all(|_| one.connect(&config).resumes()));
            assert_eq!(other.connect(&config).resumes(), !flags.is_empty());
        }
        assert_eq!([one.stat("ssl_new_sessions"), one.stat("ssl_resumed_sessions")], [2, 8]);
    }
}

#[test]
fn a_ticket_lets_nobody_in_whom_a_full_handshake_would_not() {
    let authority = Authority::new();
    let (node, key) = (authority.issue("node"), authority.write("key", "sixteen bytes or more"));
    for version in ALL_VERSIONS {
        let (file, list) = (authority.file(), authority.revoke(&[]));
        let flags = ["--tls-ticket-key", &key, "--tls-ca", &file, "--tls-crl", &list];
        let lax = Scene::start(&node, &flags[..2]);
        let strict = Scene::start(&node, &flags);
        let nobody = authority.client(version, None);
        assert!(lax.connect(&nobody).is_served() && !strict.connect(&nobody).is_served());
        let eve = authority.client(version, Some(&authority.issue("eve")));
        assert!(strict.connect(&eve).is_served() && strict.connect(&eve).resumes());
        authority.revoke(&["eve"]);
        assert_eq!(strict.ask_plainly("refresh_certs"), "OK\r\n");
        assert!(!strict.connect(&eve).is_served());
    }
}

#[test]
fn new_certificates_are_checked_first_and_connections_go_on() {
    let (old, new) = (Authority::new(), Authority::new());
    let scene = Scene::start(&old.issue("node"), &[]);
    let trusted = || [&old, &new].map(|it| scene.connect(&it.client(&TLS13, None)).is_served());
    let read = |path| std::fs::read_to_string(path).unwrap();
    let mut connected = scene.connect(&old.client(&TLS13, None));
    let renewed = read(new.issue_until("node", 2201));
    let with_another_key = read(new.file()) + &renewed;
    for unusable in ["", &renewed[..200], &with_another_key, &read(new.issue_until("node", 2001))] {
        old.write("node", unusable);
        connected.expect("refresh_certs\r\n", "SERVER_ERROR unusable TLS files, see the log\r\n");
        assert_eq!((trusted(), scene.stat("ssl_cert_expiry")), ([true, false], EXPIRIES[0]));
    }
    old.write("node", &renewed);
    scene.await_stat("ssl_cert_expiry", EXPIRIES[1]);
    assert_eq!(trusted(), [false, true]);
    assert!(connected.is_served());
}

#[test]
fn no_port_answers_plainly_if_all_are_encrypted() {
    let authority = Authority::new();
    let [redis, admin] = [free_port(), free_port()];
    let flags = format!("-Z --admin-tls --redis-port {redis} --admin 127.0.0.1:{admin}");
    let flags: Vec<&str> = flags.split(' ').collect();
    let scene = Scene::start(&authority.issue("node"), &flags);
    let main = scene.server.address().port();
    let metric = format!("tls_certificate_expiry_timestamp_seconds {}\n", EXPIRIES[0]);
    for (port, request, expected) in [
        (main, "mn\r\nquit\r\n", "MN"),
        (redis, "PING\r\nQUIT\r\n", "+PONG"),
        (admin, "GET /metrics HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n", &metric),
    ] {
        let mut client = TlsClient::connect(port, "node", &authority.client(&TLS13, None));
        client.expect(request, "");
        assert!(client.rest().contains(expected), "{request}");
        let mut plain = socket(port);
        plain.write_all(request.as_bytes()).unwrap();
        assert_eq!(plain.receive(&mut [0]).unwrap(), 0, "{request}");
    }
    for port in [format!("--address 127.0.0.1:{main}"), format!("--admin 127.0.0.1:{admin}")] {
        let reported =
            |by: &Authority| complaint(&format!("cluster status {port} --tls-ca {}", by.file()));
        assert!(reported(&authority).contains("is standalone"));
        assert!(reported(&Authority::new()).contains("UnknownIssuer"));
    }
}

#[test]
fn handshakes_that_never_end_lock_nobody_out_and_are_closed() {
    let authority = Authority::new();
    let scene = Scene::start(&authority.issue("node"), &["-c", "100"]);
    let config = authority.client(&TLS13, None);
    let mut bystander = scene.connect(&config);
    let stall = |bytes: usize| {
        assert!(bystander.is_served());
        let (TlsClient(mut stream), mut hello) = (scene.connect(&config), Vec::new());
        stream.conn.write_tls(&mut hello).unwrap();
        let _ = stream.sock.write_all(&hello[..bytes.min(hello.len())]);
        stream
    };
    let _stalled: Vec<_> = (0..300).rev().map(stall).collect();
    assert!(scene.connect(&config).is_served());
    scene.await_stat("curr_connections", 2);
    assert!(bystander.is_served());
}

#[test]
fn traffic_goes_on_during_a_flood_of_handshakes_and_changes_of_the_key() {
    let authority = Authority::new();
    let scene = Scene::start(&authority.issue("node"), &[]);
    let (config, mut hello) = (authority.client(&TLS13, None), Vec::new());
    // A recording costs the server a key exchange and a signature, and the attacker nothing.
    scene.connect(&config).0.conn.write_tls(&mut hello).unwrap();
    let flood = || {
        let begun = std::time::Instant::now();
        // 2,000 a second, for two seconds.
        for burst in 0..100 {
            let due = std::time::Duration::from_millis(20 * burst);
            std::thread::sleep(due.saturating_sub(begun.elapsed()));
            let mut sockets = [(); 40].map(|()| socket(scene.tls_port));
            sockets.iter_mut().for_each(|socket| socket.write_all(&hello).unwrap());
            sockets.iter_mut().for_each(|socket| socket.read_exact(&mut [0]).unwrap());
        }
    };
    let mut bystander = scene.connect(&config);
    std::thread::scope(|scope| {
        let flood = scope.spawn(flood);
        for round in (0..).take_while(|round| *round < 2 || !flood.is_finished()) {
            authority.issue_until("node", 2200 + round % 2);
            bystander.expect("refresh_certs\r\n", "OK\r\n");
            assert_eq!(scene.stat("ssl_cert_expiry"), EXPIRIES[round as usize % 2]);
            let mut newcomer = scene.connect(&config);
            for value in (0..50).map(|number| format!("{round}-{number}")) {
                bystander.expect(set(&value, &value), "STORED\r\n");
                newcomer.expect(
                    format!("mg {value} v\r\n"),
                    format!("VA {}\r\n{value}\r\n", value.len()),
                );
            }
        }
    });
    scene.await_stat("curr_connections", 2);
}

#[test]
fn a_forged_record_ends_its_connection_whatever_answers_are_due() {
    let authority = Authority::new();
    let scene = Scene::start(&authority.issue("node"), &["-m", "16"]);
    let value = "v".repeat(500_000);
    // More than the memory holds: an item that stayed pinned could not be evicted.
    for number in 0..80 {
        let mut client = scene.connect(&authority.client(ALL_VERSIONS[number % 2], None));
        client.expect(set(&number.to_string(), &value), "STORED\r\n");
        let (TlsClient(mut stream), mut wire) = (client, Vec::new());
        stream.conn.writer().write_all(format!("get {number}\r\n").repeat(9).as_bytes()).unwrap();
        stream.conn.write_tls(&mut wire).unwrap();
        stream.sock.write_all(&wire.repeat(2)).unwrap();
        stream.sock.read_to_end(&mut Vec::new()).expect("the server closes");
    }
    scene.await_stat("curr_connections", 1);
}

#[test]
fn unusable_settings_are_refused_in_one_sentence() {
    let authority = Authority::new();
    let (node, other, file) = (authority.issue("node"), authority.issue("b"), authority.file());
    for (flags, expected) in [
        ("-Z".into(), "give --tls-cert"),
        (format!("--tls-cert {node}"), "no port uses"),
        (format!("-Z --tls-cert {node}.absent"), "cannot be read"),
        (format!("-Z --tls-cert {file}"), "holds no private key"),
        (format!("-Z -o ssl_chain_cert={node},ssl_key={other}"), "is not the key of"),
        (format!("-Z -o ssl_chain_cert={node},ssl_verify_mode=2"), "give --tls-ca"),
        (format!("-Z --tls-cert {node},{other} --tls-key {node}"), "one key per certificate"),
        (
            format!("-Z --tls-cert {node} --tls-ca {file} --tls-crl {file}"),
            "no complete revocation",
        ),
        (format!("-Z --tls-cert {node} --tls-ca {file} --tls-user cn"), "give --auth-file"),
        (format!("-Z --tls-cert {node} --tls-protocols 1.1"), "use 1.2"),
        (format!("--admin-tls --tls-cert {node}"), "give --admin"),
        (format!("--tls-port 11211 --tls-cert {node}"), "use another"),
    ] {
        let said = complaint(&format!("check {flags}"));
        assert!(said.contains(expected) && said.lines().count() == 1, "{flags}: {said}");
    }
}

#[test]
fn a_certificate_gives_the_rights_of_its_user_and_no_more() {
    let authority = Authority::new();
    let users = authority.write("users.toml", "users.alice.rules = '~own +@read'");
    let flags = ["--tls-ca", &authority.file(), "--auth-file", &users, "--tls-user", "san"];
    let scene = Scene::start(&authority.issue("node"), &flags);
    let alice = authority.client(&TLS13, Some(&authority.issue("alice")));
    scene.connect(&alice).expect("mg own\r\nmg a\r\n", "EN\r\nCLIENT_ERROR permission denied\r\n");
    let (mut redis, refusal) = (scene.connect(&alice), "-NOPERM No permissions to access a key");
    for _ in 0..2 {
        redis.expect(resp::command(&["KEYS", "*"]), refusal);
        redis.expect(resp::command(&["RESET"]), "\r\n+RESET\r\n");
    }
}

#[test]
fn a_certificate_logs_in_over_http_and_counts_against_the_quota_of_its_user() {
    let authority = Authority::new();
    let rules = "users.alice.rules = '~own +@read +stats connections=1'\nusers.bob.rules = ''";
    let (users, file) = (authority.write("users.toml", rules), authority.file());
    let [items, admin] = [free_port(), free_port()];
    let flags = format!(
        "-Z --admin-tls --admin 127.0.0.1:{admin} --http-port {items} --tls-ca {file} \
         --auth-file {users} --tls-user san"
    );
    let flags: Vec<&str> = flags.split(' ').collect();
    let scene = Scene::start(&authority.issue("node"), &flags);
    let config = |name| authority.client(&TLS13, Some(&authority.issue(name)));
    for (name, port, page, status) in [
        ("alice", admin, "/metrics", "200"),
        ("bob", admin, "/metrics", "403"),
        ("carol", admin, "/metrics", "401"),
        ("bob", items, "/cache/own", "403"),
        ("carol", items, "/cache/own", "401"),
    ] {
        let mut client = TlsClient::connect(port, "node", &config(name));
        client.expect(format!("GET {page} HTTP/1.0\r\n\r\n"), format!("HTTP/1.1 {status}"));
    }
    let mut only = TlsClient::connect(items, "node", &config("alice"));
    only.expect("GET /cache/own HTTP/1.1\r\n\r\n", "HTTP/1.1 404");
    assert!(!scene.connect(&config("alice")).is_served());
}
