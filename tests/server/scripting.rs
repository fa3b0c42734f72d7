//! Tests scripts on a real server: atomicity across cores, limits, ACL permissions and persistence.

use ringlane_harness::{Client, Server, resp};

const ON: [&str; 2] = ["--cpus", "0,0"];

pub fn start(flags: &[&str]) -> Server {
    Server::start(&[&ON, flags].concat())
}

/// Returns the elements of the next reply, separated by spaces.
pub fn reply(client: &mut Client) -> String {
    let line = client.line();
    match (line.as_bytes()[0], line[1..].parse::<usize>()) {
        (b'*' | b'>', Ok(count)) => Vec::from_iter((0..count).map(|_| reply(client))).join(" "),
        (b'%', Ok(count)) => Vec::from_iter((0..2 * count).map(|_| reply(client))).join(" "),
        (b'$', Ok(bytes)) => String::from_utf8_lossy(&client.take(bytes + 2)[..bytes]).into(),
        _ => line,
    }
}

pub fn ask(client: &mut Client, words: &[&str]) -> String {
    client.send(&resp::command(words));
    reply(client)
}

#[test]
fn nobody_sees_a_script_half_done() {
    // With many rounds it takes several turns.
    const MOVE: &str =
        "for i = 1, ARGV[1] do redis.call('decr', KEYS[1]) redis.call('incr', KEYS[2]) end
        return redis.call('get', KEYS[1]) + redis.call('get', KEYS[2])";
    let server = start(&[]);
    let banks: Vec<[String; 2]> = (0..8)
        .map(|bank| {
            ["from", "to"]
                .map(|it| if bank < 4 { format!("{{{bank}}}{it}") } else { format!("{bank}{it}") })
        })
        .collect();
    std::thread::scope(|scope| {
        for rounds in ["1", "1", "200", "200"] {
            let (mut client, banks) = (server.connect(), &banks);
            scope.spawn(move || {
                for [from, to] in banks.iter().cycle().take(24) {
                    assert_eq!(ask(&mut client, &["EVAL", MOVE, "2", from, to, rounds]), ":0");
                }
            });
        }
    });
    for [_, to] in &banks {
        assert_eq!(ask(&mut server.connect(), &["GET", to]), "1206");
    }
}

#[test]
fn a_script_may_use_undeclared_keys_of_any_core() {
    let server = start(&["--pinned-databases", "1"]);
    let client = &mut server.connect();
    let count = "local n = 0 for i = 1, 64 do n = n + (redis.pcall('set', ARGV[1] .. i, 1).ok and 1 or 0) end return n";
    assert_eq!(ask(client, &["EVAL", count, "1", "{tag}", "{tag}"]), ":64");
    assert_eq!(ask(client, &["EVAL", count, "0", "key"]), ":64");
    assert_eq!(ask(client, &["EVAL", count, "1", "{tag}", "key"]), ":64");
    for command in [
        "'rename', i, KEYS[1]",
        "'copy', i, KEYS[1]",
        "'msetnx', i, 1, '{tag}new' .. i, 1",
        "'renamenx', KEYS[1], 'key' .. i",
    ] {
        let script = format!("for i = 1, 64 do redis.pcall({command}) end");
        let reported = ask(client, &["EVAL", &script, "1", "{tag}1"]);
        assert_eq!(reported, "$-1", "{command}");
    }
    ask(client, &["SELECT", "1"]);
    assert_eq!(ask(client, &["EVAL", count, "1", "any", "key"]), ":64");
}

#[test]
fn commands_of_a_script_may_take_slices() {
    let server = start(&[]);
    let script = "local t = {} for i = 1, 5000 do t[i] = i end
        for i = 1, 4 do redis.call('rpush', KEYS[1], unpack(t)) end";
    let reading =
        "return {#redis.call('lrange', KEYS[1], 0, -1), redis.call('lrem', KEYS[1], 0, 7)}";
    let client = &mut server.connect();
    for key in ["a", "b", "c", "d", "e", "f"] {
        assert_eq!(ask(client, &["EVAL", script, "1", key]), "$-1");
        assert_eq!(ask(client, &["EVAL", reading, "1", key]), ":20000 :4");
    }
    let renaming = "for i = 1, 3000 do redis.call('rpush', KEYS[1], ('x'):rep(1000)) end
        return {redis.call('rename', KEYS[1], KEYS[2]), redis.call('llen', KEYS[1]), redis.call('llen', KEYS[2])}";
    assert_eq!(ask(client, &["EVAL", renaming, "2", "old", "new"]), "+OK :0 :3000");
}

