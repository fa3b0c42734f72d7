//! Imports items from external sources, into a snapshot (`ringlane snapshot import`) or a running
//! node (`ringlane warm`).
//!
//! Every source works with either [`Destination`]. The sources are `peer` (Ringlane, Redis,
//! Valkey), `memcached`, `rdb` and `loader` (a list of keys, with a URL or command that supplies
//! their values). A [`Transfer`] connects source and destination: it limits the rate, counts the
//! outcome of each item and reports progress.
//!
//! Rejected alternative: importing inside the server, which would then have to start processes and
//! reach arbitrary hosts.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::path::PathBuf;
use std::time::{self, Duration, SystemTime};

use clap::Args;

use super::client::Port;
use super::dialling::Dialling;
use ringlane_config::values::{PositiveNumber, UnitDuration, printable};
use ringlane_types::ValueType;
use ringlane_types::key::{Database, KEY_BYTES_MAX, KeyBuf};
use ringlane_types::time::{Deadline, Instant};

pub(super) mod importing;
mod loader;
mod memcached;
mod peer;
pub(super) mod rdb;
pub(super) mod warming;

/// Most keys that are asked for, or stored, in one round trip.
const BATCH_MAX: usize = 100;
/// Time between two lines about the progress.
const REPORT_EVERY: Duration = Duration::from_secs(2);

/// Why some hashes are left out: without their TTLs the fields would be served for too long.
const EXPIRING_FIELDS: &str = "hash field expiry is not supported";

/// Where items come from.
#[derive(Args, Debug)]
#[command(group(clap::ArgGroup::new("source").required(true)))]
#[command(group(clap::ArgGroup::new("loader").requires("keys")))]
pub(super) struct SourceArguments {
    /// A running Ringlane, Redis or Valkey; repeat the flag for each node of a cluster
    #[arg(long, value_name = "ADDR:PORT", group = "source")]
    peer: Vec<String>,
    /// A running memcached, 1.6 or later; repeat the flag for each server of a pool
    #[arg(long, value_name = "ADDR:PORT", group = "source")]
    memcached: Vec<String>,
    /// An RDB file of Redis or Valkey
    #[arg(long, value_name = "FILE", group = "source")]
    rdb: Option<PathBuf>,
    /// A file with one key per line, percent-encoded as `ringlane keys` prints them
    #[arg(long, value_name = "FILE", group = "source", requires = "loader")]
    keys: Option<PathBuf>,
    /// Fetch each value from this http:// URL, which contains {key}; status 404 means no value
    #[arg(long, value_name = "URL", group = "loader")]
    loader_url: Option<String>,
    /// A shell command that prints the value of the key "$1"; exit code 2 means no value
    #[arg(long, value_name = "COMMAND", group = "loader")]
    loader_command: Option<String>,
    /// Concurrent requests to the loader [default: 4]
    #[arg(long, value_name = "COUNT", requires = "keys")]
    parallel: Option<PositiveNumber>,
    /// The database of the listed keys [default: 0]
    #[arg(long, value_name = "NUMBER", requires = "keys")]
    db: Option<u8>,
    /// TTL for items that have none [default: no expiry]
    #[arg(long, value_name = "DURATION")]
    ttl: Option<UnitDuration>,
    /// Maximum keys per second [default: 10000 for warm, no limit for import]
    #[arg(long, value_name = "COUNT")]
    rate: Option<PositiveNumber>,
    /// File with a line USER:PASSWORD for --peer or --memcached
    #[arg(long, value_name = "FILE")]
    peer_login_file: Option<PathBuf>,
    /// Use TLS for --peer or --memcached, and trust the CAs in this PEM file
    #[arg(long, value_name = "FILE")]
    peer_tls_ca: Option<PathBuf>,
}

/// An item on its way.
#[derive(Debug, PartialEq, Eq)]
struct Item {
    key: KeyBuf,
    value_type: ValueType,
    /// One for a string; for a collection those that a record of a snapshot has.
    strings: Vec<Vec<u8>>,
    flags: u32,
    deadline: Deadline,
}

impl Item {
    /// Strings that make one element.
    fn width(&self) -> usize {
        1 + usize::from(matches!(self.value_type, ValueType::Hash | ValueType::SortedSet))
    }
}

/// What has become of a key.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Fate {
    Stored,
    /// The destination has it, and keeps what it has.
    Present,
    /// It has expired, or the source has no value for it.
    Gone,
    /// For this reason.
    LeftOut(String),
}

/// Where items go. Errors are sentences, and end the transfer.
trait Destination {
    /// Stores the items and returns the outcome of each.
    fn store(&mut self, items: &[Item]) -> Result<Vec<Fate>, String>;

    /// Whether it has a key already, so that its value need not be computed.
    fn has(&mut self, _key: &KeyBuf) -> Result<bool, String> {
        Ok(false)
    }
}

/// Items that are under way from a source to a destination.
struct Transfer<'d> {
    destination: &'d mut dyn Destination,
    ttl: Option<Duration>,
    /// Keys in a second.
    rate: Option<u32>,
    /// When the next batch may begin.
    due: time::Instant,
    reported: time::Instant,
    /// How many keys there are, as far as the source knows.
    expected: u64,
    fates: BTreeMap<Fate, u64>,
    /// When the items were as they are.
    as_of: Instant,
}

