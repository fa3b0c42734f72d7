//! Tests that the permissions and access kinds in the command tables agree with the requests that
//! the decoders produce.
//!
//! The tests generate a plain request for every row of every protocol, and further requests with
//! the options that need more permissions.

use bumpalo::Bump;

use super::categories::{ADMIN, FLUSH};
use super::compact::client::{EntryWriter, Frame};
use super::compact::opcode::request_flags::{CLIENT_FLAGS, TTL, VERSION};
use super::compact::{Kind, OPCODES, OpcodeSpec};
use super::memcached_binary::{REQUEST_MAGIC, command_of};
use super::pieces::NOW;
use super::resp::{ClusterQuery, RESP_COMMANDS, RespCommand, RespQuery, TransactionCommand};
use super::{AdminCommand, Context, Decoder, Limits, MEMCACHED_COMMANDS, MemcachedCommand, Step};
use ringlane_types::call::Arguments;
use ringlane_types::command::{Access, Categories, CommandSpec};
use ringlane_types::hash::HashSecret;

/// Text requests with options that ask for more than the plain command.
const TEXT_OPTIONS: &[&str] =
    &["mg k v t", "mg k T8", "mg k N8", "mg k R8", "ms k 8 C8", "ms k 8 MA", "ms k 8 T8"];
/// The same of Redis' protocol.
const RESP_OPTIONS: &[&str] = &[
    "SET k 8 EX 8",
    "SET k 8 NX",
    "SET k 8 GET",
    "SET k 8 KEEPTTL",
    "GETEX k EX 8",
    "GETEX k PERSIST",
    "EXPIRE k 8 NX",
    "RM 0 FOUND k",
    "SORT k STORE l",
    "GEORADIUS k 0 0 1 km STORE l",
    "GEORADIUSBYMEMBER k m 1 km STORE l",
];

/// Decodes the requests of one command and compares what they do with its row. The first is plain.
fn compare(spec: &CommandSpec, requests: &[Vec<u8>]) {
    let name = spec.name;
    let accesses: Vec<Access> = requests.iter().map(|bytes| access(spec, bytes)).collect();
    assert_eq!(accesses[0], spec.access, "{name} without options");
    assert_eq!(accesses.iter().max(), Some(&spec.access_max), "{name} at most: {accesses:?}");
}

/// The most that any step of these bytes does to its key.
fn access(spec: &CommandSpec, bytes: &[u8]) -> Access {
    let (limits, scratch) = (Limits::default(), Bump::new());
    let hash_secret = &HashSecret::of_seed(1);
    let context = Context { limits: &limits, now: NOW, hash_secret, scratch: &scratch };
    let (mut decoder, mut at, mut most) = (Decoder::default(), 0, Access::None);
    while at < bytes.len() {
        let (consumed, access) = match decoder.next(&bytes[at..], &context) {
            Step::Request { consumed, request, .. } => {
                let is_change = request.operation.may_change();
                assert!(!is_change || spec.access_max > Access::Read, "{} changes", spec.name);
                (consumed, request.operation.access())
            }
            Step::Transaction { consumed, command, .. } => match command {
                TransactionCommand::Execute => (consumed, Access::None),
                TransactionCommand::Watch(_) => (consumed, Access::Read),
                // Each command of a script is looked at when it is called.
                TransactionCommand::Script(command, _)
                | TransactionCommand::MultiKey(command, ..) => {
                    (consumed, command.spec().command.access)
                }
                TransactionCommand::Program(call) => {
                    (consumed, if call.writes() { Access::Write } else { Access::Read })
                }
                TransactionCommand::StoreIfNone(_)
                | TransactionCommand::StoreAll(_)
                | TransactionCommand::DeleteAll(_) => (consumed, Access::Write),
            },
            Step::Admin { command: AdminCommand::BeginTracking, .. } => continue,
            Step::Admin { consumed, command, reply_context } => {
                let needed = match command {
                    AdminCommand::FlushAll { .. } => FLUSH,
                    AdminCommand::Hello | AdminCommand::LogIn { .. } => Categories::default(),
                    AdminCommand::SetConsistency(_) | AdminCommand::MoveToCore(_) => {
                        Categories::default()
                    }
                    AdminCommand::Resp(query) => needed_for(&query),
                    _ => ADMIN,
                };
                assert_eq!(
                    reply_context.form.command(),
                    spec,
                    "permissions go by the command of the answer"
                );
                assert!(spec.categories.contain(needed), "{} needs {needed:?}", spec.name);
                let takes =
                    matches!(command, AdminCommand::Resp(RespQuery::Pop(_) | RespQuery::Await(_)));
                (consumed, if takes { Access::Write } else { Access::None })
            }
            Step::Reply { consumed, .. } | Step::Channel { consumed, .. } => {
                (consumed, Access::None)
            }
            Step::Close => return most,
            step => panic!("{} of {}: {step:?}", spec.name, bytes.escape_ascii()),
        };
        (at, most) = (at + consumed, most.max(access));
    }
    most
}

