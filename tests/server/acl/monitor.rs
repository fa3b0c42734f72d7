//! Tests which events `watch` and MONITOR report to which users, wherever the keys are stored.

use std::io::{BufRead, BufReader, Lines, Write};
use std::net::TcpStream;

use super::{DENIED, Scene, commands, set};

/// A connection that is sent what others do.
struct Watcher(Lines<BufReader<TcpStream>>, TcpStream);

impl Watcher {
    fn new(scene: &Scene, request: &[u8], replies: [&str; 2]) -> Self {
        let stream = scene.send(request);
        let mut watcher = Self(BufReader::new(stream.try_clone().expect("open")).lines(), stream);
        assert_eq!([watcher.line(), watcher.line()], replies);
        watcher
    }

    fn text(scene: &Scene, arguments: &str) -> Self {
        let request = format!("{}watch {arguments}\r\n", set("auth", "root secret"));
        Self::new(scene, request.as_bytes(), ["STORED", "OK"])
    }

    fn redis(scene: &Scene, user: &str, command: &str) -> Self {
        Self::new(scene, &commands(&format!("AUTH {user} secret, {command}")), ["+OK"; 2])
    }

    fn line(&mut self) -> String {
        self.0.next().expect("it is open").expect("a line")
    }

    /// The events before the one with the key `end`, sorted, without what differs from run to run.
    fn events(&mut self) -> Vec<String> {
        let is_stable =
            |word: &&str| !["ts=", "gid=", "cfd=", "clsid="].iter().any(|it| word.starts_with(it));
        let stable = |line: String| line.split(' ').filter(is_stable).collect::<Vec<_>>().join(" ");
        let lines = std::iter::repeat_with(|| self.line()).take_while(|it| !it.contains("end "));
        let mut events: Vec<String> = lines.map(stable).collect();
        events.sort();
        events
    }

    /// The words of the commands before the one with the key `end`.
    fn commands(&mut self) -> Vec<String> {
        let lines = std::iter::repeat_with(|| self.line()).take_while(|it| !it.contains("end\""));
        lines.map(|line| line.split_once("] ").expect("a client").1.replace('"', "")).collect()
    }
}

#[test]
fn each_request_is_shown_once_with_its_outcome_wherever_its_key_is() {
    Scene::alone_and_through_each_node(|scene| {
        scene.text("root", "flush_all\r\n");
        let mut watcher = Watcher::text(scene, "fetchers mutations deletions");
        let (mut requests, mut expected) = (String::new(), Vec::new());
        for number in 0..40 {
            // Long values are received separately, and their reads are repeated when there is space
            // for the reply.
            let (key, size) = (format!("k{number}"), if number % 4 == 0 { 200_000 } else { 3 });
            requests += &set(&key, &"v".repeat(size));
            requests += &format!("get {key}\r\nadd {key} 0 0 1\r\nv\r\n");
            requests += &format!("delete {key}\r\ndelete {key}\r\nmg {key} v\r\n");
            expected.extend([
                format!(
                    "type=item_store key={key} status=stored cmd=set ttl=0 size={size} user=root"
                ),
                format!("type=item_get key={key} status=found size={size} user=root"),
                format!(
                    "type=item_store key={key} status=not_stored cmd=add ttl=0 size=1 user=root"
                ),
                format!("type=deleted key={key} cmd=delete size=0 user=root"),
                format!("type=item_get key={key} status=not_found size=0 user=root"),
            ]);
        }
        scene.text("root", &requests);
        scene.redis("shop", "SELECT 1, MULTI, INCRBY own% 2, EXEC");
        expected.push(
            "type=item_store key=own%25 status=done cmd=incrby ttl=0 size=0 db=1 user=shop".into(),
        );
        scene.text("root", "get end\r\n");
        expected.sort();
        assert_eq!(watcher.events(), expected);
    });
}

#[test]
fn filters_leave_the_keys_and_the_user_that_they_name() {
    let scene = Scene::start(&[]);
    let mut events = Watcher::text(&scene, "match=own* user=shop");
    let mut by_key = Watcher::redis(&scene, "root", "MONITOR MATCH own*");
    let mut by_user = Watcher::redis(&scene, "root", "MONITOR user shop");
    scene.text("root", "get own1 read1\r\n");
    scene.redis("shop", "MGET read2 own2, SET own3 v, GET read3, PING");
    scene.redis("shop", "GET own-end");
    assert_eq!(events.events(), ["type=item_get key=own2 status=not_found size=0 user=shop"]);
    assert_eq!(by_key.commands(), ["get own1", "MGET read2 own2", "SET own3 v"]);
    assert_eq!(by_user.commands(), ["MGET read2 own2", "SET own3 v", "GET read3", "PING"]);
}

#[test]
fn no_password_is_shown() {
    let scene = Scene::start(&[]);
    let mut monitor = Watcher::redis(&scene, "root", "MONITOR");
    let said = "AUHT root secret, HELLO 2 AUTH root secret, ACL SETUSER new >secret, CLIENT REPLY OFF, \
                AUHT root secret, HELLO secret";
    scene.redis("root", said);
    scene.text("root", &(set("auth", "root secret") + "get end\r\n"));
    let shown = [
        "AUTH (redacted) (redacted)",
        "HELLO 2 (redacted) (redacted) (redacted)",
        "CLIENT REPLY OFF",
        "HELLO (redacted)",
        "set auth",
    ];
    assert_eq!(monitor.commands(), shown);
}

#[test]
fn a_login_by_sasl_is_not_shown_and_ends_nothing() {
    let scene = Scene::start(&[]);
    let mut monitor = Watcher::redis(&scene, "root", "MONITOR");
    let header = [0x80, 0x21, 0, 5, 0, 0, 0, 0, 0, 0, 0, 17];
    let reply = scene.talk(&[&header[..], &[0; 12], b"PLAIN\0root\0secret"].concat());
    assert!(reply.ends_with(b"Authenticated"), "{reply:?}");
    scene.text("root", "get end\r\n");
    assert!(monitor.commands().is_empty());
}

#[test]
fn watching_needs_the_right_to_all_that_is_shown() {
    let scene = Scene::start(&[]);
    for (user, rules) in [("few", "~own*"), ("first", "~* db=0"), ("deaf", "~*")] {
        assert_eq!(
            scene.redis("root", &format!("ACL SETUSER {user} on >secret +@all {rules}")),
            "+OK"
        );
    }
    for user in ["reader", "shop", "few", "first"] {
        assert_eq!(scene.redis(user, "MONITOR"), "-NOPERM", "{user}");
        assert_eq!(scene.text(user, "watch\r\n"), DENIED, "{user}");
    }
    let mut deaf = Watcher::redis(&scene, "deaf", "MONITOR USER shop");
    scene.redis("shop", "PUBLISH own news, PING, GET own-end");
    assert_eq!(deaf.commands(), ["PING"]);
    deaf.1.write_all(&commands("AUTH reader secret")).expect("open");
    assert_eq!(deaf.line(), "+OK");
    assert!(scene.text("root", "stats\r\n").contains("log_watchers 0\r"), "it is another user now");
}
