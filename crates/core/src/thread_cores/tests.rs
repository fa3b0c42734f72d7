//! Tests of turns and moves, on a node whose sockets are in memory.

use std::cell::Cell;
use std::os::fd::OwnedFd;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use crate::{Core, NodeParts, SharedNode, ThreadCores, mesh, setup};
use ringlane_config::{Config, JournalConfig, ListenerKind, ListenerReach};
use ringlane_engine::ScriptHost;
use ringlane_io::{Inboxes, IoEvent, ReceiveEnd, Token};
use ringlane_journal::{FORMAT_VERSION, JournalRecovery, JournalWriter, SegmentOrigin};
use ringlane_scripts::{ScriptSettings, Scripts};
use ringlane_testing::back_end::MemoryBackEnd;
use ringlane_testing::network::MemoryNet;
use ringlane_testing::power_cuts::FaultyDisk;
use ringlane_types::hash::HashSecret;
use ringlane_types::key::{Databases, Key};

mod borrowing;

/// Advances with each reading, so that a long script pauses.
fn ticking_clock() -> Duration {
    thread_local!(static READINGS: Cell<u64> = const { Cell::new(0) });
    Duration::from_micros(20 * READINGS.replace(READINGS.get() + 1))
}

/// A standalone node on a virtual clock.
pub(crate) struct MemoryNode {
    pub(crate) net: MemoryNet,
    node: Arc<SharedNode>,
    threads: Vec<(ThreadCores, MemoryBackEnd)>,
    inboxes: Inboxes<Box<Core>>,
}

impl MemoryNode {
    /// A node with each core on its own thread.
    pub(crate) fn start(core_count: usize) -> Self {
        Self::start_with(core_count, None)
    }

    fn start_with(core_count: usize, journal: Option<JournalConfig>) -> Self {
        let net = MemoryNet::new(1);
        let memory_bytes = core_count as u64 * (16 << 20);
        let config =
            Config { cpus: vec![0; core_count], memory_bytes, journal, ..Config::default() };
        let scripts = Arc::new(Scripts::new(ScriptSettings {
            memory_bytes: config.scripts.memory_bytes as usize,
            instructions_max: config.scripts.instructions_max,
            time_limit: config.scripts.time_limit,
            clock: ticking_clock,
            seed: 1,
        }));
        let secret = HashSecret::of_seed(1);
        let script_host = ScriptHost::new(scripts.clone(), config.limits(), secret, core_count);
        let script_host = Arc::new(script_host);
        let host = net.host_with(core_count, Arc::default(), Arc::default());
        let parts = NodeParts {
            replicated_log: None,
            host,
            layers: None,
            scripts: Some(scripts),
            other_files: 0,
            layout: ringlane_config::ShardLayout { is_pooled: true, has_overdraft: false },
        };
        let node = Arc::new(SharedNode::new(config.into(), parts));
        let thread = |(number, mesh)| {
            let mut engine = setup::engine(&node, number, 7, Rc::new(HashSecret::of_seed(1)));
            engine.allow_scripts(script_host.clone());
            if node.journal.is_some() {
                engine.begin_journal(false, Databases::NONE);
            }
            let mut thread_cores = ThreadCores::new(number, node.clone());
            thread_cores.add(Box::new(Core::new(engine, node.clone(), mesh, Vec::new())));
            (thread_cores, MemoryBackEnd::new(net.clone(), 4096))
        };
        let meshes = mesh::build(core_count, 1 << 16, &node.host).0;
        let threads = meshes.into_iter().enumerate().map(thread).collect();
        Self { net, node, threads, inboxes: Inboxes::new(core_count) }
    }

    /// A connection that `core` serves.
    pub(crate) fn connect(&mut self, core: usize) -> OwnedFd {
        let [client, socket] = self.net.connect();
        let (reach, kind) = (ListenerReach::Core, ListenerKind::PLAIN);
        let mut groups = self.threads.iter_mut().map(|(thread_cores, _)| thread_cores);
        let thread_cores = groups
            .find(|thread_cores| thread_cores.core(core).is_some())
            .expect("it is not moving");
        thread_cores.begin_turn();
        thread_cores.accept(core, IoEvent::Accepted { socket, reach, kind });
        thread_cores.end_turn();
        self.run(2);
        client
    }

