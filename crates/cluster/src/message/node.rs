//! Wire format of the messages that concern a whole node instead of one key, such as those for
//! membership consensus, status reports, rebalancing and anti-entropy.

use super::super::roster::RosterMember;
use super::super::roster_consensus;
use super::{LeaveMessage, MigrationMessage, WaitNote};
use ringlane_cluster_types::flushed::{DelayedFlushes, Flushed};
use ringlane_cluster_types::identity::NodeKey;
use ringlane_cluster_types::node_condition::NodeCondition;
use ringlane_cluster_types::node_usage::NodeUsage;
use ringlane_cluster_types::recovery_metadata::{RecoveryMetadata, TombstoneGap};
use ringlane_cluster_types::version::Version;
use ringlane_ring::Point;
use ringlane_types::MemoryPressure;
use ringlane_types::key::Key;
use ringlane_types::time::Instant;
use ringlane_types::wire::{CodecError, Reader, Writer};

/// Tags from this value on belong to [`NodeMessage`], so that a receiver can distinguish the kinds.
const NODE_TAGS: u8 = 64;

/// What a restarted node reports of its replicated log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LoadedLog {
    /// The last term of its entries, at the first point of each group.
    pub terms: Vec<(Point, u64)>,
    /// Whether it has every entry that the node has ever acknowledged.
    pub is_complete: bool,
    /// The members that the node has heard since its start.
    pub met: Vec<NodeKey>,
}

