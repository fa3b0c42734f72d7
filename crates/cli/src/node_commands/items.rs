//! `ringlane get`, `set`, `delete`, `ttl` and `keys`, through Redis commands or the admin port's
//! key browser.

use std::ffi::OsString;
use std::io::{self, IsTerminal, Read};
use std::os::unix::ffi::{OsStrExt, OsStringExt};

use base64ct::{Base64, Encoding};
use clap::Args;
use percent_encoding::{NON_ALPHANUMERIC, percent_decode, percent_encode};
use ringlane_metrics::stats::url_encoded;
use serde_json::{Value, json};

use super::{NodeArguments, Outcome, Stop, print, reports};
use crate::CliError;
use crate::client::{NodeClient, RedisReply};
use ringlane_config::values::{UnitDuration, printable};

/// Longest value that is read from standard input; no node takes a longer one.
const VALUE_BYTES_MAX: u64 = 1 << 30;
/// About how many keys one SCAN looks at.
pub(super) const KEYS_AT_ONCE: &[u8] = b"1000";

/// One key of a node.
#[derive(Args, Debug)]
pub struct KeyArguments {
    /// The key
    #[arg(allow_negative_numbers = true)]
    pub(super) key: OsString,
    /// The key is percent-encoded, as in the output of all commands
    #[arg(long)]
    pub(super) encoded: bool,
    /// The database
    #[arg(long, value_name = "NUMBER", default_value = "0", value_parser = database)]
    pub(super) db: u8,
    #[command(flatten)]
    pub(super) node: NodeArguments,
}

/// An item to be stored.
#[derive(Args, Debug)]
pub struct SetArguments {
    #[command(flatten)]
    pub(super) key: KeyArguments,
    /// The value [default: all of standard input]
    #[arg(allow_negative_numbers = true)]
    value: Option<OsString>,
    /// The TTL, such as 500ms, 30s or 1h [default: the node's --default-ttl]
    #[arg(long, value_name = "DURATION")]
    ttl: Option<UnitDuration>,
}

/// Some keys of a node.
#[derive(Args, Debug)]
pub struct ListArguments {
    /// Only keys that match this glob pattern (*, ?, [a-z])
    #[arg(default_value = "*")]
    pattern: OsString,
    /// Exit after this many keys
    #[arg(long, value_name = "NUMBER", value_parser = super::count)]
    count: Option<usize>,
    /// The database
    #[arg(long, value_name = "NUMBER", default_value = "0", value_parser = database)]
    db: u8,
    #[command(flatten)]
    pub(super) node: NodeArguments,
}

pub(super) fn database(text: &str) -> Result<u8, &'static str> {
    text.parse().map_err(|_| "is not a database: use its number, such as 0")
}

impl KeyArguments {
    fn key(&self) -> Vec<u8> {
        let given = self.key.as_bytes();
        if self.encoded { percent_decode(given).collect() } else { given.into() }
    }

    fn redis(&self, command: &[u8], rest: &[&[u8]]) -> Result<RedisReply, CliError> {
        NodeClient::new(self.node.port(), self.db).redis(&[&[command, &self.key()], rest].concat())
    }

    fn page(&self, method: &str) -> Result<Value, CliError> {
        let target = format!("/key?db={}&key={}", self.db, parameter(&self.key()));
        self.node.node_client().page(method, &target, "")
    }

    /// Prints `fields` with the key, or `text`.
    fn print(&self, mut fields: Value, text: &str) -> Outcome {
        fields["key"] = url_encoded(&self.key()).into();
        self.node.print(&fields, text)
    }

    /// Says that the key does not exist: to scripts by `fields`, to people beside the output.
    fn missing(&self, fields: Value) -> Outcome {
        match self.node.json {
            true => self.print(fields, "")?,
            false => eprintln!("ringlane: there is no key {}", url_encoded(&self.key())),
        }
        Err(Stop::NoSuchKey)
    }
}

fn parameter(bytes: &[u8]) -> String {
    percent_encode(bytes, NON_ALPHANUMERIC).to_string()
}

/// Prints the value byte for byte, unless that is to a terminal.
pub(super) fn get(arguments: &KeyArguments) -> Outcome {
    let value = match arguments.node.admin {
        Some(_) => value_of_page(&arguments.page("GET")?)?,
        None => match arguments.redis(b"GET", &[])? {
            RedisReply::Bytes(value) => Some(value),
            _ => None,
        },
    };
    let Some(value) = value else { return arguments.missing(json!({ "found": false })) };
    if arguments.node.json {
        let (text, base64) = (str::from_utf8(&value).ok(), Base64::encode_string(&value));
        let fields =
            json!({ "found": true, "bytes": value.len(), "value": text, "value_base64": base64 });
        arguments.print(fields, "")
    } else if io::stdout().is_terminal() {
        print(for_terminal(&value).as_bytes())
    } else {
        print(&value)
    }
}

fn value_of_page(page: &Value) -> Result<Option<Vec<u8>>, CliError> {
    let value = page["value_base64"].as_str().and_then(|value| Base64::decode_vec(value).ok());
    match (page["type"].as_str().unwrap_or_default(), value) {
        ("none", _) => Ok(None),
        (_, Some(value)) if page["bytes"] == value.len() => Ok(Some(value)),
        (_, Some(value)) => Err(CliError(format!(
            "the admin port shows {} of the value's {} bytes: give a client port as --address",
            value.len(),
            page["bytes"]
        ))),
        (kind, None) => Err(CliError(format!("the key holds a {}, not a string", printable(kind)))),
    }
}

