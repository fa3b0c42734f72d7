//! Tests collections that exceed any single reply or request: sending, copying, dumping, removal
//! and field expiry.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use ringlane_harness::Server;
use ringlane_harness::resp::command;

/// With [`element`] this makes about 3 MB, three times the longest reply that is built in one
/// piece.
const COUNT: usize = 15_000;

struct Client(BufReader<TcpStream>);

impl Client {
    fn of(server: &Server) -> Self {
        let socket = TcpStream::connect(server.address()).expect("it listens");
        socket.set_read_timeout(Some(Duration::from_secs(120))).expect("above zero");
        Self(BufReader::new(socket))
    }

    fn send(&mut self, words: &[impl AsRef<[u8]>]) {
        self.0.get_mut().write_all(&command(words)).expect("it reads");
    }

    /// Returns the strings and other lines of the next reply, without array headers.
    fn reply(&mut self) -> Vec<String> {
        let (mut items, mut left) = (Vec::new(), 1);
        while left > 0 {
            let mut line = String::new();
            self.0.read_line(&mut line).expect("an answer");
            left -= 1;
            match (line.as_bytes()[0], line[1..].trim_end().parse::<usize>()) {
                (b'*' | b'~', Ok(count)) => left += count,
                (b'%', Ok(count)) => left += 2 * count,
                (b'$', Ok(count)) => {
                    let mut bytes = vec![0; count + 2];
                    self.0.read_exact(&mut bytes).expect("as many as announced");
                    items.push(bytes[..count].iter().copied().map(char::from).collect());
                }
                _ => items.push(line.trim_end().trim_start_matches(',').into()),
            }
        }
        items
    }

    fn list(&mut self, line: &str) -> Vec<String> {
        self.send(&line.split(' ').collect::<Vec<_>>());
        self.reply()
    }

    fn ask(&mut self, line: &str) -> String {
        self.list(line).join(" ")
    }

    fn fill(&mut self, start: &str, count: usize, words: impl Fn(usize) -> String) {
        for first in (0..count).step_by(1000) {
            let words: Vec<_> = (first..count.min(first + 1000)).map(&words).collect();
            assert!(self.ask(&format!("{start} {}", words.join(" "))).starts_with(':'));
        }
    }

    fn restore(&mut self, start: &str, payload: &str, options: &[&str]) -> String {
        let mut words: Vec<Vec<u8>> = start.split(' ').map(Into::into).collect();
        words.push(payload.chars().map(|byte| byte as u8).collect());
        words.extend(options.iter().map(|option| option.as_bytes().to_vec()));
        self.send(&words);
        self.reply().join(" ")
    }

    fn awaits(&mut self, line: &str, expected: &str) {
        let end = Instant::now() + Duration::from_secs(120);
        while self.ask(line) != expected {
            assert!(Instant::now() < end, "{line} is not answered with {expected}");
            std::thread::sleep(Duration::from_millis(20));
        }
    }
}

fn element(number: usize) -> String {
    format!("{number:0200}")
}

fn server() -> Server {
    Server::listening(&["--cores", "2", "--memory", "512"])
}

