//! Tests the compact binary protocol through any node, including per-request consistency levels.

use std::io::Write;
use std::net::TcpStream;

use ringlane_harness::PATIENCE;
use ringlane_harness::Receive;
use ringlane_harness::cluster::{Cluster, Node};
use ringlane_protocol::compact::client::{EntryWriter, Frame, ResponseFrame};
use ringlane_protocol::compact::opcode::request_flags::{ANY_ORDER, DETAILS, SUMMARY};
use ringlane_protocol::compact::{Opcode, Status};
use ringlane_types::request::Consistency;

use crate::THREE_COPIES;

const KEYS: usize = 30;

/// A node's reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reply {
    status: Status,
    /// Whether more replies to the request follow, and the entry that this reply is for.
    place: (bool, Option<u32>),
    version: Option<u64>,
    ttl_millis: Option<u64>,
    client_flags: u32,
    pub value: Vec<u8>,
    /// What stands in the place of the key.
    key: Vec<u8>,
    is_stale: bool,
}

pub struct Client {
    stream: TcpStream,
    received: Vec<u8>,
}

impl Client {
    pub fn of(node: &Node) -> Self {
        let stream = TcpStream::connect(node.address()).expect("the node takes clients");
        stream.set_nodelay(true).expect("a TCP socket");
        stream.set_read_timeout(Some(PATIENCE)).expect("above zero");
        Self { stream, received: Vec::new() }
    }

    fn reply(&mut self) -> Reply {
        loop {
            if let Some((response, length)) =
                ResponseFrame::decode(&self.received).expect("known codes")
            {
                let reply = Reply {
                    key: response.key.to_vec(),
                    is_stale: response.is_stale,
                    status: response.status,
                    place: (response.more, response.index),
                    version: response.version,
                    ttl_millis: response.ttl_millis,
                    client_flags: response.client_flags,
                    value: response.value.to_vec(),
                };
                self.received.drain(..length);
                return reply;
            }
            let mut chunk = [0; 4096];
            let bytes = self.stream.receive(&mut chunk).expect("an answer in time");
            assert!(bytes > 0, "closed instead of an answer");
            self.received.extend_from_slice(&chunk[..bytes]);
        }
    }

    fn ask(&mut self, frame: Frame<'_>) -> Reply {
        let mut bytes = Vec::new();
        frame.encode(&mut bytes);
        self.stream.write_all(&bytes).expect("the node takes requests");
        self.reply()
    }

    /// Asks and wants `status`.
    pub fn demand(&mut self, status: Status, frame: Frame<'_>) -> Reply {
        let reply = self.ask(frame);
        let key = String::from_utf8_lossy(frame.key);
        assert_eq!(reply.status, status, "{:?} {key}: {reply:?}", frame.opcode);
        reply
    }

    /// Sends a request of several entries.
    fn send_entries(&mut self, frame: &Frame<'_>, entries: &[Frame<'_>]) {
        let mut bytes = Vec::new();
        let mut writer = EntryWriter::new(frame, &mut bytes);
        for entry in entries {
            match frame.opcode {
                Opcode::Mset => writer.set(entry),
                _ => writer.get(entry.key),
            }
        }
        writer.finish();
        self.stream.write_all(&bytes).expect("the node takes requests");
    }

    /// Sends a multi-entry request and returns the reply to each entry. The replies must arrive in
    /// entry order unless the request allows any order.
    fn ask_entries(&mut self, frame: &Frame<'_>, entries: &[Frame<'_>]) -> Vec<Reply> {
        self.send_entries(frame, entries);
        let mut replies: Vec<Reply> = entries.iter().map(|_| self.reply()).collect();
        let last = entries.len() - 1;
        assert!(replies.iter().enumerate().all(|(at, reply)| reply.place.0 == (at < last)));
        if frame.flags & ANY_ORDER != 0 {
            replies.sort_by_key(|reply| reply.place.1);
        }
        let indices = replies.iter().map(|reply| reply.place.1);
        assert!(indices.eq((0..entries.len()).map(|at| Some(at as u32))), "{replies:?}");
        replies
    }

    /// Sends a multi-entry request that gets a single summary reply, and returns the number of
    /// entries that the reply reports.
    fn sum(&mut self, opcode: Opcode, entries: &[Frame<'_>]) -> u64 {
        self.send_entries(&Frame { flags: SUMMARY, ..Frame::new(opcode, 4) }, entries);
        let reply = self.reply();
        assert_eq!((reply.status, reply.place), (Status::Ok, (false, None)), "{reply:?}");
        u64::from_le_bytes(reply.value.try_into().expect("a number"))
    }
}

