//! Items over HTTP have the same users, and each request names its own.

use super::*;

/// The statuses of the answers to pipelined requests, each a login and a line.
fn statuses(port: u16, requests: &[(&str, &str)]) -> Vec<u16> {
    let mut stream = TcpStream::connect(("127.0.0.1", port)).expect("it listens");
    for (login, line) in requests {
        let field = if login.is_empty() { "X" } else { "Authorization" };
        let request = format!("{line} HTTP/1.1\r\n{field}: Bearer {login}\r\n\r\n");
        stream.write_all(request.as_bytes()).expect("it reads");
    }
    stream.shutdown(Shutdown::Write).expect("it is connected");
    let answers = std::io::read_to_string(stream).expect("answers and their end");
    answers
        .split("HTTP/1.1 ")
        .skip(1)
        .map(|answer| answer[..3].parse().expect("a status"))
        .collect()
}

#[test]
fn every_request_needs_its_user_its_category_and_its_key() {
    use ringlane_protocol::MemcachedCommand::{Delete, Get, Incr, Set};
    let (alone, member) = (free_port(), free_port());
    let Some(_alone) = Scene::start(&["--http-port", &alone.to_string()]) else { return };
    let Some(_both) = Scene::cluster(&["--http-port", &member.to_string()]) else { return };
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
                let told = statuses(port, &[(&login, &line)]);
                assert_eq!(told == [403], is_refused, "{user}, {line}: {told:?}");
                assert!(told.len() == 1 && told != [401], "{user}, {line}: {told:?}");
            }
        }
        // As a proxy would send them.
        let logins =
            ["", "root:secret", "shop:secret", "root:wrong", "root:secret", "", "idle:secret"];
        let told = statuses(port, &logins.map(|login| (login, "PUT /cache/other")));
        assert_eq!(told, [401, 204, 403, 401, 204, 401, 403]);
    }
}

#[test]
fn an_open_connection_keeps_no_password_alive_and_hears_of_quotas() {
    let port = free_port();
    let Some(scene) = Scene::start(&["--http-port", &port.to_string()]) else { return };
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
