//! One connection to a core, in the compact protocol.
//!
//! The client library cannot carry this traffic: it sends a request to the core of its key, while
//! `WORK_TAKE` must reach a given core and its push must be traced back to that core.

use std::collections::HashMap;
use std::io::ErrorKind::WouldBlock;
use std::time::Duration;

use ringlane_client::login::Login;
use ringlane_client::machine::Target;
use ringlane_client::transport::Transport;
use ringlane_client::{Config, driver};
use ringlane_protocol::compact::client::{Frame, ResponseFrame};
use ringlane_protocol::compact::opcode::request_flags::{ANY_ORDER, QUIET};
use ringlane_protocol::compact::{
    NodeState, Opcode, Push, Status, Topology, features, hello_value,
};
use ringlane_types::backing::{RowState, WriteMode, row_digest};
use tokio::io::Interest;
use tokio::net::TcpStream;

use crate::config::Mapping;
use crate::failure::{Failure, Kind};
use crate::retry::warn_rarely;
use crate::work::{Outcome, Record, printable};

const READ_BYTES: usize = 64 << 10;
/// The capacity that an empty input buffer keeps.
const KEPT_BYTES_MAX: usize = 256 << 10;

/// The requests whose replies nobody awaits.
const REPORTS: [Opcode; 4] =
    [Opcode::WorkDone, Opcode::WorkReject, Opcode::WorkConflict, Opcode::WorkFill];

/// A node whose cores are served.
#[derive(Clone, Debug, PartialEq)]
pub struct Partition {
    /// The node's id, or the address of a standalone node.
    pub id: String,
    pub target: Target,
    pub cores: u16,
}

/// What a core sends.
pub enum Message {
    /// The push that announces urgent work.
    Urgent,
    /// The value of a successful reply to a request without a key.
    Reply(Opcode, Vec<u8>),
}

pub struct Link {
    /// Also a Unix socket: only reading, writing and readiness are used.
    stream: TcpStream,
    transport: Transport,
    buffer: Vec<u8>,
    input: Vec<u8>,
    /// The bytes of `input` that have been decoded.
    consumed: usize,
    /// The keys and versions of the fills that await their reply, by opaque.
    fills: HashMap<u32, (Vec<u8>, u64)>,
    last_fill: u32,
    /// The node's `--backed`.
    pub backed: Vec<(WriteMode, String)>,
    /// The node's [`features`].
    pub features: u32,
    core: u16,
    is_clustered: bool,
}

impl Link {
    /// Connects, logs in and moves to `core`.
    pub async fn open(config: &Config, target: &Target, core: u16) -> Result<Self, Failure> {
        let mut link = Self {
            stream: TcpStream::from_std(driver::begin_connect(&target.address)?.into())?,
            transport: Transport::new(config.tls.as_ref(), &target.name)?,
            buffer: vec![0; READ_BYTES],
            input: Vec::new(),
            consumed: 0,
            fills: HashMap::new(),
            last_fill: 0,
            backed: Vec::new(),
            features: 0,
            core: 0,
            is_clustered: false,
        };
        let hello = hello_value(config.login.as_ref().map(Login::credentials).as_ref(), Some(0));
        let reply = link.call(Opcode::Hello, &hello, config.timeout).await?;
        let topology = Topology::from_bytes(&reply).map_err(malformed)?;
        link.backed = topology.backed.iter().map(|&(mode, prefix)| (mode, prefix.into())).collect();
        link.features = topology.features;
        link.core = topology.core;
        link.is_clustered = topology.ring.is_some();
        link.move_to(core, config.timeout).await?;
        Ok(link)
    }

    pub async fn move_to(&mut self, core: u16, limit: Duration) -> Result<(), Failure> {
        if self.core != core {
            self.call(Opcode::Core, &core.to_le_bytes(), limit).await?;
            self.core = core;
        }
        Ok(())
    }