fn on<'a>(opcode: Opcode, key: &'a str, value: &'a [u8]) -> Frame<'a> {
    Frame { key: key.as_bytes(), value, ..Frame::new(opcode, 7) }
}

/// Every command, each through the next node.
fn commands(clients: &mut [Client], number: usize) {
    let key = &*format!("compact-{number}");
    let count = clients.len();
    let mut turn = number;
    let mut demand = |status, frame| {
        turn += 1;
        clients[turn % count].demand(status, frame)
    };
    use Opcode::*;
    let (five, ten) = (5_u64.to_le_bytes(), 10_u64.to_le_bytes());
    demand(Status::NotFound, on(Get, key, b""));
    demand(Status::NotStored, on(Replace, key, b"x"));
    let flags = Frame { client_flags: 9, ttl_millis: Some(90_000), ..on(Add, key, b"5") };
    demand(Status::Ok, flags);
    demand(Status::NotStored, on(Add, key, b"6"));
    assert_eq!(demand(Status::Ok, on(Incr, key, &ten)).value, 15_u64.to_le_bytes());
    assert_eq!(demand(Status::Ok, on(Decr, key, &five)).value, ten);
    demand(Status::Ok, on(Append, key, b"7"));
    demand(Status::Ok, on(Prepend, key, b"2"));
    let details = Frame { flags: DETAILS, ..on(Get, key, b"") };
    let mut seen: Vec<Reply> = (0..count).map(|_| demand(Status::Ok, details)).collect();
    assert_eq!((&*seen[0].value, seen[0].client_flags), (&b"2107"[..], 9));
    for reply in &mut seen {
        let left = reply.ttl_millis.take().expect("it expires");
        assert!((60_000..=90_000).contains(&left), "{left} ms left");
    }
    assert!(seen.iter().all(|reply| *reply == seen[0]), "{seen:?}");
    let version = seen[0].version;
    assert!(version.is_some());
    demand(Status::Ok, Frame { version, ..on(Cas, key, b"new") });
    demand(Status::Exists, Frame { version, ..on(Cas, key, b"old") });
    demand(Status::Ok, Frame { ttl_millis: Some(50_000), ..on(Touch, key, b"") });
    demand(Status::Ok, Frame { ttl_millis: Some(70_000), ..on(Gat, key, b"") });
    let left = demand(Status::Ok, on(Ttl, key, b"")).ttl_millis.expect("it expires");
    assert!((50_001..=70_000).contains(&left), "{left} ms left");
    demand(Status::Ok, on(Persist, key, b""));
    assert_eq!(demand(Status::Ok, on(Ttl, key, b"")).ttl_millis, None);
    demand(Status::Ok, on(Exists, key, b""));
    demand(Status::Ok, on(Delete, key, b""));
    demand(Status::NotFound, on(Delete, key, b""));
    demand(Status::NotFound, on(Exists, key, b""));
}

fn entries(clients: &mut [Client]) {
    let keys: Vec<String> = (0..KEYS).map(|number| format!("entry-{number}")).collect();
    let sets: Vec<Frame<'_>> =
        keys.iter().map(|key| on(Opcode::Set, key, key.as_bytes())).collect();
    let count = clients.len();
    let statuses = |replies: Vec<Reply>| -> Vec<Status> {
        replies.into_iter().map(|reply| reply.status).collect()
    };
    let stored = clients[0].ask_entries(&Frame::new(Opcode::Mset, 1), &sets);
    assert_eq!(statuses(stored), [Status::Ok; KEYS]);
    for client in &mut *clients {
        for flags in [0, ANY_ORDER] {
            let replies =
                client.ask_entries(&Frame { flags, ..Frame::new(Opcode::Mget, 2) }, &sets);
            let found = replies.iter().map(|reply| &reply.value[..]);
            assert!(found.eq(keys.iter().map(|key| key.as_bytes())), "{replies:?}");
        }
    }
    // Every third is gone before all of them are removed through another node.
    for set in sets.iter().step_by(3) {
        clients[1].demand(Status::Ok, Frame { key: set.key, ..Frame::new(Opcode::Delete, 3) });
    }
    let removed = clients[count - 1].ask_entries(&Frame::new(Opcode::Mdelete, 3), &sets);
    let gone = |at| if at % 3 == 0 { Status::NotFound } else { Status::Ok };
    assert_eq!(statuses(removed), (0..KEYS).map(gone).collect::<Vec<_>>());
    for at in 0..count {
        let (here, there) = (at, (at + 1) % count);
        assert_eq!(clients[here].sum(Opcode::Mset, &sets), KEYS as u64);
        assert_eq!(clients[there].sum(Opcode::Mdelete, &sets), KEYS as u64);
        assert_eq!(clients[here].sum(Opcode::Mdelete, &sets), 0, "they are gone");
    }
}

