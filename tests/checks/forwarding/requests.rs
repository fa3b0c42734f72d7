//! Requests of each protocol whose replies depend on neither the node nor the time.

use std::fmt;

use rand::RngExt;
use ringlane_protocol::compact::Opcode;
use ringlane_protocol::compact::client::{EntryWriter, Frame};
use ringlane_protocol::memcached_binary::opcode::*;

use crate::commands::{pick, words};
use crate::explore::Random;

const REDIS: &str = "GET KEY;GET KEY;SET KEY VALUE;SET KEY VALUE EX 1000;SET KEY VALUE NX GET;INCR n;\
    INCR n;MGET a b c;MSET a 1 b VALUE;DEL a b;DUMP n;RENAME a c;RPUSH list VALUE;LPOP list;DBSIZE;\
    KEYS n;EVAL return(redis.call('INCR','n')) 0;PUBLISH nobody VALUE;MULTI;MULTI;EXEC;EXEC;\
    EXEC;EXEC;DISCARD;SELECT 0;SELECT 1;HELLO 2;HELLO 3;RESET;PING;ECHO VALUE;CLIENT REPLY SKIP;\
    CLIENT REPLY OFF;CLIENT REPLY ON;CLIENT REPLY ON;CLIENT SETNAME KEY;CLIENT GETNAME;\
    CONFIG GET databases;AUTH wrong;GET;NONSENSE;BLPOP none list 0.02;XREAD BLOCK 20 STREAMS none $";
/// Commands that leave state at the leader, which a handover ends.
const REDIS_AT_ONE_LEADER: &str = "WATCH n;WATCH KEY;UNWATCH;SUBSCRIBE x +y;UNSUBSCRIBE;UNSUBSCRIBE;\
    UNSUBSCRIBE x +y;CLIENT TRACKING ON BCAST PREFIX z;CLIENT TRACKING OFF;CLIENT TRACKINGINFO";
/// A tracking client would get its invalidation at no fixed place among the replies.
const REDIS_WITHOUT_TRACKING: &str = "FLUSHDB;SWAPDB 0 1;GET KEY";
const TEXT: &str = "get KEY;get a b c;gat 0 a b;set KEY 0 0 SIZE\r\nVALUE;\
    set KEY 0 0 SIZE noreply\r\nVALUE;ms KEY SIZE q\r\nVALUE;mg KEY v q;ma n N0 v;delete KEY;mn;\
    version;flush_all;verbosity 0;nonsense;set KEY 0 0 1\r\nlong";

#[derive(Clone, Copy, Debug)]
pub enum Protocol {
    Redis,
    Text,
    Binary,
    Compact,
}

#[derive(Clone)]
pub struct Request(pub Vec<u8>);

impl fmt::Debug for Request {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({} bytes)", self.0[..self.0.len().min(60)].escape_ascii(), self.0.len())
    }
}

impl Protocol {
    pub fn request(self, hands_over: bool, random: &mut Random) -> Request {
        let key = pick(&["a", "b", "c"], random);
        // The longer ones exceed a message, and the window of a tunnel.
        let size = match random.random_range(0..20) {
            0 => 150_000,
            1 => 20_000,
            size => size,
        };
        let value = pick(&["x", "y", "z"], random).repeat(size);
        let more = if hands_over { REDIS_WITHOUT_TRACKING } else { REDIS_AT_ONE_LEADER };
        let line = |lines: &str, random: &mut Random| {
            let line = pick(&Vec::from_iter(lines.split(';')), random);
            let line =
                line.replace(" KEY", &format!(" {key}")).replace(" SIZE", &format!(" {size}"));
            line.replace("VALUE", &value)
        };
        let mut bytes = Vec::new();
        match self {
            Self::Redis => {
                let line = line(if random.random_bool(0.15) { more } else { REDIS }, random);
                match line.len() < 30 && random.random_bool(0.2) {
                    true => bytes = (line + "\r\n").into(),
                    false => ringlane_simulation::encode(&words(&line), &mut bytes),
                }
            }
            Self::Text => bytes = (line(TEXT, random) + "\r\n").into(),
            Self::Binary => {
                bytes = match pick(&[GET, GETKQ, SET, SETQ, DELETE, NOOP, FLUSH], random) {
                    opcode @ (SET | SETQ) => packet(opcode, 8, key, &value),
                    opcode @ (NOOP | FLUSH) => packet(opcode, 0, "", ""),
                    opcode => packet(opcode, 0, key, ""),
                }
            }
            Self::Compact => compact(key.as_bytes(), value.as_bytes(), random, &mut bytes),
        }
        Request(bytes)
    }

    /// Input that ends the connection, or is cut off by its end.
    pub fn last_request(self, random: &mut Random) -> Request {
        let Request(whole) = self.request(true, random);
        Request(match (self, random.random_range(0..3)) {
            (Self::Redis, 0) => b"QUIT\r\nPING\r\n".into(),
            (Self::Redis, 1) => b"*1\r\n?\r\n".into(),
            (Self::Text, 0) => b"quit\r\nmn\r\n".into(),
            (Self::Binary, 0) => packet(QUIT, 0, "", ""),
            (Self::Binary | Self::Compact, 1) => vec![0xff; 30],
            _ => whole[..whole.len() / 2].into(),
        })
    }
}

fn packet(opcode: u8, extras_bytes: u8, key: &str, value: &str) -> Vec<u8> {
    let body = [&vec![0; extras_bytes.into()], key.as_bytes(), value.as_bytes()].concat();
    let head = [0x80, opcode, 0, key.len() as u8, extras_bytes, 0, 0, 0];
    [&head[..], &(body.len() as u32).to_be_bytes(), &[0; 12], &body].concat()
}

fn compact(key: &[u8], value: &[u8], random: &mut Random, out: &mut Vec<u8>) {
    use Opcode::*;
    let frame = Frame::new(pick(&[Get, Set, Delete, Mget, Mset, Select, Noop], random), 1);
    match frame.opcode {
        Get | Delete => Frame { key, ..frame }.encode(out),
        Set => Frame { key, value, ..frame }.encode(out),
        Select => Frame { value: &[random.random_range(0..2)], ..frame }.encode(out),
        Noop => frame.encode(out),
        opcode => {
            let mut entries = EntryWriter::new(&frame, out);
            for key in [key, b"other"] {
                if opcode == Mget {
                    entries.get(key)
                } else {
                    entries.set(&Frame::set(key, value, 0))
                }
            }
            entries.finish();
        }
    }
}
