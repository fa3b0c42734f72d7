//! Tests that random list, set, hash and sorted-set commands get the same replies as from Redis, if
//! Redis is installed.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use ringlane_harness::resp::command;
use ringlane_harness::{Server, reference};

/// Commands that are sent at once.
const BATCH: usize = 50;
const BATCHES: usize = 400;

struct Random(u64);

impl Random {
    fn below(&mut self, bound: u64) -> u64 {
        self.0 =
            self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) % bound
    }

    /// A command of one of these forms.
    fn line(&mut self, forms: &[&str]) -> Vec<String> {
        let mut line = Vec::new();
        for word in forms[self.below(forms.len() as u64) as usize].split(' ') {
            let times = if word.ends_with('*') { 200 + self.below(2500) } else { 1 };
            let words = (0..times).flat_map(|_| word.trim_end_matches('*').split(','));
            line.extend(words.map(|word| self.word(word)));
        }
        line
    }

    /// What stands for a word of [`FORMS`].
    fn word(&mut self, word: &str) -> String {
        match word {
            // Few, so that they have many types and sizes.
            "KEY" => format!("key:{}", self.below(8)),
            "VALUE" => match self.below(20) {
                0 => "long ".repeat(self.below(900) as usize),
                1..=9 => self.below(40).to_string(),
                _ => format!("member:{}", self.below(2000)),
            },
            "INDEX" => (self.below(90) as i64 - 30).to_string(),
            "NUMBER" => self.below(6).to_string(),
            // Halves are written alike by all versions.
            "SCORE" => match self.below(20) {
                0 => "inf".into(),
                1 => "-inf".into(),
                _ => (self.below(80) as f64 / 2.0 - 10.0).to_string(),
            },
            "BOUND" => format!("{}{}", ["", "("][self.below(2) as usize], self.word("SCORE")),
            word => word.into(),
        }
    }
}

const FORMS: &[&str] = &[
    "RPUSH KEY VALUE VALUE VALUE",
    "LPUSH KEY VALUE VALUE",
    "LPOP KEY",
    "RPOP KEY NUMBER",
    "LRANGE KEY INDEX INDEX",
    "LINDEX KEY INDEX",
    "LSET KEY INDEX VALUE",
    "LINSERT KEY BEFORE VALUE VALUE",
    "LREM KEY -1 VALUE",
    "LPOS KEY VALUE RANK -1 COUNT NUMBER",
    "HSET KEY VALUE VALUE VALUE VALUE",
    "HMGET KEY VALUE VALUE VALUE",
    "HDEL KEY VALUE VALUE",
    "HINCRBY KEY VALUE INDEX",
    "HGETALL KEY",
    "HSTRLEN KEY VALUE",
    "SADD KEY VALUE VALUE VALUE",
    "SREM KEY VALUE VALUE",
    "SMEMBERS KEY",
    "SMISMEMBER KEY VALUE VALUE",
    "ZADD KEY SCORE VALUE SCORE VALUE SCORE VALUE",
    "ZADD KEY GT CH SCORE VALUE",
    "ZADD KEY XX INCR SCORE VALUE",
    "ZREM KEY VALUE VALUE",
    "ZSCORE KEY VALUE",
    "ZRANK KEY VALUE",
    "ZRANGE KEY INDEX INDEX WITHSCORES",
    "ZRANGE KEY INDEX INDEX REV",
    "ZRANGEBYSCORE KEY BOUND BOUND LIMIT NUMBER INDEX",
    "ZREVRANGEBYSCORE KEY BOUND BOUND WITHSCORES",
    "ZCOUNT KEY BOUND BOUND",
    "ZPOPMIN KEY",
    "ZPOPMAX KEY NUMBER",
    "TYPE KEY",
    "EXISTS KEY",
];

/// Rarer ones, since they leave little.
const ENDS: &[&str] = &[
    "DEL KEY",
    "RENAME KEY KEY",
    "COPY KEY KEY REPLACE",
    "LTRIM KEY NUMBER -3",
    "ZREMRANGEBYRANK KEY INDEX INDEX",
    "ZREMRANGEBYSCORE KEY BOUND BOUND",
];

fn connect(server: &Server) -> BufReader<TcpStream> {
    let socket = TcpStream::connect(server.address()).expect("it listens");
    socket.set_read_timeout(Some(Duration::from_secs(30))).expect("above zero");
    BufReader::new(socket)
}

