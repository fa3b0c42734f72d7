//! Another program updates rows at random beside INCR and APPEND through the cache, while node,
//! sidecar and database are killed in turn.
//!
//! Counters only grow and logs only get longer, so a trigger sees every row that goes back. Each
//! APPEND adds a word of its own, which shows whether it was lost or repeated.

use std::collections::HashMap;
use std::net::{SocketAddr, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use ringlane_harness::cluster::Cluster;
use ringlane_harness::postgresql::Postgresql;
use ringlane_harness::{Client, Noise, Server, free_port, require, resp, scratch_dir, wait_for};

use crate::failures::End;
use crate::setup::{BACKED, File, redis};

/// A table and own statements, in both modes.
const PREFIXES: [&str; 4] = ["t:", "t:own:", "b:", "b:own:"];
/// The counters of each prefix, and its logs.
const ROWS: u64 = 4;
const PAUSE: Duration = Duration::from_millis(5);

const SCHEMA: &str = "
    CREATE TABLE items (key text PRIMARY KEY, value text, version bigint NOT NULL DEFAULT 0);
    CREATE TABLE setbacks (key text, before text, after text);
    CREATE FUNCTION audit() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
      IF (CASE WHEN NEW.key ~ 'count' THEN NEW.value::bigint > OLD.value::bigint
        ELSE starts_with(NEW.value, OLD.value) END) IS NOT TRUE
      THEN INSERT INTO setbacks VALUES (NEW.key, right(OLD.value, 60), right(NEW.value, 60)); END IF;
      RETURN NULL;
    END $$;
    CREATE TRIGGER audit AFTER UPDATE ON items FOR EACH ROW EXECUTE FUNCTION audit()";

fn sections() -> String {
    let section = |mode| {
        format!(
            "[prefixes.'{mode}']\ntable = 'items'\nttl = '1s'
             [prefixes.'{mode}own:']\nttl = '1s'
             load = 'SELECT value FROM items WHERE key = $1'
             store = '''INSERT INTO items VALUES ($1, $2, $3) ON CONFLICT (key)
               DO UPDATE SET value = $2, version = $3 WHERE items.version < $3'''
             delete = 'DELETE FROM items WHERE key = $1'
             version = 'SELECT version FROM items WHERE key = $1'\n"
        )
    };
    ["t:", "b:"].map(section).concat()
}

fn random_key(noise: &mut Noise, prefixes: &[&str]) -> String {
    let prefix = prefixes[noise.below(prefixes.len() as u64) as usize];
    format!("{prefix}{}{}", ["count", "log"][noise.below(2) as usize], noise.below(ROWS))
}

/// The acknowledged changes of each kind of writer.
#[derive(Default)]
struct Progress {
    through: AtomicUsize,
    behind: AtomicUsize,
    sql: AtomicUsize,
    is_over: AtomicBool,
}

impl Progress {
    fn wait_for_more(&self) {
        let goals = [(&self.through, 40), (&self.behind, 100), (&self.sql, 20)]
            .map(|(count, more)| (count, count.load(Relaxed) + more));
        wait_for("more writes", || goals.iter().all(|(count, goal)| count.load(Relaxed) >= *goal));
    }
}

/// Changes rows in SQL, with and without raising their versions.
fn update_rows(url: &str, mut noise: Noise, progress: &Progress) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    while !progress.is_over.load(Relaxed) {
        std::thread::sleep(4 * PAUSE);
        let connected = runtime.block_on(tokio_postgres::connect(url, tokio_postgres::NoTls));
        let Ok((client, socket)) = connected else { continue };
        runtime.spawn(socket);
        while !progress.is_over.load(Relaxed) && !client.is_closed() {
            let key = random_key(&mut noise, &PREFIXES);
            let (first, next) = match key.contains("count") {
                true => ("1000", "(items.value::bigint + 1000)::text"),
                false => (" sql", "items.value || ' sql'"),
            };
            let update = format!(
                "INSERT INTO items VALUES ('{key}', '{first}') ON CONFLICT (key)
                 DO UPDATE SET value = {next}, version = items.version + {}",
                noise.below(2)
            );
            let is_done = runtime.block_on(client.batch_execute(&update)).is_ok();
            progress.sql.fetch_add(is_done.into(), Relaxed);
            std::thread::sleep(4 * PAUSE);
        }
    }
}

/// An APPEND that was acknowledged.
struct Appended {
    key: String,
    word: String,
}

