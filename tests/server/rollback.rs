//! Tests that a transaction or script that hits a limit is rolled back on every core and on disk.

use ringlane_harness::{Client, Server, resp, scratch_dir};

use crate::scripting::{ask, start};

/// Enough hash tags to have keys on both cores, in either order.
pub const TAGS: [&str; 6] = ["{a}", "{b}", "{c}", "{d}", "{e}", "{f}"];
const RESERVE: &str = "local job = redis.call('LPOP', KEYS[1])
    redis.call('ZADD', KEYS[2], 1, job) return job";

pub fn run(client: &mut Client, command: &str) -> String {
    ask(client, &Vec::from_iter(command.split(' ')))
}

/// Executes commands, separated by semicolons, as a transaction.
pub fn exec(client: &mut Client, commands: &str) -> String {
    assert_eq!(run(client, "MULTI"), "+OK");
    commands.split("; ").for_each(|command| assert_eq!(run(client, command), "+QUEUED"));
    run(client, "EXEC")
}

fn count(client: &mut Client, command: &str) -> usize {
    run(client, command)[1..].parse().expect("an integer")
}

/// Distinct elements of 1,000 bytes.
fn elements(numbers: std::ops::Range<usize>) -> String {
    Vec::from_iter(numbers.map(|number| format!("{number:05}").repeat(200))).join(" ")
}

pub fn push(client: &mut Client, key: &str, length: usize) {
    for first in (0..length).step_by(100) {
        count(client, &format!("RPUSH {key} {}", elements(first..first + 100)));
    }
}

/// Pushes to a list until its shard is full, and returns its length.
fn fill(client: &mut Client, key: &str) -> usize {
    let mut length = 0;
    for batch in [100, 1] {
        while run(client, &format!("RPUSH {key} {}", elements(length..length + batch)))
            .starts_with(':')
        {
            length += batch;
            assert!(length < 50_000, "memory is limited");
        }
    }
    length
}

#[test]
fn a_long_list_is_returned_before_it_is_deleted() {
    let server = start(&[]);
    let (client, list) = (&mut server.connect(), elements(0..2000));
    let script = "EVAL return{redis.call('LRANGE',KEYS[1],0,-1),redis.call('DEL',KEYS[1])} 1 l";
    for commands in ["LRANGE l 0 -1; DEL l", "LPOP l 2000; INCR n", script] {
        push(client, "l", 2000);
        let reply = exec(client, commands);
        assert!(reply == format!("{list} :1"), "{commands}: {reply:.100}");
    }
    push(client, "l", 2000);
    assert!(run(client, script) == format!("{list} :1"));
}

#[test]
fn a_refused_command_neither_evicts_nor_changes_its_own_keys() {
    let directory = scratch_dir("refused-copy");
    let server = start(&["-m", "18", "--log-dir", directory.to_str().expect("UTF-8")]);
    let client = &mut server.connect();
    push(client, "{feed}new", 10_000);
    assert!(run(client, "COPY {feed}new {feed}live").starts_with("-OOM"));
    assert_eq!(exec(client, "LLEN {feed}new; EXISTS {feed}live"), ":10000 :0");
    assert_eq!(run(client, "RENAME {feed}new {feed}live"), "+OK", "it needs no copy");
    let server = start(&["-m", "18"]);
    let client = &mut server.connect();
    for (add, size) in [("HSET", "HLEN"), ("SADD", "SCARD")] {
        for eviction in ["allkeys-lru", "noeviction"] {
            run(client, "FLUSHALL");
            assert_eq!(run(client, &format!("CONFIG SET maxmemory-policy {eviction}")), "+OK");
            // Commands of 200 elements execute at once, and those of 8,000 in slices.
            for batch in [8000, 200] {
                let mut first = 100_000 * batch;
                let (before, refusal) = loop {
                    let before = count(client, &format!("{size} key"));
                    let words = (first..first + batch).map(|it| format!("{it:010}").repeat(100));
                    let reply =
                        run(client, &format!("{add} key {}", Vec::from_iter(words).join(" ")));
                    first += batch;
                    if !reply.starts_with(':') || before > 50_000 {
                        break (before, reply);
                    }
                };
                assert!(refusal.starts_with("-OOM") && before > 0, "{add} {eviction}: {refusal}");
                assert_eq!(
                    count(client, &format!("{size} key")),
                    before,
                    "{add} {eviction} {batch}"
                );
            }
        }
    }
}