#[test]
fn nobody_hears_of_the_key_in_which_a_result_waits() {
    let server = start(&[]);
    let [mut client, mut listener, mut walker] = [(); 3].map(|()| server.connect());
    let id = ask(&mut listener, &["CLIENT", "ID"]);
    ask(&mut listener, &["SUBSCRIBE", "__redis__:invalidate"]);
    ask(
        &mut client,
        &["EVAL", "for i = 1, 5000 do redis.call('sadd', KEYS[1], 'm' .. i) end", "1", "{a}set"],
    );
    assert_eq!(
        ask(&mut client, &["CLIENT", "TRACKING", "ON", "BCAST", "REDIRECT", &id[1..]]),
        "+OK"
    );
    client.send(&resp::command(&["SUNIONSTORE", "{a}set", "{a}set", "{a}other"]));
    (0..50).for_each(|_| assert_eq!(ask(&mut walker, &["KEYS", "*staging"]), ""));
    assert_eq!([reply(&mut client), ask(&mut client, &["SET", "{a}last", "1"])], [":5000", "+OK"]);
    let reported = std::iter::repeat_with(|| reply(&mut listener));
    reported.inspect(|it| assert!(!it.contains("staging"), "{it}")).find(|it| it.contains("last"));
}

#[test]
fn a_script_without_an_end_is_told_of_and_killed() {
    let server = start(&["--script-busy-after", "10ms", "--script-time-limit", "10m"]);
    let (stuck, other) = (&mut server.connect(), &mut server.connect());
    stuck.send(&resp::command(&[
        "EVAL",
        "while true do pcall(redis.call, 'get', KEYS[1]) end",
        "1",
        "key",
    ]));
    server.wait_for("BUSY", |server| ask(&mut server.connect(), &["PING"]).starts_with("-BUSY"));
    assert!(ask(other, &["GET", "key"]).starts_with("-BUSY"));
    assert_eq!(ask(other, &["SCRIPT", "KILL"]), "+OK");
    assert!(reply(stuck).contains("killed by user"));
    assert_eq!(ask(stuck, &["GET", "key"]), "$-1");
}

#[test]
fn a_transaction_does_not_wait_for_scripts_on_other_keys() {
    let server = start(&["--script-busy-after", "10m", "--script-time-limit", "10m"]);
    let script = "while not redis.call('get', KEYS[1]) do for i = 1, 1e5 do end end";
    let mut stuck = Vec::from_iter((0..12).map(|_| server.connect()));
    for (number, client) in stuck.iter_mut().enumerate() {
        // So many keys lie on both threads. A script that begins inline locks its whole shard.
        let keys = Vec::from_iter((0..40).map(|key| format!("script{number}:{key}")));
        let words = ["EVAL", script, "40"].into_iter().chain(keys.iter().map(String::as_str));
        client.send(&resp::command(&Vec::from_iter(words)));
    }
    let client = &mut server.connect();
    for number in 0..ringlane_seeded::cases(40, 200) {
        client.send(format!("MULTI\r\nINCR counter{number}\r\nEXEC\r\n").as_bytes());
        assert_eq!([(); 3].map(|()| reply(client)), ["+OK", "+QUEUED", ":1"]);
    }
}

