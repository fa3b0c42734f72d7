//! Starts PostgreSQL, a node and a sidecar for tests of the mode `follow`.

use std::net::TcpStream;
use std::ops::Deref;

use ringlane_harness::postgresql::Postgresql;
use ringlane_harness::{Client, Process, Server, free_port, http, wait_for};
use tokio::runtime::Runtime;

use crate::setup::{File, redis, wait_for_rows};

/// With this, a node never drops a prefix for lack of confirmations, which would hide a lost
/// invalidation.
pub const PATIENT: &str = "max-lag = '1h'\n";
/// Part of what the sidecar logs when its audit has found a lost invalidation.
pub const STALE: &str = "has served a stale row";
pub const MISS: &str = "$-1";
pub const ITEMS: &str = "CREATE TABLE items (id int PRIMARY KEY, n int);
                         INSERT INTO items SELECT generate_series(1, 9), 0;";

/// Follows each table under the prefix `TABLE:`.
pub fn sections(tables: &[&str]) -> String {
    tables.iter().map(|table| format!("[prefixes.'{table}:']\nfollow = '{table}'\n")).collect()
}

/// A row of [`ITEMS`].
pub fn item(id: u32, n: u32) -> String {
    format!(r#"{{"id":{id},"n":{n}}}"#)
}

/// A node without backed prefixes, and one sidecar. It dereferences to its database.
pub struct Followed {
    pub sidecar: Process,
    pub file: File,
    pub node: Server,
    pub database: Postgresql,
    admin: String,
}

impl Followed {
    pub fn start(
        name: &str,
        schema: &str,
        settings: &str,
        tables: &[&str],
    ) -> Result<Self, String> {
        let database = Postgresql::start_logical()?;
        database.query(schema);
        let url = database.url();
        Ok(Self::on(database, &url, name, settings, tables))
    }

    /// Waits until the sidecar follows all tables.
    pub fn on(
        database: Postgresql,
        url: &str,
        name: &str,
        settings: &str,
        tables: &[&str],
    ) -> Self {
        let admin = format!("127.0.0.1:{}", free_port());
        let node = Server::start(&["-m", "64", "--admin", &admin, "--cpus", "{cpu},{cpu}"]);
        let file = File::new(name, node.address(), url, &(settings.to_owned() + &sections(tables)));
        let mut sidecar = file.serve(&[]);
        tables.iter().for_each(|table| sidecar.wait_for_log(&format!("following \"{table}\"")));
        let setup = Self { sidecar, file, node, database, admin };
        // Both cores drop each prefix at its declaration, and for its first generation.
        setup.wait_for_metric("drops_total", |drops| drops >= 4.0 * tables.len() as f64);
        setup
    }

    /// The value of `ringlane_followed_NAME`.
    pub fn metric(&self, name: &str) -> f64 {
        let mut client = Client::new(TcpStream::connect(&self.admin).unwrap());
        let page = String::from_utf8(http::ask(&mut client, "GET /metrics", "", b"").body).unwrap();
        let start = format!("ringlane_followed_{name} ");
        page.lines().find_map(|line| line.strip_prefix(&start)).expect(name).parse().unwrap()
    }

    #[track_caller]
    pub fn wait_for_metric(&self, name: &str, holds: impl Fn(f64) -> bool) {
        wait_for(name, || holds(self.metric(name)));
    }

    pub fn redis(&self, words: &[&str]) -> String {
        let words: Vec<_> = words.iter().map(|word| word.as_bytes()).collect();
        String::from_utf8(redis(&mut self.node.connect(), &words)).unwrap()
    }

    pub fn get(&self, key: &str) -> String {
        self.redis(&["GET", key])
    }

    #[track_caller]
    pub fn wait_for_value(&self, key: &str, expected: &str) {
        wait_for(&format!("{expected} at {key}"), || self.get(key) == expected);
    }

    /// Keeps changing a row of a table with the columns `id` and `n`, until a change is invalidated
    /// by its key.
    #[track_caller]
    pub fn wait_for_invalidation(&self, table: &str, id: u32) {
        let key = format!("{table}:{id}");
        let mut n = 1000;
        wait_for("a change without a drop", || {
            let drops = self.metric("drops_total");
            n += 1;
            self.get(&key);
            self.query(&format!("UPDATE {table} SET n = {n} WHERE id = {id}"));
            self.wait_for_value(&key, &item(id, n));
            self.metric("drops_total") == drops
        });
    }

    /// Caches a row, executes `sql`, and waits for the new value.
    #[track_caller]
    pub fn change(&self, key: &str, sql: &str, expected: &str) {
        let before = self.get(key);
        assert!(before.starts_with('{') && before != expected, "{key} is {before} before {sql}");
        self.query(sql);
        self.wait_for_value(key, expected);
    }
}

impl Deref for Followed {
    type Target = Postgresql;

    fn deref(&self) -> &Postgresql {
        &self.database
    }
}

/// The URL of the first of these ports whose server accepts writes.
pub fn failover_url(ports: &[String]) -> String {
    let hosts = Vec::from_iter(ports.iter().map(|port| format!("127.0.0.1:{port}"))).join(",");
    format!("postgresql://postgres@{hosts}/postgres?target_session_attrs=read-write")
}

/// Makes the primary read-only, and promotes the standby once that has all commits.
pub fn switch_over(primary: &Postgresql, standby: &Postgresql) {
    primary.query("ALTER SYSTEM SET default_transaction_read_only = on");
    primary.query("SELECT pg_reload_conf()");
    wait_for_rows(primary, "SHOW transaction_read_only", "on");
    let end = primary.query("SELECT pg_current_wal_flush_lsn()");
    wait_for_rows(standby, &format!("SELECT pg_last_wal_receive_lsn() >= '{end}'"), "t");
    assert_eq!(standby.query("SELECT pg_promote()"), "t");
}

/// The connection of another program.
pub struct Program {
    client: tokio_postgres::Client,
    runtime: Runtime,
}

impl Program {
    pub fn connect(url: &str) -> Result<Self, tokio_postgres::Error> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let (client, socket) =
            runtime.block_on(tokio_postgres::connect(url, tokio_postgres::NoTls))?;
        runtime.spawn(socket);
        Ok(Self { client, runtime })
    }

    pub fn execute(&self, sql: &str) -> Result<(), tokio_postgres::Error> {
        self.runtime.block_on(self.client.batch_execute(sql))
    }

    /// The rows of a query with two columns of text.
    pub fn pairs(&self, sql: &str) -> Vec<(String, String)> {
        let rows = self.runtime.block_on(self.client.query_typed(sql, &[])).expect(sql);
        rows.iter().map(|row| (row.get(0), row.get(1))).collect()
    }
}
