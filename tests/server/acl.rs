//! Tests ACL permissions on the real server: in every protocol, at any core and node, and when
//! permissions change.

mod admin;
mod binary;
mod console;
mod from_redis;
mod http;
mod monitor;
mod quotas;
mod reset;

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{Shutdown, TcpStream};
use std::time::Duration;

use ringlane::server::users_file::hash_password;
use ringlane_harness::authority::Authority;
use ringlane_harness::{Server, free_port, resp};
use ringlane_protocol::MEMCACHED_COMMANDS;
use ringlane_protocol::resp::RespCommand;
use ringlane_types::command::{Categories, CommandSpec, Keys, Keyword};

const USERS: [(&str, &str); 4] = [
    ("root", "~* &* +@all"),
    ("shop", "~own* %R~read* &own* db=0,1 +@all -@admin"),
    ("reader", "~* +@read"),
    ("idle", "~* &*"),
];
const DENIED: &str = "CLIENT_ERROR permission denied\r\n";

/// A server whose users all have the password `secret`.
struct Scene(Server, Authority);

impl Scene {
    fn start(flags: &[&str]) -> Self {
        let folder = Authority::new();
        let own = ["--cores", "2", "--auth-file", &write_users(&folder, &USERS)];
        Self(Server::listening(&[&own, flags].concat()), folder)
    }

    /// Two nodes, each of which has its own keys.
    fn cluster(flags: &[&str]) -> [Self; 2] {
        let [first, second] = [(); 2].map(|()| format!("127.0.0.1:{}", free_port()));
        let one = Self::start(&[&["--cluster-listen", &first], flags].concat());
        let other = Self::start(&["--cluster-listen", &second, "--join", &first]);
        assert!(
            soon(|| one.text("root", "stats cluster\r\n").matches(":settled 2\r").count() == 2)
        );
        [one, other]
    }

    /// So that each key is asked for where it is, and through another node.
    fn alone_and_through_each_node(check: fn(&Self)) {
        check(&Self::start(&[]));
        Self::cluster(&[]).iter().for_each(check);
    }

    fn send(&self, bytes: &[u8]) -> TcpStream {
        let mut stream = TcpStream::connect(self.0.address()).expect("the server listens");
        stream.set_read_timeout(Some(Duration::from_secs(30))).expect("above zero");
        stream.write_all(bytes).expect("the server reads");
        stream
    }

    /// Sends these bytes and returns all replies.
    fn talk(&self, bytes: &[u8]) -> Vec<u8> {
        let (mut stream, mut replies) = (self.send(bytes), Vec::new());
        stream.shutdown(Shutdown::Write).expect("it is connected");
        stream.read_to_end(&mut replies).expect("answers and their end");
        replies
    }

    fn text(&self, user: &str, requests: &str) -> String {
        let login = set("auth", &format!("{user} secret"));
        let replies = String::from_utf8(self.talk((login + requests).as_bytes())).expect("text");
        replies.strip_prefix("STORED\r\n").expect("it is logged in").into()
    }

    /// Sends comma-separated Redis commands as `user`, and returns the first word of each reply
    /// line.
    fn redis(&self, user: &str, lines: &str) -> String {
        let replies = self.talk(&commands(&format!("AUTH {user} secret, {lines}")));
        let replies = String::from_utf8_lossy(&replies);
        let replies = replies.strip_prefix("+OK\r\n").unwrap_or(&replies);
        replies.lines().filter_map(|line| line.split(' ').next()).collect::<Vec<_>>().join(" ")
    }
}

/// Whether something holds within half a minute.
fn soon(holds: impl Fn() -> bool) -> bool {
    (0..600).any(|_| {
        std::thread::sleep(Duration::from_millis(50));
        holds()
    })
}

pub(crate) fn write_users(folder: &Authority, users: &[(&str, &str)]) -> String {
    let hash = hash_password(b"secret").expect("random numbers");
    let entry =
        |(name, rules): &_| format!("[users.{name}]\npasswords = ['{hash}']\nrules = '{rules}'\n");
    folder.write("users.toml", &users.iter().map(entry).collect::<String>())
}