    fn turn(&mut self, thread: usize) {
        let (thread_cores, back_end) = &mut self.threads[thread];
        self.inboxes.take(thread).into_iter().for_each(|(_, core)| thread_cores.add(core));
        let fill = |token: Token, at: usize, bytes: &[u8]| {
            let core = thread_cores.core_mut(token.core());
            core.receive_target(token, at..at + bytes.len()).copy_from_slice(bytes);
        };
        let completions = back_end.reap(fill);
        thread_cores.gather(Duration::ZERO);
        thread_cores.begin_turn();
        for completion in completions {
            completion.deliver(|event| assert!(thread_cores.handle(event)));
        }
        thread_cores.end_turn();
        std::iter::from_fn(|| thread_cores.poll_output()).for_each(|it| back_end.submit(it));
        for number in thread_cores.leaving().clone() {
            if let Some((core, to)) = thread_cores.depart(number) {
                self.inboxes.send(self.node.host.placement(), number, core, to);
            }
        }
    }

    /// Gives every thread this many turns.
    fn run(&mut self, turns: usize) {
        (0..turns * self.threads.len()).for_each(|turn| self.turn(turn % self.threads.len()));
    }

    fn set_threads(&mut self, count: usize) {
        self.node.set_thread_count(count);
        self.run(5);
    }

    /// A key of each core.
    fn keys<const CORES: usize>(&self) -> [String; CORES] {
        let engine = self.threads[0].0.core(0).expect("core 0 stays").engine();
        std::array::from_fn(|core| {
            let mut keys = (0..).map(|number| format!("key{number}"));
            keys.find(|key| engine.core_of(Key::from(key.as_bytes())) == core as u32).unwrap()
        })
    }

    fn member_counts(&self) -> Vec<usize> {
        self.threads.iter().map(|(thread_cores, _)| thread_cores.member_count()).collect()
    }

    fn read(&self, client: &OwnedFd) -> String {
        String::from_utf8(self.net.read(client).unwrap_or_default()).expect("text")
    }

    /// Sends `request`, runs all threads for a while, and returns what the client has received.
    pub(crate) fn talk(&mut self, client: &OwnedFd, request: &str) -> String {
        self.net.write(client, request.as_bytes());
        self.run(20);
        self.read(client)
    }
}

#[test]
fn one_turn_of_one_thread_serves_a_pipeline_on_the_keys_of_all_cores() {
    let mut node = MemoryNode::start(8);
    node.set_threads(1);
    let client = node.connect(3);
    let commands = |key| format!("SET a{key} 1\r\nRENAME a{key} b{key}\r\nINCR b{key}\r\n");
    node.net.write(&client, String::from_iter((0..10).map(commands)).as_bytes());
    node.turn(0);
    assert!(!node.threads[0].0.has_work(), "the thread can sleep");
    // The back end carries the send out at the start of the next turn, which has no other work.
    node.turn(0);
    assert_eq!(node.read(&client), "+OK\r\n+OK\r\n:2\r\n".repeat(10));
    assert!(node.threads[0].0.ran().is_empty());
}

#[test]
fn a_client_that_has_seen_a_later_write_of_a_pipeline_finds_the_earlier_one() {
    let mut node = MemoryNode::start(2);
    let ([pointer, data], [writer, first, second]) =
        (node.keys(), [0, 0, 1].map(|it| node.connect(it)));
    node.net.write(&writer, format!("SET {data} 1\r\nSET {pointer} 1\r\n").as_bytes());
    node.turn(0);
    node.net.write(&first, format!("GET {pointer}\r\n").as_bytes());
    (0..3).for_each(|_| node.turn(0));
    assert_eq!(node.read(&first), "$1\r\n1\r\n");
    // Core 1 has had no turn yet, and its next one begins with this request.
    assert_eq!(node.talk(&second, &format!("GET {data}\r\n")), "$1\r\n1\r\n");
}

#[test]
fn a_memcached_client_that_has_seen_one_key_of_mset_finds_the_other() {
    let mut node = MemoryNode::start(2);
    let ([one, other], [writer, first, second]) =
        (node.keys(), [0, 0, 1].map(|it| node.connect(it)));
    node.net.write(&writer, format!("MSET {one} 1 {other} 1\r\n").as_bytes());
    node.turn(0);
    node.net.write(&first, format!("get {one}\r\n").as_bytes());
    (0..3).for_each(|_| node.turn(0));
    assert!(node.read(&first).starts_with("VALUE"));
    // Core 1 has had no turn yet, and its next one begins with this request.
    assert!(node.talk(&second, &format!("get {other}\r\n")).starts_with("VALUE"));
}

