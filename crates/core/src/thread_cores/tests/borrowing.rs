//! Tests of threads that borrow each other's cores.

use std::os::fd::OwnedFd;

use super::{MemoryNode, check_log_of_pipelines};
use ringlane_config::JournalConfig;
use ringlane_io::CoreSet;
use ringlane_shard::Shard;
use ringlane_types::key::Database;

const SCRIPT: &str = r#""return(redis.call('incr',KEYS[1])+redis.call('incr',KEYS[2]))""#;

impl MemoryNode {
    /// Runs a turn of `thread` while all others sleep.
    fn borrowing_turn(&mut self, thread: usize) {
        let others = (0..self.threads.len()).filter(|other| *other != thread);
        others.clone().for_each(|other| self.threads[other].0.lend(true, &CoreSet::default()));
        self.turn(thread);
        others.for_each(|other| self.threads[other].0.reclaim());
    }

    /// Sends `request`, gives only thread 0 a turn for it, and returns what the client has received.
    fn talk_alone(&mut self, client: &OwnedFd, request: &str) -> String {
        self.net.write(client, request.as_bytes());
        self.borrowing_turn(0);
        // The back end carries the send out at the start of the next turn.
        self.borrowing_turn(0);
        self.read(client)
    }

    fn has_notified(&self, thread: usize) -> bool {
        self.node.host.placement().has_notified(thread)
    }
}

#[test]
fn a_command_on_the_keys_of_sleeping_threads_wakes_none() {
    for threads in [2, 8, 64] {
        let mut node = MemoryNode::start(threads);
        let ([a, b], client) = (node.keys(), node.connect(0));
        let mut commands = vec![
            format!("SET {b} 1\r\nGET {b}\r\nSET {a} 1"),
            format!("WATCH {b}\r\nMULTI\r\nINCR {a}\r\nINCR {b}\r\nEXEC"),
            format!("EVAL {SCRIPT} 2 {a} {b}"),
            format!("EVAL {SCRIPT} 2 {b} {b}"),
            format!("LPUSH {{{a}}}l 1\r\nRPOPLPUSH {{{a}}}l {{{b}}}l\r\nBRPOP {{{b}}}l 0"),
            format!("MSET {a} 1 {b} 1\r\nMGET {a} {b}"),
        ];
        if threads <= 8 {
            commands.push("SCAN 0".into());
        }
        for command in commands.iter().map(|it| format!("{it}\r\n")) {
            // The first run compiles its script, and takes new memory.
            let expected =
                (node.talk_alone(&client, &command) + &node.talk(&client, "")).lines().count();
            let replies = node.talk_alone(&client, &command);
            assert_eq!(replies.lines().count(), expected, "{command}{replies}");
            assert!(!(1..threads).any(|thread| node.has_notified(thread)), "{command}");
        }
    }
}

#[test]
fn transactions_that_find_a_core_in_use_share_one_loan() {
    for (threads, units) in [2, 8, 64].into_iter().flat_map(|it| [(it, 1), (it, 16)]) {
        let mut node = MemoryNode::start(threads);
        let [a, b] = node.keys();
        let clients = [0; 10].map(|core| node.connect(core));
        let unit = format!("MULTI\r\nINCR {a}\r\nINCR {b}\r\nEXEC\r\nEVAL {SCRIPT} 2 {a} {b}\r\n");
        node.talk_alone(&clients[0], &unit);
        node.talk(&clients[0], "");
        clients.iter().for_each(|client| node.net.write(client, unit.repeat(units).as_bytes()));
        // The owner is amid a turn of its own.
        node.turn(0);
        assert!(node.threads[0].0.has_work() && !node.has_notified(1));
        node.borrowing_turn(0);
        assert!(!node.threads[0].0.has_work() && !node.has_notified(1));
        node.turn(0);
        assert!(clients.iter().all(|it| node.read(it).matches(':').count() == 3 * units));
    }
}

