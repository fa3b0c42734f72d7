//! The mode `follow`: keys, changes of rows and changes of tables.

use std::fs;
use std::process::Command;

use ringlane_harness::postgresql::Postgresql;
use ringlane_harness::{
    Process, binary, free_port, has_tool, repository, require, resp, scratch_dir, wait_for,
};

use crate::connections::pgbouncer;
use crate::followed::{Followed, ITEMS, MISS, PATIENT, Program, item};
use crate::setup::{SIDECAR, Setup, wait_for_rows};

#[test]
fn the_example_runs_as_written() {
    require!(has_tool("redis-cli") && has_tool("psql"), "redis-cli and psql");
    let (database, port) = (require!(Postgresql::start_logical(), "PostgreSQL"), free_port());
    let page = fs::read_to_string(repository().join("docs/backing.md")).unwrap();
    let page = page.split_once("\n## Follow existing tables\n").unwrap().1;
    let page = page.replace("11211", &port.to_string());
    let page = page.replace("postgresql://app@127.0.0.1:5432/app", &database.url());
    let block = |language: &str| {
        let mut fenced = page.split("```").skip(1).step_by(2);
        fenced.find_map(|block| block.strip_prefix(language)).unwrap()
    };
    database.query(block("sql\n"));
    let directory = scratch_dir("follow-example");
    for (program, name) in [(&binary()[..], "ringlane"), (SIDECAR, "ringlane-store")] {
        std::os::unix::fs::symlink(program, directory.join(name)).unwrap();
    }
    let shell = |line: &str| {
        let mut command = Command::new("sh");
        command.arg("-c").arg(format!("PATH=.:$PATH; exec {line}")).current_dir(&directory);
        command
    };
    let mut running = Vec::new();
    for step in block("console").split("\n$ ").skip(1) {
        let (line, expected) = step.split_once('\n').unwrap_or((step, ""));
        match line.strip_suffix(" &") {
            Some(line) => running.push(Process::spawn(&mut shell(line))),
            None => wait_for(line, || {
                let output = shell(line).output().unwrap();
                output.status.success() && output.stdout.trim_ascii() == expected.trim().as_bytes()
            }),
        }
    }
    assert_eq!(
        database.query("SELECT tablename FROM pg_tables WHERE schemaname = 'public'"),
        "users"
    );
}

/// Column types, a value, its key, and other keys that must not name it.
const KEYS: [(&str, &str, &str, &[&str]); 10] = [
    ("k int", "7", "7", &["007", "+7", " 7", "7.0", "abc", "", "99999999999", "7\0"]),
    (
        "k uuid",
        "'A0EEBC99-9C0B-4EF8-BB6D-6BB9BD380A11'",
        "a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11",
        &["A0EEBC99-9C0B-4EF8-BB6D-6BB9BD380A11", "a0eebc999c0b4ef8bb6d6bb9bd380a11", "x"],
    ),
    ("k citext", "'Ada'", "Ada", &["ada"]),
    ("k char(5)", "'é'", "é", &["é ", "é    "]),
    ("k numeric(5, 2)", "1.5", "1.50", &["1.5"]),
    ("k bytea", "'ab'", "\\x6162", &["ab", "\\x616"]),
    ("k positive", "3", "3", &["-3", "03"]),
    (
        "k timestamptz, l interval",
        "'2024-03-04 05:06:07+02', '1 day'",
        "2024-03-04 03\\:06\\:07+00:1 day",
        &["2024-03-04 05\\:06\\:07+02:1 day", "2024-03-04 03\\:06\\:07+00:24 hours", "now:1"],
    ),
    ("k text, l text", "'a:b\\', 'c:d'", "a\\:b\\\\:c:d", &["a:b\\:c:d", "\\a\\:b\\\\:c:d", "a"]),
    ("k float8, l bool", "0.1::float8 + 0.2, true", "0.30000000000000004:t", &["0.3:t", "1:x"]),
];

