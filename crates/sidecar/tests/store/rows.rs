//! What reaches the tables: versions, rejects, and keys and values of any bytes.

use std::time::UNIX_EPOCH;

use ringlane_harness::postgresql::Postgresql;
use ringlane_harness::{Noise, Server, ShiftedClock, free_port, require, ringlane_by};

use crate::setup::{BACKED, File, Setup, TABLES, drain, node, redis, set_all, wait_for_rows};

#[test]
fn a_refused_row_goes_to_the_rejects_and_blocks_no_other() {
    let mut setup = require!(Setup::start("rejects", "", TABLES, &[]), "PostgreSQL");
    for table in ["through", "behind"] {
        setup.query(&format!("ALTER TABLE {table} ADD CONSTRAINT good CHECK (value <> 'bad')"));
    }
    assert_eq!(setup.redis(&["SET", "t:a", "good"]), "+OK");
    let error = setup.redis(&["SET", "t:a", "bad"]);
    assert!(error.starts_with("-BACKED") && error.contains("constraint \"good\""), "{error}");
    assert_eq!(setup.redis(&["GET", "t:a"]), "good");

    // Without a sidecar, good and bad rows gather in the same batches.
    setup.sidecar.signal("TERM");
    setup.sidecar.wait();
    set_all(&setup.node, (0..300).map(|number| format!("b:{number}")), "good");
    set_all(&setup.node, (0..300).step_by(50).map(|number| format!("b:{number}")), "bad");
    setup.sidecar = setup.file.serve(&[]);
    wait_for_rows(&setup, "SELECT count(*) FROM behind", "294");
    let rejects = "SELECT count(*) FROM ringlane_rejects WHERE value = 'bad' AND error ~ '23514'";
    wait_for_rows(&setup, rejects, "7");
    setup.node.wait_for("the item to be removed", |_| setup.redis(&["GET", "b:50"]) == "$-1");
    setup.drain();
}

#[test]
fn a_missing_table_rejects_nothing_and_blocks_no_other_prefix() {
    let rest = format!("{TABLES}[prefixes.'a:']\ntable = 'absent'");
    let flags = ["--backed", "a:=behind"];
    let mut setup = require!(Setup::start("missing", "", &rest, &flags), "PostgreSQL");
    setup.query("ALTER TABLE absent RENAME TO away");
    set_all(&setup.node, (0..40).map(|n| format!("{}:{n}", ["a", "b"][n % 2])), "v");
    wait_for_rows(&setup, "SELECT count(*) FROM behind", "20");
    setup.sidecar.wait_for_log("42P01");
    assert!(setup.redis(&["GET", "a:cold"]).starts_with('-'), "a failed load is no miss");
    setup.query("ALTER TABLE away RENAME TO absent");
    setup.drain();
    assert_eq!(setup.query("SELECT count(*) FROM absent"), "20");
    assert_eq!(setup.query("SELECT count(*) FROM ringlane_rejects"), "0");
}

