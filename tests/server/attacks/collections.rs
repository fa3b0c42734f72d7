//! Attacks on collections: short commands that cause much work, and clients that block on many
//! keys.

use std::time::Duration;

use ringlane_harness::Noise;
use ringlane_harness::resp::command;

use super::scene::{Attack, Scene, Setup};
use super::traffic::{exchange, push};

pub const ATTACKS: [Attack; 2] = [
    Attack { name: "one element again and again", setup: Setup::Plain, run: amplified },
    Attack { name: "waits for many keys", setup: Setup::Plain, run: waits },
];

fn amplified(scene: &Scene, _: &mut Noise) {
    let mut streams = scene.connect_many(32);
    let fill = [command(&["HSET", "amplified", "f", &"x".repeat(20_000)]), command(&["PING"])];
    exchange(&mut streams[0], &fill.concat(), b"+PONG\r\n");
    let commands = [
        command(&["HRANDFIELD", "amplified", "-1000000", "WITHVALUES"]),
        command(&[&["HMGET", "amplified"][..], &["f"; 2000]].concat()),
        command(&["HRANDFIELD", "amplified", "-50", "WITHVALUES"]).repeat(200),
    ];
    for stream in &mut streams {
        push(stream, &commands.concat());
    }
    std::thread::sleep(Duration::from_millis(500));
}

fn waits(scene: &Scene, _: &mut Noise) {
    let mut streams = scene.connect_many(800);
    for (client, stream) in streams.iter_mut().enumerate() {
        let keys = (0..250).map(|key| format!("{client}:{key:0230}"));
        let words: Vec<String> =
            ["BLPOP".into()].into_iter().chain(keys).chain(["0".into()]).collect();
        push(stream, &command(&words));
    }
    std::thread::sleep(Duration::from_secs(1));
}
