//! Replays the transcripts in `tests/data/redis` against live servers and compares every byte.
//!
//! The same files run against this server, with one core and with two, and against Redis if it is
//! installed. `RINGLANE_RENEW=1` rewrites the files with the replies of Redis, so they describe
//! Redis' actual behaviour. A transcript has this syntax:
//!
//! ```text
//! # a comment; an empty line begins another connection
//! > SET key "two words"        a command; in quotes \r \n \t \" \\ and \xHH
//! +OK                          its reply, line by line
//! ~:100                        the reply of this server, where it differs
//! 2> PUBLISH channel message   a command of another client
//! <                            the next unsolicited message
//! ! sleep 1.1                  wait for this many seconds
//! ! version 3                  HELLO 3, whose reply describes the server
//! ! quiet PING                 a command that gets no reply
//! ```

use std::collections::HashSet;
use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use ringlane_harness::users::{USERS, guard_users};
use ringlane_harness::{Receive, Server, free_port, reference, resp, scratch_dir};

/// How long a reply may take before it counts as missing.
const REPLY_TIMEOUT: Duration = Duration::from_secs(5);

/// One exchange, or what stands between two.
#[derive(Clone, Debug)]
enum Line {
    Comment(String),
    Sleep(Duration),
    Version3,
    Quiet(String),
    /// The command as written, including its marker, the common reply, and this server's reply if
    /// it differs.
    Asks {
        command: String,
        reply: Vec<String>,
        ours: Vec<String>,
    },
}

fn read(text: &str) -> Vec<Line> {
    let mut lines = Vec::new();
    for line in text.lines() {
        if line.starts_with("> ") || line.starts_with("2> ") || line == "<" {
            let command = line.to_owned();
            lines.push(Line::Asks { command, reply: Vec::new(), ours: Vec::new() });
        } else if let Some(seconds) = line.strip_prefix("! sleep ") {
            let seconds = seconds.parse().expect("a number of seconds");
            lines.push(Line::Sleep(Duration::from_secs_f64(seconds)));
        } else if let Some(command) = line.strip_prefix("! quiet ") {
            lines.push(Line::Quiet(command.to_owned()));
        } else if line == "! version 3" {
            lines.push(Line::Version3);
        } else if line.is_empty() || line.starts_with("# ") {
            lines.push(Line::Comment(line.to_owned()));
        } else {
            let Some(Line::Asks { reply, ours, .. }) = lines.last_mut() else {
                panic!("an answer without a command: {line}");
            };
            match line.strip_prefix('~') {
                Some(line) => ours.push(line.to_owned()),
                None => reply.push(line.to_owned()),
            }
        }
    }
    lines
}

fn written(lines: &[Line]) -> String {
    let mut text = String::new();
    for line in lines {
        match line {
            Line::Comment(comment) => text += &format!("{comment}\n"),
            Line::Sleep(pause) => text += &format!("! sleep {}\n", pause.as_secs_f64()),
            Line::Version3 => text += "! version 3\n",
            Line::Quiet(command) => text += &format!("! quiet {command}\n"),
            Line::Asks { command, reply, ours } => {
                text += &format!("{command}\n");
                reply.iter().for_each(|line| text += &format!("{line}\n"));
                ours.iter().for_each(|line| text += &format!("~{line}\n"));
            }
        }
    }
    text
}

/// The words of a command.
fn words(command: &str) -> Vec<Vec<u8>> {
    let (mut words, mut bytes) = (Vec::new(), command.bytes());
    while let Some(first) = bytes.next() {
        let mut word = Vec::new();
        match first {
            b' ' => continue,
            b'"' => loop {
                match bytes.next().expect("quotes that end") {
                    b'"' => break,
                    b'\\' => word.push(match bytes.next().expect("a letter") {
                        b'r' => b'\r',
                        b'n' => b'\n',
                        b't' => b'\t',
                        b'x' => {
                            let digits =
                                [bytes.next(), bytes.next()].map(|digit| digit.expect("two"));
                            let digits = std::str::from_utf8(&digits).expect("letters");
                            u8::from_str_radix(digits, 16).expect("a number")
                        }
                        other => other,
                    }),
                    byte => word.push(byte),
                }
            },
            byte => {
                word.push(byte);
                word.extend(bytes.by_ref().take_while(|&byte| byte != b' '));
            }
        }
        words.push(word);
    }
    words
}

