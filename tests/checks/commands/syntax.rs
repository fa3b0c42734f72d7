//! Expands the syntax of a command into a random list of keywords and placeholders.
//!
//! | Syntax | Meaning |
//! |---|---|
//! | `[A B]` | Optional |
//! | `(A B)` | A group |
//! | `A\|B` | One of these words |
//! | `A B / C D` | One of these sequences, up to the enclosing bracket |
//! | `A...` | Repeated, as often as the placeholder `REPEATS` says |
//! | `'COUNT` | The keyword, not the placeholder of that name |

use rand::RngExt;
use ringlane_protocol::resp::RespCommand;

use super::pick;
use crate::explore::Random;

/// The command table is written for people. These rewrites remove its ambiguities, in this order.
/// Each applies to the commands whose name starts with its first column.
#[rustfmt::skip]
const REWRITES: &[(&str, &str, &str)] = &[
    ("", "NUMKEYS", "REPEATS"),
    ("", "FIELDS COUNT", "FIELDS REPEATS"),
    ("", "COUNT NUMBER", "'COUNT NUMBER"),
    ("", "RETRY'COUNT", "RETRYCOUNT"),
    ("", "FIELD VALUE...", "(FIELD VALUE)..."),
    ("", "SCORE MEMBER...", "(SCORE MEMBER)..."),
    ("", "LONGITUDE LATITUDE MEMBER...", "(LONGITUDE LATITUDE MEMBER)..."),
    ("", "NX|XX|IFEQ", "NX|XX / IFEQ"),
    ("", "VALUE|IFDEQ", "VALUE / IFDEQ"),
    ("", "EX|PX|EXAT|PXAT TIME", "(EX SECONDS / PX MILLISECONDS / EXAT SECOND / PXAT MILLISECOND)"),
    ("", "|KEEPTTL", " / KEEPTTL"),
    ("", "|PERSIST", " / PERSIST"),
    ("", "BLOCK MILLISECONDS", "BLOCK 5"),
    ("", "STREAMS KEY... ID...", "STREAMS KEY... ID|>..."),
    ("", "START STOP [BYSCORE|BYLEX] [REV] [LIMIT OFFSET COUNT]",
        "(START STOP [REV] / (LOW HIGH BYSCORE / LOW-NAME HIGH-NAME BYLEX) [LIMIT OFFSET COUNT])"),
    ("MSET", "KEY VALUE...", "(KEY VALUE)..."),
    ("MOVE", "DATABASE", "1"),
    ("COPY", "DB NUMBER", "DB 0"),
    ("SWAPDB", "NUMBER", "DATABASE"),
    ("SELECT", "NUMBER", "DATABASE"),
    ("SCAN", "TYPE NAME", "TYPE list|string"),
    ("RM", "TYPE NAME", "TYPE list|string"),
    ("CLUSTERSCAN", "TYPE NAME] [SLOT", "TYPE list|string] ['SLOT"),
    ("RESTORE", "MILLISECONDS", "0"),
    ("RESTORE", "[IDLETIME SECONDS] [FREQ NUMBER]", "[IDLETIME SECONDS / FREQ NUMBER]"),
    ("SETRANGE", "OFFSET", "POSITION"),
    ("SETBIT", "OFFSET", "POSITION"),
    ("HINCRBY", "FIELD", "FIELD|f0"),
    ("BITFIELD", "OFFSET|SET", "OFFSET / SET"),
    ("BITFIELD", "NUMBER|INCRBY", "NUMBER / INCRBY"),
    ("BITFIELD", "TYPE OFFSET", "u8|i16 POSITION"),
    ("BL", "SECONDS", "0.005"),
    ("BR", "SECONDS", "0.005"),
    ("BZ", "SECONDS", "0.005"),
    ("WAIT", "MILLISECONDS", "5"),
    ("ZLEX", "MIN MAX", "LOW-NAME HIGH-NAME"),
    ("ZRANGEBYLEX", "MIN MAX", "LOW-NAME HIGH-NAME"),
    ("ZREMRANGEBYLEX", "MIN MAX", "LOW-NAME HIGH-NAME"),
    ("ZREVRANGEBYLEX", "MAX MIN", "HIGH-NAME LOW-NAME"),
    ("Z", "MIN MAX", "LOW HIGH"),
    ("Z", "MAX MIN", "HIGH LOW"),
    ("GEO", "FROMMEMBER MEMBER|FROMLONLAT LONGITUDE LATITUDE", "((FROMMEMBER MEMBER / FROMLONLAT LONGITUDE LATITUDE)"),
    ("GEO", "BYRADIUS RADIUS UNIT|BYBOX WIDTH HEIGHT UNIT", "(BYRADIUS RADIUS / BYBOX WIDTH HEIGHT) UNIT"),
    ("GEO", "|BYPOLYGON VERTICES LONGITUDE LATITUDE...", " / BYPOLYGON 3 -1 -1 0.9 LATITUDE LONGITUDE 0.9)"),
    ("GEO", "[OPTION...]", "[WITHDIST] ['COUNT NUMBER] [ASC|DESC]"),
    ("X", "MAXLEN|MINID [=|~] THRESHOLD [LIMIT NUMBER]", "(MAXLEN [=] SCORE / MINID [=] ID / MAXLEN ~ SCORE [LIMIT NUMBER])"),
    ("X", "IDS COUNT", "IDS REPEATS"),
    ("X", "CONSUMER MILLISECONDS", "CONSUMER 0"),
    ("X", "START END", "- ID|+"),
    ("X", "END START", "ID|+ -"),
    ("XADD", "] ID", "] NEW-ID"),
    ("XSETID", "KEY ID", "KEY NEW-ID"),
    ("XREADGROUP", "GROUP GROUP", "'GROUP GROUP"),
    ("XGROUP|CREATE", "GROUP ID", "GROUP|other ID"),
    ("JSON.MSET", "KEY PATH JSON...", "(KEY PATH JSON)..."),
    ("JSON", "[PATH]", "PATH"),
    ("JSON.ARR", "PATH", "$.array|.pair"),
    ("JSON.NUM", "PATH", "$.number|.inner.a"),
    ("JSON.OBJ", "PATH", "$.inner|.inner"),
    ("JSON.STRAPPEND", "JSON", "\"s\""),
    ("JSON.TOGGLE", "PATH", "$.flag|.flag"),
    ("JSON.GET", "[PATH...]", "PATH..."),
    ("JSON", "PATH", "MEMBER-PATH|ELEMENT-PATH"),
    ("BF", "[CAPACITY CAPACITY] [ERROR ERROR]", "['CAPACITY CAPACITY] [ERROR RATE]"),
    ("BF", "KEY ERROR", "NEW-KEY RATE"),
    ("BF", "FACTOR|NONSCALING", "NUMBER / NONSCALING"),
    ("BF.INFO", "CAPACITY", "'CAPACITY"),
    ("CL.THROTTLE", "BURST COUNT PERIOD [QUANTITY]", "NUMBER COUNT SECONDS [NUMBER]"),
    ("HELLO", "2|3", "2"),
    ("MONITOR", "USER NAME", "'USER NAME"),
    ("CLIENT|PAUSE", "MILLISECONDS", "5"),
    ("CLIENT", "PREFIX PREFIX", "'PREFIX PREFIX"),
    ("CLIENT", "ADDRESS|FILTER VALUE", "FILTER VALUE"),
    ("CLIENT", "FILTER VALUE", "(TYPE normal|pubsub / 'ID NUMBER)"),
    ("CLIENT", "REDIRECT ID", "REDIRECT NUMBER"),
    ("CLIENT|UNBLOCK", "ID", "NUMBER"),
    ("CLIENT|MAINT", "-TYPE TYPE", "-TYPE none"),
    ("COMMAND|LIST", "MODULE|ACLCAT|PATTERN VALUE", "MODULE|ACLCAT|'PATTERN CATEGORY"),
    ("CONFIG|SET", "NAME VALUE...", "(notify-keyspace-events KEA|Ex / maxmemory-policy allkeys-lfu|noeviction)"),
    ("REPLCONF", "OPTION VALUE", "capa eof"),
    ("SENTINEL", "NAME", "mymaster"),
];

