//! Lists all client-visible data of a server as lines of text ("facts"), so that the data can be
//! compared with the listing that an earlier release produced.

use std::collections::BTreeSet;

use ringlane_harness::{Client, Server};
use xxhash_rust::xxh3::xxh3_64;

use crate::release::Facts;
use crate::script::{Reply, call};

/// A longer reply is recorded as its beginning, length and hash.
const SHOWN_BYTES_MAX: usize = 1200;

/// The facts about all keys of `servers`, as the first of them replies.
pub fn items(servers: &[&Server]) -> Facts {
    let (mut redis, mut memcached) = (servers[0].connect(), servers[0].connect());
    let mut facts = Facts::new();
    for database in 0..16 {
        call(&mut redis, &["SELECT", &database.to_string()]);
        for key in servers.iter().flat_map(|it| keys(it, database)).collect::<BTreeSet<_>>() {
            let mut replies = read(&mut redis, &key);
            if let Some(key) = str::from_utf8(&key).ok().filter(|key| key.contains("memcached:")) {
                // The first read of a stale item takes its lease, and later reads are all alike.
                memcached.ask(&format!("mg {key}"));
                let flags = memcached.ask(&format!("mg {key} f"));
                let (flags, marks) =
                    flags.split_at(flags.find(" Z").or(flags.find(" X")).unwrap_or(flags.len()));
                replies.push(("flags".into(), flags.into()));
                replies.push(("marks".into(), format!("[{}]", marks.trim())));
                replies.push(("cas".into(), memcached.ask(&format!("mg {key} c"))));
            }
            let key = key.escape_ascii();
            let fact = |(what, reply)| format!("db{database} {key} {what} => {}", shorten(reply));
            facts.extend(replies.into_iter().map(fact));
        }
    }
    facts
}

/// The facts about the function libraries of `input/small.txt`.
pub fn functions(server: &Server) -> Facts {
    let mut client = server.connect();
    let libraries = call(&mut client, &["FUNCTION", "LIST", "WITHCODE"]);
    let mut facts = Facts::new();
    for library in libraries.elements().iter().map(Reply::elements) {
        let fact = |it: &[Reply]| format!("library {} {} => {}", library[1], it[0], it[1]);
        facts.extend(library.chunks(2).map(fact));
    }
    for name in ["greet", "sum"] {
        let reply = call(&mut client, &["FCALL", name, "0", "2", "3"]);
        facts.insert(format!("FCALL {name} => {reply}"));
    }
    facts
}

pub fn keys(server: &Server, database: u8) -> BTreeSet<Vec<u8>> {
    let (mut client, mut cursor, mut keys) = (server.connect(), b"0".to_vec(), BTreeSet::new());
    call(&mut client, &["SELECT", &database.to_string()]);
    loop {
        let reply = call(&mut client, &[b"SCAN", &cursor[..], b"COUNT", b"1000"]);
        keys.extend(reply.elements()[1].elements().iter().map(|key| key.bytes().to_vec()));
        cursor = reply.elements()[0].bytes().to_vec();
        if cursor == b"0" {
            return keys;
        }
    }
}

/// What was asked about a key, and the reply.
fn read(client: &mut Client, key: &[u8]) -> Vec<(String, String)> {
    let mut ask = |command: &str, more: &[&[u8]]| {
        let words = command.split(' ').map(|it| if it == "KEY" { key } else { it.as_bytes() });
        call(client, &words.chain(more.iter().copied()).collect::<Vec<_>>())
    };
    let kind = ask("TYPE KEY", &[]).to_string();
    let mut replies = vec![("expiry".to_owned(), ask("PEXPIRETIME KEY", &[]))];
    let mut note = |what: &str, reply| replies.push((what.into(), reply));
    match kind.as_str() {
        "+string" => note("value", ask("GET KEY", &[])),
        "+list" => note("elements", ask("LRANGE KEY 0 -1", &[])),
        "+set" => note("members", sorted(&ask("SMEMBERS KEY", &[]), 1)),
        "+zset" => note("members", ask("ZRANGE KEY 0 -1 WITHSCORES", &[])),
        "+hash" => {
            let pairs = sorted(&ask("HGETALL KEY", &[]), 2);
            let fields: Vec<_> = pairs.elements().iter().step_by(2).map(Reply::bytes).collect();
            note(
                "field expiry",
                ask(&format!("HPEXPIRETIME KEY FIELDS {}", fields.len()), &fields),
            );
            note("fields", pairs);
        }
        "+stream" => {
            note("all entries", ask("XRANGE KEY - +", &[]));
            for group in ask("XINFO GROUPS KEY", &[]).elements() {
                let name = String::from_utf8_lossy(group.elements()[1].bytes());
                note(&format!("entries read by {name}"), group.elements()[9].clone());
                let pending = ask(&format!("XPENDING KEY {name} - + 1000"), &[]);
                // The third element is the idle time, which grows.
                let persistent = |it: &Reply| [0, 1, 3].map(|at| it.elements()[at].clone());
                let pending = pending.elements().iter().flat_map(persistent).collect();
                note(&format!("pending in {name}"), Reply::Array(pending));
            }
            for pair in ask("XINFO STREAM KEY FULL COUNT 10", &[]).elements().chunks(2) {
                let name = String::from_utf8_lossy(pair[0].bytes());
                // These two describe the allocation, not the data.
                if !name.starts_with("radix-tree") {
                    note(&name, without_entries_read(&pair[1]));
                }
            }
        }
        "+ReJSON-RL" => note("text", ask("JSON.GET KEY", &[])),
        "+MBbloom--" => {
            let items = Vec::from_iter((0..1000).map(|number| format!("item-{number}")));
            note("items", ask(&format!("BF.MEXISTS KEY {}", items.join(" ")), &[]));
            note("properties", ask("BF.INFO KEY", &[]));
        }
        other => panic!("{} has the type {other}", key.escape_ascii()),
    }
    if key.starts_with(b"hyperloglog:") {
        note("count", ask("PFCOUNT KEY", &[]));
    } else if key.starts_with(b"bitmap:") {
        note("count", ask("BITCOUNT KEY", &[]));
    } else if key.starts_with(b"geo:") {
        note("nearby", ask("GEOSEARCH KEY FROMLONLAT 14 42 BYRADIUS 600 km ASC", &[]));
    }
    let replies = replies.into_iter().map(|(what, reply)| (what, reply.to_string()));
    replies.chain([("type".into(), kind)]).collect()
}

/// Sorts an array whose order is unspecified, in groups of `width` elements.
fn sorted(array: &Reply, width: usize) -> Reply {
    let mut groups: Vec<_> = array.elements().chunks(width).collect();
    groups.sort();
    Reply::Array(groups.concat())
}

fn shorten(text: String) -> String {
    if text.len() <= SHOWN_BYTES_MAX {
        return text;
    }
    format!("{}... ({} bytes, XXH3 {:016x})", &text[..60], text.len(), xxh3_64(text.as_bytes()))
}

/// Release 0.1.0 reported `entries-read` as null, so the count is a separate fact.
fn without_entries_read(reply: &Reply) -> Reply {
    let Reply::Array(elements) = reply else { return reply.clone() };
    let mut elements: Vec<_> = elements.iter().map(without_entries_read).collect();
    if let Some(at) = elements.iter().position(|it| *it == Reply::Bulk(b"entries-read".into())) {
        elements[at + 1] = Reply::Line("$-1".into());
    }
    Reply::Array(elements)
}
