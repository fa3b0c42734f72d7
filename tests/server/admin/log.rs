//! Tests the content of the log output, and that keys, values and passwords never appear in it.

use std::fs::{self, File};

use ringlane_harness::{Server, free_port};
use serde_json::Value;

use super::latency::redis;
use ringlane::server::log_writer::on_one_line;
use ringlane::server::users_file::hash_password;
use ringlane_types::log_limiter::LogKind;

#[test]
fn every_line_has_a_kind_few_are_alike_and_none_has_a_key_a_value_or_a_password() {
    let folder = ringlane_harness::authority::Authority::new();
    let hash = hash_password(b"hidden-password").expect("random numbers");
    let users =
        format!("[users.shop]\npasswords = ['{hash}']\nrules = '~hidden* +@read +@write'\n");
    let hash = hash_password(b"secret").expect("random numbers");
    let users = format!("{users}[users.alice]\npasswords = ['{hash}']\nrules = '+@all'\n");
    let (users, log) = (folder.write("users.toml", &users), folder.write("log", ""));
    let cluster = format!("127.0.0.1:{}", free_port());
    let flags = ["--log-format", "json", "--auth-file", &users, "--cluster-listen", &cluster];
    let flags = [&flags[..], &["-m", "64", "--cpus", "0,0"]].concat();
    let server = Server::start_by(&[], &flags, File::create(&log).expect("a file"));
    let mut client = server.connect();
    client.store("login", b"alice secret");
    assert_eq!(client.ask("verbosity 2"), "OK");
    client = server.connect();
    assert!(
        redis(&mut client, "AUTH hidden-name hidden-password").to_string().contains("WRONGPASS")
    );
    assert_eq!(redis(&mut client, "AUTH shop hidden-password"), "+OK");
    server.wait_for("a cluster", |_| {
        let mut client = server.connect();
        redis(&mut client, "AUTH shop hidden-password");
        redis(&mut client, "SET hidden-key hidden-value") == "+OK"
    });
    for _ in 0..20 {
        for command in ["GET hidden-key", "GET other-hidden-key", "INCR hidden-key", "hidden"] {
            redis(&mut client, command);
        }
    }
    drop(client);
    server.signal("TERM");
    assert!(server.ended().success());

    let text = fs::read_to_string(&log).expect("it is there");
    assert!(!text.contains("hidden"), "{text}");
    let lines: Vec<Value> = text.lines().map(|it| serde_json::from_str(it).expect(it)).collect();
    let of = |kind: &'static str| lines.iter().filter(move |line| line["kind"] == kind);
    assert_eq!(
        ["other", "signal", "login", "denial"].map(|kind| of(kind).count()),
        [0, 1, 1, 4],
        "{text}"
    );
    assert!(of("login").all(|line| line["client"] == "127.0.0.1"), "{text}");
    let fields = |line: &Value| ["user", "command", "reason"].map(|name| line[name].clone());
    assert!(of("denial").all(|line| fields(line) == ["shop", "GET", "key"]), "{text}");
}

#[test]
fn the_documentation_names_every_kind_that_others_can_cause() {
    let page = include_str!("../../../docs/reference/diagnostics.md");
    for kind in LogKind::ALL {
        assert!(page.contains(&format!("`{}`", kind.name())), "{kind:?}");
    }
}

#[test]
fn a_message_cannot_forge_another_line() {
    assert_eq!(on_one_line("é\n[WARN] \x1b[0m"), "é\\n[WARN] \\u{1b}[0m");
}
