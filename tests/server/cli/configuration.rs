//! Tests client commands that read a node's configuration file, and `check` beside that node.

use std::io::Write;

use ringlane_harness::authority::Authority;
use ringlane_harness::{Receive, ringlane_by, scratch_dir};

use super::*;

/// A node with TLS, a user and a cluster key, and a directory with its files.
struct SecureNode {
    authority: Authority,
    config: String,
    port: u16,
    admin: String,
    server: Server,
}

impl SecureNode {
    fn start(more_settings: &str) -> Self {
        let authority = Authority::new();
        authority.write("ca.pem", &fs::read_to_string(authority.file()).unwrap());
        let (cert, users) = (authority.issue("node"), authority.write("users", "app:hunter2\n"));
        authority.write("login", "app:hunter2\n");
        let key = authority.write("cluster.key", "the secret of this cluster\n");
        let (port, admin, links) = (free_port(), format!("127.0.0.1:{}", free_port()), free_port());
        let settings = format!(
            "port = {port}\nadmin = '{admin}'\nmemory = '64MiB'\ncores = 1\nnode-id = 'a'\n\
             cluster-listen = '127.0.0.1:{links}'\ncluster-key-file = '{key}'\n\
             auth-file = '{users}'\ntls = true\nadmin-tls = true\ntls-cert = '{cert}'\n{more_settings}"
        );
        let config = authority.write("ringlane.toml", &settings);
        let server = Server::spawn(ringlane_harness::ringlane().args(["--config", &config]), port);
        wait_for("the node", || ringlane(&["health", "--config", &config]).status.success());
        Self { authority, config, port, admin, server }
    }

    /// Runs a command with the configuration file in `RINGLANE_CONFIG`.
    fn run(&self, line: &str) -> Output {
        let mut command = ringlane_harness::ringlane();
        command.env("RINGLANE_CONFIG", &self.config).args(line.split(' ')).output().unwrap()
    }
}

#[track_caller]
fn printed(output: Output) -> String {
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

#[track_caller]
fn complaint(output: Output) -> String {
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    String::from_utf8(output.stderr).unwrap()
}

#[test]
fn client_commands_need_no_flag_on_a_secure_node() {
    let snapshots = scratch_dir("configured-clients");
    let node = SecureNode::start(&format!("snapshot-dir = '{}'", snapshots.display()));
    // The mode is the node's concern: the package shares this file between root and the node.
    let key = Path::new(&node.config).with_file_name("cluster.key");
    fs::set_permissions(key, Permissions::from_mode(0o640)).unwrap();
    let through_admin = format!("config get --config {} --admin {}", node.config, node.admin);
    for (line, expected) in [
        ("cluster status", "seen from a"),
        ("set greeting hello", "stored"),
        ("get greeting", "hello"),
        ("keys", "greeting"),
        ("stats", "curr_items"),
        ("top --json --count 1 --every 100ms", "{"),
        ("snapshot save", "saved"),
        ("health cluster", "ok"),
        ("cluster reweight a 2", "2"),
        (&through_admin, "cluster"),
    ] {
        assert!(printed(node.run(line)).contains(expected), "{line}");
    }
    let wrong = node.authority.write("wrong", "app:a wrong password\n");
    for (line, expected) in [
        (format!("stats --login-file {wrong}"), "requires a valid login"),
        (format!("cluster reweight a 3 --cluster-key-file {wrong}"), "key"),
        (format!("stats --address 127.0.0.1:{}", node.port), "requires TLS"),
        ("stats --config /no/such.toml".into(), "/no/such.toml"),
    ] {
        assert!(complaint(node.run(&line)).contains(expected), "{line}");
    }
    let login = Path::new(&node.config).with_file_name("login");
    fs::set_permissions(login, Permissions::from_mode(0o644)).unwrap();
    assert!(complaint(node.run("stats")).contains("chmod 600"));
}

/// What a command sends first to a server that it names with `flag`.
fn first_request(config: &str, words: &str, flag: &str) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let mut command = ringlane_harness::ringlane();
    command.env("RINGLANE_CONFIG", config).args(words.split(' ')).args([flag, &address]);
    let _client = Process::spawn(&mut command);
    let (mut socket, mut request) = (listener.accept().unwrap().0, [0; 4096]);
    let length = socket.receive(&mut request).unwrap();
    let _ = socket.write_all(b"ERROR\r\n");
    String::from_utf8_lossy(&request[..length]).into()
}