#[test]
fn replies_beyond_the_connection_memory_execute_nothing() {
    let server = start(&["--connection-memory", "16m", "-m", "64", "-I", "1m"]);
    let client = &mut server.connect();
    push(client, "l", 9000);
    let reply = exec(client, &format!("INCR n; {}DEL l", "LRANGE l 0 -1; ".repeat(20)));
    assert!(reply.starts_with("-OOM") && reply.ends_with("performed"), "{reply:.100}");
    assert_eq!(exec(client, "LLEN l; EXISTS n"), ":9000 :0");
    assert!(exec(client, "LRANGE l 0 7999; DEL l") == elements(0..8000) + " :1");
}

#[test]
fn a_full_node_loses_no_job() {
    let server = start(&["-m", "8", "--eviction", "none"]);
    let client = &mut server.connect();
    assert_eq!(exec(client, "SADD {q}set a b; SET {q}old kept"), ":2 +OK");
    let jobs = fill(client, "{q}jobs");
    let mut reserved = 0;
    for _ in 0..50 {
        let reply = ask(client, &["EVAL", RESERVE, "2", "{q}jobs", "{q}reserved"]);
        reserved += usize::from(!reply.starts_with("-OOM"));
        run(client, "LMOVE {q}jobs {q}moved LEFT RIGHT");
        exec(client, &format!("LPOP {{q}}jobs; RPUSH {{q}}moved {}", elements(0..1)));
    }
    assert_eq!(reserved, 50, "workers can drain a full queue");
    assert_eq!(count(client, "ZCARD {q}reserved"), reserved);
    let left = count(client, "LLEN {q}jobs");
    assert_eq!(left + reserved + count(client, "LLEN {q}moved"), jobs);
    run(client, "SMOVE {q}set {q}other a");
    assert_eq!(count(client, "SCARD {q}set") + count(client, "SCARD {q}other"), 2);
    for command in ["COPY {q}jobs {q}old REPLACE", "SORT {q}jobs ALPHA STORE {q}old"] {
        assert!(run(client, command).starts_with("-OOM"), "{command}");
        assert_eq!(exec(client, "GET {q}old; LLEN {q}jobs"), format!("kept :{left}"), "{command}");
    }
    for tag in TAGS {
        let reply = run(client, &format!("MSETNX {tag} 1 {{q}}long {}", "x".repeat(900_000)));
        assert!(reply.starts_with("-OOM"), "{reply}");
        assert_eq!(count(client, &format!("EXISTS {tag}")), 0);
    }
    assert_eq!(run(client, "RENAME {q}jobs {q}old"), "+OK");
    assert_eq!(count(client, "LLEN {q}old"), left);
}

fn contents(client: &mut Client) -> Vec<String> {
    let reads = "LRANGE #list 0 -1; TTL #list; HGETALL #hash; MGET #text #new";
    Vec::from_iter(TAGS.map(|tag| exec(client, &reads.replace('#', tag))))
}

