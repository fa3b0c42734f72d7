//! Tests that RESET leaves a connection as a new one would be, when users change at run time.

use ringlane_harness::{Client, Server};

use super::commands;

/// Sends comma-separated commands in one write, and returns the first word of each reply.
fn replies(client: &mut Client, lines: &str) -> String {
    client.send(&commands(lines));
    let mut first_word = |_| {
        let line = client.line();
        let is_text = line.starts_with('$') && line != "$-1";
        if is_text { client.line() } else { line.split(' ').next().unwrap_or_default().into() }
    };
    lines.split(", ").map(&mut first_word).collect::<Vec<String>>().join(" ")
}

#[test]
fn reset_logs_out_after_a_password_was_set() {
    let server = Server::listening(&["--cores", "2"]);
    let [mut admin, mut idle, mut subscriber] = [(); 3].map(|()| server.connect());
    assert_eq!(replies(&mut idle, "PING"), "+PONG");
    assert_eq!(replies(&mut subscriber, "CLIENT TRACKING ON"), "+OK");
    let lines = "CONFIG SET requirepass word, AUTH word, RESET, GET key, AUTH word, GET key";
    assert_eq!(replies(&mut admin, lines), "+OK +OK +RESET -NOAUTH +OK $-1");
    for client in [&mut idle, &mut subscriber] {
        let lines = "GET key, RESET, GET key, AUTH wrong, AUTH word, GET key";
        assert_eq!(replies(client, lines), "$-1 +RESET -NOAUTH -WRONGPASS +OK $-1");
    }
}

#[test]
fn reset_needs_no_login_after_the_password_was_removed() {
    let server = Server::listening(&[]);
    assert_eq!(replies(&mut server.connect(), "CONFIG SET requirepass word"), "+OK");
    let lines = "GET key, AUTH word, ACL SETUSER default nopass, RESET, GET key";
    assert_eq!(replies(&mut server.connect(), lines), "-NOAUTH +OK +OK +RESET $-1");
}

#[test]
fn reset_on_an_open_node_gives_up_the_user_with_its_rights_and_quota() {
    let server = Server::listening(&[]);
    let [mut first, mut second] = [(); 2].map(|()| server.connect());
    let lines = "ACL SETUSER shop on >word ~own +@all connections=1, AUTH shop word, GET other";
    assert_eq!(replies(&mut first, lines), "+OK +OK -NOPERM");
    assert_eq!(replies(&mut second, "AUTH shop word"), "-ERR");
    assert_eq!(replies(&mut first, "RESET, ACL WHOAMI, GET other"), "+RESET default $-1");
    assert_eq!(replies(&mut second, "AUTH shop word, RESET"), "+OK +RESET");
    assert_eq!(replies(&mut first, "AUTH shop word, GET other"), "+OK -NOPERM");
    // Removing a user closes its connections, but not those that it had once.
    assert_eq!(replies(&mut second, "ACL DELUSER shop"), ":1");
    assert_eq!(replies(&mut second, "PING"), "+PONG");
}