#[test]
fn the_files_login_goes_to_no_other_address() {
    let files = Authority::new();
    files.write("login", "app:hunter2\n");
    let settings = format!("port = {}\nadmin = '127.0.0.1:{}'", free_port(), free_port());
    let config = files.write("ringlane.toml", &settings);
    for words in ["get key".into(), format!("get key --config {config}")] {
        let request = first_request(&config, &words, "--address");
        assert!(request.contains("GET") && !request.contains("hunter2"), "{request}");
        let request = first_request(&config, &words, "--admin");
        assert!(request.contains("HTTP") && !request.contains("Authorization"), "{request}");
    }
}

#[test]
fn the_packages_file_is_read_unless_a_server_has_the_default_address() {
    require!(ringlane_harness::has_tool("ip"), "iproute2");
    let has_namespaces = Command::new("unshare").args(["-mn", "true"]).status();
    require!(has_namespaces.is_ok_and(|it| it.success()), "permission to create namespaces");
    let script = r#"
        ip link set lo up && mount -t tmpfs none /etc && mkdir /etc/ringlane || exit
        file=/etc/ringlane/ringlane.toml
        echo 'port = 12000' >$file
        "$0" -m 16 -t 1 --log off --config $file &
        until "$0" set node configured >/dev/null 2>&1; do sleep 0.05; done
        "$0" ttl node >/dev/null
        "$0" get node --address 127.0.0.1:12000
        "$0" -m 16 -t 1 --log off &
        until "$0" set node ,default --address 127.0.0.1:11211 >/dev/null 2>&1; do sleep 0.05; done
        "$0" get node
        echo 'port =' >$file
        "$0" get node
    "#;
    let namespaces = ["unshare", "-mnp", "--kill-child"];
    let prefix =
        [&["timeout", "-s", "KILL", "60"][..], &namespaces, &["sh", "-c", script]].concat();
    let output = ringlane_by(&prefix).output().unwrap();
    let notes = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!(printed(output).replace('\n', ""), "configured,default,default");
    assert!(notes.contains("using 127.0.0.1:12000 from /etc/ringlane"), "{notes}");
    assert!(notes.contains("selects 127.0.0.1:12000") && notes.contains("line 1"), "{notes}");
}

#[test]
fn check_judges_a_change_beside_the_running_node() {
    let data = scratch_dir("checked-beside").display().to_string();
    let memory = format!("/dev/shm/ringlane-checked-beside-{}", std::process::id());
    let socket = std::env::temp_dir().join(format!("ringlane-beside-{}", std::process::id()));
    let node = SecureNode::start(&format!(
        "log-dir = '{data}'\npid-file = '{data}/pid'\nunix-socket = '{}'\nmemory-dir = '{memory}'",
        socket.display()
    ));
    let report = printed(node.run("check --memory 32"));
    assert!(report.contains(&format!("running node (process {})", node.server.pid())), "{report}");
    assert!(report.contains("max item size    1MiB, but 16MiB in the Redis protocol"), "{report}");
    assert!(printed(node.run("check -I 2m")).contains("max item size    2MiB\n"));

    // Without this capability, as for any user but root, the node's descriptors are hidden.
    let without = ["setpriv", "--bounding-set", "-sys_ptrace", "--inh-caps", "-sys_ptrace"];
    let without = if rustix::process::geteuid().is_root() { &without[..] } else { &[] };
    printed(ringlane_by(without).args(["check", "--config", &node.config]).output().unwrap());

    let foreign = TcpListener::bind("127.0.0.1:0").unwrap();
    let taken = foreign.local_addr().unwrap().port().to_string();
    let words = ["check", "--config", &node.config, "--redis-port", &taken];
    let said = complaint(ringlane_by(without).args(words).output().unwrap());
    assert!(said.contains(&format!(":{taken} is already in use")), "{said}");
    assert_eq!(said.lines().count(), 1, "{said}");

    let others = scratch_dir("checked-beside-other").display().to_string();
    let _other = Server::start(&["-m", "16", "-t", "1", "--snapshot-dir", &others]);
    let said = complaint(node.run(&format!("check --snapshot-dir {others}")));
    assert!(said.contains("another process keeps its snapshots"), "{said}");
    drop(node);
    fs::remove_dir_all(memory).and_then(|()| fs::remove_file(socket)).unwrap();
}