impl LoadedLog {
    fn write(&self, out: &mut Vec<u8>) {
        out.put_u8(self.is_complete.into());
        out.put_u32(self.met.len() as u32);
        self.met.iter().for_each(|node| out.put_u64(node.0));
        for (point, term) in &self.terms {
            out.put_u32(point.0);
            out.put_u64(*term);
        }
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, CodecError> {
        let is_complete = reader.u8()? == 1;
        let met = (0..reader.u32()?).map(|_| reader.u64().map(NodeKey));
        let met = met.collect::<Result<_, _>>()?;
        let mut terms = Vec::new();
        while reader.left() > 0 {
            terms.push((Point(reader.u32()?), reader.u64()?));
        }
        Ok(Self { terms, is_complete, met })
    }
}

/// Messages between nodes as a whole: on core 0, and rare.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NodeMessage<'b> {
    /// A Paxos message about the next roster.
    Consensus(roster_consensus::ConsensusMessage),
    /// The sender's status.
    Status {
        /// Digest of the sender's roster.
        stamp: u64,
        /// The roster's epoch.
        epoch: u64,
        /// The sender has copied all ranges that it gained up to this epoch.
        settled: u64,
        /// The flushes that the sender knows of.
        flushed: Flushed,
        /// The ring points (`u32` each) of hot keys whose reads should spread over more nodes.
        hot: &'b [u8],
    },
    /// Requests the ranges that the sender gained from the receiver in this epoch.
    Pull {
        /// The epoch. From link version 18, bits 49 and above count restarts of the transfer.
        epoch: u64,
        /// Where to continue; 0 to begin.
        cursor: u64,
        /// Approximate number of bytes.
        bytes_max: u32,
    },
    /// Reply to [`NodeMessage::Pull`].
    Pulled {
        /// The epoch.
        epoch: u64,
        /// The cursor asked for.
        cursor: u64,
        /// Where to continue; `None` at the end.
        next: Option<u64>,
        /// An estimate of this core's total bytes for the receiver; set only in the first part.
        expected_bytes: u64,
        /// `Message::Merge`s without tickets.
        merges: &'b [u8],
    },
    /// About a node that leaves the cluster.
    Leave(LeaveMessage<'b>),
    /// About the migration to the replicated log.
    Migration {
        /// Digest of the sender's roster.
        stamp: u64,
        /// The message.
        message: MigrationMessage<'b>,
    },
    /// Starts anti-entropy: digests of the records that both nodes should hold, by ring segment.
    Compare {
        /// Chosen by the sender to distinguish rounds.
        round: u64,
        /// Digest of the sender's roster.
        stamp: u64,
        /// Writes after this are left out.
        cutoff: Version,
        /// Deletions before this are left out.
        horizon: Version,
        /// One u64 for each segment.
        segments: &'b [u8],
    },
    /// The receiver's part of the differing segments, for the sender to compare with.
    Listing {
        /// The round.
        round: u64,
        /// The differing segments, u16 each; those that did not fit are left for another round.
        segments: &'b [u8],
        /// Whether all differing segments are listed.
        complete: bool,
        /// Keys with their databases and versions: key, version u64, each.
        entries: &'b [u8],
    },
    /// The sender of [`NodeMessage::Compare`] lacks these keys, or has older versions.
    Want {
        /// The round.
        round: u64,
        /// Keys with their databases.
        keys: &'b [u8],
    },
    /// Both sides hold the same records, as far as this round went.
    Compared {
        /// The round.
        round: u64,
    },
    /// Flushes everything up to these versions.
    Flush {
        /// The databases and versions.
        flushed: Flushed,
    },
    /// Like [`NodeMessage::Flush`], but the receiver replies. Since link version 18.
    FlushRequest {
        /// Identifies the sender's barrier.
        ticket: u64,
        /// The databases and versions; empty if the sender only needs the reply.
        flushed: Flushed,
    },
    /// The sending core's memory pressure. Link version 18 introduced it.
    Memory(MemoryPressure),
    /// Precedes the records of a range transfer: the newest version that the sending core has promised
    /// under earlier views. Link version 18 introduced it.
    PromiseFloor(Version),
    /// The system clock of a node without a cluster. Link version 18 introduced it.
    SystemClock(Instant),
    /// The sender has applied a [`NodeMessage::FlushRequest`].
    FlushReply {
        /// The ticket of the request.
        ticket: u64,
        /// The newest version that the sender has issued or observed.
        newest: Version,
    },
    /// Precedes a [`NodeMessage::FlushReply`] if the sender has dirty records. Since link version 18.
    HasDirtyRecords {
        /// The ticket of the request.
        ticket: u64,
    },
    /// A sidecar's report on a backed key. Since link version 18.
    WorkReport {
        /// The key.
        key: Key<'b>,
        /// The encoded [`WorkReport`](ringlane_types::backing::WorkReport).
        report: &'b [u8],
    },
    /// The clocks of a member, sent after each status. Since link version 18.
    Clock {
        /// The sender's cluster time.
        time: Instant,
        /// The sender's system clock.
        system: Instant,
    },
    /// The sender's usage, every few seconds. Since link version 18.
    Usage(NodeUsage),
    /// The sender's condition, every second while it has anything to report. Release 0.2.0 skips it as
    /// unknown, with the rest of its frame, so it needs a frame of its own.
    Condition(NodeCondition),
    /// The keys that the sender's clients ask for most.
    HotKeys {
        /// A key with its database, and its requests per minute, u32, for each.
        rates: &'b [u8],
    },
    /// A period in which no write that the sender coordinated has missed a replica.
    Replicated {
        /// The start of the period.
        since: Instant,
        /// The end of the period.
        until: Instant,
    },
    /// The prospective roster entry and recovery metadata of a sender with data but no cluster.
    Brings(Box<(RosterMember, RecoveryMetadata)>),
    /// The log of a sender that has no cluster. Release 0.3.0 skips this as unknown, so it needs a frame of its own.
    LoadedLog(LoadedLog),
    /// The delayed flushes of a sharded store. It needs a frame of its own for the same reason.
    DelayedFlushes(DelayedFlushes),
    /// The tombstone horizon, which limits how old a returning node's data may be.
    Horizon {
        /// The cluster's [lineage](super::super::roster::Roster::lineage).
        lineage: u64,
        /// Tombstones that arrived before this may be missing.
        before: Instant,
        /// The tombstones missing from the data that the sender started with.
        gap: TombstoneGap,
    },
    /// The sender's clients cache values: notify the sender, for a while, of changes to keys that
    /// it does not hold.
    Track,
    /// Reply to [`NodeMessage::Track`], sent for each change.
    Changed {
        /// The key; `None` if any may have changed.
        key: Option<Key<'b>>,
    },
    /// About a client that waits for elements.
    Wait(WaitNote),
    /// A message for all of the receiver's clients that have subscribed to its channel. Any core may
    /// send it.
    Publish {
        /// Whether the channel is a shard channel.
        is_shard: bool,
        /// The channel's name.
        channel: &'b [u8],
        /// The message.
        message: &'b [u8],
    },
    /// Like [`NodeMessage::Publish`], but the receiver sends a [`NodeMessage::QueryReply`] with the
    /// number of its subscribers as a `u32`. Since link version 18.
    CountedPublish {
        /// Identifies the sender's query.
        ticket: u64,
        /// Whether the channel is a shard channel.
        is_shard: bool,
        /// The channel's name.
        channel: &'b [u8],
        /// The message.
        message: &'b [u8],
    },
    /// Like [`NodeMessage::CountedPublish`], from the leader of a transaction's keys to the core that has their hash tag.
    /// Since link version 19.
    OrderedPublish {
        /// Where the transaction was executed.
        origin: MessageOrigin,
        /// Identifies the sender's query, if it waits for a reply. It is never 0.
        ticket: Option<u64>,
        /// Whether the channel is a shard channel.
        is_shard: bool,
        /// The channel's name.
        channel: &'b [u8],
        /// The message.
        message: &'b [u8],
    },
    /// A query for a command that covers all nodes, such as SCAN. Since link version 18.
    Query {
        /// Identifies the sender's query.
        ticket: u64,
        /// The query, as the cores encode it.
        body: &'b [u8],
    },
    /// Reply to [`NodeMessage::Query`] and [`NodeMessage::CountedPublish`].
    QueryReply {
        /// The ticket of the query.
        ticket: u64,
        /// The reply, as the cores encode it.
        body: &'b [u8],
    },
}

/// The place of a transaction's messages in the order of its hash tag.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MessageOrigin {
    /// The point of the hash tag.
    pub point: Point,
    /// The term in which its leader has begun to serve.
    pub term: u64,
}

