//! Tests that a node runs its cores on as few threads as its load needs, and that clients do not
//! notice when the cores move.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use ringlane::server::host::allowed_cpus;
use ringlane_harness::{Client, Server, cpu, free_port, scratch_dir, skip_unless, wait_for};

/// The threads that run the cores.
fn threads(client: &mut Client) -> BTreeSet<String> {
    let stats = client.stats_of("cores").into_iter();
    stats.filter(|(name, _)| name.ends_with(":thread")).map(|(_, thread)| thread).collect()
}

/// The value of `--cpus` for four cores that share one CPU.
fn four_cores() -> String {
    vec![allowed_cpus()[0].to_string(); 4].join(",")
}

/// A server whose cores move all the time, in a build with debug assertions.
fn restless(flags: &[&str]) -> Server {
    let port = free_port();
    let mut command = ringlane_harness::ringlane();
    command.env("RINGLANE_TEST_MOVE_CORES", "1").args(["-m", "128"]);
    command.args(["--cpus", &four_cores(), "--pin", "off"]);
    Server::spawn(command.args(["-l", "127.0.0.1", "-p", &port.to_string()]).args(flags), port)
}

#[test]
fn an_idle_node_uses_one_thread_unless_its_cores_have_dedicated_cpus() {
    let server = Server::listening(&["--cpus", &four_cores()]);
    wait_for("one thread", || threads(&mut server.connect()).len() == 1);
    let server = Server::listening(&["--cpus", &four_cores(), "--consolidate", "off"]);
    let mut client = server.connect();
    assert!((0..200).all(|_| threads(&mut client).len() == 4));
    let allowed = allowed_cpus();
    skip_unless!(allowed.len() >= 2, "two CPUs");
    let server = Server::listening(&["--cpus", &format!("{},{}", allowed[0], allowed[1])]);
    let mut client = server.connect();
    assert!((0..200).all(|_| threads(&mut client).len() == 2));
}

#[test]
#[ignore = "takes long: .ci/run slow"]
fn the_number_of_threads_follows_the_load() {
    let _cpu = cpu::exclusive();
    skip_unless!(allowed_cpus().len() >= 2, "two CPUs");
    let server = Server::listening(&["-t", "2"]);
    let mut observer = server.connect();
    wait_for("one thread", || threads(&mut observer).len() == 1);
    let mut clients = Vec::from_iter((0..16).map(|_| server.connect()));
    wait_for("a second thread", || {
        for (key, client) in clients.iter_mut().enumerate() {
            client.send(format!("EVAL \"for i = 1, 1000000 do end\" 1 {key}\r\n").as_bytes());
        }
        clients.iter_mut().for_each(|client| assert_eq!(client.line(), "$-1"));
        threads(&mut observer).len() == 2
    });
    wait_for("one thread again", || threads(&mut observer).len() == 1);
}

/// Sends pipelines of several kinds until `end` is set. Returns the number of transfers.
fn work(mut client: Client, number: usize, end: &AtomicBool) -> u64 {
    let script = "\"redis.call('decr', KEYS[1]) return redis.call('incr', KEYS[2])\"";
    let (value, mut round) = (format!("{number}").repeat(200_000), 0);
    while !end.load(Relaxed) {
        round += 1;
        let (debit, key) = (format!("debit{}", round % 4), format!("key{number}-{}", round % 8));
        client.send(format!("INCR own{number}\r\nEVAL {script} 2 {debit} credit\r\n").as_bytes());
        client.send(&ringlane_harness::resp::command(&["SET", &key, &value]));
        client.send(format!("RENAME {key} {key}-new\r\nGETDEL {key}-new\r\n").as_bytes());
        assert_eq!(client.line(), format!(":{round}"));
        assert!(client.line().starts_with(':'));
        assert_eq!([client.line(), client.line(), client.line()], ["+OK", "+OK", "$200000"]);
        assert!(client.line() == value);
    }
    round
}

#[test]
fn clients_and_the_log_lose_nothing_while_cores_move() {
    skip_unless!(cfg!(debug_assertions), "a debug build, whose cores move on request");
    let directory = scratch_dir("moving-cores");
    let logged = ["--log-dir", directory.to_str().unwrap(), "--fsync", "always"];
    for flags in [&[][..], &logged] {
        let (server, end) = (restless(flags), AtomicBool::new(false));
        server.await_loading();
        let mut blocked = server.connect();
        blocked.send(b"BLPOP queue 0\r\n");
        let transfers: u64 = std::thread::scope(|scope| {
            let clients = (0..4).map(|number| (server.connect(), number, &end));
            let clients =
                clients.map(|(it, number, end)| scope.spawn(move || work(it, number, end)));
            let clients = Vec::from_iter(clients);
            let (mut observer, mut last, mut moves) = (server.connect(), BTreeSet::new(), 0);
            let moved = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
                wait_for("forty moves", || {
                    let now = threads(&mut observer);
                    moves += usize::from(std::mem::replace(&mut last, now.clone()) != now);
                    moves >= 40
                });
            }));
            end.store(true, Relaxed);
            moved.expect("the cores move");
            clients.into_iter().map(|it| it.join().expect("every reply is right")).sum()
        });
        assert_eq!(server.connect().ask("RPUSH queue job"), ":1");
        assert_eq!(blocked.line(), "*2");
        let stale = server.connect().stats_of("cores");
        assert!(stale.iter().all(|(name, it)| !name.ends_with(":stale_completions") || it == "0"));
        let server = if flags.is_empty() {
            server
        } else {
            drop(server);
            restless(flags)
        };
        server.await_loading();
        let balance = |key: &str| server.connect().ask(&format!("INCRBY {key} 0"))[1..].parse();
        assert_eq!(balance("credit"), Ok(transfers as i64));
        let debits = (0..4).map(|number| balance(&format!("debit{number}")).unwrap());
        assert_eq!(debits.sum::<i64>(), -(transfers as i64));
    }
}