#[test]
fn transactions_are_discarded_while_a_busy_script_has_all_keys() {
    let server = start(&[
        "--script-busy-after",
        "10ms",
        "--script-time-limit",
        "10m",
        "--script-instructions",
        "9000000000000",
    ]);
    let [mut stuck, mut early, mut late] = [(); 3].map(|()| server.connect());
    for client in [&mut early, &mut late] {
        assert_eq!(ask(client, &["MULTI"]), "+OK");
        assert_eq!(ask(client, &["INCR", "key"]), "+QUEUED");
    }
    stuck.send(&resp::command(&["EVAL", "while true do end", "0"]));
    server.wait_for("BUSY", |server| ask(&mut server.connect(), &["PING"]).starts_with("-BUSY"));
    assert!(
        ask(&mut early, &["EXEC"]).starts_with("-EXECABORT Transaction discarded because of: BUSY")
    );
    assert!(ask(&mut late, &["INCR", "key"]).starts_with("-BUSY"));
    assert_eq!(ask(&mut early, &["SCRIPT", "KILL"]), "+OK");
    assert!(reply(&mut stuck).contains("killed by user"));
    assert!(ask(&mut late, &["EXEC"]).contains("previous errors"));
    assert_eq!(ask(&mut late, &["GET", "key"]), "$-1");
}

#[test]
fn limits_end_a_script_and_roll_back_its_writes() {
    let server = start(&["--script-time-limit", "1s", "--script-memory", "2MiB"]);
    let client = &mut server.connect();
    for (rest, limit) in
        [("while true do end", "--script-time-limit"), ("return ('a'):rep(3e6)", "--script-memory")]
    {
        let reported =
            ask(client, &["EVAL", &format!("redis.call('incr', KEYS[1]) {rest}"), "1", "key"]);
        assert!(reported.contains(limit), "{reported}");
    }
    assert_eq!(ask(client, &["GET", "key"]), "$-1");
    let server = start(&["--script-instructions", "2000000"]);
    let looping =
        |rounds| ask(&mut server.connect(), &["EVAL", "for i = 1, ARGV[1] do end", "0", rounds]);
    assert_eq!(looping("1500000"), "$-1");
    assert!(looping("2500000").contains("--script-instructions"));
}

#[test]
fn statistics_count_as_those_of_redis() {
    let server = start(&[]);
    let [mut client, mut other] = [(); 2].map(|()| server.connect());
    for line in [
        "EVAL return(redis.error_reply('MADE_UP\\32code')) 0",
        "RPUSH a x",
        "RPOPLPUSH a b",
        "MULTI",
        "GET c",
        "EXEC",
    ] {
        ask(&mut client, &Vec::from_iter(line.split(' ')));
    }
    assert!(ask(&mut other, &["CLIENT", "LIST"]).contains("cmd=exec"));
    let reported = ask(&mut other, &["INFO", "errorstats", "persistence"]);
    for line in ["errorstat_MADE_UP:count=1", "rdb_changes_since_last_save:2"] {
        assert!(reported.lines().any(|it| it == line), "{reported}");
    }
}

#[test]
fn each_command_needs_the_rights_of_the_user() {
    let server = Server::listening(&[&ON[..], &["--requirepass", "secret"]].concat());
    let client = &mut server.connect();
    assert_eq!(ask(client, &["AUTH", "secret"]), "+OK");
    let user = "ACL SETUSER eve on >word +@all -del ~own* &news db=0";
    assert_eq!(ask(client, &Vec::from_iter(user.split(' '))), "+OK");
    assert_eq!(ask(client, &["AUTH", "eve", "word"]), "+OK");
    let mut call = |command: &str| {
        let words = ["EVAL", "return redis.call(unpack(ARGV))", "0"].into_iter();
        ask(client, &Vec::from_iter(words.chain(command.split(' '))))
    };
    assert_eq!([call("set own 1"), call("publish news x")], ["+OK", ":0"]);
    for command in [
        "get other",
        "set other 1",
        "del own",
        "mget own other",
        "rename own other",
        "sunion own other",
        "blpop other 0",
        "sort own by other*",
        "select 1",
        "move own 1",
        "copy own own db 1",
        "publish other x",
        "flushall",
        "keys *",
    ] {
        assert!(call(command).starts_with("-NOPERM"), "{command}");
    }
    for command in
        ["config get *", "acl setuser eve allkeys", "eval 1 0", "multi", "subscribe news"]
    {
        assert!(call(command).contains("not allowed from script"), "{command}");
    }
    server.wait_for("the log of refusals", |_| {
        let client = &mut server.connect();
        ask(client, &["AUTH", "secret"]);
        ask(client, &["ACL", "LOG", "100"]).contains("reason channel context lua object other")
    });
}