impl<'b> NodeMessage<'b> {
    /// Whether `message` is a `NodeMessage` rather than a `Message`.
    pub fn is_one(message: &[u8]) -> bool {
        message.first().is_some_and(|tag| *tag >= NODE_TAGS)
    }

    /// Appends the message with a length prefix.
    pub fn write(&self, out: &mut Vec<u8>) {
        let start = out.len();
        out.put_u32(0);
        self.write_fields(out);
        let bytes = (out.len() - start - 4) as u32;
        out[start..start + 4].copy_from_slice(&bytes.to_le_bytes());
    }

    #[expect(clippy::too_many_lines, reason = "one arm per message")]
    fn write_fields(&self, out: &mut Vec<u8>) {
        match self {
            NodeMessage::Consensus(message) => {
                out.put_u8(NODE_TAGS);
                message.write(out);
            }
            NodeMessage::Status { stamp, epoch, settled, flushed, hot } => {
                out.put_u8(NODE_TAGS + 1);
                let numbers = [*stamp, *epoch, *settled];
                numbers.into_iter().for_each(|number| out.put_u64(number));
                flushed.write(out);
                out.put(hot);
            }
            NodeMessage::Pull { epoch, cursor, bytes_max } => {
                out.put_u8(NODE_TAGS + 2);
                out.put_u64(*epoch);
                out.put_u64(*cursor);
                out.put_u32(*bytes_max);
            }
            NodeMessage::Pulled { epoch, cursor, next, expected_bytes, merges } => {
                out.put_u8(NODE_TAGS + 3);
                out.put_u64(*epoch);
                out.put_u64(*cursor);
                out.put_u8(next.is_some() as u8);
                out.put_u64(next.unwrap_or(0));
                out.put_u64(*expected_bytes);
                out.put(merges);
            }
            NodeMessage::Migration { stamp, message } => {
                out.put_u8(NODE_TAGS + 155);
                out.put_u64(*stamp);
                message.write_fields(out);
            }
            NodeMessage::Leave(message) => {
                out.put_u8(NODE_TAGS + 152);
                message.write_fields(out);
            }
            NodeMessage::Compare { round, stamp, cutoff, horizon, segments } => {
                out.put_u8(NODE_TAGS + 4);
                let numbers = [*round, *stamp, cutoff.0, horizon.0];
                numbers.into_iter().for_each(|number| out.put_u64(number));
                out.put(segments);
            }
            NodeMessage::Listing { round, segments, complete, entries } => {
                out.put_u8(NODE_TAGS + 5);
                out.put_u64(*round);
                out.put_u8(*complete as u8);
                out.put_long(segments);
                out.put(entries);
            }
            NodeMessage::Want { round, keys } => {
                out.put_u8(NODE_TAGS + 6);
                out.put_u64(*round);
                out.put(keys);
            }
            NodeMessage::Compared { round } => {
                out.put_u8(NODE_TAGS + 7);
                out.put_u64(*round);
            }
            NodeMessage::Flush { flushed } => {
                out.put_u8(NODE_TAGS + 8);
                flushed.write(out);
            }
            NodeMessage::FlushRequest { ticket, flushed } => {
                out.put_u8(NODE_TAGS + 160);
                out.put_u64(*ticket);
                flushed.write(out);
            }
            NodeMessage::Memory(pressure) => out.put(&[NODE_TAGS + 163, *pressure as u8]),
            NodeMessage::SystemClock(time) => {
                out.put_u8(NODE_TAGS + 154);
                out.put_u64(time.as_millis());
            }
            NodeMessage::PromiseFloor(version) => {
                out.put_u8(NODE_TAGS + 153);
                out.put_u64(version.0);
            }
            NodeMessage::FlushReply { ticket, newest } => {
                out.put_u8(NODE_TAGS + 161);
                out.put_u64(*ticket);
                out.put_u64(newest.0);
            }
            NodeMessage::HasDirtyRecords { ticket } => {
                out.put_u8(NODE_TAGS + 180);
                out.put_u64(*ticket);
            }
            NodeMessage::WorkReport { key, report } => {
                out.put_u8(NODE_TAGS + 181);
                out.put_key(*key);
                out.put(report);
            }
            NodeMessage::Clock { time, system } => {
                out.put_u8(NODE_TAGS + 162);
                [time, system].into_iter().for_each(|time| out.put_u64(time.as_millis()));
            }
            NodeMessage::Usage(usage) => {
                out.put_u8(NODE_TAGS + 164);
                usage.write(out);
            }
            NodeMessage::Condition(condition) => {
                out.put_u8(NODE_TAGS + 165);
                condition.write(out);
            }
            NodeMessage::LoadedLog(log) => {
                out.put_u8(NODE_TAGS + 166);
                log.write(out);
            }
            NodeMessage::DelayedFlushes(flushes) => {
                out.put_u8(NODE_TAGS + 167);
                flushes.write(out);
            }
            NodeMessage::HotKeys { rates } => {
                out.put_u8(NODE_TAGS + 10);
                out.put(rates);
            }
            NodeMessage::Replicated { since, until } => {
                out.put_u8(NODE_TAGS + 11);
                [since, until].into_iter().for_each(|time| out.put_u64(time.as_millis()));
            }
            NodeMessage::Brings(brought) => {
                out.put_u8(NODE_TAGS + 14);
                brought.0.write(out);
                brought.1.write(out);
            }
            NodeMessage::Horizon { lineage, before, gap } => {
                out.put_u8(NODE_TAGS + 15);
                out.put_u64(*lineage);
                [*before, gap.horizon, gap.ended].iter().for_each(|at| out.put_u64(at.as_millis()));
            }
            NodeMessage::Wait(note) => {
                out.put_u8(NODE_TAGS + 24);
                note.write(out);
            }
            NodeMessage::CountedPublish { ticket, is_shard, channel, message } => {
                out.put_u8(NODE_TAGS + 170);
                out.put_u64(*ticket);
                out.put_u8(*is_shard as u8);
                out.put_long(channel);
                out.put(message);
            }
            NodeMessage::Query { ticket, body } | NodeMessage::QueryReply { ticket, body } => {
                out.put_u8(NODE_TAGS + if matches!(self, Self::Query { .. }) { 171 } else { 172 });
                out.put_u64(*ticket);
                out.put(body);
            }
            NodeMessage::OrderedPublish { origin, ticket, is_shard, channel, message } => {
                out.put_u8(NODE_TAGS + 173);
                out.put_u32(origin.point.0);
                out.put_u64(origin.term);
                out.put_u64(ticket.unwrap_or(0));
                out.put_u8(*is_shard as u8);
                out.put_long(channel);
                out.put(message);
            }
            NodeMessage::Track => out.put_u8(NODE_TAGS + 12),
            NodeMessage::Changed { key } => {
                out.put_u8(NODE_TAGS + 13);
                key.iter().for_each(|key| out.put_key(*key));
            }
            NodeMessage::Publish { is_shard, channel, message } => {
                out.put_u8(NODE_TAGS + 9);
                out.put_u8(*is_shard as u8);
                out.put_long(channel);
                out.put(message);
            }
        }
    }

