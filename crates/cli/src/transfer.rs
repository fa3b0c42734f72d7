//! Imports items from external sources, into a snapshot (`ringlane snapshot import`) or a running
//! node (`ringlane warm`).
//!
//! Every source works with either [`Destination`]. The sources are `scanning` (Ringlane, Redis,
//! Valkey), `memcached`, `rdb` and `loader` (a list of keys, with a URL or command that supplies
//! their values). A [`Transfer`] connects source and destination: it limits the rate, counts the
//! outcome of each item and reports progress. `following` continues a transfer with the writes of a
//! live Redis, and `verifying` compares its result with the source. `assessing` examines a source
//! beforehand.
//!
//! Rejected alternative: importing inside the server, which would then have to start processes and
//! reach arbitrary hosts.

use std::io::{self, ErrorKind};
use std::path::PathBuf;
use std::time::{self, Duration, SystemTime};

use clap::Args;

use super::client::Port;
use super::dialling::Dialling;
use pace::Pace;
use ringlane_config::values::{PositiveNumber, UnitDuration, printable};
use ringlane_rdb::Value;
use ringlane_types::key::{Database, KEY_BYTES_MAX, KeyBuf};
use ringlane_types::time::{Deadline, Instant};
use tally::{Fate, Tally};

pub(super) mod assessing;
mod following;
pub(super) mod importing;
mod keeping;
pub(super) mod libraries;
mod loader;
mod memcached;
pub(super) mod new_file;
mod node;
mod pace;
mod peer;
pub(super) mod rdb;
mod scanning;
mod survey;
pub(super) mod tally;
pub(super) mod verifying;
pub(super) mod warming;

/// Most keys that are asked for, or stored, in one round trip.
const BATCH_MAX: usize = 100;
/// Time between two lines about the progress.
pub(super) const REPORT_EVERY: Duration = Duration::from_secs(2);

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
    /// Maximum keys per second [default: 10000 for warm, no limit for import and --follow]
    #[arg(long, value_name = "COUNT")]
    rate: Option<PositiveNumber>,
    /// Exit with 1 if any data is left out
    #[arg(long)]
    strict: bool,
    #[command(flatten)]
    access: PeerAccess,
}

/// How to log in at a source.
#[derive(Args, Debug)]
struct PeerAccess {
    /// File with a line USER:PASSWORD for the source
    #[arg(long, value_name = "FILE")]
    peer_login_file: Option<PathBuf>,
    /// Use TLS for the source, and trust the CAs in this PEM file
    #[arg(long, value_name = "FILE")]
    peer_tls_ca: Option<PathBuf>,
    /// PEM file with a client certificate for the source
    #[arg(long, value_name = "FILE", requires = "peer_tls_ca")]
    peer_tls_cert: Option<PathBuf>,
    /// PEM file with its private key [default: the certificate's file]
    #[arg(long, value_name = "FILE", requires = "peer_tls_cert")]
    peer_tls_key: Option<PathBuf>,
}

/// An item on its way.
#[derive(Debug, PartialEq, Eq)]
struct Item {
    key: KeyBuf,
    value: Value,
    flags: u32,
    deadline: Deadline,
}

/// Where items go. Errors are sentences, and end the transfer.
trait Destination {
    /// Stores the items and returns the outcome of each.
    fn store(&mut self, items: &[Item]) -> Result<Vec<Fate>, String>;

    /// Stores the code of a library of functions.
    fn store_library(&mut self, code: &[u8]) -> Result<Fate, String>;

    /// Whether it has a key already, so that its value need not be computed.
    fn has(&mut self, _key: &KeyBuf) -> Result<bool, String> {
        Ok(false)
    }
}

/// Items that are under way from a source to a destination.
struct Transfer<'d> {
    destination: &'d mut dyn Destination,
    ttl: Option<Duration>,
    pace: Pace,
    reported: time::Instant,
    /// How many keys there are, as far as the source knows.
    expected: u64,
    tally: Tally,
    /// When the items were as they are.
    as_of: Instant,
}

impl PeerAccess {
    fn dialling(&self) -> Dialling {
        Dialling::of(
            self.peer_tls_ca.clone(),
            self.peer_tls_cert.clone(),
            self.peer_tls_key.clone(),
            self.peer_login_file.clone(),
        )
    }
}

impl SourceArguments {
    fn peer_dialling(&self) -> Dialling {
        self.access.dialling()
    }