/// The syntax of a command's arguments.
pub fn of(row: RespCommand) -> String {
    let spec = &row.spec().command;
    let rewrites = REWRITES.iter().filter(|(name, ..)| spec.name.starts_with(name));
    rewrites.fold(spec.arguments.into(), |syntax, (_, from, to)| syntax.replace(from, to))
}

/// One random reading of `syntax`.
pub fn expand<'s>(syntax: &'s str, repeats: usize, random: &mut Random) -> Vec<&'s str> {
    let items = split(syntax);
    let sequences = Vec::from_iter(items.split(|item| *item == "/"));
    let mut words = Vec::new();
    for item in pick(&sequences, random) {
        let (item, count) = item.strip_suffix("...").map_or((*item, 1), |item| (item, repeats));
        for _ in 0..count {
            match item.as_bytes()[0] {
                b'[' if random.random_bool(0.65) => {}
                b'[' | b'(' => words.extend(expand(&item[1..item.len() - 1], repeats, random)),
                _ => words.push(pick(&Vec::from_iter(item.split('|')), random)),
            }
        }
    }
    words
}

/// Splits at the spaces outside brackets.
fn split(syntax: &str) -> Vec<&str> {
    let mut depth = 0;
    let items = syntax.split(|letter| {
        depth += i32::from(matches!(letter, '[' | '(')) - i32::from(matches!(letter, ']' | ')'));
        letter == ' ' && depth == 0
    });
    items.filter(|item| !item.is_empty()).collect()
}

#[test]
fn every_rewrite_applies_to_a_command() {
    let mut unused = REWRITES.to_vec();
    for spec in RespCommand::ALL.iter().map(|row| &row.spec().command) {
        let mut syntax = spec.arguments.to_owned();
        for rewrite in REWRITES.iter().filter(|(name, ..)| spec.name.starts_with(name)) {
            unused.retain(|it| it != rewrite || !syntax.contains(rewrite.1));
            syntax = syntax.replace(rewrite.1, rewrite.2);
        }
    }
    assert_eq!(unused, []);
}
