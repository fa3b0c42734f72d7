//! Writes that meet rows which other programs have changed.

use std::net::TcpStream;
use std::process::Command;
use std::time::UNIX_EPOCH;

use ringlane_harness::cluster::{Cluster, Node};
use ringlane_harness::postgresql::Postgresql;
use ringlane_harness::{
    Client, Server, ShiftedClock, free_port, http, require, resp, ringlane_by, skip_unless,
    wait_for,
};

use crate::setup::{BACKED, File, Setup, TABLES, drain, redis, wait_for_rows, while_locked};

const SCHEMA: &str = "CREATE TABLE items (key text PRIMARY KEY, value text, version bigint)";
/// What follows the mode's prefix for a table, own statements, and own statements without versions.
const KINDS: [&str; 3] = ["", "own:", "bare:"];
const REJECTS: &str =
    "SELECT encode(key, 'escape'), encode(value, 'escape'), error FROM ringlane_rejects ORDER BY 1";
const CHANGED: &str = "the row has changed since the cache has read it";

/// Maps each of [`KINDS`] in both modes to the table `items`.
fn start(name: &str, flags: &[&str]) -> Result<Setup, String> {
    let own = "load = 'SELECT value FROM items WHERE key = $1'
        delete = 'DELETE FROM items WHERE key = $1'";
    let sections = ["t:", "b:"].map(|mode| {
        format!(
            "[prefixes.'{mode}']\ntable = 'items'
             [prefixes.'{mode}own:']\n{own}\nversion = 'SELECT version FROM items WHERE key = $1'
             store = '''INSERT INTO items VALUES ($1, $2, $3) ON CONFLICT (key)
               DO UPDATE SET value = $2, version = $3 WHERE coalesce(items.version, 0) < $3'''
             [prefixes.'{mode}bare:']\n{own}
             store = 'INSERT INTO items VALUES ($1, $2) ON CONFLICT (key) DO UPDATE SET value = $2'\n"
        )
    });
    Setup::start(name, SCHEMA, &sections.concat(), flags)
}

fn row(setup: &Setup, key: &str) -> String {
    setup.query(&format!("SELECT value FROM items WHERE key = '{key}'"))
}

/// The address of a node's metrics.
struct Admin(String);

impl Admin {
    fn new() -> Self {
        Self(format!("127.0.0.1:{}", free_port()))
    }

    fn flags(&self) -> [&str; 2] {
        ["--admin", &self.0]
    }

    fn metric(&self, name: &str) -> u64 {
        let mut client = Client::new(TcpStream::connect(&self.0).unwrap());
        let page = String::from_utf8(http::ask(&mut client, "GET /metrics", "", b"").body).unwrap();
        let start = format!("ringlane_{name} ");
        page.lines().find_map(|line| line.strip_prefix(&start)).expect(name).parse().unwrap()
    }

    /// Unlike [`drain`], it leaves the items cached.
    fn wait_until_clean(&self) {
        wait_for("no dirty item", || self.metric("dirty_items") == 0);
    }
}