/// The ACL categories that this query must require.
fn needed_for(query: &RespQuery<'_>) -> Categories {
    match query {
        RespQuery::Hello | RespQuery::ClientId | RespQuery::ClientInfo => Categories::CONNECTION,
        RespQuery::Redirect(_) => Categories::CONNECTION,
        RespQuery::Clients(..) | RespQuery::Pause { .. } | RespQuery::Unblock { .. } => {
            ADMIN.and(Categories::CONNECTION)
        }
        RespQuery::Config(_) | RespQuery::SetConfig(_) => ADMIN,
        RespQuery::Monitor(_) | RespQuery::Role => ADMIN,
        RespQuery::Shutdown { .. } => ADMIN,
        RespQuery::Sentinel(_) | RespQuery::AwaitLog { .. } => Categories::SLOW,
        RespQuery::Acl(super::resp::AclQuery::WhoAmI | super::resp::AclQuery::Password(_)) => {
            Categories::SLOW
        }
        RespQuery::Acl(_) | RespQuery::UsersFile(_) => ADMIN,
        RespQuery::Save(_) | RespQuery::Backup { .. } => ADMIN,
        RespQuery::Histograms(_) | RespQuery::SlowLog(_) => ADMIN,
        RespQuery::AwaitReplicas { .. } => Categories::SLOW,
        RespQuery::Maintenance => Categories::CONNECTION,
        RespQuery::MemoryStats | RespQuery::MemoryDoctor => ADMIN,
        RespQuery::RandomKey(_) => Categories::KEYSPACE,
        RespQuery::Info(_) => Categories::DANGEROUS,
        RespQuery::Channels(_) => Categories::PUBSUB,
        RespQuery::Keys(..) => Categories::KEYSPACE.and(Categories::DANGEROUS),
        RespQuery::SwapDatabases(_) | RespQuery::ScanToRemove(..) => FLUSH,
        RespQuery::Pop(_) | RespQuery::Await(_) => Categories::BLOCKING,
        RespQuery::Stalls(_) => ADMIN,
        RespQuery::ItemCount(_) | RespQuery::Scan(..) => Categories::KEYSPACE,
        RespQuery::Cluster(
            ClusterQuery::KeyCount(..) | ClusterQuery::Keys(..) | ClusterQuery::Scan(..),
        ) => Categories::KEYSPACE,
        RespQuery::KeySlot(_) | RespQuery::Cluster(_) => Categories::SLOW,
    }
}

/// The plain request that a row describes, in words.
fn plain(spec: &CommandSpec) -> String {
    let (mut words, mut depth) = (String::new(), 0);
    for letter in spec.arguments.chars() {
        depth += i32::from(letter == '[');
        if depth == 0 {
            words.push(letter);
        }
        depth -= i32::from(letter == ']');
    }
    let words = words.split_whitespace().take_while(|word| !word.starts_with(['|', '.']));
    // COPY refuses to copy a key to itself.
    let mut keys = ["k", "l", "m"].into_iter();
    let words = words.map(|word| match word.trim_end_matches('.') {
        "KEY" => keys.next().expect("no row names more"),
        "FLAG" => "",
        "NUMKEYS" => "1",
        // What DUMP returns for 8.
        "PAYLOAD" => "8:rl1:00000000:d621ac107c8bdaea",
        "VALUE" | "FLAGS" | "EXPTIME" | "BYTES" | "TOKEN" | "DELTA" | "LEVEL" | "MEBIBYTES"
        | "SECONDS" | "MILLISECONDS" | "SECOND" | "MILLISECOND" | "NUMBER" | "START" | "END"
        | "OFFSET" | "DATABASE" | "CURSOR" => "8",
        word => word.split('|').next().expect("a split has a first part"),
    });
    let words: Vec<&str> = std::iter::once(spec.name).chain(words).collect();
    words.join(" ").trim_end().to_owned()
}

/// The plain request of a row, and the others of its command.
fn with_options(spec: &CommandSpec, options: &[&str]) -> Vec<String> {
    let own = options.iter().filter(|words| words.split(' ').next() == Some(spec.name));
    std::iter::once(plain(spec)).chain(own.map(|words| words.to_string())).collect()
}