#[test]
fn a_pop_from_several_keys_takes_the_one_that_was_filled_first() {
    let mut node = MemoryNode::start(2);
    let ([data, stop], [consumer, producer]) = (node.keys(), [0, 0].map(|it| node.connect(it)));
    node.net.write(&consumer, format!("BLPOP {data} {stop} 0\r\n").as_bytes());
    // The consumer finds the first key empty, while the other core has no turn.
    (0..3).for_each(|_| node.turn(0));
    node.net.write(&producer, format!("RPUSH {data} job\r\nRPUSH {stop} end\r\n").as_bytes());
    (0..3).for_each(|_| node.turn(0));
    assert!(node.talk(&consumer, "").ends_with("job\r\n"));
}

#[test]
fn a_command_that_began_inline_keeps_its_keys_until_it_has_ended() {
    let mut node = MemoryNode::start(2);
    node.set_threads(1);
    let ([source, target], [writer, reader]) = (node.keys(), [0, 0].map(|it| node.connect(it)));
    for first in (0..50_000).step_by(1000) {
        let members = String::from_iter((first..first + 1000).map(|it| format!(" m{it}")));
        assert_eq!(node.talk(&writer, &format!("SADD {source}{members}\r\n")), ":1000\r\n");
    }
    node.net.write(&writer, format!("SUNIONSTORE {target} {source}\r\n").as_bytes());
    node.turn(0);
    let has_locks = |core| node.threads[0].0.core(core).unwrap().engine().has_locks();
    assert!(has_locks(0) && has_locks(1), "it has become a transaction");
    node.net.write(&reader, format!("SCARD {target}\r\n").as_bytes());
    node.run(1000);
    assert_eq!([node.read(&writer), node.read(&reader)], [":50000\r\n"; 2]);
}

#[test]
fn the_log_is_never_whole_between_the_shards_of_one_thread() {
    let mut node = MemoryNode::start_with(2, Some(JournalConfig::new("log".into())));
    node.set_threads(1);
    let ([one, other], client) = (node.keys(), node.connect(0));
    check_log_of_pipelines(&mut node, [&one, &other], |node, request| node.talk(&client, request));
}

/// Checks that commands on two shards reach the log as one transaction.
fn check_log_of_pipelines(
    node: &mut MemoryNode,
    [one, other]: [&str; 2],
    mut talk: impl FnMut(&mut MemoryNode, &str) -> String,
) {
    let shared = node.node.journal.clone().expect("it has a log");
    let mut intake = shared.intake.lock().unwrap().take().expect("nobody writes the log");
    let disk = FaultyDisk::default();
    let recovery = JournalRecovery::plan(&disk, None).unwrap();
    let origin = SegmentOrigin { salt: 1, now: node.node.clock.now(), format: FORMAT_VERSION };
    let mut writer = JournalWriter::start(disk, &recovery, origin).unwrap();
    writer.add(&mut intake, u64::MAX);
    for (commands, replies) in [
        (format!("INCR {other}\r\nINCR {one}"), ":1\r\n:1"),
        (format!("MSET {one} 2 {other} 2"), "+OK"),
        (format!("RENAME {one} {other}"), "+OK"),
    ] {
        assert_eq!(talk(node, &format!("{commands}\r\n")).trim_end(), replies);
        let mut are_whole = Vec::new();
        while intake.has_next() {
            let next_turn = intake.position() + 1;
            writer.add(&mut intake, next_turn);
            are_whole.push(writer.is_whole());
        }
        assert_eq!(are_whole, [false, true], "{commands}");
    }
}

#[test]
fn a_request_wakes_no_more_threads_on_a_larger_node() {
    const SCRIPT: &str = r#""return(redis.call('incr',KEYS[1])+redis.call('incr',KEYS[2]))""#;
    // Each command with its turns on all threads together. The keys `a` and `b` are of two cores.
    let commands = [
        ("SET b 1", 3),
        ("GET b; SET a 1; LPUSH {b}list 1", 3),
        ("MGET a b a b", 3),
        ("MSET a 1 b 1", 3),
        ("DEL a b", 3),
        ("MULTI; INCR a; INCR b; EXEC", 5),
        (&format!("EVAL {SCRIPT} 2 a b"), 5),
    ];
    let turns = [2, 8, 64].map(|threads| {
        let mut node = MemoryNode::start(threads);
        let ([a, b], client) = (node.keys(), node.connect(0));
        // Until it knows that replies are short, a connection has few requests in flight.
        (0..10).for_each(|_| _ = node.talk(&client, &format!("GET {b}\r\n").repeat(20)));
        commands.map(|(commands, _)| {
            let named = |word| match word {
                "a" | "a;" => word.replace('a', &a),
                "b" | "b;" | "{b}list" => word.replace('b', &b),
                _ => word.to_owned(),
            };
            let commands = Vec::from_iter(commands.split(' ').map(named)).join(" ");
            let request = format!("{}\r\n", commands.replace("; ", "\r\n"));
            // The first one compiles the script, and shows that the pipeline is mixed.
            node.talk(&client, &request);
            node.net.write(&client, request.as_bytes());
            let has_run = |turn: &usize| {
                node.turn(turn % threads);
                !node.threads[turn % threads].0.ran().is_empty()
            };
            let turns = (0..20 * threads).filter(has_run).count();
            let replies = node.read(&client);
            assert!(!replies.is_empty() && !replies.contains("-ERR"), "{commands}: {replies}");
            turns
        })
    });
    assert_eq!(turns, [commands.map(|(_, turns)| turns); 3]);
}