#[test]
fn write_through_executes_again_on_a_row_that_has_changed() {
    let setup = require!(start("changed-through", &[]), "PostgreSQL");
    let is_warned = |kind| setup.sidecar.log().contains(&format!("\"t:{kind}\" has no version"));
    assert_eq!(KINDS.map(is_warned), [false, false, true]);
    for key in KINDS.map(|kind| format!("t:{kind}1")) {
        assert_eq!(setup.redis(&["SET", &key, "5"]), "+OK");
        for (change, words, reply, value) in [
            (
                "UPDATE items SET value = '500', version = version + 1",
                &["DECR", &key][..],
                ":499",
                "499",
            ),
            ("UPDATE items SET value = '7'", &["APPEND", &key, "0"], ":2", "70"),
            // The row already has what the command has first computed.
            ("UPDATE items SET value = '71'", &["INCR", &key], ":72", "72"),
            ("UPDATE items SET value = '8'", &["GETSET", &key, "9"], "8", "9"),
            ("DELETE FROM items", &["INCR", &key], ":1", "1"),
            ("DELETE FROM items", &["SET", &key, "2", "XX"], "$-1", ""),
        ] {
            setup.query(change);
            assert_eq!([setup.redis(words), row(&setup, &key)], [reply, value], "{words:?}");
        }
        let mut client = setup.node.connect();
        client.store(&key, b"old");
        let token = client.ask(&format!("gets {key}")).rsplit(' ').next().unwrap().to_owned();
        assert_eq!([client.line(), client.line()], ["old", "END"]);
        setup.query("UPDATE items SET value = 'theirs'");
        assert_eq!(client.ask(&format!("cas {key} 0 0 4 {token}\r\nours")), "EXISTS");
        assert_eq!(row(&setup, &key), "theirs");
    }
    assert_eq!(setup.query(REJECTS), "");
}

#[test]
fn write_behind_on_a_row_that_has_changed_goes_to_the_rejects() {
    let admin = Admin::new();
    let mut setup = require!(start("changed-behind", &admin.flags()), "PostgreSQL");
    let keys = |name: &str| KINDS.map(|kind| format!("b:{kind}{name}"));
    for key in ["changed", "kept", "set"].into_iter().flat_map(keys) {
        assert_eq!(setup.redis(&["SET", &key, "5"]), "+OK");
    }
    admin.wait_until_clean();
    setup.gather(|setup| {
        setup.query("UPDATE items SET value = '500' WHERE key !~ 'kept'");
        keys("set").iter().for_each(|key| assert_eq!(setup.redis(&["SET", key, "5"]), "+OK"));
        for key in ["changed", "kept", "set"].into_iter().flat_map(keys) {
            assert_eq!([(); 2].map(|()| setup.redis(&["INCR", &key])), [":6", ":7"]);
        }
    });
    admin.wait_until_clean();
    for (name, value) in [("changed", "500"), ("kept", "7"), ("set", "7")] {
        for key in keys(name) {
            assert_eq!([setup.redis(&["GET", &key]), row(&setup, &key)], [value; 2], "{key}");
        }
    }
    let rejects = ["bare:", "", "own:"].map(|kind| format!("b:{kind}changed|7|{CHANGED}"));
    assert_eq!(setup.query(REJECTS), rejects.join("\n"));
    assert_eq!(admin.metric("dirty_rejected_total"), 3);
}

#[test]
fn a_change_that_is_committed_during_the_write_is_not_overwritten() {
    let setup = require!(start("changed-meanwhile", &[]), "PostgreSQL");
    for key in KINDS.map(|kind| format!("t:{kind}1")) {
        // The row is first missing, and gets the very value that the command has computed.
        let insert = format!("INSERT INTO items VALUES ('{key}', '1')");
        for (change, value) in [(&insert[..], "2"), ("UPDATE items SET value = '500'", "501")] {
            let reply = increment_during(&setup, &key, change, "50ms");
            assert_eq!([reply, row(&setup, &key)], [format!(":{value}"), value.into()]);
        }
    }
}

