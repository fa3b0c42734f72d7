//! Tests the subcommands that inspect a running node, through each of its ports.

use std::io::Write;

use ringlane::server::users_file::hash_password;
use ringlane_harness::Server;
use ringlane_harness::authority::Authority;
use serde_json::{Value, json};

use super::*;

/// The flags by which commands reach a node.
struct Way(String);

impl Way {
    fn command(&self, line: &str) -> Command {
        let mut command = ringlane_harness::ringlane();
        command.args(line.split(' ')).args(self.0.split(' '));
        command
    }

    fn run(&self, line: &str, input: &[u8]) -> Output {
        let mut command = self.command(line);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().expect("it is built");
        let _ = child.stdin.take().expect("it is piped").write_all(input);
        child.wait_with_output().expect("it is our child")
    }

    #[track_caller]
    fn text(&self, line: &str) -> String {
        let output = self.run(line, b"");
        assert!(output.status.success(), "{line} {}: {output:?}", self.0);
        String::from_utf8(output.stdout).expect("text")
    }

    #[track_caller]
    fn json(&self, line: &str) -> Value {
        serde_json::from_str(&self.text(&format!("{line} --json"))).expect("JSON")
    }

    #[track_caller]
    fn refused(&self, line: &str) -> String {
        refused(&line.split(' ').chain(self.0.split(' ')).collect::<Vec<_>>())
    }
}

/// A node with users, whose admin port and one client port have TLS.
struct Guarded {
    server: Server,
    files: Authority,
    tls: String,
    admin: String,
}

impl Guarded {
    fn start() -> Self {
        let (files, hash) = (Authority::new(), hash_password(b"se:cr et").expect("random numbers"));
        let users = [("root", "~* &* +@all"), ("reader", "~* +@read")].map(|(name, rules)| {
            format!("[users.{name}]\npasswords = ['{hash}']\nrules = '{rules}'\n")
        });
        let [tls, admin] = [(); 2].map(|()| free_port());
        let (users, certificate) =
            (files.write("users.toml", &users.concat()), files.issue("node"));
        let flags = format!(
            "-m 64 -I 1m --cpus 0,0 --auth-file {users} --tls-cert {certificate} --tls-port {tls} --admin-tls \
             --admin 127.0.0.1:{admin} --slowlog-log-slower-than 0"
        );
        let server = Server::listening(&flags.split(' ').collect::<Vec<_>>());
        let [tls, admin] =
            [tls, admin].map(|port| format!("127.0.0.1:{port} --tls-ca {}", files.file()));
        Self { server, files, tls, admin }
    }

    /// Through the client port with TLS, and through the admin port.
    fn ways(&self, login: &str) -> [Way; 2] {
        let login = self.files.write(&login.replace(' ', "_"), login);
        [("address", &self.tls), ("admin", &self.admin)]
            .map(|(flag, port)| Way(format!("--{flag} {port} --login-file {login}")))
    }
}

const ROOT: &str = "root:se:cr et";

