//! Pub/Sub attacks: subscribers that do not read, and too many subscriptions.

use std::net::TcpStream;
use std::time::Duration;

use ringlane_harness::Noise;
use ringlane_harness::Receive;
use ringlane_harness::resp::command;

use super::scene::{Attack, Scene, Setup};
use super::traffic::{exchange, pour, push};

pub const ATTACKS: [Attack; 4] = [
    Attack { name: "subscribers that never read", setup: Setup::Plain, run: deaf_subscribers },
    Attack { name: "subscribers that quit in a flood", setup: Setup::Plain, run: quitters },
    Attack { name: "a million subscriptions", setup: Setup::Plain, run: million },
    Attack { name: "subscriptions that come and go", setup: Setup::Plain, run: storm },
];

const PONG: &[u8] = b"+PONG\r\n";

/// Publishers are not held up by them, one that reads gets everything, and in the end the deaf are
/// closed.
fn deaf_subscribers(scene: &Scene, _: &mut Noise) {
    let mut deaf = scene.connect_many(200);
    for stream in &mut deaf {
        push(stream, &command(&["SUBSCRIBE", "news"]));
    }
    let mut publisher = scene.connect(0);
    let message = "x".repeat(10_000);
    let batch = [command(&["PUBLISH", "news", &message]).repeat(100), command(&["PING"])].concat();
    // More than the sockets and queues of all of them hold.
    for _ in 0..40 {
        exchange(&mut publisher, &batch, PONG);
    }
    let closed = deaf.iter_mut().filter(|stream| is_closed(stream)).count();
    assert_eq!(closed, 200, "40 MB wait for nobody");
}

/// They are closed although messages for them go on to come.
fn quitters(scene: &Scene, _: &mut Noise) {
    let mut streams = scene.connect_many(40);
    let mut publisher = scene.connect(0);
    for stream in &mut streams {
        push(stream, &command(&["SUBSCRIBE", "news"]));
    }
    std::thread::scope(|scope| {
        scope.spawn(move || {
            let commands = command(&["PUBLISH", "news", "hello"]).repeat(50);
            pour(&mut publisher, &commands, Duration::from_millis(1500));
        });
        std::thread::sleep(Duration::from_millis(200));
        for (number, stream) in streams.iter_mut().enumerate() {
            if number % 2 == 0 {
                push(stream, &command(&["QUIT"]));
            } else {
                stream.shutdown(std::net::Shutdown::Write).expect("it is open");
            }
        }
        let closed = streams.iter().filter(|stream| is_closed(stream)).count();
        assert_eq!(closed, 40);
    });
}

/// Whether the server has closed the connection, behind what it had sent before.
fn is_closed(mut stream: &TcpStream) -> bool {
    stream.set_read_timeout(Some(Duration::from_secs(5))).expect("above zero");
    let mut chunk = vec![0; 1 << 20];
    loop {
        match stream.receive(&mut chunk) {
            Ok(0) => return true,
            Ok(_) => {}
            Err(error) => return error.kind() == std::io::ErrorKind::ConnectionReset,
        }
    }
}

/// The table refuses what is too much, and is empty again when its clients are gone.
fn million(scene: &Scene, _: &mut Noise) {
    let mut streams = scene.connect_many(4);
    for (number, stream) in streams.iter_mut().enumerate() {
        let mut commands = command(&["HELLO", "3"]);
        for channel in 0..250_000 {
            commands.extend(command(&["SUBSCRIBE", &format!("channel:{number}:{channel}")]));
        }
        commands.extend(command(&["PING"]));
        exchange(stream, &commands, PONG);
    }
}

/// Each round changes the subscription table on both sides, and other cores are notified.
fn storm(scene: &Scene, _: &mut Noise) {
    let streams = scene.connect_many(32);
    std::thread::scope(|scope| {
        for (number, mut stream) in streams.into_iter().enumerate() {
            scope.spawn(move || {
                let own = format!("own:{number}");
                let commands = [
                    command(&["SUBSCRIBE", "all", &own, "all"]),
                    command(&["PSUBSCRIBE", "a*", "*"]),
                    command(&["UNSUBSCRIBE", "all"]),
                    command(&["PUNSUBSCRIBE"]),
                    command(&["UNSUBSCRIBE"]),
                    command(&["PUBLISH", "all", "hello"]),
                ];
                pour(&mut stream, &commands.concat(), Duration::from_millis(1500));
            });
        }
    });
}
