//! SYNC on a standalone node, with the real tools and servers.

use std::path::Path;

use ringlane_harness::authority::Authority;
use ringlane_harness::backup::{assert_one_moment, fetch, fill, load, tools};
use ringlane_harness::{Client, Server, reference, resp, wait_for};

use super::contents::{
    assert_contents, assert_function, call, contents, run_all, store_everything,
};
use super::{plain_node, warm};
use crate::lifecycle::scratch;
use crate::snapshots::{several_cores, start, stop, text};

fn back_up(server: &Server, directory: &Path) -> Option<Result<(), String>> {
    Some(fetch(tools().first()?, server.address(), &["--rdb"], directory))
}

/// Sends SYNC, and returns the first line of the reply.
fn sync(client: &mut Client) -> String {
    client.send(&resp::command(&["SYNC"]));
    client.line().trim_start().into()
}

#[test]
fn redis_and_valkey_load_what_their_tools_fetch() {
    let directory = scratch("sync-everything");
    let server = Server::start(&["-m", "64", "-t", several_cores()]);
    store_everything(&server);
    let client = &mut server.connect();
    run_all(client, &["HPERSIST hash FIELDS 1 count", "HPERSIST long-hash FIELDS 3 f7 f8 f2999"]);
    run_all(client, &["DEL disputed", "SWAPDB 5 7"]);
    let everything = contents(&server);
    for (tool, peer) in tools().iter().zip([reference::redis, reference::valkey_9]) {
        fetch(tool, server.address(), &["--rdb"], &directory).unwrap();
        let Some(copy) = load(peer, &directory) else { continue };
        assert_contents(&copy, &everything);
        assert_function(&copy);

        fetch(tool, server.address(), &["--functions-rdb"], &directory).unwrap();
        let copy = load(peer, &directory).unwrap();
        assert!(contents(&copy).is_empty());
        assert_function(&copy);
    }
}

#[test]
fn field_ttls_get_a_later_format_and_client_flags_an_error() {
    let (directory, server) = (scratch("sync-formats"), plain_node());
    store_everything(&server);
    let Some(outcome) = back_up(&server, &directory) else { return };
    outcome.unwrap();
    let (file, copy) = (directory.join("dump.rdb"), plain_node());
    assert!(std::fs::read(&file).unwrap().starts_with(b"REDIS0012"));
    warm(&copy, &["--rdb", text(&file)]);
    assert_contents(&copy, &contents(&server));

    assert_eq!(server.connect().ask("set flagged 7 0 1\r\nx"), "STORED");
    let said = back_up(&server, &directory).unwrap().unwrap_err();
    assert!(said.contains("\"flagged\" of database 0 has memcached client flags"), "{said}");
}

#[test]
fn a_backup_is_one_moment_also_between_snapshots() {
    let directory = scratch("sync-moment");
    let server = start(&directory, &["-t", several_cores()]);
    fill(&mut server.connect());
    std::thread::scope(|scope| {
        scope.spawn(|| (0..10).for_each(|_| assert_eq!(server.connect().ask("SAVE"), "+OK")));
        assert_one_moment(&[server.address(); 4], &directory);
    });
    stop(server);
}

#[test]
fn a_backup_needs_an_administrator_and_works_over_tls() {
    let (directory, authority) = (scratch("sync-tls"), Authority::new());
    let (certificate, trusted) = (authority.issue("node"), authority.file());
    let users = "user admin on >secret -@all +@admin\nuser app on >secret ~* +@all -@dangerous\n";
    let users = authority.write("users", users);
    let flags =
        ["--tls", "--tls-cert", &certificate, "--tls-key", &certificate, "--auth-file", &users];
    let server = Server::listening(&[&["-m", "64", "-t", "1"], &flags[..]].concat());
    for tool in tools() {
        let [admin, app] = ["admin", "app"].map(|user| {
            let flags =
                ["--tls", "--cacert", &trusted, "--user", user, "--pass", "secret", "--rdb"];
            fetch(&tool, server.address(), &flags, &directory)
        });
        assert_eq!(admin, Ok(()));
        assert!(app.as_ref().is_err_and(|said| said.contains("NOPERM")), "{app:?}");
    }
}

#[test]
fn a_node_that_may_not_list_keys_or_has_no_temporary_directory_says_so() {
    let server = Server::start(&["-m", "64", "-t", "1", "--disable-dumping"]);
    assert_eq!(sync(&mut server.connect()), "-NOPERM listing keys is switched off");
    let prefix = ["env", "TMPDIR=/nonexistent"];
    let server = Server::start_by(&prefix, &["-m", "64", "-t", "1"], std::process::Stdio::null());
    let mut client = server.connect();
    assert!(sync(&mut client).starts_with("-ERR cannot create a temporary file in /nonexistent"));
    assert_eq!(client.ask("PING"), "+PONG");
}

#[test]
fn a_replica_is_refused_and_keeps_its_data() {
    let server = plain_node();
    let mut client = server.connect();
    assert_eq!(call(&mut client, &["REPLCONF", "listening-port", "6380"]), ["+OK"]);
    assert!(sync(&mut client).starts_with("-NOMASTERLINK"));
    for peer in [reference::redis, reference::valkey_9] {
        let Some(mut replica) = peer(&["--dir", text(&scratch("sync-replica"))]) else { continue };
        let follow = format!("REPLICAOF 127.0.0.1 {}", server.address().port());
        run_all(&mut replica.connect(), &["SET own 1", &follow]);
        replica.wait_for_log("Ringlane sends no changes to replicas");
        assert!(
            call(&mut replica.connect(), &["INFO", "replication"])[0].contains("link_status:down")
        );
        assert_eq!(replica.connect().ask("DBSIZE"), ":1");
    }
}

#[test]
fn a_client_that_does_not_read_delays_only_other_backups() {
    const VALUE_BYTES: usize = 1 << 19;
    let directory = scratch("sync-slow");
    let server = start(&directory, &["-t", "1"]);
    let mut writer = server.connect();
    let mut store =
        |byte| (0..40).for_each(|it| writer.store(&format!("k{it}"), &vec![byte; VALUE_BYTES]));
    store(b'a');
    let mut slow = server.connect();
    let bytes: usize = sync(&mut slow)[1..].parse().unwrap();
    assert_eq!(sync(&mut server.connect()), "-TRYAGAIN another SYNC is in progress");
    store(b'b');
    assert_eq!(server.connect().ask("SAVE"), "+OK");
    let file = slow.rest();
    assert_eq!(file.len(), bytes);
    assert!(file.iter().filter(|it| **it == b'a').count() >= 40 * VALUE_BYTES);

    let mut vanishing = server.connect();
    assert!(sync(&mut vanishing).starts_with('$'));
    drop(vanishing);
    let mut last = server.connect();
    wait_for("the next backup", || sync(&mut last).starts_with('$'));
    // This one does not keep the node from stopping.
    stop(server);
}