#[test]
fn hostile_keys_values_and_names_stay_data() {
    let rest = r#"
        rejects = 'public.re"jects'
        [prefixes.'t:']
        table = "x\"; DROP TABLE canary; --"
        key-column = "k'e\"y"
        value-column = "$1"
        version-column = "select"
        key-type = "bytea"
        [prefixes.'b:']
        table = "behind"
        value-type = "text"
    "#;
    let setup =
        require!(Setup::start("hostile", "CREATE TABLE canary ()", rest, &[]), "PostgreSQL");
    let texts =
        ["'); DROP TABLE canary; --", "\\x41\\", "{\"a\",NULL}", "NULL", "$2\r\n%_", "é", ""];
    let binary: [&[u8]; 2] = [b"a\0b", b"\xff\xfe"];
    let all = || texts.iter().map(|text| text.as_bytes()).chain(binary);
    let client = &mut setup.node.connect();
    for (prefix, bytes) in [b"t:", b"b:"].iter().flat_map(|it| all().map(move |bytes| (it, bytes)))
    {
        assert_eq!(redis(client, &[b"SET", &[&prefix[..], bytes].concat(), bytes]), b"+OK");
    }
    // PostgreSQL cannot index so long a key unless it can compress it.
    let mut noise = Noise::new(1);
    let long: Vec<u8> = (0..9000).map(|_| b'a' + noise.below(26) as u8).collect();
    assert_eq!(redis(client, &[b"SET", &[b"b:", &long[..]].concat(), b"v"]), b"+OK");
    let large = long.repeat(100);
    assert_eq!(redis(client, &[b"SET", b"t:large", &large]), b"+OK");
    setup.drain();

    for bytes in all() {
        assert_eq!(redis(client, &[b"GET", &[b"t:", bytes].concat()]), bytes);
        let expected = if binary.contains(&bytes) { b"$-1" } else { bytes };
        assert_eq!(redis(client, &[b"GET", &[b"b:", bytes].concat()]), expected);
    }
    assert!(redis(client, &[b"GET", b"t:large"]) == large);
    let rejects = r#"SELECT length(key), value FROM "re""jects" ORDER BY 1"#;
    assert_eq!(setup.query(rejects), "4|\\xfffe\n5|\\x610062\n9002|\\x76");
    assert_eq!(setup.query("SELECT count(*) FROM canary"), "0");
}

#[test]
fn a_row_that_is_too_large_for_the_cache_fails_its_readers_only() {
    let flags = ["--max-item-size", "64KiB"];
    let setup = require!(Setup::start("large", "", TABLES, &flags), "PostgreSQL");
    setup.query("INSERT INTO behind VALUES ('b:large', repeat('x', 200000)), ('b:small', 'x')");
    let error = setup.redis(&["GET", "b:large"]);
    assert!(error.contains("could not be loaded"), "{error}");
    assert_eq!(setup.redis(&["GET", "b:small"]), "x");
    assert!(setup.redis(&["DEL", "b:large"]).starts_with(':'));
    wait_for_rows(&setup, "SELECT value IS NULL FROM behind WHERE key = 'b:large'", "t");
}

#[test]
fn a_row_with_a_version_from_the_future_refuses_writes() {
    // An existing table of three columns, with rows that have no version yet.
    let schema = "CREATE TABLE items (id varchar(20) PRIMARY KEY, body text, stamp bigint);
        INSERT INTO items VALUES ('kept', 'newer', 9e18), ('deleted', NULL, 9e18),
          ('undeleted', 'newer', 9e18), ('replaced', 'older', NULL)";
    let rest = "[prefixes.'t:']\ntable = 'through'\n\
        [prefixes.'b:']\ntable = 'items'\nstrip-prefix = true\n\
        key-column = 'id'\nvalue-column = 'body'\nversion-column = 'stamp'";
    let setup = require!(Setup::start("versions", schema, rest, &[]), "PostgreSQL");
    let keys = ["b:kept", "b:deleted", "b:undeleted", "b:replaced"];
    set_all(&setup.node, keys.map(String::from), "ours");
    assert_eq!(setup.redis(&["DEL", "b:undeleted"]), ":1");
    setup.node.wait_for("the row's value", |_| setup.redis(&["GET", "b:kept"]) == "newer");
    setup.drain();
    let rows = setup.query("SELECT id, body FROM items ORDER BY id");
    assert_eq!(rows, "deleted|\nkept|newer\nreplaced|ours\nundeleted|newer");

    setup.query("INSERT INTO through VALUES ('t:kept', 'newer', 9e18)");
    let error = setup.redis(&["SET", "t:kept", "ours"]);
    assert!(error.starts_with("-BACKED") && error.contains("in the future"), "{error}");
    assert_eq!(setup.redis(&["GET", "t:kept"]), "newer");
    let rejects = "SELECT DISTINCT encode(key, 'escape') FROM ringlane_rejects ORDER BY 1";
    assert_eq!(setup.query(rejects), "b:deleted\nb:kept\nb:undeleted\nt:kept");
}