#[test]
fn answers_have_any_length_and_stay_in_order() {
    let server = server();
    let mut client = Client::of(&server);
    client.fill("RPUSH list", COUNT, element);
    client.fill("SADD set", COUNT, element);
    client.fill("HSET hash", COUNT, |n| format!("{} {n}", element(n)));
    client.fill("ZADD ranking", COUNT, |n| format!("{n} {}", element(n)));
    let all: Vec<_> = (0..COUNT).map(element).collect();
    let pairs: Vec<_> = (0..COUNT).map(|n| [element(n), n.to_string()]).collect();
    for version in ["2", "3"] {
        client.ask(&format!("HELLO {version}"));
        client.send(&["LRANGE", "list", "7", "-9"]);
        client.send(&["SMEMBERS", "set"]);
        client.send(&["PING"]);
        assert!(client.reply() == all[7..COUNT - 8]);
        let mut members = client.reply();
        members.sort();
        assert!(members == all);
        assert_eq!(client.reply(), ["+PONG"]);
        let mut fields = client.list("HGETALL hash");
        fields.as_chunks_mut::<2>().0.sort();
        assert!(fields == pairs.as_flattened());
        let mut ranked = client.list("ZREVRANGE ranking 3 -6 WITHSCORES");
        ranked.as_chunks_mut::<2>().0.reverse();
        assert!(ranked == pairs[5..COUNT - 3].as_flattened());
    }
    // Several, so that one is on the core of the key: there nothing else arrives that would resume it.
    for _ in 0..6 {
        let mut leaving = Client::of(&server);
        let last = [command(&["LRANGE", "list", "0", "2999"]), command(&["QUIT"])].concat();
        leaving.0.get_mut().write_all(&last).expect("it reads");
        assert!(leaving.reply() == all[..3000]);
        assert_eq!(leaving.reply(), ["+OK"]);
    }
}

#[test]
fn a_long_answer_is_of_one_moment_and_holds_up_nobody() {
    let server = server();
    let (mut reader, mut writer) = (Client::of(&server), Client::of(&server));
    // More than the kernel holds for a client that does not read.
    let element = |number| element(number).repeat(8);
    for changes in [["LTRIM list 9 -2000", "LSET list -9 new"], ["DEL list", "RPUSH list new"]] {
        writer.ask("DEL list");
        (0..COUNT / 500)
            .for_each(|part| writer.fill("RPUSH list", 500, |n| element(500 * part + n)));
        reader.send(&["LRANGE", "list", "0", "-1"]);
        assert!(reader.0.fill_buf().expect("it begins").starts_with(b"*"));
        assert!(changes.iter().all(|change| !writer.ask(change).starts_with('-')));
        writer.fill("RPUSH other", COUNT, self::element);
        assert!(reader.reply().into_iter().eq((0..COUNT).map(element)));
    }
}

#[test]
fn large_ones_are_copied_renamed_and_moved_with_their_deadlines() {
    let server = server();
    let mut client = Client::of(&server);
    client.fill("HSET a", 3000, |n| format!("{n} {}", element(n).repeat(3)));
    assert_eq!(client.ask("HEXPIREAT a 4000000000 FIELDS 2 7 2999"), ":1 :1");
    assert_eq!(client.ask("EXPIREAT a 3000000000"), ":1");
    client.fill("RPUSH list", 4 * COUNT, element);
    for (line, reply) in [
        ("SET taken x", "+OK"),
        ("COPY a taken", ":0"),
        ("RENAMENX a taken", ":0"),
        ("RENAME a a", "+OK"),
        ("COPY a taken REPLACE", ":1"),
        ("RENAME taken b", "+OK"),
        ("MOVE b 3", ":1"),
        ("COPY list list DB 3", ":1"),
        ("EXISTS a taken b list", ":2"),
        ("SELECT 3", "+OK"),
        ("HLEN b", ":3000"),
        ("EXPIRETIME b", ":3000000000"),
        ("HEXPIRETIME b FIELDS 3 7 8 2999", ":4000000000 :-1 :4000000000"),
        ("TTL list", ":-1"),
    ] {
        assert_eq!(client.ask(line), reply, "{line}");
    }
    assert!(client.list("LRANGE list 0 -1").into_iter().eq((0..4 * COUNT).map(element)));
}

#[test]
fn any_number_of_elements_is_removed() {
    let server = server();
    let mut client = Client::of(&server);
    client.fill("RPUSH list", 40_000, |n| (n % 2).to_string());
    assert_eq!(client.ask("LREM list -19999 0"), ":19999");
    assert_eq!(client.ask("LRANGE list 0 2"), "0 1 1");
    client.fill("ZADD ranking", 17_000, |n| format!("{n} {n}"));
    assert_eq!(client.ask("ZREMRANGEBYRANK ranking 1 -2"), ":16998");
    assert_eq!(client.ask("ZRANGE ranking 0 -1"), "0 16999");
}