#[test]
fn exactly_one_key_names_a_row_with_or_without_pgbouncer() {
    for is_pooled in [false, true] {
        let database = require!(Postgresql::start_logical(), "PostgreSQL");
        database.query(
            "CREATE EXTENSION citext; CREATE DOMAIN positive AS int CHECK (VALUE > 0);
             ALTER ROLE postgres SET DateStyle = German; ALTER ROLE postgres SET TimeZone = Japan;
             ALTER ROLE postgres SET IntervalStyle = iso_8601;
             ALTER ROLE postgres SET bytea_output = escape;
             ALTER ROLE postgres SET extra_float_digits = 0",
        );
        let tables: Vec<_> = (0..KEYS.len()).map(|at| format!("t{at}")).collect();
        let mut schema = String::new();
        for (table, (columns, values, ..)) in tables.iter().zip(KEYS) {
            let key = if columns.contains(" l ") { "k, l" } else { "k" };
            schema += &format!(
                "CREATE TABLE {table} (n int, {columns}, PRIMARY KEY ({key}));
                 INSERT INTO {table} VALUES (0, {values});"
            );
        }
        database.query(&schema);
        let (pooler, direct) = (require!(pgbouncer(&database, ""), "PgBouncer"), database.url());
        let url = if is_pooled { &pooler.1 } else { &direct };
        let settings = format!("{PATIENT}replication-database = '{direct}'\n");
        let names: Vec<_> = tables.iter().map(String::as_str).collect();
        let setup = Followed::on(database, url, "keys", &settings, &names);
        let (drops, mut client) = (setup.metric("drops_total"), setup.node.connect());
        for (table, (_, _, key, others)) in tables.iter().zip(KEYS) {
            // In one pipeline, so that the loads share a transaction.
            let get = |key: &&str| resp::command(&["GET", &format!("{table}:{key}")]);
            client.send(&others.iter().chain([&key]).flat_map(get).collect::<Vec<_>>());
            others.iter().for_each(|other| assert_eq!(client.line(), MISS, "{table}:{other}"));
            assert_ne!(client.line(), MISS, "{table}:{key}");
            let row = client.line();
            assert!(row.starts_with(r#"{"n":0,"k":"#), "{row}");
            let expected = row.replace(r#""n":0"#, r#""n":1"#);
            setup.change(
                &format!("{table}:{key}"),
                &format!("UPDATE {table} SET n = 1"),
                &expected,
            );
        }
        assert_eq!(setup.metric("drops_total"), drops, "each key was invalidated by name");
        assert_eq!(setup.sidecar.log().contains("pooler"), is_pooled);
    }
}

#[test]
fn each_change_invalidates_its_keys_under_every_replica_identity_and_in_partitions() {
    let tables = ["plain", "whole", "indexed", "parted"];
    let schema = "CREATE TABLE plain (id int PRIMARY KEY, n int NOT NULL);
        CREATE TABLE whole (LIKE plain INCLUDING ALL); ALTER TABLE whole REPLICA IDENTITY FULL;
        CREATE TABLE indexed (LIKE plain INCLUDING ALL); CREATE UNIQUE INDEX two ON indexed (n, id);
        ALTER TABLE indexed REPLICA IDENTITY USING INDEX two;
        CREATE TABLE parted (LIKE plain INCLUDING ALL) PARTITION BY RANGE (id);
        CREATE TABLE low PARTITION OF parted FOR VALUES FROM (0) TO (10);
        CREATE TABLE high (n int NOT NULL, id int NOT NULL);
        ALTER TABLE parted ATTACH PARTITION high DEFAULT";
    let setup = require!(Followed::start("changes", schema, PATIENT, &tables), "PostgreSQL");
    let drops = setup.metric("drops_total");
    for table in tables {
        let key = |id: u32| format!("{table}:{id}");
        assert_eq!(setup.get(&key(1)), MISS);
        setup.query(&format!("INSERT INTO {table} VALUES (1, 0), (2, 0), (3, 0)"));
        setup.wait_for_value(&key(1), &item(1, 0));
        setup.change(&key(1), &format!("UPDATE {table} SET n = 5 WHERE id = 1"), &item(1, 5));
        setup.change(&key(1), &format!("UPDATE {table} SET id = 11 WHERE id = 1"), MISS);
        setup.change(&key(11), &format!("UPDATE {table} SET n = 6 WHERE id = 11"), &item(11, 6));
        setup.change(&key(2), &format!("DELETE FROM {table} WHERE id = 2"), MISS);
    }
    assert_eq!(setup.metric("drops_total"), drops, "each key was invalidated by name");
    assert!(setup.redis(&["SET", "plain:3", "x"]).contains("read-only"));
    setup.redis(&["DEL", "plain:3"]);
    assert_eq!(setup.redis(&["HGET", "plain:3", "id"]), "3");
    setup.change("parted:11", "TRUNCATE high", MISS);
    for table in tables {
        setup.change(&format!("{table}:3"), &format!("TRUNCATE {table}"), MISS);
    }
}

#[test]
fn a_row_that_is_no_utf8_is_an_error_and_a_key_outside_the_encoding_is_a_miss() {
    let database = require!(Postgresql::start_logical(), "PostgreSQL");
    database.query("CREATE DATABASE old ENCODING WIN1252 TEMPLATE template0");
    let url = database.url().replace("/postgres", "/old").replace("/old@", "/postgres@");
    let schema = "CREATE TABLE words (id text PRIMARY KEY, word text);
                  INSERT INTO words VALUES ('a', chr(129)), ('é', chr(129)), ('ü', 'ß')";
    Program::connect(&url).unwrap().execute(schema).unwrap();
    let setup = Followed::on(database, &url, "encoding", PATIENT, &["words"]);
    for key in ["words:a", "words:é"] {
        assert!(setup.get(key).starts_with('-'), "{key}");
    }
    assert_eq!(setup.get("words:ж"), MISS);
    assert_eq!(setup.get("words:ü"), r#"{"id":"ü","word":"ß"}"#);
    Program::connect(&url).unwrap().execute("DELETE FROM words WHERE id = 'ü'").unwrap();
    setup.wait_for_value("words:ü", MISS);
}

#[test]
fn a_missing_table_does_not_keep_a_sidecar_from_starting() {
    let schema = format!("{ITEMS} CREATE TABLE gone (id int PRIMARY KEY)");
    let started = Followed::start("gone", &schema, PATIENT, &["gone", "items"]);
    let mut setup = require!(started, "PostgreSQL");
    setup.sidecar.signal("TERM");
    setup.sidecar.wait();
    setup.query("DROP TABLE gone");
    setup.sidecar = setup.file.serve(&[]);
    setup.sidecar.wait_for_log("\"gone\" does not exist");
    setup.sidecar.wait_for_log("following \"items\"");
    assert!(setup.get("gone:1").starts_with('-'));
    setup.change("items:1", "UPDATE items SET n = 1", &item(1, 1));
}

#[test]
fn a_tracking_client_hears_of_a_change() {
    let setup = require!(Followed::start("tracking", ITEMS, PATIENT, &["items"]), "PostgreSQL");
    let mut client = setup.node.connect();
    let commands: [&[&str]; 3] =
        [&["HELLO", "3"], &["CLIENT", "TRACKING", "ON"], &["GET", "items:1"]];
    client.send(&commands.map(resp::command).concat());
    while client.line() != item(1, 0) {}
    setup.query("UPDATE items SET n = 1 WHERE id = 1");
    assert_eq!([(); 6].map(|()| client.line()), [">2", "$10", "invalidate", "*1", "$7", "items:1"]);
}

#[test]
fn a_change_of_the_table_drops_its_prefix() {
    let schema = format!("{ITEMS} CREATE TYPE mood AS ENUM ('good')");
    let mut setup = require!(Followed::start("ddl", &schema, PATIENT, &["items"]), "PostgreSQL");
    for (sql, expected) in [
        ("ALTER TABLE items ADD m mood[] DEFAULT '{good}'", r#"{"id":1,"n":0,"m":["good"]}"#),
        ("ALTER TYPE mood RENAME VALUE 'good' TO 'fine'", r#"{"id":1,"n":0,"m":["fine"]}"#),
        ("ALTER TABLE items DROP m; ALTER TABLE items RENAME id TO k", r#"{"k":1,"n":0}"#),
        ("ALTER TABLE items ALTER k TYPE bigint, ALTER n TYPE int USING 2", r#"{"k":1,"n":2}"#),
        ("ALTER PUBLICATION ringlane DROP TABLE items; UPDATE items SET n = 3", r#"{"k":1,"n":3}"#),
        (&format!("DROP TABLE items; {ITEMS}"), &item(1, 0)),
    ] {
        setup.change("items:1", sql, expected);
    }
    wait_for_rows(&setup, "SELECT tablename FROM pg_publication_tables", "items");
    setup.change("items:1", "UPDATE items SET n = 4", &item(1, 4));
    setup.change(
        "items:1",
        "ALTER TABLE items DROP CONSTRAINT items_pkey, ADD PRIMARY KEY (n, id)",
        MISS,
    );
    setup.change("items:4:1", "DELETE FROM items", MISS);
    setup.query("ALTER TABLE items REPLICA IDENTITY NOTHING");
    setup.sidecar.wait_for_log("run ALTER TABLE items REPLICA IDENTITY DEFAULT");
}

#[test]
fn a_transaction_that_began_before_the_table_was_published_is_not_missed() {
    let mut setup = require!(Followed::start("barrier", ITEMS, PATIENT, &["items"]), "PostgreSQL");
    let program = Program::connect(&setup.url()).unwrap();
    setup.sidecar.signal("STOP");
    setup.query("ALTER PUBLICATION ringlane DROP TABLE items");
    program.execute("BEGIN; UPDATE items SET n = 1").unwrap();
    setup.sidecar.signal("CONT");
    wait_for_rows(&setup, "SELECT tablename FROM pg_publication_tables", "items");
    setup.sidecar.wait_for_log("until older transactions have ended");
    assert_eq!(setup.get("items:1"), item(1, 0));
    program.execute("COMMIT").unwrap();
    setup.wait_for_value("items:1", &item(1, 1));
}

#[test]
fn a_commit_that_waits_for_a_standby_is_invalidated_once_loads_see_it() {
    let setup = require!(Followed::start("invisible", ITEMS, PATIENT, &["items"]), "PostgreSQL");
    let set_standby = |name: &str| {
        setup.query(&format!("ALTER SYSTEM SET synchronous_standby_names = '{name}'"));
        setup.query("SELECT pg_reload_conf()");
        wait_for_rows(&setup, "SHOW synchronous_standby_names", name);
    };
    set_standby("absent");
    std::thread::scope(|scope| {
        scope.spawn(|| setup.query("UPDATE items SET n = 1 WHERE id = 1"));
        let waiting = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'SyncRep'";
        wait_for_rows(&setup, waiting, "1");
        let sent = "SELECT sent_lsn = pg_current_wal_flush_lsn() FROM pg_stat_replication";
        wait_for_rows(&setup, sent, "t");
        // The sidecar has had the commit for several beats.
        setup.wait_for_metric("lag_seconds", |lag| lag > 1.0);
        let held = setup.query("SELECT flush_lsn < sent_lsn FROM pg_stat_replication");
        let before = setup.get("items:1");
        set_standby("");
        assert_eq!((before, &held[..]), (item(1, 0), "t"));
    });
    setup.wait_for_value("items:1", &item(1, 1));
    wait_for_rows(&setup, "SELECT flush_lsn = sent_lsn FROM pg_stat_replication", "t");
}

#[test]
fn a_huge_transaction_takes_bounded_memory_also_while_the_node_is_silent() {
    let schema = "CREATE TABLE wide (id text PRIMARY KEY, n int);
        ALTER TABLE wide ALTER id SET STORAGE PLAIN; INSERT INTO wide VALUES ('a', 0)";
    let mut setup = require!(Followed::start("huge", schema, PATIENT, &["wide"]), "PostgreSQL");
    assert_eq!(setup.get("wide:a"), r#"{"id":"a","n":0}"#);
    let before = setup.sidecar.peak_rss_bytes();
    setup.node.signal("STOP");
    // 64 MB of keys.
    setup.query(
        "UPDATE wide SET n = 1;
         INSERT INTO wide SELECT rpad(n::text, 2000, 'x') FROM generate_series(1, 32000) AS n",
    );
    setup.sidecar.wait_for_log("too many of its rows have changed");
    let end = setup.query("SELECT pg_current_wal_flush_lsn()");
    wait_for_rows(&setup, &format!("SELECT sent_lsn >= '{end}' FROM pg_stat_replication"), "t");
    setup.node.signal("CONT");
    setup.wait_for_value("wide:a", r#"{"id":"a","n":1}"#);
    let grown = setup.sidecar.peak_rss_bytes() - before;
    assert!(grown < 32 << 20, "{grown}");
}

#[test]
fn through_and_behind_tables_can_be_invalidated_too() {
    let rest = format!(
        "{PATIENT}[prefixes.'t:']\ntable = 'through'\nvalue-type = 'text'\ninvalidate = true\n\
         [prefixes.'b:']\ntable = 'behind'\nvalue-type = 'text'\ninvalidate = true\n\
         key-type = 'bytea'\nstrip-prefix = true\n"
    );
    let schema = "ALTER SYSTEM SET wal_level = logical";
    let mut setup = require!(Setup::start("invalidate", schema, &rest, &[]), "PostgreSQL");
    setup.sidecar.wait_for_log("wal_level");
    setup.database.restart();
    setup.sidecar.wait_for_log("following \"through\"");
    for (key, table) in [("t:k", "through"), ("b:k", "behind")] {
        assert_eq!(setup.redis(&["SET", key, "5"]), "+OK");
        wait_for_rows(&setup, &format!("SELECT value FROM {table}"), "5");
        for value in ["500", "600"] {
            setup.query(&format!("UPDATE {table} SET value = '{value}'"));
            wait_for("the other program's value", || setup.redis(&["GET", key]) == value);
        }
        assert_eq!(setup.redis(&["DECR", key]), ":599");
        wait_for_rows(&setup, &format!("SELECT value FROM {table}"), "599");
    }
}
