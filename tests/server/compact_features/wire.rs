//! A compact-protocol client that reads pushes, and checks that nodes and clusters share.

use std::collections::VecDeque;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};

use ringlane_harness::{Client, PATIENCE, Receive, resp};
use ringlane_protocol::compact::client::{Frame, ResponseFrame};
use ringlane_protocol::compact::{Opcode, Push, Status, hello_value};

#[derive(Debug)]
pub struct Reply {
    pub status: Status,
    pub is_won: bool,
    pub is_marked: bool,
    pub client_flags: u32,
    pub version: Option<u64>,
    pub value: Vec<u8>,
}

#[derive(Debug, PartialEq)]
pub enum Pushed {
    Key(Vec<u8>),
    AllKeys,
    Epoch(u64),
    Work,
}

pub struct Wire<S = TcpStream> {
    stream: S,
    received: Vec<u8>,
    replies: VecDeque<Reply>,
    /// The pushes that have arrived and are not taken yet.
    pub pushes: VecDeque<Pushed>,
}

pub fn connect(address: SocketAddr) -> Wire {
    let stream = TcpStream::connect(address).expect("the node listens");
    stream.set_read_timeout(Some(PATIENCE)).expect("above zero");
    stream.set_nodelay(true).expect("a TCP socket");
    Wire::over(stream)
}

pub fn on(opcode: Opcode, key: &str) -> Frame<'_> {
    Frame { key: key.as_bytes(), ..Frame::new(opcode, 1) }
}

pub fn set<'a>(key: &'a str, value: &'a str) -> Frame<'a> {
    Frame::set(key.as_bytes(), value.as_bytes(), 1)
}

/// LEASE_GET with a lease that outlasts any test.
pub fn lease(key: &str) -> Frame<'_> {
    Frame { ttl_millis: Some(600_000), ..on(Opcode::LeaseGet, key) }
}

/// The CAS with which the holder of `lease` stores its value.
pub fn fill<'a>(key: &'a str, lease: &Reply) -> Frame<'a> {
    Frame { opcode: Opcode::Cas, version: lease.version, ..set(key, "loaded") }
}

impl<S: Read + Write> Wire<S> {
    pub fn over(stream: S) -> Self {
        Self { stream, received: Vec::new(), replies: VecDeque::new(), pushes: VecDeque::new() }
    }

