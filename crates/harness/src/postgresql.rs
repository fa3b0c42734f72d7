//! A private PostgreSQL instance, which a test can crash and restart.
//!
//! `RINGLANE_TEST_POSTGRESQL` selects its version. Otherwise that is the newest one that the
//! manual claims, or any that is installed.

use std::fs::{self, Permissions};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::paths::target;
use crate::{Process, free_port, repository};

const PROGRAMS: [&str; 3] = ["initdb", "postgres", "psql"];
const INITDB_FLAGS: [&str; 4] =
    ["--no-sync", "--auth=trust", "--username=postgres", "--encoding=UTF8"];
const NEWEST: &str = "18";
const NOT_FOUND: &str = "its programs were not found";

/// A server on a free port of 127.0.0.1, which trusts the user `postgres`. Dropping it ends the
/// server and removes its data.
pub struct Postgresql {
    programs: PathBuf,
    data: PathBuf,
    /// The user and group that run the server, since PostgreSQL refuses to run as root.
    account: Option<(u32, u32)>,
    port: u16,
    process: Option<Process>,
}

impl Postgresql {
    /// Creates and starts an instance. Returns an error for [`require!`](crate::require) if
    /// PostgreSQL is not installed.
    pub fn start() -> Result<Self, String> {
        let mut server = Self::initialized(programs().ok_or(NOT_FOUND)?)?;
        server.restart();
        Ok(server)
    }

    /// The same, with logical replication.
    pub fn start_logical() -> Result<Self, String> {
        Self::logical(programs().ok_or(NOT_FOUND)?)
    }

    /// The same, with the PostgreSQL 18 that `.ci/run tools` installs.
    pub fn start_logical_18() -> Result<Self, String> {
        Self::logical(programs_of("18").ok_or(NOT_FOUND)?)
    }

    fn logical(programs: PathBuf) -> Result<Self, String> {
        let mut server = Self::initialized(programs)?;
        server.write_file("postgresql.conf", "wal_level = logical\n");
        server.restart();
        Ok(server)
    }

    /// Starts a physical standby of this server. `SELECT pg_promote()` makes it a primary.
    pub fn start_standby(&self) -> Self {
        let mut standby = Self::without_data(self.programs.clone()).expect("the primary runs");
        let flags = ["--no-sync", "--checkpoint=fast", "--write-recovery-conf", "-d", &self.url()];
        output(standby.command("pg_basebackup").args(flags).arg("-D").arg(&standby.data));
        standby.spawn().wait_for_log("ready to accept read");
        standby
    }

    /// Unpacks the result of an earlier `initdb`, which takes a fraction of its time.
    fn initialized(programs: PathBuf) -> Result<Self, String> {
        let server = Self::without_data(programs)?;
        let archive = server.archive();
        let tar = |action: &str, file: &Path| {
            let mut command = Command::new("tar");
            output(command.arg(action).arg(file).arg("-C").arg(&server.data).arg("."));
        };
        if archive.exists() {
            fs::create_dir(&server.data).expect("the temporary directory is writable");
            tar("-xf", &archive);
        } else {
            output(server.command("initdb").args(INITDB_FLAGS));
            // Other tests may be doing the same, and must find only a complete archive.
            let partial = archive.with_extension(server.port.to_string());
            tar("-cf", &partial);
            fs::rename(partial, archive).expect("the target directory is writable");
        }
        Ok(server)
    }

    /// The place of a new data directory's archive. Its name changes with the installation.
    fn archive(&self) -> PathBuf {
        let program = fs::metadata(self.programs.join("postgres")).expect("it is installed");
        let mut hasher = DefaultHasher::new();
        (&self.programs, program.ctime(), self.account, INITDB_FLAGS).hash(&mut hasher);
        let directory = target().join("tmp");
        fs::create_dir_all(&directory).expect("the target directory is writable");
        directory.join(format!("initdb-{:016x}.tar", hasher.finish()))
    }

