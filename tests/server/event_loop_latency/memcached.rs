//! Tests event-loop latency with the worst case of each memcached and compact-protocol command,
//! including the classic binary forms.

use ringlane_harness::Server;
use ringlane_protocol::MemcachedCommand::*;
use ringlane_protocol::compact::client::{EntryWriter, Frame};
use ringlane_protocol::compact::opcode::request_flags::{QUIET, SUMMARY};
use ringlane_protocol::compact::{OPCODES, Opcode};
use ringlane_protocol::memcached_binary::{REQUEST_MAGIC, RESPONSE_MAGIC, opcode};
use ringlane_protocol::{MEMCACHED_COMMANDS, MemcachedCommand};

use super::{converse, fill, is_short, judge, longest_turn, longest_turn_after, measured, read_to};

/// Requests of a flood.
const FLOOD: usize = 8000;
/// Times that something long is sent.
const FEW: usize = 5;

/// What a command does most with: how often its lines are sent, and the lines. Words in braces stand for
/// many or long ones, see [`text`].
fn largest(command: MemcachedCommand) -> &'static [(usize, &'static str)] {
    match command {
        Get => &[(FLOOD, "get a"), (1, "get {names}"), (FEW, "get long long")],
        Gets => &[(FLOOD, "gets a"), (1, "gets {names}"), (FEW, "gets long long")],
        Gat => &[(FLOOD, "gat 100 a"), (1, "gat 100 {names}"), (FEW, "gat 100 long long")],
        Gats => &[(FLOOD, "gats 100 a"), (1, "gats 100 {names}"), (FEW, "gats 100 long long")],
        Set => &[(FLOOD, "set a 0 100 {short}"), (FEW, "set long 0 0 {value}")],
        Add => &[(FLOOD, "add a 0 100 {short}"), (FEW, "add new 0 0 {value}; delete new")],
        Replace => &[(FLOOD, "replace a 0 100 {short}"), (FEW, "replace long 0 0 {value}")],
        Append => &[(FLOOD, "append long 0 0 {short}"), (FEW, "append a 0 0 {part}")],
        Prepend => &[(FLOOD, "prepend long 0 0 {short}"), (FEW, "prepend a 0 0 {part}")],
        Cas => &[(FLOOD, "cas a 0 0 {other}"), (FEW, "cas long 0 0 {others}")],
        Delete => &[(FLOOD, "delete none"), (FEW, "delete long; set long 0 0 {value}")],
        Incr => &[(FLOOD, "incr number 18446744073709551615"), (FLOOD, "incr long 1")],
        Decr => &[(FLOOD, "decr number 18446744073709551615"), (FLOOD, "decr long 1")],
        Touch => &[(FLOOD, "touch long 100")],
        MetaGet => &[(FLOOD, "mg a t f s c k v h l N100 T200"), (FEW, "mg long v; mg long s v q")],
        MetaSet => &[(FLOOD, "ms a {short}"), (FEW, "ms long {value}"), (FEW, "ms a {part}")],
        MetaDelete => &[(FLOOD, "md a I T30 x"), (FEW, "md long x; set long 0 0 {value}")],
        MetaArithmetic => &[(FLOOD, "ma number N0 J7 D7 t c v"), (FLOOD, "ma long")],
        MetaDebug => &[(FLOOD, "me long")],
        MetaNoop => &[(FLOOD, "mn")],
        Noop => &[(FLOOD, "noop")],
        Version => &[(FLOOD, "version")],
        Quit => &[(1, "quit")],
        Consistency => &[(FLOOD, "consistency all")],
        Stats => &[
            (FEW, "stats"),
            (FEW, "stats items; stats slabs; stats sizes; stats conns; stats cores"),
            (FEW, "stats settings; stats commands"),
            (FEW, "stats memory; stats rates; stats bigkeys; stats prefixes"),
            (1, "stats {names}"),
        ],
        FlushAll => &[(FLOOD, "flush_all 1000"), (FEW, "flush_all")],
        Verbosity => &[(FLOOD, "verbosity 2")],
        CacheMemlimit => &[(FEW, "cache_memlimit 100; cache_memlimit 512")],
        // `shutdown` is disabled, so it is rejected. A connection that became a watcher would get
        // no further replies.
        Shutdown => &[(FLOOD, "shutdown")],
        Watch => &[(FLOOD, "watch nothing"), (1, "watch {names}")],
        Lru => &[(FLOOD, "lru tune 10 25 0.1 2.0"), (1, "lru {names}")],
        LruCrawler => &[
            (1, "lru_crawler metadump all"),
            (1, "lru_crawler mgdump all"),
            (FEW, "lru_crawler crawl all"),
            (1, "lru_crawler {names}"),
        ],
        Slabs => &[(FEW, "slabs reassign -1 8"), (1, "slabs {names}")],
        RefreshCerts => &[(FLOOD, "refresh_certs")],
    }
}

