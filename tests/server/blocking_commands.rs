//! Tests blocking commands: each element reaches exactly one blocked client, and no element is
//! lost.

use std::collections::HashSet;
use std::time::{Duration, Instant};

use ringlane_harness::resp::command;
use ringlane_harness::{Client, Server};

/// Returns the strings of the next reply, which is an array, nil or an integer.
fn reply(client: &mut Client) -> Vec<String> {
    let line = client.line();
    let Some(count) = line.strip_prefix('*') else { return vec![line] };
    let Ok(count) = count.parse::<usize>() else { return Vec::new() };
    let words = (0..count).map(|_| {
        assert!(client.line().starts_with('$'));
        client.line()
    });
    words.collect()
}

fn ask(client: &mut Client, words: &[&str]) -> Vec<String> {
    client.send(&command(words));
    reply(client)
}

fn blocked_clients(server: &Server) -> u64 {
    let info = server.connect().info("clients");
    let count = info.lines().find_map(|line| line.strip_prefix("blocked_clients:"));
    count.and_then(|count| count.parse().ok()).expect("INFO has the field")
}

#[test]
fn clients_that_wait_with_further_requests_keep_no_long_element_from_others() {
    let server = Server::start(&["-t", "1", "-m", "64", "--connection-memory", "4MiB"]);
    let (mut worker, job) = (server.connect(), "j".repeat(20_000));
    assert_eq!(ask(&mut worker, &["RPUSH", "jobs", &job]), [":1"]);
    let mut hoarders: Vec<Client> = (0..400).map(|_| server.connect()).collect();
    hoarders.iter_mut().for_each(|client| client.send(&command(&["BLPOP", "never", "0"])));
    server.wait_for("all to block", |server| blocked_clients(server) == 400);
    for client in &mut hoarders {
        client.try_send(&command(&["PING"]).repeat(4500));
        ask(&mut worker, &["PING"]);
    }
    assert_eq!(ask(&mut worker, &["BLPOP", "jobs", "20"]), ["jobs", &job]);
}

#[test]
fn who_waits_longest_is_served_first_and_whoever_has_left_loses_nothing() {
    let server = Server::start(&["-t", "2", "-m", "64"]);
    let mut producer = server.connect();
    let mut waiting: Vec<Client> =
        (0..6).map(|_| waiter(&server, &["BLPOP", "first", "second", "third", "0"])).collect();
    drop(waiting.remove(1));
    drop(waiting.remove(0));
    server.wait_for("two to be gone", |server| blocked_clients(server) == 4);
    for (number, client) in waiting.iter_mut().enumerate() {
        let (key, value) = (["second", "third", "first"][number % 3], number.to_string());
        ask(&mut producer, &["RPUSH", key, &value]);
        assert_eq!(reply(client), [key, &value]);
    }
    assert_eq!(ask(&mut producer, &["EXISTS", "first", "second", "third"]), [":0"]);
}

#[test]
fn of_two_clients_that_find_one_long_element_the_other_waits() {
    let server = Server::start(&["-t", "1", "-m", "64"]);
    let mut producer = server.connect();
    for bytes in [1000, 20_000, 40_000, 400_000] {
        let long = "x".repeat(bytes);
        ask(&mut producer, &["RPUSH", "list", &long]);
        let mut clients = [server.connect(), server.connect()];
        clients.iter_mut().for_each(|client| assert_eq!(ask(client, &["PING"]), ["+PONG"]));
        // Both commands arrive in one turn.
        server.signal("STOP");
        clients.iter_mut().for_each(|client| client.send(b"BLPOP list 0\r\n"));
        server.signal("CONT");
        server.wait_for("one to wait", |server| blocked_clients(server) == 1);
        ask(&mut producer, &["RPUSH", "list", "short"]);
        let mut lengths = clients.map(|mut client| reply(&mut client)[1].len());
        lengths.sort_unstable();
        assert_eq!(lengths, ["short".len(), bytes]);
    }
}

#[test]
fn a_wait_ends_in_time() {
    let server = Server::start(&["-t", "2", "-m", "64", "--idle-timeout", "1"]);
    let mut client = server.connect();
    let begun = Instant::now();
    assert!(ask(&mut client, &["BRPOP", "none", "other", "0.5"]).is_empty());
    let lasted = begun.elapsed();
    assert!(lasted > Duration::from_millis(490) && lasted < Duration::from_secs(5), "{lasted:?}");
    assert_eq!(ask(&mut client, &["RPUSH", "list", "a", "b"]), [":2"]);
    assert_eq!(ask(&mut client, &["BRPOP", "none", "list", "0"]), ["list", "b"]);
    assert_eq!(ask(&mut client, &["ZADD", "ranking", "2", "x"]), [":1"]);
    assert_eq!(ask(&mut client, &["BZPOPMIN", "ranking", "0"]), ["ranking", "x", "2"]);
}

