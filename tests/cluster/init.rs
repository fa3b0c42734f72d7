//! Tests `ringlane init` by starting nodes from the files that it writes.

use std::collections::BTreeMap;
use std::fs;
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use ringlane_harness::{
    Process, free_port, has_tool, loopback, require, ringlane, ringlane_by, scratch_dir,
    skip_unless, wait_for,
};

/// A working directory, in which `init` creates `ringlane-setup`.
struct Workspace(PathBuf);

impl Workspace {
    fn new(name: &str) -> Self {
        Self(scratch_dir(&format!("init-{name}")))
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.join("ringlane-setup").join(name)
    }

    fn output(&self, line: &str) -> Output {
        ringlane().args(line.split(' ')).current_dir(&self.0).output().expect("it starts")
    }

    #[track_caller]
    fn run(&self, line: &str) -> String {
        stdout(self.output(line))
    }

    /// Expects an error with `words`, and that no file changes.
    #[track_caller]
    fn refuses(&self, line: &str, words: &str) {
        let (before, output) = (files(&self.0), self.output(line));
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.code() == Some(1) && error.contains(words), "{line}: {output:?}");
        assert!(files(&self.0) == before, "{line} has changed files");
    }

    fn start(&self, host: &str) -> Process {
        start(&self.path(host))
    }

    /// Runs a client command with the CA and the login; `None` if it fails.
    fn client(&self, line: &str) -> Option<String> {
        let flags = "--tls-ca ringlane-setup/ca.pem --login-file ringlane-setup/login";
        let output = self.output(&format!("{line} {flags}"));
        output.status.success().then(|| stdout(output))
    }

    #[track_caller]
    fn wait_for_reply(&self, line: &str, words: &str) {
        wait_for(line, || self.client(line).is_some_and(|reply| reply.contains(words)));
    }
}

/// Starts the node of a host's directory, from another working directory.
fn start(directory: &Path) -> Process {
    Process::spawn(ringlane().arg("--config").arg(directory.join("ringlane.toml")).current_dir("/"))
}

#[track_caller]
fn stdout(output: Output) -> String {
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).expect("text")
}

/// All that is below `directory`, with the contents of the files.
fn files(directory: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut all = BTreeMap::new();
    for path in fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path()) {
        if path.is_dir() {
            all.extend(files(&path));
        }
        all.insert(path.clone(), fs::read(&path).unwrap_or_default());
    }
    all
}

#[test]
fn a_store_survives_a_crash_of_all_nodes_and_takes_another_host() {
    let work = Workspace::new("store");
    let [a, b, c, d] = [(); 4].map(|()| loopback());
    let steps = work.run(&format!("init store a={a} b={b} {c} --memory 64MiB"));
    assert!(steps.contains("ringlane cluster status --config ringlane-setup/a/ringlane.toml"));
    let moved = work.0.join("moved, with a comma");
    fs::rename(work.path("b"), &moved).unwrap();
    let start_all = || [work.start("a"), start(&moved), work.start(&c.to_string())];
    let nodes = start_all();
    let status = format!("cluster status --admin {a}:9150");
    work.wait_for_reply(&status, "healthy: 3 of 3");
    work.wait_for_reply(&status, "leader: ");
    work.wait_for_reply(&status, "3 replicas, write quorum 2, read quorum 2");
    work.wait_for_reply(&format!("config get eviction --admin {b}:9150"), "none");
    work.wait_for_reply(&format!("set job 1 --address {b}:11211"), "stored");
    for port in [format!("--address {b}:11211"), format!("--admin {b}:9150")] {
        let without_login = work.output(&format!("stats {port} --tls-ca ringlane-setup/ca.pem"));
        let without_tls = work.output(&format!("stats {port} --login-file ringlane-setup/login"));
        assert!(!without_login.status.success() && !without_tls.status.success(), "{port}");
    }

    drop(nodes);
    assert!(moved.join("data").is_dir());
    let _nodes = start_all();
    work.wait_for_reply(&status, "healthy: 3 of 3");
    work.wait_for_reply(&format!("get job --address {c}:11211"), "1");

    let steps = work.run(&format!("init add d={d}"));
    assert!(steps.contains(&format!("Add \"{d}:7000\" to `join`")), "{steps}");
    let _added = work.start("d");
    work.wait_for_reply(&status, "4 of 4 alive");
    work.wait_for_reply(&status, "spares: d\nkeys: 1\nset-up: store\n");
    work.wait_for_reply(&format!("get job --address {d}:11211"), "1");
}

