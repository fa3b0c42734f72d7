//! Tests warm restart by killing the process at random while a client writes and tracks the values
//! that each key may hold.

use std::time::Duration;

use ringlane_harness::{Client, Noise, Server, resp};

use super::Home;
use crate::snapshots::{redis, several_cores};

const STRINGS: usize = 300;
/// With the lists, which follow the strings.
const KEYS: usize = STRINGS + 8;
const BATCH: usize = 40;
const ROUNDS: usize = 12;

/// A string is one element; a key without any is missing.
type Content = Vec<String>;

/// The next command for a key, whose effect `content` gets.
fn change(number: usize, content: &mut Content, random: &mut Noise) -> Vec<u8> {
    let longest = [40, 40, 600, 600, 600, 600, 600, 50_000][random.below(8) as usize];
    let longest = if number < STRINGS && (longest < 1000 || number < 10) { longest } else { 400 };
    let (key, new) = (
        format!("key{number}"),
        format!("{:08x}", random.next() as u32).repeat(1 + random.below(longest / 8) as usize),
    );
    match (number < STRINGS, random.below(10)) {
        (true, 0) => {
            content.clear();
            resp::command(&["DEL", &key])
        }
        (true, 1) => {
            *content = vec![content.concat() + &new];
            resp::command(&["APPEND", &key, &new])
        }
        (true, _) => {
            *content = vec![new.clone()];
            resp::command(&["SET", &key, &new, "EX", "1000"])
        }
        (false, 0) if content.len() > 30 => {
            content.drain(..20);
            resp::command(&["LTRIM", &key, "20", "-1"])
        }
        (false, _) => {
            content.push(new.clone());
            resp::command(&["RPUSH", &key, &new])
        }
    }
}

/// Writes until the node is gone. Leaves for each key what it was last known to hold, and what it may have got since.
fn write(mut client: Client, possible: &mut [Vec<Content>], random: &mut Noise) {
    loop {
        let pick = |_| {
            if random.below(4) == 0 {
                STRINGS + random.below(8) as usize
            } else {
                random.below(STRINGS as u64) as usize
            }
        };
        let (keys, mut commands): (Vec<_>, _) = ((0..BATCH).map(pick).collect(), Vec::new());
        for &number in &keys {
            let mut content = possible[number].last().unwrap().clone();
            commands.extend(change(number, &mut content, random));
            possible[number].push(content);
        }
        client.try_send(&commands);
        for number in keys {
            let Some(reply) = client.line_if_open() else { return };
            assert!(!reply.starts_with('-'), "{reply}");
            possible[number].remove(0);
        }
    }
}

fn read(client: &mut Client, number: usize) -> Content {
    if number < STRINGS {
        return Some(redis(client, &format!("GET key{number}")))
            .into_iter()
            .filter(|it| it != "$-1")
            .collect();
    }
    let count = redis(client, &format!("LRANGE key{number} 0 -1"))[1..].parse().unwrap();
    (0..count).map(|_| [client.line(), client.line()][1].clone()).collect()
}

/// The cores whose memory a node has dropped.
fn dropped(home: &Home, server: &Server) -> usize {
    home.await_line(server, "ready on");
    assert!(!home.log().contains("damaged"), "{}", home.log());
    home.log().matches("in the middle of a write").count()
}

/// Waits until each core that has kept its memory trusts it.
fn await_walks(home: &Home, server: &Server) {
    let kept = server.stat("threads") as usize - dropped(home, server);
    server.wait_for("the walks", |_| home.log().matches("has verified").count() == kept);
}