/// How a client sends its commands.
#[derive(Clone, Copy, Debug)]
enum Form {
    /// As arrays of words.
    Arrays,
    /// As they are written.
    Lines,
}

struct Connection {
    stream: TcpStream,
    form: Form,
}

impl Connection {
    fn open(address: &str, form: Form) -> Self {
        let stream = TcpStream::connect(address).expect("the server listens");
        stream.set_read_timeout(Some(REPLY_TIMEOUT)).expect("above zero");
        stream.set_nodelay(true).expect("a TCP socket");
        Self { stream, form }
    }

    /// Sends a command and returns the lines of its reply.
    fn ask(&mut self, command: &str) -> Vec<String> {
        self.send(command);
        self.next()
    }

    /// Reads the next reply or message.
    fn next(&mut self) -> Vec<String> {
        let mut lines = Vec::new();
        self.value(&mut lines);
        lines
    }

    fn send(&mut self, command: &str) {
        let bytes = match self.form {
            Form::Arrays => resp::command(&words(command)),
            Form::Lines => format!("{command}\r\n").into_bytes(),
        };
        self.stream.write_all(&bytes).expect("the server reads");
    }

    fn line(&mut self) -> String {
        let (mut line, mut byte) = (Vec::new(), [0]);
        while !line.ends_with(b"\r\n") {
            match self.stream.receive(&mut byte) {
                Ok(1) => line.push(byte[0]),
                Ok(_) => return format!("closed after {}", line.escape_ascii()),
                Err(error) if error.kind() == ErrorKind::WouldBlock => {
                    return format!("silent after {}", line.escape_ascii());
                }
                Err(error) => panic!("{error}"),
            }
        }
        line.truncate(line.len() - 2);
        line.escape_ascii().to_string().replace("\\'", "'")
    }

    fn value(&mut self, lines: &mut Vec<String>) {
        let line = self.line();
        let count: i64 = line.get(1..).and_then(|rest| rest.parse().ok()).unwrap_or(0);
        lines.push(line.clone());
        match line.as_bytes().first() {
            Some(b'$') if count >= 0 => {
                let mut bytes = vec![0; count as usize + 2];
                self.stream.read_exact(&mut bytes).expect("as many as announced");
                assert_eq!(bytes.split_off(count as usize), b"\r\n");
                lines.push(format!("  {}", bytes.escape_ascii()).replace("\\'", "'"));
            }
            Some(b'*' | b'~' | b'>') => (0..count).for_each(|_| self.value(lines)),
            Some(b'%') => (0..2 * count).for_each(|_| self.value(lines)),
            _ => {}
        }
    }
}

/// What a server is like.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Plain,
    /// It knows users: `default` has the password `a-default`.
    Guarded,
    /// It shows Redis' cluster mode.
    Cluster,
}

impl Kind {
    /// The one whose conversations are in this file.
    fn of(file: &Path) -> Self {
        match file.file_stem().and_then(|name| name.to_str()) {
            Some("login") => Self::Guarded,
            Some("cluster") => Self::Cluster,
            _ => Self::Plain,
        }
    }
}

/// The conversations with such a server.
fn files(kind: Kind) -> Vec<PathBuf> {
    let entries = std::fs::read_dir("tests/data/redis").expect("the conversations");
    let mut files: Vec<_> = entries.map(|entry| entry.expect("a file").path()).collect();
    files.retain(|path| Kind::of(path) == kind);
    files.sort();
    assert!(!files.is_empty());
    files
}