#[test]
fn a_command_that_has_waited_for_a_core_executes_and_counts_once() {
    let mut node = MemoryNode::start(2);
    let ([a, b], client) = (node.keys(), node.connect(0));
    // A client with a name has more state to restore.
    node.talk(&client, &format!("CLIENT SETNAME one\r\nSET {a} 0\r\nSET {b} 0\r\n"));
    node.talk_alone(&client, &format!("EVAL {SCRIPT} 2 {a} {b}\r\nCONFIG RESETSTAT\r\n"));
    node.talk(&client, "");
    for (name, request, reply) in [
        (
            "exec",
            format!("MULTI\r\nINCR {b}\r\nMGET {a} {b}\r\nEXEC"),
            ":2\r\n*2\r\n$1\r\n1\r\n$1\r\n2",
        ),
        ("eval", format!("EVAL {SCRIPT} 2 {a} {b}"), ":5"),
        ("watch", format!("WATCH {b}"), "+OK"),
        ("exists", format!("EXISTS {a} {b}"), ":2"),
        ("rename", format!("RENAME {a} {b}"), "+OK"),
    ] {
        node.talk_alone(&client, "PING\r\n");
        node.net.write(&client, format!("{request}\r\n").as_bytes());
        // The owner is amid a turn of its own.
        node.turn(0);
        assert!(node.threads[0].0.has_work() && !node.has_notified(1), "{name}");
        let replies = node.talk_alone(&client, "");
        assert!(replies.ends_with(&format!("{reply}\r\n")), "{name}: {replies}");
        let stats = node.talk(&client, "INFO commandstats\r\n");
        assert!(stats.contains(&format!("cmdstat_{name}:calls=1,")), "{stats}");
    }
}

#[test]
fn a_command_on_several_keys_stays_whole_before_a_request_that_has_to_wait() {
    let mut node = MemoryNode::start(2);
    let ([own, far], [writer, waiter]) = (node.keys(), [0, 0].map(|it| node.connect(it)));
    node.talk(&waiter, "BLPOP queue 0\r\n");
    node.talk(&writer, "ACL SETUSER limited on nopass ~* +@all -get\r\nAUTH limited any\r\n");
    for next in ["DEL queue", "RPUSH queue job", "GET refused"] {
        node.talk(&writer, &format!("DEL {own} {far}\r\n"));
        node.talk_alone(&writer, "PING\r\n");
        node.net.write(&writer, format!("MSET {own} 1 {far} 1\r\n{next}\r\n").as_bytes());
        node.borrowing_turn(0);
        assert_eq!(shard(&node, 1).items_in(Database::FIRST), 1, "{next}");
        assert!(node.talk(&writer, "").starts_with("+OK\r\n"), "{next}");
    }
}

#[test]
fn a_client_of_long_values_waits_for_their_core_instead_of_getting_a_copy() {
    let mut node = MemoryNode::start(2);
    let ([_, key], client) = (node.keys(), node.connect(0));
    node.talk(&client, &format!("SETRANGE {key} 99999 x\r\nGET {key}\r\n"));
    node.talk_alone(&client, "PING\r\n");
    let capacity = shard(&node, 1).foreign_pin_bytes_max();
    node.net.write(&client, format!("*2\r\n$3\r\nGET\r\n${}\r\n{key}\r\n", key.len()).as_bytes());
    node.turn(0);
    assert!(!node.has_notified(1));
    node.borrowing_turn(0);
    assert_eq!(shard(&node, 1).foreign_pin_bytes_max(), capacity - 100_000);
    assert!(node.talk(&client, "").ends_with("x\r\n"));
}

#[test]
fn the_replies_of_a_pipeline_that_waits_for_a_core_leave_together() {
    let mut node = MemoryNode::start(2);
    let ([own, far], client) = (node.keys(), node.connect(0));
    node.talk_alone(&client, "PING\r\n");
    node.net.write(&client, format!("INCR {own}\r\nWATCH {far}\r\n").as_bytes());
    node.turn(0);
    node.borrowing_turn(0);
    assert_eq!(node.read(&client), "");
    node.turn(0);
    assert_eq!(node.read(&client), ":1\r\n+OK\r\n");
}

#[test]
fn a_batch_first_serves_the_requests_that_have_a_ticket() {
    let mut node = MemoryNode::start(3);
    let ([_, data, pointer], [writer, reader]) = (node.keys(), [2, 0].map(|it| node.connect(it)));
    node.talk(&writer, &format!("SET {data} 0\r\nSET {pointer} 0\r\n"));
    node.net.write(&writer, format!("SET {data} 1\r\nSET {pointer} 1\r\n").as_bytes());
    // Core 1 gets no turn, so the earlier write is still on its way.
    (0..3).for_each(|_| node.turn(2));
    let request = format!("MULTI\r\nGET {pointer}\r\nGET {data}\r\nEXEC\r\n");
    let replies = node.talk_alone(&reader, &request) + &node.talk_alone(&reader, "");
    assert!(replies.ends_with("*2\r\n$1\r\n1\r\n$1\r\n1\r\n"), "{replies}");
    (0..3).for_each(|_| node.turn(2));
    assert_eq!(node.read(&writer), "+OK\r\n+OK\r\n");
}