impl SourceArguments {
    /// Moves all items to `destination`, at `usual_rate` unless another was given. Returns a line on what has become
    /// of them, and their time.
    fn transfer(
        &self,
        destination: &mut dyn Destination,
        usual_rate: Option<u32>,
    ) -> Result<(String, Instant), String> {
        let (ttl, rate) = (self.ttl.map(|ttl| ttl.0), self.rate.map(|rate| rate.0).or(usual_rate));
        let (due, reported, as_of) = (time::Instant::now(), time::Instant::now(), wall_time());
        let fates = BTreeMap::new();
        let mut transfer =
            Transfer { destination, ttl, rate, due, reported, expected: 0, fates, as_of };
        let dialling = Dialling::of(self.peer_tls_ca.clone(), self.peer_login_file.clone());
        for address in &self.peer {
            peer::read(Port::Client(address, &dialling), &mut transfer)?;
        }
        for address in &self.memcached {
            memcached::read(Port::Client(address, &dialling), &mut transfer)?;
        }
        self.rdb.iter().try_for_each(|path| rdb::read(path, &mut transfer))?;
        self.keys.iter().try_for_each(|path| loader::read(path, self, &mut transfer))?;
        Ok((transfer.tally(), transfer.as_of))
    }
}

impl Transfer<'_> {
    /// How many keys make a batch: so few that a low rate is kept within tenths of a second.
    fn batch(&self) -> usize {
        self.rate.map_or(BATCH_MAX, |rate| (rate as usize / 10).clamp(1, BATCH_MAX))
    }

    /// Waits until so many more keys may be read. It comes before that, so that no value grows old here.
    fn pace(&mut self, keys: usize) {
        let Some(rate) = self.rate else { return };
        std::thread::sleep(self.due.saturating_duration_since(time::Instant::now()));
        let span = Duration::from_secs_f64(keys as f64 / f64::from(rate));
        self.due = self.due.max(time::Instant::now() - Duration::from_millis(10)) + span;
    }

    /// Stores what a source has read, and counts the rest.
    fn deliver(
        &mut self,
        read: impl IntoIterator<Item = Result<Item, Fate>>,
    ) -> Result<(), String> {
        let (now, mut items) = (wall_time(), Vec::new());
        for item in read {
            match item {
                Err(fate) => self.count(fate),
                Ok(item) if item.deadline.is_past(now) || item.strings.is_empty() => {
                    self.count(Fate::Gone)
                }
                Ok(item) if item.key.bytes.len() > KEY_BYTES_MAX => {
                    self.count(Fate::LeftOut("the key is empty or too long".into()));
                }
                Ok(mut item) => {
                    if let Some(ttl) = self.ttl.filter(|_| item.deadline.is_never()) {
                        item.deadline = Deadline::at(now.after(ttl));
                    }
                    items.push(item);
                }
            }
        }
        self.destination.store(&items)?.into_iter().for_each(|fate| self.count(fate));
        if self.reported.elapsed() >= REPORT_EVERY {
            let done: u64 = self.fates.values().sum();
            let all = self.expected.max(done).max(1);
            eprintln!("{} % of {all} keys: {}", done * 100 / all, self.tally());
            self.reported = time::Instant::now();
        }
        Ok(())
    }

    fn count(&mut self, mut fate: Fate) {
        // Reasons come from others, and may all differ.
        if self.fates.len() >= 8
            && matches!(fate, Fate::LeftOut(_))
            && !self.fates.contains_key(&fate)
        {
            fate = Fate::LeftOut("other reasons".into());
        }
        *self.fates.entry(fate).or_default() += 1;
    }

    fn tally(&self) -> String {
        let others = self.fates.iter().map(|(fate, count)| match fate {
            Fate::Stored => String::new(),
            Fate::Present => format!(", {count} already there"),
            Fate::Gone => format!(", {count} expired or missing"),
            Fate::LeftOut(why) => format!(", {count} left out ({})", printable(why)),
        });
        let stored = self.fates.get(&Fate::Stored).unwrap_or(&0);
        format!("{stored} stored{}", others.collect::<String>())
    }
}

/// The database with this number.
fn database(number: u64) -> Result<Database, Fate> {
    let database = u8::try_from(number).ok().and_then(Database::new);
    database
        .ok_or_else(|| Fate::LeftOut(format!("there are only {} databases", Database::COUNT_MAX)))
}

/// The sentence about a server that cannot be read.
fn unreadable(port: Port<'_>, error: &io::Error) -> String {
    let why = match error.kind() {
        ErrorKind::PermissionDenied => "it requires a valid login: give --peer-login-file".into(),
        ErrorKind::InvalidData => {
            "it speaks another protocol; use --peer for Redis and --memcached for memcached".into()
        }
        ErrorKind::UnexpectedEof => "it has closed the connection".into(),
        ErrorKind::WouldBlock => "it did not reply in time".into(),
        _ => printable(&error.to_string()),
    };
    format!("cannot read the items of {port}: {why}")
}

/// The time by this machine's clock.
pub(super) fn wall_time() -> Instant {
    let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    Instant::from_millis(since.as_millis() as u64)
}
