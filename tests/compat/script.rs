//! Executes the command files in a release's `input` directory.
//!
//! Each line is a Redis command, or `memcached` followed by a request with a one-line reply.
//!
//! | syntax | meaning |
//! |---|---|
//! | `\xNN`, `\r`, `\n` | one byte |
//! | `""` | an empty argument |
//! | `text{*N}` | `text`, repeated N times |
//! | `{N} arguments` | the remaining arguments N times, with `#` counting from 1 |
//! | `{N} command` at the start of a line | the whole command N times, likewise |

use std::fmt;

use ringlane_harness::{Client, Server, resp};

/// A RESP2 reply.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reply {
    /// A status, error, integer or null, with its type byte.
    Line(String),
    Bulk(Vec<u8>),
    Array(Vec<Reply>),
}

impl Reply {
    pub fn read(client: &mut Client) -> Self {
        let line = client.line();
        match (&line[..1], line[1..].parse::<usize>()) {
            ("$", Ok(length)) => Self::Bulk(client.take(length + 2)[..length].to_vec()),
            ("*", Ok(count)) => Self::Array((0..count).map(|_| Self::read(client)).collect()),
            _ => Self::Line(line),
        }
    }

    #[track_caller]
    pub fn bytes(&self) -> &[u8] {
        let Self::Bulk(bytes) = self else { panic!("not a bulk string: {self}") };
        bytes
    }

    #[track_caller]
    pub fn elements(&self) -> &[Reply] {
        let Self::Array(elements) = self else { panic!("not an array: {self}") };
        elements
    }

    pub fn is_error(&self) -> bool {
        match self {
            Self::Line(line) => line.starts_with('-'),
            Self::Bulk(_) => false,
            Self::Array(elements) => elements.iter().any(Self::is_error),
        }
    }
}

impl fmt::Display for Reply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Line(line) => f.write_str(line),
            Self::Bulk(bytes) => write!(f, "\"{}\"", bytes.escape_ascii()),
            Self::Array(elements) => {
                let elements: Vec<_> = elements.iter().map(Self::to_string).collect();
                write!(f, "[{}]", elements.join(" "))
            }
        }
    }
}

/// Sends a command that may fail.
pub fn try_call(client: &mut Client, words: &[impl AsRef<[u8]>]) -> Reply {
    client.send(&resp::command(words));
    Reply::read(client)
}

/// Sends a command that must succeed.
#[track_caller]
pub fn call(client: &mut Client, words: &[impl AsRef<[u8]>]) -> Reply {
    let reply = try_call(client, words);
    let shown = || words.iter().take(2).map(|it| it.as_ref().escape_ascii().to_string());
    assert!(!reply.is_error(), "{:?}: {reply}", shown().collect::<Vec<_>>());
    reply
}

/// Executes lines that must all succeed, starting in database 0.
pub fn execute(server: &Server, lines: &[String]) {
    let (mut redis, mut memcached) = (server.connect(), server.connect());
    for line in lines {
        let words: Vec<&str> = line.split(' ').collect();
        if let Some(request) = line.strip_prefix("memcached ") {
            memcached.send(&[&unescape(request), &b"\r\n"[..]].concat());
            assert_eq!(memcached.line(), "HD", "{line}");
        } else if count(words[0]).is_some() {
            for command in expand(&words).chunks(words.len() - 1) {
                call(&mut redis, command);
            }
        } else {
            call(&mut redis, &expand(&words));
        }
    }
}

fn count(word: &str) -> Option<usize> {
    word.strip_prefix('{')?.strip_suffix('}')?.parse().ok()
}

fn expand(words: &[&str]) -> Vec<Vec<u8>> {
    let mut expanded = Vec::new();
    for (at, word) in words.iter().enumerate() {
        if let Some(count) = count(word) {
            for number in (1..=count).map(|number| number.to_string()) {
                let repeated = words[at + 1..].iter();
                expanded.extend(repeated.map(|word| unescape(&word.replace('#', &number))));
            }
            break;
        }
        expanded.push(match word.strip_suffix('}').and_then(|word| word.split_once("{*")) {
            Some((text, times)) => unescape(text).repeat(times.parse().unwrap()),
            None => unescape(word),
        });
    }
    expanded
}

fn unescape(word: &str) -> Vec<u8> {
    let mut parts = word.strip_prefix("\"\"").unwrap_or(word).split('\\');
    let mut bytes = parts.next().unwrap_or_default().as_bytes().to_vec();
    for part in parts {
        let (byte, rest) = match part.split_at(1) {
            ("r", rest) => (b'\r', rest),
            ("n", rest) => (b'\n', rest),
            ("x", rest) => (u8::from_str_radix(&rest[..2], 16).unwrap(), &rest[2..]),
            _ => panic!("unknown escape in {word}"),
        };
        bytes.push(byte);
        bytes.extend(rest.as_bytes());
    }
    bytes
}
