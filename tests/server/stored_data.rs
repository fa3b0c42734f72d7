//! Tests that stored data that a node cannot use is never deleted: the node refuses to start, or
//! sets the data aside.

use std::collections::BTreeMap;
use std::fs;
use std::net::TcpStream;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use ringlane_harness::{Client, Process, Server, free_port, http, ringlane};

use crate::lifecycle::scratch;
use crate::snapshots::{converse, fill, stop, text};

/// Limits of which each is too low for [`store_items`].
pub(super) const LOWER_LIMITS: [[&str; 2]; 3] =
    [["-m", "4"], ["--max-item-size", "10KiB"], ["--databases", "2"]];
pub(super) const ALL_ITEMS: &[(&str, &str)] =
    &[("DBSIZE", ":400"), ("SELECT 9", "+OK"), ("GET far", "1")];
const USUAL: [&str; 4] = ["-m", "16", "-t", "1"];

pub(super) fn store_items(server: &Server) {
    fill(server, 0..400, 20_000);
    converse(server, &[("SELECT 9", "+OK"), ("SET far 1", "+OK")]);
}

pub(super) fn start(flags: &[&[&str]]) -> Server {
    Server::start_by(&[], &[&USUAL[..], &flags.concat()].concat(), Stdio::null())
}

/// The output of a node that refuses to start.
#[track_caller]
pub(super) fn refusal(flags: &[&[&str]]) -> String {
    let mut command = ringlane();
    command.args(["-l", "127.0.0.1", "-p", &free_port().to_string()]);
    let mut process = Process::spawn(command.args(USUAL).args(flags.concat()));
    assert_eq!(process.wait().code(), Some(1), "{}", process.log());
    process.log()
}

pub(super) fn first_set(directory: &Path) -> PathBuf {
    directory.join("set-aside/0000000001")
}

fn file_sizes(directory: &Path) -> BTreeMap<PathBuf, u64> {
    let entries = fs::read_dir(directory).unwrap().flatten();
    entries.map(|it| (it.path(), it.metadata().unwrap().len())).collect()
}

fn overwrite(path: &Path, offset: u64) {
    fs::File::options().write(true).open(path).unwrap().write_all_at(&[99], offset).unwrap();
}

/// Saves until all earlier snapshots and log segments are pruned.
fn save_and_stop(server: Server) {
    converse(&server, &[("SAVE", "+OK"), ("SAVE", "+OK")]);
    stop(server);
}

#[test]
fn a_durable_node_refuses_lower_limits_and_changes_no_file() {
    let directory = scratch("stored-limits");
    let flags = ["--log-dir", text(&directory), "--fsync", "always"];
    store_items(&start(&[&flags]));
    // The items are first in the log, then in a snapshot.
    for flags in [flags, ["--snapshot-dir", text(&directory), "--eviction", "none"]] {
        let before = file_sizes(&directory);
        for limit in LOWER_LIMITS {
            let said = refusal(&[&flags, &limit]);
            assert!(
                said.contains("which were 16MiB, 8388608 and 16 when the data was written: raise"),
                "{said}"
            );
            assert_eq!(file_sizes(&directory), before);
        }
        let server = start(&[&flags]);
        converse(&server, ALL_ITEMS);
        stop(server);
    }
}

#[test]
fn a_node_whose_newest_log_segment_is_missing_refuses_to_start() {
    let directory = scratch("stored-newest-segment");
    let flags = ["--log-dir", text(&directory), "--fsync", "always"];
    converse(
        &start(&[&flags]),
        &[("SET saved 1", "+OK"), ("SAVE", "+OK"), ("SET logged 1", "+OK")],
    );
    fs::remove_file(directory.join("log-0000000002")).unwrap();
    let said = refusal(&[&flags]);
    assert!(said.contains("lacks segment 2"), "{said}");
    save_and_stop(start(&[&flags, &["--allow-partial-load"]]));
    converse(&start(&[&flags]), &[("SET again 1", "+OK")]);
}

#[test]
fn a_partial_load_sets_aside_a_snapshot_and_log_that_open_whole() {
    let directory = scratch("stored-partial");
    let [snapshots, log] = ["snapshots", "log"].map(|name| directory.join(name));
    let flags = ["--snapshot-dir", text(&snapshots), "--log-dir", text(&log), "--fsync", "always"];
    let server = start(&[&flags]);
    converse(&server, &[("SELECT 1", "+OK"), ("SET saved 1", "+OK"), ("SAVE", "+OK")]);
    store_items(&server);
    drop(server);
    save_and_stop(start(&[&flags, &["-m", "4", "--allow-partial-load"]]));
    let [snapshots, log] = [first_set(&snapshots), first_set(&log)];
    let server = start(&[&["--snapshot-dir", text(&snapshots), "--log-dir", text(&log)]]);
    converse(&server, &[ALL_ITEMS, &[("SELECT 1", "+OK"), ("GET saved", "1")]].concat());
}

