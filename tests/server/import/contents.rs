//! Fills a server with values of every kind, and compares all that two servers hold.

use std::collections::BTreeMap;

use ringlane_harness::{Client, Server, resp};

use super::store_every_type;

pub(super) const LIBRARY: &str =
    "#!lua name=lib\nredis.register_function('one', function() return 1 end)";

/// Sends a command and returns its reply, with nested arrays flattened.
pub(super) fn call(client: &mut Client, words: &[&str]) -> Vec<String> {
    client.send(&resp::command(words));
    let (mut all, mut left) = (Vec::new(), 1);
    while left > 0 {
        let line = client.line();
        left -= 1;
        match (&line[..1], line[1..].parse::<usize>()) {
            ("*", Ok(count)) => left += count,
            ("$", Ok(bytes)) => {
                all.push(client.take(bytes + 2)[..bytes].escape_ascii().to_string())
            }
            _ => all.push(line),
        }
    }
    all
}

/// Runs commands that must succeed.
#[track_caller]
pub(super) fn run_all(client: &mut Client, commands: &[&str]) {
    for command in commands {
        let reply = call(client, &command.split(' ').collect::<Vec<_>>());
        assert!(reply.first().is_none_or(|it| !it.starts_with("-ERR")), "{command}: {reply:?}");
    }
}

/// Stores every type, streams with groups, a function and, if the server has them, field TTLs.
/// Returns whether it has.
pub(super) fn store_everything(server: &Server) -> bool {
    let client = &mut server.connect();
    store_every_type(client);
    run_all(client, &["SELECT 0", "SET blank ", "PFADD visitors a b c"]);
    run_all(
        client,
        &["RPUSH widths 127 -4096 4096 -40000 9000000 -9000000000 9223372036854775807"],
    );
    // Its DUMP has the beginning of Ringlane's trailer in the place of that trailer.
    run_all(client, &["SET lookalike 0123456789:rl1abcdefghijklmnop"]);
    for number in 1..=350 {
        let name = if number % 7 == 0 { "other" } else { "name" };
        run_all(
            client,
            &[&format!("XADD log {}-{} {name} {number} b c", number * 999, number % 5)],
        );
    }
    // Around the sizes at which a listpack spends another byte on an entry's length.
    for bytes in (124..128).chain(4094..4098).chain(16376..16381) {
        let key = if bytes == 16378 { "disputed" } else { "wide" };
        run_all(client, &[&format!("XADD {key} {bytes}-0 a {}", "x".repeat(bytes))]);
    }
    run_all(
        client,
        &[
            "XTRIM log MAXLEN 340",
            "XGROUP CREATE log workers 0",
            "XGROUP CREATE log late $",
            "XGROUP CREATECONSUMER log workers idle",
            "XREADGROUP GROUP workers zoe COUNT 3 STREAMS log >",
            "XREADGROUP GROUP workers adam COUNT 200 STREAMS log >",
            "XACK log workers 11988-2",
            "XCLAIM log workers zoe 0 19980-0 RETRYCOUNT 7",
            "XDEL log 20979-1 349650-0",
            "XGROUP CREATE unused group $ MKSTREAM",
            "XADD drained 5-5 a b",
            "XDEL drained 5-5",
            "PEXPIREAT drained 3000000000000",
        ],
    );
    assert_eq!(call(client, &["FUNCTION", "LOAD", LIBRARY]), ["lib"]);
    let expire = |key, field| ["HPEXPIREAT", key, "2900000000123", "FIELDS", "1", field];
    let has_field_ttls = call(client, &expire("hash", "count")) == [":1"];
    if has_field_ttls {
        assert_eq!(call(client, &expire("long-hash", "f7")), [":1"]);
        run_all(client, &["HPEXPIREAT long-hash 2900000099999 FIELDS 2 f8 f2999"]);
    }
    has_field_ttls
}