/// Returns the expected reply in place of `replied` if the time that has `passed` explains their
/// difference: a TTL falls, and an idle time rises whenever a second of the clock begins.
fn without_drift(line: &Line, replied: Vec<String>, passed: Duration) -> Vec<String> {
    let Line::Asks { command, reply, ours } = line else { return replied };
    // A TTL is rounded to the nearest second.
    let seconds = (passed + Duration::from_millis(500)).as_secs().cast_signed();
    let drift = match command.split_once("> ").map_or("", |(_, command)| command) {
        command if command.starts_with("TTL ") => -seconds..=0,
        command if command.starts_with("OBJECT IDLETIME ") => 0..=seconds + 1,
        _ => return replied,
    };
    let number = |lines: &[String]| lines.first()?.strip_prefix(':')?.parse::<u32>().ok();
    let explains = |expected: &&Vec<String>| {
        let numbers = number(&replied).zip(number(expected));
        numbers.is_some_and(|(got, wanted)| drift.contains(&(i64::from(got) - i64::from(wanted))))
    };
    [reply, ours].into_iter().find(explains).cloned().unwrap_or(replied)
}

/// Waits until earlier changes have reached the tracking clients. A read that overtakes a change
/// gets an extra invalidation, which is harmless but not in the conversation.
fn await_invalidations(barrier: &mut Connection) {
    // DBSIZE visits every core. After the first visit a core has sent its changes, and after the
    // second it has received those of all others.
    for _ in 0..2 {
        assert!(barrier.ask("DBSIZE")[0].starts_with(':'));
    }
}

/// Replays all files for this kind of server. `hear` receives each reply together with the file's
/// expectation.
fn play(
    address: &str,
    (form, kind): (Form, Kind),
    mut hear: impl FnMut(&str, &mut Line, Vec<String>),
) -> Vec<(PathBuf, String)> {
    let mut result = Vec::new();
    for file in files(kind) {
        let name = file.display().to_string();
        let mut lines = read(&std::fs::read_to_string(&file).expect("text"));
        let open = || Connection::open(address, form);
        let (mut connection, mut other) = (open(), open());
        let mut barrier = file.ends_with("tracking.txt").then(open);
        connection.ask("FLUSHALL");
        let begun = Instant::now();
        for line in &mut lines {
            match line {
                Line::Comment(text) if text.is_empty() => connection = open(),
                Line::Comment(_) => {}
                Line::Sleep(pause) => std::thread::sleep(*pause),
                Line::Quiet(command) => connection.send(command),
                Line::Version3 => assert!(connection.ask("HELLO 3")[0].starts_with('%')),
                Line::Asks { command, .. } => {
                    let reply = match command.split_once("> ") {
                        Some(("", command)) => connection.ask(command),
                        Some((_, command)) => other.ask(command),
                        None => connection.next(),
                    };
                    let reply = without_drift(line, reply, begun.elapsed());
                    hear(&name, line, reply);
                    barrier.iter_mut().for_each(await_invalidations);
                }
            }
        }
        result.push((file, written(&lines)));
    }
    result
}

#[test]
fn ringlane_answers_as_the_conversations_say() {
    guard_users();
    for (cores, form, kind) in [
        ("1", Form::Arrays, Kind::Plain),
        ("2", Form::Arrays, Kind::Plain),
        ("2", Form::Lines, Kind::Plain),
        ("2", Form::Arrays, Kind::Guarded),
        ("2", Form::Lines, Kind::Guarded),
        ("2", Form::Lines, Kind::Cluster),
    ] {
        // Lines are understood where only Redis' protocol is spoken.
        let (port, redis_port) = (free_port(), free_port());
        let redis = redis_port.to_string();
        let mut flags = vec!["--cores", cores, "--redis-port", &redis, "--scripts", "on"];
        match kind {
            Kind::Plain => {}
            Kind::Guarded => flags.extend(["--auth-file", USERS]),
            Kind::Cluster => flags.push("--redis-cluster"),
        }
        let server = Server::listening_on(port, &flags);
        let address = match form {
            Form::Arrays => server.address().to_string(),
            Form::Lines => format!("127.0.0.1:{redis_port}"),
        };
        let mut failures = Vec::new();
        play(&address, (form, kind), |file, line, replied| {
            let Line::Asks { command, reply, ours } = line else { unreachable!("it was asked") };
            let expected = if ours.is_empty() { reply } else { ours };
            if *expected != replied {
                failures.push(format!("{file}: {command}\n  {expected:?}\n  {replied:?}"));
            }
        });
        let failures = failures.join("\n");
        assert!(failures.is_empty(), "{cores} cores, {form:?}: expected, answered:\n{failures}");
    }
}

