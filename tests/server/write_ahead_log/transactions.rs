//! Tests transactions on a node with a write-ahead log.
//!
//! A cross-core RENAME of an expired key must not stall the log. When a slow disk fills the log's
//! queue, transactions and requests from other cores must wait, so that the queue stays bounded.

use ringlane_harness::free_port;

use super::*;

#[test]
fn a_transaction_that_finds_an_expired_collection_on_its_way_up_ends() {
    let scene = Scene::new("log-expired");
    let server = scene.start("always", &[]);
    let mut client = server.connect();
    // In one of four rounds the first core has the source, and the second one the target.
    for round in 0..48 {
        converse(&server, &[(&format!("SADD set{round} a"), ":1")]);
        assert_eq!(redis(&mut client, &format!("PEXPIRE set{round} 5")), ":1");
        std::thread::sleep(Duration::from_millis(10));
        let reply = redis(&mut client, &format!("RENAME set{round} other{round}"));
        assert!(reply.starts_with("-ERR no such key"), "{reply}");
    }
    converse(&server, &[("SET last 1", "+OK")]);
    scene.cut_power(server);
    converse(&scene.start("always", &[]), &[("GET last", "1")]);
}

#[test]
fn transactions_and_requests_of_other_cores_wait_for_a_queue_that_is_overrun() {
    // A new value is logged whole, however short its command is.
    let writes = ["DEL long", "SETRANGE long 899999 x"].repeat(250);
    let transaction = [&["MULTI"][..], &writes, &["EXEC"]].concat();
    // Connections go to the cores in turn, so one of two is not at that of the key.
    for (commands, connections) in [(transaction, 1), (writes[..300].to_vec(), 4)] {
        let (scene, admin) = (Scene::new("log-overrun"), free_port());
        let flags = ["--log-rewrite-size", "1GiB", "--admin", &format!("127.0.0.1:{admin}")];
        let server = scene.start("always", &flags);
        let mut clients: Vec<_> = (0..connections).map(|_| server.connect()).collect();
        server.connect().store("long", &[7; 900_000]);
        scene.0.steer("slow", true);
        assert!(send(&mut clients[0], &["SET first 1"]));
        server.wait_for("the sync", |_| scene.file("waiting").exists());
        clients.iter_mut().for_each(|client| assert!(send(client, &commands)));
        let queued = || metric(admin, "ringlane_log_queued_bytes") as u64 >> 20;
        server.wait_for("a full queue", |_| queued() >= 32);
        std::thread::sleep(Duration::from_secs(1));
        assert!(queued() < 200, "{} MiB", queued());
        drop(server);
    }
}

#[test]
fn a_stopping_core_waits_for_the_transactions_that_have_yet_to_reach_it() {
    use crate::scripting::ask;
    let scene = Scene::new("log-stop-together");
    let flags = ["--script-instructions", "9000000000000", "--script-time-limit", "1500ms"];
    // With longer values, a transaction would first return to its client for more reply space.
    let server = scene.start("everysec", &[&flags[..], &["-I", "1k"]].concat());
    let mut clients = Vec::from_iter((0..17).map(|_| server.connect()));
    clients[0].send(&resp::command(&["EVAL", "while true do end", "1", "key"]));
    // They wait on the script's core, and then load a library on their own, where they lock nothing.
    let library = "#!lua name=a\nredis.register_function('f', function() end)";
    for client in &mut clients[1..] {
        for words in [&["MULTI"][..], &["INCR", "key"], &["FUNCTION", "LOAD", "REPLACE", library]] {
            assert!(ask(client, words).starts_with('+'));
        }
        send(client, &["EXEC"]);
    }
    std::thread::sleep(Duration::from_millis(500));
    stop(server);
    converse(&scene.start("everysec", &[]), &[("GET key", "16")]);
}

#[test]
fn a_stop_that_loses_writes_to_an_endless_script_is_an_error() {
    for (fsync, is_clean) in [("everysec", false), ("always", true)] {
        let scene = Scene::new("log-stop-endless");
        let flags = ["--script-instructions", "9000000000000", "--script-busy-after", "100ms"];
        let server = scene.start(fsync, &[&flags[..], &["--script-time-limit", "10m"]].concat());
        let script = "redis.call('SET', KEYS[1], 1) while true do end";
        let mut client = server.connect();
        client.send(&resp::command(&["EVAL", script, "1", "key"]));
        std::thread::sleep(Duration::from_millis(500));
        server.signal("TERM");
        assert_eq!(server.ended().success(), is_clean, "{fsync}");
        assert_eq!(scene.said().contains("has not ended"), !is_clean, "{}", scene.said());
        converse(&scene.start(fsync, &[]), &[("DBSIZE", ":0")]);
    }
}

#[test]
fn a_transaction_whose_library_cannot_be_synced_gets_an_error() {
    let attempt = |number: usize| {
        let scene = Scene::new(&format!("log-library-full-{number}"));
        let server = scene.start("everysec", &[]);
        let client = &mut server.connect();
        assert_eq!(redis(client, "FUNCTION FLUSH"), "+OK");
        // The end of that command is logged after its sync, and must not be the first write to fail.
        send(client, &["WAITAOF 1 0 0"]);
        assert_eq!([client.line(), client.line(), client.line()], ["*2", ":1", ":0"]);
        scene.0.steer("full", true);
        ["first", "second"].map(|name| {
            load_among_writes(client, name, "return 7");
            client.line()
        })
    };
    // If one of the log's periodic marks fails first, both transactions are refused.
    let replies = (0..5).map(attempt).find(|[first, _]| !first.contains("not performed"));
    let replies = replies.expect("a transaction is the first write to fail");
    for (reply, error) in replies.iter().zip(["could not be written", "not performed"]) {
        assert!(reply.starts_with("-MISCONF") && reply.contains(error), "{reply}");
    }
}
