//! Scripted cases of the commands that a change of leader executes again: blocked ones and reads.

use ringlane_protocol::resp::RedisReply::{Nothing, Number};
use ringlane_simulation::{Fault, TICK};

use super::cases::{SECOND, form, form_with};
use crate::commands::{error_of, words};

/// Each blocking command, and a write that ends its wait.
const WAITS: [(&str, &str); 11] = [
    ("BLPOP none KEY 0", "RPUSH KEY a b"),
    ("BRPOP KEY 900.5", "RPUSH KEY a b"),
    ("CLIENT REPLY SKIP; BLPOP KEY 0; LLEN KEY", "RPUSH KEY a b"),
    ("BZPOPMIN KEY 0", "ZADD KEY 1 a 2 b"),
    ("BZPOPMAX KEY 900", "ZADD KEY 1 a 2 b"),
    ("BLMOVE KEY moved RIGHT LEFT 0", "RPUSH KEY a b"),
    ("BRPOPLPUSH KEY moved 900", "RPUSH KEY a b"),
    ("BLMPOP 900 2 none KEY LEFT COUNT 2", "RPUSH KEY a b c"),
    ("BZMPOP 0 1 KEY MAX", "ZADD KEY 1 a 2 b"),
    ("XADD KEY 1 f old; XREAD BLOCK 0 STREAMS KEY $", "XADD KEY 2 f new"),
    (
        "XGROUP CREATE KEY STREAMS 0 MKSTREAM; XREADGROUP GROUP STREAMS BLOCK BLOCK 900000 STREAMS KEY >",
        "XADD KEY 2 f new",
    ),
];

#[test]
fn blocked_clients_get_the_same_replies_across_handovers() {
    let [undisturbed, disturbed] = [&[][..], &[1, 2, 0]].map(|leaders| {
        let (mut group, mut clients) = (form(), Vec::new());
        for (node, (wait, write)) in (0..3).flat_map(|node| WAITS.map(|it| (node, it))) {
            let [wait, write] =
                [wait, write].map(|it| it.replace("KEY", &clients.len().to_string()));
            clients.push((group.client(node, &format!("SELECT 1; {wait}; SELECT 2; PING")), write));
        }
        for leader in leaders {
            group.promote(*leader);
            group.simulation.pass(2 * SECOND);
        }
        Vec::from_iter(clients.into_iter().map(|(mut client, write)| {
            assert_eq!(client.receive(&group.simulation), Some(vec![]), "{write}");
            group.call(&format!("SELECT 1; {write}"));
            group.output(&mut client).filter(|replies| replies.len() == 3).expect(&write)
        }))
    });
    assert_eq!(undisturbed, disturbed);
}

#[test]
fn a_wait_keeps_its_timeout_across_a_handover() {
    let waits = [
        ("BLPOP a 10", Nothing),
        ("XREAD BLOCK 10000 STREAMS a $", Nothing),
        ("WAIT 2 10000", Number(1)),
    ];
    for (wait, reply) in waits {
        let mut group = form();
        group.simulation.crash(2);
        group.simulation.pass(SECOND);
        let mut clients = [0, 1].map(|node| group.client(node, wait));
        group.simulation.pass(2 * SECOND);
        group.simulation.promote(1);
        group.simulation.pass(7 * SECOND);
        assert_eq!(group.leader(), 1);
        assert!(clients.iter_mut().all(|it| group.output(it) == Some(vec![])), "{wait}");
        group.simulation.pass(3 * SECOND / 2);
        assert!(
            clients.iter_mut().all(|it| group.output(it).unwrap().first() == Some(&reply)),
            "{wait}"
        );
    }
}

#[test]
fn workers_take_each_job_once_while_the_leader_stops() {
    let (mut group, mut jobs) = (form(), Vec::new());
    let mut workers = [1, 2, 1, 2].map(|node| group.client(node, "BRPOP jobs 0"));
    let producer = group.client(1, "PING");
    for round in 0..12_000 {
        assert!(round != 100 || group.simulation.leave(0));
        if round % 10 == 0 && round < 4000 {
            producer.send(&group.simulation, &[words(&format!("LPUSH jobs {}", round / 10))]);
        }
        for worker in &mut workers {
            for reply in worker.receive(&group.simulation).unwrap() {
                jobs.push(reply.list()[1].text().parse::<u32>().unwrap());
                worker.send(&group.simulation, &[words("BRPOP jobs 0")]);
            }
        }
        group.simulation.pass(TICK);
    }
    jobs.sort_unstable();
    assert_eq!((jobs, group.leader() != 0), (Vec::from_iter(0..400), true));
}