/// Whole lines, with control characters and what is not UTF-8 as escapes.
fn for_terminal(value: &[u8]) -> String {
    let mut text = String::new();
    for chunk in value.strip_suffix(b"\n").unwrap_or(value).utf8_chunks() {
        text += &chunk.valid().split('\n').map(printable).collect::<Vec<_>>().join("\n");
        text += &chunk.invalid().escape_ascii().to_string();
    }
    text + "\n"
}

pub(super) fn set(SetArguments { key, value, ttl }: SetArguments) -> Outcome {
    key.node.require_client_port("set")?;
    let value = value.map_or_else(standard_input, |value| Ok(value.into_vec()))?;
    match ttl.map(|ttl| ttl.0.as_millis().to_string()) {
        Some(millis) => key.redis(b"SET", &[&value, b"PX", millis.as_bytes()])?,
        None => key.redis(b"SET", &[&value])?,
    };
    key.print(json!({ "stored": true, "bytes": value.len() }), "stored")
}

fn standard_input() -> Result<Vec<u8>, CliError> {
    let mut value = Vec::new();
    match io::stdin().take(VALUE_BYTES_MAX + 1).read_to_end(&mut value) {
        Ok(bytes) if bytes as u64 <= VALUE_BYTES_MAX => Ok(value),
        Ok(_) => Err(CliError("the value is longer than 1GiB, which no node accepts".into())),
        Err(error) => Err(CliError(format!("cannot read the value from standard input: {error}"))),
    }
}

pub(super) fn delete(arguments: &KeyArguments) -> Outcome {
    let is_deleted = match arguments.node.admin {
        Some(_) => arguments.page("DELETE")?["deleted"] == true,
        None => arguments.redis(b"DEL", &[])? == RedisReply::Number(1),
    };
    let fields = json!({ "deleted": is_deleted });
    if is_deleted { arguments.print(fields, "deleted") } else { arguments.missing(fields) }
}

pub(super) fn ttl(arguments: &KeyArguments) -> Outcome {
    let (exists, millis) = match arguments.node.admin {
        Some(_) => {
            arguments.page("GET").map(|page| (page["type"] != "none", page["ttl_ms"].as_u64()))?
        }
        None => match arguments.redis(b"PTTL", &[])? {
            RedisReply::Number(millis @ -1..) => (true, u64::try_from(millis).ok()),
            _ => (false, None),
        },
    };
    if !exists {
        return arguments.missing(json!({ "found": false }));
    }
    let text = millis.map_or("never".into(), |millis| millis.div_ceil(1000).to_string());
    arguments.print(json!({ "found": true, "ttl_ms": millis }), &text)
}

/// Prints keys as they are found, a line for each: nothing is collected, and the node is never held.
pub(super) fn list(arguments: &ListArguments) -> Outcome {
    let ListArguments { pattern, count, db, node } = arguments;
    let mut node_client = NodeClient::new(node.port(), *db);
    let (mut cursor, mut left) = ("0".to_owned(), count.unwrap_or(usize::MAX));
    loop {
        let (next, mut keys) = scan(&mut node_client, &cursor, pattern.as_bytes())?;
        keys.truncate(left);
        (cursor, left) = (next, left - keys.len());
        let line = |key: &String| match node.json {
            true => format!("{}\n", json!({ "key": key })),
            false => format!("{}\n", printable(key)),
        };
        print(keys.iter().map(line).collect::<String>().as_bytes())?;
        if cursor == "0" || left == 0 {
            return Ok(());
        }
    }
}

/// The next cursor, and some keys, percent-encoded.
pub(super) fn scan(
    node_client: &mut NodeClient<'_>,
    cursor: &str,
    pattern: &[u8],
) -> Result<(String, Vec<String>), CliError> {
    let strange = || CliError("the reply to SCAN has no cursor".into());
    if node_client.is_admin() {
        let (cursor, pattern) = (parameter(cursor.as_bytes()), parameter(pattern));
        let target = format!("/keys?db={}&cursor={cursor}&match={pattern}", node_client.database);
        let page = node_client.page("GET", &target, "")?;
        let cursor = page["cursor"].as_str().ok_or_else(strange)?.into();
        let keys = reports::list(page, "keys");
        return Ok((cursor, keys.iter().filter_map(Value::as_str).map(str::to_owned).collect()));
    }
    let reply = node_client.redis(&[
        b"SCAN",
        cursor.as_bytes(),
        b"MATCH",
        pattern,
        b"COUNT",
        KEYS_AT_ONCE,
    ])?;
    let [cursor, keys] = reply.list() else { return Err(strange()) };
    Ok((cursor.text(), keys.list().iter().map(|key| url_encoded(key.bytes())).collect()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_cannot_steer_the_terminal() {
        assert_eq!(for_terminal(b"caf\xc3\xa9\n\x1b[2J\xff\n"), "café\n\\u{1b}[2J\\xff\n");
    }
}
