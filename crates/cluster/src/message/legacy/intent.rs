//! Messages that decide the outcome of an intent, a multi-key write that has not committed yet.
//!
//! The messages require version 18 of the inter-node protocol.

use crate::message::{Entry, behind_length};
use ringlane_cluster_types::identity::{Boot, NodeKey};
use ringlane_cluster_types::version::Version;
use ringlane_types::key::Key;
use ringlane_types::wire::{CodecError, Reader, Writer};

const COMMIT: u8 = 31;
const INQUIRE: u8 = 32;
pub(crate) const REPORT: u8 = 33;
const STAGE: u8 = 34;

/// One message about the intents of a hash tag.
#[derive(Clone, Debug)]
pub enum IntentMessage<'b> {
    /// The transaction has committed.
    Commit {
        /// The transaction's version.
        version: Version,
        /// One of the transaction's keys.
        key: Key<'b>,
    },
    /// Asks a replica to refuse late writes of some keys, and to report what it holds of them.
    Inquire {
        /// Returned in the report.
        ticket: u64,
        /// A list of [`Entry`]: each key, with the newest version to refuse.
        entries: &'b [u8],
    },
    /// The reply to [`IntentMessage::Inquire`].
    Report {
        /// The ticket of the inquiry.
        ticket: u64,
        /// The first key of the inquiry.
        key: Key<'b>,
        /// What the replica holds.
        report: ReplicaReport,
    },
    /// Asks for a piece of a large collection that an undecided transaction has written.
    Stage {
        /// Returned with each piece.
        ticket: u64,
        /// The number of the piece.
        piece: u32,
        /// The transaction's version.
        version: Version,
        /// The collection's key.
        key: Key<'b>,
    },
}

/// What a replica holds of the keys of an inquiry.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReplicaReport {
    /// The digest of the replica's view.
    pub stamp: u64,
    /// The replica's own intents on the tag, except those that it has discarded as their coordinator.
    pub intents: Vec<Version>,
    /// The state of each key, in the order of the inquiry.
    pub keys: Vec<KeyReport>,
    /// How many of `sources` the replica must still copy the keys from before it joins a quorum.
    pub sources_needed: u8,
    /// The former holders that the replica has not copied from.
    pub sources: Vec<(NodeKey, Boot)>,
    /// The replica's sightings of earlier versions of the keys.
    pub sightings: Vec<Sighting>,
}

/// A version that was seen at another node, or was seen to commit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Sighting {
    /// The version.
    pub version: Version,
    /// The node that held it; `None` if it has committed.
    pub holder: Option<NodeKey>,
}

/// The state of one key at a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyReport {
    /// The version in the store.
    pub stored: Version,
    /// The newest version that is no intent. The replica can send it only if it is `stored`.
    pub decided: Version,
}

impl<'b> IntentMessage<'b> {
    /// Whether `message` is an `IntentMessage`.
    #[inline]
    pub fn is_one(message: &[u8]) -> bool {
        matches!(message.first(), Some(COMMIT..=STAGE))
    }

    /// Appends the message with a length prefix.
    pub fn write(&self, out: &mut Vec<u8>) {
        behind_length(out, |out| match *self {
            Self::Commit { version, key } => {
                out.put_u8(COMMIT);
                out.put_u64(version.0);
                out.put_key(key);
            }
            Self::Inquire { ticket, entries } => {
                out.put_u8(INQUIRE);
                out.put_u64(ticket);
                out.put(entries);
            }
            Self::Report { ticket, key, ref report } => {
                out.put_u8(REPORT);
                out.put_u64(ticket);
                out.put_key(key);
                out.put_u64(report.stamp);
                out.put_u8(report.sources_needed);
                put_rows(report.sources.iter().map(|(node, boot)| [node.0, boot.0]), out);
                put_rows(report.intents.iter().map(|version| [version.0]), out);
                put_rows(report.keys.iter().map(|key| [key.stored.0, key.decided.0]), out);
                let row = |it: &Sighting| [it.version.0, it.holder.map_or(0, |node| node.0)];
                put_rows(report.sightings.iter().map(row), out);
            }
            Self::Stage { ticket, piece, version, key } => {
                out.put_u8(STAGE);
                out.put_u64(ticket);
                out.put_u32(piece);
                out.put_u64(version.0);
                out.put_key(key);
            }
        });
    }

    /// Decodes the message `bytes`.
    pub fn read(bytes: &'b [u8]) -> Result<Self, CodecError> {
        let mut reader = Reader::new(bytes);
        let message = match (reader.u8()?, reader.u64()?) {
            (COMMIT, version) => Self::Commit { version: Version(version), key: reader.key()? },
            (INQUIRE, ticket) => {
                let entries = reader.rest();
                Reader::new(entries).longs().try_for_each(|it| Entry::read(it?).map(drop))?;
                Self::Inquire { ticket, entries }
            }
            (REPORT, ticket) => Self::Report {
                ticket,
                key: reader.key()?,
                report: ReplicaReport {
                    stamp: reader.u64()?,
                    sources_needed: reader.u8()?,
                    sources: read_rows(&mut reader, |[node, boot]| (NodeKey(node), Boot(boot)))?,
                    intents: read_rows(&mut reader, |[version]| Version(version))?,
                    keys: read_rows(&mut reader, |[stored, decided]| KeyReport {
                        stored: Version(stored),
                        decided: Version(decided),
                    })?,
                    sightings: read_rows(&mut reader, |[version, node]| Sighting {
                        version: Version(version),
                        holder: (node != 0).then_some(NodeKey(node)),
                    })?,
                },
            },
            (STAGE, ticket) => Self::Stage {
                ticket,
                piece: reader.u32()?,
                version: Version(reader.u64()?),
                key: reader.key()?,
            },
            _ => return Err(CodecError::Unknown),
        };
        reader.end()?;
        Ok(message)
    }
}

/// Appends a count, followed by rows of `N` numbers.
pub fn put_rows<const N: usize>(rows: impl ExactSizeIterator<Item = [u64; N]>, out: &mut Vec<u8>) {
    out.put_u32(rows.len() as u32);
    rows.flatten().for_each(|number| out.put_u64(number));
}

/// Reads what [`put_rows`] has appended.
pub fn read_rows<const N: usize, T>(
    reader: &mut Reader<'_>,
    convert: impl Fn([u64; N]) -> T,
) -> Result<Vec<T>, CodecError> {
    let mut rows = Vec::new();
    for _ in 0..reader.u32()? {
        let mut row = [0; N];
        for number in &mut row {
            *number = reader.u64()?;
        }
        rows.push(convert(row));
    }
    Ok(rows)
}