#[test]
fn a_wait_that_cannot_be_returned_loses_its_connection() {
    let mut group = form();
    let wait = |keys| format!("BLPOP {}0", format!("{:01000} ", 0).repeat(keys));
    let waits = [wait(100), wait(140)];
    let clients = waits.map(|wait| group.client(2, &wait));
    group.promote(1);
    assert_eq!(clients.map(|mut it| group.output(&mut it).is_some()), [true, false]);
}

#[test]
fn only_reads_are_repeated_when_their_leader_fails() {
    for is_killed in [true, false] {
        let mut group = form();
        group.call("SET a 1; SADD set x");
        group.simulation.inject(Fault::Pause, 0, 20 * SECOND);
        let mut reader = group.client(1, "STRLEN a; EXISTS a set; SINTERCARD 1 set; DBSIZE");
        let socket = group.simulation.connect_client(2).unwrap();
        assert_eq!(group.text(&socket, "get a b\r\nmg a\r\nmn\r\n"), "");
        let long = ["GET a"; 1000].join("; ");
        let others = ["GET a; INCR a", "GETDEL a", "GET a; SELECT 1; GET a", &long]
            .map(|it| group.client(1, it));
        if is_killed {
            group.simulation.crash(0);
        }
        group.simulation.pass(3 * SECOND);
        assert_eq!(
            group.output(&mut reader),
            Some(vec![Number(1), Number(2), Number(1), Number(2)])
        );
        assert_eq!(group.text(&socket, ""), "VALUE a 0 1\r\n1\r\nEND\r\nHD\r\nMN\r\n");
        assert!(others.into_iter().all(|mut it| group.output(&mut it).is_none()));
    }
}

#[test]
fn a_client_waits_for_a_leader_in_each_outage_and_is_not_idle_meanwhile() {
    let mut group = form_with(|shape| shape.config.idle_timeout = Some(SECOND / 4));
    [0, 2].into_iter().for_each(|node| group.simulation.crash(node));
    group.simulation.pass(SECOND);
    assert!(error_of(&group.call_at(1, &[words("GET a")]).unwrap()[0]).is_some());

    let mut group = form();
    let mut client = group.client(2, "PING");
    group.simulation.inject(Fault::Partition, 2, 5 * SECOND);
    group.simulation.pass(3 * SECOND);
    assert!(error_of(&group.ask(&mut client, "GET a")).is_some());
    group.promote(0);
    group.simulation.pass(SECOND);
    group.simulation.crash(0);
    group.simulation.pass(SECOND / 50);
    assert_eq!(group.ask(&mut client, "INCR a"), Number(1));
}

#[test]
fn a_client_that_closes_while_it_is_blocked_loses_the_rest_of_its_pipeline() {
    let mut group = form();
    let mut producer = group.client(0, "RPUSH jobs job");
    for (node, timeout) in [(0, "0"), (0, "0.05"), (1, "0"), (1, "0.05")] {
        let (socket, mut replies) = (group.simulation.connect_client(node).unwrap(), Vec::new());
        let pipeline =
            format!("INCR count\r\nBLPOP none {timeout}\r\nBLPOP jobs 0\r\nLPOP jobs\r\n");
        group.simulation.net.write(&socket, pipeline.as_bytes());
        group.simulation.net.end_writing(&socket);
        assert!(
            !super::receive(&mut group.simulation, &socket, 2 * SECOND, &mut replies),
            "it closes"
        );
        assert_eq!(replies.escape_ascii().to_string(), r":1\r\n*-1\r\n", "{node}, {timeout}");
        assert_eq!(group.ask(&mut producer, "DEL count; LLEN jobs"), Number(1));
    }
}