/// A packet of the classic binary protocol.
fn packet(opcode: u8, cas: u64) -> Vec<u8> {
    use MemcachedCommand::*;
    let command = command_of(opcode).expect("a known one");
    let (extras, value): (usize, &[u8]) = match command {
        Set | Add | Replace => (8, b"8"),
        Append | Prepend => (0, b"8"),
        Incr | Decr => (20, b""),
        Touch | Gat | Verbosity => (4, b""),
        _ => (0, b""),
    };
    let key: &[u8] = if command.spec().access == Access::None { b"" } else { b"k" };
    let mut packet = vec![REQUEST_MAGIC, opcode, 0, key.len() as u8, extras as u8, 0, 0, 0];
    packet.extend(((extras + key.len() + value.len()) as u32).to_be_bytes());
    packet.extend([0; 4]);
    packet.extend(cas.to_be_bytes());
    [&packet, &vec![0; extras], key, value].concat()
}

#[test]
fn rows_of_memcached_say_what_their_requests_do() {
    for spec in MEMCACHED_COMMANDS {
        let has_value = spec.arguments.contains("BYTES");
        let value = if has_value { "\r\n8 bytes.\r\n" } else { "\r\n" };
        let mut requests: Vec<Vec<u8>> = with_options(spec, TEXT_OPTIONS)
            .iter()
            .map(|line| [line, value].concat().into_bytes())
            .collect();
        for opcode in (0..=u8::MAX).filter(|&opcode| command_of(opcode).is_some()) {
            if command_of(opcode).is_some_and(|command| command.spec() == spec) {
                requests.extend([packet(opcode, 0), packet(opcode, 8)]);
            }
        }
        compare(spec, &requests);
    }
}

#[test]
fn rows_of_the_compact_protocol_say_what_their_requests_do() {
    for spec in OPCODES {
        let options = [0, CLIENT_FLAGS, TTL, VERSION];
        let options = options.into_iter().filter(|option| {
            spec.kind == Kind::StoreMany || spec.flags_allowed & option == *option
        });
        let requests: Vec<_> = options.map(|option| frame(spec, option)).collect();
        compare(&spec.command, &requests);
    }
}

/// A frame of a command with one of the fields that it may have.
fn frame(spec: &OpcodeSpec, option: u8) -> Vec<u8> {
    let fields = spec.flags_needed | option;
    let one = Frame {
        client_flags: u32::from(fields & CLIENT_FLAGS != 0),
        ttl_millis: (fields & TTL != 0).then_some(8),
        version: (fields & VERSION != 0).then_some(8),
        key: if spec.key_bytes_min == 0 { b"" } else { b"k" },
        value: &[1, 0, 0, 0, 0, 0, 0, 0][..spec.value_bytes_min as usize],
        ..Frame::new(spec.opcode, 0)
    };
    let mut bytes = Vec::new();
    let mut entries = match spec.kind {
        Kind::ReadMany | Kind::StoreMany | Kind::WriteMany => {
            EntryWriter::new(&Frame::new(spec.opcode, 0), &mut bytes)
        }
        _ => {
            one.encode(&mut bytes);
            return bytes;
        }
    };
    match spec.kind {
        Kind::StoreMany => entries.set(&Frame { key: b"k", ..one }),
        _ => entries.get(b"k"),
    }
    entries.finish();
    bytes
}

#[test]
fn rows_of_redis_say_what_their_requests_do() {
    for row in RESP_COMMANDS {
        let requests: Vec<Vec<u8>> = with_options(&row.command, RESP_OPTIONS)
            .iter()
            .map(|line| {
                let words: Vec<&str> = line.split([' ', '|']).collect();
                let mut bytes = format!("*{}\r\n", words.len()).into_bytes();
                words.iter().for_each(|word| Arguments::push(&mut bytes, word.as_bytes()));
                bytes
            })
            .collect();
        compare(&row.command, &requests);
    }
    assert!(RESP_OPTIONS.iter().all(|line| {
        let name = line.split(' ').next().expect("a split has a first part");
        RespCommand::named(name.as_bytes()).is_some()
    }));
}

#[test]
fn who_may_not_write_can_change_nothing() {
    let memcached = MEMCACHED_COMMANDS.iter();
    // A sidecar's reports are for administrators only: `+@write` must not grant them.
    let compact = OPCODES.iter().filter(|it| it.kind != Kind::Report).map(|spec| &spec.command);
    // Each command of a script needs its own right, and libraries are no items.
    let resp = RESP_COMMANDS.iter().map(|row| &row.command);
    let resp = resp.filter(|spec| !spec.categories.contain(Categories::SCRIPTING));
    for spec in memcached.chain(compact).chain(resp) {
        let writes = spec.access_max > Access::Read || spec.categories.contain(FLUSH);
        assert_eq!(writes, spec.categories.contain(Categories::WRITE), "{}", spec.name);
        assert!(spec.access <= spec.access_max, "{}", spec.name);
    }
}