/// The bytes of lines that are separated by semicolons.
fn text(lines: &str) -> Vec<u8> {
    let data = |bytes, token| [format!("{bytes}{token}\r\n").into(), vec![b'v'; bytes]].concat();
    let word = |word: &str| match word {
        "{names}" => (0..200_000).map(|n| format!("key:{n} ")).collect::<String>().into_bytes(),
        "{short}" => data(1, ""),
        "{value}" => data(1_000_000, ""),
        "{part}" => data(200_000, ""),
        "{other}" => data(1, " 7"),
        "{others}" => data(1_000_000, " 7"),
        word => word.into(),
    };
    let line = |line: &str| {
        let words: Vec<Vec<u8>> = line.split(' ').map(word).collect();
        [words.join(&b' '), b"\r\n".into()].concat()
    };
    lines.split("; ").flat_map(line).collect()
}

/// Sends lines, and reads until all replies have arrived or the server closes the connection.
fn ask(server: &Server, lines: &[u8]) {
    let requests = [lines, b"md none Othat-was-all\r\n"].concat();
    converse(server, &requests, b" Othat-was-all\r\n");
}

#[test]
fn each_command_of_memcached_is_short_turns_at_its_largest() {
    let server = measured(&["-m", "512"]);
    let prepare = || {
        if server.stat("curr_items") < 200_000 {
            fill(&mut server.connect(), 200_000);
        }
        ask(&server, &text("set a 0 0 {short}; set long 0 0 {value}; ma number N0"));
    };
    let mut too_long = Vec::new();
    for row in MEMCACHED_COMMANDS {
        let command = MemcachedCommand::named(row.name.as_bytes()).expect("a row has a name");
        for (times, lines) in largest(command) {
            let requests = text(lines).repeat(*times);
            let longest = longest_turn_after(&server, prepare, || ask(&server, &requests));
            if !is_short(&format!("{times} x {lines}"), longest) {
                too_long.push((lines, longest));
            }
        }
    }
    assert!(too_long.is_empty(), "{too_long:?}");
}

/// The longest key.
const KEY: [u8; 250] = [b'k'; 250];
/// Bytes of a long value.
const LONG: usize = 20 << 20;
/// Bytes that are joined to it.
const JOINED: usize = 1 << 20;

/// A request of the classic binary protocol.
fn packet(opcode: u8, extras: &[u8], key: &[u8], value: &[u8]) -> Vec<u8> {
    let body_bytes = (extras.len() + key.len() + value.len()) as u32;
    let [k0, k1] = (key.len() as u16).to_be_bytes();
    let [b0, b1, b2, b3] = body_bytes.to_be_bytes();
    let head = [REQUEST_MAGIC, opcode, k0, k1, extras.len() as u8, 0, 0, 0, b0, b1, b2, b3];
    [&head[..], &[0xff; 4], &[0; 8], extras, key, value].concat()
}