#[test]
fn every_job_of_a_queue_is_done_once() {
    const JOBS: usize = 6000;
    let server = Server::start(&["-t", "2", "-m", "64"]);
    let done = std::thread::scope(|scope| {
        let workers: Vec<_> = (0..12)
            .map(|_| {
                scope.spawn(|| {
                    let (mut client, mut done) = (server.connect(), Vec::new());
                    loop {
                        let job = ask(&mut client, &["BRPOP", "urgent", "usual", "rest", "0"]);
                        match job[1].as_str() {
                            "end" => return done,
                            job => done.push(job.to_owned()),
                        }
                    }
                })
            })
            .collect();
        let producers = [0, 1, 2].map(|producer| {
            let server = &server;
            scope.spawn(move || {
                let mut client = server.connect();
                for job in (producer..JOBS).step_by(3) {
                    let (key, job) = (["urgent", "usual", "rest"][job % 7 % 3], job.to_string());
                    // Some come in a transaction, as from Celery.
                    if job.ends_with('7') {
                        client.send(&command(&["MULTI"]));
                        client.send(&command(&["LPUSH", key, &job]));
                        client.send(&command(&["EXEC"]));
                        (0..4).for_each(|_| drop(client.line()));
                    } else {
                        client.send(&command(&["LPUSH", key, &job]));
                        client.line();
                    }
                }
            })
        });
        producers.into_iter().for_each(|producer| producer.join().expect("no panic"));
        let mut last = server.connect();
        let begun = Instant::now();
        while ask(&mut last, &["EXISTS", "urgent", "usual", "rest"]) != [":0"] {
            assert!(begun.elapsed() < Duration::from_secs(60), "jobs are left");
            std::thread::sleep(Duration::from_millis(20));
        }
        (0..workers.len()).for_each(|_| drop(ask(&mut last, &["LPUSH", "rest", "end"])));
        let done = workers.into_iter().map(|worker| worker.join().expect("it has not failed"));
        done.flatten().collect::<Vec<String>>()
    });
    let different: HashSet<&String> = done.iter().collect();
    assert_eq!((done.len(), different.len()), (JOBS, JOBS));
}

#[test]
fn transactions_on_the_same_keys_hold_nobody_up() {
    let server = Server::start(&["-t", "2", "-m", "64"]);
    let keys: Vec<String> = (0..4).map(|key| format!("list-{key}")).collect();
    let keys = &keys;
    std::thread::scope(|scope| {
        for first in 0..48 {
            let mut client = server.connect();
            scope.spawn(move || {
                for round in 0..100 {
                    let [one, other] =
                        [first + round, first + 3 * round + 1].map(|at| &keys[at % 4]);
                    let mut requests = command(&["MULTI"]);
                    requests.extend(command(&["RPUSH", one, "x"]));
                    requests.extend(command(&["RPOP", other]));
                    requests.extend(command(&["EXEC"]));
                    requests.extend(command(&["BLPOP", other, one, "0.01"]));
                    requests.extend(command(&["ECHO", "end"]));
                    client.send(&requests);
                    while client.line() != "end" {}
                }
            });
        }
    });
}

/// A client that has probably begun to wait. If it has not, the tests still hold.
fn waiter(server: &Server, words: &[&str]) -> Client {
    let (mut client, before) = (server.connect(), blocked_clients(server));
    client.send(&command(words));
    server.wait_for("the client to block", |server| blocked_clients(server) > before);
    client
}

#[test]
fn consumers_of_a_group_are_served_one_after_the_other_and_all_hear_of_its_end() {
    let server = Server::start(&["-t", "2"]);
    let (mut producer, read) =
        (server.connect(), "XREADGROUP GROUP g c COUNT 1 BLOCK 0 STREAMS log >");
    ask(&mut producer, &["XGROUP", "CREATE", "log", "g", "$", "MKSTREAM"]);
    let read = Vec::from_iter(read.split(' '));
    let mut consumers: Vec<Client> = (0..6).map(|_| waiter(&server, &read)).collect();
    for id in ["1-0", "2-0", "3-0"] {
        ask(&mut producer, &["XADD", "log", id, "a", "b"]);
    }
    server.wait_for("three are pending", |server| {
        let mut requester = server.connect();
        requester.send(&command(&["XPENDING", "log", "g", "-", "+", "9"]));
        requester.line() == "*3"
    });
    ask(&mut producer, &["XGROUP", "DESTROY", "log", "g"]);
    let reported = consumers.iter_mut().map(Client::line);
    assert_eq!(reported.filter(|first| first.contains("NOGROUP")).count(), 3);
}

#[test]
fn a_turn_that_is_not_used_goes_to_the_next_one() {
    let server = Server::start(&["-t", "1", "-m", "64"]);
    let (mut first, mut second) =
        (waiter(&server, &["BLPOP", "a", "b", "0"]), waiter(&server, &["BLPOP", "b", "0"]));
    let mut producer = server.connect();
    producer.send(&[command(&["RPUSH", "a", "1"]), command(&["RPUSH", "b", "2"])].concat());
    assert_eq!([reply(&mut first), reply(&mut second)], [["a", "1"], ["b", "2"]]);
}