#[test]
fn what_people_type_is_understood_on_the_port_for_redis() {
    let redis_port = free_port();
    let flags = ["--cores", "2", "--redis-port", &redis_port.to_string()];
    let _server = Server::listening(&flags);
    let reported = |typed: &[u8]| {
        let mut stream = TcpStream::connect(("127.0.0.1", redis_port)).expect("the server listens");
        stream.set_read_timeout(Some(REPLY_TIMEOUT)).expect("above zero");
        stream.write_all(typed).expect("the server reads");
        let _ = stream.shutdown(std::net::Shutdown::Write);
        let mut reply = Vec::new();
        stream.read_to_end(&mut reply).expect("an answer and its end");
        String::from_utf8(reply).expect("text")
    };
    assert_eq!(reported(b"PING\r\n"), "+PONG\r\n");
    assert_eq!(reported(b"SET a \"b c\"\r\nget a\n"), "+OK\r\n$3\r\nb c\r\n");
    assert_eq!(
        reported(b"\r\n  \r\n*1\r\n$4\r\nPING\r\n PING 'it\\'s'\n"),
        "+PONG\r\n$4\r\nit's\r\n"
    );
    assert_eq!(
        reported(b"MSET b 1 c \"2 3\"\r\nMGET b none c\r\n"),
        "+OK\r\n*3\r\n$1\r\n1\r\n$-1\r\n$3\r\n2 3\r\n"
    );
    assert!(reported(b"set a 0 0 1\r\n").starts_with("-ERR syntax error"), "not memcached's set");
    assert!(
        reported(b"SET a \"b\r\nPING\r\n").starts_with("-ERR Protocol error: unbalanced quotes")
    );
    assert_eq!(reported(b"POST / HTTP/1.1\r\nHost: localhost\r\n\r\nSET a stolen\r\n"), "");
    assert_eq!(reported(b"GET a\r\n"), "$3\r\nb c\r\n");
}

#[test]
fn clients_of_the_redis_port_leave_connections_to_others() {
    let (port, redis_port) = (free_port(), free_port());
    let redis = redis_port.to_string();
    let flags = ["--cores", "2", "--redis-port", &redis, "--redis-connections", "2"];
    let _server = Server::listening_on(port, &flags);
    let ping = |port: u16| {
        let mut stream = TcpStream::connect(("127.0.0.1", port)).expect("the server listens");
        stream.set_read_timeout(Some(REPLY_TIMEOUT)).expect("above zero");
        let _ = stream.write_all(b"*1\r\n$4\r\nPING\r\n");
        let mut reply = [0; 5];
        stream.read_exact(&mut reply).expect("an answer");
        (stream, reply)
    };
    let mut open = vec![ping(redis_port), ping(redis_port)];
    assert!(open.iter().all(|(_, reply)| reply == b"+PONG"));
    assert_eq!(&ping(redis_port).1, b"-ERR ", "one too many");
    assert_eq!(&ping(port).1, b"+PONG", "the other port has its own");
    open.pop();
    let end = Instant::now() + REPLY_TIMEOUT;
    while &ping(redis_port).1 != b"+PONG" {
        assert!(Instant::now() < end, "a closed connection makes room");
    }
}

#[test]
fn redis_answers_as_the_conversations_say() {
    redis_replies(Kind::Plain);
}

#[test]
fn redis_with_a_password_answers_as_the_conversation_says() {
    redis_replies(Kind::Guarded);
}

#[test]
fn redis_in_cluster_mode_answers_as_the_conversation_says() {
    redis_replies(Kind::Cluster);
}