#[test]
fn a_repeated_or_superseded_write_is_no_reject_and_the_cache_follows_the_row() {
    let setup = require!(Setup::start("superseded", "", TABLES, &[]), "PostgreSQL");
    // Another sidecar has just stored the same version, or the next one.
    setup.query(
        "CREATE FUNCTION overtake() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
           IF NEW.value = 'ours' THEN
             EXECUTE format('INSERT INTO %I VALUES ($1, $2, $3) ON CONFLICT DO NOTHING', TG_TABLE_NAME)
               USING NEW.key, 'theirs', NEW.version + (NEW.key ~ 'late')::int;
             RETURN NULL;
           END IF;
           RETURN NEW;
         END $$;
         CREATE TRIGGER overtake BEFORE INSERT ON behind FOR EACH ROW EXECUTE FUNCTION overtake();
         CREATE TRIGGER overtake BEFORE INSERT ON through FOR EACH ROW EXECUTE FUNCTION overtake()",
    );
    set_all(&setup.node, ["t:late", "t:again", "b:late"].map(String::from), "ours");
    assert_eq!(setup.redis(&["GET", "t:late"]), "theirs");
    assert_eq!(setup.redis(&["GET", "t:again"]), "ours", "the item stays cached");
    setup.node.wait_for("the row's value", |_| setup.redis(&["GET", "b:late"]) == "theirs");
    setup.drain();
    assert_eq!(setup.query("SELECT count(*) FROM ringlane_rejects"), "0");
}

#[test]
fn a_write_through_fails_if_the_clock_of_its_node_is_far_behind_the_row() {
    let database = require!(Postgresql::start(), "PostgreSQL");
    let now = UNIX_EPOCH.elapsed().unwrap().as_secs();
    let (clock, port) = (ShiftedClock::at(now - 3600), free_port());
    let mut command = ringlane_by(&clock.prefix());
    command.args(["-l", "127.0.0.1", "-p", &port.to_string(), "-t", "1", "-m", "64"]).args(BACKED);
    let node = Server::spawn(&mut command, port);
    let file = File::new("behind-the-row", node.address(), &database.url(), TABLES);
    let mut sidecar = file.create_tables().serve(&[]);
    let version = (now * 1000) << 20;
    database.query(&format!("INSERT INTO through VALUES ('t:1', 'newer', {version})"));
    let client = &mut node.connect();
    let error = client.ask("SET t:1 ours");
    assert!(error.contains("newer than the write"), "{error}");
    assert_eq!(redis(client, &[b"GET", b"t:1"]), b"newer");
    sidecar.wait_for_log("is superseded");
    // To the sidecar it looks like a late write.
    assert_eq!(database.query("SELECT count(*) FROM ringlane_rejects"), "0");
}

#[test]
fn two_sidecars_that_write_the_same_rows_do_not_deadlock() {
    let mut setup = require!(Setup::start("rivals", "", TABLES, &[]), "PostgreSQL");
    // Each row takes a while, so that the transactions overlap.
    setup.query(
        "CREATE FUNCTION slowly() RETURNS trigger LANGUAGE plpgsql AS
           $$ BEGIN PERFORM pg_sleep(0.001); RETURN NEW; END $$;
         CREATE TRIGGER slowly BEFORE INSERT ON behind FOR EACH ROW EXECUTE FUNCTION slowly()",
    );
    // One node would hand each record to one sidecar, so a second node has the same keys.
    let other = node(&[]);
    let mut rival = File::new("rival", other.address(), &setup.url(), TABLES).serve(&[]);
    let keys = || (0..300).map(|number| format!("b:{number}"));
    for _ in 0..3 {
        set_all(&setup.node, keys(), "up");
        set_all(&other, keys().rev(), "down");
        setup.drain();
        drain(&other);
    }
    // A third sidecar shares the first node.
    let mut third = setup.file.serve(&[]);
    set_all(&setup.node, keys(), "last");
    setup.drain();
    assert_eq!(setup.query("SELECT value, count(*) FROM behind GROUP BY 1"), "last|300");
    for sidecar in [&mut setup.sidecar, &mut rival, &mut third] {
        sidecar.signal("TERM");
        assert!(sidecar.wait().success());
        assert!(!sidecar.log().contains("40P01"), "a deadlock");
    }
}