    fn without_data(programs: PathBuf) -> Result<Self, String> {
        crate::cpu::take_slot();
        let is_root = rustix::process::geteuid().is_root();
        let account = is_root.then(|| id("-u").zip(id("-g")).ok_or("no user postgres"));
        let (account, port) = (account.transpose()?, free_port());
        let name = format!("ringlane-postgresql-{}-{port}", std::process::id());
        let data = std::env::temp_dir().join(name);
        Ok(Self { programs, data, account, port, process: None })
    }

    /// The URL of the database `postgres`. It stays the same after a restart.
    pub fn url(&self) -> String {
        format!("postgresql://postgres@127.0.0.1:{}/postgres", self.port)
    }

    /// Executes SQL, which must succeed. Returns one line per row, with `|` between columns.
    #[track_caller]
    pub fn query(&self, sql: &str) -> String {
        output(self.command("psql").args(["-XAtq", "-d", &self.url(), "-c", sql]))
    }

    /// What the server has logged since its last start.
    pub fn log(&self) -> String {
        self.process.as_ref().map(Process::log).unwrap_or_default()
    }

    /// Replaces a file of the data directory, such as `pg_hba.conf`, for the next restart.
    pub fn write_file(&self, name: &str, contents: &str) {
        let path = self.data.join(name);
        fs::write(&path, contents).expect("the test owns the directory");
        fs::set_permissions(&path, Permissions::from_mode(0o600)).expect("the test owns the file");
        let (user, group) = self.account.unzip();
        chown(path, user, group).expect("the test owns the file");
    }

    /// Ends all server processes without a checkpoint, so that the next start runs crash recovery.
    pub fn kill(&mut self) {
        let Some(mut process) = self.process.take() else { return };
        if process.exit_status().is_none() {
            process.signal("QUIT");
            process.wait();
        }
    }

    /// Kills the server if it runs, starts it with its data, and waits until it accepts queries.
    pub fn restart(&mut self) {
        self.kill();
        self.spawn().wait_for_log("ready to accept connections");
    }

    fn spawn(&mut self) -> &mut Process {
        let mut command = self.command("postgres");
        command.args(["-h", "127.0.0.1", "-p", &self.port.to_string(), "-k", "", "-F"]);
        self.process.insert(Process::spawn(&mut command))
    }

    fn command(&self, program: &str) -> Command {
        let mut command = Command::new(self.programs.join(program));
        command.env_clear().env("PGDATA", &self.data).env("LC_ALL", "C").current_dir("/");
        command.envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
        if let Some((user, group)) = self.account {
            command.uid(user).gid(group);
        }
        command
    }
}

impl Drop for Postgresql {
    fn drop(&mut self) {
        self.kill();
        let _ = fs::remove_dir_all(&self.data);
    }
}

/// The directory of the server's programs. Debian keeps them out of `PATH`.
fn programs() -> Option<PathBuf> {
    if let Ok(version) = std::env::var("RINGLANE_TEST_POSTGRESQL") {
        return programs_of(&version);
    }
    let path = std::env::var_os("PATH").unwrap_or_default();
    let versions = fs::read_dir("/usr/lib/postgresql").into_iter().flatten().flatten();
    let mut all = std::env::split_paths(&path).chain(versions.map(|it| it.path().join("bin")));
    programs_of(NEWEST).or_else(|| all.find(|directory| has_programs(directory)))
}

/// The same for a version that `.ci/run` or Debian has installed.
fn programs_of(version: &str) -> Option<PathBuf> {
    let own = repository().join(format!("target/ci/postgresql-{version}/bin"));
    let debian = PathBuf::from(format!("/usr/lib/postgresql/{version}/bin"));
    [own, debian].into_iter().find(|directory| has_programs(directory))
}

fn has_programs(directory: &Path) -> bool {
    PROGRAMS.iter().all(|name| directory.join(name).is_file())
}

fn id(flag: &str) -> Option<u32> {
    let output = Command::new("id").args([flag, "postgres"]).output().ok()?;
    String::from_utf8_lossy(&output.stdout).trim().parse().ok()
}

#[track_caller]
fn output(command: &mut Command) -> String {
    let output = command.output().expect("the program is installed");
    assert!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).trim_end().into()
}