#[test]
fn a_wait_follows_its_database_when_that_changes_places() {
    let server = Server::start(&["-t", "2", "-m", "64"]);
    let [mut first, mut second] = ["a", "b"].map(|key| waiter(&server, &["BLPOP", key, "0"]));
    let mut producer = server.connect();
    for line in ["SELECT 1", "RPUSH a 1", "SWAPDB 0 1", "SELECT 0", "RPUSH b 2"] {
        ask(&mut producer, &line.split(' ').collect::<Vec<_>>());
    }
    assert_eq!([reply(&mut first), reply(&mut second)], [["a", "1"], ["b", "2"]]);
}

#[test]
fn who_has_just_left_takes_no_job_and_keeps_no_slot() {
    let server = Server::start(&["-t", "1", "-m", "64"]);
    let mut producer = server.connect();
    let settle = |producer: &mut Client| (0..9).for_each(|_| drop(ask(producer, &["PING"])));
    for round in 0..10 {
        let key = round.to_string();
        let client = waiter(&server, &["BLPOP", &key, "0"]);
        settle(&mut producer);
        client.socket().shutdown(std::net::Shutdown::Both).expect("it is connected");
        settle(&mut producer);
        ask(&mut producer, &["RPUSH", &key, "job"]);
        settle(&mut producer);
        assert_eq!(ask(&mut producer, &["LLEN", &key]), [":1"], "round {round}");
    }
    // So much that nothing more is received from it.
    let mut talker = waiter(&server, &["BLPOP", "none", "0"]);
    talker.send(&command(&["PING"]).repeat(5000));
    std::thread::sleep(Duration::from_millis(100));
    drop(talker);
    server.wait_for("its slot", |server| server.stat("curr_connections") == 2);
}

#[test]
fn the_pipelined_pops_of_a_client_that_has_left_take_no_job() {
    let server = Server::start(&["-t", "1", "-m", "64"]);
    let mut producer = server.connect();
    let mut client = waiter(&server, &["BLPOP", "other", "0"]);
    client.send(&command(&["BLPOP", "jobs", "0"]).repeat(3));
    client.send(&command(&["LPOP", "jobs"]));
    ask(&mut producer, &["RPUSH", "jobs", "job"]);
    drop(client);
    server.wait_for("its slot", |server| server.stat("curr_connections") == 2);
    assert_eq!(ask(&mut producer, &["LLEN", "jobs"]), [":1"]);
}

#[test]
fn long_elements_stay_in_their_list_until_their_clients_have_room() {
    let server = Server::start(&["-t", "2", "-m", "512", "--connection-memory", "4MiB"]);
    let (mut producer, element) = (server.connect(), "e".repeat(200_000));
    let mut clients: Vec<Client> = (0..300).map(|_| server.connect()).collect();
    (0..300).for_each(|_| drop(ask(&mut producer, &["RPUSH", "jobs", &element])));
    server.signal("STOP");
    clients.iter_mut().for_each(|client| client.send(&command(&["BLPOP", "jobs", "0"])));
    server.signal("CONT");
    std::thread::scope(|scope| {
        for client in &mut clients {
            scope.spawn(|| assert!(reply(client)[1] == element));
        }
    });
    let cores = server.connect().stats_of("cores");
    let peaks = cores.iter().filter(|(name, _)| name.ends_with("connection_bytes_peak"));
    let peak = peaks.map(|(_, bytes)| bytes.parse::<u64>().unwrap()).max().expect("a core");
    assert!(peak < 3 << 20, "{peak} bytes");
}

#[test]
fn an_element_is_passed_along_clients_that_wait_to_move_it() {
    let server = Server::start(&["--cpus", "0,0", "-m", "64"]);
    let (mut producer, job) = (server.connect(), "j".repeat(30_000));
    let moves = [["a", "b"], ["b", "c"], ["c", "d"]];
    let movers = moves.map(|[from, to]| waiter(&server, &["BRPOPLPUSH", from, to, "0"]));
    let mut last = waiter(&server, &["BLPOP", "d", "0"]);
    assert_eq!(ask(&mut producer, &["RPUSH", "a", &job]), [":1"]);
    assert_eq!(reply(&mut last), ["d", &job]);
    for mut mover in movers {
        assert_eq!([mover.line(), mover.line()], ["$30000", &job]);
    }
    assert_eq!(ask(&mut producer, &["DBSIZE"]), [":0"]);
}

#[test]
fn who_comes_later_takes_nothing_from_a_client_that_waits() {
    let server = Server::start(&["-t", "1", "-m", "64"]);
    let (mut first, mut second) = (waiter(&server, &["BLPOP", "jobs", "0"]), server.connect());
    server.wait_for("the first client to wait", |server| {
        let mut observer = server.connect();
        observer.send(&command(&["INFO", "clients"]));
        let mut lines = std::iter::repeat_with(|| observer.line());
        lines.find(|line| line.starts_with("blocked_clients:")).is_some_and(|it| it.ends_with('1'))
    });
    second.send(&[command(&["RPUSH", "jobs", "1"]), command(&["BLPOP", "jobs", "0.01"])].concat());
    assert_eq!(reply(&mut first), ["jobs", "1"]);
    assert_eq!([second.line(), second.line()], [":1", "*-1"]);
}
