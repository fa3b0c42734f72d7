//! Writes that PostgreSQL would accept but not store, and tables that accept none.

use std::time::UNIX_EPOCH;

use ringlane_harness::require;

use crate::setup::{File, Setup, TABLES, wait_for_rows};

const REJECTS: &str =
    "SELECT string_agg(encode(key, 'escape'), ' ' ORDER BY key) FROM ringlane_rejects";

#[test]
fn a_write_that_changes_no_row_is_rejected_unless_the_row_already_holds_it() {
    let schema = "CREATE TABLE users (id int PRIMARY KEY, name text, version bigint);
        INSERT INTO users VALUES (1, 'old', 0), (2, 'frozen', NULL);
        CREATE PROCEDURE put(int, text, bigint) LANGUAGE sql AS
          'UPDATE users SET name = upper($2), version = $3 WHERE id = $1 AND version < $3'";
    let update = "UPDATE users SET name = $2, version = $3 WHERE id = $1 AND version < $3";
    let call = "/* upper */ call put($1, $2, $3)";
    let version = "version = 'SELECT version FROM users WHERE id = $1'";
    let sections = [
        ("b:", update, version),
        ("t:", update, version),
        ("t:u", update, ""),
        ("t:c", call, version),
        ("t:p", call, ""),
    ];
    let sections = sections.map(|(prefix, store, version)| {
        format!(
            "[prefixes.'{prefix}']\nstrip-prefix = true\nstore = '{store}'\n{version}\n\
             load = 'SELECT name FROM users WHERE id = $1'\n\
             delete = 'DELETE FROM users WHERE id = $1 AND version < $2'\n"
        )
    });
    let setup = require!(Setup::start("unmatched", schema, &sections.concat(), &[]), "PostgreSQL");
    assert!(setup.file.spawn(&["--check"]).wait().success());
    for prefix in ["t:", "t:u", "t:c"] {
        let [open, frozen, absent] = [1, 2, 9].map(|id| format!("{prefix}{id}"));
        for words in [&["SET", &absent, "v"][..], &["SET", &frozen, "v"], &["DEL", &frozen]] {
            let reply = setup.redis(words);
            assert!(reply.contains("has changed no row"), "{words:?}: {reply}");
        }
        assert_eq!(setup.redis(&["GET", &absent]), "$-1");
        assert_eq!(setup.redis(&["DEL", &absent]), ":0");
        assert_eq!(setup.redis(&["SET", &open, "v"]), "+OK");
        assert_eq!(setup.redis(&["SET", &frozen, "frozen"]), "+OK");
    }
    assert_eq!(setup.redis(&["SET", "t:p1", "called"]), "+OK");
    assert_eq!(setup.redis(&["SET", "b:9", "v"]), "+OK");
    wait_for_rows(&setup, REJECTS, "b:9 t:2 t:2 t:9 t:c2 t:c2 t:c9 t:u2 t:u2 t:u9");
}

#[test]
fn a_write_that_loses_to_a_row_less_than_a_minute_ahead_is_not_confirmed() {
    let setup = require!(Setup::start("ahead", "", TABLES, &[]), "PostgreSQL");
    let version = (UNIX_EPOCH.elapsed().unwrap().as_millis() + 55_000) << 20;
    setup.query(&format!(
        "INSERT INTO through VALUES ('t:1', 'row', {version});
         INSERT INTO behind VALUES ('b:1', 'row', {version})"
    ));
    assert_eq!(setup.redis(&["SET", "b:1", "ours"]), "+OK");
    let reply = setup.redis(&["SET", "t:1", "ours"]);
    assert!(reply.contains("has not confirmed"), "{reply}");
    for key in ["t:1", "b:1"] {
        setup.node.wait_for("the row's value", |_| setup.redis(&["GET", key]) == "row");
    }
    assert_eq!(setup.query(REJECTS), "b:1");
}

