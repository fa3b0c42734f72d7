//! Import source that takes keys from a list and fetches their values from a web server or a shell
//! command.
//!
//! A key that the destination already has is not fetched. A key whose fetch fails is skipped. A
//! loader that keeps failing ends the transfer, since it is down or overloaded.

use std::ffi::OsStr;
use std::fs::File;
use std::io::{BufRead, BufReader, Read};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode, percent_encode};

use super::{BATCH_MAX, Fate, Item, SourceArguments, Transfer, database};
use ringlane_config::values::printable;
use ringlane_rdb::Value;
use ringlane_types::key::KeyBuf;
use ringlane_types::time::Deadline;

/// Keys that are asked for at a time, unless another number is given.
const PARALLEL: u32 = 4;
/// Failures in a row that end the transfer.
const FAILURES_MAX: u32 = 20;
/// Longest wait for a web server.
const PATIENCE: Duration = Duration::from_secs(30);
/// No node takes a longer value.
const VALUE_BYTES_MAX: u64 = 1 << 30;
/// What is encoded of a key in a URL.
const ENCODED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_');

enum Loader<'a> {
    Url(&'a str, ureq::Agent),
    Command(&'a str),
}

pub(super) fn read(
    path: &Path,
    source: &SourceArguments,
    transfer: &mut Transfer<'_>,
) -> Result<(), String> {
    let loader = &Loader::new(source)?;
    let database = database(source.db.unwrap_or(0).into())
        .map_err(|_| "--db is out of range: use 0 to 15".to_owned())?;
    let lines = File::open(path).and_then(|it| BufReader::new(it).split(b'\n').collect());
    let lines: Vec<Vec<u8>> =
        lines.map_err(|error| format!("cannot read --keys {}: {error}", path.display()))?;
    let lines: Vec<_> =
        lines.iter().map(|it| it.trim_ascii()).filter(|it| !it.is_empty()).collect();
    transfer.expected += lines.len() as u64;
    let parallel = source.parallel.map_or(PARALLEL, |count| count.0) as usize;
    let (mut failures, mut has_worked, mut reason) = (0, false, String::new());
    for lines in lines.chunks(parallel.min(BATCH_MAX).min(transfer.batch())) {
        let mut keys = Vec::new();
        transfer.pace(lines.len());
        for line in lines {
            let key = KeyBuf { database, bytes: percent_decode(line).collect() };
            match transfer.destination.has(&key)? {
                true => transfer.tally.count(Fate::Present),
                false => keys.push(key),
            }
        }
        let names: Vec<_> = keys.iter().map(|key| key.bytes.clone()).collect();
        let items: Vec<_> = std::thread::scope(|scope| {
            let threads: Vec<_> =
                keys.into_iter().map(|key| scope.spawn(|| loader.item(key))).collect();
            threads.into_iter().map(|thread| thread.join().expect("it does not panic")).collect()
        });
        for item in &items {
            match item {
                Err(Fate::LeftOut(why)) => (failures, reason) = (failures + 1, printable(why)),
                _ => (failures, has_worked) = (0, true),
            }
        }
        transfer
            .deliver_named(database.number().into(), names.iter().map(Vec::as_slice).zip(items))?;
        if failures >= FAILURES_MAX {
            break;
        }
    }
    if failures >= FAILURES_MAX || failures > 0 && !has_worked {
        return Err(format!("the loader has failed for {failures} keys in a row: {reason}"));
    }
    Ok(())
}

impl<'a> Loader<'a> {
    fn new(source: &'a SourceArguments) -> Result<Self, String> {
        let Some(url) = &source.loader_url else {
            return Ok(Self::Command(source.loader_command.as_deref().expect("one is required")));
        };
        if !url.starts_with("http://") || !url.contains("{key}") {
            return Err(
                "--loader-url is not of the form http://HOST/PATH/{key}: use that, or for \
                        https a --loader-command with curl"
                    .into(),
            );
        }
        let config = ureq::Agent::config_builder().timeout_global(Some(PATIENCE));
        Ok(Self::Url(url, config.http_status_as_error(false).build().into()))
    }

    fn item(&self, key: KeyBuf) -> Result<Item, Fate> {
        let value = match self {
            Self::Url(url, agent) => fetch(url, agent, &key.bytes),
            Self::Command(command) => run(command, &key.bytes),
        };
        let value = Value::string(value.map_err(Fate::LeftOut)?.ok_or(Fate::Gone)?);
        Ok(Item { key, value, flags: 0, deadline: Deadline::NEVER })
    }
}

fn fetch(url: &str, agent: &ureq::Agent, key: &[u8]) -> Result<Option<Vec<u8>>, String> {
    let url = url.replace("{key}", &percent_encode(key, ENCODED).to_string());
    let mut reply = agent.get(url).call().map_err(|error| error.to_string())?;
    let value = reply.body_mut().with_config().limit(VALUE_BYTES_MAX).read_to_vec();
    match reply.status().as_u16() {
        200 => value.map(Some).map_err(|error| error.to_string()),
        404 | 410 => Ok(None),
        status => Err(format!("status {status}")),
    }
}

fn run(command: &str, key: &[u8]) -> Result<Option<Vec<u8>>, String> {
    // As an argument, so that no key is ever read as a part of the command.
    let mut shell = Command::new("sh");
    shell.args(["-c", command, "loader"]).arg(OsStr::from_bytes(key));
    let spawned = shell.stdin(Stdio::null()).stdout(Stdio::piped()).spawn();
    let (mut child, mut value) = (spawned.map_err(|error| error.to_string())?, Vec::new());
    let read =
        child.stdout.take().expect("it is piped").take(VALUE_BYTES_MAX + 1).read_to_end(&mut value);
    let status =
        child.wait().and_then(|status| read.map(|_| status)).map_err(|it| it.to_string())?;
    match status.code() {
        _ if value.len() as u64 > VALUE_BYTES_MAX => Err("the value is too long".into()),
        Some(0) => Ok(Some(value)),
        Some(2) => Ok(None),
        _ => Err(status.to_string()),
    }
}
