//! Starts PostgreSQL, nodes and sidecars.

use std::fmt::Display;
use std::ops::Deref;
use std::path::PathBuf;
use std::process::Command;

use ringlane_harness::postgresql::Postgresql;
use ringlane_harness::{Client, Process, Server, private_file, resp, wait_for};

pub const SIDECAR: &str = env!("CARGO_BIN_EXE_ringlane-store");
pub const BACKED: [&str; 4] = ["--backed", "t:=through", "--backed", "b:=behind"];
/// Maps the prefixes of [`BACKED`] to tables of text.
pub const TABLES: &str = "[prefixes.'t:']\ntable = 'through'\nvalue-type = 'text'\n\
                          [prefixes.'b:']\ntable = 'behind'\nvalue-type = 'text'\n";

/// A node with two cores and the prefixes of [`BACKED`].
pub fn node(flags: &[&str]) -> Server {
    Server::start(&[&BACKED[..], &["-m", "64", "--cpus", "{cpu},{cpu}"], flags].concat())
}

/// A sidecar's file.
pub struct File(PathBuf);

impl File {
    /// No two tests may use the same `name`.
    pub fn new(name: &str, cache: impl Display, database: &str, rest: &str) -> Self {
        let text = format!("cache = '{cache}'\ndatabase = '{database}'\n{rest}");
        Self(private_file(&format!("store-{name}.toml"), &text))
    }

    pub fn spawn(&self, flags: &[&str]) -> Process {
        self.spawn_with(flags, &[])
    }

    pub fn spawn_with(&self, flags: &[&str], variables: &[(&str, &str)]) -> Process {
        let program = std::env::var_os("RINGLANE_STORE_BINARY").unwrap_or(SIDECAR.into());
        let mut command = Command::new(program);
        command.env_clear().envs(variables.iter().copied());
        Process::spawn(command.arg("--config").arg(&self.0).args(flags))
    }

    /// Starts a sidecar, and waits until it has passed its checks.
    pub fn serve(&self, flags: &[&str]) -> Process {
        let mut sidecar = self.spawn(flags);
        sidecar.wait_for_log("serving node");
        sidecar
    }

    pub fn create_tables(self) -> Self {
        assert!(self.spawn(&["--create-tables"]).wait().success());
        self
    }

    /// The log of a sidecar that must fail.
    #[track_caller]
    pub fn error(&self, flags: &[&str]) -> String {
        let mut sidecar = self.spawn(flags);
        assert_eq!(sidecar.wait().code(), Some(1));
        sidecar.log()
    }
}

/// One node and one sidecar. It dereferences to its database.
pub struct Setup {
    pub sidecar: Process,
    pub file: File,
    pub node: Server,
    pub database: Postgresql,
}

impl Setup {
    /// Executes `schema` before the sidecar creates the remaining tables.
    pub fn start(name: &str, schema: &str, rest: &str, flags: &[&str]) -> Result<Self, String> {
        let (database, node) = (Postgresql::start()?, node(flags));
        database.query(schema);
        let file = File::new(name, node.address(), &database.url(), rest).create_tables();
        Ok(Self { sidecar: file.serve(&[]), file, node, database })
    }

    /// Executes one Redis command. Returns a string's content, or else the reply's first line.
    pub fn redis(&self, words: &[&str]) -> String {
        let words: Vec<_> = words.iter().map(|word| word.as_bytes()).collect();
        String::from_utf8(redis(&mut self.node.connect(), &words)).unwrap()
    }

    /// Waits until no item is dirty, and empties the cache.
    #[track_caller]
    pub fn drain(&self) {
        drain(&self.node);
    }

    /// Executes `writes` while no sidecar runs, so that they gather in the same batches.
    pub fn gather(&mut self, writes: impl FnOnce(&Self)) {
        self.sidecar.signal("TERM");
        self.sidecar.wait();
        writes(self);
        self.sidecar = self.file.serve(&[]);
    }

    /// Makes writes to the table `behind` wait until [`Self::open_gate`].
    pub fn close_gate(&self) {
        self.query(
            "CREATE TABLE gate AS SELECT 1;
             CREATE FUNCTION pass() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
               WHILE EXISTS (SELECT FROM gate) LOOP PERFORM pg_sleep(0.02); END LOOP;
               RETURN NEW;
             END $$;
             CREATE TRIGGER pass BEFORE INSERT ON behind FOR EACH ROW EXECUTE FUNCTION pass()",
        );
    }

    pub fn wait_at_gate(&self) {
        let sleepers = "SELECT count(*) > 0 FROM pg_stat_activity WHERE wait_event = 'PgSleep'";
        wait_for_rows(self, sleepers, "t");
    }

    pub fn open_gate(&self) {
        self.query("DELETE FROM gate");
    }
}

impl Deref for Setup {
    type Target = Postgresql;

    fn deref(&self) -> &Postgresql {
        &self.database
    }
}

/// Executes `work` while another transaction holds the locks of `sql`.
pub fn while_locked(database: &Postgresql, sql: &str, work: impl FnOnce()) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let connected =
        runtime.block_on(tokio_postgres::connect(&database.url(), tokio_postgres::NoTls));
    let (client, socket) = connected.unwrap();
    runtime.spawn(socket);
    runtime.block_on(client.batch_execute(&format!("BEGIN; {sql}"))).unwrap();
    work();
    runtime.block_on(client.batch_execute("COMMIT")).unwrap();
}

pub fn redis(client: &mut Client, words: &[&[u8]]) -> Vec<u8> {
    client.send(&resp::command(words));
    let line = client.line();
    match line.strip_prefix('$').and_then(|length| length.parse().ok()) {
        Some(length) => (client.take(length), client.line()).0,
        None => line.into_bytes(),
    }
}

/// Sets each key to `value` in one pipeline.
pub fn set_all(node: &Server, keys: impl IntoIterator<Item = String>, value: &str) {
    let commands: Vec<_> =
        keys.into_iter().map(|key| resp::command(&["SET", &key, value])).collect();
    let mut client = node.connect();
    client.send(&commands.concat());
    commands.iter().for_each(|_| assert_eq!(client.line(), "+OK"));
}

/// A node refuses to flush while any item is dirty.
#[track_caller]
pub fn drain(node: &Server) {
    let mut client = node.connect();
    wait_for("the backlog to be drained", || redis(&mut client, &[b"FLUSHALL"]) == b"+OK");
}

#[track_caller]
pub fn wait_for_rows(database: &Postgresql, sql: &str, expected: &str) {
    wait_for(&format!("{expected:?} from {sql}"), || database.query(sql) == expected);
}