#[test]
fn a_cache_sets_aside_what_does_not_fit_and_reports_it_until_it_is_removed() {
    let (directory, admin) = (scratch("stored-cache"), format!("127.0.0.1:{}", free_port()));
    let flags = ["--snapshot-dir", text(&directory)];
    let server = start(&[&flags]);
    store_items(&server);
    stop(server);
    // Repeated starts with the same files share one set.
    LOWER_LIMITS.iter().for_each(|limit| drop(start(&[&flags, limit])));
    save_and_stop(start(&[&flags, &LOWER_LIMITS[0]]));
    converse(&start(&[&["--snapshot-dir", text(&first_set(&directory))]]), ALL_ITEMS);

    let _server = start(&[&flags, &["--admin", &admin]]);
    let mut admin = Client::new(TcpStream::connect(&admin).unwrap());
    let mut get =
        |request| String::from_utf8(http::ask(&mut admin, request, "", b"").body).unwrap();
    assert!(get("GET /health").contains(r#""set_aside":1"#));
    let metrics = get("GET /metrics");
    let bytes = metrics.lines().find_map(|it| it.strip_prefix("ringlane_set_aside_bytes "));
    assert!(bytes.is_some_and(|it| it != "0"), "{bytes:?}");
    fs::remove_dir_all(directory.join("set-aside")).unwrap();
    assert!(!get("GET /health").contains("set_aside"));
    assert!(get("GET /metrics").contains("\nringlane_set_aside_bytes 0\n"));
}

#[test]
fn a_full_cache_restarts_with_the_same_limits_and_sets_nothing_aside() {
    let directory = scratch("stored-full-cache");
    let flags = ["--log-dir", text(&directory), "--fsync", "always", "-m", "4"];
    for (round, bytes) in [3000, 9000, 5000, 7000].into_iter().enumerate() {
        let server = start(&[&flags]);
        fill(&server, round * 1000..round * 1000 + 1500, bytes);
        if round == 1 {
            stop(server);
        }
    }
    assert!(!directory.join("set-aside").exists());
}

#[test]
fn a_snapshot_of_another_format_is_refused_or_set_aside() {
    let directory = scratch("stored-format");
    let (flags, manifest) = (["--snapshot-dir", text(&directory)], "snapshot-0000000001/manifest");
    stop(start(&[&flags]));
    overwrite(&directory.join(manifest), 8);
    assert!(refusal(&[&flags]).contains("run the release that wrote it"));
    save_and_stop(start(&[&flags, &["--allow-partial-load"]]));
    assert!(first_set(&directory).join(manifest).exists() && !directory.join(manifest).exists());
}

#[test]
fn a_damaged_snapshot_does_not_count_toward_those_that_are_kept() {
    let directory = scratch("stored-pruning");
    let flags = ["--snapshot-dir", text(&directory), "--snapshot-keep", "3"];
    let kept = || (1..7).filter(|it| directory.join(format!("snapshot-{it:010}")).exists());
    save_and_stop(start(&[&flags]));
    overwrite(&directory.join("snapshot-0000000003/core-0"), 0);
    assert!(refusal(&[&flags, &["--eviction", "none"]]).contains("restore a backup"));
    for expected in [[1, 2, 4], [2, 4, 5]] {
        stop(start(&[&flags]));
        assert_eq!(kept().collect::<Vec<_>>(), expected);
    }
    assert!(first_set(&directory).join("snapshot-0000000003/core-0").exists());
}

#[test]
fn a_log_without_its_snapshot_is_refused() {
    let directory = scratch("stored-no-base");
    let log = directory.join("log");
    stop(start(&[&["--log-dir", text(&log), "--snapshot-dir", text(&directory)]]));
    assert!(refusal(&[&["--log-dir", text(&log)]]).contains("follows a snapshot that is missing"));
}

#[test]
fn changes_that_a_run_without_the_log_has_skipped_are_set_aside() {
    let directory = scratch("stored-skipped-log");
    let logging = ["--log-dir", text(&directory), "--fsync", "always"];
    converse(&start(&[&logging]), &[("SET logged 1", "+OK")]);
    // After a graceful stop the snapshot has all changes, so the second round adds no set.
    for _ in 0..2 {
        stop(start(&[&["--snapshot-dir", text(&directory)]]));
        save_and_stop(start(&[&logging]));
    }
    assert_eq!(file_sizes(&directory.join("set-aside")).len(), 1);
    let (log, empty) = (first_set(&directory), directory.join("empty"));
    let server = start(&[&["--log-dir", text(&log), "--snapshot-dir", text(&empty)]]);
    converse(&server, &[("GET logged", "1")]);
}
