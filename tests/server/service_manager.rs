//! Tests what a service manager or a container runtime sees of the real server: the notifications
//! for systemd, `ringlane health`, and the manual pages.

use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::process::Output;
use std::time::Duration;

use ringlane_harness::{PATIENCE, Server, free_port, ringlane, scratch_dir, strace, wait_for};

/// The test's stand-in for systemd's socket.
struct Systemd(UnixDatagram);

impl Systemd {
    /// Starts a server of two cores with these further variables and flags.
    fn start(variables: &[&str], flags: &[&str]) -> (Self, Server) {
        let (port, mut command) = (free_port(), ringlane());
        let name = format!("ringlane-notify-{}-{port}", std::process::id());
        let address = SocketAddr::from_abstract_name(&name).expect("a short name");
        let socket = UnixDatagram::bind_addr(&address).expect("a free name");
        command.env("NOTIFY_SOCKET", format!("@{name}")).env_remove("WATCHDOG_PID");
        command.envs(variables.iter().filter_map(|it| it.split_once('=')));
        command.args(["-m", "16", "-t", "2", "-p", &port.to_string()]).args(flags);
        (Self(socket), Server::spawn(&mut command, port))
    }

    fn next(&self, patience: Duration) -> Option<String> {
        let mut bytes = [0; 256];
        self.0.set_read_timeout(Some(patience)).expect("not zero");
        let length = self.0.recv(&mut bytes).ok()?;
        Some(String::from_utf8_lossy(&bytes[..length]).into())
    }

    fn expect(&self, state: &str) {
        wait_for(state, || self.next(PATIENCE).is_some_and(|it| it == state));
    }
}

#[test]
fn systemd_learns_when_the_node_is_ready_and_when_it_stops() {
    // The watchdog is that of another process.
    let (systemd, server) = Systemd::start(&["WATCHDOG_USEC=40000", "WATCHDOG_PID=1"], &[]);
    assert_eq!(systemd.next(PATIENCE).as_deref(), Some("READY=1"));
    server.connect().store("key", b"value");
    server.signal("TERM");
    assert_eq!(systemd.next(PATIENCE).as_deref(), Some("STOPPING=1"));
    assert!(server.ended().success());
}

#[test]
fn the_watchdog_is_not_notified_while_one_core_hangs() {
    let (systemd, mut server) = Systemd::start(&["WATCHDOG_USEC=1000000"], &["--consolidate=off"]);
    systemd.expect("READY=1");
    systemd.expect("WATCHDOG=1");
    let hang = ["-e", "inject=all:delay_enter=600s"];
    let Some(strace) = strace::attach(&server.threads("core-0"), &hang) else { return };
    server.wait_for_log("core 0 does not respond");
    while systemd.next(Duration::from_millis(1)).is_some() {}
    assert_eq!(systemd.next(Duration::from_secs(2)), None);
    drop(strace);
    systemd.expect("WATCHDOG=1");
}

fn health(admin: &str, check: &str) -> Output {
    ringlane().args(["health", check]).env("RINGLANE_ADMIN", admin).output().expect("it runs")
}

#[test]
fn health_succeeds_only_for_a_node_that_passes_the_check() {
    let [admin, own, absent] = [(); 3].map(|()| format!("127.0.0.1:{}", free_port()));
    let server = Server::listening(&["-m", "16", "--admin", &admin, "--requirepass", "secret"]);
    wait_for("the admin port", || health(&admin, "live").status.success());
    for check in ["live", "ready", "cluster"] {
        assert_eq!(health(&admin, check).stdout, b"ok\n", "{check}");
    }
    drop(server);
    assert_eq!(health(&admin, "live").status.code(), Some(1));

    let waiting = ["-m", "16", "--admin", &admin, "--cluster-listen", &own, "--join", &absent];
    let _server = Server::listening(&waiting);
    wait_for("the admin port", || health(&admin, "live").status.success());
    let unready = health(&admin, "ready");
    assert_eq!(unready.status.code(), Some(1));
    assert!(String::from_utf8_lossy(&unready.stderr).contains("forming"), "{unready:?}");
}

/// An admin port that has these routes, with their status codes, and serves one client.
fn admin_port_with(routes: &'static [(&str, u16)]) -> String {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = listener.local_addr().expect("it is bound").to_string();
    std::thread::spawn(move || {
        use std::io::{BufRead, BufReader, Write};
        let (stream, _) = listener.accept().expect("a client");
        for line in BufReader::new(&stream).lines().map_while(Result::ok) {
            let Some(path) = line.strip_prefix("GET ").and_then(|it| it.split(' ').next()) else {
                continue;
            };
            let code = routes.iter().find(|route| route.0 == path).map_or(404, |route| route.1);
            let reply = format!("HTTP/1.1 {code} Status\r\nContent-Length: 2\r\n\r\n{{}}");
            (&stream).write_all(reply.as_bytes()).expect("the client reads");
        }
    });
    address
}

#[test]
fn the_cluster_check_trusts_health_only_in_the_release_where_it_meant_safe_to_stop() {
    let check = |routes| health(&admin_port_with(routes), "cluster");
    assert!(check(&[("/live", 200), ("/health", 200)]).status.success());
    assert!(!check(&[("/live", 200), ("/health", 503)]).status.success());
    assert!(!check(&[("/live", 200), ("/health", 200), ("/safe-to-stop", 503)]).status.success());
    let first_release = check(&[("/health", 200)]);
    assert_eq!(first_release.status.code(), Some(1));
    assert!(String::from_utf8_lossy(&first_release.stderr).contains("cannot tell"));
}

#[test]
fn man_writes_a_page_for_the_server_and_for_each_command() {
    let directory = scratch_dir("man-pages").join("man1");
    assert!(ringlane().arg("man").arg(&directory).status().expect("it runs").success());
    for (page, flag) in [("ringlane.1", "memory"), ("ringlane-cluster-status.1", "admin")] {
        let text = std::fs::read_to_string(directory.join(page)).expect(page);
        assert!(text.contains(&format!(r"\-\-{flag}")), "{page}");
    }
    let refused = ringlane().arg("man").arg(directory.join("ringlane.1")).output();
    assert_eq!(refused.expect("it runs").status.code(), Some(1));
}
