//! Tests that the HTTP item API enforces the same ACL users, with credentials on each request.

use super::*;

/// Pipelines requests, each given as a login and a request line, and returns the statuses of the
/// responses.
fn statuses(port: u16, requests: &[(&str, &str)]) -> Vec<u16> {
    let mut stream = TcpStream::connect(("127.0.0.1", port)).expect("it listens");
    for (login, line) in requests {
        let field = if login.is_empty() { "X" } else { "Authorization" };
        let request = format!("{line} HTTP/1.1\r\n{field}: Bearer {login}\r\n\r\n");
        stream.write_all(request.as_bytes()).expect("it reads");
    }
    stream.shutdown(Shutdown::Write).expect("it is connected");
    let replies = std::io::read_to_string(stream).expect("answers and their end");
    replies.split("HTTP/1.1 ").skip(1).map(|reply| reply[..3].parse().expect("a status")).collect()
}

#[test]
fn every_request_needs_its_user_its_category_and_its_key() {
    use ringlane_protocol::MemcachedCommand::{Delete, Get, Incr, Set};
    let (alone, member) = (free_port(), free_port());
    let _alone = Scene::start(&["--http-port", &alone.to_string()]);
    let _both = Scene::cluster(&["--http-port", &member.to_string()]);
    for port in [alone, member] {
        for (command, method, end) in [
            (Get, "GET", ""),
            (Get, "HEAD", ""),
            (Incr, "POST", "/incr"),
            (Set, "PUT", ""),
            (Delete, "DELETE", ""),
        ] {
            for (user, key, is_refused) in cases(command.spec()) {
                let (login, line) =
                    (format!("{user}:secret"), format!("{method} /cache/{key}{end}"));
                let reported = statuses(port, &[(&login, &line)]);
                assert_eq!(reported == [403], is_refused, "{user}, {line}: {reported:?}");
                assert!(reported.len() == 1 && reported != [401], "{user}, {line}: {reported:?}");
            }
        }
        // As a proxy would send them.
        let logins =
            ["", "root:secret", "shop:secret", "root:wrong", "root:secret", "", "idle:secret"];
        let reported = statuses(port, &logins.map(|login| (login, "PUT /cache/other")));
        assert_eq!(reported, [401, 204, 403, 401, 204, 401, 403]);
    }
}

#[test]
fn pages_need_the_rights_of_the_admin_port() {
    let port = free_port();
    let scene = Scene::start(&["--http-port", &port.to_string()]);
    assert_eq!(scene.redis("root", "ACL SETUSER metrics on >se:cret +stats"), "+OK");
    // One connection, on which no request may inherit the user of the one before.
    let logins = ["", "root:secret", "", "root:wrong", "shop:secret", "metrics:se:cret", "x"];
    let expected = [401, 200, 401, 401, 403, 200, 401];
    for line in ["GET /stats", "HEAD /metrics", "GET /cluster/status"] {
        assert_eq!(statuses(port, &logins.map(|login| (login, line))), expected, "{line}");
    }
    let distribution = logins.map(|login| (login, "GET /cluster/distribution"));
    assert_eq!(statuses(port, &distribution), expected.map(|it| if it == 200 { 409 } else { it }));
    let requests = ["GET /health", "GET /cache/a", "GET /openapi.json"].map(|line| ("", line));
    assert_eq!(statuses(port, &requests), [200, 401, 401]);
    assert_eq!(statuses(port, &[("metrics:se:cret", "GET /cache/a")]), [403]);
}

#[test]
fn only_a_user_with_stats_sees_the_details_of_health() {
    use ringlane_harness::{Client, http};
    let port = free_port();
    let [scene, _other] = Scene::cluster(&["--http-port", &port.to_string()]);
    assert_eq!(scene.redis("root", "ACL SETUSER metrics on >se:cret +stats"), "+OK");
    let mut client = Client::new(TcpStream::connect(("127.0.0.1", port)).expect("it listens"));
    for login in ["", "root:secret", "", "root:wrong", "shop:secret", "metrics:se:cret"] {
        let field = if login.is_empty() { "X" } else { "Authorization" };
        let page = http::ask(&mut client, "GET /health", &format!("{field}: Bearer {login}"), b"");
        let (page, may) = (page.json(), ["root:secret", "metrics:se:cret"].contains(&login));
        assert!(page["status"].is_string() && page["members"].is_null() != may, "{login}: {page}");
    }
}

#[test]
fn each_operation_of_a_batch_needs_its_own_right() {
    use ringlane_protocol::MemcachedCommand::{Delete, Get, Set};
    use serde_json::{Value, json};
    let port = free_port();
    let _scene = Scene::start(&["--http-port", &port.to_string()]);
    let ask = |user: &str, operations: &[&Value]| {
        let mut stream = TcpStream::connect(("127.0.0.1", port)).expect("it listens");
        let body = json!({ "operations": operations }).to_string();
        let request = format!(
            "POST /cache/batch HTTP/1.1\r\nAuthorization: Bearer {user}:secret\r\nConnection: close\r\n\
             Content-Type: application/json\r\nTransfer-Encoding: chunked\r\n\r\n{:x}\r\n{body}\r\n0\r\n\r\n",
            body.len()
        );
        stream.write_all(request.as_bytes()).expect("it reads");
        let reply = std::io::read_to_string(stream).expect("an answer and its end");
        serde_json::from_str::<Value>(reply.split_once("\r\n\r\n").expect("a head").1)
            .expect("JSON")
    };
    for command in [Get, Set, Delete] {
        for (user, key, is_refused) in cases(command.spec()) {
            let mut operation = json!({ "op": command.spec().name, "key": key });
            if command == Set {
                operation["value"] = "1".into();
            }
            let page = ask(user, &[&operation; 2]);
            let reported =
                [0, 1].map(|at| page["results"][at]["status"].as_u64().expect("a status"));
            assert_eq!(reported.map(|status| status == 403), [is_refused; 2], "{user}: {page}");
        }
    }
    let set = |key| json!({ "op": "set", "key": key, "value": "1" });
    let page = ask("shop", &[&set("other"), &set("own"), &set("other")]);
    assert_eq!([0, 1, 2].map(|at| &page["results"][at]["status"]), [403, 200, 403]);
    assert_eq!(ask("nobody", &[&set("a")])["status"], 401);
}

#[test]
fn an_open_connection_keeps_no_password_alive_and_hears_of_quotas() {
    let port = free_port();
    let scene = Scene::start(&["--http-port", &port.to_string()]);
    assert_eq!(scene.redis("root", "ACL SETUSER new on >old ~* +@all connections=1"), "+OK");
    let open = TcpStream::connect(("127.0.0.1", port)).expect("it listens");
    let status = || {
        let request = b"HEAD /cache/a HTTP/1.1\r\nAuthorization: Bearer new:old\r\n\r\n";
        (&open).write_all(request).expect("it reads");
        let lines = BufReader::new(&open).lines().map(|line| line.expect("an answer"));
        lines.take_while(|line| !line.is_empty()).collect::<String>()[9..12].to_owned()
    };
    assert_eq!(status(), "404");
    assert_eq!(statuses(port, &[("new:old", "GET /cache/a")]), [429]);
    assert_eq!(scene.redis("root", "ACL SETUSER other on"), "+OK");
    assert_eq!(status(), "404", "its own place does not count against it");
    assert_eq!(scene.redis("root", "ACL SETUSER new resetpass >secret"), "+OK");
    assert!(soon(|| status() == "401"));
}