    /// Sends the frames in one write.
    pub fn send(&mut self, frames: &[Frame<'_>]) {
        let mut bytes = Vec::new();
        frames.iter().for_each(|frame| frame.encode(&mut bytes));
        self.stream.write_all(&bytes).expect("the node reads");
    }

    /// Takes one frame, or receives more of it.
    fn advance(&mut self) {
        let length = if Push::begins(&self.received) {
            Push::decode(&self.received).expect("a valid push").map(|(push, length)| {
                match push {
                    Push::Invalidate(keys) => {
                        self.pushes.extend(keys.map(|it| Pushed::Key(it.into())))
                    }
                    Push::Work => self.pushes.push_back(Pushed::Work),
                    Push::InvalidateAll => self.pushes.push_back(Pushed::AllKeys),
                    Push::Topology { epoch } => self.pushes.push_back(Pushed::Epoch(epoch)),
                }
                length
            })
        } else {
            ResponseFrame::decode(&self.received).expect("known codes").map(|(response, length)| {
                let ResponseFrame { status, is_won, is_marked, version, value, .. } = response;
                self.replies.push_back(Reply {
                    status,
                    is_won,
                    client_flags: response.client_flags,
                    is_marked,
                    version,
                    value: value.into(),
                });
                length
            })
        };
        if let Some(length) = length {
            self.received.drain(..length);
            return;
        }
        let mut chunk = [0; 4096];
        let bytes = self.stream.receive(&mut chunk).expect("a frame in time");
        assert!(bytes > 0, "closed instead of a frame");
        self.received.extend_from_slice(&chunk[..bytes]);
    }

    pub fn reply(&mut self) -> Reply {
        while self.replies.is_empty() {
            self.advance();
        }
        self.replies.pop_front().expect("not empty")
    }

    pub fn push(&mut self) -> Pushed {
        while self.pushes.is_empty() {
            self.advance();
        }
        self.pushes.pop_front().expect("not empty")
    }

    #[track_caller]
    pub fn demand(&mut self, status: Status, frame: Frame<'_>) -> Reply {
        self.send(&[frame]);
        let reply = self.reply();
        assert_eq!(reply.status, status, "{frame:?}: {reply:?}");
        reply
    }

    /// Sends HELLO and returns the list in its reply.
    pub fn hello(&mut self, features: Option<u32>) -> Vec<u8> {
        let value = &hello_value(None, features);
        self.demand(Status::Ok, Frame { value, ..Frame::new(Opcode::Hello, 1) }).value
    }

    /// Wins the lease of a missing key.
    #[track_caller]
    pub fn win(&mut self, key: &str) -> Reply {
        let reply = self.demand(Status::NotFound, lease(key));
        assert!(reply.is_won && reply.version.is_some(), "{key}: {reply:?}");
        reply
    }
}

pub fn plain_client(address: SocketAddr) -> Client {
    Client::new(TcpStream::connect(address).expect("the node listens"))
}

/// Redis commands, each with the lines of its reply for a missing key `K`, and whether it writes.
const REDIS_MISSES: &[(&str, &str, bool)] = &[
    ("GET K", "$-1", false),
    ("MGET K K", "*2 $-1 $-1", false),
    ("EXISTS K", ":0", false),
    ("TYPE K", "+none", false),
    ("TTL K", ":-2", false),
    ("STRLEN K", ":0", false),
    ("DUMP K", "$-1", false),
    ("LLEN K", ":0", false),
    ("HGETALL K", "*0", false),
    ("KEYS K", "*0", false),
    ("EVAL return(redis.call('EXISTS',KEYS[1])) 1 K", ":0", false),
    ("SETNX K 1", ":1", true),
    ("SET K 1 XX", "$-1", true),
    ("SET K 1 GET", "$-1", true),
    ("INCR K", ":1", true),
    ("APPEND K ab", ":2", true),
    ("DEL K", ":0", true),
    ("DEL K K", ":0", true),
    ("GETDEL K", "$-1", true),
    ("EXPIRE K 100", ":0", true),
    ("LPUSH K a", ":1", true),
    ("LPOP K", "$-1", true),
    ("HSET K a 1", ":1", true),
    ("EVAL return(redis.call('SADD',KEYS[1],'a')) 1 K", ":1", true),
];

/// The same of memcached's text protocol.
const TEXT_MISSES: &[(&str, &str, bool)] = &[
    ("get K", "END", false),
    ("gets K", "END", false),
    ("gat 100 K", "END", false),
    ("touch K 100", "NOT_FOUND", false),
    ("cas K 0 0 1 1234567\r\nx", "NOT_FOUND", false),
    ("add K 0 0 1\r\nx", "STORED", true),
    ("replace K 0 0 1\r\nx", "NOT_STORED", true),
    ("append K 0 0 1\r\nx", "NOT_STORED", true),
    ("incr K 1", "NOT_FOUND", true),
    ("delete K", "NOT_FOUND", true),
];

/// Takes leases at one address, and checks at another that commands miss them. A read leaves the
/// lease, and a write ends it.
pub fn check_placeholders_are_misses(leasing: SocketAddr, other: SocketAddr) {
    let (mut holder, mut compact) = (connect(leasing), connect(other));
    let (mut redis, mut text) = (plain_client(other), plain_client(other));
    let mut number = 0;
    let mut check = |command: &str, writes: bool, ask: &mut dyn FnMut(&str)| {
        number += 1;
        let key = &format!("leased:{number}");
        let won = holder.win(key);
        ask(key);
        holder.send(&[fill(key, &won)]);
        assert_eq!(holder.reply().status != Status::Ok, writes, "{command}");
    };
    for (command, expected, writes) in REDIS_MISSES {
        check(command, *writes, &mut |key| {
            let words = command.split(' ').map(|word| if word == "K" { key } else { word });
            redis.send(&resp::command(&words.collect::<Vec<_>>()));
            expected.split(' ').for_each(|line| assert_eq!(redis.line(), line, "{command}"));
        });
    }
    for (command, expected, writes) in TEXT_MISSES {
        check(command, *writes, &mut |key| {
            assert_eq!(text.ask(&command.replace('K', key)), *expected, "{command}");
        });
    }
    use Opcode::{Delete, Exists, Get, GetDel, Incr, MarkStale, Ttl};
    for opcode in [Get, Exists, Ttl, GetDel, Incr, Delete, MarkStale] {
        check(&format!("{opcode:?}"), ![Get, Exists, Ttl].contains(&opcode), &mut |key| {
            compact.demand(Status::NotFound, on(opcode, key));
        });
    }
    check("binary GET", false, &mut |key| {
        let (mut binary, mut header) = (plain_client(other), [0; 24]);
        (header[0], header[3], header[11]) = (0x80, key.len() as u8, key.len() as u8);
        binary.send(&[&header, key.as_bytes()].concat());
        assert_eq!(binary.take(24)[7], 1, "the status of a miss");
    });
    check("mg", false, &mut |key| assert_eq!(text.ask(&format!("mg {key} s f")), "HD s0 f0 Z"));
    check("add by ms", false, &mut |key| {
        assert_eq!(text.ask(&format!("ms {key} 1 ME\r\nx")), "NS")
    });
    check("md", true, &mut |key| assert_eq!(text.ask(&format!("md {key}")), "HD"));
    check("append by ms", true, &mut |key| {
        assert_eq!(text.ask(&format!("ms {key} 1 MA\r\nx")), "HD");
        assert_eq!(text.ask(&format!("mg {key} s f")), "HD s1 f0");
    });
}

/// Lets all `clients` ask for the lease of `key` at once, and returns the replies with the winner's
/// first.
pub fn race(clients: &mut [Wire], frame: Frame<'_>) -> Vec<Reply> {
    clients.iter_mut().for_each(|client| client.send(&[frame]));
    let mut replies: Vec<Reply> = clients.iter_mut().map(Wire::reply).collect();
    replies.sort_by_key(|reply| !reply.is_won);
    assert!(replies[0].is_won && !replies[1].is_won, "exactly one wins: {replies:?}");
    assert!(replies.iter().all(|reply| reply.status == replies[0].status), "{replies:?}");
    replies
}

/// Takes keys through every kind of lease, for each of which all `clients` compete.
pub fn check_one_winner(clients: &mut [Wire]) {
    for key in &(0..12).map(|number| format!("raced:{number}")).collect::<Vec<_>>() {
        let first = race(clients, lease(key)).swap_remove(0);
        assert_eq!(first.status, Status::NotFound);
        let release = Frame { version: first.version, ..on(Opcode::Delete, key) };
        clients[1].demand(Status::Ok, release);
        let second = race(clients, lease(key)).swap_remove(0);
        // The earlier holder can neither store nor end the new lease.
        clients[2].demand(Status::NotFound, fill(key, &first));
        clients[2].demand(Status::NotFound, release);
        clients[0].demand(Status::Ok, fill(key, &second));
        let hit = clients[1].demand(Status::Ok, lease(key));
        assert!(!hit.is_won && !hit.is_marked && hit.value == b"loaded", "{hit:?}");

        clients[2].demand(Status::Ok, on(Opcode::MarkStale, key));
        let stale = race(clients, lease(key));
        assert!(stale.iter().all(|it| it.is_marked && it.value == b"loaded"), "{stale:?}");
        let empty = Frame { value: b"", ttl_millis: Some(500_000), ..fill(key, &stale[0]) };
        clients[0].demand(Status::Ok, empty);

        let [far, near] = [100_000u64, 500_001].map(u64::to_le_bytes);
        assert!(!clients[1].demand(Status::Ok, Frame { value: &far, ..lease(key) }).is_won);
        let early = race(clients, Frame { value: &near, ..lease(key) }).swap_remove(0);
        assert!(early.status == Status::Ok && !early.is_marked, "{early:?}");
        assert_eq!(clients[2].demand(Status::Ok, on(Opcode::Get, key)).value, b"");
        clients[0].demand(Status::Ok, fill(key, &early));
    }
}
