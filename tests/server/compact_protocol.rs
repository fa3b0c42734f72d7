//! Tests the compact binary protocol against live servers with one and two cores.
//!
//! These cases need a shard, several cores or streamed values, so the test vectors of the
//! protocol's specification cannot cover them.

use std::collections::BTreeSet;
use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use ringlane_harness::{Receive, Server, free_port, free_ports};
use ringlane_protocol::compact::client::{EntryWriter, Frame, ResponseFrame};
use ringlane_protocol::compact::opcode::request_flags::{ANY_ORDER, DETAILS, QUIET, SUMMARY};
use ringlane_protocol::compact::{Opcode, Status, Topology};

/// How long a reply may take before it counts as missing.
const REPLY_TIMEOUT: Duration = Duration::from_secs(10);

/// Runs `test` against a fresh server of one core and one of two.
fn with_servers(test: impl Fn(&str)) {
    for cores in ["1", "2"] {
        let server = Server::listening(&["--cores", cores]);
        test(&server.address().to_string());
    }
}

/// A client of one connection.
struct Client {
    stream: TcpStream,
    received: Vec<u8>,
    taken: usize,
}

/// A response that outlives the buffer it came in.
#[derive(Debug, PartialEq)]
struct Reply {
    status: Status,
    opaque: u32,
    more: bool,
    index: Option<u32>,
    ttl_millis: Option<u64>,
    version: Option<u64>,
    client_flags: u32,
    key: Vec<u8>,
    value: Vec<u8>,
}

impl Client {
    fn connect(address: &str) -> Self {
        let stream = TcpStream::connect(address).expect("the server listens");
        stream.set_read_timeout(Some(REPLY_TIMEOUT)).expect("above zero");
        stream.set_nodelay(true).expect("a TCP socket");
        Self { stream, received: Vec::new(), taken: 0 }
    }

    /// Sends bytes while replies to earlier requests may already be arriving.
    fn send(&mut self, bytes: &[u8]) {
        self.stream.write_all(bytes).expect("the server reads");
    }