/// The values that follow these names in a reply.
fn named(reply: &[String], names: &[&str]) -> Vec<String> {
    let pairs = reply.windows(2).filter(|pair| names.contains(&&*pair[0]));
    pairs.map(|pair| pair.join("=")).collect()
}

fn describe_stream(client: &mut Client, key: &str) -> Vec<String> {
    let mut all = call(client, &["XRANGE", key, "-", "+"]);
    let counters = ["length", "last-generated-id", "max-deleted-entry-id", "entries-added"];
    all.extend(named(&call(client, &["XINFO", "STREAM", key]), &counters));
    let groups = call(client, &["XINFO", "GROUPS", key]);
    all.extend(named(&groups, &["name", "pending", "last-delivered-id"]));
    // Redis 7.0 does not send this count to its replicas.
    if key != "jobs" {
        all.extend(named(&groups, &["entries-read"]));
    }
    for group in named(&groups, &["name"]) {
        let group = &group["name=".len()..];
        all.extend(named(&call(client, &["XINFO", "CONSUMERS", key, group]), &["name", "pending"]));
        let pending = call(client, &["XPENDING", key, group, "-", "+", "100000"]);
        all.extend(pending.chunks(4).map(|it| format!("{} {} {}", it[0], it[1], it[3])));
    }
    all
}

fn describe(client: &mut Client, key: &str) -> Vec<String> {
    let kind = call(client, &["TYPE", key]).remove(0);
    let mut all = match &*kind {
        "+string" if key == "visitors" => call(client, &["PFCOUNT", key]),
        "+string" => call(client, &["GET", key]),
        "+list" => call(client, &["LRANGE", key, "0", "-1"]),
        "+set" => call(client, &["SMEMBERS", key]),
        "+zset" => {
            let pairs = call(client, &["ZRANGE", key, "0", "-1", "WITHSCORES"]);
            pairs.chunks(2).map(|it| format!("{} {:?}", it[0], it[1].parse::<f64>())).collect()
        }
        "+hash" => {
            let (pairs, count) = (call(client, &["HGETALL", key]), call(client, &["HLEN", key]));
            let head = ["HPEXPIRETIME", key, "FIELDS", &count[0][1..]];
            let words: Vec<_> =
                head.into_iter().chain(pairs.iter().step_by(2).map(|it| &**it)).collect();
            let times = call(client, &words).into_iter().filter(|it| it.starts_with(':'));
            let fields = pairs.chunks(2).zip(times.chain(std::iter::repeat(":-1".into())));
            fields.map(|(pair, time)| format!("{pair:?} {time}")).collect()
        }
        _ => describe_stream(client, key),
    };
    if matches!(&*kind, "+set" | "+hash") {
        all.sort();
    }
    // A TTL travels as the time that is left.
    let deadline: i64 = call(client, &["PEXPIRETIME", key])[0][1..].parse().expect("a number");
    all.extend([kind, ((deadline + 50_000) / 100_000).to_string()]);
    all
}

/// The description of each key, by its database and name.
pub(super) fn contents(server: &Server) -> BTreeMap<(u8, String), Vec<String>> {
    let (client, mut all) = (&mut server.connect(), BTreeMap::new());
    for database in 0..16 {
        run_all(client, &[&format!("SELECT {database}")]);
        for key in call(client, &["KEYS", "*"]) {
            all.insert((database, key.clone()), describe(client, &key));
        }
    }
    all
}

#[track_caller]
pub(super) fn assert_contents(server: &Server, expected: &BTreeMap<(u8, String), Vec<String>>) {
    let found = contents(server);
    assert_eq!(Vec::from_iter(found.keys()), Vec::from_iter(expected.keys()));
    for ((key, found), expected) in found.iter().zip(expected.values()) {
        let difference = found.iter().zip(expected).find(|(one, other)| one != other);
        assert_eq!((difference, found.len()), (None, expected.len()), "{key:?}");
    }
}

#[track_caller]
pub(super) fn assert_function(server: &Server) {
    assert_eq!(call(&mut server.connect(), &["FCALL", "one", "0"]), [":1"]);
}
