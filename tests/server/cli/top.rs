//! Tests `ringlane top` in a real terminal, where tmux sends the keys and captures the screen.

use ringlane_harness::{Server, has_tool, require};

use super::*;

/// A tmux of its own, which ends with this.
struct Tmux(String);

impl Tmux {
    fn run(&self, words: &[&str]) -> String {
        let own = ["-u", "-f", "/dev/null", "-L", &self.0];
        let output = Command::new("tmux").args(own).args(words).output().expect("there is tmux");
        String::from_utf8_lossy(&output.stdout).into()
    }

    /// Types a key and waits until the screen has all these parts.
    #[track_caller]
    fn expect(&self, key: &str, parts: &[&str]) {
        self.run(&["send-keys", key]);
        let begun = Instant::now();
        loop {
            let screen = self.run(&["capture-pane", "-p"]);
            if parts.iter().all(|part| screen.contains(part)) {
                return;
            }
            assert!(begun.elapsed() < Duration::from_secs(30), "no {parts:?} in\n{screen}");
            std::thread::sleep(Duration::from_millis(50));
        }
    }
}

impl Drop for Tmux {
    fn drop(&mut self) {
        self.run(&["kill-server"]);
    }
}

#[test]
fn top_ends_quietly_when_its_terminal_is_closed() {
    require!(has_tool("tmux"), "tmux");
    let server = Server::start(&["-m64", "-t1"]);
    let tmux = Tmux(format!("ringlane-{}", server.pid()));
    let file = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("{}.code", tmux.0));
    let _ = fs::remove_file(&file);
    let (binary, address) = (ringlane_harness::binary(), server.address());
    let line = format!("trap '' HUP; {binary} top --address {address}; echo $? >{file:?}");
    tmux.run(&["new-session", "-d", "-x", "80", "-y", "24", "sh", "-c", &line]);
    tmux.expect("", &["Requests/s"]);
    drop(tmux);
    let code = || fs::read_to_string(&file).unwrap_or_default();
    server.wait_for("top to end", |_| code().ends_with('\n'));
    assert_eq!(code(), "0\n");
}

#[test]
fn the_header_of_top_shows_a_dead_member() {
    require!(has_tool("tmux"), "tmux");
    let mut cluster = ringlane_harness::cluster::Cluster::form(2, &[]);
    let tmux = Tmux(format!("ringlane-{}", cluster.nodes[0].pid()));
    let (binary, address) = (ringlane_harness::binary(), cluster.nodes[0].address());
    let line = format!("{binary} top --address {address} --every 300ms");
    tmux.run(&["new-session", "-d", "-x", "80", "-y", "24", "sh", "-c", &line]);
    tmux.expect("", &["healthy: 2 of 2 alive"]);
    cluster.nodes[1].kill();
    tmux.expect("", &["degraded: 1 of 2 alive", "Requests/s"]);
}

#[test]
fn top_shows_each_view_outlives_its_node_and_gives_the_terminal_back() {
    require!(has_tool("tmux"), "tmux");
    let cluster = format!("--cluster-listen=127.0.0.1:{}", free_port());
    let server = Server::start(&[
        "-m64",
        "-t1",
        "--slowlog-log-slower-than=0",
        "--slowlog-max-len=99",
        &cluster,
    ]);
    let mut client = server.connect();
    server.wait_for("a cluster", |it| it.connect().try_store("first", b"x").starts_with("STORED"));
    let tmux = Tmux(format!("ringlane-{}", server.pid()));
    let line = format!(
        "echo before; was=$(stty -g); {} top --address {} --every 300ms; code=$?; \
         [ $was = $(stty -g) ] && echo restored $code; sleep 60",
        ringlane_harness::binary(),
        server.address()
    );
    tmux.run(&["new-session", "-d", "-x", "80", "-y", "24", "sh", "-c", &line]);
    tmux.expect("", &["healthy: 1 of 1 alive", "Requests/s", "of 64.0 MiB, 1 items", "core 0"]);
    client.store("second", b"x");
    tmux.expect("", &["2 items"]);
    tmux.expect("2", &["last 10s", "text set"]);
    tmux.expect("Tab", &["queued", "stats"]);
    tmux.expect("4", &["Of 64.0 MiB", "By type: string", "pages"]);
    tmux.expect("5", &["no key is hot"]);
    tmux.expect("6", &["elements", "second"]);
    tmux.expect("7", &["client|list"]);
    tmux.expect("8", &["alive", "100.0%"]);
    drop(server);
    tmux.expect("1", &["no answer", "refused the connection"]);
    tmux.expect("q", &["before", "restored 0"]);
}