#[test]
fn a_cache_on_two_hosts_serves_and_writes_no_file() {
    let work = Workspace::new("cache");
    let [a, b] = [loopback(), loopback()];
    work.run(&format!("init cache {a},{b} --memory 64MiB --port 6379 --admin-port 9000"));
    let before = files(&work.0);
    let _nodes = [a, b].map(|host| work.start(&host.to_string()));
    work.wait_for_reply(&format!("cluster status --admin {b}:9000"), "healthy: 2 of 2");
    work.wait_for_reply(&format!("set page 1 --address {a}:6379"), "stored");
    work.wait_for_reply(&format!("get page --address {b}:6379"), "1");
    assert!(files(&work.0) == before);
}

#[test]
fn the_printed_redis_cli_command_works_in_a_directory_with_any_name() {
    require!(has_tool("redis-cli"), "redis-cli");
    let (work, host) = (Workspace::new("redis-cli"), loopback());
    let name = "it's $HOME \"x\"";
    let mut init = ringlane();
    init.args(["init", "store", &host.to_string(), "--dir", name, "--data-dir", name]);
    let steps = stdout(init.current_dir(&work.0).output().unwrap());
    let directory = work.0.join(name).join(host.to_string());
    let _node = start(&directory);
    let lines = steps.lines().filter(|it| it.starts_with("  export") || it.starts_with("  redis"));
    let mut shell = Command::new("sh");
    shell.arg("-c").arg(Vec::from_iter(lines).join("\n")).current_dir(&work.0);
    wait_for("the reply OK", || shell.output().unwrap().stdout == b"OK\n");
    assert!(directory.join(name).is_dir());
}

#[test]
fn a_node_on_ipv6_serves_and_a_renewed_certificate_is_trusted() {
    skip_unless!(TcpListener::bind("[::1]:0").is_ok(), "IPv6 on loopback");
    let (work, port, admin) = (Workspace::new("renewal"), free_port(), free_port());
    work.run(&format!("init cache [::1] --port {port} --admin-port {admin}"));
    let read = |name: &str| fs::read(work.path("::1").join(name)).unwrap();
    let (certificate, settings) = (read("cert.pem"), read("ringlane.toml"));
    work.refuses("init add ::1", "exists already");
    work.refuses("init add ::2", "standalone");
    fs::remove_dir_all(work.path("::1")).unwrap();
    assert!(work.run("init add ::1").contains("copy only cert.pem and key.pem"));
    assert!(read("cert.pem") != certificate && read("ringlane.toml") == settings);
    let _node = work.start("::1");
    work.wait_for_reply(&format!("set key 1 --address [::1]:{port}"), "stored");
    work.wait_for_reply(&format!("health --admin [::1]:{admin}"), "ok");
}

#[test]
fn each_set_up_is_written_under_its_name_and_has_no_weak_setting() {
    for (command, hosts, set_up) in [
        ("single", 1, "single"),
        ("single --data-dir data", 1, "single"),
        ("cache", 3, "cache"),
        ("store", 3, "store"),
        ("sharded-store", 4, "sharded-store"),
    ] {
        let work = Workspace::new(&format!("names-{}", command.len()));
        let hosts = Vec::from_iter((0..hosts).map(|_| loopback().to_string()));
        work.run(&format!("init {command} {} --memory 64MiB", hosts.join(",")));
        let report = work.run(&format!("check --config ringlane-setup/{}/ringlane.toml", hosts[0]));
        assert!(report.contains(&format!("\nset-up: {set_up}\n")), "{report}");
        let _node = work.start(&hosts[0]);
        let stats = format!("stats cluster --admin {}:9150", hosts[0]);
        work.wait_for_reply(&stats, set_up);
        assert!(!work.client(&stats).unwrap().contains("warning"), "{command}");
        fs::remove_dir_all(work.path("")).unwrap();
    }
}