#[test]
fn a_limit_on_any_core_rolls_back_all_cores_and_the_log() {
    let directory = scratch_dir("rollback-log");
    let flags = ["--log-dir", directory.to_str().expect("UTF-8"), "--fsync", "always", "-I", "1m"];
    let server = start(&flags);
    let client = &mut server.connect();
    for tag in TAGS {
        push(client, &format!("{tag}list"), 100);
        exec(client, &"HSET #hash a 1; SET #text 1".replace('#', tag));
    }
    let before = contents(client);
    let writes = "LPOP #list 7; EXPIRE #list 99; HSET #hash a 2; INCR #text; SET #new 1";
    let writes = TAGS.map(|tag| writes.replace('#', tag)).join("; ");
    for tag in TAGS {
        for failing in [
            "SETRANGE #text 2000000 x",
            "SETRANGE #text 1040000 x; APPEND #text %",
            "RENAME #list other; SETBIT #text 99999999 1",
            "EVAL redis.call('DEL',KEYS[1])redis.pcall('SETBIT',KEYS[1],99999999,1) 1 #list",
        ] {
            let failing = failing.replace('#', tag).replace('%', &"x".repeat(9000));
            let reply = exec(client, &format!("{writes}; {failing}"));
            assert!(reply.starts_with("-ERR string exceeds"), "{failing:.50}: {reply:.100}");
        }
        assert!(contents(client) == before, "{tag}");
    }
    // Recovery repeats this pop, whose reply is too long for a command outside a transaction.
    push(client, "{a}list", 2000);
    assert!(exec(client, &format!("LPOP {{a}}list 2000; {writes}")).ends_with("+OK"));
    TAGS.iter().for_each(|tag| assert_eq!(count(client, &format!("PERSIST {tag}list")), 1));
    let after = contents(client);
    server.signal("KILL");
    server.ended();
    assert!(contents(&mut start(&flags).connect()) == after);
}

#[test]
fn a_collection_that_shrinks_is_packed_again_unless_that_is_rolled_back() {
    let server = start(&["--script-instructions", "1000000"]);
    let client = &mut server.connect();
    let members = Vec::from_iter((0..1000).map(|number| format!("{number} member{number}")));
    assert_eq!(run(client, &format!("ZADD set {}", members.join(" "))), ":1000");
    let shrink =
        "redis.call('zremrangebyrank', KEYS[1], 2, -1) redis.call('zadd', KEYS[1], 5, 'a')";
    let endless = format!("{shrink} while true do end");
    assert!(ask(client, &["EVAL", &endless, "1", "set"]).contains("--script-instructions"));
    assert_eq!(
        exec(client, "ZCARD set; ZSCORE set member999; OBJECT ENCODING set"),
        ":1000 999 skiplist"
    );
    ask(client, &["EVAL", shrink, "1", "set"]);
    assert_eq!(exec(client, "ZRANGE set 0 -1; OBJECT ENCODING set"), "member0 member1 a listpack");
    assert!(count(client, "MEMORY USAGE set") < 200);
}

#[test]
fn a_script_cannot_catch_a_limit() {
    let server = start(&["-I", "1m"]);
    let mut subscriber = server.connect();
    run(&mut subscriber, "SUBSCRIBE news");
    let client = &mut server.connect();
    for (rest, error) in [
        ("redis.pcall('SET', KEYS[1], ('x'):rep(2e6))", "-ERR string exceeds"),
        ("redis.pcall('MSET', KEYS[1], ('x'):rep(2e6), KEYS[1], 1)", "-ERR string exceeds"),
        ("redis.pcall('GET', ('k'):rep(70000)) while true do end", "-ERR a key has"),
    ] {
        for tag in TAGS {
            let script = format!("redis.call('INCR', KEYS[1]) {rest}");
            let reply = ask(client, &["EVAL", &script, "1", tag]);
            assert!(reply.starts_with(error), "{rest}: {reply}");
        }
        assert_eq!(count(client, "DBSIZE"), 0, "{rest}");
    }
    assert_eq!(run(&mut subscriber, "PING"), "pong ");
}

#[test]
fn ordinary_errors_roll_nothing_back() {
    let server = start(&[]);
    let client = &mut server.connect();
    let reply = exec(client, "INCR n; LPOP n; INCR n");
    assert!(reply.starts_with(":1 -WRONGTYPE") && reply.ends_with(":2"), "{reply}");
    for rest in ["redis.call('LPOP', KEYS[1])", "error('no')", "return {err = 'OOM of my own'}"] {
        let script = format!("redis.call('INCR', KEYS[1]) {rest}");
        assert!(ask(client, &["EVAL", &script, "1", "n"]).starts_with('-'));
    }
    assert_eq!(run(client, "GET n"), "5");
}