#[test]
fn commands_of_the_classic_binary_protocol_are_short_turns_at_their_largest() {
    const HEAD: usize = 24;
    let value = vec![b'v'; LONG];
    let one = |opcode, extras: &[u8], value: &[u8]| packet(opcode, extras, &KEY, value);
    let flood = |opcode, extras: &[u8]| one(opcode, extras, b"").repeat(FLOOD);
    let (set, delete) = (one(opcode::SETQ, &[0; 8], &value), one(opcode::DELETEQ, b"", b""));
    let add = one(opcode::ADDQ, &[0; 8], &value);
    let by_one = [&1u64.to_be_bytes()[..], &[0; 12]].concat();
    let noop = packet(opcode::NOOP, b"", b"", b"");
    let done = [&[RESPONSE_MAGIC][..], &noop[1..]].concat();
    let rows = vec![
        ("flood of GETKQ that miss", flood(opcode::GETKQ, b""), 0),
        ("flood of GATKQ that miss", flood(opcode::GATKQ, &[0; 4]), 0),
        ("SETQ", set.clone(), 0),
        ("REPLACEQ", one(opcode::REPLACEQ, &[0; 8], &value), 0),
        ("GETK", one(opcode::GETK, b"", b""), HEAD + 4 + KEY.len() + LONG),
        ("GAT", one(opcode::GAT, &[0; 4], b""), HEAD + 4 + LONG),
        ("flood of TOUCH", flood(opcode::TOUCH, &[0; 4]), FLOOD * (HEAD + 4)),
        ("APPENDQ", one(opcode::APPENDQ, b"", &value[..JOINED]), 0),
        ("PREPENDQ", one(opcode::PREPENDQ, b"", &value[..JOINED]), 0),
        ("SETQ and DELETEQ", [&set[..], &delete].concat(), 0),
        ("ADDQ and DELETEQ", [&add[..], &delete].concat(), 0),
        ("flood of INCREMENTQ", flood(opcode::INCREMENTQ, &by_one), 0),
    ];
    let server = measured(&["-m", "64", "-I", "30m"]);
    for (command, requests, reply_bytes) in rows {
        let longest = longest_turn(&server, |client| {
            client.send(&requests);
            client.send(&noop);
            assert_eq!(read_to(client, &done), reply_bytes, "{command}");
        });
        judge(&format!("classic: {command}"), longest);
    }
}

/// A header of the compact protocol.
const HEAD: usize = 12;

/// A sidecar's request, which a node without backed keys refuses.
fn refused_work(opcode: Opcode) -> Frame<'static> {
    let report = Frame { key: &KEY, version: Some(7), ..Frame::new(opcode, 0) };
    match opcode {
        Opcode::WorkTake => Frame { value: &[0; 5], ..Frame::new(opcode, 0) },
        Opcode::WorkFill => Frame { value: &[0], ..report },
        Opcode::WorkFollow | Opcode::WorkAudit => Frame { value: &[0], ..Frame::new(opcode, 0) },
        Opcode::WorkInvalidate => Frame { version: None, ..report },
        Opcode::WorkConflict => Frame { value: &[0; 8], ..report },
        _ => report,
    }
}

fn encoded(frame: Frame<'_>) -> Vec<u8> {
    let mut bytes = Vec::new();
    frame.encode(&mut bytes);
    bytes
}