#[test]
fn the_compact_protocol_works_through_every_node() {
    for flags in [&[][..], &THREE_COPIES] {
        let cluster = Cluster::form(3, flags);
        let mut clients: Vec<Client> = cluster.up().map(Client::of).collect();
        (0..KEYS).for_each(|number| commands(&mut clients, number));
        entries(&mut clients);
    }
}

/// What every consistency leads to, for a write and a read of each of some keys.
fn outcomes(node: &Node, expected: [(Consistency, Status); 4]) {
    let mut client = Client::of(node);
    for (consistency, status) in expected {
        for number in 0..KEYS {
            let key = &*format!("asked-{number}");
            let value = format!("{consistency:?} {number}").into_bytes();
            let set = Frame { consistency, ..on(Opcode::Set, key, &value) };
            let reply = client.ask(set);
            assert_eq!(reply.status, status, "{consistency:?} set {key}: {reply:?}");
            let reply = client.ask(Frame { consistency, ..on(Opcode::Get, key, b"") });
            assert_eq!(reply.status, status, "{consistency:?} get {key}: {reply:?}");
            if status == Status::Ok {
                assert_eq!(reply.value, value, "{consistency:?} {key}");
            }
        }
    }
}

#[test]
fn a_request_says_how_many_replicas_it_wants_to_hear_from() {
    use Consistency::{All, Configured, One, Quorum};
    use Status::{Ok, QuorumNotReached};
    let flags = [&THREE_COPIES[..], &["--operation-timeout", "1s"]].concat();
    let mut cluster = Cluster::form(3, &flags);
    outcomes(&cluster.nodes[0], [(All, Ok), (Quorum, Ok), (One, Ok), (Configured, Ok)]);
    // After a write to all replicas, a read from any one replica returns it: there is no later
    // write anywhere.
    let mut clients: Vec<Client> = cluster.up().map(Client::of).collect();
    for number in 0..KEYS {
        let (key, value) = (&*format!("told-{number}"), format!("{number}").into_bytes());
        let consistency = All;
        clients[number % 3].demand(Ok, Frame { consistency, ..on(Opcode::Set, key, &value) });
        for client in &mut clients {
            let get = Frame { consistency: One, ..on(Opcode::Get, key, b"") };
            assert_eq!(client.demand(Ok, get).value, value);
        }
    }
    let mut counted = |opcode, consistency, value| {
        let frame = Frame { flags: DETAILS, counts_replicas: true, ..on(opcode, "told-0", value) };
        let reply = clients[0].demand(Ok, Frame { consistency, ..frame });
        (reply.key, reply.is_stale)
    };
    assert_eq!(counted(Opcode::Set, All, b"x"), (vec![3], false));
    assert_eq!(counted(Opcode::Get, Consistency::Stale, b""), (vec![2], false));
    cluster.nodes[2].kill();
    cluster.wait_state(2, "dead");
    let short = QuorumNotReached;
    outcomes(&cluster.nodes[0], [(All, short), (Quorum, Ok), (One, Ok), (Configured, Ok)]);
    cluster.nodes[1].kill();
    cluster.wait_state(1, "dead");
    outcomes(&cluster.nodes[0], [(All, short), (Quorum, short), (One, Ok), (Configured, short)]);
    assert_eq!(counted(Opcode::Get, Consistency::Stale, b""), (vec![1], true));
}