/// Sends INCR and APPEND to keys of one mode.
fn write_keys(nodes: &[SocketAddr], writer: u64, seed: u64, progress: &Progress) -> Vec<Appended> {
    let (prefixes, count) = match writer % 2 {
        0 => (&PREFIXES[..2], &progress.through),
        _ => (&PREFIXES[2..], &progress.behind),
    };
    let (mut noise, mut appended) = (Noise::new(seed), Vec::new());
    let mut words = (0..).map(|number| format!("{writer}.{number}"));
    while !progress.is_over.load(Relaxed) {
        std::thread::sleep(PAUSE);
        let node = nodes[noise.below(nodes.len() as u64) as usize];
        let Ok(mut client) = TcpStream::connect(node).map(Client::new) else { continue };
        for word in words.by_ref().take(50).take_while(|_| !progress.is_over.load(Relaxed)) {
            let (key, tail) = (random_key(&mut noise, prefixes), format!(" {word}"));
            let is_log = key.contains("log");
            let command = if is_log { &["APPEND", &key, &tail][..] } else { &["INCR", &key] };
            let is_sent = client.try_send(&resp::command(command));
            let Some(reply) = is_sent.then(|| client.line_if_open()).flatten() else { break };
            if reply.starts_with(':') {
                count.fetch_add(1, Relaxed);
                appended.extend(is_log.then_some(Appended { key, word }));
            }
            std::thread::sleep(PAUSE);
        }
    }
    appended
}

/// `restart_node` kills one of the `nodes`, and starts it again.
fn run(
    name: &str,
    mut database: Postgresql,
    nodes: &[SocketAddr],
    mut restart_node: impl FnMut(&mut Noise),
) {
    let (mut noise, url) = (Noise::new(ringlane_seeded::seed()), database.url());
    database.query(SCHEMA);
    let file = File::new(name, nodes[0], &url, &sections()).create_tables();
    let (mut sidecar, progress) = (file.serve(&[]), &Progress::default());
    let appended: Vec<_> = std::thread::scope(|scope| {
        let (end, rival) = (End(&progress.is_over), Noise::new(noise.next()));
        scope.spawn(|| update_rows(&url, rival, progress));
        let writers = [0, 1, 2, 3].map(|writer| {
            let seed = noise.next();
            scope.spawn(move || write_keys(nodes, writer, seed, progress))
        });
        for turn in 0..ringlane_seeded::cases(3, 30) {
            progress.wait_for_more();
            std::thread::sleep(Duration::from_millis(noise.below(100)));
            match turn % 3 {
                0 => restart_node(&mut noise),
                1 => {
                    sidecar.signal("KILL");
                    sidecar = file.serve(&[]);
                }
                _ => database.restart(),
            }
        }
        progress.wait_for_more();
        drop(end);
        writers.into_iter().flat_map(|writer| writer.join().unwrap()).collect()
    });
    check(&database, nodes[0], &appended);
}

fn check(database: &Postgresql, node: SocketAddr, appended: &[Appended]) {
    let client = &mut Client::new(TcpStream::connect(node).unwrap());
    let rows = || database.query("SELECT key, value FROM items");
    wait_for("cache and table to agree", || {
        let rows = rows();
        let mut rows = rows.lines().filter_map(|row| row.split_once('|'));
        rows.all(|(key, value)| redis(client, &[b"GET", key.as_bytes()]) == value.as_bytes())
    });
    wait_for("the backlog to be drained", || redis(client, &[b"FLUSHALL"]) == b"+OK");
    assert_eq!(database.query("SELECT * FROM setbacks"), "", "rows went back");

    let (rows, mut stored) = (rows(), HashMap::new());
    for word in rows.split_whitespace().filter(|word| word.contains('.')) {
        *stored.entry(word).or_insert(0) += 1;
    }
    assert_eq!(stored.iter().find(|(_, count)| **count > 1), None, "a write was repeated");
    let rejects = database.query("SELECT encode(value, 'escape') FROM ringlane_rejects");
    let is_rejected = |word: &str| rejects.split_whitespace().any(|it| it == word);
    for Appended { key, word } in appended {
        let is_known = stored.contains_key(&word[..]) || key.starts_with("b:") && is_rejected(word);
        assert!(is_known, "the word {word} of {key} is lost");
    }
    let conflicts = "SELECT count(*) > 0 FROM ringlane_rejects WHERE error ~ 'has changed since'";
    assert_eq!(database.query(conflicts), "t", "no write has met a change");
}

#[test]
fn no_row_goes_back_on_one_node() {
    let database = require!(Postgresql::start(), "PostgreSQL");
    let (port, logs) = (free_port(), scratch_dir("store-rivals").join("log"));
    let own = ["-t", "1", "-m", "64", "--fsync", "always", "--log-dir", logs.to_str().unwrap()];
    let start = || Some(Server::listening_on(port, &[&BACKED[..], &own].concat()));
    let mut node = start();
    run("rivals-alone", database, &[([127, 0, 0, 1], port).into()], |_| {
        drop(node.take());
        node = start();
    });
}

#[test]
fn no_row_goes_back_in_a_strict_cluster() {
    let database = require!(Postgresql::start(), "PostgreSQL");
    let quorums = ["--replicas", "3", "--write-quorum", "2", "--read-quorum", "2"];
    let mut cluster = Cluster::form(3, &[&BACKED[..], &quorums].concat());
    run("rivals-cluster", database, &cluster.addresses(), |noise| {
        let node = &mut cluster.nodes[noise.below(3) as usize];
        node.kill();
        node.start();
        cluster.wait_ready();
    });
}
