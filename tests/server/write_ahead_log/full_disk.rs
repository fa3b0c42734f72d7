//! Tests a node that starts on a full disk.

use std::fs;

use ringlane_harness::Server;

use super::{Scene, info};
use crate::snapshots::{converse, redis};

const MISCONF: &str = "-MISCONF Errors writing to the AOF file: not performed";

/// Stores `saved` in a snapshot and `logged` in the log, and restarts with the disk's `fault`.
fn restart(scene: &Scene, fsync: &str, fault: &str) -> Server {
    let server = scene.start("always", &[]);
    converse(&server, &[("SELECT 3", "+OK"), ("SET saved 1", "+OK"), ("SAVE", "+OK")]);
    converse(&server, &[("SWAPDB 0 3", "+OK"), ("SET logged 2", "+OK")]);
    scene.cut_power(server);
    scene.0.steer(fault, true);
    let server = scene.start(fsync, &[]);
    converse(&server, &[("GET saved", "1"), ("GET logged", "2"), ("SET new 3", MISCONF)]);
    assert_eq!(info(&server, "aof_last_write_status"), "err");
    server
}

#[test]
fn reads_are_served_and_writes_resume_when_space_returns() {
    let scene = Scene::new("log-start-full");
    drop(restart(&scene, "everysec", "full"));
    let server = scene.start("always", &[]);
    scene.0.steer("full", false);
    server.wait_for("space", |server| redis(&mut server.connect(), "SET new 3") == "+OK");
    scene.cut_power(server);
    converse(&scene.start("always", &[]), &[("EXISTS saved logged new", ":3")]);
}

#[test]
fn a_flush_of_all_items_frees_the_disk() {
    for flush in ["FLUSHALL", "FLUSHDB"] {
        let scene = Scene::new(&format!("log-full-{flush}"));
        let server = restart(&scene, "always", "crowded");
        converse(&server, &[("SELECT 3", "+OK"), ("FLUSHDB", MISCONF)]);
        converse(&server, &[(flush, "+OK"), ("DBSIZE", ":0")]);
        server.wait_for("space", |server| redis(&mut server.connect(), "SET new 3") == "+OK");
        scene.cut_power(server);
        converse(&scene.start("always", &[]), &[("DBSIZE", ":1"), ("GET new", "3")]);
    }
}

#[test]
fn a_flush_is_acknowledged_after_its_files_are_deleted() {
    let scene = Scene::new("log-full-acknowledged");
    let server = restart(&scene, "everysec", "crowded");
    converse(&server, &[("FLUSHALL", "+OK"), ("SET new 3", "+OK")]);
    scene.cut_power(server);
    converse(&scene.start("always", &[]), &[("EXISTS saved logged", ":0")]);
}

#[test]
fn the_next_start_finishes_an_interrupted_flush() {
    let scene = Scene::new("log-full-interrupted");
    drop(restart(&scene, "always", "crowded"));
    let data = scene.0.data();
    fs::rename(data.join(&scene.0.segments()[0]), data.join("log-flushed")).unwrap();
    converse(&scene.start("always", &[]), &[("DBSIZE", ":0"), ("SET new 3", "+OK")]);
    converse(&scene.start("always", &[]), &[("GET new", "3")]);
}
