//! Tests the web console's login and key browser with the requests that the page sends.
//!
//! `tests/clients/console.js` tests them in a browser.

use serde_json::{Value, json};

use super::*;

const DATA_PAGES: [&str; 12] = [
    "/latency",
    "/slowlog",
    "/whoami",
    "/stats?topics=general",
    "/config",
    "/hotkeys",
    "/clients",
    "/cluster/status",
    "/cluster/distribution",
    "/cluster/ring?key=a",
    "/key?key=own",
    "/keys",
];

/// A node and its admin port, with the user `tenant` besides.
struct Console(Scene, String);

impl Console {
    fn start() -> Self {
        let admin = format!("127.0.0.1:{}", free_port());
        Self::of(Scene::start(&["--admin", &admin]), admin)
    }

    fn of(scene: Scene, admin: String) -> Self {
        let tenant = "ACL SETUSER tenant on >secret ~own* %R~read* db=0,1 +@all -@admin +stats";
        assert_eq!(scene.redis("root", tenant), "+OK");
        Self(scene, admin)
    }

    fn send(&self, line: &str, fields: &str) -> TcpStream {
        let mut stream = TcpStream::connect(&self.1).expect("it listens");
        stream.set_read_timeout(Some(Duration::from_secs(30))).expect("above zero");
        stream.write_all(format!("{line} HTTP/1.0\r\n{fields}\r\n").as_bytes()).expect("it reads");
        stream
    }

    fn raw(&self, line: &str, fields: &str) -> String {
        std::io::read_to_string(self.send(line, fields)).expect("an answer")
    }

    /// The status and the body for `USER:PASSWORD`.
    fn ask(&self, login: &str, line: &str) -> (u16, String) {
        let reply = self.raw(line, &fields(login));
        let (_, body) = reply.split_once("\r\n\r\n").expect("a head");
        (reply[9..12].parse().expect("a status"), body.trim_end().into())
    }

    fn json(&self, user: &str, line: &str) -> Value {
        let (status, body) = self.ask(&format!("{user}:secret"), line);
        assert_eq!(status, 200, "{line}: {body}");
        serde_json::from_str(&body).expect("JSON")
    }

    fn stat(&self, name: &str) -> u64 {
        self.json("root", "GET /stats?topics=general")["general"][name].as_u64().expect("a number")
    }

    fn audit_log(&self) -> String {
        String::from_utf8(self.0.talk(&commands("AUTH root secret, ACL LOG"))).expect("text")
    }

    /// Nanoseconds for which the thread that hashes passwords has run.
    fn hashing_nanos(&self) -> u64 {
        let threads = std::fs::read_dir(format!("/proc/{}/task", self.0.0.pid()));
        let nanos = threads.expect("it is alive").flatten().find_map(|thread| {
            let read = |file| std::fs::read_to_string(thread.path().join(file)).ok();
            let schedule = (read("comm")? == "passwords\n").then(|| read("schedstat"))??;
            schedule.split(' ').next()?.parse().ok()
        });
        nanos.expect("there is such a thread")
    }
}

fn fields(login: &str) -> String {
    format!("Ringlane-Console: 1\r\nAuthorization: Bearer {login}\r\n")
}

#[test]
fn a_flush_needs_the_rights_of_its_command_and_reaches_other_nodes() {
    let admin = format!("127.0.0.1:{}", free_port());
    let [scene, other] = Scene::cluster(&["--admin", &admin]);
    let console = Console::of(scene, admin);
    assert_eq!(console.0.redis("root", "ACL SETUSER sweeper on >secret ~* +flushall"), "+OK");
    let keys = "a b c d e f g h";
    keys.split(' ').for_each(|key| assert_eq!(other.redis("root", &format!("SET {key} 1")), "+OK"));
    let left = || other.redis("root", &format!("EXISTS {keys}"));
    for (login, line, status) in [
        ("root:wrong", "POST /flush", 401),
        ("tenant:secret", "POST /flush", 403),
        ("tenant:secret", "POST /flush?db=0", 403),
        ("sweeper:secret", "POST /flush?db=0", 403),
    ] {
        assert_eq!(console.ask(login, line).0, status, "{login} {line}");
    }
    let from_page = fields("root:secret") + "Origin: null\r\n";
    assert!(console.raw("POST /flush", &from_page).starts_with("HTTP/1.1 403"));
    assert_eq!(left(), ":8");
    assert_eq!(console.json("sweeper", "POST /flush")["flushed"], true);
    assert!(soon(|| left() == ":0"));
}