    /// Begins a transfer to `destination`, at `usual_rate` unless another was given.
    fn begin<'d>(
        &self,
        destination: &'d mut dyn Destination,
        usual_rate: Option<u32>,
    ) -> Transfer<'d> {
        let (ttl, rate) = (self.ttl.map(|ttl| ttl.0), self.rate.map(|rate| rate.0).or(usual_rate));
        let (pace, reported, as_of) = (Pace::new(rate), time::Instant::now(), wall_time());
        Transfer { destination, ttl, pace, reported, expected: 0, tally: Tally::default(), as_of }
    }

    /// Moves all items to `destination`. Returns what has become of them, and their time.
    fn transfer(
        &self,
        destination: &mut dyn Destination,
        usual_rate: Option<u32>,
    ) -> Result<(Tally, Instant), String> {
        let (mut transfer, dialling) = (self.begin(destination, usual_rate), self.peer_dialling());
        let peers = Vec::from_iter(self.peer.iter().map(|it| Port::Client(it, &dialling)));
        scanning::read_all(&peers, &mut transfer)?;
        for address in &self.memcached {
            memcached::read(Port::Client(address, &dialling), &mut transfer)?;
        }
        self.rdb.iter().try_for_each(|path| rdb::read(path, &mut transfer))?;
        self.keys.iter().try_for_each(|path| loader::read(path, self, &mut transfer))?;
        Ok((transfer.tally, transfer.as_of))
    }
}

impl Transfer<'_> {
    fn batch(&self) -> usize {
        self.pace.batch()
    }

    fn pace(&mut self, keys: usize) {
        self.pace.wait(keys);
    }

    /// Stores what a source has read, and counts the rest.
    fn deliver(
        &mut self,
        read: impl IntoIterator<Item = Result<Item, Fate>>,
    ) -> Result<(), String> {
        let (now, mut items) = (wall_time(), Vec::new());
        for item in read {
            match item {
                Err(fate) => self.tally.count(fate),
                Ok(item) if item.deadline.is_past(now) || item.value.is_void() => {
                    self.tally.count(Fate::Gone);
                }
                Ok(Item { key, .. }) if key.bytes.len() > KEY_BYTES_MAX => {
                    let why = format!("a key has at most {KEY_BYTES_MAX} bytes");
                    self.leave_out(key.database.number().into(), &key.bytes, why);
                }
                Ok(mut item) => {
                    if let Some(ttl) = self.ttl.filter(|_| item.deadline.is_never()) {
                        item.deadline = Deadline::at(now.after(ttl));
                    }
                    items.push(item);
                }
            }
        }
        for (Item { key, .. }, fate) in items.iter().zip(self.destination.store(&items)?) {
            self.tally.count_key(key.database.number().into(), &key.bytes, fate);
        }
        if self.reported.elapsed() >= REPORT_EVERY {
            let done = self.tally.total();
            let all = self.expected.max(done).max(1);
            eprintln!("{} % of {all} keys: {}", done * 100 / all, self.tally);
            self.reported = time::Instant::now();
        }
        Ok(())
    }

    /// Like `deliver`, with the name of each key of one database.
    fn deliver_named<'k>(
        &mut self,
        database: u64,
        read: impl IntoIterator<Item = (&'k [u8], Result<Item, Fate>)>,
    ) -> Result<(), String> {
        let mut items = Vec::new();
        for (key, item) in read {
            match item {
                Ok(item) => items.push(Ok(item)),
                Err(fate) => self.tally.count_key(database, key, fate),
            }
        }
        self.deliver(items)
    }

    fn deliver_library(&mut self, code: &[u8]) -> Result<(), String> {
        let fate = self.destination.store_library(code)?;
        self.tally.count_library(&libraries::name(code), fate);
        Ok(())
    }

    fn leave_out(&mut self, database: u64, key: &[u8], why: String) {
        self.tally.count_key(database, key, Fate::LeftOut(why));
    }
}

/// The database with this number, or why there is none.
fn database(number: u64) -> Result<Database, String> {
    let database = u8::try_from(number).ok().and_then(Database::new);
    database.ok_or_else(|| format!("there are only {} databases", Database::COUNT_MAX))
}

/// The size to which a value in RDB data of this length may expand. Its compression gains less than
/// a factor of 100.
fn expansion_max(stored_bytes: u64) -> usize {
    stored_bytes.saturating_mul(512).clamp(64 << 20, 64 << 30).try_into().unwrap_or(usize::MAX)
}

/// The sentence about a server that cannot be read.
fn unreadable(port: Port<'_>, error: &io::Error) -> String {
    let why = match error.kind() {
        _ if port.dialling().may_lack_certificate(error) => {
            let error = printable(&error.to_string());
            format!("{error}; it may require a valid client certificate (--peer-tls-cert)")
        }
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