/// Returns the worst-case input for a compact-protocol command, and the length of its replies in
/// bytes if that is constant.
fn frames(opcode: Opcode) -> (Vec<u8>, Option<usize>) {
    let value = vec![b'v'; LONG];
    let keyed = |opcode| Frame { key: &KEY, flags: QUIET, ..Frame::new(opcode, 0) };
    let one = |value| encoded(Frame { value, ..keyed(opcode) });
    let in_a_minute = || encoded(Frame { ttl_millis: Some(60_000), ..keyed(opcode) });
    let entries = |flags, count: usize, add: &dyn Fn(&mut EntryWriter<'_>)| {
        let mut bytes = Vec::new();
        let head = Frame { flags, ..Frame::new(opcode, 0) };
        let mut entries = EntryWriter::new(&head, &mut bytes);
        (0..count).for_each(|_| add(&mut entries));
        entries.finish();
        bytes
    };
    let set = encoded(Frame { value: &value, ..keyed(Opcode::Set) });
    let delete = encoded(keyed(Opcode::Delete));
    let short = Frame { value: b"1", ..keyed(Opcode::Set) };
    let flood = |request: Vec<u8>| request.repeat(FLOOD);
    match opcode {
        Opcode::Hello => (flood(encoded(Frame::new(opcode, 0))), None),
        Opcode::Noop => (flood(encoded(Frame::new(opcode, 0))), Some(FLOOD * HEAD)),
        Opcode::Select | Opcode::Core => {
            let value: &[u8] = if opcode == Opcode::Core { &[0, 0] } else { &[0] };
            (flood(encoded(Frame { value, ..Frame::new(opcode, 0) })), Some(FLOOD * HEAD))
        }
        // The reply carries the version.
        Opcode::LeaseGet => {
            let lease = Frame { flags: 0, ttl_millis: Some(60_000), ..keyed(opcode) };
            ([set, encoded(lease)].concat(), Some(HEAD + 8 + LONG))
        }
        Opcode::TrackedGet => {
            (flood(encoded(Frame { flags: 0, key: b"no", ..keyed(opcode) })), Some(FLOOD * HEAD))
        }
        Opcode::MarkStale => ([set, flood(in_a_minute())].concat(), Some(0)),
        Opcode::Get => ([set, one(b"")].concat(), Some(HEAD + LONG)),
        // The last reply carries an entry index.
        Opcode::Mget => (entries(QUIET, 2 << 20, &|all| all.get(b"no")), Some(HEAD + 4)),
        Opcode::Mset => (entries(QUIET, 32 << 10, &|all| all.set(&short)), Some(HEAD + 4)),
        Opcode::Mdelete => (entries(SUMMARY, 2 << 20, &|all| all.get(b"no")), None),
        Opcode::Gat => ([set, in_a_minute()].concat(), Some(HEAD + LONG)),
        Opcode::Exists | Opcode::Ttl => ([set, flood(one(b""))].concat(), Some(FLOOD * HEAD)),
        Opcode::Set => (one(&value).repeat(2), Some(0)),
        Opcode::Add => ([set, delete.clone(), one(&value), delete].concat(), Some(0)),
        Opcode::Replace => ([set, one(&value)].concat(), Some(0)),
        Opcode::Append | Opcode::Prepend => ([set, one(&value[..JOINED])].concat(), Some(0)),
        Opcode::Cas => {
            let other = Frame { version: Some(7), value: &value, ..keyed(opcode) };
            ([set, encoded(other)].concat(), Some(HEAD))
        }
        Opcode::Delete => ([set, flood(delete)].concat(), Some((FLOOD - 1) * HEAD)),
        Opcode::Incr | Opcode::Decr => {
            ([encoded(short), flood(one(&7u64.to_le_bytes()))].concat(), Some(0))
        }
        Opcode::Touch | Opcode::Expire => ([set, flood(in_a_minute())].concat(), Some(0)),
        Opcode::Persist => ([set, flood(one(b""))].concat(), Some(0)),
        Opcode::GetDel => {
            let loud = encoded(Frame { flags: 0, ..keyed(opcode) });
            ([set, loud].concat(), Some(HEAD + LONG))
        }
        Opcode::Flush => (flood(encoded(Frame { flags: QUIET, ..Frame::new(opcode, 0) })), Some(0)),
        Opcode::WorkTake
        | Opcode::WorkDone
        | Opcode::WorkReject
        | Opcode::WorkFill
        | Opcode::WorkFollow
        | Opcode::WorkAudit
        | Opcode::WorkInvalidate
        | Opcode::WorkConflict => (flood(encoded(refused_work(opcode))), None),
        Opcode::Stats => (encoded(Frame::new(opcode, 0)).repeat(100), None),
    }
}

#[test]
fn each_command_of_the_compact_protocol_is_short_turns_at_its_largest() {
    let server = measured(&["-m", "64", "-I", "30m"]);
    let mut noop = Vec::new();
    Frame::new(Opcode::Noop, u32::MAX).encode(&mut noop);
    let mut too_long = Vec::new();
    for row in OPCODES {
        let (requests, reply_bytes) = frames(row.opcode);
        let longest = longest_turn(&server, |client| {
            client.send(&requests);
            client.send(&noop);
            let received = read_to(client, &noop);
            assert_eq!(received, reply_bytes.unwrap_or(received), "{}", row.command.name);
        });
        if !is_short(&format!("compact: {}", row.command.name), longest) {
            too_long.push((row.command.name, longest));
        }
    }
    assert!(too_long.is_empty(), "{too_long:?}");
}