#[test]
fn a_write_to_a_borrowed_core_wakes_its_blocked_clients_and_subscribers() {
    let mut node = MemoryNode::start(2);
    let ([_, key], [writer, waiter]) = (node.keys(), [0, 1].map(|it| node.connect(it)));
    for (wait, write) in [
        (format!("BLPOP {key} 0\r\n"), format!("MULTI\r\nRPUSH {key} job\r\nEXEC\r\n")),
        (
            format!("BLPOP {key} 0\r\n"),
            format!("EVAL \"redis.call('rpush',KEYS[1],'job')\" 1 {key}\r\n"),
        ),
        ("SUBSCRIBE news\r\n".into(), "MULTI\r\nPUBLISH news job\r\nEXEC\r\n".into()),
    ] {
        node.talk_alone(&writer, &write);
        node.talk(&writer, &format!("DEL {key}\r\n"));
        node.talk(&waiter, &wait);
        node.talk_alone(&writer, &write);
        assert!(node.has_notified(1), "{write}");
        assert!(node.talk(&waiter, "").ends_with("job\r\n"), "{write}");
        assert!(!node.read(&writer).contains("-ERR"), "{write}");
    }
}

#[test]
fn a_long_script_that_began_on_a_borrowed_core_holds_only_its_keys() {
    let mut node = MemoryNode::start(2);
    let ([_, key], [writer, reader]) = (node.keys(), [0, 1].map(|it| node.connect(it)));
    let script =
        r#""redis.call('incr',KEYS[1]) for i=1,1e6 do end return redis.call('incr',KEYS[1])""#;
    assert_eq!(node.talk_alone(&writer, &format!("EVAL {script} 1 {key}\r\n")), "");
    assert!(node.threads[1].0.core(1).unwrap().engine().has_locks());
    assert_eq!(node.talk(&reader, &format!("GET {{{key}}}other\r\n")), "$-1\r\n");
    assert_eq!(node.talk(&reader, &format!("GET {key}\r\n")), "");
    node.run(2000);
    assert_eq!([node.read(&writer), node.read(&reader)], [":2\r\n", "$1\r\n2\r\n"]);
}

#[test]
fn a_transaction_stops_waiting_for_a_busy_core_even_if_no_time_passes() {
    let mut node = MemoryNode::start(2);
    let ([_, key], [writer, client]) = (node.keys(), [0, 0].map(|it| node.connect(it)));
    let script = r#""redis.call('incr',KEYS[1]) for i=1,1e6 do end""#;
    assert_eq!(node.talk_alone(&writer, &format!("EVAL {script} 1 {key}\r\n")), "");
    node.net.write(&client, format!("MULTI\r\nINCR {key}\r\nEXEC\r\n").as_bytes());
    let turns = (1..1000).find(|_| {
        node.borrowing_turn(0);
        !node.threads[0].0.has_work()
    });
    // It gives up after 255 attempts, of which a turn makes two.
    assert!(turns.is_some_and(|it| (127..=130).contains(&it)), "it has waited {turns:?} turns");
    node.run(2000);
    assert_eq!(node.read(&client), "+OK\r\n+QUEUED\r\n*1\r\n:2\r\n");
}

#[test]
fn a_transaction_for_a_stuck_thread_takes_the_mesh_and_lets_its_own_thread_sleep() {
    let mut node = MemoryNode::start(2);
    let ([own, far], [client, other]) = (node.keys(), [0, 0].map(|it| node.connect(it)));
    node.talk_alone(&client, "PING\r\n");
    node.net.write(&client, format!("MULTI\r\nINCR {far}\r\nEXEC\r\n").as_bytes());
    node.net.write(&other, format!("INCR {own}\r\n").as_bytes());
    (0..3).for_each(|_| node.turn(0));
    assert!(!node.threads[0].0.has_work());
    assert_eq!(node.read(&other), ":1\r\n");
    assert!(node.talk(&client, "").ends_with("*1\r\n:1\r\n"));
}

#[test]
fn the_log_is_never_whole_between_a_borrowed_shard_and_another() {
    let mut node = MemoryNode::start_with(2, Some(JournalConfig::new("log".into())));
    let ([one, other], client) = (node.keys(), node.connect(0));
    let talk = |node: &mut MemoryNode, request: &str| node.talk_alone(&client, request);
    check_log_of_pipelines(&mut node, [&one, &other], talk);
}

