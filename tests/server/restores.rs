//! Tests `ringlane snapshot restore` on a standalone node.

use std::fs;
use std::os::unix::fs::{MetadataExt, chown};
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::lifecycle::scratch;
use crate::snapshots::{converse, generation, refusal, run, start, stop, text};
use ringlane_harness::{ringlane, skip_unless};

/// Copies a snapshot with the key `kept` to `backup`, and leaves the stopped node flushed.
fn back_up_and_flush(directory: &Path, flags: &[&str]) -> PathBuf {
    let server = start(directory, flags);
    converse(&server, &[("SET kept 1", "+OK"), ("SAVE", "+OK"), ("FLUSHALL", "+OK")]);
    let backup = directory.join("backup");
    fs::create_dir(&backup).unwrap();
    let copy = Command::new("cp").arg("-a").arg(generation(directory, 1)).arg(&backup).status();
    assert!(copy.unwrap().success());
    stop(server);
    backup
}

fn restore(directory: &Path, backup: &Path, flags: &[&str]) -> (Option<i32>, String) {
    let snapshots = directory.join("snapshots");
    run(&[&["snapshot", "restore", text(backup), "--snapshot-dir", text(&snapshots)], flags]
        .concat())
}

fn paths_below(path: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(path).into_iter().flatten().map(|it| it.unwrap().path());
    let mut paths = Vec::from_iter(entries.flat_map(|it| paths_below(&it)));
    paths.push(path.to_owned());
    paths.sort();
    paths
}

#[test]
fn a_second_restore_gives_the_same_keys_and_keeps_the_files_of_the_first() {
    let directory = scratch("restore-twice");
    let snapshots = directory.join("snapshots");
    let flags = ["--log-dir", text(&snapshots)];
    let backup = back_up_and_flush(&directory, &flags);
    let config = snapshots.join("ringlane.toml");
    fs::write(&config, "paths-relative-to-file = true\nlog-dir = \".\"\n").unwrap();
    for _ in 0..2 {
        let mut command = ringlane();
        command.args(["snapshot", "restore", text(&backup)]).env("RINGLANE_CONFIG", &config);
        let output = command.output().unwrap();
        assert!(String::from_utf8_lossy(&output.stdout).contains(": 1 key\n"), "{output:?}");
        let server = start(&directory, &flags);
        converse(&server, &[("GET kept", "1"), ("FLUSHALL", "+OK")]);
        stop(server);
    }
    for set in ["set-aside/0000000001", "set-aside/0000000002"] {
        let (code, said) = run(&["snapshot", "verify", text(&snapshots.join(set))]);
        assert!(code == Some(0) && said.ends_with("is sound: 0 keys\n"), "{said}");
    }
}

#[test]
fn a_restore_changes_nothing_while_the_node_runs_or_if_the_backup_is_damaged() {
    let directory = scratch("restore-refused");
    let backup = back_up_and_flush(&directory, &[]);
    let server = start(&directory, &[]);
    let expect_refusal = |why: &str| {
        let before = paths_below(&directory.join("snapshots"));
        let (code, said) = restore(&directory, &backup, &[]);
        assert!(code == Some(1) && said.contains(why), "{said}");
        assert_eq!(paths_below(&directory.join("snapshots")), before);
    };
    converse(&server, &[("SAVE", "+OK")]);
    expect_refusal("stop it first");
    stop(server);
    fs::create_dir(directory.join("snapshots/stopped")).unwrap();
    expect_refusal("stopped is in the way");
    fs::remove_file(backup.join("snapshot-0000000001/libraries")).unwrap();
    expect_refusal("libraries is missing");
    // A node without scripts has this file instead.
    fs::write(backup.join("snapshot-0000000001/no-libraries"), b"").unwrap();
    fs::write(backup.join("snapshot-0000000001/core-0"), b"").unwrap();
    expect_refusal("core-0");
}

