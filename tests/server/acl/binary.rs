//! Tests ACLs for every key command of both binary protocols, with keys of every core and node.

use ringlane_protocol::MemcachedCommand;
use ringlane_protocol::compact::client::{EntryWriter, Frame, ResponseFrame};
use ringlane_protocol::compact::opcode::request_flags;
use ringlane_protocol::compact::push::Push;
use ringlane_protocol::compact::{Kind, OPCODES, Opcode, OpcodeSpec, Status, login_value};
use ringlane_protocol::memcached_binary::opcode::*;
use ringlane_types::users::Credentials;

use super::*;

/// Checks whether a user and a key are refused, for this many keys that each shard of two nodes is likely to have one.
fn check(spec: &CommandSpec, is_refused: impl Fn(&str, &[u8]) -> bool) {
    for (user, prefix, expected) in cases(spec) {
        for key in (0..12).map(|number| format!("{prefix}{number}")) {
            assert_eq!(is_refused(user, key.as_bytes()), expected, "{user}, {} {key}", spec.name);
        }
    }
}

fn compact_request(spec: &OpcodeSpec, key: &[u8], out: &mut Vec<u8>) {
    let needed = |flag: u8| (spec.flags_needed & flag != 0).then_some(1000);
    let (ttl_millis, version) = (needed(request_flags::TTL), needed(request_flags::VERSION));
    let frame = Frame { ttl_millis, version, ..Frame::new(spec.opcode, 1) };
    if !matches!(spec.kind, Kind::ReadMany | Kind::WriteMany | Kind::StoreMany) {
        let value = &vec![0; spec.value_bytes_min as usize];
        return Frame { key, value, ..frame }.encode(out);
    }
    let mut entries = EntryWriter::new(&frame, out);
    match spec.kind {
        Kind::StoreMany => entries.set(&Frame::set(key, b"1", 0)),
        _ => entries.get(key),
    }
    entries.finish();
}

/// The status of each response. Pushes are skipped: another node begins its reports by invalidating all
/// keys, and that push may overtake the response to a `TRACKED_GET`.
fn statuses(mut frames: &[u8]) -> Vec<Status> {
    let mut statuses = Vec::new();
    while !frames.is_empty() {
        let bytes = if Push::begins(frames) {
            Push::decode(frames).unwrap().unwrap().1
        } else {
            let (response, bytes) = ResponseFrame::decode(frames).unwrap().unwrap();
            statuses.push(response.status);
            bytes
        };
        frames = &frames[bytes..];
    }
    statuses
}

#[test]
fn every_compact_command_needs_its_category_and_its_key() {
    let [scene, _other] = Scene::cluster(&[]);
    for spec in OPCODES {
        let is_refused = |user: &str, key: &[u8]| {
            let value = login_value(&Credentials { user: user.as_bytes(), password: b"secret" });
            let mut requests = Vec::new();
            Frame { value: &value, ..Frame::new(Opcode::Hello, 0) }.encode(&mut requests);
            compact_request(spec, key, &mut requests);
            statuses(&scene.talk(&requests))[1] == Status::NotAllowed
        };
        if spec.kind == Kind::Report {
            let refused = ["idle", "reader", "shop", "root"].map(|user| is_refused(user, b"own"));
            assert_eq!(refused, [true, true, true, false], "{}", spec.command.name);
        } else if spec.kind != Kind::Node {
            check(&spec.command, is_refused);
        } else if !spec.command.categories.contain(Categories::CONNECTION) {
            assert!(is_refused("idle", b"") && !is_refused("root", b""), "{}", spec.command.name);
        }
    }
}

fn packet(opcode: u8, extras_bytes: u8, key: &[u8], value: &str) -> Vec<u8> {
    let mut head = vec![0; 24 + usize::from(extras_bytes)];
    (head[0], head[1], head[3], head[4]) = (0x80, opcode, key.len() as u8, extras_bytes);
    head[11] = extras_bytes + (key.len() + value.len()) as u8;
    [&head, key, value.as_bytes()].concat()
}

#[test]
fn every_classic_command_on_keys_needs_its_category_and_its_key() {
    use MemcachedCommand::*;
    let [scene, _other] = Scene::cluster(&[]);
    let is_refused = |user: &str, request: Vec<u8>| {
        let login = packet(SASL_AUTH, 0, b"PLAIN", &format!("\0{user}\0secret"));
        let reported = scene.talk(&[login, request, packet(NOOP, 0, b"", "")].concat());
        let reply = &reported[24 + usize::from(reported[11])..];
        reply[1] != NOOP && reply[7] == 0x20
    };
    for (command, opcodes, extras_bytes, value) in [
        (Get, &[GET, GETQ, GETK, GETKQ][..], 0, ""),
        (Gat, &[GAT, GATQ, GATK, GATKQ], 4, ""),
        (Touch, &[TOUCH], 4, ""),
        (Set, &[SET, SETQ, ADD, ADDQ, REPLACE, REPLACEQ], 8, "1"),
        (Append, &[APPEND, APPENDQ, PREPEND, PREPENDQ], 0, "1"),
        (Incr, &[INCREMENT, INCREMENTQ, DECREMENT, DECREMENTQ], 20, ""),
        (Delete, &[DELETE, DELETEQ], 0, ""),
    ] {
        for &opcode in opcodes {
            check(command.spec(), |user, key| {
                is_refused(user, packet(opcode, extras_bytes, key, value))
            });
        }
    }
    for opcode in [FLUSH, FLUSHQ, STAT] {
        assert!(is_refused("shop", packet(opcode, 0, b"", "")), "{opcode}");
    }
}