#[test]
fn after_a_kill_under_load_a_core_has_all_that_it_has_acknowledged_or_nothing() {
    let seed = ringlane_seeded::seed();
    let rounds = std::env::var("RINGLANE_KILLS").map_or(ROUNDS, |it| it.parse().unwrap());
    let (home, mut random) = (Home::new("killing"), Noise::new(seed));
    let (flags, mut possible) = (["-m", "24"], vec![vec![Content::new()]; KEYS]);
    let (mut server, mut round, mut whole) = (home.start(&flags), 0, 0);
    // It has not seen anything unless some process has kept all of its cores.
    while round < rounds || whole == 0 {
        assert!(round < rounds + 100, "no process has kept its items");
        let (client, pause) = (server.connect(), Duration::from_micros(random.below(150_000)));
        std::thread::scope(|scope| {
            scope.spawn(|| write(client, &mut possible, &mut random));
            std::thread::sleep(pause);
            server.signal("KILL");
        });
        server.ended();
        server = home.start(&flags);
        let (has_lost, mut client) = (dropped(&home, &server) > 0, server.connect());
        for (number, possible) in possible.iter_mut().enumerate() {
            let found = read(&mut client, number);
            let is_right = possible.contains(&found) || has_lost && found.is_empty();
            assert!(is_right, "key{number} in round {round} of seed {seed}: {}", home.log());
            *possible = vec![found];
        }
        await_walks(&home, &server);
        (round, whole) = (round + 1, whole + usize::from(!has_lost));
    }
    println!("{whole} of {round} kills have left all cores");
}

#[test]
fn a_transaction_that_a_kill_has_cut_leaves_no_old_value_beside_a_new_one() {
    let (home, keys) = (Home::new("cut"), 0..16);
    let mut server = home.start(&[]);
    for round in 0..8 {
        let mut client = server.connect();
        let mut transact = |number: u32| {
            let mut commands = resp::command(&["MULTI"]);
            for key in keys.clone() {
                commands.extend(resp::command(&[
                    "SET",
                    &format!("key{key}"),
                    &format!("{round} {number}"),
                ]));
            }
            client.try_send(&[commands, resp::command(&["EXEC"])].concat());
            (0..2 + 2 * keys.len()).all(|_| client.line_if_open().is_some())
        };
        assert!(transact(0));
        std::thread::scope(|scope| {
            scope.spawn(|| (1..).find(|number| !transact(*number)));
            server.signal("KILL");
        });
        server.ended();
        server = home.start(&[]);
        let (has_lost, mut client) = (dropped(&home, &server) > 0, server.connect());
        let mut found: Vec<_> = keys.clone().map(|key| read(&mut client, key)).collect();
        assert!(has_lost || !found.contains(&Content::new()), "{found:?}");
        found.retain(|content| !content.is_empty());
        assert!(found.iter().all(|content| *content == found[0]), "{found:?}");
        await_walks(&home, &server);
    }
}

/// Kills a node while a script has changed one of its shards, and returns the number of the next
/// process's keys.
fn keys_after_a_cut_script(name: &str, flags: &[&str]) -> u64 {
    let home = Home::new(name);
    let server = home.start(&[flags, &["--script-busy-after", "10ms"]].concat());
    let (mut slow, mut client) = (server.connect(), server.connect());
    (0..100).for_each(|number| client.store(&format!("key{number}"), b"1"));
    slow.send(&resp::command(&["EVAL", "redis.call('incr', KEYS[1]) while 1 do end", "1", "key0"]));
    server.wait_for("the script", |_| redis(&mut server.connect(), "PING").starts_with("-BUSY"));
    server.signal("KILL");
    server.ended();
    let server = home.start(flags);
    assert_eq!(dropped(&home, &server), 1);
    server.stat("curr_items")
}

#[test]
fn a_node_that_may_not_evict_keeps_all_shards_or_none() {
    assert_eq!(keys_after_a_cut_script("whole", &["--eviction", "none"]), 0);
    if several_cores() != "1" {
        let partial = ["--eviction", "none", "--allow-partial-load"];
        assert!((1..100).contains(&keys_after_a_cut_script("partial", &partial)));
        assert!((1..100).contains(&keys_after_a_cut_script("cache", &[])));
    }
}