    fn send_frames(&mut self, frames: &[Frame<'_>]) {
        let mut bytes = Vec::new();
        frames.iter().for_each(|frame| frame.encode(&mut bytes));
        self.send(&bytes);
    }

    fn reply(&mut self) -> Reply {
        loop {
            let rest = &self.received[self.taken..];
            if let Some((response, length)) = ResponseFrame::decode(rest).expect("known codes") {
                let reply = Reply {
                    status: response.status,
                    opaque: response.opaque,
                    more: response.more,
                    index: response.index,
                    ttl_millis: response.ttl_millis,
                    version: response.version,
                    client_flags: response.client_flags,
                    key: response.key.to_vec(),
                    value: response.value.to_vec(),
                };
                self.taken += length;
                return reply;
            }
            self.received.drain(..self.taken);
            self.taken = 0;
            let mut chunk = [0; 64 << 10];
            let bytes = self.stream.receive(&mut chunk).expect("an answer in time");
            assert!(bytes > 0, "closed instead of an answer");
            self.received.extend_from_slice(&chunk[..bytes]);
        }
    }

    fn ask(&mut self, frame: Frame<'_>) -> Reply {
        self.send_frames(&[frame]);
        self.reply()
    }

    /// Reads all replies to one request, up to the first without MORE.
    fn replies(&mut self) -> Vec<Reply> {
        let mut replies = vec![self.reply()];
        while replies.last().is_some_and(|reply| reply.more) {
            replies.push(self.reply());
        }
        replies
    }

    /// Checks that no reply is pending: the next reply must be that of a NOOP.
    fn expect_silence(&mut self) {
        let noop = self.ask(Frame::new(Opcode::Noop, 0xfeed));
        assert_eq!((noop.status, noop.opaque), (Status::Ok, 0xfeed), "{noop:?}");
    }
}

fn key(number: u32) -> Vec<u8> {
    format!("key:{number}").into_bytes()
}

fn value(number: u32) -> Vec<u8> {
    format!("value {number}").into_bytes()
}

#[test]
fn a_key_is_another_item_in_each_database_and_a_flush_leaves_the_others() {
    with_servers(|address| {
        let mut client = Client::connect(address);
        let longest = vec![b'k'; 65_535];
        let keys = [&b"key"[..], &longest];
        let select = |client: &mut Client, number: u8| {
            client.ask(Frame { value: &[number], ..Frame::new(Opcode::Select, 1) }).status
        };
        for number in [0, 7, 15] {
            assert_eq!(select(&mut client, number), Status::Ok);
            for key in keys {
                let set = Frame { key, value: &[number], ..Frame::new(Opcode::Set, 2) };
                assert_eq!(client.ask(set).status, Status::Ok);
            }
        }
        assert_eq!(client.ask(Frame::new(Opcode::Flush, 3)).status, Status::Ok);
        for (number, status) in [(0, Status::Ok), (7, Status::Ok), (15, Status::NotFound)] {
            assert_eq!(select(&mut client, number), Status::Ok);
            for key in keys {
                let reply = client.ask(Frame { key, ..Frame::new(Opcode::Get, 4) });
                assert_eq!(reply.status, status, "in {number}");
                assert!(status != Status::Ok || reply.value == [number]);
            }
        }
        assert_eq!(select(&mut client, 16), Status::Invalid);
        assert_eq!(client.ask(Frame::new(Opcode::Noop, 5)).opaque, 5);
    });
}

#[test]
fn quiet_sets_are_silent_and_an_mget_finds_them_in_order() {
    with_servers(|address| {
        let mut client = Client::connect(address);
        for number in 0..300 {
            let (key, value) = (key(number), value(number));
            client.send_frames(&[Frame { flags: QUIET, ..Frame::set(&key, &value, number) }]);
        }
        client.expect_silence();
        for flags in [0, QUIET, ANY_ORDER, QUIET | ANY_ORDER] {
            let mut bytes = Vec::new();
            let head = Frame { flags, ..Frame::new(Opcode::Mget, 7) };
            let mut entries = EntryWriter::new(&head, &mut bytes);
            (0..310).for_each(|number| entries.get(&key(number)));
            entries.finish();
            client.send(&bytes);
            let replies = client.replies();
            // QUIET omits the misses, except that of the last entry.
            assert_eq!(replies.len(), if flags & QUIET == 0 { 310 } else { 301 });
            assert_eq!(replies.last().and_then(|reply| reply.index), Some(309));
            let indexes: Vec<u32> =
                replies.iter().map(|reply| reply.index.expect("an entry")).collect();
            assert_eq!(indexes.iter().collect::<BTreeSet<_>>().len(), indexes.len());
            assert!(flags & ANY_ORDER != 0 || indexes.is_sorted());
            for reply in &replies {
                let number = reply.index.expect("an entry");
                let found = number < 300;
                assert_eq!(reply.status, if found { Status::Ok } else { Status::NotFound });
                assert_eq!(reply.value, if found { value(number) } else { Vec::new() });
            }
        }
        client.expect_silence();
    });
}

#[test]
fn many_keys_are_stored_and_removed_with_one_answer_each() {
    with_servers(|address| {
        let mut client = Client::connect(address);
        let sum = |reply: Reply| {
            assert_eq!((reply.more, reply.index), (false, None), "{reply:?}");
            (reply.status, u64::from_le_bytes(reply.value.try_into().expect("a number")))
        };
        let too_long = vec![b'x'; 1_500_000];
        for (spoilt, outcome) in [(false, (Status::Ok, 2000)), (true, (Status::TooLarge, 1999))] {
            let mut bytes = Vec::new();
            let head = Frame { flags: SUMMARY, ..Frame::new(Opcode::Mset, 1) };
            let mut entries = EntryWriter::new(&head, &mut bytes);
            for number in 0..2000 {
                // Some are long enough to be streamed.
                let value = match number {
                    700 if spoilt => too_long.clone(),
                    _ if number % 500 == 0 => vec![b'y'; 30_000],
                    _ => value(number),
                };
                entries.set(&Frame::set(&key(number), &value, 0));
            }
            entries.finish();
            client.send(&bytes);
            assert_eq!(sum(client.reply()), outcome);
        }
        for removed in [1999, 0] {
            let mut bytes = Vec::new();
            let head = Frame { flags: SUMMARY, ..Frame::new(Opcode::Mdelete, 2) };
            let mut entries = EntryWriter::new(&head, &mut bytes);
            (0..2100).for_each(|number| entries.get(&key(number)));
            entries.finish();
            client.send(&bytes);
            assert_eq!(sum(client.reply()), (Status::Ok, removed));
        }
        client.expect_silence();
    });
}

#[test]
fn any_order_answers_each_request_once_and_order_is_kept_without_it() {
    with_servers(|address| {
        let mut client = Client::connect(address);
        for number in 0..50 {
            let (key, value) = (key(number), value(number));
            assert_eq!(client.ask(Frame::set(&key, &value, 0)).status, Status::Ok);
        }
        let keys: Vec<Vec<u8>> = (0..1000).map(|opaque| key(opaque % 50)).collect();
        for flags in [0, ANY_ORDER] {
            let gets: Vec<Frame<'_>> = (0..1000u32)
                .map(|opaque| Frame { flags, ..Frame::get(&keys[opaque as usize], opaque) })
                .collect();
            client.send_frames(&gets);
            let replies: Vec<Reply> = (0..1000).map(|_| client.reply()).collect();
            let opaques: Vec<u32> = replies.iter().map(|reply| reply.opaque).collect();
            assert!(flags == ANY_ORDER || opaques.is_sorted());
            assert_eq!(opaques.iter().collect::<BTreeSet<_>>().len(), 1000);
            assert!(replies.iter().all(|reply| reply.value == value(reply.opaque % 50)));
        }
    });
}

#[test]
fn long_values_are_streamed_and_too_long_ones_cost_only_their_own_entry() {
    with_servers(|address| {
        let mut client = Client::connect(address);
        let long: Vec<u8> = (0..900_000u32).map(|at| (at / 7) as u8).collect();
        let too_long = vec![b'x'; 1_500_000];
        assert_eq!(client.ask(Frame::set(b"long", &long, 1)).status, Status::Ok);
        assert_eq!(client.ask(Frame::get(b"long", 2)).value, long);
        assert_eq!(client.ask(Frame::set(b"long", &too_long, 3)).status, Status::TooLarge);
        assert_eq!(client.ask(Frame::get(b"long", 4)).status, Status::NotFound);

        let mut bytes = Vec::new();
        let mut entries = EntryWriter::new(&Frame::new(Opcode::Mset, 5), &mut bytes);
        entries.set(&Frame { client_flags: 3, ..Frame::set(b"a", b"short", 0) });
        entries.set(&Frame { ttl_millis: Some(60_000), ..Frame::set(b"b", &long, 0) });
        entries.set(&Frame::set(b"c", &too_long, 0));
        entries.set(&Frame::set(b"d", b"", 0));
        entries.finish();
        // In pieces, so that both long values are met before they have arrived.
        for piece in bytes.chunks(100_000) {
            client.send(piece);
        }
        let statuses: Vec<Status> = client.replies().iter().map(|reply| reply.status).collect();
        assert_eq!(statuses, [Status::Ok, Status::Ok, Status::TooLarge, Status::Ok]);
        assert_eq!(client.ask(Frame::get(b"a", 6)).client_flags, 3);
        let found = client.ask(Frame { flags: DETAILS, ..Frame::get(b"b", 7) });
        assert_eq!(found.value, long);
        assert!(found.ttl_millis.is_some_and(|millis| (30_000..=60_000).contains(&millis)));
        assert_eq!(client.ask(Frame::get(b"c", 8)).status, Status::NotFound);
        let empty = client.ask(Frame::get(b"d", 9));
        assert_eq!((empty.status, empty.value.len()), (Status::Ok, 0));
    });
}

#[test]
fn versions_guard_stores_and_deletes() {
    with_servers(|address| {
        let mut client = Client::connect(address);
        let stored = client.ask(Frame { flags: DETAILS, ..Frame::set(b"k", b"1", 1) });
        let version = stored.version;
        assert!(version.is_some_and(|version| version != 0));
        let frame = |opcode, value| Frame { key: b"k", value, version, ..Frame::new(opcode, 2) };
        assert_eq!(client.ask(frame(Opcode::Cas, b"2")).status, Status::Ok);
        assert_eq!(client.ask(frame(Opcode::Cas, b"3")).status, Status::Exists);
        assert_eq!(client.ask(frame(Opcode::Delete, b"")).status, Status::Exists);
        let found = client.ask(Frame { flags: DETAILS, ..Frame::get(b"k", 3) });
        assert_eq!(found.value, b"2");
        let version = found.version;
        let delete = Frame { key: b"k", version, ..Frame::new(Opcode::Delete, 4) };
        assert_eq!(client.ask(delete).status, Status::Ok);
        assert_eq!(client.ask(delete).status, Status::NotFound);
    });
}

#[test]
fn times_to_live_are_in_milliseconds() {
    with_servers(|address| {
        let mut client = Client::connect(address);
        let on = |opcode, ttl_millis| Frame { key: b"k", ttl_millis, ..Frame::new(opcode, 1) };
        client.ask(Frame { ttl_millis: Some(60_000), ..Frame::set(b"k", b"v", 0) });
        let left = client.ask(on(Opcode::Ttl, None)).ttl_millis.expect("it expires");
        assert!((30_000..=60_000).contains(&left), "{left}");
        assert_eq!(client.ask(on(Opcode::Persist, None)).status, Status::Ok);
        assert_eq!(client.ask(on(Opcode::Ttl, None)).ttl_millis, None);
        assert_eq!(client.ask(on(Opcode::Gat, Some(90_000))).value, b"v");
        assert!(client.ask(on(Opcode::Ttl, None)).ttl_millis.is_some_and(|left| left > 60_000));
        assert_eq!(client.ask(on(Opcode::Expire, Some(1))).status, Status::Ok);
        // Asked until it is gone, since the server's clock moves on its own.
        while client.ask(on(Opcode::Exists, None)).status == Status::Ok {}
        assert_eq!(client.ask(on(Opcode::Touch, Some(5))).status, Status::NotFound);
    });
}

#[test]
fn faults_leave_the_connection_in_step_until_they_cannot() {
    with_servers(|address| {
        let mut client = Client::connect(address);
        let mut unknown = Vec::new();
        Frame { value: &[0x88; 300], ..Frame::get(b"abc", 8) }.encode(&mut unknown);
        unknown[0] = 0xf1;
        client.send(&unknown);
        let mut reply = [0; 12];
        client.stream.read_exact(&mut reply).expect("an answer");
        assert_eq!((reply[0], reply[2]), (0xf1, Status::UnknownOpcode as u8));
        let mut sentence = vec![0; reply[4] as usize];
        client.stream.read_exact(&mut sentence).expect("a sentence");
        assert_eq!(client.ask(Frame::new(Opcode::Get, 9)).status, Status::Invalid);
        let no_key = Frame::set(b"", b"v", 10);
        assert_eq!(client.ask(no_key).status, Status::Invalid);
        client.expect_silence();
        client.send(b"GET / HTTP/1.1\r\n\r\n");
        let mut rest = Vec::new();
        match client.stream.read_to_end(&mut rest) {
            Ok(_) => {}
            Err(error) => assert_eq!(error.kind(), ErrorKind::ConnectionReset),
        }
    });
}

#[test]
fn hello_tells_the_core_of_each_key_and_the_shard_port_that_reaches_it() {
    let shard_ports = free_ports(2);
    let port = free_port();
    let flags = ["--cores", "2", "--shard-ports", &shard_ports.to_string()];
    let server = Server::listening_on(port, &flags);
    let mut anywhere = Client::connect(&server.address().to_string());
    let list = anywhere.ask(Frame::new(Opcode::Hello, 1)).value;
    let topology = Topology::from_bytes(&list).expect("a list of tags");
    assert_eq!((topology.core_count, topology.port), (2, port));
    assert_eq!(topology.shard_ports, Some(shard_ports));
    let mut direct: Vec<Client> = (0..2)
        .map(|core| {
            let mut client = Client::connect(&format!("127.0.0.1:{}", shard_ports + core));
            let list = client.ask(Frame::new(Opcode::Hello, 2)).value;
            assert_eq!(Topology::from_bytes(&list).expect("a list of tags").core, core);
            client
        })
        .collect();
    for number in 0..100 {
        let (key, value) = (key(number), value(number));
        let core = topology.core_of(&key).expect("a known hash");
        assert_eq!(direct[core as usize].ask(Frame::set(&key, &value, number)).status, Status::Ok);
        assert_eq!(anywhere.ask(Frame::get(&key, number)).value, value);
    }
    let stats = |client: &mut Client| {
        client.send_frames(&[Frame { key: b"cores", ..Frame::new(Opcode::Stats, 3) }]);
        client.replies()
    };
    // Every set went to the core that owns the key; only `anywhere` may have caused hops.
    let forwarded: Vec<(String, String)> = stats(&mut anywhere)
        .iter()
        .map(|stat| (text(&stat.key), text(&stat.value)))
        .filter(|(name, _)| name.contains("forwarded"))
        .collect();
    assert!(!forwarded.is_empty(), "no figure of forwarded requests");
    let forwarded: u64 =
        forwarded.iter().map(|(_, value)| value.parse::<u64>().expect("a number")).sum();
    assert!(forwarded <= 100, "{forwarded} requests were forwarded");
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

#[test]
fn getdel_returns_a_value_once_however_long_it_is() {
    with_servers(|address| {
        let mut client = Client::connect(address);
        for (number, value) in
            [vec![], vec![b'v'; 100], vec![b'w'; 900_000]].into_iter().enumerate()
        {
            for number in number as u32 * 10..number as u32 * 10 + 10 {
                let key = key(number);
                assert_eq!(client.ask(Frame::set(&key, &value, 1)).status, Status::Ok);
                let getdel = Frame { key: &key, ..Frame::new(Opcode::GetDel, 2) };
                client.send_frames(&[getdel, getdel]);
                let (first, second) = (client.reply(), client.reply());
                assert_eq!((first.status, first.value == value), (Status::Ok, true));
                assert_eq!((second.status, second.value.len()), (Status::NotFound, 0));
            }
        }
    });
}