#[test]
fn a_flush_commits_the_commands_before_it() {
    let server = start(&["-I", "1m"]);
    let client = &mut server.connect();
    let reply =
        exec(client, "SET a 1; SWAPDB 0 1; FLUSHDB; SET b 1; SWAPDB 1 2; SETBIT c 99999999 1");
    assert!(reply.contains("after its last flush"), "{reply}");
    assert_eq!(exec(client, "DBSIZE; SELECT 1; GET a"), ":0 +OK 1");
}

#[test]
fn a_snapshot_holds_no_write_that_is_rolled_back() {
    let directory = scratch_dir("rollback-snapshot");
    let flags = ["--snapshot-dir", directory.to_str().expect("UTF-8"), "--script-time-limit", "1s"];
    let server = start(&flags);
    let [mut client, mut other] = [(); 2].map(|()| server.connect());
    push(&mut client, "l", 100);
    let script = "redis.call('DEL', KEYS[1]) while true do end";
    std::thread::scope(|scope| {
        let running = scope.spawn(|| ask(&mut client, &["EVAL", script, "1", "l"]));
        let is_deleted = |server: &Server| server.stat("curr_items") == 0 || running.is_finished();
        server.wait_for("the deletion", is_deleted);
        assert_eq!(run(&mut other, "SAVE"), "+OK");
    });
    server.signal("KILL");
    server.ended();
    assert_eq!(count(&mut start(&flags).connect(), "LLEN l"), 100);
}

#[test]
fn a_script_does_not_evict_a_declared_key_that_it_has_yet_to_use() {
    let server = Server::start(&["-t", "1", "-m", "16", "--eviction", "fifo"]);
    let (client, value) = (&mut server.connect(), "v".repeat(4000));
    (0..6000).for_each(|key| assert_eq!(run(client, &format!("SET k{key} {value}")), "+OK"));
    let oldest = (0..6000).find(|key| count(client, &format!("EXISTS k{key}")) == 1).unwrap();
    let script = "for i = 1, 300 do redis.call('SET', KEYS[1] .. i, ARGV[1]) end \
                  return redis.call('EXISTS', KEYS[2]) + 10 * redis.call('EXISTS', ARGV[2])";
    let [declared, other] = [oldest, oldest + 1].map(|key| format!("k{key}"));
    let reply = ask(client, &["EVAL", script, "2", "new", &declared, &value, &other]);
    assert_eq!(reply, ":1", "only the undeclared key is gone");
}

#[test]
fn a_limit_undoes_the_swaps_of_a_script_back_to_its_last_flush() {
    let directory = scratch_dir("rollback-swaps");
    let flags = ["--log-dir", directory.to_str().expect("UTF-8"), "--fsync", "always", "-I", "1m"];
    let server = start(&flags);
    let client = &mut server.connect();
    let names = |client: &mut Client| {
        let names = exec(client, "SELECT 2; GET name; SELECT 1; GET name; SELECT 0; GET name");
        names.replace("+OK ", "")
    };
    let failing = |client: &mut Client, calls: &[&str]| {
        let calls = calls.iter().chain(&["SETBIT long 99999999 1"]);
        let calls = calls.map(|call| format!("redis.call('{}')", call.replace(' ', "', '")));
        ask(client, &["EVAL", &Vec::from_iter(calls).join("\n"), "0"])
    };
    exec(client, "SELECT 2; SET name c; SELECT 1; SET name b; SELECT 0; SET name a");
    let reply = failing(client, &["SET name x", "SWAPDB 0 1", "SET name y", "SWAPDB 1 2"]);
    assert!(reply.starts_with('-') && !reply.contains("flush"), "{reply}");
    assert_eq!(names(client), "c b a");

    let reply = failing(client, &["SWAPDB 0 1", "SELECT 3", "FLUSHDB", "SWAPDB 1 2"]);
    assert!(reply.contains("after its last flush"), "{reply}");
    assert_eq!(names(client), "c a b");

    // Swaps of the transaction and of its scripts, on both sides of a script's flush.
    let reply = exec(
        client,
        "SWAPDB 0 2; EVAL redis.call('SWAPDB',0,1) 0; SELECT 3; EVAL redis.call('FLUSHDB') 0; \
         SWAPDB 0 1; EVAL redis.call('SWAPDB',1,2) 0; SETBIT long 99999999 1",
    );
    assert!(reply.contains("after its last flush"), "{reply}");
    assert_eq!(names(client), "b c a");
    server.signal("KILL");
    server.ended();
    assert_eq!(names(&mut start(&flags).connect()), "b c a");
}

