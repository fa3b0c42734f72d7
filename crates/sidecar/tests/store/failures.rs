//! Kills nodes, sidecars and PostgreSQL.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use ringlane_client::blocking::Client;
use ringlane_harness::authority::Authority;
use ringlane_harness::cluster::Cluster;
use ringlane_harness::postgresql::Postgresql;
use ringlane_harness::{Server, require, wait_for};

use crate::setup::{BACKED, File, Setup, TABLES, drain, set_all, wait_for_rows};

/// The most keys of one writer.
const KEYS_MAX: usize = 50_000;

#[test]
fn writes_outlast_an_outage_of_the_database_during_which_loads_fail() {
    let mut setup = require!(Setup::start("outage", "", TABLES, &[]), "PostgreSQL");
    assert_eq!(setup.redis(&["SET", "t:before", "v"]), "+OK");
    setup.query("INSERT INTO behind VALUES ('b:row', 'v')");
    setup.database.kill();
    set_all(&setup.node, (0..100).map(|number| format!("b:{number}")), "v");
    setup.sidecar.wait_for_log("the database is unavailable");
    assert!(setup.redis(&["GET", "b:cold"]).starts_with('-'), "a failed load is no miss");
    assert_eq!(setup.redis(&["DEL", "b:row"]), ":0", "the row is unknown, but will be deleted");
    // A sidecar that starts now waits for the database.
    let mut late = setup.file.spawn(&[]);
    late.wait_for_log("waiting to start");
    late.signal("TERM");
    assert!(late.wait().success());
    setup.database.restart();
    setup.drain();
    assert_eq!(setup.query("SELECT count(*), count(value) FROM behind"), "101|100");
    assert_eq!(setup.query("SELECT count(*) FROM ringlane_rejects"), "0");
}

/// For each key, the values that its row may end with: the last acknowledged one, and those with an
/// unknown outcome. An empty value stands for a deletion or no row.
type Allowed = HashMap<String, Vec<String>>;

/// Writes each key twice and deletes some. A key is then left alone, so that a lost write shows.
fn write(url: &str, prefix: &str, acknowledged: &AtomicUsize, is_over: &AtomicBool) -> Allowed {
    let (client, mut allowed) = (Client::connect(url).unwrap(), Allowed::new());
    for number in (0..KEYS_MAX).take_while(|_| !is_over.load(Relaxed)) {
        let (key, mut last, mut unknown) = (format!("{prefix}{number}"), "", Vec::new());
        for value in ["first", "second", ""].into_iter().take(2 + usize::from(number % 4 == 0)) {
            let result = match value {
                "" => client.delete(&key).execute().map(drop),
                _ => client.set(&key, value).execute(),
            };
            match result {
                Ok(()) => last = value,
                Err(_) => unknown.push(value),
            }
            acknowledged.fetch_add(result.is_ok().into(), Relaxed);
        }
        allowed.insert(key, unknown.into_iter().chain([last]).map(String::from).collect());
        std::thread::sleep(Duration::from_millis(2));
    }
    allowed
}

/// Ends the writers, also when the test fails.
pub struct End<'a>(pub &'a AtomicBool);

impl Drop for End<'_> {
    fn drop(&mut self) {
        self.0.store(true, Relaxed);
    }
}

