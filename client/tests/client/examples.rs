//! The programs in `client/examples`.

use std::process::Command;

use ringlane_harness::postgresql::Postgresql;
use ringlane_harness::{profile_dir, repository, require};

use crate::server;

fn output(command: &mut Command) -> String {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn sessions_and_the_rate_limiter_run() {
    let server = server(&[]);
    for (name, expected) in [
        ("sessions", "ada has [\"milk\", \"tea\"]\nafter logout: None\n"),
        ("rate_limiter", "ada: 5 of 8 requests allowed\ngrace: 3 of 3 requests allowed\n"),
    ] {
        let program = profile_dir().join("examples").join(name);
        require!(program.exists(), "the examples: cargo test --workspace --examples --tests");
        assert_eq!(output(Command::new(program).arg(server.address().to_string())), expected);
    }
}

#[test]
#[ignore = "full tier: compiles tokio-postgres"]
fn cache_aside_queries_postgresql_once_per_change() {
    let (server, database) = (server(&[]), require!(Postgresql::start(), "PostgreSQL"));
    let mut cargo = Command::new(env!("CARGO"));
    cargo.current_dir(repository().join("client/examples/cache_aside"));
    cargo.args(["run", "--quiet", "--locked", &server.address().to_string(), &database.url()]);
    let expected = "100 readers: [Some(1999)], queries so far: 1\n\
        100 readers: [Some(1499)], queries so far: 2\n\
        unknown product: [None, None], queries so far: 3\n";
    assert_eq!(output(&mut cargo), expected);
}

#[test]
fn the_private_postgresql_keeps_its_rows_across_a_crash() {
    let mut database = require!(Postgresql::start(), "PostgreSQL");
    database.query("CREATE TABLE t (n int); CREATE UNLOGGED TABLE u (n int)");
    database.query("INSERT INTO t VALUES (7); INSERT INTO u VALUES (7)");
    database.restart();
    // Only crash recovery empties an unlogged table.
    assert_eq!(database.query("SELECT n, (SELECT count(*) FROM u) FROM t"), "7|0");
}