fn commands(lines: &str) -> Vec<u8> {
    lines.split(", ").flat_map(|line| resp::command(&line.split(' ').collect::<Vec<_>>())).collect()
}

fn set(key: &str, value: &str) -> String {
    format!("set {key} 0 0 {}\r\n{value}\r\n", value.len())
}

/// Users and keys, and whether a command on such a key is refused.
fn cases(spec: &CommandSpec) -> [(&'static str, &'static str, bool); 5] {
    let writes = spec.categories.contain(Categories::WRITE) && spec.name != "mg";
    [
        ("idle", "own", true),
        ("reader", "own", writes || !spec.categories.contain(Categories::READ)),
        ("shop", "own", false),
        ("shop", "read", writes),
        ("shop", "foreign", true),
    ]
}

#[test]
fn every_command_of_redis_needs_its_category_and_each_of_its_keys() {
    Scene::alone_and_through_each_node(check_redis);
}

fn check_redis(scene: &Scene) {
    for spec in RespCommand::ALL.iter().map(|command| command.spec()) {
        let CommandSpec { name, keys, .. } = spec.command;
        let mut words: Vec<&str> = name.split('|').collect();
        words.resize(spec.arity.unsigned_abs().into(), "own");
        if keys == Keys::NONE {
            let reported = scene.redis("idle", &words.join(" "));
            let is_above = name != "COMMAND"
                && RespCommand::named(name.as_bytes())
                    .is_some_and(|it| it.subcommands().count() > 0);
            let is_free = ["AUTH", "HELLO", "QUIT", "RESET"].contains(&name) || is_above;
            assert_eq!(reported != "-NOPERM", is_free, "{name}: {reported}");
            continue;
        }
        let last = if keys.last < 0 { words.len() as i8 + keys.last } else { keys.last };
        let fixed = (keys.first..=last).step_by(keys.step.max(1) as usize).filter(|at| *at > 0);
        let counted = (keys.counted > 0).then_some(keys.counted + 1);
        if let Some(place) = counted {
            words.resize(words.len().max(place as usize + 1), "own");
            words[keys.counted as usize] = "1";
        }
        let stream = (keys.keyword == Some(Keyword::Streams)).then(|| {
            // What may stand before the only stream is a group.
            let end = words.len();
            words[1] = "GROUP";
            (words[end - 3], words[end - 1]) = ("STREAMS", "0");
            end as i8 - 2
        });
        for place in fixed.chain(counted).chain(stream) {
            for (user, key, is_refused) in cases(&spec.command) {
                let mut words = words.clone();
                words[place as usize] = key;
                let is_source = name == "SORT" || name.ends_with("STORE") && place > 1;
                let is_refused = is_refused && !(is_source && key == "read");
                let reported = scene.redis(user, &words.join(" "));
                assert_eq!(reported == "-NOPERM", is_refused, "{user}, {words:?}: {reported}");
            }
        }
    }
}

#[test]
fn every_text_command_on_a_key_needs_its_category_and_its_key() {
    Scene::alone_and_through_each_node(check_text);
}

fn check_text(scene: &Scene) {
    for spec in MEMCACHED_COMMANDS.iter().filter(|spec| spec.keys != Keys::NONE) {
        for (user, key, is_refused) in cases(spec) {
            let word = |word| match word {
                "KEY" | "KEY..." => Some(key),
                "FLAG..." | "[noreply]" => None,
                _ => Some("1"),
            };
            let words: Vec<&str> = spec.arguments.split(' ').filter_map(word).collect();
            let value = if spec.arguments.contains("BYTES") { "1\r\n" } else { "" };
            let reported =
                scene.text(user, &format!("{} {}\r\n{value}", spec.name, words.join(" ")));
            assert_eq!(reported == DENIED, is_refused, "{user}, {} {key}: {reported}", spec.name);
        }
    }
    let others = "mg read T1\r\nmg read N1\r\nmg Zm9yZWlnbg== b\r\nflush_all\r\nstats\r\n";
    assert_eq!(scene.text("shop", others), DENIED.repeat(5));
}