#[test]
fn a_write_whose_report_was_lost_is_no_conflict() {
    let admin = Admin::new();
    let mut setup = require!(start("lost-report", &admin.flags()), "PostgreSQL");
    let keys = |names: &[&str]| {
        let of = |name| KINDS.map(|kind| format!("b:{kind}{name}"));
        Vec::from_iter(names.iter().flat_map(of))
    };
    let all = keys(&["same", "next", "changed"]);
    all.iter().for_each(|key| assert_eq!(setup.redis(&["SET", key, "5"]), "+OK"));
    admin.wait_until_clean();
    setup.gather(|setup| {
        // Each commit waits for an advisory lock.
        setup.query(
            "CREATE SEQUENCE written;
             CREATE FUNCTION count_row() RETURNS trigger LANGUAGE plpgsql AS
               $$ BEGIN PERFORM nextval('written'); RETURN NULL; END $$;
             CREATE FUNCTION pass() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
               SET LOCAL lock_timeout = 0; PERFORM pg_advisory_xact_lock_shared(1); RETURN NULL;
             END $$;
             CREATE TRIGGER count_row AFTER UPDATE ON items FOR EACH ROW EXECUTE FUNCTION count_row();
             CREATE CONSTRAINT TRIGGER pass AFTER UPDATE ON items INITIALLY DEFERRED
               FOR EACH ROW EXECUTE FUNCTION pass()",
        );
    });
    while_locked(&setup.database, "SELECT pg_advisory_xact_lock(1)", || {
        setup.sidecar.signal("STOP");
        all.iter().for_each(|key| assert_eq!(setup.redis(&["INCR", key]), ":6"));
        setup.sidecar.signal("CONT");
        let are_committing = "SELECT last_value >= 9 AND NOT EXISTS (SELECT FROM pg_stat_activity \
            WHERE backend_xid IS NOT NULL AND pid <> pg_backend_pid() \
              AND wait_event IS DISTINCT FROM 'advisory') FROM written";
        wait_for_rows(&setup, are_committing, "t");
        setup.sidecar.signal("KILL");
    });
    wait_for_rows(&setup, "SELECT count(*) FROM items WHERE value = '6'", "9");
    setup.query("UPDATE items SET value = '500' WHERE key ~ 'changed'");
    keys(&["next"]).iter().for_each(|key| assert_eq!(setup.redis(&["INCR", key]), ":7"));
    setup.sidecar = setup.file.serve(&[]);
    setup.drain();
    let values = "SELECT string_agg(value, ' ' ORDER BY value) FROM items";
    assert_eq!(setup.query(values), "500 500 500 6 6 6 7 7 7");
    // Without a version, the row does not show that it had the write.
    let doubt = "the write may have been stored before that";
    assert_eq!(setup.query(REJECTS), format!("b:bare:changed|6|{CHANGED}; {doubt}"));
}

#[test]
fn a_value_that_the_database_reformats_is_no_conflict() {
    let schema = "CREATE TABLE prices (key text PRIMARY KEY, amount numeric(9, 2), version bigint)";
    let rest = format!(
        "{TABLES}[prefixes.'b:price']\nload = 'SELECT amount::text FROM prices WHERE key = $1'
         store = '''INSERT INTO prices VALUES ($1, $2, $3) ON CONFLICT (key)
           DO UPDATE SET amount = $2, version = $3 WHERE prices.version < $3'''
         delete = 'DELETE FROM prices WHERE key = $1'"
    );
    let admin = Admin::new();
    let setup = require!(Setup::start("reformatted", schema, &rest, &admin.flags()), "PostgreSQL");
    for (reply, stored) in [("1.5", "1.50"), ("3", "3.00")] {
        assert_eq!(setup.redis(&["INCRBYFLOAT", "b:price", "1.5"]), reply);
        admin.wait_until_clean();
        assert_eq!(setup.redis(&["GET", "b:price"]), stored);
    }
    assert_eq!(setup.query(REJECTS), "");
}

#[test]
fn a_value_that_a_trigger_rewrites_is_no_conflict() {
    let schema = "CREATE TABLE behind (key text PRIMARY KEY, value text, version bigint);
        CREATE FUNCTION tidy() RETURNS trigger LANGUAGE plpgsql AS
          $$ BEGIN NEW.value = trim(NEW.value); RETURN NEW; END $$;
        CREATE TRIGGER tidy BEFORE INSERT OR UPDATE ON behind FOR EACH ROW EXECUTE FUNCTION tidy()";
    let admin = Admin::new();
    let setup = require!(Setup::start("rewritten", schema, TABLES, &admin.flags()), "PostgreSQL");
    for tail in ["a ", "b ", "c "] {
        assert!(setup.redis(&["APPEND", "b:1", tail]).starts_with(':'));
        admin.wait_until_clean();
    }
    assert_eq!([setup.query("SELECT value FROM behind"), setup.query(REJECTS)], ["abc", ""]);
}