#[test]
fn what_a_script_does_reaches_subscribers_and_those_who_wait() {
    let server = start(&[]);
    let [mut subscriber, mut waiter, mut client] = [(); 3].map(|()| server.connect());
    assert_eq!(ask(&mut subscriber, &["SUBSCRIBE", "news"]), "subscribe news :1");
    for key in ["a", "b", "c", "d"] {
        waiter.send(&resp::command(&["BLPOP", key, "0"]));
        let script =
            "redis.call('publish', 'news', KEYS[1]) return redis.call('rpush', KEYS[1], 'job')";
        assert_eq!(ask(&mut client, &["EVAL", script, "1", key]), ":1");
        assert_eq!(reply(&mut subscriber), format!("message news {key}"));
        assert_eq!(reply(&mut waiter), format!("{key} job"));
    }
}

#[test]
fn functions_and_what_they_have_written_outlive_the_process() {
    let directory = std::env::temp_dir().join(format!("ringlane-scripts-{}", std::process::id()));
    let path = |name: &str| directory.join(name).display().to_string();
    let flags =
        ["--snapshot-dir", &path("snapshots"), "--log-dir", &path("log"), "--fsync", "always"];
    let library = "#!lua name=counting\nredis.register_function('count', function(keys, rounds)
        for i = 2, rounds[1] do redis.call('incr', keys[1]) end return redis.call('incr', keys[1]) end)";
    for (first, before) in [(true, 0), (false, 2001)] {
        let server = start(&flags);
        let client = &mut server.connect();
        if first {
            assert_eq!(ask(client, &["FUNCTION", "LOAD", library]), "counting");
            let other = library.replace("count", "other");
            assert_eq!(ask(client, &["FUNCTION", "LOAD", &other]), "othering");
            assert_eq!(ask(client, &["FUNCTION", "DELETE", "othering"]), "+OK");
        }
        assert_eq!(ask(client, &["FCALL", "other", "0"]), "-ERR Function not found");
        for key in ["a", "b", "c", "d"] {
            assert_eq!(ask(client, &["FCALL", "count", "1", key, "1"]), format!(":{}", before + 1));
            assert_eq!(
                ask(client, &["FCALL", "count", "1", key, "2000"]),
                format!(":{}", before + 2001)
            );
        }
        server.signal("KILL");
        server.ended();
    }
    std::fs::remove_dir_all(directory).expect("it is ours");
}

#[test]
fn commands_and_scripts_take_more_keys_than_one_step_of_planning() {
    let server = start(&[]);
    let client = &mut server.connect();
    let keys: Vec<String> = (0..1000).map(|number| format!("key:{number}")).collect();
    let mut with_keys = |before: &[&str], each: &[&str], after: &[&str]| {
        let words = keys.iter().flat_map(|key| [&[&key[..]], each].concat());
        let words = before.iter().copied().chain(words).chain(after.iter().copied());
        ask(client, &Vec::from_iter(words))
    };
    assert_eq!(with_keys(&["MSETEX", "1000"], &["v"], &["NX", "EX", "100"]), ":1");
    assert_eq!(with_keys(&["EXISTS"], &[], &[]), ":1000");
    assert_eq!(with_keys(&["BITOP", "AND", "target"], &[], &[]), ":1");
    let fill =
        "for _, key in ipairs(KEYS) do redis.call('del', key) redis.call('sadd', key, key) end";
    assert_eq!(with_keys(&["EVAL", fill, "1000"], &[], &[]), "$-1");
    assert_eq!(with_keys(&["ZUNIONSTORE", "key:999", "1000"], &[], &["AGGREGATE", "MIN"]), ":1000");
}