fn redis_replies(kind: Kind) {
    let mut arguments = Vec::new();
    let directory = scratch_dir(&format!("redis-{}", free_port()));
    let (file, bus_port) = (directory.join("nodes.conf"), free_port().to_string());
    match kind {
        Kind::Plain => {}
        Kind::Guarded => arguments.extend(["--requirepass", "a-default"]),
        Kind::Cluster => {
            let file = file.to_str().expect("a name");
            arguments.extend(["--cluster-enabled", "yes", "--cluster-config-file", file]);
            // The default, 10,000 above the port, may be taken.
            arguments.extend(["--cluster-port", &bus_port]);
        }
    }
    let Some(server) = reference::redis(&arguments) else { return };
    if kind == Kind::Cluster {
        let mut connection = Connection::open(&server.address().to_string(), Form::Arrays);
        assert_eq!(connection.ask("CLUSTER ADDSLOTSRANGE 0 16383"), ["+OK"]);
        while !connection.ask("CLUSTER INFO")[1].contains("cluster_state:ok") {
            std::thread::sleep(Duration::from_millis(50));
        }
    }
    let renews = std::env::var_os("RINGLANE_RENEW").is_some();
    let mut failures = Vec::new();
    let heard = play(&server.address().to_string(), (Form::Arrays, kind), |file, line, replied| {
        let Line::Asks { command, reply, ours } = line else { unreachable!("it was asked") };
        if renews {
            *reply = replied;
        } else if *reply != replied && (ours.is_empty() || !reply.is_empty()) {
            failures.push(format!("{file}: {command}\n  {reply:?}\n  {replied:?}"));
        }
    });
    if renews {
        heard
            .iter()
            .for_each(|(file, text)| std::fs::write(file, text).expect("it can be written"));
    }
    let _ = std::fs::remove_file(file);
    assert!(failures.is_empty(), "expected, answered:\n{}", failures.join("\n"));
}

#[test]
fn nothing_survives_a_flush_under_another_name() {
    let server = Server::listening(&["--cores", "2"]);
    let open = || Connection::open(&server.address().to_string(), Form::Arrays);
    let (mut mover, mut flusher) = (open(), open());
    for round in 0..500 {
        // Of eight keys some change the core.
        let (from, to) = (format!("key{}", round % 8), format!("other{}", round / 8 % 8));
        mover.ask(&format!("SET {from} old"));
        std::thread::scope(|scope| {
            scope.spawn(|| flusher.ask("FLUSHDB"));
            mover.ask(&format!("RENAME {from} {to}"));
        });
        assert_eq!(mover.ask(&format!("EXISTS {from} {to}")), [":0"], "{from}, {to}");
    }
}

#[test]
fn a_dumped_value_keeps_its_flags_of_memcached() {
    let server = Server::listening(&["--cores", "2"]);
    let reported = |line: &str| {
        let mut stream = TcpStream::connect(server.address()).expect("the server listens");
        stream.write_all(format!("{line}\r\nquit\r\n").as_bytes()).expect("the server reads");
        let mut reply = String::new();
        stream.read_to_string(&mut reply).expect("an answer and its end");
        reply
    };
    assert_eq!(reported("set a 70000 0 5\r\nvalue"), "STORED\r\n");
    let mut connection = Connection::open(&server.address().to_string(), Form::Arrays);
    let dumped = connection.ask("DUMP a")[1].trim().to_owned();
    for copy in ["b", "c", "d", "e"] {
        assert_eq!(connection.ask(&format!("RESTORE {copy} 0 {dumped}")), ["+OK"]);
        assert_eq!(
            reported(&format!("get {copy}")),
            format!("VALUE {copy} 70000 5\r\nvalue\r\nEND\r\n")
        );
    }
}

#[test]
fn a_restored_key_gets_its_idle_time_or_its_frequency() {
    let server = Server::listening(&["--cores", "2"]);
    let mut client = server.connect();
    let mut ask = |words: &[&str]| crate::scripting::ask(&mut client, words);
    ask(&["SET", "string", "value"]);
    ask(&["RPUSH", "list", "value"]);
    let restore = "local dump = redis.call('dump', KEYS[1])
        return redis.call('restore', KEYS[2], 90000, dump, ARGV[1], ARGV[2], 'replace')";
    for key in ["string", "list"] {
        let mut restored = |policy: &str, option: &str, asked: &str| {
            assert_eq!(ask(&["CONFIG", "SET", "maxmemory-policy", policy]), "+OK");
            let (name, number) = option.split_once(' ').unwrap();
            assert_eq!(ask(&["EVAL", restore, "2", key, "copy", name, number]), "+OK");
            ask(&["OBJECT", asked, "copy"])[1..].parse::<u32>().unwrap()
        };
        for policy in ["allkeys-lru", "noeviction"] {
            assert!((1000..1060).contains(&restored(policy, "IDLETIME 1000", "IDLETIME")));
            assert!(restored(policy, "FREQ 20", "IDLETIME") < 60);
        }
        // A period of decay can end at any moment.
        assert!((19..=20).contains(&restored("allkeys-lfu", "FREQ 20", "FREQ")));
        assert!((30..=31).contains(&restored("allkeys-lfu", "FREQ 255", "FREQ")));
    }
}