#[test]
fn written_keys_obey_the_ttl_of_their_prefix() {
    let rest = format!("{TABLES}[prefixes.'t:brief']\ntable = 'through'\nttl = '50ms'");
    let admin = Admin::new();
    let setup = require!(Setup::start("written-ttl", "", &rest, &admin.flags()), "PostgreSQL");
    for key in ["t:1", "b:1"] {
        for (options, most) in [(&[][..], 3600), (&["EX", "9000"], 3600), (&["EX", "600"], 600)] {
            assert_eq!(setup.redis(&[&["SET", key, "v"], options].concat()), "+OK");
            admin.wait_until_clean();
            let ttl: i64 = setup.redis(&["TTL", key])[1..].parse().unwrap();
            assert!((most - 100..=most).contains(&ttl), "{key} {options:?}: {ttl}");
        }
    }
    assert_eq!(setup.redis(&["SET", "t:brief", "ours"]), "+OK");
    setup.query("UPDATE through SET value = 'theirs'");
    wait_for("the row's value", || setup.redis(&["GET", "t:brief"]) == "theirs");
}

#[test]
fn with_a_write_ttl_of_zero_only_loaded_rows_expire() {
    let rest = TABLES.replace("'text'\n", "'text'\nwrite-ttl = '0s'\n");
    let admin = Admin::new();
    let setup = require!(Setup::start("write-ttl", "", &rest, &admin.flags()), "PostgreSQL");
    for key in ["t:1", "b:1"] {
        assert_eq!(setup.redis(&["SET", key, "v"]), "+OK");
        admin.wait_until_clean();
        assert_eq!(setup.redis(&["TTL", key]), ":-1", "{key}");
    }
    setup.query("INSERT INTO through VALUES ('t:2', 'loaded', 1)");
    assert_eq!(setup.redis(&["GET", "t:2"]), "loaded");
    let ttl: i64 = setup.redis(&["TTL", "t:2"])[1..].parse().unwrap();
    assert!((3500..=3600).contains(&ttl), "{ttl}");
}

fn start_node(command: &mut Command) -> Server {
    let port = free_port();
    command.args(["-l", "127.0.0.1", "-p", &port.to_string(), "-t", "1", "-m", "64"]).args(BACKED);
    Server::spawn(command, port)
}

#[test]
fn write_behind_goes_to_the_rejects_if_the_clock_of_its_node_is_behind_the_row() {
    let database = require!(Postgresql::start(), "PostgreSQL");
    let now = UNIX_EPOCH.elapsed().unwrap().as_secs();
    let clock = ShiftedClock::at(now - 3600);
    let node = start_node(&mut ringlane_by(&clock.prefix()));
    let file = File::new("slow-clock", node.address(), &database.url(), TABLES);
    let _sidecar = file.create_tables().serve(&[]);
    for (key, seconds) in [("b:far", now), ("b:near", now - 3600 + 55)] {
        let version = (seconds * 1000) << 20;
        database.query(&format!("INSERT INTO behind VALUES ('{key}', 'newer', {version})"));
        assert_eq!(node.connect().ask(&format!("SET {key} ours")), "+OK");
    }
    drain(&node);
    assert_eq!(database.query("SELECT DISTINCT value FROM behind"), "newer");
    let rejects = "SELECT count(*) FROM ringlane_rejects WHERE value = 'ours' AND error ~ 'newer'";
    assert_eq!(database.query(rejects), "2");
}

