//! Attacks with transactions that never end, that watch or lock many keys, or whose replies are
//! never read.

use std::time::Duration;

use ringlane_harness::Noise;
use ringlane_harness::resp::command;

use super::scene::{Attack, Scene, Setup};
use super::traffic::{at_once, exchange, pour, push};

pub const ATTACKS: [Attack; 4] = [
    Attack { name: "transactions without an end", setup: Setup::Plain, run: endless },
    Attack { name: "a million watched keys", setup: Setup::Plain, run: watchers },
    Attack { name: "transactions for the same keys", setup: Setup::Plain, run: greedy },
    Attack { name: "unread answers of transactions", setup: Setup::Plain, run: unread },
];

const PONG: &[u8] = b"+PONG\r\n";

fn transaction(commands: &[u8]) -> Vec<u8> {
    [&command(&["MULTI"])[..], commands, &command(&["EXEC"])].concat()
}

/// More is collected than there is connection memory.
fn endless(scene: &Scene, _: &mut Noise) {
    let mut streams = scene.connect_many(64);
    let value = "x".repeat(10_000);
    let commands = command(&["SET", "collected", &value]).repeat(20);
    for stream in &mut streams {
        push(stream, &command(&["MULTI"]));
    }
    for _ in 0..20 {
        for stream in &mut streams {
            push(stream, &commands);
        }
    }
    std::thread::sleep(Duration::from_millis(500));
}

fn watchers(scene: &Scene, _: &mut Noise) {
    let streams = scene.connect_many(8);
    for (client, mut stream) in streams.into_iter().enumerate() {
        let mut commands = Vec::new();
        for batch in 0..50 {
            let names: Vec<String> =
                (0..2500).map(|key| format!("watched:{client}:{batch}:{key}")).collect();
            let mut words = vec!["WATCH"];
            words.extend(names.iter().map(String::as_str));
            commands.extend(command(&words));
        }
        commands.extend(command(&["PING"]));
        exchange(&mut stream, &commands, PONG);
    }
}

/// Long transactions lock the same keys of both cores in any order, while others leave in the middle.
fn greedy(scene: &Scene, _: &mut Noise) {
    at_once(8, |client| {
        let keys = (0..1000).map(|key| (key * (client * 2 + 1)) % 1009);
        let commands: Vec<u8> =
            keys.flat_map(|key| command(&["INCR", &format!("wanted:{key}")])).collect();
        let mut stream = scene.connect(client % 2);
        let commands = transaction(&commands);
        pour(&mut stream, &commands.repeat(4), Duration::from_millis(1200));
        if client % 2 == 0 {
            drop(stream);
            return;
        }
        exchange(&mut scene.connect(client % 2), &command(&["PING"]), PONG);
    });
}

fn unread(scene: &Scene, _: &mut Noise) {
    let mut deaf = scene.connect_many(64);
    for stream in &mut deaf {
        let commands = [command(&["GET", scene.large(0)]), command(&["GET", scene.large(1)])];
        push(stream, &transaction(&commands.concat().repeat(8)).repeat(4));
    }
    std::thread::sleep(Duration::from_millis(1000));
}