#[test]
fn client_flags_that_a_load_would_not_return_are_refused() {
    let schema = "CREATE TABLE bare (key text PRIMARY KEY, value text, version bigint)";
    let own = "store = 'INSERT INTO bare VALUES ($1, $2, $3) ON CONFLICT DO NOTHING'
        delete = 'DELETE FROM bare WHERE key = $1'";
    let rest = format!(
        "[prefixes.'t:']\ntable = 'bare'\n[prefixes.'b:']\ntable = 'bare'
         [prefixes.'t:discard']\ntable = 'bare'\ndiscard-flags = true
         [prefixes.'t:own']\n{own}\nload = 'SELECT value FROM bare WHERE key = $1'
         [prefixes.'t:fixed']\n{own}\nload = 'SELECT value, 16::bigint FROM bare WHERE key = $1'"
    );
    let mut setup = require!(Setup::start("flags", schema, &rest, &[]), "PostgreSQL");
    let mut check = setup.file.spawn(&["--check"]);
    assert!(check.wait().success());
    for log in [check.log(), setup.sidecar.log()] {
        let warns = |prefix: &str| log.contains(&format!("{prefix:?} cannot store client flags"));
        assert_eq!(["t:", "b:", "t:own", "t:fixed"].map(warns), [true; 4], "{log}");
        assert!(!warns("t:discard"), "{log}");
    }
    let mut client = setup.node.connect();
    for key in ["t:1", "t:own1", "t:fixed1"] {
        let reply = client.ask(&format!("set {key} 1 0 1\r\nx"));
        assert!(reply.contains("flags would be lost"), "{key}: {reply}");
    }
    for (key, flags) in [("t:0", 0), ("t:discard", 1), ("t:fixed", 16), ("b:0", 0), ("b:1", 1)] {
        assert_eq!(client.ask(&format!("set {key} {flags} 0 1\r\nx")), "STORED", "{key}");
    }
    setup.drain();
    assert_eq!(setup.query("SELECT key FROM bare ORDER BY 1"), "b:0\nt:0\nt:discard\nt:fixed");
    assert_eq!(setup.query(REJECTS), "b:1 t:1 t:fixed1 t:own1");
    // A deletion has no flags to lose.
    setup.gather(|_| {
        assert_eq!(client.ask("set b:0 1 0 1\r\nx"), "STORED");
        assert_eq!(client.ask("delete b:0"), "DELETED");
    });
    wait_for_rows(&setup, "SELECT key FROM bare WHERE value IS NULL", "b:0");
}

#[test]
fn the_check_fails_for_a_table_that_accepts_no_write() {
    let setup = require!(Setup::start("writable", "", TABLES, &[]), "PostgreSQL");
    setup.query(
        "CREATE TABLE wide (LIKE through INCLUDING ALL, email text NOT NULL);
         CREATE TABLE counted (LIKE through INCLUDING ALL, id serial);
         CREATE TABLE guarded (LIKE through INCLUDING ALL);
         ALTER TABLE guarded ENABLE ROW LEVEL SECURITY;
         CREATE TABLE late (LIKE through, PRIMARY KEY (key) DEFERRABLE);
         CREATE TABLE split (LIKE through INCLUDING ALL) PARTITION BY HASH (key);
         CREATE TABLE filled (LIKE wide INCLUDING ALL);
         CREATE FUNCTION fill() RETURNS trigger LANGUAGE plpgsql AS
           $$ BEGIN NEW.email = ''; RETURN NEW; END $$;
         CREATE TRIGGER fill BEFORE INSERT ON filled FOR EACH ROW EXECUTE FUNCTION fill();
         ALTER TABLE behind ADD id int GENERATED ALWAYS AS IDENTITY, ADD n int NOT NULL DEFAULT 0,
           ENABLE ROW LEVEL SECURITY;
         CREATE POLICY everyone ON behind USING (true);
         CREATE USER app;
         GRANT SELECT, INSERT, UPDATE ON ALL TABLES IN SCHEMA public TO app",
    );
    let url = setup.url().replace("postgres@", "app@");
    let file = |section: &str| {
        let rest = format!("{TABLES}[prefixes.'x:']\n{section}");
        File::new("unwritable", setup.node.address(), &url, &rest)
    };
    let own = "load = 'SELECT $1'\nstore = 'SELECT $1'\ndelete = 'DELETE FROM wide WHERE key = $1'";
    for (section, expected) in [
        ("table = 'wide'", "the column email is NOT NULL"),
        ("table = 'counted'", "USAGE on the sequence counted_id_seq"),
        ("table = 'guarded'", "no row-level security policy"),
        ("table = 'late'", "deferrable"),
        ("table = 'split'", "no partition"),
        (own, "delete: permission denied"),
    ] {
        let error = file(section).error(&["--check"]);
        assert!(error.contains(expected), "{section}: {error}");
    }
    assert!(file("table = 'filled'").spawn(&["--check"]).wait().success());
    // Such a table can still be read.
    assert!(file("table = 'wide'").serve(&[]).log().contains("is NOT NULL"));
}
