//! The checks at start, logins and TLS.

use std::fs;

use ringlane_harness::authority::Authority;
use ringlane_harness::cluster::{Cluster, Node};
use ringlane_harness::postgresql::Postgresql;
use ringlane_harness::{Server, loopback, require};

use crate::setup::{BACKED, File, TABLES, node, wait_for_rows};

#[test]
fn a_file_that_does_not_fit_the_database_or_the_nodes_is_refused() {
    let (database, node) = (require!(Postgresql::start(), "PostgreSQL"), node(&[]));
    let file = |rest: &str| File::new("misfit", node.address(), &database.url(), rest);
    assert!(file(TABLES).error(&[]).contains("--create-tables"));
    assert!(file(TABLES).create_tables().spawn(&["--check"]).wait().success());
    database.query(
        "CREATE TABLE narrow (key text PRIMARY KEY, value text, version integer);
         CREATE TABLE strict (key text PRIMARY KEY, value text NOT NULL, version bigint);
         CREATE TABLE unindexed (key text, value text, version bigint)",
    );
    let own = |load: &str| format!("store = 'SELECT $1::text'\ndelete = 'SELECT $1::text'\n{load}");
    for (section, expected) in [
        ("table = 'through'", "the file has no section [prefixes.\"b:\"]"),
        ("table = 'through'\nkey-column = 'id'", "has no column \"id\""),
        ("table = 'narrow'", "is integer: use bigint"),
        ("table = 'strict'", "must allow NULL"),
        ("table = 'unindexed'", "no unique or exclusion constraint"),
        ("tabel = 'through'", "line 4: unknown field `tabel`"),
        (&own("load = 'SELEKT $1'"), "load: syntax error"),
        (&own("load = 'SELECT length($1)'"), "load must return a bytea or text value"),
        (&own("load = 'SELECT $1 || $2'"), "no parameter above $1"),
        (&own("load = 'SELECT $1'\nversion = 'SELECT $1'"), "version must return one bigint"),
    ] {
        let error = file(&format!("[prefixes.'t:']\n{section}")).error(&[]);
        assert!(error.contains(expected), "{section}: {error}");
    }
    let plain = Server::start(&["-t", "1", "-m", "64"]);
    let error = File::new("misfit", plain.address(), &database.url(), TABLES).error(&[]);
    assert!(error.contains("start the nodes with --backed"), "{error}");
}