    /// Decodes the message `bytes`, rejecting trailing bytes.
    #[expect(clippy::too_many_lines, reason = "one arm per message")]
    pub fn read(bytes: &'b [u8]) -> Result<Self, CodecError> {
        let mut reader = Reader::new(bytes);
        let message = match reader.u8()?.checked_sub(NODE_TAGS).ok_or(CodecError::Unknown)? {
            0 => NodeMessage::Consensus(roster_consensus::ConsensusMessage::read(&mut reader)?),
            1 => {
                let (stamp, epoch, settled) = (reader.u64()?, reader.u64()?, reader.u64()?);
                let flushed = Flushed::read(&mut reader)?;
                NodeMessage::Status { stamp, epoch, settled, flushed, hot: reader.rest() }
            }
            2 => {
                let (epoch, cursor, bytes_max) = (reader.u64()?, reader.u64()?, reader.u32()?);
                NodeMessage::Pull { epoch, cursor, bytes_max }
            }
            3 => {
                let (epoch, cursor) = (reader.u64()?, reader.u64()?);
                let more = reader.u8()?;
                let next = reader.u64()?;
                let next = (more == 1).then_some(next);
                let expected_bytes = reader.u64()?;
                NodeMessage::Pulled { epoch, cursor, next, expected_bytes, merges: reader.rest() }
            }
            4 => {
                let (round, stamp) = (reader.u64()?, reader.u64()?);
                let (cutoff, horizon) = (Version(reader.u64()?), Version(reader.u64()?));
                NodeMessage::Compare { round, stamp, cutoff, horizon, segments: reader.rest() }
            }
            5 => {
                let (round, complete) = (reader.u64()?, reader.u8()? == 1);
                let (segments, entries) = (reader.long()?, reader.rest());
                NodeMessage::Listing { round, segments, complete, entries }
            }
            6 => NodeMessage::Want { round: reader.u64()?, keys: reader.rest() },
            7 => NodeMessage::Compared { round: reader.u64()? },
            8 => NodeMessage::Flush { flushed: Flushed::read(&mut reader)? },
            9 => {
                let (is_shard, channel) = (reader.u8()? == 1, reader.long()?);
                NodeMessage::Publish { is_shard, channel, message: reader.rest() }
            }
            10 => NodeMessage::HotKeys { rates: reader.rest() },
            11 => {
                let [since, until] = [reader.u64()?, reader.u64()?].map(Instant::from_millis);
                NodeMessage::Replicated { since, until }
            }
            12 => NodeMessage::Track,
            13 => {
                NodeMessage::Changed { key: (reader.left() > 0).then(|| reader.key()).transpose()? }
            }
            14 => {
                let member = RosterMember::read(&mut reader)?;
                NodeMessage::Brings(Box::new((member, RecoveryMetadata::read(&mut reader)?)))
            }
            15 => {
                let (lineage, before) = (reader.u64()?, Instant::from_millis(reader.u64()?));
                let [horizon, ended] = [reader.u64()?, reader.u64()?].map(Instant::from_millis);
                NodeMessage::Horizon { lineage, before, gap: TombstoneGap { horizon, ended } }
            }
            24 => NodeMessage::Wait(WaitNote::read(&mut reader)?),
            160 => {
                let (ticket, flushed) = (reader.u64()?, Flushed::read(&mut reader)?);
                NodeMessage::FlushRequest { ticket, flushed }
            }
            163 => {
                let pressure = MemoryPressure::ALL.get(usize::from(reader.u8()?));
                NodeMessage::Memory(*pressure.ok_or(CodecError::Unknown)?)
            }
            161 => {
                NodeMessage::FlushReply { ticket: reader.u64()?, newest: Version(reader.u64()?) }
            }
            162 => {
                let [time, system] = [reader.u64()?, reader.u64()?].map(Instant::from_millis);
                NodeMessage::Clock { time, system }
            }
            164 => NodeMessage::Usage(NodeUsage::read(&mut reader)?),
            165 => NodeMessage::Condition(NodeCondition::read(&mut reader)?),
            166 => NodeMessage::LoadedLog(LoadedLog::read(&mut reader)?),
            167 => NodeMessage::DelayedFlushes(DelayedFlushes::read(&mut reader)?),
            170 => {
                let (ticket, is_shard, channel) =
                    (reader.u64()?, reader.u8()? == 1, reader.long()?);
                NodeMessage::CountedPublish { ticket, is_shard, channel, message: reader.rest() }
            }
            171 => NodeMessage::Query { ticket: reader.u64()?, body: reader.rest() },
            172 => NodeMessage::QueryReply { ticket: reader.u64()?, body: reader.rest() },
            173 => NodeMessage::OrderedPublish {
                origin: MessageOrigin { point: Point(reader.u32()?), term: reader.u64()? },
                ticket: Some(reader.u64()?).filter(|it| *it != 0),
                is_shard: reader.u8()? == 1,
                channel: reader.long()?,
                message: reader.rest(),
            },
            180 => NodeMessage::HasDirtyRecords { ticket: reader.u64()? },
            181 => NodeMessage::WorkReport { key: reader.key()?, report: reader.rest() },
            152 => NodeMessage::Leave(LeaveMessage::read(&mut reader)?),
            155 => NodeMessage::Migration {
                stamp: reader.u64()?,
                message: MigrationMessage::read(&mut reader)?,
            },
            154 => NodeMessage::SystemClock(Instant::from_millis(reader.u64()?)),
            153 => NodeMessage::PromiseFloor(Version(reader.u64()?)),
            _ => return Err(CodecError::Unknown),
        };
        reader.end()?;
        Ok(message)
    }
}
