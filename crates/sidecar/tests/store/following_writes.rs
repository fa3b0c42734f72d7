//! The mode `follow`: the publication must not make the application's own statements fail.

use ringlane_harness::postgresql::Postgresql;
use ringlane_harness::{Server, free_port, require, wait_for};

use crate::followed::{Followed, ITEMS, MISS, PATIENT, Program, item, sections};
use crate::setup::{File, wait_for_rows};

const PUBLISHED: &str =
    "SELECT string_agg(prrelid::regclass::text, ' ' ORDER BY prrelid) FROM pg_publication_rel";
/// Tables with a stored generated column in the replica identity.
const STORED: &str = "
    CREATE TABLE whole (id int PRIMARY KEY, n int, g int GENERATED ALWAYS AS (n) STORED NOT NULL);
    ALTER TABLE whole REPLICA IDENTITY FULL;
    CREATE TABLE indexed (LIKE whole INCLUDING ALL); CREATE UNIQUE INDEX two ON indexed (g, id);
    ALTER TABLE indexed REPLICA IDENTITY USING INDEX two;
    CREATE TABLE parted (LIKE whole INCLUDING ALL) PARTITION BY RANGE (id);
    CREATE TABLE part PARTITION OF parted DEFAULT; ALTER TABLE part REPLICA IDENTITY FULL;
    CREATE TABLE parent (LIKE whole INCLUDING ALL);
    CREATE TABLE child () INHERITS (parent); ALTER TABLE child REPLICA IDENTITY FULL;";
const VIRTUAL: &str = "
    CREATE TABLE computed (id int PRIMARY KEY, n int, v int GENERATED ALWAYS AS (n) VIRTUAL);
    ALTER TABLE computed REPLICA IDENTITY FULL;";

/// PostgreSQL checks the replica identity even if no row matches.
fn is_writable(database: &Postgresql, table: &str) -> bool {
    let sql = format!("UPDATE {table} SET n = 0 WHERE id = 0; DELETE FROM {table} WHERE id = 0");
    Program::connect(&database.url()).unwrap().execute(&sql).is_ok()
}

/// The file of a sidecar whose node is down.
fn without_node(name: &str, url: &str, rest: &str) -> File {
    File::new(name, format!("127.0.0.1:{}", free_port()), url, rest)
}