#[test]
fn every_acknowledged_write_arrives_although_a_node_the_sidecar_and_the_database_are_killed() {
    let mut database = require!(Postgresql::start(), "PostgreSQL");
    let quorums = ["--replicas", "3", "--write-quorum", "2", "--read-quorum", "2"];
    let mut cluster = Cluster::form(3, &[&BACKED[..], &quorums].concat());
    let url = cluster.addresses().iter().map(ToString::to_string).collect::<Vec<_>>().join(",");
    // The first sidecar knows only the node that is killed.
    let file = File::new("kills", cluster.nodes[2].address(), &database.url(), TABLES);
    let file = file.create_tables();
    let (counts, is_over) = ([(); 2].map(|()| AtomicUsize::new(0)), AtomicBool::new(false));
    let [behind, through] = &counts;
    let progress = |count: &AtomicUsize, more: usize| {
        let goal = count.load(Relaxed) + more;
        wait_for("acknowledged writes", || count.load(Relaxed) >= goal);
    };
    let sidecar = file.serve(&[]);
    let (allowed, _sidecar) = std::thread::scope(|scope| {
        let (end, url, is_over) = (End(&is_over), &url, &is_over);
        let writers = [("b:x", behind), ("b:y", behind), ("t:x", through), ("t:y", through)]
            .map(|(prefix, count)| scope.spawn(move || write(url, prefix, count, is_over)));
        let both = || [(behind, 300), (through, 30)].map(|(count, more)| progress(count, more));
        both();
        cluster.nodes[2].kill();
        both();
        drop(sidecar);
        progress(behind, 300);
        let sidecar = file.serve(&["--cache", &cluster.nodes[0].address().to_string()]);
        both();
        database.kill();
        progress(behind, 300);
        database.restart();
        cluster.nodes[2].start();
        cluster.wait_ready();
        both();
        drop(end);
        (
            writers.into_iter().flat_map(|writer| writer.join().unwrap()).collect::<Allowed>(),
            sidecar,
        )
    });
    let mut client = cluster.nodes[0].client();
    wait_for("the backlog to be drained", || {
        let rows =
            database.query("SELECT key, value FROM behind UNION SELECT key, value FROM through");
        let rows: HashMap<_, _> = rows.lines().filter_map(|row| row.split_once('|')).collect();
        let value = |key: &str| rows.get(key).copied().unwrap_or_default().to_owned();
        allowed.iter().all(|(key, values)| values.contains(&value(key)))
    });
    wait_for("the last mark to be cleared", || client.ask("flush_all") == "OK");
    assert_eq!(database.query("SELECT count(*) FROM ringlane_rejects"), "0");
}

#[test]
fn a_node_that_joins_later_is_served() {
    let database = require!(Postgresql::start(), "PostgreSQL");
    let mut cluster = Cluster::form(1, &BACKED);
    let file = File::new("join", cluster.nodes[0].address(), &database.url(), TABLES);
    let mut sidecar = file.create_tables().serve(&[]);
    cluster.grow();
    cluster.wait_ready();
    sidecar.wait_for_log("serving node n1");
    let mut client = cluster.nodes[0].client();
    for (number, prefix) in (0..40).zip(["t:", "b:"].iter().cycle()) {
        client.store(&format!("{prefix}{number}"), b"v");
    }
    assert_eq!(database.query("SELECT count(*) FROM through"), "20");
    wait_for_rows(&database, "SELECT count(*) FROM behind", "20");
}

#[test]
fn a_restarted_node_is_served_again_with_its_new_cores_over_a_unix_socket() {
    let (database, files) = (require!(Postgresql::start(), "PostgreSQL"), Authority::new());
    let socket = files.file().replace("authority.pem", "socket");
    let file = File::new("restart", &socket, &database.url(), TABLES).create_tables();
    let mut sidecar = file.spawn(&[]);
    sidecar.wait_for_log("waiting to start: cache");
    for cpus in ["{cpu}", "{cpu},{cpu},{cpu}"] {
        let flags = ["-m", "64", "--unix-socket", &socket, "--cpus", cpus];
        // The harness waits until it is the node's only client.
        sidecar.signal("STOP");
        let node = Server::start(&[&BACKED[..], &flags].concat());
        sidecar.signal("CONT");
        set_all(&node, (0..30).map(|number| format!("b:{number}")), cpus);
        drain(&node);
        let rows = database.query("SELECT value, count(*) FROM behind GROUP BY 1");
        assert_eq!(rows, format!("{cpus}|30"));
        node.signal("TERM");
        node.ended();
    }
}