fn checked_with(variables: &str) -> String {
    let variables = variables.split_whitespace().map(|it| it.split_once('=').unwrap());
    let mut command = ringlane_harness::ringlane();
    command.envs(variables.map(|(name, value)| (format!("RINGLANE_{name}"), value)));
    printed(command.args(["check", "-t", "1", "-p", &free_port().to_string()]).output().unwrap())
}

#[test]
fn aliases_have_variables_and_variables_without_effect_are_named() {
    let directory = scratch_dir("alias-variables").display().to_string();
    let report = checked_with(&format!(
        "MAXMEMORY_POLICY=noeviction MAXMEMORY=33554432 BIND=127.0.0.2 DIR={directory} \
         MAXCLIENTS=77 MAX_CONNECTIONS=88 PASSWORD=hunter2 APPENDONLY=yes NONSENSE=1"
    ));
    for expected in [
        "eviction         none",
        "memory           32MiB",
        "127.0.0.2",
        &directory,
        " 88",
        "RINGLANE_MAXCLIENTS has no effect: RINGLANE_MAX_CONNECTIONS overrides it",
        "RINGLANE_PASSWORD has no effect: did you mean RINGLANE_REQUIREPASS?",
        "RINGLANE_APPENDONLY has no effect: --log-dir",
        "RINGLANE_NONSENSE has no effect",
    ] {
        assert!(report.contains(expected), "{expected}: {report}");
    }
    assert!(!report.contains("hunter2"), "{report}");
}

#[test]
fn the_variable_of_an_alias_does_not_override_the_file() {
    let config = scratch_dir("alias-and-file").join("ringlane.toml");
    fs::write(&config, "eviction = 'none'\nmemory = '16MiB'\n").unwrap();
    let variables =
        format!("CONFIG={} MAXMEMORY_POLICY=allkeys-lru MEMORY=32MiB", config.display());
    let report = checked_with(&variables);
    for expected in [
        "eviction         none",
        "memory           32MiB",
        "which only RINGLANE_EVICTION overrides",
    ] {
        assert!(report.contains(expected), "{expected}: {report}");
    }
}

#[test]
fn the_variables_of_kubernetes_services_and_of_our_tools_are_ignored() {
    let of_service = |name: &str| {
        let url = "tcp://127.0.0.9:6379";
        format!(
            "{name}SERVICE_HOST=127.0.0.9 {name}SERVICE_PORT=6379 {name}SERVICE_PORT_CLIENT=6379 \
             {name}PORT={url} {name}PORT_6379_TCP={url} {name}PORT_6379_TCP_PROTO=tcp \
             {name}PORT_6379_TCP_PORT=6379 {name}PORT_7000_UDP_ADDR=127.0.0.9 "
        )
    };
    let services =
        ["", "REDIS_", "HTTP_", "TLS_", "SENTINEL_", "HEADLESS_"].map(of_service).concat();
    let others = "UDP_PORT=udp://127.0.0.9:7000 FLAGS=-v STORE_DATABASE=x SEED=1 MEMORY=32";
    let report = checked_with(&(services + others));
    assert!(!report.contains("RINGLANE_") && !report.contains(":6379"), "{report}");
}