#[test]
fn stored_generated_columns_in_a_replica_identity_are_followed() {
    let database = require!(Postgresql::start_logical_18(), "PostgreSQL 18");
    database.query(STORED);
    let url = database.url();
    let tables = ["whole", "indexed", "parted", "parent"];
    without_node("stored", &url, &sections(&tables)).create_tables();
    assert_eq!(tables.map(|table| is_writable(&database, table)), [true; 4]);
    database.query(
        "INSERT INTO whole VALUES (1, 0); INSERT INTO indexed VALUES (1, 0);
         INSERT INTO part VALUES (1, 0); INSERT INTO child VALUES (1, 0)",
    );
    let setup = Followed::on(database, &url, "stored", PATIENT, &tables);
    let drops = setup.metric("drops_total");
    for table in tables {
        let key = format!("{table}:1");
        setup.change(&key, &format!("UPDATE {table} SET n = 1"), r#"{"id":1,"n":1,"g":1}"#);
        setup.change(&key, &format!("DELETE FROM {table}"), MISS);
    }
    assert_eq!(setup.metric("drops_total"), drops, "each key was invalidated by name");
}

#[test]
fn generated_columns_that_cannot_be_followed_are_named_and_not_published() {
    let database = require!(Postgresql::start_logical_18(), "PostgreSQL 18");
    database.query(&format!(
        "{VIRTUAL} CREATE TABLE plain (LIKE computed INCLUDING ALL);
         CREATE TABLE keyed (id int GENERATED ALWAYS AS (n) STORED PRIMARY KEY, n int);
         CREATE TABLE parted (LIKE computed INCLUDING ALL) PARTITION BY RANGE (id);
         CREATE TABLE part PARTITION OF parted DEFAULT; ALTER TABLE part REPLICA IDENTITY FULL;
         CREATE TABLE parent (id int PRIMARY KEY, n int);
         CREATE TABLE child (LIKE computed INCLUDING ALL);
         ALTER TABLE child INHERIT parent, REPLICA IDENTITY FULL"
    ));
    let tables = ["computed", "plain", "keyed", "parted", "parent"];
    let file = without_node("virtual", &database.url(), &sections(&tables));
    let log = file.error(&["--check"]);
    for reason in [
        "FULL of computed has the virtual generated column v",
        "FULL of part has the virtual generated column v",
        "FULL of child has the virtual generated column v",
        "the key has the generated column id",
        "refuses ALTER TABLE plain ALTER v SET EXPRESSION",
    ] {
        assert!(log.contains(reason), "{reason}: {log}");
    }
    file.create_tables();
    assert_eq!(database.query(PUBLISHED), "plain");
    assert_eq!(tables.map(|table| is_writable(&database, table)), [true; 5]);
}

#[test]
fn the_publication_of_an_earlier_release_is_repaired_even_without_a_node() {
    let database = require!(Postgresql::start_logical_18(), "PostgreSQL 18");
    database.query(&format!(
        "{STORED} {VIRTUAL} CREATE PUBLICATION ringlane FOR TABLE whole, computed;
         CREATE USER app REPLICATION; GRANT SELECT ON whole TO app"
    ));
    assert!(!is_writable(&database, "whole") && !is_writable(&database, "computed"));
    // The table `computed` is no longer followed.
    let file = |url: &str| without_node("repair", url, &sections(&["whole"]));
    let log = file(&database.url().replace("postgres@", "app@")).error(&["--check"]);
    let advice = "run ALTER PUBLICATION ringlane SET (publish_generated_columns = stored); \
                  ALTER PUBLICATION ringlane DROP TABLE ONLY public.computed";
    assert!(log.contains(advice), "{log}");
    let _sidecar = file(&database.url()).spawn(&[]);
    wait_for_rows(&database, PUBLISHED, "whole");
    assert!(is_writable(&database, "whole") && is_writable(&database, "computed"));
}

#[test]
fn a_locked_table_does_not_keep_another_from_being_repaired() {
    let database = require!(Postgresql::start_logical_18(), "PostgreSQL 18");
    let [first, last] = ["first", "last"].map(|name| VIRTUAL.replace("computed", name));
    database.query(&format!(
        "{ITEMS} {first} {VIRTUAL} {last} CREATE PUBLICATION ringlane FOR TABLE first, computed, last"
    ));
    let maintenance = Program::connect(&database.url()).unwrap();
    maintenance.execute("BEGIN; LOCK first, last IN SHARE UPDATE EXCLUSIVE MODE").unwrap();
    let _sidecar = without_node("locked", &database.url(), &sections(&["items"])).spawn(&[]);
    wait_for("the updates to work", || is_writable(&database, "computed"));
}

#[test]
fn a_publication_with_another_name_is_changed_only_for_the_followed_tables() {
    let database = require!(Postgresql::start_logical_18(), "PostgreSQL 18");
    database.query(&format!(
        "{ITEMS} {STORED} {VIRTUAL} CREATE TABLE events (n int);
         CREATE PUBLICATION shared FOR TABLE indexed, computed, events"
    ));
    let publish = |tables: &[&str]| {
        let rest = format!("publication = 'shared'\n{}", sections(tables));
        without_node("shared", &database.url(), &rest).create_tables();
        database.query(&format!("SELECT pubgencols, ({PUBLISHED}) FROM pg_publication"))
    };
    assert_eq!(publish(&["items", "computed"]), "n|items indexed events");
    assert_eq!(publish(&["parted"]), "s|items indexed parted events");
}

#[test]
fn a_table_is_unpublished_while_a_migration_leaves_it_without_a_usable_identity() {
    let database = require!(Postgresql::start_logical_18(), "PostgreSQL 18");
    database.query(ITEMS);
    let url = database.url();
    let setup = Followed::on(database, &url, "migration", PATIENT, &["items"]);
    let alter = |change: &str| setup.query(&format!("ALTER TABLE items {change}"));
    alter("REPLICA IDENTITY FULL, ADD g int GENERATED ALWAYS AS (n) STORED");
    assert!(is_writable(&setup, "items"));
    alter("ADD v int GENERATED ALWAYS AS (n) VIRTUAL");
    wait_for("the updates to work", || is_writable(&setup, "items"));
    alter("DROP g, DROP v");
    wait_for_rows(&setup, PUBLISHED, "items");
    setup.change("items:1", "UPDATE items SET n = 1", &item(1, 1));
}

#[test]
fn each_way_to_lose_the_replica_identity_is_repaired() {
    let database = require!(Postgresql::start_logical(), "PostgreSQL");
    let tables = ["keyless", "nothing", "late", "indexed", "parted", "parent", "renamed"];
    database.query(&format!(
        "{ITEMS} {} CREATE UNIQUE INDEX two ON indexed (id);
         ALTER TABLE indexed REPLICA IDENTITY USING INDEX two;
         DROP TABLE parted; CREATE TABLE parted (LIKE items INCLUDING ALL) PARTITION BY RANGE (id);
         CREATE TABLE part PARTITION OF parted DEFAULT;
         CREATE TABLE child (PRIMARY KEY (id)) INHERITS (parent)",
        tables.map(|table| format!("CREATE TABLE {table} (LIKE items INCLUDING ALL);")).concat()
    ));
    let node = Server::start(&["-m", "64"]);
    let file = File::new("identities", node.address(), &database.url(), &sections(&tables));
    let mut sidecar = file.serve(&[]);
    sidecar.wait_for_log("following");
    database.query(
        "ALTER TABLE keyless DROP CONSTRAINT keyless_pkey;
         ALTER TABLE nothing REPLICA IDENTITY NOTHING;
         ALTER TABLE late DROP CONSTRAINT late_pkey, ADD PRIMARY KEY (id) DEFERRABLE;
         DROP INDEX two;
         ALTER TABLE part REPLICA IDENTITY NOTHING;
         ALTER TABLE child DROP CONSTRAINT child_pkey;
         ALTER TABLE renamed DROP CONSTRAINT renamed_pkey; ALTER TABLE renamed RENAME TO former",
    );
    wait_for_rows(&database, PUBLISHED, "parent");
    for table in tables.map(|table| table.replace("renamed", "former")) {
        assert!(is_writable(&database, &table), "{table}");
    }
}

#[test]
fn a_sidecar_that_waits_for_a_migration_does_not_make_it_a_deadlock_victim() {
    let database = require!(Postgresql::start_logical(), "PostgreSQL");
    database.query(&format!("{ITEMS} CREATE TABLE later (LIKE items INCLUDING ALL)"));
    let migration = Program::connect(&database.url()).unwrap();
    migration.execute("BEGIN; ANALYZE later").unwrap();
    let file = without_node("deadlock", &database.url(), &sections(&["items", "later"]));
    let mut sidecar = file.spawn(&["--create-tables"]);
    // The sidecar has locked `items`, and its only search for a deadlock is over.
    let waiting = "SELECT count(*) FROM pg_stat_activity \
                   WHERE wait_event_type = 'Lock' AND now() > query_start + interval '1.2s'";
    wait_for("the sidecar to wait", || {
        sidecar.exit_status().is_some() || database.query(waiting) == "1"
    });
    migration.execute("ALTER TABLE items ADD m int; COMMIT").unwrap();
    assert_eq!(sidecar.wait().code(), Some(1));
    assert!(sidecar.log().contains("CREATE PUBLICATION"));
}

#[test]
fn a_load_does_not_cancel_a_serializable_transaction() {
    let schema = format!(
        "{ITEMS} CREATE TABLE other ();
         ALTER DATABASE postgres SET default_transaction_isolation = serializable"
    );
    let started = Followed::start("serializable", &schema, PATIENT, &["items"]);
    let setup = require!(started, "PostgreSQL");
    let program = Program::connect(&setup.url()).unwrap();
    program.execute("BEGIN; TABLE other; UPDATE items SET n = 1").unwrap();
    setup.query("INSERT INTO other DEFAULT VALUES");
    // A serializable reader would come after the insert, but before the update that precedes it.
    assert_eq!(setup.get("items:1"), item(1, 0));
    assert_eq!(setup.get("items:x"), MISS);
    program.execute("COMMIT").unwrap();
    setup.wait_for_value("items:1", &item(1, 1));
}

#[test]
fn a_table_that_loses_its_key_while_the_sidecar_waits_for_it_is_not_published() {
    let database = require!(Postgresql::start_logical(), "PostgreSQL");
    database.query(&format!(
        "{ITEMS} ALTER DATABASE postgres SET deadlock_timeout = '1min';
         ALTER DATABASE postgres SET default_transaction_isolation = 'repeatable read'"
    ));
    let migration = Program::connect(&database.url()).unwrap();
    migration.execute("BEGIN; ANALYZE items").unwrap();
    let file = without_node("lost-key", &database.url(), &sections(&["items"]));
    let mut sidecar = file.spawn(&["--create-tables"]);
    wait_for_rows(&database, "SELECT count(*) FROM pg_locks WHERE NOT granted", "1");
    migration.execute("ALTER TABLE items DROP CONSTRAINT items_pkey; COMMIT").unwrap();
    sidecar.wait();
    assert!(is_writable(&database, "items"), "{}", sidecar.log());
}
