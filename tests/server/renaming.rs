//! Tests that RENAME and MOVE leave a long value where it is, if its new key is in the same shard.

use std::time::Duration;

use ringlane_harness::{Client, resp};

use crate::rollback::{TAGS, exec, push, run};
use crate::scripting::{reply, start};

const OVERLONG: &str = "SETBIT {a}bits 99999999 1";

/// Stores a list of 1 MB, a sorted set with a TTL and a string of 500 KB.
pub fn fill(client: &mut Client) {
    push(client, "{a}list", 1000);
    let members = Vec::from_iter((0..3000).map(|it| format!("{it} member{it}"))).join(" ");
    let commands = "EXPIREAT {a}ranks 3000000000; SETRANGE {a}text 499997 end";
    assert_eq!(exec(client, &format!("ZADD {{a}}ranks {members}; {commands}")), ":3000 :1 :500000");
}

pub fn contents(client: &mut Client) -> String {
    let reads = "LRANGE {a}list 0 -1; ZRANGE {a}ranks 0 -1; EXPIRETIME {a}ranks; GET {a}text";
    exec(client, &format!("{reads}; DBSIZE"))
}

#[test]
fn a_value_of_most_of_the_memory_is_renamed_within_its_shard_or_stays() {
    for eviction in ["none", "lru"] {
        let server = start(&["-m", "24", "--eviction", eviction]);
        let client = &mut server.connect();
        push(client, "{a}", 16_000);
        let (mut name, mut refusals) = ("{a}a-name-that-needs-a-larger-chunk".to_owned(), 0);
        let commands = format!("EXPIRE {{a}} 999; MOVE {{a}} 3; SELECT 3; RENAMENX {{a}} {name}");
        assert_eq!(exec(client, &commands), ":1 :1 +OK :1");
        for target in (0..40).map(|number| format!("list{number}")) {
            match run(client, &format!("RENAME {name} {target}")) {
                reply if reply == "+OK" => name = target,
                reply => refusals += usize::from(reply.starts_with("-OOM")),
            }
            assert_eq!(exec(client, &format!("LLEN {name}; DBSIZE")), ":16000 :1");
        }
        assert!((1..40).contains(&refusals), "the keys are on both shards");
    }
}

#[test]
fn renamings_are_rolled_back_with_the_writes_around_them() {
    let server = start(&["-I", "1m"]);
    let client = &mut server.connect();
    fill(client);
    let (before, long) = (contents(client), "n".repeat(300));
    for commands in [
        "RENAME {a}list {a}new; LPOP {a}new 500; RPUSH {a}list x",
        "LPOP {a}list 500; DEL {a}text; RENAME {a}list {a}text; DEL {a}text",
        "RENAME {a}list {a}t; RENAME {a}ranks {a}list; RENAME {a}t {a}ranks; PERSIST {a}list",
        "RENAME {a}text {a}#; SETRANGE {a}# 7 x; APPEND {a}# y; RENAME {a}# {a}text",
        "LPOP {a}list 500; LSET {a}list 0 x; RENAME {a}list {a}#; RPOP {a}# 100",
        "MOVE {a}text 1; MOVE {a}ranks 1; ZADD {a}ranks 1 other",
    ] {
        let reply = exec(client, &format!("{}; {OVERLONG}", commands.replace('#', &long)));
        assert!(reply.starts_with("-ERR string exceeds"), "{commands}: {reply:.100}");
        assert!(contents(client) == before, "{commands}");
    }
    assert_eq!(exec(client, "SELECT 1; DBSIZE"), "+OK :0");
}

#[test]
fn a_renamed_list_wakes_clients_and_has_the_events_of_a_short_one() {
    let server = start(&["--notify-keyspace-events", "Egn"]);
    let [mut client, mut subscriber] = [(); 2].map(|()| server.connect());
    run(&mut subscriber, "PSUBSCRIBE __keyevent@*");
    for (tag, length) in TAGS.into_iter().zip([0, 100]) {
        push(&mut client, tag, length);
        run(&mut client, &format!("RPUSH {tag} last"));
        let mut blocked = server.connect();
        blocked.send(format!("SELECT 1\r\nBRPOP {tag}new 0\r\n").as_bytes());
        assert_eq!(reply(&mut blocked), "+OK");
        assert_eq!(exec(&mut client, &"RPUSH # x; RENAME # #new".replace('#', tag))[..1], *":");
        assert_eq!(run(&mut client, &format!("MOVE {tag}new 1")), ":1");
        assert_eq!(reply(&mut blocked), format!("{tag}new x"));
        let events = "0__:new #, 0__:new #new, 0__:rename_from #, 0__:rename_to #new, \
            1__:new #new, 0__:move_from #new, 1__:move_to #new";
        for event in events.replace('#', tag).split(", ") {
            assert_eq!(reply(&mut subscriber).rsplit_once('@').expect("a channel").1, event);
        }
    }
}

#[test]
fn a_scan_lists_the_old_names_until_the_transaction_ends() {
    let server = start(&["--script-busy-after", "1m", "--script-instructions", "9000000000000"]);
    let [mut client, mut stuck] = [(); 2].map(|()| server.connect());
    fill(&mut client);
    let script = "redis.call('RENAME', KEYS[1], KEYS[2]) redis.call('RENAME', KEYS[3], KEYS[4])
        while true do end";
    let long = format!("{{a}}{}", "n".repeat(300));
    stuck.send(&resp::command(&["EVAL", script, "4", "{a}text", &long, "{a}list", "{a}l"]));
    for _ in 0..20 {
        std::thread::sleep(Duration::from_millis(10));
        let listed = run(&mut client, "SCAN 0 COUNT 100000");
        let mut names = Vec::from_iter(listed.split(' '));
        names.sort_unstable();
        assert_eq!(names, ["0", "{a}list", "{a}ranks", "{a}text"]);
    }
}