#[test]
fn only_the_writes_that_a_subscriber_may_hear_of_execute_one_at_a_time() {
    let turns_beside = |subscription: &str| {
        let mut node = MemoryNode::start(2);
        let ([a, b], [writer, subscriber]) = (node.keys(), [0, 1].map(|core| node.connect(core)));
        node.talk(&writer, "CONFIG SET notify-keyspace-events KEA\r\nSWAPDB 0 9\r\n");
        node.talk(&subscriber, &format!("{}\r\n", subscription.replace("KEY", &b)));
        node.net.write(&writer, format!("SET {a} 1\r\nSET {b} 1\r\n").repeat(8).as_bytes());
        let (mut replies, mut turns) = (String::new(), 0);
        while replies.lines().count() < 16 {
            node.run(1);
            replies += &node.read(&writer);
            turns += 1;
        }
        (turns, node.talk(&subscriber, "").matches("message").count())
    };
    let (unordered, _) = turns_beside("SUBSCRIBE __keyevent@0__:expired");
    for deaf in ["SUBSCRIBE __keyspace@0__:other", "PSUBSCRIBE __keyspace@9__:*"] {
        assert_eq!(turns_beside(deaf), (unordered, 0), "{deaf}");
    }
    for hearing in ["SUBSCRIBE __keyspace@0__:KEY", "PSUBSCRIBE __keyspace@0__:KEY"] {
        let (turns, messages) = turns_beside(hearing);
        assert!(turns >= 8 && turns > unordered && messages == 8, "{hearing}: {turns}, {messages}");
    }
}

#[test]
fn a_turn_visits_only_the_cores_of_its_requests() {
    let mut node = MemoryNode::start(64);
    node.set_threads(1);
    let client = node.connect(5);
    for key in 0..20 {
        node.net.write(&client, format!("GET key{key}\r\n").as_bytes());
        node.turn(0);
        assert!((1..=2).contains(&node.threads[0].0.ran().count()));
    }
}

#[test]
fn a_core_moves_amid_a_long_receive_and_a_stalled_send() {
    let mut node = MemoryNode::start(2);
    let client = node.connect(1);
    let value = String::from_iter((0..150_000).map(|number| format!("{number:06}")));
    for (key, threads) in (0..4).zip([1, 2, 1, 2]) {
        let request = format!("set key{key} 0 0 {}\r\n{value}\r\n", value.len());
        assert_eq!(node.talk(&client, &request[..70_000]), "");
        node.set_threads(threads);
        assert_eq!(node.member_counts(), [3 - threads, threads - 1]);
        node.net.write(&client, &request.as_bytes()[70_000..]);
        node.run(300);
        assert_eq!(node.read(&client), "STORED\r\n");
    }
    for (key, threads) in (0..4).zip([1, 2, 1, 2]) {
        node.net.write(&client, format!("get key{key}\r\n").as_bytes());
        node.run(20);
        node.set_threads(threads);
        assert_eq!(node.member_counts(), [3 - threads, threads - 1]);
        let reply = String::from_iter((0..10).map(|_| node.talk(&client, "")));
        assert!(reply == format!("VALUE key{key} 0 {}\r\n{value}\r\nEND\r\n", value.len()));
    }
}

/// The end of a receive that core 1 has never started.
fn stale_completion() -> IoEvent<'static> {
    let token = Token { index: 99, generation: Token::next_generation(0, 1) };
    IoEvent::ReceivedInto { token, outcome: Err(ReceiveEnd::Cancelled) }
}