#[test]
fn every_text_command_for_the_node_needs_its_category() {
    let scene = Scene::start(&[]);
    for spec in MEMCACHED_COMMANDS.iter().filter(|spec| spec.keys == Keys::NONE) {
        let arguments = match spec.name {
            "verbosity" => " 0",
            "cache_memlimit" => " 64",
            "slabs" => " automove 1",
            "lru" => " mode flat",
            "lru_crawler" => " metadump all",
            _ => "",
        };
        let line = format!("{}{arguments}\r\n", spec.name);
        let is_free = spec.categories.contain(Categories::CONNECTION);
        let reported = scene.text("idle", &line);
        assert_eq!(reported != DENIED, is_free, "{line}{reported}");
        assert_ne!(scene.text("root", &line), DENIED, "{line}");
    }
}

#[test]
fn a_refusal_has_its_place_among_answers_of_other_cores_and_nodes() {
    let (alone, [member, _other]) = (Scene::start(&[]), Scene::cluster(&[]));
    for scene in [alone, member] {
        let (mut requests, mut expected) = (String::new(), String::new());
        for number in 0..200 {
            let value = "v".repeat(if number % 20 == 0 { 100_000 } else { number });
            requests += &set(&format!("own{number}"), &value);
            requests += &set(&format!("read{number}"), &value);
            requests += &format!("mg own{number} s\r\nmg read{number} s\r\n");
            expected += &format!("STORED\r\n{DENIED}HD s{}\r\nEN\r\n", value.len());
        }
        assert_eq!(scene.text("shop", &requests), expected);
    }
}

#[test]
fn no_detour_leads_to_keys_channels_or_databases_of_others() {
    let scene = Scene::start(&[]);
    for (lines, expected) in [
        ("MSET own 1 other 1, EXISTS own", "-NOPERM :0"),
        ("MULTI, SET own 1, GET other, EXEC, EXISTS own", "+OK +QUEUED -NOPERM -EXECABORT :0"),
        ("MULTI, SELECT 1, SET own 1, EXEC", "+OK +QUEUED +QUEUED *2 +OK +OK"),
        ("SELECT 2, MULTI, SELECT 2", "-NOPERM +OK -NOPERM"),
        ("SELECT 1, MOVE own 2, COPY own own DB 2, MOVE own 0", "+OK -NOPERM -NOPERM :1"),
        ("MULTI, SET own2 1, MOVE own2 2, EXEC, EXISTS own2", "+OK +QUEUED +QUEUED -NOPERM :0"),
        (
            "MULTI, RENAME own other, FLUSHDB, DBSIZE, ACL USERS",
            "+OK -NOPERM -NOPERM -NOPERM -NOPERM",
        ),
        ("SCAN 0, RANDOMKEY, FLUSHDB, SWAPDB 0 1", "-NOPERM -NOPERM -NOPERM -NOPERM"),
        (
            "PUBLISH own a, PUBLISH a own, SUBSCRIBE own a, PSUBSCRIBE *",
            ":0 -NOPERM -NOPERM -NOPERM",
        ),
        ("CLIENT TRACKING ON BCAST, ACL SETUSER shop ~*", "-NOPERM -NOPERM"),
        ("PUBSUB NUMSUB own other", "-NOPERM"),
        (
            "ZUNION 2 own other, LMPOP 2 own other LEFT, SUNION own3 other",
            "-NOPERM -NOPERM -NOPERM",
        ),
        ("SUNIONSTORE own3 read, SUNIONSTORE read own3, SMOVE read own3 a", ":0 -NOPERM -NOPERM"),
        ("GEORADIUS own3 0 0 1 km STORE other, PFCOUNT own3 other", "-NOPERM -NOPERM"),
        ("SORT own3 BY own*, SORT own3 GET *, SORT own3 STORE other", "-NOPERM -NOPERM -NOPERM"),
        ("GET other, RESET, GET own", "-NOPERM +RESET -NOAUTH"),
        ("AUTH root wrong, GET other, AUTH root secret, GET other", "-WRONGPASS -NOPERM +OK $-1"),
        (&format!("SET other {}, PING", "v".repeat(500_000)), "-NOPERM +PONG"),
    ] {
        assert_eq!(scene.redis("shop", lines), expected, "{lines:.60}");
    }
    assert_eq!(scene.redis("root", "SWAPDB 0 2, EXISTS other"), "+OK :0");
    assert_eq!(scene.redis("shop", "GET own"), "$-1");
}