    /// The ids of the nodes that this one does not take for dead; `None` if it is standalone.
    pub async fn members(&mut self, limit: Duration) -> Result<Option<Vec<String>>, Failure> {
        if !self.is_clustered {
            return Ok(None);
        }
        let reply = self.call(Opcode::Hello, &[], limit).await?;
        let nodes = Topology::from_bytes(&reply).map_err(malformed)?.nodes;
        let living = nodes.iter().filter(|node| node.state != NodeState::Dead);
        Ok(Some(living.map(|node| node.id.into()).collect()))
    }

    /// The mode of `key`, or of all keys with this prefix; `None` outside of `--backed`.
    pub fn mode_of(&self, key: &[u8]) -> Option<WriteMode> {
        let matching = self.backed.iter().filter(|(_, prefix)| key.starts_with(prefix.as_bytes()));
        matching.max_by_key(|(_, prefix)| prefix.len()).map(|(mode, _)| *mode)
    }

    /// Sends a request without a key, and returns the value of its reply. All earlier requests have
    /// then been executed.
    pub async fn call(
        &mut self,
        opcode: Opcode,
        value: &[u8],
        limit: Duration,
    ) -> Result<Vec<u8>, Failure> {
        self.send(Frame { value, ..Frame::new(opcode, 0) });
        let reply = async {
            loop {
                match self.receive().await? {
                    Message::Reply(to, value) if to == opcode => return Ok(value),
                    _ => {}
                }
            }
        };
        tokio::time::timeout(limit, reply).await.map_err(|_| silent())?
    }

    /// Queues a request, which [`Self::receive`] sends.
    pub fn send(&mut self, frame: Frame<'_>) {
        frame.encode(self.transport.requests());
    }

    /// Queues the report of a record's outcome. Its `mapping` says how long a loaded or written row is cached.
    pub fn report(&mut self, record: &Record, outcome: Outcome, mapping: &Mapping) {
        let is_written = matches!(outcome, Outcome::Written { .. });
        let ttl = mapping.write_ttl.filter(|_| is_written).unwrap_or(mapping.ttl);
        let frame = |opcode| keyed(opcode, &record.key, record.version);
        let ttl_millis = Some(ttl.as_nanos().div_ceil(1_000_000) as u64);
        match outcome {
            Outcome::Pending | Outcome::Locked => {}
            Outcome::Written { version, digest } => {
                let mut done = keyed(Opcode::WorkDone, &record.key, version);
                // The node may no longer know the value on which later writes build.
                let is_exact = record.condition.is_some() && version == record.version;
                let digest = digest.or_else(|| is_exact.then(|| row_digest(record.value())));
                let first_write = record.condition.map_or(0, |it| it.first_write(record.version));
                let value = [digest.unwrap_or(RowState::ANY), first_write].map(u64::to_le_bytes);
                if self.features & features::FOLLOWING != 0 {
                    (done.ttl_millis, done.value) = (ttl_millis, value.as_flattened());
                }
                self.send(done);
            }
            // Only a node that has sent a condition gets this report.
            Outcome::Changed(version) => {
                let value = &version.unwrap_or(u64::MAX).to_le_bytes();
                self.send(Frame { value, ..frame(Opcode::WorkConflict) });
            }
            Outcome::Rejected(message) => self.reject(&record.key, record.version, &message),
            Outcome::Loaded(None) => self.send(Frame { value: &[0], ..frame(Opcode::WorkFill) }),
            Outcome::Loaded(Some((value, client_flags))) => {
                self.last_fill = self.last_fill.checked_add(1).unwrap_or(1);
                self.fills.insert(self.last_fill, (record.key.clone(), record.version));
                self.send(Frame {
                    opaque: self.last_fill,
                    flags: ANY_ORDER,
                    client_flags,
                    ttl_millis,
                    value: &[&[1], &value[..]].concat(),
                    ..frame(Opcode::WorkFill)
                });
            }
        }
    }