/// Reads the next reply into `items`, element by element.
fn reply(client: &mut BufReader<TcpStream>, items: &mut Vec<String>) {
    let mut line = String::new();
    client.read_line(&mut line).expect("an answer");
    let count = line.get(1..).and_then(|rest| rest.trim_end().parse::<i64>().ok());
    match (line.as_bytes().first(), count) {
        (Some(b'$'), Some(count @ 0..)) => {
            let mut bytes = vec![0; count as usize + 2];
            client.read_exact(&mut bytes).expect("as many as announced");
            items.push(String::from_utf8_lossy(&bytes).into_owned());
        }
        (Some(b'*'), Some(count @ 0..)) => {
            items.push(line);
            (0..count).for_each(|_| reply(client, items));
        }

        _ => items.push(line),
    }
}

/// Commands that take several slices. `WORD*` stands for thousands.
const LONG_FORMS: &[&str] = &[
    "RPUSH list VALUE*",
    "LPUSH list VALUE*",
    "LTRIM list 0 6000",
    "RPOP list 2500",
    "LRANGE list -5000 -1",
    "LREM list 0 VALUE",
    "LPOS list VALUE RANK -2 COUNT 0",
    "LINSERT list AFTER VALUE VALUE",
    "SADD set VALUE*",
    "SREM set VALUE*",
    "SMISMEMBER set VALUE*",
    "SCARD set",
    "HSET hash VALUE,NUMBER*",
    "HDEL hash VALUE*",
    "HMGET hash VALUE*",
    "ZADD ranking CH SCORE,VALUE*",
    "ZREM ranking VALUE*",
    "ZPOPMIN ranking 500",
    "ZREMRANGEBYSCORE ranking BOUND BOUND",
    "ZRANGE ranking 0 -1 WITHSCORES",
];

#[test]
fn random_commands_are_answered_as_by_redis() {
    compare_with_redis(BATCHES, |random| {
        let line = |_| {
            let forms = if random.below(60) == 0 { ENDS } else { FORMS };
            random.line(forms)
        };
        (0..BATCH).map(line).collect()
    });
}

#[test]
fn random_commands_on_streams_are_answered_as_by_redis() {
    // `ID` is the number of the batch, `OLD` that of any so far.
    const FORMS: &[&str] = &[
        "XADD log ID-ANY VALUE VALUE",
        "XADD log ID-ANY VALUE VALUE VALUE VALUE",
        "XADD log MAXLEN 700 ID-ANY VALUE VALUE",
        "XADD short MAXLEN NUMBER ID-ANY VALUE VALUE",
        "XDEL log OLD-1 OLD ID",
        "XLEN log",
        "XRANGE log OLD OLD COUNT 9",
        "XREVRANGE log (OLD-2 OLD COUNT 9",
        "XRANGE short - +",
        "XREAD COUNT 3 STREAMS short log OLD OLD-1",
        "XGROUP CREATE log NUMBER OLD MKSTREAM",
        "XGROUP CREATE log g 0 MKSTREAM",
        "XREADGROUP GROUP g NUMBER COUNT 3 STREAMS log >",
        "XREADGROUP GROUP g NUMBER COUNT 5 STREAMS log OLD",
        "XACK log g OLD-1 OLD OLD-2",
        "XCLAIM log g NUMBER 0 OLD OLD-1 JUSTID",
        "XAUTOCLAIM log g NUMBER 0 OLD COUNT 3",
    ];
    let time = std::cell::Cell::new(0);
    compare_with_redis(100, |random| {
        let now = time.replace(time.get() + 1) + 1;
        let line = |_| {
            const RARE: &[&str] = &[
                "XTRIM log MINID OLD",
                "XGROUP DELCONSUMER log g NUMBER",
                "XGROUP SETID log g OLD",
            ];
            let forms = if random.below(150) == 0 { RARE } else { FORMS };
            let words = random.line(forms).into_iter();
            let mut old = || (1 + random.below(now)).to_string();
            let id =
                |word: String| word.replace("OLD", &old()).replace("ID-ANY", &format!("{now}-*"));
            words.map(id).map(|it| if it == "ID" { now.to_string() } else { it }).collect()
        };
        let mut lines: Vec<Vec<String>> = (0..BATCH).map(line).collect();
        // The error for a missing group has other words.
        lines[0] = "XGROUP CREATE log g 0 MKSTREAM".split(' ').map(Into::into).collect();
        lines
    });
}