#[test]
fn the_page_is_for_anybody_and_all_data_for_users_with_the_right_to_stats() {
    let console = Console::start();
    for page in ["/", "/console/main.js", "/ready", "/live"] {
        assert!(console.raw(&format!("GET {page}"), "").starts_with("HTTP/1.1 200"), "{page}");
    }
    for line in DATA_PAGES.map(|page| format!("GET {page}")) {
        // Not Basic, for which the browser would open its own dialog.
        let reply = console.raw(&line, "Ringlane-Console: 1\r\n");
        assert!(reply.contains(" 401 ") && reply.contains("Authenticate: Bearer"), "{reply}");
        assert_eq!(console.ask("root:wrong", &line), (401, "wrong user or password".into()));
        let lacks = "user shop lacks a right: this needs the rule +stats";
        assert_eq!(console.ask("shop:secret", &line), (403, lacks.into()));
        assert!(matches!(console.ask("root:secret", &line).0, 200 | 409), "{line}");
    }
    let (status, why) = console.ask("tenant:secret", "GET /clients");
    assert!(status == 403 && why.ends_with("+client|list"), "{status} {why}");
    assert_eq!(console.json("tenant", "GET /whoami")["user"], "tenant");
    assert_eq!(console.0.redis("root", "ACL DELUSER tenant"), ":1");
    for page in DATA_PAGES {
        assert_eq!(console.ask("tenant:secret", &format!("GET {page}")).0, 401, "{page}");
    }
}

#[test]
fn wrong_passwords_are_counted_audited_and_limited() {
    let console = Console::start();
    assert_eq!(console.ask("reader:guess", "GET /whoami").0, 401);
    assert!(soon(|| console.stat("auth_errors") == 1));
    assert!(console.audit_log().contains("reader"));
    // Too long to be hashed, so that a slow machine gets through them within the minute, too.
    let long = "x".repeat(ringlane_types::users::PASSWORD_BYTES_MAX);
    for guess in 0..16 {
        assert_eq!(console.ask(&format!("root:{long}{guess}"), "GET /whoami").0, 401);
    }
    let (status, why) = console.ask("root:secret", "GET /whoami");
    assert!(status == 401 && why.starts_with("too many different"), "{status} {why}");
}

#[test]
fn a_hundred_requests_cost_less_hashing_than_the_first_one() {
    let console = Console::start();
    let before = console.hashing_nanos();
    assert_eq!(console.ask("shop:secret", "GET /whoami").0, 403);
    let one_hash = console.hashing_nanos() - before;
    let before = console.hashing_nanos();
    for _ in 0..50 {
        console.json("root", "GET /stats?topics=general,cores");
        console.json("root", "GET /key?key=own");
    }
    let polling = console.hashing_nanos() - before;
    assert!(polling < one_hash, "{polling} ns against {one_hash} ns");
}

#[test]
fn a_key_is_shown_with_its_type_size_ttl_and_first_bytes() {
    let console = Console::start();
    let long = "v".repeat(100_000);
    let stores =
        format!("SET a&\u{e9} abc EX 1000, SET long {long}, RPUSH list a b, SELECT 1, SET one 1");
    assert_eq!(console.0.redis("root", &stores), "+OK +OK :2 +OK +OK");
    let page = console.json("root", "GET /key?key=a%26%C3%A9");
    assert_eq!((&page["key"], &page["type"]), (&json!("a&%C3%A9"), &json!("string")));
    assert_eq!((&page["bytes"], &page["value_base64"]), (&json!(3), &json!("YWJj")));
    assert!((900_000..=1_000_000).contains(&page["ttl_ms"].as_u64().expect("a TTL")), "{page}");
    let page = console.json("root", "GET /key?key=long");
    assert_eq!((&page["bytes"], &page["ttl_ms"]), (&json!(100_000), &Value::Null));
    assert_eq!(page["value_base64"].as_str().map(str::len), Some(16_384_usize.div_ceil(3) * 4));
    assert_eq!(console.json("root", "GET /key?key=list")["elements"], 2);
    assert_eq!(console.json("root", "GET /key?key=one")["type"], "none");
    assert_eq!(console.json("root", "GET /key?key=one&db=1")["type"], "string");
    let (mut cursor, mut keys) = ("0".to_owned(), Vec::new());
    while keys.is_empty() || cursor != "0" {
        let page = console.json("root", &format!("GET /keys?match=l*&cursor={cursor}"));
        keys.extend(page["keys"].as_array().expect("a list").iter().map(Value::to_string));
        cursor = page["cursor"].as_str().expect("text").into();
        assert!(cursor != "0" || !keys.is_empty(), "nothing was found");
    }
    keys.sort();
    assert_eq!(keys, ["\"list\"", "\"long\""]);
    for wrong in ["/key", "/key?key=", "/key?key=a&db=16", "/keys?cursor=x"] {
        assert_eq!(console.ask("root:secret", &format!("GET {wrong}")).0, 400, "{wrong}");
    }
    assert!(soon(|| console.stat("curr_connections") == 0), "no connection is left behind");
}

