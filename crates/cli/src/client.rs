//! The CLI's client for a running node, over the node's client port or admin port.
//!
//! On a client port, statistics use memcached's [`text`] protocol, which has all topics, and items
//! use the Redis protocol ([`resp`]), which supports any key and all databases. A [`NodeClient`]
//! keeps its connections open, so polling every second costs the node no handshake and no login.

use std::fmt;
use std::io::{self, BufRead, BufReader, ErrorKind, Read};
use std::time::Duration;

use serde_json::Value;

use super::CliError;
use super::dialling::{Dialling, PATIENCE, Stream};
use ringlane_config::values::{complaint, printable};
pub(super) use ringlane_protocol::resp::RedisReply;

mod http;
pub(super) mod resp;
pub(super) mod text;

/// Maximum length of a reply line in bytes.
const LINE_BYTES_MAX: usize = 1 << 20;

/// Topics for which the node walks over all its keys, and the longest wait for them.
const WALKS: [&str; 2] = ["bigkeys", "prefixes"];
const WALK_PATIENCE: Duration = Duration::from_secs(600);
/// Longest wait for a snapshot, which may be large and have a low rate.
const SAVE_PATIENCE: Duration = Duration::from_secs(6 * 3600);

/// The other possible causes when a node closes the connection without replying.
const OR_TLS: &str = "or requires TLS (--tls-ca) or a valid certificate (--tls-cert)";

/// A buffered connection whose replies are read line by line.
pub(super) type Wire = BufReader<Box<dyn Stream>>;

/// An address of a node, with the flag that named it.
#[derive(Clone, Copy, Debug)]
pub(super) enum Port<'a> {
    /// Where it takes clients.
    Client(&'a str, &'a Dialling),
    /// Where it serves its admin pages.
    Admin(&'a str, &'a Dialling),
}

impl fmt::Display for Port<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (Port::Client(address, _) | Port::Admin(address, _)) = self;
        f.write_str(address)
    }
}

impl<'a> Port<'a> {
    pub(super) fn dialling(self) -> &'a Dialling {
        let (Port::Client(_, dialling) | Port::Admin(_, dialling)) = self;
        dialling
    }

    fn connect(self, patience: Duration) -> io::Result<Wire> {
        let (Port::Client(address, dialling) | Port::Admin(address, dialling)) = self;
        dialling.connect(address, patience).map(BufReader::new)
    }

    /// User and password, if a login was given.
    fn login(self) -> io::Result<Option<[Vec<u8>; 2]>> {
        let Some(login) = self.dialling().login()? else { return Ok(None) };
        let colon = memchr::memchr(b':', &login).ok_or(ErrorKind::PermissionDenied)?;
        Ok(Some([login[..colon].into(), login[colon + 1..].into()]))
    }

    /// The statistics of `topic`, as names and values.
    pub(super) fn stats(self, topic: &str) -> Result<Vec<(String, String)>, CliError> {
        NodeClient::new(self, 0).stats(topic)
    }

    /// Gives an admin port a command; what came of it. `proof` shows that the operator has the cluster's key.
    pub(super) fn command(self, target: &str, proof: Option<String>) -> Result<String, CliError> {
        let request = http::AdminRequest { method: "POST", target, body: "", proof };
        let reply = self.connect(PATIENCE).and_then(|mut wire| request.ask(self, &mut wire));
        match reply.map_err(|error| self.complaint(&error))? {
            (200, text) => Ok(text),
            (403 | 409, text) => Err(CliError(text.trim_end().into())),
            _ => Err(self.complaint(&ErrorKind::InvalidData.into())),
        }
    }

    /// Builds the error message for a node that does not respond as expected.
    pub(super) fn complaint(self, error: &io::Error) -> CliError {
        let (flag, address, example) = match self {
            Port::Client(address, _) => ("--address", address, "127.0.0.1:11211"),
            Port::Admin(address, _) => ("--admin", address, "127.0.0.1:9150"),
        };
        let reason = match error.kind() {
            ErrorKind::InvalidInput => format!("is not an address: use one such as {example}"),
            ErrorKind::ConnectionRefused => {
                "refused the connection: is a node running there?".into()
            }
            ErrorKind::UnexpectedEof | ErrorKind::InvalidData | ErrorKind::ConnectionReset => {
                match self {
                    Port::Client(..) => format!("is not a Ringlane node, {OR_TLS}"),
                    Port::Admin(..) => {
                        format!("is not the admin port of a Ringlane node, {OR_TLS}")
                    }
                }
            }
            ErrorKind::PermissionDenied => {
                "requires a valid login: give a file with USER:PASSWORD as --login-file".into()
            }
            ErrorKind::Unsupported => {
                "speaks only the Redis protocol: use the node's --port, or --admin".into()
            }
            ErrorKind::WouldBlock | ErrorKind::TimedOut => "did not reply in time".into(),
            _ => format!("cannot be queried: {}", printable(&error.to_string())),
        };
        CliError(complaint(flag, address, &reason))
    }
}

/// Asks one port again and again.
pub(super) struct NodeClient<'a> {
    /// Whom it asks.
    pub port: Port<'a>,
    /// The database of Redis' commands.
    pub database: u8,
    /// The reply timeout.
    patience: Duration,
    /// For the text protocol, or for HTTP.
    main: Option<Wire>,
    /// A connection speaks one protocol.
    redis: Option<Wire>,
}

impl<'a> NodeClient<'a> {
    /// Connects only when it is asked something.
    pub(super) fn new(port: Port<'a>, database: u8) -> Self {
        Self { port, database, patience: PATIENCE, main: None, redis: None }
    }