#[test]
fn connections_end_with_the_rights_of_their_user() {
    let scene = Scene::start(&[]);
    let waiting = |user: &str| {
        let lines = format!("AUTH {user} secret, BLPOP own 0");
        let mut lines = BufReader::new(scene.send(&commands(&lines))).lines();
        assert_eq!(lines.next().unwrap().unwrap(), "+OK");
        lines
    };
    let created =
        scene.redis("root", "ACL SETUSER new on >secret ~own +@list, ACL SETUSER new ~* +x");
    assert_eq!(created, "+OK -ERR");
    assert_eq!(scene.redis("new", "LLEN own, LLEN a, LLEN b, PING"), ":0 -NOPERM -NOPERM -NOPERM");
    let log = scene.redis("root", "ACL LOG");
    assert!(
        log.contains(
            ":1 $6 reason $3 key $7 context $8 toplevel $6 object $1 b $8 username $3 new"
        ),
        "{log}"
    );
    let [mut new, mut shop, mut root] = ["new", "shop", "root"].map(waiting);
    assert_eq!(scene.redis("root", "ACL DELUSER new nobody"), ":1");
    assert!(new.next().is_none());
    assert_eq!(scene.redis("new", "PING"), "-WRONGPASS -NOAUTH");
    write_users(&scene.1, &[USERS[0], ("shop", "~other +@all")]);
    assert!(shop.next().is_none());
    assert_eq!(scene.redis("shop", "GET own, GET other"), "-NOPERM $-1");
    assert_eq!(scene.redis("root", "LPUSH own job"), ":1");
    assert_eq!(root.next().unwrap().unwrap(), "*2");
}

#[test]
fn a_node_with_passwords_writes_no_core_dump() {
    let scene = Scene::start(&[]);
    assert_eq!(scene.redis("root", "PING"), "+PONG");
    let limits = std::fs::read_to_string(format!("/proc/{}/limits", scene.0.pid())).unwrap();
    let limit = limits.lines().find_map(|line| line.strip_prefix("Max core file size")).unwrap();
    assert!(limit.split_whitespace().eq(["0", "0", "bytes"]), "{limit}");
}

#[test]
fn who_is_told_of_messages_or_changes_stays_its_user() {
    let scene = Scene::start(&[]);
    for command in ["SUBSCRIBE own", "CLIENT TRACKING ON"] {
        let reported = scene.redis(
            "shop",
            &format!("HELLO 3, {command}, AUTH idle secret, RESET, AUTH idle secret"),
        );
        assert!(reported.ends_with("-ERR +RESET +OK"), "{command}: {reported}");
    }
}

#[test]
fn rm_removes_only_the_keys_that_its_user_may_write() {
    Scene::alone_and_through_each_node(|scene| {
        let user = "ACL SETUSER idle resetkeys %R~* ~own* +rm";
        assert_eq!(scene.redis("root", &format!("{user}, SET own 1, SET read 1")), "+OK +OK +OK");
        assert_eq!(scene.redis("idle", "RM 0 COUNT 1000"), "*2 $1 0 :1");
        assert!(scene.redis("idle", "RM 0 FOUND read").contains("-NOPERM"));
        assert_eq!(scene.redis("reader", "RM 0"), "-NOPERM");
        assert_eq!(scene.redis("root", "EXISTS own, EXISTS read"), ":0 :1");
    });
}