/// The shard of `core`, which has a thread of its own.
fn shard(node: &MemoryNode, core: usize) -> &Shard {
    node.threads[core].0.core(core).expect("it is at home").engine().shard()
}

#[test]
fn a_long_value_of_another_thread_is_received_into_its_item_and_sent_from_it() {
    let mut node = MemoryNode::start(2);
    let ([_, key], client) = (node.keys(), node.connect(0));
    let value = "0123456789".repeat(10_000);
    let request = format!("*3\r\n$3\r\nSET\r\n${}\r\n{key}\r\n$100000\r\n{value}\r\n", key.len());
    let (begin, end) = request.split_at(1000);
    node.talk_alone(&client, begin);
    assert_eq!(shard(&node, 1).gauges().staged_bytes, 100_000);
    node.net.write(&client, end.as_bytes());
    (0..30).for_each(|_| node.borrowing_turn(0));
    assert_eq!(node.read(&client), "+OK\r\n");

    let capacity = shard(&node, 1).foreign_pin_bytes_max();
    node.net.write(&client, format!("GET {key}\r\nDEL {key}\r\n").as_bytes());
    (0..2).for_each(|_| node.borrowing_turn(0));
    assert_eq!(shard(&node, 1).foreign_pin_bytes_max(), capacity - 100_000);
    assert_eq!(node.talk(&client, ""), format!("$100000\r\n{value}\r\n:1\r\n"));

    node.talk_alone(&client, begin);
    node.net.close(client);
    node.run(5);
    let other = node.connect(1);
    node.talk(&other, "PING\r\n");
    assert_eq!(shard(&node, 1).gauges().staged_bytes, 0);
    assert_eq!(shard(&node, 1).foreign_pin_bytes_max(), capacity);
}

#[test]
fn a_script_on_a_borrowed_core_keeps_its_interpreter_while_the_threads_merge() {
    let mut node = MemoryNode::start(2);
    let ([_, key], client) = (node.keys(), node.connect(0));
    let script = r#""for i=1,1e6 do end return redis.call('incr',KEYS[1])""#;
    node.talk_alone(&client, "PING\r\n");
    node.net.write(&client, format!("EVAL {script} 1 {key}\r\n").as_bytes());
    node.turn(0);
    node.node.set_thread_count(1);
    node.borrowing_turn(0);
    let runs = |core: usize| node.threads[core].0.core(core).unwrap().engine().has_running_script();
    assert_eq!([runs(0), runs(1)], [true, false]);
}

#[test]
fn a_long_script_with_undeclared_keys_locks_no_core_of_its_client() {
    let mut node = MemoryNode::start(2);
    let ([own, key], [writer, reader]) = (node.keys(), [0, 0].map(|it| node.connect(it)));
    let script = r#""redis.call('incr','{'..KEYS[1]..'}n') for i=1,ARGV[1] do end return 1""#;
    for _ in 0..3 {
        node.talk_alone(&writer, &format!("EVAL {script} 1 {key} 1\r\n"));
        node.talk(&writer, "");
    }
    assert_eq!(node.talk_alone(&writer, &format!("EVAL {script} 1 {key} 1000000\r\n")), "");
    assert!(node.threads[0].0.core(0).unwrap().engine().has_running_script());
    assert_eq!(node.talk(&reader, &format!("GET {own}\r\n")), "$-1\r\n");
    assert_eq!(node.talk(&reader, &format!("GET {{{key}}}n\r\n")), "");
    node.run(2000);
    assert_eq!([node.read(&writer), node.read(&reader)], [":1\r\n", "$1\r\n4\r\n"]);
}

#[test]
fn a_borrower_that_deletes_a_stream_wakes_its_readers() {
    let mut node = MemoryNode::start(2);
    let ([_, key], [writer, waiter]) = (node.keys(), [0, 1].map(|it| node.connect(it)));
    node.talk(&writer, &format!("XGROUP CREATE {key} g $ MKSTREAM\r\n"));
    node.talk(&waiter, &format!("XREADGROUP GROUP g c BLOCK 0 STREAMS {key} >\r\n"));
    node.talk_alone(&writer, &format!("MULTI\r\nDEL {key}\r\nEXEC\r\n"));
    assert!(node.has_notified(1));
    assert!(node.talk(&waiter, "").starts_with('-'));
}