    /// Has the node take a snapshot, and waits until that is on its disk.
    pub(super) fn save(port: Port<'a>) -> Result<(), CliError> {
        let mut node_client = Self { patience: SAVE_PATIENCE, ..Self::new(port, 0) };
        match port {
            Port::Admin(..) => node_client.page("POST", "/snapshot", "").map(drop),
            Port::Client(..) => node_client.redis(&[b"SAVE"]).map(drop),
        }
    }

    /// Whether it has [`Self::page`] rather than [`Self::redis`].
    pub(super) fn is_admin(&self) -> bool {
        matches!(self.port, Port::Admin(..))
    }

    /// The statistics of `topic`, as names and values.
    pub(super) fn stats(&mut self, topic: &str) -> Result<Vec<(String, String)>, CliError> {
        let (port, patience) = (self.port, self.patience);
        if WALKS.contains(&topic) && patience < WALK_PATIENCE {
            return Self { patience: WALK_PATIENCE, ..Self::new(port, 0) }.stats(topic);
        }
        let lines = match port {
            Port::Client(..) => exchange(
                port,
                &mut self.main,
                || text::open(port, patience),
                |it| text::stats(it, topic),
            )?,
            Port::Admin(..) => {
                let text = self.request("GET", &format!("/stats/{topic}"), "")?;
                text.lines().map(str::to_owned).collect()
            }
        };
        let pairs = lines.iter().filter_map(|line| line.split_once(' '));
        Ok(pairs.map(|(name, value)| (name.into(), value.into())).collect())
    }

    /// A page of JSON of an admin port.
    pub(super) fn page(
        &mut self,
        method: &str,
        target: &str,
        body: &str,
    ) -> Result<Value, CliError> {
        let page = serde_json::from_str(&self.request(method, target, body)?).ok();
        page.filter(Value::is_object)
            .ok_or_else(|| self.port.complaint(&ErrorKind::InvalidData.into()))
    }

    /// Whether the admin port knows a route. Nodes of earlier releases lack some.
    pub(super) fn has_route(&mut self, target: &str) -> Result<bool, CliError> {
        Ok(self.status_and_text("GET", target, "")?.0 != 404)
    }

    fn request(&mut self, method: &str, target: &str, body: &str) -> Result<String, CliError> {
        match self.status_and_text(method, target, body)? {
            (200, text) => Ok(text),
            (_, text) => Err(self.refusal(&text)),
        }
    }

    fn status_and_text(
        &mut self,
        method: &str,
        target: &str,
        body: &str,
    ) -> Result<(u16, String), CliError> {
        let (port, patience) = (self.port, self.patience);
        let request = http::AdminRequest { method, target, body, proof: None };
        exchange(port, &mut self.main, || port.connect(patience), |wire| request.ask(port, wire))
    }

    /// Sends a Redis command to the client port and returns the reply. An error reply becomes an
    /// `Err`.
    pub(super) fn redis(&mut self, words: &[&[u8]]) -> Result<RedisReply, CliError> {
        let (port, database, patience) = (self.port, self.database, self.patience);
        let open = || resp::open_with(port, database, patience);
        match exchange(port, &mut self.redis, open, |wire| resp::ask(wire, words))? {
            RedisReply::Error(line) => Err(self.refusal(&line)),
            reply => Ok(reply),
        }
    }

    fn refusal(&self, why: &str) -> CliError {
        let why = why.lines().next().unwrap_or_default();
        CliError(format!("{} refuses: {}", self.port, printable(why.trim_start_matches("ERR "))))
    }
}

/// Sends a request over the `kept` connection, or over a new connection if there is none or the
/// node has closed it as idle. A failed connection is dropped, since a late reply would be mistaken
/// for the next reply.
pub(super) fn exchange<T>(
    port: Port<'_>,
    kept: &mut Option<Wire>,
    open: impl Fn() -> io::Result<Wire>,
    ask: impl Fn(&mut Wire) -> io::Result<T>,
) -> Result<T, CliError> {
    use ErrorKind::{BrokenPipe, ConnectionReset, UnexpectedEof};
    let over = |mut wire| ask(&mut wire).map(|reply| (wire, reply));
    let is_closed =
        |error: &io::Error| [BrokenPipe, ConnectionReset, UnexpectedEof].contains(&error.kind());
    let first = kept.take().map(over).filter(|first| !first.as_ref().is_err_and(is_closed));
    let outcome = first.unwrap_or_else(|| over(open()?));
    let (wire, reply) = outcome.map_err(|error| port.complaint(&error))?;
    *kept = Some(wire);
    Ok(reply)
}

/// The next line, without its end.
pub(super) fn read_line(wire: &mut impl BufRead) -> io::Result<String> {
    continue_line(wire, &mut Vec::new())
}

/// The same for a line of which some has been read, and stays in `begun` if the rest does not come in time.
fn continue_line(wire: &mut impl BufRead, begun: &mut Vec<u8>) -> io::Result<String> {
    wire.take((LINE_BYTES_MAX - begun.len()) as u64).read_until(b'\n', begun)?;
    let line = begun.strip_suffix(b"\n").ok_or(ErrorKind::UnexpectedEof)?;
    let line = String::from_utf8_lossy(line.strip_suffix(b"\r").unwrap_or(line)).into();
    begun.clear();
    Ok(line)
}

/// The next `count` bytes. Memory is taken as they arrive, not as it is announced.
pub(super) fn read_bytes(wire: &mut impl BufRead, count: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    let is_whole = wire.take(count).read_to_end(&mut bytes)? as u64 == count;
    is_whole.then_some(bytes).ok_or(ErrorKind::UnexpectedEof.into())
}

/// Sends all of a request.
pub(super) fn send(wire: &mut Wire, request: &[u8]) -> io::Result<()> {
    wire.get_mut().write_all(request)?;
    wire.get_mut().flush()
}