#[test]
fn both_connections_use_tls_and_logins_whose_passwords_are_never_logged() {
    let (mut database, authority) = (require!(Postgresql::start(), "PostgreSQL"), Authority::new());
    let pem = authority.issue("localhost");
    database.query(
        "SET password_encryption = 'scram-sha-256'; CREATE USER app SUPERUSER PASSWORD 'hunter2'",
    );
    database.write_file("server.pem", &fs::read_to_string(&pem).unwrap());
    let tls = "ssl = on\nssl_cert_file = 'server.pem'\nssl_key_file = 'server.pem'\n";
    database.write_file("postgresql.auto.conf", tls);
    let rules = "host all postgres all trust\nhostssl all app all scram-sha-256\n";
    database.write_file("pg_hba.conf", rules);
    database.restart();
    let users = "[users.store]\nrules = '~* +@admin'\n[users.shop]\nrules = '~* +@all -@admin'\n";
    let users = authority.write("users.toml", users);
    let by_certificate =
        ["--tls-ca", &authority.file(), "--tls-user", "san", "--auth-file", &users];
    let flags =
        [&BACKED[..], &["-m", "64", "-t", "1", "--tls", "--tls-cert", &pem, "--tls-key", &pem]];
    let by_password = ["--auth-file", &authority.write("users", "store:hunter2\n")];
    let node = Server::listening(&[&flags.concat()[..], &by_password].concat());

    let file = |cache_password: &str, database_password: &str, database_ca: &str| {
        let cache = format!("ringlanes://store:{cache_password}@{}", node.address());
        let url = database.url().replace("postgres@", &format!("app:{database_password}@"));
        let rest = format!("cache-ca = '{}'\ndatabase-ca = '{database_ca}'\n", authority.file());
        File::new("secrets", cache, &url, &(rest + TABLES))
    };
    let (ca, other) = (authority.file(), Authority::new());
    let mut sidecar = file("hunter2", "hunter2", &ca).create_tables().serve(&["--log", "trace"]);
    let mut config: ringlane_client::Config =
        format!("ringlanes://store:hunter2@{}", node.address()).parse().unwrap();
    config.tls = Some(ringlane_client::Tls::default().authorities(fs::read(&ca).unwrap()));
    let client = ringlane_client::blocking::Client::connect(config).unwrap();
    client.set("b:key", "value").execute().unwrap();
    wait_for_rows(&database, "SELECT value FROM behind", "value");
    sidecar.signal("TERM");
    sidecar.wait();
    for (log, expected) in [
        (sidecar.log(), "stopped"),
        (file("hunter3", "hunter2", &ca).error(&[]), "cache: "),
        (file("hunter2", "hunter3", &ca).error(&[]), "password authentication failed"),
        (file("hunter2", "hunter2", &other.file()).error(&["--check"]), "invalid peer certificate"),
    ] {
        assert!(log.contains(expected) && !log.contains("hunter"), "{log}");
    }

    let node = Server::listening(&[&flags.concat()[..], &by_certificate].concat());
    let file = |user: &str| {
        let rest = format!("cache-ca = '{ca}'\ncache-cert = '{}'\n{TABLES}", authority.issue(user));
        File::new("secrets", node.address(), &database.url(), &rest)
    };
    let _sidecar = file("store").serve(&[]);
    let tls = ringlane_client::Tls::default().authorities(fs::read(&ca).unwrap());
    let mut config: ringlane_client::Config = node.address().to_string().parse().unwrap();
    config.tls = Some(tls.identity(fs::read(authority.issue("shop")).unwrap()));
    let client = ringlane_client::blocking::Client::connect(config).unwrap();
    assert_eq!(client.get::<String>("b:key").execute().unwrap().as_deref(), Some("value"));
    client.set("t:key", "value").execute().unwrap();
    let error = file("shop").error(&[]);
    assert!(error.contains("has refused WORK_TAKE"), "{error}");
}

#[test]
fn every_node_of_a_cluster_is_served_over_tls() {
    let (database, authority) = (require!(Postgresql::start(), "PostgreSQL"), Authority::new());
    let mut nodes = Vec::new();
    for id in ["n0", "n1", "n2"] {
        let ip = loopback();
        let pem = authority.issue(&ip.to_string());
        let flags = ["-m", "64", "-t", "1", "--tls-port", "11411", "--tls-cert", &pem];
        nodes.push(Node::new_at(ip, &[], id, nodes.first(), &[&BACKED[..], &flags].concat()));
    }
    let cluster = Cluster::of(nodes);
    let url = format!("ringlanes://{}:11411", cluster.nodes[0].address().ip());
    let rest = format!("cache-ca = '{}'\n{TABLES}", authority.file());
    let mut sidecar = File::new("tls", url, &database.url(), &rest).create_tables().serve(&[]);
    for node in &cluster.nodes {
        sidecar.wait_for_log(&format!("{} (address {}:11411", node.id, node.address().ip()));
    }
    // With one replica, a key reaches the database only through its own node.
    let mut client = cluster.nodes[0].client();
    for (number, prefix) in (0..60).zip(["t:", "b:"].iter().cycle()) {
        client.store(&format!("{prefix}{number}"), b"v");
    }
    assert_eq!(database.query("SELECT count(*) FROM through"), "30");
    wait_for_rows(&database, "SELECT count(*) FROM behind", "30");
}