#[test]
fn a_renewal_replaces_only_the_certificate_and_a_running_node_takes_it() {
    let (work, host) = (Workspace::new("renew"), loopback());
    work.run(&format!("init store a={host} --memory 64MiB"));
    let _node = work.start("a");
    work.wait_for_reply(&format!("set job 1 --address {host}:11211"), "stored");
    let before = files(&work.0);
    work.refuses("init renew b", "is not among the hosts");
    assert!(work.run("init renew").contains("needs no restart"));
    let after = files(&work.0);
    let is_data = |path: &&PathBuf| path.starts_with(work.path("a/data"));
    let changed =
        after.keys().filter(|path| !is_data(path) && before.get(*path) != after.get(*path));
    assert_eq!(Vec::from_iter(changed), [&work.path("a/cert.pem"), &work.path("a/key.pem")]);
    assert!(work.path("a/data/lock").exists());
    work.wait_for_reply(&format!("get job --address {host}:11211"), "1");
}

#[test]
fn a_check_fails_once_the_certificate_has_expired() {
    let work = Workspace::new("expired");
    work.run(&format!("init single a={} --memory 64MiB", loopback()));
    let clock = ringlane_harness::ShiftedClock::ahead_by(20 * 365 * 86_400);
    let prefix = clock.prefix();
    let mut check = ringlane_by(&prefix.each_ref().map(String::as_str));
    let output =
        check.args(["check", "--config"]).arg(work.path("a/ringlane.toml")).output().unwrap();
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && error.contains("certificate expired"), "{output:?}");
}

#[test]
fn a_leading_tilde_is_the_home_directory_unless_that_path_exists() {
    let work = Workspace::new("tilde");
    let home = work.0.join("home");
    fs::create_dir(&home).unwrap();
    let run = |line: &str| {
        stdout(
            ringlane()
                .args(line.split(' '))
                .env("HOME", &home)
                .current_dir(&work.0)
                .output()
                .unwrap(),
        )
    };
    run("init store a=10.0.0.1 --dir=~/setup --data-dir=~/data");
    let settings = fs::read_to_string(home.join("setup/a/ringlane.toml")).unwrap();
    assert!(settings.contains(&format!("log-dir = \"{}/data\"", home.display())), "{settings}");
    let port = free_port();
    fs::write(home.join("node.toml"), "log-dir = '~/data'").unwrap();
    for source in ["--log-dir=~/data", "--config=~/node.toml"] {
        let is_at_home =
            || run(&format!("check -m 64 -t 1 -p {port} {source}")).contains("home/data");
        assert!(is_at_home() && !work.0.join("~").exists(), "{source}");
        // An earlier release has kept its data there.
        fs::create_dir_all(work.0.join("~/data")).unwrap();
        assert!(!is_at_home(), "{source}");
        fs::remove_dir_all(work.0.join("~")).unwrap();
    }
}

#[test]
fn secrets_are_private_and_the_key_of_the_ca_reaches_no_host() {
    let work = Workspace::new("secrets");
    let mut init = ringlane_by(&["sh", "-c", "umask 0 && exec \"$0\" \"$@\""]);
    init.args(["init", "store", "10.0.0.1", "10.0.0.2", "10.0.0.3"]).current_dir(&work.0);
    let steps = stdout(init.output().unwrap());
    let (all, ca_key) = (files(&work.0), fs::read(work.path("ca.key")).unwrap());
    for path in all.keys() {
        let mode = path.metadata().unwrap().permissions().mode() & 0o777;
        assert_eq!(mode, if path.is_dir() { 0o700 } else { 0o600 }, "{path:?}");
    }
    assert_eq!(all.values().filter(|contents| **contents == ca_key).count(), 1);
    let host = files(&work.path("10.0.0.2"));
    let names = Vec::from_iter(host.keys().map(|it| it.file_name().unwrap().to_str().unwrap()));
    assert_eq!(
        names.join(" "),
        "ca.pem cert.pem cluster.key key.pem login ringlane.toml users.toml"
    );
    let login = fs::read_to_string(work.path("login")).unwrap();
    let password = login.trim().strip_prefix("default:").expect("the default user");
    assert!(password.len() == 32 && !steps.contains(password));

    work.run("init store 10.0.0.1 10.0.0.2 10.0.0.3 --dir other");
    for name in ["login", "cluster.key", "ca.key"] {
        assert!(all[&work.path(name)] != fs::read(work.0.join("other").join(name)).unwrap());
    }
    fs::copy(work.0.join("other/ca.key"), work.path("ca.key")).unwrap();
    work.refuses("init add 10.0.0.4", "would refuse the new certificate");
}

