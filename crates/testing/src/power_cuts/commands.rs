//! Generates the client commands of the power-cut tests: writes of every kind to a few keys.

use super::Chance;
use super::cores::{DATABASES, KEYS};

/// `K` is the key, `L` another one, `N` a small number, `V` a value, `T` milliseconds, `D` a database,
/// `*` some or many elements, and `+` many.
const STRINGS: &[&str] = &[
    "SET K V",
    "SET K N",
    "SET K V PX T",
    "SET K V NX",
    "APPEND K V",
    "INCR K",
    "SETRANGE K N V",
    "GETDEL K",
    "SETBIT K N 1",
    "GETEX K PX T",
];
const ANY: &[&str] = &["DEL K", "PEXPIRE K T", "PEXPIRE K T", "PEXPIRE K T", "PERSIST K"];
const LISTS: &[&str] = &[
    "RPUSH K V V",
    "LPUSH K V",
    "LPOP K",
    "RPOP K N",
    "LSET K 0 V",
    "LTRIM K 1 -1",
    "RPUSH K *",
    "LREM K 0 N",
];
const SETS: &[&str] =
    &["SADD K N N V", "SADD K V", "SPOP K", "SPOP K N", "SREM K N", "SADD K *", "SPOP K 300"];
const HASHES: &[&str] =
    &["HSET K N V", "HINCRBY K n N", "HDEL K N", "HINCRBYFLOAT K f 0.1", "HSET K *"];
const SORTED_SETS: &[&str] = &[
    "ZADD K N V",
    "ZINCRBY K 0.1 N",
    "ZPOPMIN K",
    "ZADD K *",
    "ZREMRANGEBYRANK K 1 -2",
    "ZREM K N",
];
/// Only within transactions.
const SEVERAL: &[&str] = &[
    "RENAME K L",
    "COPY K L REPLACE",
    "MSET K V L V",
    "DEL K L",
    "LMOVE list queue LEFT RIGHT",
    "ZUNIONSTORE K 2 zset set",
    "SORT set ALPHA STORE K",
];
/// Values that are renamed in place, also only within transactions.
const RENAMES: &[&str] =
    &["RENAME K L", "RENAME K L", "RENAME K L", "MOVE K D", "RPUSH K +", "SETRANGE K 40000 V"];
const ALL_KEYS: &[&str] = &["FLUSHDB", "SWAPDB 0 1"];
const MEMCACHED: &[&str] = &[
    "set K N 0 2\r\nok",
    "touch K 1",
    "gat 2 K",
    "ms K 2 E7\r\nmy",
    "md K I",
    "mg K N1",
    "mg K v",
    "incr K N",
    "prepend K 0 0 1\r\n1",
    "ma K E7",
];

/// A command for one key, and that key.
pub(super) fn single(chance: &mut Chance) -> (&'static str, Vec<u8>) {
    let key = chance.pick(&KEYS);
    if chance.one_in(5) {
        let line = words(chance.pick(MEMCACHED), key, chance).join(" ");
        return (key, format!("{line}\r\n").into_bytes());
    }
    (key, [select(chance), command(key, chance)].concat())
}

/// Commands between MULTI and EXEC.
pub(super) fn transaction(chance: &mut Chance) -> Vec<u8> {
    let mut bytes = [select(chance), resp(&["MULTI".into()])].concat();
    for _ in 0..1 + chance.below(5) {
        let key = chance.pick(&KEYS);
        bytes.extend(match chance.below(40) {
            0 => resp(&words(chance.pick(ALL_KEYS), key, chance)),
            1..8 => resp(&words(chance.pick(SEVERAL), key, chance)),
            8..20 => resp(&words(chance.pick(RENAMES), key, chance)),
            _ => command(key, chance),
        });
    }
    [bytes, resp(&["EXEC".into()])].concat()
}

/// Returns a SET whose value displaces other items, in any slab class.
pub(super) fn filler(key: &str, chance: &mut Chance) -> Vec<u8> {
    resp(&["SET".into(), key.into(), "f".repeat(100 + chance.below(1500))])
}

fn select(chance: &mut Chance) -> Vec<u8> {
    let database = if chance.one_in(3) { chance.below(DATABASES.into()) } else { 0 };
    resp(&["SELECT".into(), database.to_string()])
}

fn command(key: &str, chance: &mut Chance) -> Vec<u8> {
    let templates = match key {
        _ if chance.one_in(6) => ANY,
        "list" | "queue" => LISTS,
        "set" => SETS,
        "hash" => HASHES,
        "zset" => SORTED_SETS,
        "x" => chance.pick(&[STRINGS, LISTS, SETS]),
        _ => STRINGS,
    };
    resp(&words(chance.pick(templates), key, chance))
}

fn words(template: &str, key: &str, chance: &mut Chance) -> Vec<String> {
    let mut words = Vec::new();
    for word in template.split(' ') {
        match word {
            "K" => words.push(key.into()),
            "L" => words.push(chance.pick(&KEYS).into()),
            "N" => words.push(chance.below(6).to_string()),
            "V" => words.push(format!("value{}", chance.below(1000))),
            "T" => words.push((1 + chance.below(1500)).to_string()),
            "D" => words.push(chance.below(DATABASES.into()).to_string()),
            "*" | "+" => {
                // Enough for several blocks and slices.
                let count = if word == "+" || chance.one_in(8) { 700 } else { 6 };
                words.extend((0..count).map(|_| chance.below(1_000_000_000).to_string()));
            }
            _ => words.push(word.into()),
        }
    }
    words
}

fn resp(words: &[String]) -> Vec<u8> {
    let strings = words.iter().map(|word| format!("${}\r\n{word}\r\n", word.len()));
    format!("*{}\r\n{}", words.len(), strings.collect::<String>()).into_bytes()
}
