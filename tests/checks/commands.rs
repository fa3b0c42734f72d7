//! Generates commands from the syntax in the server's command table, so that a new command is
//! covered as soon as it has a row.
//!
//! `places.rs` fails if a command never gets past the parser. Its placeholders then need values
//! here, or its syntax needs a rewrite in `commands/syntax.rs`.

mod describe;
mod syntax;

pub use describe::describe;

use std::fmt;

use rand::RngExt;
use rand::seq::IndexedRandom;
use ringlane_protocol::resp::{RedisReply, RespCommand};
use ringlane_types::command::Categories;

use crate::explore::Random;

/// The words of a command.
pub type Words = Vec<Vec<u8>>;

const SCRIPT: &str = "return 1";
const SCRIPT_SHA1: &str = "e0e1f9fabfc9d4800c877a703b823ac0578ff8db";
const LIBRARY: &str = "#!lua name=name\nredis.register_function{function_name='one', \
    callback=function() return 1 end, flags={'no-writes'}}";
/// Runs its arguments as a command, and returns an error instead of raising it.
const CALL: &str = "return redis.pcall(unpack(ARGV))";

/// Splits a command at its spaces.
pub fn words(text: &str) -> Words {
    text.split(' ').map(|word| word.into()).collect()
}

/// The error in a reply, if it is one.
pub fn error_of(reply: &RedisReply) -> Option<&str> {
    if let RedisReply::Error(error) = reply { Some(error) } else { None }
}

/// The types of value that commands expect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyType {
    String,
    Number,
    HyperLogLog,
    List,
    Set,
    Hash,
    SortedSet,
    Geo,
    Stream,
    Json,
    Bloom,
}

impl KeyType {
    pub const ALL: [Self; 11] = {
        use KeyType::*;
        [String, Number, HyperLogLog, List, Set, Hash, SortedSet, Geo, Stream, Json, Bloom]
    };

    /// The type that a command works on. `None` if any type will do.
    pub fn of(row: RespCommand) -> Option<Self> {
        let spec = &row.spec().command;
        let by_category = [
            (Categories::HYPERLOGLOG, Self::HyperLogLog),
            (Categories::GEO, Self::Geo),
            (Categories::LIST, Self::List),
            (Categories::SET, Self::Set),
            (Categories::HASH, Self::Hash),
            (Categories::SORTED_SET, Self::SortedSet),
            (Categories::STREAM, Self::Stream),
            (Categories::JSON, Self::Json),
            (Categories::BLOOM, Self::Bloom),
            (Categories::BITMAP, Self::String),
            (Categories::STRING, Self::String),
        ];
        if spec.name.starts_with("INCR")
            || spec.name.starts_with("DECR")
            || row == RespCommand::Throttle
        {
            return Some(Self::Number);
        }
        by_category.into_iter().find(|it| spec.categories.contain(it.0)).map(|it| it.1)
    }
}

/// A generated command.
#[derive(Clone)]
pub struct Command {
    pub row: RespCommand,
    pub words: Words,
    /// The keys among its words.
    pub keys: Vec<String>,
}

impl Command {
    /// The name of its row, such as `CLIENT|KILL`.
    pub fn name(&self) -> &'static str {
        self.row.spec().command.name
    }

    /// The `EVAL` that runs it.
    pub fn in_script(&self) -> Words {
        let mut all = vec!["EVAL".into(), CALL.into(), self.keys.len().to_string().into()];
        all.extend(self.keys.iter().map(|key| key.clone().into_bytes()));
        [all, self.words.clone()].concat()
    }
}

impl fmt::Debug for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for word in self.words.iter().take(12) {
            write!(f, "{} ", word[..word.len().min(24)].escape_ascii())?;
            if word.len() > 24 {
                write!(f, "({} bytes) ", word.len())?;
            }
        }
        if self.words.len() > 12 { write!(f, "({} words)", self.words.len()) } else { Ok(()) }
    }
}

/// The keys and values from which commands are made. There are two keys of each type.
#[derive(Clone, Debug)]
pub struct Vocabulary {
    /// The start of every key, such as a hash tag.
    pub prefix: String,
    /// Members, fields, indexes and stream ids are drawn from this many.
    pub elements: usize,
    /// The length of members and values.
    pub element_bytes: usize,
    /// The most members or values in one command.
    pub repeats_max: usize,
    /// How often a key is missing or has another type.
    pub stray_keys: f64,
}

