//! `ringlane delete`, of one key or of all that match a pattern.

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;
use std::time::{Duration, Instant};

use clap::Args;
use serde_json::json;

use super::items::{self, KEYS_AT_ONCE, KeyArguments, database};
use super::{NodeArguments, Outcome, print};
use crate::CliError;
use crate::client::{NodeClient, RedisReply};
use ringlane_config::values::printable;

const PROGRESS_EVERY: Duration = Duration::from_secs(1);

/// The keys to delete.
#[derive(Args, Debug)]
pub struct DeleteArguments {
    /// The key
    #[arg(allow_negative_numbers = true, required_unless_present = "pattern")]
    key: Option<OsString>,
    /// The key is percent-encoded, as in the output of all commands
    #[arg(long)]
    encoded: bool,
    /// Delete all keys that match this glob pattern (*, ?, [a-z]); in a cluster, those of all nodes
    #[arg(long = "match", value_name = "PATTERN", conflicts_with_all = ["key", "encoded"])]
    pattern: Option<OsString>,
    /// List the keys that match, and delete nothing
    #[arg(long, conflicts_with = "key")]
    dry_run: bool,
    /// The database
    #[arg(long, value_name = "NUMBER", default_value = "0", value_parser = database)]
    db: u8,
    #[command(flatten)]
    pub(super) node: NodeArguments,
}

pub(super) fn run(arguments: DeleteArguments) -> Outcome {
    let DeleteArguments { key, encoded, pattern, dry_run, db, node } = arguments;
    let Some(pattern) = pattern else {
        let key = key.expect("clap requires a key or a pattern");
        return items::delete(&KeyArguments { key, encoded, db, node });
    };
    node.require_client_port("delete --match")?;
    let client = &mut NodeClient::new(node.port(), db);
    if dry_run {
        let count = list(client, pattern.as_bytes(), node.json)?;
        node.print(
            &json!({ "matched": count, "deleted": 0 }),
            &format!("would delete {count} keys"),
        )
    } else {
        let count = remove(client, pattern.as_bytes())?;
        node.print(&json!({ "matched": count, "deleted": count }), &format!("deleted {count} keys"))
    }
}

/// Counts the keys that match, and prints them unless the output `is_json`.
fn list(client: &mut NodeClient<'_>, pattern: &[u8], is_json: bool) -> Result<usize, super::Stop> {
    let mut cursor = "0".to_owned();
    let mut count = 0;
    loop {
        let (next, keys) = items::scan(client, &cursor, pattern)?;
        count += keys.len();
        let lines = keys.iter().filter(|_| !is_json).map(|key| printable(key) + "\n");
        print(String::from_iter(lines).as_bytes())?;
        if next == "0" {
            return Ok(count);
        }
        cursor = next;
    }
}

/// Deletes the keys that match, and reports its progress on standard error.
fn remove(client: &mut NodeClient<'_>, pattern: &[u8]) -> Result<i64, CliError> {
    let mut cursor = b"0".to_vec();
    let mut count = 0;
    let mut reported = Instant::now();
    loop {
        let stopped = |why: &str| CliError(format!("stopped after deleting {count} keys: {why}"));
        let reply = client.redis(&[b"RM", &cursor, b"MATCH", pattern, b"COUNT", KEYS_AT_ONCE]);
        match reply.map_err(|CliError(why)| stopped(&why))?.list() {
            [next, RedisReply::Number(deleted)] => {
                cursor = next.bytes().into();
                count += deleted;
            }
            [_, RedisReply::Error(why)] => return Err(stopped(&printable(why))),
            _ => return Err(stopped("the reply to RM is malformed")),
        }
        if cursor == b"0" {
            return Ok(count);
        }
        if reported.elapsed() >= PROGRESS_EVERY {
            eprintln!("ringlane: deleted {count} keys so far");
            reported = Instant::now();
        }
    }
}