#[test]
#[should_panic(expected = "only operations that are in flight")]
fn a_completion_with_nothing_in_flight_is_a_defect() {
    let thread_cores = &mut MemoryNode::start(2).threads[1].0;
    thread_cores.begin_turn();
    thread_cores.handle(stale_completion());
}

#[test]
fn a_stale_completion_does_not_let_a_core_leave_with_a_receive_in_flight() {
    let mut node = MemoryNode::start(2);
    let client = node.connect(1);
    node.node.set_thread_count(1);
    let (thread_cores, back_end) = &mut node.threads[1];
    thread_cores.begin_turn();
    assert!(!thread_cores.handle(stale_completion()));
    thread_cores.end_turn();
    std::iter::from_fn(|| thread_cores.poll_output()).for_each(|it| back_end.submit(it));
    assert!(thread_cores.leaving().contains(1) && thread_cores.depart(1).is_none());
    assert_eq!(node.talk(&client, "PING\r\n"), "+PONG\r\n");
    assert_eq!(node.member_counts(), [2, 0]);
}

#[test]
fn a_core_stays_on_its_thread_until_its_script_has_ended() {
    let mut node = MemoryNode::start(2);
    let (client, other) = (node.connect(0), node.connect(1));
    // A script without keys runs on the last core.
    assert_eq!(node.talk(&client, "EVAL \"while true do end\" 0\r\n"), "");
    node.set_threads(1);
    assert_eq!(node.member_counts(), [1, 1]);
    assert_eq!(node.talk(&other, "SCRIPT KILL\r\n"), "+OK\r\n");
    assert!(node.talk(&client, "").contains("killed"));
    assert_eq!(node.member_counts(), [2, 0]);
}

#[test]
fn a_blocked_client_times_out_after_its_core_has_moved() {
    let mut node = MemoryNode::start(2);
    let client = node.connect(1);
    assert_eq!(node.talk(&client, "BLPOP queue 0.05\r\n"), "");
    node.set_threads(1);
    let wait = node.threads[0].0.next_deadline().expect("the thread knows the timeout");
    assert!(wait.abs_diff(Duration::from_millis(50)) <= Duration::from_millis(1));
    node.net.advance(wait);
    assert_eq!(node.talk(&client, ""), "*-1\r\n");
}

#[test]
fn cores_stop_where_they_are_and_then_go_home() {
    let mut node = MemoryNode::start(3);
    node.set_threads(1);
    let client = node.connect(2);
    node.node.stop();
    (0..10).for_each(|_| node.turn(0));
    assert_eq!(node.net.read(&client), None);
    assert!(node.threads[0].0.core(0).is_some_and(Core::has_stopped));
    for thread in [1, 2] {
        let arrived = node.inboxes.take(thread);
        assert!(
            matches!(&arrived[..], [(number, core)] if *number == thread && core.has_stopped())
        );
    }
}

#[test]
fn scripts_run_inline_again_after_a_long_one_has_queued_them() {
    let mut node = MemoryNode::start(2);
    node.set_threads(1);
    let clients = Vec::from_iter((0..40).map(|client| node.connect(usize::from(client % 8 == 0))));
    let transfer = |key| {
        format!(
            "EVAL \"redis.call('decr', KEYS[1]) redis.call('incr', KEYS[2])\" 2 a{key} b{key}\r\n"
        )
    };
    node.net.write(&clients[0], b"EVAL \"for i = 1, 1e5 do end\" 0\r\n");
    let pipeline = String::from_iter((0..20).map(transfer));
    let mut replies = 0;
    for _ in 0..20 {
        clients[1..].iter().for_each(|client| node.net.write(client, pipeline.as_bytes()));
    }
    let mut turns = 0;
    while replies < 39 * 400 + 1 {
        node.turn(0);
        node.net.advance(Duration::from_micros(200));
        turns += 1;
        replies += clients.iter().map(|it| node.read(it).matches("$-1").count()).sum::<usize>();
    }
    // Inline scripts take about 160 turns, and a convoy that never ends about 300.
    assert!(turns < 220, "{turns} turns");
}

#[test]
fn a_core_that_keeps_moving_still_gets_its_heartbeats() {
    let mut node = MemoryNode::start(2);
    let client = node.connect(1);
    assert_eq!(node.talk(&client, "BLPOP queue 0\r\n"), "");
    node.net.close(client);
    for threads in [1, 2].repeat(100) {
        node.set_threads(threads);
        node.net.advance(Duration::from_millis(30));
    }
    assert_eq!(node.node.connections.load(std::sync::atomic::Ordering::Relaxed), 0);
}