#[test]
fn a_document_is_shown_as_text_and_a_filter_by_its_properties() {
    let console = Console::start();
    assert_eq!(console.0.redis("root", "JSON.SET document $ [1], BF.ADD filter a"), "+OK :1");
    let page = console.json("root", "GET /key?key=document");
    assert_eq!((&page["bytes"], &page["value_base64"]), (&json!(3), &json!("WzFd")));
    let page = console.json("root", "GET /key?key=filter");
    assert_eq!((&page["elements"], &page["rows"][0]), (&json!(1), &json!(["Capacity", "100"])));
}

#[test]
fn the_key_browser_has_the_rights_of_its_user_at_any_node() {
    let admin = format!("127.0.0.1:{}", free_port());
    let [scene, _other] = Scene::cluster(&["--admin", &admin]);
    let console = Console::of(scene, admin);
    let status = |line: String| console.ask("tenant:secret", &line).0;
    // Enough keys for some to be at the other node.
    for number in 0..12 {
        for (name, read, deletion) in [("own", 200, 200), ("read", 200, 403), ("foreign", 403, 403)]
        {
            let key = format!("{name}{number}");
            assert_eq!(console.0.redis("root", &format!("SET {key} abc")), "+OK");
            let (found, body) = console.ask("tenant:secret", &format!("GET /key?key={key}"));
            assert_eq!((found, body.contains("YWJj")), (read, read == 200), "{key}: {body}");
            // A database that is refused must not leave the deletion to the first one.
            assert_eq!(status(format!("DELETE /key?key={key}&db=2")), 403);
            assert_eq!(console.0.redis("root", &format!("EXISTS {key}")), ":1");
            assert_eq!(status(format!("DELETE /key?key={key}")), deletion, "{key}");
            let left = if deletion == 200 { ":0" } else { ":1" };
            assert_eq!(console.0.redis("root", &format!("EXISTS {key}")), left, "{key}");
        }
    }
    assert_eq!(status("GET /keys".into()), 403);
    let log = console.audit_log().to_lowercase();
    assert!(log.contains("tenant") && log.contains("\r\nread11\r\n"), "{log}");
    assert_eq!(console.0.redis("root", "ACL SETUSER tenant -del, SET own abc"), "+OK +OK");
    assert_eq!(
        (status("GET /key?key=own".into()), status("DELETE /key?key=own".into())),
        (200, 403)
    );
}

#[test]
fn the_key_browser_counts_against_the_quota_of_its_user() {
    let console = Console::start();
    assert_eq!(console.0.redis("root", "ACL SETUSER tenant connections=1 rate=50"), "+OK");
    let mut only = console.0.send(&commands("AUTH tenant secret"));
    only.read_exact(&mut [0; 5]).expect("it is logged in");
    let (status, why) = console.ask("tenant:secret", "GET /key?key=own");
    assert!(status == 503 && why.contains("too many connections"), "{status} {why}");
    drop(only);
    assert!(soon(|| console.ask("tenant:secret", "GET /key?key=own").0 == 200));
}

/// A browser adds a password that it remembers to whatever a page has it send, but no field of the page's choice.
#[test]
fn another_site_cannot_borrow_a_login() {
    let console = Console::start();
    assert_eq!(console.0.redis("root", "SET own abc"), "+OK");
    let borrowed = "Authorization: Basic cm9vdDpzZWNyZXQ=\r\nOrigin: http://evil.example\r\n";
    for (line, status) in [
        ("GET /key?key=own", "403"),
        ("GET /keys", "403"),
        ("DELETE /key?key=own", "403"),
        ("POST /key?key=own", "405"),
        ("OPTIONS /key?key=own", "405"),
    ] {
        let reply = console.raw(line, borrowed);
        assert_eq!(&reply[9..12], status, "{line}");
        assert!(!reply.contains("Access-Control"), "{reply}");
    }
    assert_eq!(console.0.redis("root", "EXISTS own"), ":1");
}

#[test]
fn requests_that_wait_for_a_core_do_not_keep_out_a_health_check() {
    let console = Console::start();
    let (mut pauser, mut replies) =
        (console.0.send(&commands("AUTH root secret, CLIENT PAUSE 10000")), [0; 10]);
    pauser.read_exact(&mut replies).expect("two answers");
    assert_eq!(&replies, b"+OK\r\n+OK\r\n");
    let send = |_| console.send("GET /key?key=own", &fields("root:secret"));
    let mut waiting: Vec<_> = (0..30).map(send).collect();
    assert!(soon(|| console.stat("curr_connections") > 30));
    waiting.extend((0..10).map(send));
    assert!(console.raw("GET /health", "").starts_with("HTTP/1.1 200"));
    let newest = waiting.last().expect("forty of them");
    newest.set_nonblocking(true).expect("a socket");
    let awaiting_reply = newest.peek(&mut [0]).map_err(|error| error.kind());
    assert_eq!(
        awaiting_reply,
        Err(std::io::ErrorKind::WouldBlock),
        "the check has not waited for them"
    );
}