#[test]
fn a_transaction_returns_a_stream_that_is_far_longer_than_its_memory() {
    use crate::rollback::{exec, run};
    let server = crate::scripting::start(&[]);
    let (client, name) = (&mut server.connect(), "n".repeat(480));
    (1..=3000).for_each(|number| _ = run(client, &format!("XADD stream {number}-0 {name} 1")));
    let all = Vec::from_iter((1..=3000).map(|number| format!("{number}-0 {name} 1"))).join(" ");
    assert!(exec(client, "XRANGE stream - +; INCR other") == format!("{all} :1"));
    assert!(exec(client, "XREAD STREAMS stream 0; INCR other") == format!("stream {all} :2"));
    assert!(run(client, "XREAD STREAMS stream missing 0 0") == format!("stream {all}"));
}

#[test]
fn a_dump_that_cannot_be_stored_removes_nothing() {
    use ringlane_types::ValueType::{Hash, List, SortedSet};
    use ringlane_types::data::DataWriter;
    use ringlane_types::dump::{Dumped, write};

    let server = Server::listening(&["--cores", "2", "-I", "512k"]);
    let mut stream = BufReader::new(TcpStream::connect(server.address()).expect("it listens"));
    let mut ask = |request: &[u8]| {
        stream.get_mut().write_all(request).expect("it reads");
        stream.by_ref().lines().next().expect("an answer").expect("text")
    };
    assert_eq!(ask(&command(&["SET", "key", "old"])), "+OK");
    let (many, long) =
        ("$1\r\n1\r\n".repeat(2000), format!("$600000\r\n{}\r\n", "x".repeat(600_000)));
    for (value_type, last, reply) in [
        (List, "junk", "-ERR Bad data"),
        (List, &long, "-ERR the dump has an element that is too long"),
        (SortedSet, "$1\r\n1\r\n", "-ERR Bad data"),
        (SortedSet, "$2\r\nNX\r\n$1\r\na\r\n", "-ERR Bad data"),
        (Hash, "", "-ERR Bad data"),
        (SortedSet, "", "+OK"),
    ] {
        assert_eq!(ask(&command(&["STRLEN", "key"])), ":3");
        let mut request = b"*5\r\n$7\r\nRESTORE\r\n$3\r\nkey\r\n$1\r\n0\r\n".to_vec();
        let parts = [many.as_bytes(), last.as_bytes()].into_iter();
        write(parts, Dumped::Collection(value_type), &mut DataWriter(&mut request));
        DataWriter(&mut request).bytes(b"REPLACE");
        let reported = ask(&request);
        assert!(reported.starts_with(reply), "{value_type:?}: {reported}");
    }
    assert!(ask(&command(&["RESTORE", "key", "0", "no dump"])).starts_with("-BUSYKEY"));
}

/// Commands that depend on other keys than their own, or on all.
const DEPENDENT: &[&str] = &[
    "RENAME KEY KEY",
    "RENAMENX KEY KEY",
    "COPY KEY KEY",
    "COPY KEY KEY DB NUMBER REPLACE",
    "MOVE KEY NUMBER",
    "MSETNX KEY VALUE KEY VALUE",
    "BITOP XOR KEY KEY KEY",
    "BITOP AND KEY KEY KEY KEY",
    "LCS KEY nothing LEN",
    "BLPOP KEY KEY KEY 0",
    "BZPOPMAX KEY KEY 0",
    "DBSIZE",
];

#[test]
fn commands_that_depend_on_others_are_answered_as_by_redis_in_transactions() {
    const STRINGS: &[&str] = &["SET KEY VALUE", "GET KEY", "APPEND KEY VALUE", "DEL KEY"];
    const DATABASES: &[&str] = &["SELECT 0", "SELECT 1", "SWAPDB 1 NUMBER", "FLUSHDB"];
    compare_with_redis(300, |random| {
        let kinds = [FORMS, FORMS, STRINGS, STRINGS, DEPENDENT, DEPENDENT, DEPENDENT, DATABASES];
        let mut lines = vec![random.line(&["MULTI"])];
        for _ in 0..random.below(20) {
            let forms = kinds[random.below(kinds.len() as u64) as usize];
            lines.push(random.line(forms));
        }
        // Their elements come in any order.
        lines.retain(|line| !["SMEMBERS", "HGETALL"].contains(&line[0].as_str()));
        lines.push(random.line(&["EXEC"]));
        lines
    });
}

