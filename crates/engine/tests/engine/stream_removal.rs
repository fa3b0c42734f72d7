//! Tests XDELEX, XACKDEL, and the options `KEEPREF`, `DELREF` and `ACKED` of XADD and XTRIM.
//!
//! The replies are those of Redis 8.8.

use ringlane_testing::node::{NodeSettings, TestNode};

/// Runs lines of `COMMAND => REPLY` on one core and on three. A reply lacks the lengths of strings.
fn check(script: &str) {
    for core_count in [1, 3] {
        let mut node = TestNode::new(NodeSettings { core_count, ..NodeSettings::default() });
        for line in [STREAM, script].into_iter().flat_map(str::lines).map(str::trim) {
            let Some((command, expected)) = line.split_once(" => ") else { continue };
            let before = node.out.bytes.len();
            node.talk(format!("{command}\r\n").as_bytes(), &[], &[0, 1, 2]);
            let reply = String::from_utf8_lossy(&node.out.bytes[before..]);
            let parts = reply.lines().filter(|part| !part.starts_with('$') || *part == "$-1");
            assert_eq!(parts.collect::<Vec<_>>().join(" "), expected, "{command}");
        }
    }
}

/// Five entries. Group `g` has read three of them and group `h` two, without acknowledging any.
const STREAM: &str = "
    XADD s 1 a b => 1-0
    XADD s 2 a b => 2-0
    XADD s 3 a b => 3-0
    XADD s 4 a b => 4-0
    XADD s 5 a b => 5-0
    XGROUP CREATE s g 3 => +OK
    XGROUP CREATE s h 2 => +OK
    XCLAIM s g c 0 1 2 3 FORCE JUSTID => *3 1-0 2-0 3-0
    XCLAIM s h c 0 1 2 FORCE JUSTID => *2 1-0 2-0
";

#[test]
fn xdelex_keeps_deletes_or_respects_references() {
    check(
        "
        XDELEX s IDS 3 1 1 9 => *3 :1 :-1 :-1
        XPENDING s h => *4 :2 1-0 2-0 *1 *2 c 2
        XDELEX s ACKED IDS 5 0 1 2 4 9 => *5 :-1 :2 :2 :2 :2
        XDELEX s delref IDS 2 1 3 => *2 :-1 :1
        XPENDING s g => *4 :1 2-0 2-0 *1 *2 c 1
        XACK s g 2 => :1
        XDELEX s IDS 1 2 ACKED => *1 :2
        XACK s h 2 => :1
        XDELEX s IDS 1 2 ACKED => *1 :1
        XLEN s => :2
        XDELEX none ACKED IDS 2 1 2 => *2 :-1 :-1
        XADD plain 1 a b => 1-0
        XDELEX plain ACKED IDS 2 1 9 => *2 :1 :-1
        ",
    );
}

#[test]
fn xackdel_deletes_only_what_it_has_acknowledged() {
    check(
        "
        XACKDEL s g ACKED IDS 4 1 1 3 4 => *4 :2 :-1 :2 :-1
        XLEN s => :5
        XACKDEL s h ACKED IDS 1 1 => *1 :1
        XACKDEL s g IDS 1 2 => *1 :1
        XPENDING s h => *4 :1 2-0 2-0 *1 *2 c 1
        XACKDEL s h KEEPREF IDS 1 2 => *1 :1
        XCLAIM s g c 0 4 5 FORCE JUSTID => *2 4-0 5-0
        XCLAIM s h c 0 3 4 FORCE JUSTID => *2 3-0 4-0
        XACKDEL s g DELREF IDS 2 3 4 => *2 :-1 :1
        XPENDING s h => *4 :1 3-0 3-0 *1 *2 c 1
        XACKDEL s nobody DELREF IDS 1 5 => *1 :-1
        XACKDEL none g IDS 2 1 2 => *2 :-1 :-1
        XLEN s => :2
        EXISTS none => :0
        ",
    );
}

#[test]
fn trims_keep_delete_or_respect_references() {
    check(
        "
        XTRIM s ACKED MAXLEN 0 => :0
        XACK s g 2 => :1
        XACK s h 2 => :1
        XADD s MAXLEN 1 ACKED 6 a b => 6-0
        XRANGE s - 3 => *2 *2 1-0 *2 a b *2 3-0 *2 a b
        XTRIM s MINID 2 KEEPREF => :1
        XADD s NOMKSTREAM DELREF MAXLEN = 3 7 a b => 7-0
        XPENDING s g => *4 :1 1-0 1-0 *1 *2 c 1
        XADD s keepref MAXLEN 2 8 ACKED DELREF => 8-0
        XRANGE s - + => *2 *2 7-0 *2 a b *2 8-0 *2 ACKED DELREF
        XADD s ACKED 9 a b => 9-0
        XTRIM s MINID 0 DELREF => :0
        XADD s MINID 99 DELREF 10 a b => 10-0
        XLEN s => :0
        XADD none NOMKSTREAM MAXLEN 1 ACKED 1 a b => $-1
        XTRIM none MAXLEN 0 ACKED => :0
        XADD new MAXLEN 1 ACKED 1 a b => 1-0
        ",
    );
}

#[test]
fn a_refused_command_changes_nothing() {
    check(
        "
        XDELEX s IDS 2 1 x => -ERR Invalid stream ID specified as stream command argument
        XACKDEL s g IDS 2 1 - => -ERR Invalid stream ID specified as stream command argument
        XDELEX s IDS 0 1 => -ERR Number of IDs must be a positive integer
        XDELEX s IDS 2 1 => -ERR The `numids` parameter must match the number of arguments
        XDELEX s IDS 1 1 2 => -ERR syntax error
        XDELEX s ACKED DELREF IDS 1 1 => -ERR syntax error
        XDELEX s ACKED 1 IDS => -ERR syntax error
        XTRIM s MAXLEN 0 DELREF ACKED => -ERR syntax error
        XTRIM s KEEPREF MAXLEN 0 DELREF => -ERR syntax error
        XADD s DELREF MAXLEN -1 6 a b => -ERR The MAXLEN argument must be >= 0.
        XADD s DELREF MAXLEN 0 6 a => -ERR wrong number of arguments for 'xadd' command
        XADD s DELREF MAXLEN 0 5 a b => -ERR The ID specified in XADD is equal or smaller than the target stream top item
        XLEN s => :5
        XPENDING s g => *4 :3 1-0 3-0 *1 *2 c 3
        SET text 1 => +OK
        XDELEX text IDS 1 1 => -WRONGTYPE Operation against a key holding the wrong kind of value
        XACKDEL text g ACKED IDS 1 1 => -WRONGTYPE Operation against a key holding the wrong kind of value
        XTRIM text MAXLEN 0 ACKED => -WRONGTYPE Operation against a key holding the wrong kind of value
        ",
    );
}

#[test]
fn a_transaction_runs_them_in_order() {
    check(
        "
        MULTI => +OK
        XACKDEL s g ACKED IDS 1 1 => +QUEUED
        XACK s h 1 => +QUEUED
        XADD s MAXLEN 0 ACKED 6 a b => +QUEUED
        XTRIM s MAXLEN 4 KEEPREF => +QUEUED
        XDELEX s IDS 2 2 3 => +QUEUED
        XLEN s => +QUEUED
        EXEC => *6 *1 :2 :1 6-0 :1 *2 :-1 :1 :3
        ",
    );
}
