//! Tests that a transaction or script is one step of a standalone node: it has one time, its messages
//! keep its order, and no command sees it half done.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use ringlane_harness::{Client, Server, resp};

use crate::rollback::{TAGS, exec, run};
use crate::scripting::{ask, reply, start};

/// Keeps a script busy for 300 ms.
const SPIN: &str = "local t = os.clock() while os.clock() - t < 0.3 do end";

/// Two cores, each on a thread of its own.
fn threaded(flags: &[&str]) -> Server {
    start(&[&["--consolidate", "off"], flags].concat())
}

fn send(client: &mut Client, commands: &str) {
    let encoded = |command: &str| resp::command(&Vec::from_iter(command.split(' ')));
    client.send(&Vec::from_iter(commands.split("; ").flat_map(encoded)));
}

/// Repeats `write` on one connection while `read` runs on another.
fn beside(server: &Server, write: impl Fn(&mut Client, usize) + Sync, read: impl Fn(&mut Client)) {
    struct Done<'d>(&'d AtomicBool);
    impl Drop for Done<'_> {
        fn drop(&mut self) {
            self.0.store(true, Relaxed);
        }
    }
    let (is_done, mut writer) = (AtomicBool::new(false), server.connect());
    write(&mut writer, 0);
    std::thread::scope(|scope| {
        let rounds = (1..1_000_000).take_while(|_| !is_done.load(Relaxed));
        scope.spawn(|| rounds.for_each(|round| write(&mut writer, round)));
        let _done = Done(&is_done);
        read(&mut server.connect());
    });
}

#[test]
fn a_relative_expiry_time_counts_from_when_the_transaction_executes() {
    let server = start(&[]);
    let (slow, client) = (&mut server.connect(), &mut server.connect());
    // The script holds the node by the time that the first reply arrives.
    send(slow, "PING");
    slow.send(&resp::command(&["EVAL", SPIN, "0"]));
    assert_eq!(reply(slow), "+PONG");
    let commands = "MULTI; SET a 0 PX 100 NX; INCR a; PTTL a; SET b 1; PEXPIRE b 100; PTTL b; \
        SET c 1 PX 100 GET; PTTL c; GETEX c PX 90; PTTL c; SET d 1 PXAT 4102444800000; PEXPIRETIME d";
    send(client, &format!("{commands}; EXEC"));
    commands.split("; ").for_each(|_| drop(reply(client)));
    assert_eq!(reply(client), "+OK :1 :100 +OK :1 :100 $-1 :100 1 :90 +OK :4102444800000");
}

#[test]
fn no_key_expires_within_a_script() {
    let server = start(&[]);
    let script = format!(
        "local began = redis.call('time') redis.call('set', KEYS[1], 0, 'px', 50) {SPIN}
        local same = table.concat(began) == table.concat(redis.call('time'))
        return {{redis.call('incr', KEYS[1]), redis.call('pttl', KEYS[1]), same}}"
    );
    let client = &mut server.connect();
    assert_eq!(ask(client, &["EVAL", &script, "1", "counter"]), ":1 :50 :1");
    assert_eq!(run(client, "EXISTS counter"), ":0");
}

#[test]
fn messages_arrive_in_the_order_in_which_their_transactions_took_effect() {
    const SCRIPT: &str = "return redis.call('publish', 'news', redis.call('incr', KEYS[1]))";
    for server in [start(&[]), threaded(&[])] {
        let mut subscribers = [server.connect(), server.connect()];
        subscribers.iter_mut().for_each(|it| drop(run(it, "SUBSCRIBE news")));
        std::thread::scope(|scope| {
            for mut client in [(); 4].map(|()| server.connect()) {
                let mut publish = move |_| ask(&mut client, &["EVAL", SCRIPT, "1", "count"]);
                scope.spawn(move || (0..250).for_each(|round| assert_eq!(publish(round), ":2")));
            }
        });
        for subscriber in &mut subscribers {
            (1..=1000).for_each(|it| assert_eq!(reply(subscriber), format!("message news {it}")));
        }
        let commands = "PUBLISH news 1; EVAL return(redis.call('publish','news',2)) 0; \
            PUBLISH other 0; SET key 1; PUBLISH news 3";
        assert_eq!(exec(&mut server.connect(), commands), ":2 :2 :0 +OK :2");
        assert_eq!(exec(&mut server.connect(), "PUBLISH news 4"), ":2");
        (1..=4).for_each(|it| assert_eq!(reply(&mut subscribers[0]), format!("message news {it}")));
    }
}

#[test]
fn keys_dbsize_and_mget_see_no_transaction_or_flush_in_part() {
    let server = threaded(&[]);
    let all = |round| TAGS.map(|tag| format!("SET {tag} {round}")).join("; ");
    let write = |client: &mut Client, round: usize| match round % 4 {
        1 => drop(exec(client, &TAGS.map(|tag| format!("DEL {tag}")).join("; "))),
        3 => drop(run(client, "FLUSHALL")),
        _ => drop(exec(client, &all(round))),
    };
    beside(&server, write, |client| {
        for _ in 0..300 {
            let (size, keys) = (run(client, "DBSIZE"), run(client, "KEYS *"));
            assert!(size == ":0" || size == ":6", "{size}");
            assert!([0, 6].contains(&keys.split_whitespace().count()), "{keys}");
            let values = run(client, &format!("MGET {}", TAGS.join(" ")));
            let values = Vec::from_iter(values.split(' '));
            assert!(values.iter().all(|value| *value == values[0]), "{values:?}");
        }
    });
}

#[test]
fn a_scan_lists_the_keys_of_a_running_script_as_they_were_before_it() {
    let server = start(&[]);
    let (slow, client) = (&mut server.connect(), &mut server.connect());
    run(client, "RPUSH {a}kept 1");
    let script = format!(
        "redis.call('rename', KEYS[1], KEYS[2]) {SPIN} return redis.call('rename', KEYS[2], KEYS[1])"
    );
    let is_done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let reply = ask(slow, &["EVAL", &script, "2", "{a}kept", "{a}temporary"]);
            is_done.store(true, Relaxed);
            assert_eq!(reply, "+OK");
        });
        while !is_done.load(Relaxed) {
            assert_eq!(run(client, "SCAN 0 TYPE list"), "0 {a}kept");
            assert_eq!(run(client, "RANDOMKEY"), "{a}kept");
        }
    });
}

#[test]
fn a_long_mget_is_not_torn() {
    let server = threaded(&["-m", "256"]);
    let write = |client: &mut Client, round: usize| {
        let change = |tag| format!("SETRANGE {tag} 1999990 {round:010}");
        exec(client, &TAGS.map(change).join("; "));
    };
    beside(&server, write, |client| {
        for _ in 0..5 {
            let values = run(client, &format!("MGET {}", TAGS.join(" ")));
            let ends = Vec::from_iter(values.split(' ').map(|value| &value[1_999_990..]));
            assert_eq!(ends, [ends[0]; 6]);
        }
    });
}