impl Vocabulary {
    /// A few short elements.
    pub fn small(prefix: &str) -> Self {
        let prefix = prefix.into();
        Self { prefix, elements: 5, element_bytes: 8, repeats_max: 3, stray_keys: 0.1 }
    }

    /// Key 0 or 1 of a type. [`Self::fill`] never creates key 2.
    pub fn key(&self, key_type: KeyType, number: usize) -> String {
        format!("{}{key_type:?}{number}", self.prefix)
    }

    /// Every key that a command can name.
    pub fn keys(&self) -> impl Iterator<Item = String> {
        KeyType::ALL.into_iter().flat_map(|it| [0, 1, 2].map(|number| self.key(it, number)))
    }

    fn element(&self, number: usize) -> Vec<u8> {
        let mut bytes = format!("m{number:07}").into_bytes();
        bytes.extend_from_slice(&vec![b'x'; self.element_bytes.saturating_sub(bytes.len())]);
        bytes
    }

    /// The commands that add [`Self::elements`] elements to a key that does not exist.
    pub fn fill(&self, key_type: KeyType, key: &str) -> Vec<Words> {
        let text = |text: String| text.into_bytes();
        let element = |n: usize| match key_type {
            KeyType::Hash if n == 0 => words("f0 7"),
            KeyType::Hash => vec![text(format!("f{n}")), self.element(n)],
            KeyType::SortedSet => vec![text(n.to_string()), self.element(n)],
            KeyType::Geo => {
                let [x, y] = [n % 300, n / 300 % 300].map(|it| text((it as f64 / 4.0).to_string()));
                vec![x, y, self.element(n)]
            }
            KeyType::Stream => vec![text(format!("{}-1", n + 1)), "f".into(), self.element(n)],
            _ => vec![self.element(n)],
        };
        let (name, batch) = match key_type {
            KeyType::Number => return vec![words(&format!("SET {key} 7"))],
            KeyType::String => {
                let value = vec![b'x'; self.elements * self.element_bytes];
                return vec![vec!["SET".into(), key.into(), value]];
            }
            KeyType::Json => {
                let string = |n| format!("\"{}\"", self.element(n).escape_ascii());
                let array = Vec::from_iter((0..self.elements).map(string)).join(",");
                let members = (0..self.elements).map(|n| format!("\"f{n}\":{}", string(n)));
                let members = Vec::from_iter(members).join(",");
                let small = r#""number":7,"flag":true,"pair":[1,2],"inner":{"a":1}"#;
                return vec![words(&format!(
                    "JSON.SET {key} $ {{{small},\"array\":[{array}],{members}}}"
                ))];
            }
            KeyType::Bloom => ("BF.MADD", 100),
            KeyType::HyperLogLog => ("PFADD", 100),
            KeyType::List => ("RPUSH", 100),
            KeyType::Set => ("SADD", 100),
            KeyType::Hash => ("HSET", 100),
            KeyType::SortedSet => ("ZADD", 100),
            KeyType::Geo => ("GEOADD", 100),
            KeyType::Stream => ("XADD", 1),
        };
        let mut commands = Vec::from_iter((0..self.elements).step_by(batch).map(|first| {
            let elements = (first..self.elements.min(first + batch)).flat_map(element);
            [name.into(), key.into()].into_iter().chain(elements).collect()
        }));
        if key_type == KeyType::Stream {
            commands.push(words(&format!("XGROUP CREATE {key} group 0")));
            commands
                .push(words(&format!("XREADGROUP GROUP group consumer COUNT 2 STREAMS {key} >")));
        }
        commands
    }

    /// The commands that define the script and the function that generated commands call.
    pub fn definitions() -> Vec<Words> {
        [("SCRIPT LOAD", SCRIPT), ("FUNCTION LOAD REPLACE", LIBRARY)]
            .map(|(command, source)| [words(command), vec![source.into()]].concat())
            .into()
    }