/// A use of each write that Redis runs on a full node. `#` is a tag, and `%` another.
const WRITES_WHEN_FULL: &str = "BLMPOP 1 1 #list LEFT; BLPOP #list 1; BRPOP #list 1; \
    BZMPOP 1 1 #ranks MIN; BZPOPMAX #ranks 1; BZPOPMIN #ranks 1; DEL #a; DELEX #b; DELIFEQ #c 1; \
    EXPIRE #list 900; EXPIREAT #set 4000000000; GEORADIUS #ranks 0 0 1 m; \
    GEORADIUSBYMEMBER #ranks 20 1 m; GETDEL #d; GETEX #e EX 900; HDEL #hash 1; \
    HEXPIRE #hash 900 FIELDS 1 2; HEXPIREAT #hash 4000000000 FIELDS 1 3; HGETDEL #hash FIELDS 1 4; \
    HGETEX #hash EX 900 FIELDS 1 5; HPERSIST #hash FIELDS 1 2; HPEXPIRE #hash 900000 FIELDS 1 6; \
    HPEXPIREAT #hash 4000000000000 FIELDS 1 7; LMPOP 1 #list LEFT; LPOP #list; LREM #list 1 20; \
    LTRIM #list 1 -1; MOVE #f 1; PERSIST #list; PEXPIRE #hash 900000; \
    PEXPIREAT #ranks 4000000000000; RENAME #g %G; RENAMENX #h %H; RPOP #list; SMOVE #set %done 1; \
    SPOP #set; SREM #set 2; UNLINK #i; XREADGROUP GROUP g c COUNT 5 STREAMS #log >; XACK #log g 1; \
    XACKDEL #log g IDS 1 2; XAUTOCLAIM #log g d 0 3 COUNT 1; XCLAIM #log g d 0 4; XDEL #log 9; \
    XDELEX #log IDS 1 10; XGROUP DELCONSUMER #log g c; XGROUP SETID #log g 0; \
    XGROUP DESTROY #log g; XTRIM #log MAXLEN 9; ZMPOP 1 #ranks MIN; ZPOPMAX #ranks; ZPOPMIN #ranks; \
    ZREM #ranks 10; ZREMRANGEBYLEX #ranks [11 [11; ZREMRANGEBYRANK #ranks 0 0; \
    ZREMRANGEBYSCORE #ranks 12 12; JSON.DEL #json $[0]; JSON.FORGET #json; JSON.CLEAR #json; \
    JSON.ARRPOP #json; JSON.ARRTRIM #json $ 1 9; RM 0 COUNT 100; \
    EVAL return(redis.call('RENAME',KEYS[1],KEYS[2])) 2 #j %J";

/// Fills the node with strings of `bytes`, until it refuses 200 in a row.
fn fill_with_strings(client: &mut Client, bytes: usize, next: &mut usize) {
    let value = "x".repeat(bytes);
    loop {
        let set = |number| resp::command(&["SET", &format!("{number:07}"), &value]);
        client.send(&Vec::from_iter((*next..*next + 200).flat_map(set)));
        *next += 200;
        if (0..200).filter(|_| client.line() == "+OK").count() == 0 {
            return;
        }
    }
}

