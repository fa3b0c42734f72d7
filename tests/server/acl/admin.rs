//! Tests that the admin port enforces the same ACL users.

use ringlane_harness::ringlane;

use super::*;

#[test]
fn big_keys_and_prefixes_are_for_who_may_read_all_keys() {
    let admin = format!("127.0.0.1:{}", free_port());
    let scene = Scene::start(&["--admin", &admin]);
    for (rules, may) in [("~own*", false), ("%R~* db=0", false), ("%R~*", true)] {
        let rules = format!("ACL SETUSER watcher reset on >secret +stats {rules}");
        assert_eq!(scene.redis("root", &rules), "+OK");
        assert_eq!(scene.text("watcher", "stats detail  dump\r\n") != DENIED, may, "{rules}");
        for topic in ["bigkeys", "prefixes"] {
            let lines = scene.text("watcher", &format!("stats  {topic} x\r\n"));
            assert_eq!(lines.starts_with("STAT"), may, "{rules}: {lines}");
            let mut stream = TcpStream::connect(&admin).expect("it listens");
            let request =
                format!("GET /{topic} HTTP/1.0\r\nAuthorization: Bearer watcher:secret\r\n\r\n");
            stream.write_all(request.as_bytes()).expect("it reads");
            let reply = std::io::read_to_string(stream).expect("an answer");
            assert_eq!(&reply[9..12], if may { "200" } else { "403" }, "{rules}");
        }
    }
}

#[test]
fn pages_and_commands_need_a_user_with_their_right() {
    let admin = format!("127.0.0.1:{}", free_port());
    let [scene, _other] = Scene::cluster(&["--admin", &admin]);
    assert_eq!(scene.redis("root", "ACL SETUSER metrics on >se:cret +stats"), "+OK");
    let ask = |line: &str, login: &str| {
        let mut stream = TcpStream::connect(&admin).expect("it listens");
        let request = format!("{line} HTTP/1.0\r\nAuthorization: {login}\r\n\r\n");
        stream.write_all(request.as_bytes()).expect("it reads");
        std::io::read_to_string(stream).expect("an answer")
    };
    for (login, status) in [
        ("", "401"),
        ("Basic ?", "401"),
        ("Bearer root:wrong", "401"),
        ("Bearer secret", "401"),
        ("Bearer shop:secret", "403"),
        ("bearer metrics:se:cret", "200"),
        ("Basic cm9vdDpzZWNyZXQ=", "200"),
    ] {
        for page in ["GET /metrics", "HEAD /stats", "GET /stats/hotkeys"] {
            let reply = ask(page, login);
            assert_eq!(&reply[9..12], status, "{page} as {login}");
            assert_eq!(reply.contains("WWW-Authenticate: Basic"), status == "401");
        }
        let health = ask("GET /health", login);
        assert_eq!((&health[9..12], health.contains("members")), ("200", status == "200"));
    }
    let patch = |login: &str| {
        let body = r#"{"default-ttl":999}"#;
        let fields = format!("{login}\r\nContent-Length: {}\r\n\r\n{body}", body.len());
        ask("PATCH /config", &fields)[9..12].to_owned()
    };
    assert_eq!(["", "Bearer metrics:se:cret"].map(patch), ["401", "403"]);
    assert!(scene.text("root", "stats settings\r\n").contains("default_ttl 0"));
    assert_eq!(patch("Bearer root:secret"), "200");
    let is_counted = |page: &str| {
        ["auth_errors", "access_denials"]
            .iter()
            .all(|name| !page.contains(&format!("ringlane_{name}_total 0")))
    };
    let counted = (0..300).any(|_| {
        std::thread::sleep(std::time::Duration::from_millis(100));
        is_counted(&ask("GET /metrics", "Bearer root:secret"))
    });
    assert!(counted, "refusals are counted");
    let cluster = |words: &[&str], login: &str| {
        let flags = ["--admin", &admin, "--login-file", &scene.1.write("login", login)];
        let mut command = ringlane();
        let output = command.arg("cluster").args(words).args(flags).output().expect("it is built");
        String::from_utf8(output.stderr).expect("text")
    };
    assert_eq!(cluster(&["status"], "metrics:se:cret\n"), "");
    assert!(cluster(&["status"], "metrics:wrong").contains("--login-file"));
    let stats = scene.text("root", "stats cluster\r\n");
    let id = stats.lines().find_map(|line| line.strip_prefix("STAT node_id ")).expect("its id");
    let reweight = ["reweight", id, "2", "--yes"];
    assert!(cluster(&reweight, "metrics:se:cret").contains("+shutdown"));
    assert_eq!(cluster(&reweight, "root:secret"), "");
    assert_eq!(scene.redis("root", "ACL DELUSER metrics"), ":1");
    assert!(ask("GET /metrics", "Bearer metrics:se:cret").contains(" 401 "));
}
