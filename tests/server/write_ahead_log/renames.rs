//! Tests large values that get another key without being logged again.

use super::*;

const ELEMENTS: usize = 300;

fn push(client: &mut Client, key: &str) {
    let elements = vec!["e".repeat(1000); ELEMENTS].join(" ");
    assert_eq!(redis(client, &format!("RPUSH {key} {elements}")), format!(":{ELEMENTS}"));
}

#[test]
fn a_rename_logs_no_value_and_is_replayed_on_other_cores() {
    let scene = Scene::new("log-renames");
    let server = scene.start("always", &["-t", "1"]);
    let client = &mut server.connect();
    for number in 0..10 {
        push(client, &format!("source{number}"));
        assert_eq!(redis(client, &format!("SET target{number} old")), "+OK");
    }
    let size = || info(&server, "aof_current_size").parse::<usize>().expect("a number");
    let before = size();
    for number in 0..10 {
        assert_eq!(redis(client, &format!("RENAME source{number} target{number}")), "+OK");
        assert_eq!(redis(client, &format!("RPUSH target{number} last")), ":301");
    }
    assert_eq!(redis(client, "MOVE target0 1"), ":1");
    assert!(size() - before < 10_000, "{}", size() - before);
    scene.cut_power(server);
    let server = scene.start("always", &[]);
    (1..10).for_each(|it| converse(&server, &[(&format!("LINDEX target{it} 300"), "last")]));
    converse(&server, &[("DBSIZE", ":9"), ("SELECT 1", "+OK"), ("LLEN target0", ":301")]);
}

#[test]
fn a_moved_value_outlasts_the_flush_of_its_former_database() {
    for consolidation in ["on", "off"] {
        let scene = Scene::new(&format!("log-move-flush-{consolidation}"));
        let server = scene.start("always", &["--consolidate", consolidation]);
        let client = &mut server.connect();
        for number in 0..12 {
            push(client, &format!("key{number}"));
            let moving = format!("MOVE key{number} 1");
            let commands = [&["MULTI", &moving, "FLUSHDB", "EXEC"][..], &[&moving, "FLUSHDB"]];
            send(client, &[commands[number % 2], &["PING"]].concat());
            while client.line() != "+PONG" {}
        }
        scene.cut_power(server);
        converse(&scene.start("always", &[]), &[("SELECT 1", "+OK"), ("DBSIZE", ":12")]);
    }
}

#[test]
fn snapshots_begin_amid_renames() {
    let scene = Scene::new("log-renames-snapshots");
    for round in 0..5 {
        let server = scene.start("always", &[]);
        let client = &mut server.connect();
        if round == 0 {
            push(client, "{t}0");
        }
        assert_eq!(redis(client, "LLEN {t}0"), ":300");
        let mut saver = server.connect();
        let saver = std::thread::spawn(move || redis(&mut saver, "SAVE"));
        while !saver.is_finished() {
            // Replay must not let the first write to a key replace the value that the snapshot has there.
            let there = ["SET {t}1 x", "RENAME {t}0 {t}1"];
            send(client, &[there, ["SET {t}0 x", "RENAME {t}1 {t}0"]].concat());
            (0..4).for_each(|_| assert_eq!(client.line(), "+OK"));
        }
        assert_eq!(saver.join().expect("no panic"), "+OK");
        scene.cut_power(server);
    }
}

#[test]
fn a_snapshot_keeps_the_former_key_of_a_value_that_is_renamed_meanwhile() {
    let scene = Scene::new("log-rename-while-saving");
    let server = scene.start("always", &["--snapshot-rate", "1MiB"]);
    let client = &mut server.connect();
    (0..8).for_each(|number| push(client, &format!("{{t}}{number}")));
    assert!(redis(client, "BGSAVE").starts_with('+'));
    let files = || fs::read_dir(scene.0.data().join("unfinished")).into_iter().flatten().flatten();
    let written = || files().flat_map(|it| it.metadata()).map(|it| it.len()).sum::<u64>();
    server.wait_for("a part of the snapshot", |_| written() >= 512 << 10);
    let target = |number: usize| format!("{{t}}{number}{}", "-longer".repeat(number * 5));
    let size = || info(&server, "aof_current_size").parse::<usize>().expect("a number");
    let before = size();
    for number in 1..8 {
        assert_eq!(redis(client, &format!("RENAME {{t}}{number} {}", target(number))), "+OK");
        assert_eq!(redis(client, &format!("RPUSH {} last", target(number))), ":301");
    }
    assert!(size() < before + 100_000, "{} after {before}", size());
    server.wait_for("the snapshot", |server| info(server, "rdb_bgsave_in_progress") == "0");
    scene.cut_power(server);
    let server = scene.start("always", &[]);
    (1..8).for_each(|it| converse(&server, &[(&format!("LLEN {}", target(it)), ":301")]));
    converse(&server, &[("DBSIZE", ":8")]);
}
