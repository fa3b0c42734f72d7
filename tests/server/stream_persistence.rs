//! Tests that streams survive a restart with their entry ids and consumer groups.

use ringlane_harness::Server;

use crate::lifecycle::scratch;
use crate::rollback::run;
use crate::snapshots::{redis, stop, text};

#[test]
fn entries_and_the_last_id_survive_in_the_log_and_in_a_snapshot() {
    let directory = scratch("streams");
    let [snapshots, log] = ["snapshots", "log"].map(|name| directory.join(name));
    let places = ["--snapshot-dir", text(&snapshots), "--log-dir", text(&log)];
    let start = || Server::start(&[&places[..], &["-m", "64", "--fsync", "always"]].concat());
    let server = start();
    let (mut client, value) = (server.connect(), "v".repeat(200));
    let add = format!("XADD long MAXLEN 150 * field {value}");
    let ids: Vec<String> = (0..200).map(|_| redis(&mut client, &add)).collect();
    assert_eq!(redis(&mut client, "XADD empty MAXLEN 0 7-7 field value"), "7-7");
    let mut reader = server.connect();
    assert_eq!(redis(&mut reader, "XGROUP CREATE long g 0"), "+OK");
    // The rest of this reply is never read.
    assert_eq!(redis(&mut reader, "XREADGROUP GROUP g ann COUNT 3 STREAMS long >"), "*1");
    assert_eq!(redis(&mut client, &format!("XACK long g {}", ids[50])), ":1");
    let check = |server: &Server| {
        let mut client = server.connect();
        assert_eq!(redis(&mut server.connect(), "XPENDING long g - + 9 ann"), "*2");
        assert!(redis(&mut client, "XADD empty 7-7 field value").contains("equal or smaller"));
        assert_eq!(redis(&mut client, "XRANGE long - +"), "*150");
        for id in &ids[50..] {
            let entry: Vec<String> = (0..8).map(|_| client.line()).collect();
            assert_eq!([&entry[2], &entry[7]], [id, &value]);
        }
    };
    server.signal("KILL");
    server.ended();
    let server = start();
    check(&server);
    stop(server);
    check(&start());
}

#[test]
fn a_few_long_entries_are_delivered_and_logged_whole() {
    let directory = scratch("long-deliveries");
    let [snapshots, log] = ["snapshots", "log"].map(|name| directory.join(name));
    let places = ["--snapshot-dir", text(&snapshots), "--log-dir", text(&log)];
    let start = || Server::start(&[&places[..], &["-m", "64", "--fsync", "always"]].concat());
    let server = start();
    let client = &mut server.connect();
    let value = "v".repeat(30_000);
    (1..=12).for_each(|id| _ = run(client, &format!("XADD jobs {id} field {value}")));
    run(client, "XGROUP CREATE jobs g 0");
    for options in ["COUNT 5", "COUNT 5 BLOCK 1000"] {
        let reply = run(client, &format!("XREADGROUP GROUP g ann {options} STREAMS jobs >"));
        assert_eq!(reply.matches(&value).count(), 5, "{options}");
    }
    server.signal("KILL");
    server.ended();
    assert_eq!(redis(&mut start().connect(), "XPENDING jobs g - + 99 ann"), "*10");
}

#[test]
fn the_lag_of_a_group_leaves_out_entries_that_were_trimmed_unread() {
    let server = crate::scripting::start(&[]);
    let client = &mut server.connect();
    let mut run = |line: &str| run(client, line);
    (1..=9).for_each(|id| _ = run(&format!("XADD jobs {id} n 1")));
    run("XGROUP CREATE jobs workers 0");
    run("XREADGROUP GROUP workers a COUNT 1 NOACK STREAMS jobs >");
    for (kept, lag) in [(9, 8), (8, 8), (3, 3), (0, 0)] {
        run(&format!("XTRIM jobs MAXLEN {kept}"));
        let groups = run("XINFO GROUPS jobs");
        assert!(groups.ends_with(&format!("lag :{lag}")), "{kept} entries: {groups}");
    }
}