#[test]
fn a_full_node_renames_a_long_value_between_its_shards() {
    let server = start(&["-m", "64", "--eviction", "none"]);
    let client = &mut server.connect();
    assert_eq!(run(client, &format!("SET {{a}}text {}", "x".repeat(2 << 20))), "+OK");
    push(client, "{a}list", 2000);
    let mut next = 0;
    let mut counts = Vec::new();
    for (from, to) in TAGS.iter().cycle().zip(TAGS.iter().cycle().skip(1)).take(2 * TAGS.len()) {
        fill_with_strings(client, 8000, &mut next);
        counts.push(count(client, "DBSIZE"));
        for name in ["text", "list"] {
            let rename = format!("RENAME {from}{name} {to}{name}");
            assert_eq!(run(client, &rename), "+OK", "{rename}");
        }
    }
    assert_eq!(exec(client, "STRLEN {a}text; LLEN {a}list"), ":2097152 :2000");
    assert!(counts.iter().all(|count| *count < counts[0] * 21 / 20), "{counts:?}");
}

#[test]
fn the_overdraft_of_a_full_node_does_not_add_up_over_restarts() {
    let directory = crate::lifecycle::scratch("overdrafts");
    let flags =
        ["-m", "8", "--eviction", "none", "--snapshot-dir", crate::snapshots::text(&directory)];
    let mut server = start(&flags);
    let members = Vec::from_iter((0..16_000).map(|number| number.to_string()));
    for members in members.chunks(1000) {
        count(&mut server.connect(), &format!("SADD set {}", members.join(" ")));
    }
    fill_with_strings(&mut server.connect(), 200, &mut 0);
    for members in members.chunks(2000) {
        let client = &mut server.connect();
        for member in members {
            run(client, &format!("SMOVE set {member:x<240} {member}"));
        }
        let keys = count(client, "DBSIZE");
        crate::snapshots::stop(server);
        server = start(&flags);
        assert_eq!(count(&mut server.connect(), "DBSIZE"), keys);
    }
}

#[test]
fn a_full_node_runs_every_write_that_is_not_marked_denyoom() {
    let server = start(&["-m", "16", "--eviction", "none"]);
    let client = &mut server.connect();
    for name in run(client, "COMMAND LIST").split(' ') {
        let flags = ask(client, &["COMMAND", "INFO", name]);
        let is_due = flags.contains("+write") && !flags.contains("+denyoom");
        let start = format!("{} ", name.to_uppercase().replace('|', " "));
        let is_tried = WRITES_WHEN_FULL.split("; ").any(|line| line.starts_with(&start));
        assert!(!is_due || is_tried || matches!(name, "evalsha" | "fcall"), "{name} is not tried");
    }
    let mut next = 0;
    for (line, tags) in WRITES_WHEN_FULL.split("; ").zip(TAGS.windows(2).cycle()) {
        // The overdraft is limited, so each command gets a node that has not used it.
        assert_eq!(run(client, "FLUSHALL"), "+OK");
        let strings = ('a'..='j').map(|key| format!("SET #{key} {}", "x".repeat(100)));
        let adds = "RPUSH #list ?; SADD #set ?; ZADD #ranks ? ?; HSET #hash ? 1; XADD #log ? a 1";
        let adds = (1..=40).map(|number| adds.replace('?', &number.to_string()));
        let group = "XGROUP CREATE #log g 0; XREADGROUP GROUP g c COUNT 5 STREAMS #log >";
        let document = format!("JSON.SET #json $ [{}]", ["1234567"; 200].join(","));
        let keys = Vec::from_iter(strings.chain(adds).chain([group.into(), document]));
        exec(client, &keys.join("; ").replace('#', tags[0]));
        [8000, 100, 1].into_iter().for_each(|bytes| fill_with_strings(client, bytes, &mut next));
        let line = line.replace('#', tags[0]).replace('%', tags[1]);
        let reply = run(client, &line);
        assert!(!reply.starts_with('-'), "{line}: {reply}");
    }
}