    /// Queues the failure of a write or a load.
    pub fn reject(&mut self, key: &[u8], version: u64, message: &str) {
        self.send(Frame { value: message.as_bytes(), ..keyed(Opcode::WorkReject, key, version) });
    }

    /// Sends what is queued, and waits for the next message. Cancelling it loses nothing.
    pub async fn receive(&mut self) -> Result<Message, Failure> {
        loop {
            self.write()?;
            if let Some(message) = self.decode()? {
                return Ok(message);
            }
            let interest = match self.transport.unsent()? {
                [] => Interest::READABLE,
                _ => Interest::READABLE | Interest::WRITABLE,
            };
            self.stream.ready(interest).await?;
            match self.stream.try_read(&mut self.buffer) {
                Ok(count) => self.input.extend(self.transport.decode(&self.buffer[..count])?),
                Err(error) if error.kind() == WouldBlock => {}
                Err(error) => return Err(error.into()),
            }
        }
    }

    fn write(&mut self) -> Result<(), Failure> {
        while let unsent @ [_, ..] = self.transport.unsent()? {
            match self.stream.try_write(unsent) {
                Ok(count) => self.transport.advance(count),
                Err(error) if error.kind() == WouldBlock => break,
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }

    fn decode(&mut self) -> Result<Option<Message>, Failure> {
        loop {
            let input = &self.input[self.consumed..];
            if Push::begins(input) {
                let Some((push, length)) = Push::decode(input).map_err(malformed)? else { break };
                self.consumed += length;
                match push {
                    Push::Work => return Ok(Some(Message::Urgent)),
                    _ => continue,
                }
            }
            let Some((reply, length)) = ResponseFrame::decode(input).map_err(malformed)? else {
                break;
            };
            self.consumed += length;
            let ResponseFrame { opcode, status, opaque, .. } = reply;
            let refusal = || {
                let (name, text) =
                    (opcode.spec().command.name, String::from_utf8_lossy(reply.value));
                format!("the node has refused {name} ({status:?}) {text}").trim_end().to_owned()
            };
            if !REPORTS.contains(&opcode) {
                return match status {
                    Status::Ok => Ok(Some(Message::Reply(opcode, reply.value.to_vec()))),
                    Status::NotAllowed | Status::Unauthenticated => {
                        Err(Failure::new(Kind::Setup, refusal()))
                    }
                    _ => Err(Failure::new(Kind::Outage, refusal())),
                };
            }
            let is_accepted = matches!(status, Status::Ok | Status::Exists | Status::NotFound);
            match (self.fills.remove(&opaque), (!is_accepted).then(refusal)) {
                (_, None) => {}
                // The row may be too large for the cache. Its readers are not left waiting.
                (Some((key, version)), Some(refusal)) => {
                    warn_rarely!("cannot cache {}: {refusal}", printable(&key));
                    self.reject(&key, version, &refusal);
                }
                (None, Some(refusal)) => warn_rarely!("{refusal}; the work will be repeated"),
            }
        }
        self.input.drain(..std::mem::take(&mut self.consumed));
        if self.input.is_empty() {
            self.input.shrink_to(KEPT_BYTES_MAX);
        }
        Ok(None)
    }
}

/// A request whose success has no reply.
fn keyed(opcode: Opcode, key: &[u8], version: u64) -> Frame<'_> {
    Frame { key, version: Some(version), flags: ANY_ORDER | QUIET, ..Frame::new(opcode, 0) }
}

pub fn malformed(error: impl std::fmt::Debug) -> Failure {
    Failure::new(Kind::Outage, format_args!("the node's reply is malformed: {error:?}"))
}

pub fn unbacked() -> Failure {
    Failure::new(Kind::Setup, "no prefix is backed: start the nodes with --backed PREFIX=MODE")
}

pub fn silent() -> Failure {
    Failure::new(Kind::Outage, "the node has not replied in time")
}