#[test]
fn items_are_the_same_through_both_ports() {
    let node = Guarded::start();
    let ways = node.ways(ROOT);
    let (client, admin) = (&ways[0], &ways[1]);
    let (key, value) = ("a%20b%0D%0A%FF&%25 --encoded --db 3", b"\xff\r\nEND\r\n\0");
    for way in &ways {
        assert!(client.run(&format!("set {key} --ttl 1h"), value).status.success());
        assert_eq!(way.run(&format!("get {key}"), b"").stdout, value);
        let millis = way.json(&format!("ttl {key}"))["ttl_ms"].as_u64();
        assert!(matches!(millis, Some(3_000_000..=3_600_000)), "{millis:?}");
        assert_eq!((&*way.text("keys --db 3"), &*way.text("keys")), ("a%20b%0D%0A%FF&%25\n", ""));
        assert_eq!(way.text(&format!("delete {key}")), "deleted\n");
        for command in ["get", "ttl", "delete"] {
            let output = way.run(&format!("{command} {key}"), b"");
            assert_eq!((output.status.code(), &*output.stdout), (Some(2), &b""[..]), "{command}");
        }
        assert!(way.refused("get a --db 99").contains("127.0.0.1"));
    }
    client.text("set 7 -5");
    assert!(client.run("set long", &[b'x'; 100_000]).status.success());
    for way in &ways {
        let got =
            json!({ "key": "7", "found": true, "bytes": 2, "value": "-5", "value_base64": "LTU=" });
        assert_eq!((way.json("get 7"), &*way.text("ttl 7")), (got, "never\n"));
        assert_eq!(way.json("keys l*"), json!({ "key": "long" }));
    }
    assert_eq!(client.text("get long").len(), 100_000);
    assert!(client.run("set steering", "\u{9b}2J".as_bytes()).status.success());
    assert!(client.text("get steering --json").contains(r#""\u009b2J""#));
    assert!(admin.refused("get long").contains("16384 of the value's 100000 bytes"));
    assert!(admin.refused("set a b").contains("--address"));
    let too_long = client.run("set long", &vec![b'x'; 8 << 20]);
    assert!(String::from_utf8_lossy(&too_long.stderr).contains("refuses"), "{too_long:?}");
}

#[test]
fn reports_are_the_same_through_both_ports_and_need_their_right() {
    let node = Guarded::start();
    let ways = node.ways(ROOT);
    for way in &ways {
        ways[0].text("set 42 value");
        assert_eq!(way.json("stats")["curr_items"], 1);
        assert!(way.text("stats cores").contains("\ncore:1:items  "));
        let slow = way.json("slowlog");
        let set = slow.as_array().and_then(|all| all.iter().find(|entry| entry["key"] == "42"));
        assert!(set.is_some_and(|it| it["id"].is_u64() && it["command"] == "set"), "{slow}");
        let big = &way.json("bigkeys")[0];
        assert!(big["key"] == "42" && big["type"] == "string" && big["bytes"].is_u64(), "{big}");
        assert_eq!(way.text("hotkeys"), "no key is hot\n");
        let sample = way.json("top --every 100ms --count 1");
        assert_eq!(
            (&sample["items"], sample["busy"].as_array().map(Vec::len)),
            (&json!(1), Some(2))
        );
        assert_eq!(sample["state"], "healthy");
        assert!(way.refused("stats reset").contains("not known"));
        assert!(way.refused("top").contains("needs a terminal"));
    }
    for way in node.ways("reader:se:cr et") {
        let line = way.refused("stats");
        assert!(line.contains("permission denied") || line.contains("+stats"), "{line}");
        assert!(way.refused("delete 42").contains("refuses"));
    }
    let [client, admin] = node.ways("root:wrong");
    for way in [client, admin, Way(format!("--address {}", node.server.address()))] {
        assert!(["stats", "get 42"].iter().all(|line| way.refused(line).contains("--login-file")));
    }
}

#[test]
fn a_node_without_users_is_not_given_the_password_as_an_item() {
    let (files, socket) = (Authority::new(), format!("/tmp/ringlane-{}.sock", free_port()));
    let server = Server::start(&["-m", "64", "-t", "1", "-s", &socket]);
    let way = Way(format!("--address {socket} --login-file {}", files.write("login", ROOT)));
    assert_eq!((&way.json("stats")["threads"], &*way.text("keys")), (&json!(1), ""));
    assert_eq!(server.stat("cmd_set"), 0);
    let _ = fs::remove_file(socket);
}

#[test]
fn many_keys_are_listed_and_a_hot_one_is_named() {
    let server = Server::start(&["-m", "64", "--cpus", "0,0"]);
    let way = Way(format!("--address {}", server.address()));
    let mut client = server.connect();
    let sets: String = (0..3000).map(|key| format!("ms {key} 1 q\r\nx\r\n")).collect();
    assert_eq!(client.ask(&format!("{sets}{}mn", "mg hot q\r\n".repeat(10_000))).trim_end(), "MN");
    let mut keys: Vec<u32> = way.text("keys").lines().map(|key| key.parse().expect(key)).collect();
    keys.sort_unstable();
    assert_eq!(keys, Vec::from_iter(0..3000));
    assert_eq!(way.text("keys --count 1500").lines().count(), 1500);
    server.wait_for("a hot key", |_| way.json("hotkeys")[0]["key"] == "hot");
}

#[test]
fn the_monitor_prints_the_events_that_were_asked_for() {
    let node = Guarded::start();
    let [client, admin] = node.ways(ROOT);
    let mut monitor = client.command("monitor mutations --match 1* --user root --count 1 --json");
    let monitor = monitor.stdout(Stdio::piped()).spawn().expect("it is built");
    node.server.wait_for("a watcher", |_| admin.json("stats")["log_watchers"] == 1);
    // The other core may hear of the watcher a turn later.
    node.server.wait_for("its end", |_| {
        ["set 22 x", "set 11 x", "get 11"].iter().for_each(|line| drop(client.text(line)));
        admin.json("stats")["log_watchers"] == 0
    });
    let output = monitor.wait_with_output().expect("it is our child");
    let event: Value = serde_json::from_slice(&output.stdout).expect("one line of JSON");
    assert!(output.status.success() && event["type"] == "item_store" && event["key"] == "11");
    assert!(admin.refused("monitor").contains("--address"));
    assert!(node.ways("reader:se:cr et")[0].refused("monitor").contains("permission denied"));
}

#[test]
fn settings_are_shown_and_changed() {
    let node = Guarded::start();
    let [client, admin] = node.ways(ROOT);
    let changed = json!([{ "name": "slowlog-max-len", "old": "128", "new": "7" }]);
    assert_eq!(client.json("config set slowlog-max-len 7"), changed);
    assert_eq!(client.json("config get slowlog-max-len")[0]["value"], "7");
    for (way, old, new) in [(&admin, "64MiB", "32MiB"), (&client, "32MiB", "48MiB")] {
        let changed = way.json(&format!("config set memory {new} slowlog-max-len 7"));
        assert_eq!(changed, json!([{ "name": "memory", "old": old, "new": new }]));
        assert!(way.refused("config set memory 40MiB port 1").contains("port"));
        assert_eq!(way.json("config get memory")[0]["value"], new);
    }
    assert_eq!(admin.json("stats")["limit_maxbytes"], 48 << 20);
    assert_eq!(admin.json("config get port")[0]["live"], false);
    assert!(
        client.refused("config set slowlog-max-len 8 timeout").contains("timeout has no value")
    );
    assert!(client.refused("config set slowlog-max-len many").contains("refuses"));
    assert!(admin.refused("config get colour").contains("colour is not known"));
}

#[test]
fn bash_completes_commands_and_their_flags() {
    let script = String::from_utf8(ringlane(&["completions", "bash"]).stdout).expect("text");
    let script = scratch("completions.bash", &script);
    for (words, place, word, completed) in
        [("slow", 1, "slow", "slowlog"), ("config set --adm", 3, "--adm", "--admin")]
    {
        let line = format!(
            "source {}; COMP_WORDS=(ringlane {words}); COMP_CWORD={place}; _ringlane ringlane {word} x; echo $COMPREPLY",
            script.display()
        );
        let output = Command::new("bash").args(["-c", &line]).output().expect("there is bash");
        assert_eq!(String::from_utf8_lossy(&output.stdout).trim(), completed);
    }
}