#[test]
fn any_key_of_any_core_is_found_by_chance() {
    let server = Server::listening(&["--cores", "2"]);
    let mut connection = Connection::open(&server.address().to_string(), Form::Arrays);
    for number in 0..50 {
        connection.ask(&format!("SET key{number} 1"));
    }
    // Far fewer than there are in another database.
    connection.ask("SELECT 1");
    for number in 0..1000 {
        connection.ask(&format!("SET other{number} 1"));
    }
    connection.ask("SELECT 0");
    let found: HashSet<String> =
        (0..1000).map(|_| connection.ask("RANDOMKEY")[1].trim().to_owned()).collect();
    assert!(found.iter().all(|key| key.starts_with("key")), "{found:?}");
    assert!(found.len() > 30, "{} of 50 in 1000 tries", found.len());
}

#[test]
fn no_key_is_hidden_from_chance_by_its_neighbour() {
    let server = Server::listening(&["--cores", "1"]);
    let mut connection = Connection::open(&server.address().to_string(), Form::Arrays);
    // So many that some share a bucket.
    (0..40).for_each(|key| assert_eq!(connection.ask(&format!("SET k{key} v")), ["+OK"]));
    let found: HashSet<_> = (0..4000).map(|_| connection.ask("RANDOMKEY")).collect();
    assert_eq!(found.len(), 40);
}

#[test]
fn settings_change_together_or_not_at_all() {
    let flags = ["--cores", "2", "--max-connections", "9"];
    let server = Server::listening(&flags);
    let mut connection = Connection::open(&server.address().to_string(), Form::Arrays);
    let mut change =
        |words: &str| connection.ask(&format!("CONFIG SET timeout 7 {words}"))[0].clone();
    assert!(change("maxclients 9000000").contains("'maxclients') - 9000000 connections are too"));
    assert!(change("maxmemory 1mb").starts_with("-ERR CONFIG SET failed"));
    let mut setting = |name: &str| connection.ask(&format!("CONFIG GET {name}"))[4].clone();
    assert_eq!(setting("timeout").trim(), "0");
    assert_eq!(connection.ask("CONFIG SET availability-zone east proto-max-bulk-len 1mb"), ["+OK"]);
    assert_eq!(connection.ask("HELLO").last().expect("a map"), "  east");
    assert!(connection.ask("CONFIG SET proto-max-bulk-len 2mb")[0].ends_with("immutable config"));
    assert_eq!(connection.ask("CONFIG SET maxclients 1 maxmemory 80mb"), ["+OK"]);
    let mut refused = Connection::open(&server.address().to_string(), Form::Arrays);
    assert_eq!(refused.next(), ["ERROR Too many open connections"]);
    assert_eq!(connection.ask("CONFIG SET timeout 1"), ["+OK"]);
    std::thread::sleep(Duration::from_secs(2));
    assert!(connection.next()[0].starts_with("closed"), "it was idle for longer");
}

#[test]
fn clients_wait_while_they_are_paused() {
    let server = Server::listening(&["--cores", "2"]);
    let mut open: Vec<_> =
        (0..4).map(|_| Connection::open(&server.address().to_string(), Form::Arrays)).collect();
    let since = Instant::now();
    assert_eq!(open[0].ask("CLIENT PAUSE 10000"), ["+OK"]);
    assert!(since.elapsed() < Duration::from_secs(9), "the reply does not wait for the pause");
    assert_eq!(open[0].ask("CLIENT UNPAUSE"), ["+OK"]);
    let since = Instant::now();
    assert_eq!(open[0].ask("CLIENT PAUSE 1000"), ["+OK"]);
    open.iter_mut().for_each(|connection| connection.send("INCR a"));
    open.iter_mut().for_each(|connection| drop(connection.next()));
    // The server's turn may have begun a moment before the command was sent.
    assert!(since.elapsed() > Duration::from_millis(990), "after {:?}", since.elapsed());
    assert_eq!(open[0].ask("GET a")[1].trim(), "4");
}

