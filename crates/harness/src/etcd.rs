//! A private etcd instance, which a test can crash, wipe and restart.

use std::fs;
use std::ops::Deref;
use std::path::PathBuf;
use std::process::Command;

use crate::authority::Authority;
use crate::{Process, free_port, has_tool};

/// The password of `root` after [`Etcd::require_login`].
const ROOT_LOGIN: &str = "root:root-secret";

/// A cluster of one member on free ports of 127.0.0.1. It dereferences to its [`Process`]. Dropping
/// it ends the server and removes its data.
pub struct Etcd {
    url: String,
    data: PathBuf,
    flags: Vec<String>,
    /// The flags with which `etcdctl` reaches it.
    client_flags: Vec<String>,
    process: Option<Process>,
}

impl Etcd {
    /// Starts an instance. Returns an error for [`require!`](crate::require) if etcd is not
    /// installed.
    pub fn start() -> Result<Self, String> {
        Self::start_with(&[])
    }

    /// Starts an instance with further flags.
    pub fn start_with(flags: &[&str]) -> Result<Self, String> {
        Self::launch("http", flags.iter().map(|&flag| flag.into()).collect(), Vec::new())
    }

    /// Starts an instance that speaks TLS and demands a client certificate of `authority`.
    pub fn start_with_tls(authority: &Authority) -> Result<Self, String> {
        Self::start_with_certificate(authority, &authority.issue("etcd"))
    }

    /// Like [`Self::start_with_tls`], with the certificate and key in the file `own`.
    pub fn start_with_certificate(authority: &Authority, own: &str) -> Result<Self, String> {
        let (ca, client) = (authority.file(), authority.issue("etcdctl"));
        let flags = |names: [&str; 3], own: &str| {
            Vec::from_iter(
                names.iter().zip([&*ca, own, own]).map(|(it, to)| format!("--{it}={to}")),
            )
        };
        let mut server = flags(["trusted-ca-file", "cert-file", "key-file"], own);
        server.push("--client-cert-auth".into());
        Self::launch("https", server, flags(["cacert", "cert", "key"], &client))
    }

    fn launch(
        scheme: &str,
        mut flags: Vec<String>,
        client_flags: Vec<String>,
    ) -> Result<Self, String> {
        if !has_tool("etcd") || !has_tool("etcdctl") {
            return Err("etcd and etcdctl were not found".into());
        }
        let (port, peer) = (free_port(), format!("http://127.0.0.1:{}", free_port()));
        let url = format!("{scheme}://127.0.0.1:{port}");
        let data =
            std::env::temp_dir().join(format!("ringlane-etcd-{}-{port}", std::process::id()));
        flags.extend([
            format!("--data-dir={}", data.display()),
            format!("--listen-client-urls={url}"),
            format!("--advertise-client-urls={url}"),
            format!("--listen-peer-urls={peer}"),
            format!("--initial-advertise-peer-urls={peer}"),
            format!("--initial-cluster=default={peer}"),
        ]);
        // A quick start and cheap logins.
        let quick = ["--heartbeat-interval=20", "--election-timeout=200", "--bcrypt-cost=4"];
        flags.extend(quick.map(String::from));
        let mut server = Self { url, data, flags, client_flags, process: None };
        server.restart();
        Ok(server)
    }

    /// The client URL. It stays the same after a restart.
    pub fn url(&self) -> &str {
        &self.url
    }

    /// Runs `etcdctl`, which must succeed, and returns its output.
    #[track_caller]
    pub fn ctl(&self, arguments: &[&str]) -> String {
        let mut command = command("etcdctl");
        command.args(["--endpoints", &self.url, "--dial-timeout=30s", "--command-timeout=30s"]);
        let output = command.args(&self.client_flags).args(arguments).output();
        let output = output.expect("the program is installed");
        assert!(
            output.status.success(),
            "{command:?}: {}",
            String::from_utf8_lossy(&output.stderr)
        );
        String::from_utf8_lossy(&output.stdout).trim_end().into()
    }

    /// The value of a key; empty if the key is absent.
    #[track_caller]
    pub fn get(&self, key: &str) -> String {
        self.ctl(&["get", "--print-value-only", key])
    }

    /// The keys that begin with `prefix`, in order.
    #[track_caller]
    pub fn keys(&self, prefix: &str) -> Vec<String> {
        let text = self.ctl(&["get", "--keys-only", "--prefix", prefix]);
        text.lines().filter(|line| !line.is_empty()).map(String::from).collect()
    }

    /// Turns logins on, with a user who may read and write the keys that begin with `prefix`.
    pub fn require_login(&mut self, user: &str, password: &str, prefix: &str) {
        for (login, role) in [(ROOT_LOGIN, "root"), (&format!("{user}:{password}"), user)] {
            self.ctl(&["user", "add", login]);
            self.ctl(&["role", "add", role]);
            self.ctl(&["user", "grant-role", role, role]);
        }
        self.ctl(&["role", "grant-permission", "--prefix", user, "readwrite", prefix]);
        self.ctl(&["auth", "enable"]);
        self.client_flags.push(format!("--user={ROOT_LOGIN}"));
    }

    /// Kills the server, if it runs.
    pub fn kill(&mut self) {
        self.process = None;
    }

    /// Kills the server if it runs, starts it with its data, and waits until it serves requests.
    pub fn restart(&mut self) {
        self.kill();
        let process = self.process.insert(Process::spawn(command("etcd").args(&self.flags)));
        process.wait_for_log("ready to serve client requests");
        self.ctl(&["get", "ready"]);
    }

    /// Restarts the server without its keys, leases and users.
    pub fn wipe(&mut self) {
        self.kill();
        fs::remove_dir_all(&self.data).expect("the test owns the directory");
        self.client_flags.retain(|flag| !flag.starts_with("--user"));
        self.restart();
    }
}

impl Deref for Etcd {
    type Target = Process;

    fn deref(&self) -> &Process {
        self.process.as_ref().expect("etcd is running")
    }
}

impl Drop for Etcd {
    fn drop(&mut self) {
        self.kill();
        let _ = fs::remove_dir_all(&self.data);
    }
}

/// A command that inherits no proxy and none of etcd's settings.
fn command(program: &str) -> Command {
    let mut command = Command::new(program);
    command.env_clear().envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
    command.env("ETCDCTL_API", "3");
    if cfg!(target_arch = "aarch64") {
        command.env("ETCD_UNSUPPORTED_ARCH", "arm64");
    }
    command
}