#[test]
#[ignore = "needs the server of the last release"]
fn a_node_of_the_last_release_is_served() {
    let program = skip_unless!(std::env::var("RINGLANE_PREVIOUS").ok(), "RINGLANE_PREVIOUS");
    let database = require!(Postgresql::start(), "PostgreSQL");
    let node = start_node(&mut Command::new(program));
    let file = File::new("last-release", node.address(), &database.url(), TABLES);
    let sidecar = file.create_tables().serve(&[]);
    let client = &mut node.connect();
    for key in ["t:1", "b:1"] {
        assert_eq!(client.ask(&format!("SET {key} 5")), "+OK");
        drain(&node);
        assert_eq!(client.ask(&format!("INCR {key}")), ":6");
        drain(&node);
        assert_eq!(redis(client, &[b"GET", key.as_bytes()]), b"6");
    }
    assert!(!sidecar.log().contains("refused"), "{}", sidecar.log());
}

#[test]
#[ignore = "needs the last release: .ci/run upgrade"]
fn a_node_of_the_last_release_learns_of_a_conflict() {
    let program = skip_unless!(std::env::var("RINGLANE_PREVIOUS").ok(), "RINGLANE_PREVIOUS");
    let database = require!(Postgresql::start(), "PostgreSQL");
    let flags = [&BACKED[..], &["--replicas", "1", "-t", "1", "-m", "64"]].concat();
    // Nodes check rows from 0.3.0 on, which calls itself 0.2.0 but has `init`.
    let checks_rows =
        Command::new(&program).args(["init", "--help"]).output().unwrap().status.success();
    let mut old = Node::new("old", None, &flags);
    old.release = Some(program);
    let new = Node::new("new", Some(&old), &flags);
    let cluster = Cluster::of(vec![old, new]);
    let file = File::new("mixed", cluster.nodes[1].address(), &database.url(), TABLES);
    let _sidecar = file.create_tables().serve(&[]);
    let client = &mut cluster.nodes[0].client();
    (0..20).for_each(|key| assert_eq!(client.ask(&format!("SET t:{key} 5")), "+OK"));
    database.query("UPDATE through SET value = '500'");
    if checks_rows {
        return (0..20).for_each(|key| assert_eq!(client.ask(&format!("INCR t:{key}")), ":501"));
    }
    // The old node does not check the rows of its own keys.
    let reply = (0..20).map(|key| client.ask(&format!("INCR t:{key}"))).find(|it| it != ":6");
    assert!(reply.as_ref().is_some_and(|it| it.contains("has changed the row")), "{reply:?}");
}

#[test]
fn a_write_is_judged_again_if_its_missing_row_appears_without_a_value() {
    let setup = require!(start("raced-insert", &[]), "PostgreSQL");
    let insert = "INSERT INTO items VALUES ('t:1', NULL, 0)";
    assert_eq!(increment_during(&setup, "t:1", insert, "50ms"), ":1");
    assert_eq!([row(&setup, "t:1"), setup.query(REJECTS)], ["1", ""]);
}

#[test]
fn without_versions_an_equal_row_confirms_no_late_write_through() {
    let setup = require!(start("presumed", &[]), "PostgreSQL");
    let insert = "INSERT INTO items VALUES ('t:bare:1', '1')";
    let reply = increment_during(&setup, "t:bare:1", insert, "1.1s");
    assert!(reply.contains("outcome unknown"), "{reply}");
}

/// The reply to an INCR whose write has waited this long for the transaction that makes `change`.
fn increment_during(setup: &Setup, key: &str, change: &str, wait: &str) -> String {
    let waiting = format!(
        "SELECT count(*) > 0 FROM pg_stat_activity \
         WHERE wait_event_type = 'Lock' AND now() - query_start > '{wait}'"
    );
    let mut client = setup.node.connect();
    while_locked(setup, change, || {
        client.send(&resp::command(&["INCR", key]));
        wait_for_rows(setup, &waiting, "t");
    });
    client.line()
}