    /// A random command of a row. Most are valid. None blocks for long, and no key expires soon.
    pub fn command(&self, row: RespCommand, random: &mut Random) -> Command {
        let key_type = KeyType::of(row).unwrap_or_else(|| pick(&KeyType::ALL, random));
        let syntax = syntax::of(row);
        let repeats_keys = syntax.contains("KEY...") || syntax.contains("(KEY ");
        let repeats = random.random_range(1..=if repeats_keys { 3 } else { self.repeats_max });
        let name = row.spec().command.name.replace('|', " ");
        let mut command = Command { row, words: words(&name), keys: Vec::new() };
        for word in syntax::expand(&syntax, repeats, random) {
            let word = match word {
                "KEY" | "NEW-KEY" => {
                    let key = match random.random_bool(self.stray_keys) {
                        false if word == "NEW-KEY" => self.key(key_type, 2),
                        true => self.key(pick(&KeyType::ALL, random), random.random_range(0..3)),
                        false => self.key(key_type, random.random_range(0..2)),
                    };
                    command.keys.push(key.clone());
                    key.into()
                }
                "REPEATS" => repeats.to_string().into(),
                "VALUE" | "MEMBER" | "ELEMENT" | "ITEM" => {
                    self.element(random.random_range(0..self.elements))
                }
                "PAYLOAD" => DUMP_PAYLOAD.into(),
                other => self.text(other, random).into(),
            };
            command.words.push(word);
        }
        command
    }

    /// A value for a placeholder. Any other word is a keyword, and stands for itself.
    fn text(&self, word: &str, random: &mut Random) -> String {
        let element = random.random_range(0..self.elements);
        let choices: &[&str] = match word {
            "FIELD" => return format!("f{element}"),
            "MEMBER-PATH" => return format!("$.f{element}"),
            "ELEMENT-PATH" => return format!(".array[{element}]"),
            "SCORE" => return element.to_string(),
            "ID" => return format!("{}-1", element + 1),
            "NEW-ID" => return format!("{}-1", self.elements + 1 + element),
            "POSITION" => return (element * self.element_bytes).to_string(),
            "NUMBER" | "COUNT" | "BYTES" => &["1", "2", "3"],
            "START" | "FIRST" | "INDEX" | "OFFSET" => &["0", "1", "2"],
            "END" | "STOP" | "LAST" => &["2", "3", "-1"],
            "JSON" => &["8", "\"text\"", "[1,{}]", r#"{"a":null,"b":2.5}"#],
            "TEXT" => &["\t"],
            "RATE" => &["0.01", "0.0001"],
            "CAPACITY" => &["1", "100"],
            "LOW" => &["-inf", "0", "(1"],
            "HIGH" => &["2", "(4", "+inf"],
            "LOW-NAME" => &["-", "[m0000001"],
            "HIGH-NAME" => &["(m0000004", "+"],
            "LONGITUDE" | "LATITUDE" => &["0", "0.25", "0.5"],
            "RADIUS" | "WIDTH" | "HEIGHT" => &["10", "100"],
            "UNIT" => &["km", "mi"],
            "SECONDS" => &["100000"],
            "MILLISECONDS" => &["100000000"],
            "SECOND" => &["4000000000"],
            "MILLISECOND" => &["4000000000000"],
            "CURSOR" | "SLOT" | "REPLICAS" | "LOCAL" => &["0"],
            "DATABASE" => &["0", "1"],
            "PATTERN" => &["*", "m*1*"],
            "DIGEST" => &["0123456789abcdef"],
            "SCRIPT" => &[SCRIPT],
            "SHA1" => &[SCRIPT_SHA1],
            "LIBRARY" => &[LIBRARY],
            "FUNCTION" => &["one"],
            "COMMAND" => &["get"],
            "SECTION" => &["server", "everything"],
            "CATEGORY" => &["read"],
            "BITS" => &["64"],
            "RULE" => &["on", "+@read", "~*", ">password"],
            "GROUP" | "CONSUMER" | "CHANNEL" | "MESSAGE" | "NAME" | "ARGUMENT" | "PASSWORD"
            | "USER" | "PREFIX" | "EVENT" | "NODE" => return word.to_lowercase(),
            keyword => return keyword.trim_start_matches('\'').into(),
        };
        pick(choices, random).into()
    }
}

/// What `DUMP` returns for the string `7` in version 9 of Redis' format.
const DUMP_PAYLOAD: &[u8] = b"\x00\x01\x37\x09\x00\x4a\x98\x5e\x96\x26\x52\xfb\x76";

pub fn pick<T: Copy>(choices: &[T], random: &mut Random) -> T {
    *choices.choose(random).expect("there is a choice")
}