#[test]
fn long_commands_are_answered_as_by_redis_alone_and_in_transactions() {
    compare_with_redis(60, |random| {
        let [first, last] = match random.below(4) {
            0 => ["MULTI", "EXEC"],
            1 => ["SWAPDB 0 1", "PING"],
            _ => ["PING"; 2],
        };
        [&[first], LONG_FORMS, LONG_FORMS, LONG_FORMS, LONG_FORMS, &[last]]
            .map(|forms| random.line(forms))
            .into()
    });
}

#[test]
fn nobody_sees_a_part_of_a_long_command_even_if_its_client_leaves() {
    let server = Server::listening(&["--cores", "2"]);
    let push = command(&[&["RPUSH", "list"][..], &["element"; 5000]].concat());
    let mut observers = [connect(&server), connect(&server)];
    for round in 1..=20 {
        connect(&server).get_mut().write_all(&push).expect("it reads");
        let is_done = (0..100_000).any(|look| {
            let (observer, mut items) = (&mut observers[look % 2], Vec::new());
            observer.get_mut().write_all(&command(&["LLEN", "list"])).expect("it reads");
            reply(observer, &mut items);
            let length: u32 = items[0][1..].trim_end().parse().expect("a number");
            assert_eq!(length % 5000, 0);
            length == 5000 * round
        });
        assert!(is_done);
    }
}

fn compare_with_redis(batches: usize, batch: impl Fn(&mut Random) -> Vec<Vec<String>>) {
    let Some(redis) = reference::redis(&[]) else { return };
    let ours = Server::listening(&["--cores", "2"]);
    let mut clients = [connect(&ours), connect(&redis)];
    let mut random = Random(20_261_223);
    for _ in 0..batches {
        let lines = batch(&mut random);
        let bytes: Vec<u8> = lines.iter().flat_map(|line| command(line)).collect();
        for client in &clients {
            // Replies arrive before all commands are sent.
            let (mut socket, bytes) =
                (client.get_ref().try_clone().expect("a descriptor"), bytes.clone());
            std::thread::spawn(move || socket.write_all(&bytes).expect("it reads"));
        }
        for line in &lines {
            let [ours, theirs] = clients.each_mut().map(|client| {
                let mut items = Vec::new();
                reply(client, &mut items);
                // The order of these replies' elements is unspecified.
                if ["SMEMBERS", "HGETALL"].contains(&line[0].as_str()) {
                    items.sort_unstable();
                }
                items
            });
            assert_eq!(ours, theirs, "{line:?}");
        }
    }
}

#[test]
fn zscan_returns_a_small_sorted_set_whole_and_in_order() {
    let server = crate::scripting::start(&[]);
    let run = |command: &str| crate::rollback::run(&mut server.connect(), command);
    let members = Vec::from_iter((0..128).map(|number| format!("{number:064}")));
    let scored = members.iter().enumerate().map(|(score, member)| format!(" {score} {member}"));
    assert_eq!(run(&format!("ZADD z{}", String::from_iter(scored))), ":128");
    assert_eq!(run("ZSCAN z 0 NOSCORES"), format!("0 {}", members.join(" ")));
}

#[test]
fn bitop_selects_bits_and_a_union_counts_its_sources() {
    use crate::rollback::{exec, run};
    let server = crate::scripting::start(&[]);
    let client = &mut server.connect();
    // The low bits of the digits: a has 0011 and 0001, b has 0110, and c has 0010.
    run(client, "MSET a 31 b 6 c 2");
    for (operation, bytes) in
        [("DIFF", [0x01, 0x31]), ("DIFF1", [0x04, 0]), ("ANDOR", [0x32, 0]), ("ONE", [0x05, 0x31])]
    {
        let reply = exec(client, &format!("BITOP {operation} out a b missing c; GET out"));
        assert_eq!(reply.as_bytes(), [&b":2 "[..], &bytes].concat(), "{operation}");
    }
    assert!(run(client, "BITOP DIFF out a").contains("at least two source keys"));
    exec(client, "ZADD y 5 both 7 one; SADD z both");
    assert_eq!(run(client, "ZUNION 2 y z AGGREGATE COUNT WITHSCORES"), "one 1 both 2");
    assert_eq!(run(client, "ZINTER 2 y z WEIGHTS 2 3 AGGREGATE COUNT WITHSCORES"), "both 5");
}
