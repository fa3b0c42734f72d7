//! Tests that clients cannot notice a node's threads: pipelines keep their order, and a blocked
//! client gets its element before any other command.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use ringlane_harness::resp::command;
use ringlane_harness::{Client, Server};

use crate::rollback::{TAGS, run};
use crate::scripting::{reply, start};

const THREADS: [&str; 2] = ["--consolidate", "off"];

/// Sends commands, separated by semicolons, in one piece.
fn send(client: &mut Client, commands: &str) -> usize {
    let commands = commands.split("; ").map(|it| command(&Vec::from_iter(it.split(' '))));
    let commands = Vec::from_iter(commands);
    client.send(&commands.concat());
    commands.len()
}

fn pipeline(client: &mut Client, commands: &str) -> Vec<String> {
    (0..send(client, commands)).map(|_| reply(client)).collect()
}

/// Raises one key after the other, while readers go through them in reverse. A later key must never
/// be ahead of an earlier one. `padding` lengthens a value by its number.
fn race(server: &Server, padding: fn(u32) -> usize) {
    let set_all = |number: u32| {
        let value = format!("{number}.{}", "0".repeat(padding(number)));
        TAGS.map(|key| format!("SET {key} {value}")).join("; ")
    };
    let reversed = Vec::from_iter(TAGS.into_iter().rev());
    let gets = Vec::from_iter(reversed.iter().map(|key| format!("GET {key}"))).join("; ");
    let reads = [
        gets.clone(),
        gets.replace("; ", "; SET mixed 1; "),
        format!("MGET {}", reversed.join(" ")),
        format!("MULTI; {gets}; EXEC"),
    ];
    let (mut writer, is_done) = (server.connect(), &AtomicBool::new(false));
    pipeline(&mut writer, &set_all(0));
    std::thread::scope(|scope| {
        for read in &reads {
            let mut reader = server.connect();
            scope.spawn(move || {
                while !is_done.load(Relaxed) {
                    let replies = pipeline(&mut reader, read).join(" ");
                    let numbers = replies.split(' ').filter_map(|it| it.split_once('.'));
                    let numbers = Vec::from_iter(numbers.map(|it| it.0.parse::<u32>().unwrap()));
                    assert!(
                        numbers.len() == TAGS.len() && numbers.is_sorted(),
                        "{read}: {numbers:?}"
                    );
                }
            });
        }
        (1..=1000).for_each(|number| _ = pipeline(&mut writer, &set_all(number)));
        is_done.store(true, Relaxed);
    });
}

#[test]
fn the_writes_of_a_pipeline_become_visible_in_order() {
    race(&start(&THREADS), |_| 0);
}

#[test]
fn so_do_values_that_exceed_their_reply_limit_or_arrive_in_pieces() {
    race(&start(&THREADS), |number| if number % 100 < 3 { 100_000 } else { 0 });
}

#[test]
fn a_mixed_pipeline_gets_errors_for_the_long_values_that_cannot_be_buffered() {
    let server = start(&[&THREADS[..], &["-m", "256", "--connection-memory", "8MiB"]].concat());
    let (client, value) = (&mut server.connect(), "v".repeat(1 << 20));
    TAGS.iter().for_each(|key| assert_eq!(run(client, &format!("SET {key} {value}")), "+OK"));
    let gets = TAGS.map(|key| format!("GET {key}")).join("; ");
    let short = gets.replace("; ", "x; SET written 1; ") + "x";
    (0..50).for_each(|_| _ = pipeline(client, &short));
    let replies = pipeline(client, &format!("{}; SET written 2", [&gets[..]; 4].join("; ")));
    let (last, values) = replies.split_last().unwrap();
    assert!(values.iter().all(|it| *it == value || it.starts_with("-OOM connection memory")));
    assert!(values.contains(&value) && last == "+OK");
    assert!(values.iter().any(|it| *it != value), "24 MiB do not fit");
    assert!(pipeline(client, &[&gets[..]; 4].join("; ")).iter().all(|it| *it == value));
}

#[test]
fn no_command_comes_between_a_push_and_the_client_that_waits_for_it() {
    let waits = [
        ("BLPOP KEY 0", "RPUSH KEY job", "LPOP KEY", "$-1"),
        ("BLPOP KEY 0", "RPUSH KEY job", "LLEN KEY", ":0"),
        ("BLPOP KEY 0", "RPUSH KEY job", "RPOPLPUSH KEY other", "$-1"),
        ("BLPOP KEY 0", "RPUSH KEY job", "MULTI; LPOP KEY; EXEC", "$-1"),
        (
            "BLPOP KEY 0",
            "MULTI; RPUSH KEY job; EXEC",
            "EVAL return(redis.call('LPOP',KEYS[1])) 1 KEY",
            "$-1",
        ),
        ("BLMOVE KEY taken LEFT LEFT 0", "RPUSH KEY job", "LPOP KEY", "$-1"),
        ("BLMOVE KEY taken LEFT LEFT 0", "RPUSH KEY job", "BLMOVE KEY other LEFT LEFT 0.01", "*-1"),
        ("BZPOPMIN KEY 0", "ZADD KEY 1 job", "ZPOPMIN KEY", ""),
    ];
    for flags in [&[][..], &THREADS] {
        let server = start(flags);
        let (waiter, pusher) = (&mut server.connect(), &mut server.connect());
        for (key, (wait, push, steal, nothing)) in
            TAGS.iter().flat_map(|key| waits.map(|it| (key, it)))
        {
            send(waiter, &wait.replace("KEY", key));
            server.wait_for("the client to block", |server| {
                server.connect().info("clients").contains("total_blocking_keys:1")
            });
            let replies = pipeline(
                pusher,
                &format!("{push}; {steal}")
                    .replace("KEY ", &format!("{key} "))
                    .replace(" KEY", &format!(" {key}")),
            );
            assert_eq!(replies.last().unwrap(), nothing, "{steal} after {wait} on {key}");
            assert!(reply(waiter).contains("job"));
            server.wait_for("the client to leave its queue", |server| {
                server.connect().info("clients").contains("total_blocking_keys:0")
            });
        }
    }
}