#[test]
fn what_was_dumped_is_restored() {
    let server = server();
    let mut client = Client::of(&server);
    for count in [3, 3000] {
        client.ask("FLUSHALL");
        client.fill("RPUSH list", count, |n| n.to_string());
        client.fill("SADD set", count, |n| n.to_string());
        client.fill("HSET hash", count, |n| format!("{n} {n}"));
        client.fill("ZADD ranking", count, |n| format!("{n}.1 {n}"));
        client.ask("HEXPIREAT hash 4000000000 FIELDS 1 2");
        for (key, read) in [
            ("list", "LRANGE KEY 0 -1"),
            ("set", "SORT KEY"),
            ("hash", "HEXPIRETIME KEY FIELDS 3 1 2 2999"),
            ("ranking", "ZRANGE KEY 0 -1 WITHSCORES"),
        ] {
            let payload = client.ask(&format!("DUMP {key}"));
            assert!(
                client.restore(&format!("RESTORE {key} 0"), &payload, &[]).starts_with("-BUSYKEY")
            );
            let start = "RESTORE new 3000000000000";
            assert_eq!(client.restore(start, &payload, &["REPLACE", "ABSTTL"]), "+OK");
            assert!(client.restore(start, &payload[1..], &["REPLACE"]).starts_with("-ERR DUMP"));
            assert_eq!(
                client.ask(&read.replace("KEY", "new")),
                client.ask(&read.replace("KEY", key))
            );
            assert_eq!(client.ask("EXPIRETIME new"), ":3000000000");
        }
    }
}

#[test]
fn hashes_whose_fields_have_expired_go_without_being_asked_for() {
    let server = server();
    let mut client = Client::of(&server);
    let fields: Vec<_> = (0..3000).map(|n| n.to_string()).collect();
    for key in ["all", "most"] {
        client.fill(&format!("HSET {key}"), 3000, |n| format!("{n} value"));
    }
    client.ask("HSET most last value");
    client.ask("HSET small 0 value");
    for key in ["all", "most", "small"] {
        client.ask(&format!("HPEXPIRE {key} 50 FIELDS 3000 {}", fields.join(" ")));
    }
    client.awaits("DBSIZE", ":1");
    client.awaits("HGETALL most", "last value");
}

#[test]
fn encodings_follow_the_thresholds() {
    let server = server();
    let mut client = Client::of(&server);
    let limits = "list-max-ziplist-size 2 set-max-intset-entries 3 hash-max-listpack-value 4";
    assert_eq!(client.ask(&format!("CONFIG SET {limits} zset-max-ziplist-entries 1")), "+OK");
    assert_eq!(client.ask("CONFIG GET zset-max-listpack-entries"), "zset-max-listpack-entries 1");
    // Each core follows at its next turn.
    client.ask("DBSIZE");
    for (line, encoding) in [
        ("RPUSH l a b", "listpack"),
        ("RPUSH l c", "quicklist"),
        ("SADD s 70000 -1 5", "intset"),
        ("SADD t 1 a", "listpack"),
        ("HSET h a 1234", "listpack"),
        ("HEXPIRE h 1000 FIELDS 1 a", "listpackex"),
        ("HSET h b 12345", "hashtable"),
        ("ZADD z 1 a", "listpack"),
        ("ZADD z 2 b", "skiplist"),
    ] {
        assert!(client.ask(line).starts_with(':'), "{line}");
        let key = line.split(' ').nth(1).expect("a key");
        assert_eq!(client.ask(&format!("OBJECT ENCODING {key}")), encoding, "{line}");
    }
    assert_eq!(client.ask("SMEMBERS s"), "-1 5 70000");
}