#[test]
fn a_pause_ends_on_demand_and_counts_for_nobody_as_idle() {
    let flags = ["--cores", "2", "--idle-timeout", "1"];
    let server = Server::listening(&flags);
    let mut open: Vec<_> =
        (0..4).map(|_| Connection::open(&server.address().to_string(), Form::Arrays)).collect();
    assert_eq!(open[0].ask("CLIENT PAUSE 10000"), ["+OK"]);
    let since = Instant::now();
    open[1..].iter_mut().for_each(|connection| connection.send("INCR a"));
    std::thread::sleep(Duration::from_secs(2));
    assert_eq!(open[0].ask("client unpause"), ["+OK"]);
    open[1..].iter_mut().for_each(|connection| assert!(connection.next()[0].starts_with(':')));
    assert!(since.elapsed() < Duration::from_secs(8), "after {:?}", since.elapsed());
}

#[test]
fn whoever_is_told_to_try_help_gets_it_within_a_transaction_too() {
    let server = Server::listening(&["--cores", "1"]);
    let mut connection = Connection::open(&server.address().to_string(), Form::Arrays);
    for name in
        "ACL CLIENT CLUSTER COMMAND CONFIG LATENCY MEMORY MODULE OBJECT PUBSUB SLOWLOG".split(' ')
    {
        let command = format!("{name} HELP");
        let help = connection.ask(&command);
        assert!(
            help[1].starts_with(&format!("+{name} <subcommand>")) && help.contains(&"+HELP".into())
        );
        let within = ["MULTI", &command, "EXEC"].map(|line| connection.ask(line));
        assert_eq!(within[2][1..], help);
    }
}

#[test]
fn scripts_are_refused_plainly() {
    let server = Server::listening(&["--cores", "1", "--scripts", "off"]);
    let mut connection = Connection::open(&server.address().to_string(), Form::Arrays);
    for command in ["EVAL \"return 1\" 0", "evalsha x 0", "SCRIPT LOAD x", "FCALL f 0"] {
        let refusal = "-ERR scripts are switched off: start the server with --scripts on";
        assert_eq!(connection.ask(command), [refusal]);
    }
}

#[test]
fn what_is_switched_off_is_refused() {
    let flags = ["--cores", "1", "--disable-dumping", "--disable-flush-all"];
    let server = Server::listening(&flags);
    let mut connection = Connection::open(&server.address().to_string(), Form::Arrays);
    for command in ["KEYS *", "SCAN 0", "FLUSHALL", "FLUSHDB"] {
        let reply = connection.ask(command);
        assert!(reply[0].starts_with("-NOPERM "), "{command}: {reply:?}");
        let within = ["MULTI", command, "EXEC"].map(|line| connection.ask(line));
        assert_eq!(within[2][1..], reply);
    }
}

#[test]
fn mget_takes_keys_of_all_cores_while_each_holds_long_values() {
    let server = Server::listening(&["--cpus", "0,0", "--pin", "off"]);
    let mut connection = Connection::open(&server.address().to_string(), Form::Arrays);
    for key in 0..16 {
        assert_eq!(connection.ask(&format!("SETRANGE long{key} 99999 x")), [":100000"]);
    }
    let mut client = server.connect();
    let replies = crate::scripting::ask(&mut client, &["MGET", "a", "b", "c", "d", "e", "f", "g"]);
    assert_eq!(replies, ["$-1"; 7].join(" "));
}

#[test]
fn watch_notices_a_key_that_is_set_and_swapped_away() {
    let server = Server::listening(&["--cores", "2"]);
    let client = &mut server.connect();
    for (commands, outcome) in [("SET a 1,SWAPDB 0 1", "*-1"), ("SWAPDB 2 3", "+PONG")] {
        for command in ["WATCH a"].into_iter().chain(commands.split(',')).chain(["MULTI", "PING"]) {
            crate::scripting::ask(client, &Vec::from_iter(command.split(' ')));
        }
        assert_eq!(crate::scripting::ask(client, &["EXEC"]), outcome);
    }
}