#[test]
fn no_node_starts_from_a_restore_that_was_interrupted_or_has_missed_the_log() {
    let directory = scratch("restore-interrupted");
    let log = directory.join("journal");
    let flags = ["--log-dir", text(&log)];
    let backup = back_up_and_flush(&directory, &flags);
    // The libraries of a merge are beside its snapshot, and are written last, under this name.
    let merged = directory.join("merged");
    assert_eq!(run(&["snapshot", "merge", text(&merged), text(&backup)]).0, Some(0));
    fs::copy(backup.join("snapshot-0000000001/libraries"), merged.join("libraries")).unwrap();
    let obstacle = directory.join("snapshots/libraries.new");
    fs::create_dir(&obstacle).unwrap();
    assert_eq!(restore(&directory, &merged, &[]).0, Some(1));
    assert!(refusal(&directory, &flags).contains("was interrupted"));
    fs::remove_dir(obstacle).unwrap();

    assert_eq!(restore(&directory, &backup, &[]).0, Some(0));
    assert!(refusal(&directory, &flags).contains("is from before the restore"));
    let (_, said) = run(&["snapshot", "restore", text(&backup), "--log-dir", text(&log)]);
    assert!(said.contains("give --snapshot-dir too"), "{said}");
    assert_eq!(restore(&directory, &backup, &flags).0, Some(0));
    converse(&start(&directory, &flags), &[("GET kept", "1")]);
}

#[test]
fn the_files_that_root_restores_belong_to_the_owner_of_the_directory() {
    const NOBODY: u32 = 65534;
    let directory = scratch("restore-owner");
    let home = directory.join("home");
    fs::create_dir(&home).unwrap();
    skip_unless!(chown(&home, Some(NOBODY), Some(NOBODY)).is_ok(), "root");
    let backup = back_up_and_flush(&directory, &[]);
    for _ in 0..2 {
        assert_eq!(restore(&home, &backup, &[]).0, Some(0));
    }
    for path in paths_below(&home) {
        assert_eq!(path.metadata().unwrap().uid(), NOBODY, "{path:?}");
    }
}

#[test]
fn a_restore_can_be_repeated_from_a_snapshot_beside_the_memory_directory() {
    let directory = scratch("restore-nested");
    back_up_and_flush(&directory, &["--scripts", "off"]);
    let memory = directory.join("snapshots/memory");
    fs::create_dir(&memory).unwrap();
    fs::write(memory.join("memory"), b"old").unwrap();
    for _ in 0..2 {
        let (code, said) =
            restore(&directory, &generation(&directory, 1), &["--memory-dir", text(&memory)]);
        assert_eq!(code, Some(0), "{said}");
    }
    assert!(!memory.join("memory").exists());
    converse(&start(&directory, &[]), &[("GET kept", "1")]);
}

#[test]
fn a_restore_does_not_silently_drop_the_log_beside_a_backup() {
    let directory = scratch("restore-later-log");
    let crashed = directory.join("snapshots");
    let flags = ["--log-dir", text(&crashed), "--fsync", "always"];
    let server = start(&directory, &flags);
    converse(&server, &[("SAVE", "+OK"), ("SET later 1", "+OK")]);
    server.signal("KILL");
    server.ended();
    let other = directory.join("other");
    let (code, said) = restore(&other, &crashed, &[]);
    assert!(code == Some(1) && said.contains("also has a write-ahead log"), "{said}");
    let verified = run(&["snapshot", "verify", text(&crashed)]);
    for (code, said) in [verified, restore(&other, &generation(&directory, 1), &[])] {
        assert!(code == Some(0) && said.contains("warning: the write-ahead log"), "{said}");
    }
    stop(start(&directory, &flags));
    assert_eq!(restore(&other, &crashed, &[]).0, Some(0));
    converse(&start(&other, &[]), &[("GET later", "1")]);
}

#[test]
fn no_node_loses_its_log_to_a_restore_into_another_directory() {
    let directory = scratch("restore-mistyped");
    let log = directory.join("journal");
    let flags = ["--log-dir", text(&log)];
    let backup = back_up_and_flush(&directory, &flags);
    let other = directory.join("other");
    let (code, said) = restore(&other, &backup, &flags);
    assert!(code == Some(1) && said.contains("correct --snapshot-dir"), "{said}");
    assert!(!other.exists() && !log.join("set-aside").exists());

    // The command cannot distinguish the directory of another node from the right one.
    fs::create_dir(&other).unwrap();
    stop(start(&other, &[]));
    assert_eq!(restore(&other, &backup, &flags).0, Some(0));
    assert!(refusal(&directory, &flags).contains("a restore into another directory"));
    assert_eq!(restore(&directory, &backup, &flags).0, Some(0));
    converse(&start(&directory, &flags), &[("GET kept", "1")]);
}
