//! Tests the server's defaults, with the command lines and input that people typically write.

use std::fs;
use std::process::Output;

use ringlane_harness::http::ask;
use ringlane_harness::{Client, Server, free_port, private_file, ringlane, scratch_dir, wait_for};

fn http_client(port: u16) -> Client {
    Client::new(std::net::TcpStream::connect(("127.0.0.1", port)).expect("the port is open"))
}

fn check(flags: &[&str]) -> Output {
    let port = free_port().to_string();
    ringlane().args(["check", "-m", "32", "-p", &port]).args(flags).output().expect("it runs")
}

/// A field of the kernel's status of a thread.
fn thread_status(server: &Server, thread: u32, field: &str) -> String {
    let text = fs::read_to_string(format!("/proc/{}/task/{thread}/status", server.pid())).unwrap();
    text.lines().find_map(|line| line.strip_prefix(field)).expect(field).trim().into()
}

#[test]
fn typed_commands_and_scripts_work_without_flags() {
    let server = Server::listening(&[]);
    let mut redis = server.connect();
    assert_eq!(redis.ask("PING"), "+PONG");
    assert_eq!(redis.ask("EVAL \"return redis.call('incr', KEYS[1])\" 1 n"), ":1");
    assert_eq!(server.connect().ask("ping"), "+PONG");
    assert_eq!(server.connect().ask("incr n 1"), "2");
}

#[test]
fn reads_of_collections_count_but_the_steps_of_a_move_do_not() {
    let server = Server::listening(&[]);
    let mut redis = server.connect();
    assert_eq!(redis.ask("HSET there a 1"), ":1");
    for (command, reply) in [("HLEN there", ":1"), ("HGET there b", "$-1"), ("LLEN absent", ":0")] {
        assert_eq!(redis.ask(command), reply);
    }
    assert_eq!(redis.ask("RPOPLPUSH absent other"), "$-1");
    assert_eq!((server.stat("get_hits"), server.stat("get_misses")), (2, 1));
    assert_eq!(server.connect().stats_of("rates")["total:protocols:redis:misses"], "1");
}

#[test]
fn a_core_is_unpinned_while_its_cpu_is_shared() {
    let allowed = ringlane::server::host::allowed_cpus();
    let cpu = allowed[0].to_string();
    let twice = format!("{cpu},{cpu}");
    let start = |pin| Server::listening(&["--cpus", &twice, "--pin", pin, "--consolidate", "off"]);
    let cpus = |it: &Server| thread_status(it, it.threads("core-")[0], "Cpus_allowed_list:");
    let all = ringlane::config::describe::ranges(&allowed);
    assert_eq!([cpus(&start("on")), cpus(&start("off"))], [cpu.clone(), all.clone()]);
    // A script keeps each core busy, so each waits for the other.
    let server = start("auto");
    let mut clients = Vec::from_iter((0..16).map(|_| server.connect()));
    wait_for("the release", || {
        for (key, client) in clients.iter_mut().enumerate() {
            client.send(format!("EVAL \"for i = 1, 300000 do end\" 1 {key}\r\n").as_bytes());
        }
        clients.iter_mut().for_each(|client| assert_eq!(client.line(), "$-1"));
        cpus(&server) == all
    });
}

#[test]
fn a_comment_in_a_user_file_is_no_user() {
    let users = private_file("commented-users", "\u{feff}ada:secret \r\n\r\n#bob:old\r\n");
    let server = Server::listening(&["--auth-file", users.to_str().unwrap()]);
    assert_eq!(server.connect().ask("AUTH ada secret"), "+OK");
    assert!(server.connect().ask("AUTH #bob old").starts_with("-WRONGPASS"));
}

#[test]
fn check_finds_unusable_directories_and_a_dump_of_redis() {
    let directory = scratch_dir("checked-directories");
    fs::create_dir_all(&directory).unwrap();
    fs::write(directory.join("dump.rdb"), "REDIS0011").unwrap();
    let path = |name: &str| directory.join(name).display().to_string();
    for flag in ["--snapshot-dir", "--log-dir", "--memory-dir"] {
        let output = check(&[flag, &path("dump.rdb/below")]);
        assert_eq!(output.status.code(), Some(1), "{flag}");
        assert!(String::from_utf8_lossy(&output.stderr).contains(flag), "{output:?}");
    }
    assert!(check(&["--log-dir", &path("new")]).status.success());
    let output = check(&["--snapshot-dir", &path("")]);
    assert!(String::from_utf8_lossy(&output.stdout).contains("snapshot import"), "{output:?}");
    assert_eq!(fs::read_dir(&directory).unwrap().count(), 1, "the check creates nothing");
}

#[test]
fn user_drops_the_privileges_of_root_or_says_that_it_cannot() {
    let mut server = Server::listening(&["-u", "nobody"]);
    if rustix::process::geteuid().is_root() {
        for thread in server.threads("") {
            assert!(thread_status(&server, thread, "Uid:").split('\t').all(|id| id != "0"));
        }
        assert_eq!(check(&["-u", "no such user"]).status.code(), Some(1));
    } else {
        server.wait_for_log("--user nobody has no effect");
    }
}

#[test]
fn web_pages_and_partial_writes_are_refused_on_the_http_ports() {
    let (port, admin) = (free_port(), free_port());
    let flags = format!("--http-port {port} --admin 127.0.0.1:{admin} --allowed-hosts cache");
    let mut server = Server::listening(&Vec::from_iter(flags.split(' ')));
    server.wait_for_log(&format!("console at http://127.0.0.1:{admin}/"));
    let mut client = http_client(port);
    let tag = ask(&mut client, "PUT /cache/k", "", b"value").field("ETag").unwrap().to_owned();
    for (line, field, status) in [
        ("GET /cache/k", "Host: other.example".into(), 403),
        ("GET /cache/k", "Sec-Fetch-Site: cross-site".into(), 403),
        ("PUT /cache/k", "Content-Range: bytes 0-0/5".into(), 400),
        ("PUT /cache/k", format!("If-Match: W/{tag}"), 412),
        ("GET /cache/k", "If-Match: \"other\"".into(), 412),
        ("GET /cache/k", format!("If-Match: \"other\", {tag}"), 200),
        ("GET /cache/k", format!("If-None-Match: \"other\", W/{tag}"), 304),
    ] {
        assert_eq!(ask(&mut client, line, &field, b"").status, status, "{line} {field}");
    }
    let read = ask(&mut client, "GET /cache/k", "Host: cache", b"");
    assert_eq!(read.field("Cross-Origin-Resource-Policy"), Some("same-origin"));
    assert_eq!(read.body, b"value");
    let mut client = http_client(admin);
    assert_eq!(ask(&mut client, "GET /bigkeys", "Host: other.example", b"").status, 403);
    wait_for("a sample", || {
        let page = ask(&mut client, "GET /history", "", b"").json();
        page["samples"][0]["stats"]["general"]["cmd_set"] == 1
    });
}