#[test]
fn certificates_name_their_host_and_pass_strict_verification_for_years() {
    require!(has_tool("openssl"), "openssl");
    let work = Workspace::new("certificates");
    work.run("init cache a.example.org=fd00::1 fd00::2");
    let nine_years_on = std::time::UNIX_EPOCH.elapsed().unwrap().as_secs() + 9 * 366 * 86_400;
    let is_valid = |host: &str, name: &str| {
        let line = format!(
            "verify -x509_strict -purpose sslserver -attime {nine_years_on} -CAfile ca.pem {name} \
             {host}/cert.pem"
        );
        let mut openssl = Command::new("openssl");
        openssl.args(line.split(' ')).current_dir(work.path("")).output().unwrap().status.success()
    };
    assert!(is_valid("a.example.org", "-verify_hostname a.example.org"));
    assert!(is_valid("a.example.org", "-verify_ip fd00::1"));
    assert!(is_valid("fd00::2", "-verify_ip fd00::2"));
    assert!(!is_valid("fd00::2", "-verify_ip fd00::1"));
}

#[test]
fn bad_input_is_refused_and_leaves_no_file() {
    let work = Workspace::new("refusals");
    for (arguments, words) in [
        ("store", "is missing"),
        ("store 10.0.0.1 10.0.0.2", "give three hosts"),
        ("single 10.0.0.1 10.0.0.2", "has one host"),
        ("sharded-store 10.0.0.1", "three hosts or more"),
        ("renew", "cannot open"),
        ("cache ../x", "is not a host"),
        ("cache a\"b", "is not a host"),
        ("cache a..b", "is not a host"),
        ("cache 10.0.0.256", "is not a host"),
        ("cache a,,b", "is not a host"),
        ("cache a=b", "no IP address"),
        ("cache 10.0.0.1:7000", "has a port"),
        ("cache a.example:7000", "has a port"),
        ("cache 0.0.0.0", "does not identify one host"),
        ("cache fe80::1", "does not identify one host"),
        (&format!("cache {0}.{0}", "a".repeat(40)), "64 bytes"),
        ("cache login", "a file has the name"),
        ("cache a A.", "the same host"),
        ("cache localhost 127.0.0.1", "the same host"),
        ("cache 127.0.0.1 10.0.0.1", "loopback"),
        ("cache 10.0.0.1 fd00::1", "IPv4 and IPv6"),
        ("cache a --memory 1x", "is not a size"),
        ("cache a --memory 1", "too small"),
        ("cache a --memory 900TiB", "too large"),
        ("cache a b --port 7000", "different ports"),
        ("cache a --admin-port 0", "different ports"),
        ("cache a --dir no/parent", "cannot write"),
        ("cache a --dir .", "exists already"),
        ("add a", "cannot open"),
    ] {
        work.refuses(&format!("init {arguments}"), words);
    }
    work.run("init cache a=10.0.0.1 b");
    work.refuses("init cache c", "exists already");
    work.refuses("init add c=10.0.0.1", "the same host");
    work.refuses("init add a", "write a=10.0.0.1");
}

#[test]
fn a_failed_write_leaves_no_file() {
    let work = Workspace::new("failed-write");
    // The limit of 1,024 bytes admits the secrets, but not the first configuration file.
    let mut init = ringlane_by(&["sh", "-c", "trap '' XFSZ; ulimit -f 2; exec \"$0\" \"$@\""]);
    let output = init.args(["init", "store", "a", "b", "c"]).current_dir(&work.0).output().unwrap();
    assert!(String::from_utf8_lossy(&output.stderr).contains("File too large"), "{output:?}");
    assert!(files(&work.0).is_empty());
}

#[test]
fn relative_paths_start_at_the_working_directory_unless_the_file_says_otherwise() {
    let work = Workspace::new("paths");
    work.run(&format!("init cache {}", loopback()));
    let check = |line: &str| {
        let settings = format!("{line}\nlisten = \"{}\"\nauth-file = \"users.toml\"", loopback());
        fs::write(work.path("test.toml"), settings).unwrap();
        "check --config ringlane-setup/test.toml"
    };
    work.refuses(check(""), "cannot be read");
    work.refuses(check("paths-relative-to-file = false"), "cannot be read");
    work.refuses(check("paths-relative-to-file = 1"), "line 1: give `paths-relative-to-file` true");
    work.run(check("paths-relative-to-file = true"));
}
