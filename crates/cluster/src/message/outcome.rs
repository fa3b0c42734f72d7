//! Outcomes of a replica write, a replica read and a forwarded request, and their encoding.

use super::{read_record, write_record};
use ringlane_cluster_types::record::Record;
use ringlane_cluster_types::version::Version;
use ringlane_types::wire::{CodecError, Reader, Writer};

/// The outcome of a write at one replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteOutcome {
    /// The replica has stored the write, or already had it.
    Applied,
    /// The replica holds a newer write.
    Superseded(Version),
    /// The replica holds a write that the writer had not seen.
    Conflict(Version),
    /// The replica may not acknowledge writes of this key yet.
    NotReady,
    /// The replica knows another roster, with this digest.
    OtherView(u64),
    /// The record exceeds the replica's size limit.
    TooLarge,
    /// The replica has no memory for the record.
    NoMemory,
    /// The version is too far in the replica's future.
    ClockAhead,
    /// The replica lacks the large collection's base version, and is catching up.
    Behind,
}

/// What a replica knows about a key.
#[derive(Clone, Copy, Debug)]
pub enum ReadOutcome<'b> {
    /// The replica's record.
    Record(Record<'b>),
    /// The version that the reader already knows.
    Same,
    /// An older version than the reader knows.
    Older(Version),
    /// The replica has no record of the key. If the request names a version, the replica lacks that
    /// one, and may have no memory for it.
    Nothing,
    /// The replica does not hold the key completely yet.
    NotReady,
    /// The replica knows another roster, with this digest.
    OtherView(u64),
    /// Another node has been promised this version, newer than the reader's.
    Promised(Version),
}

/// The outcome of a request that another node was asked to coordinate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ForwardOutcome {
    /// Done; the response follows.
    Replied,
    /// Too few replicas took part. The reply has a version if a write may have been applied.
    QuorumNotReached {
        /// The number of replicas required.
        needed: u8,
        /// The number of replicas reached.
        reached: u8,
    },
    /// The request may or may not have been executed.
    Unknown,
    /// Retry: the views differ, or the node is overloaded. A blind write may have been attempted
    /// under the version of the reply.
    NotBegun,
    /// The write's fixed version is not the newest. The write may have been attempted.
    Outdated,
}

impl WriteOutcome {
    pub(super) fn write(&self, out: &mut Vec<u8>) {
        let (code, number) = match *self {
            WriteOutcome::Applied => (0, 0),
            WriteOutcome::Superseded(version) => (1, version.0),
            WriteOutcome::Conflict(version) => (2, version.0),
            WriteOutcome::NotReady => (3, 0),
            WriteOutcome::OtherView(digest) => (4, digest),
            WriteOutcome::TooLarge => (5, 0),
            WriteOutcome::NoMemory => (6, 0),
            WriteOutcome::ClockAhead => (7, 0),
            WriteOutcome::Behind => (8, 0),
        };
        out.put_u8(code);
        if matches!(code, 1 | 2 | 4) {
            out.put_u64(number);
        }
    }

    pub(super) fn read(reader: &mut Reader<'_>) -> Result<Self, CodecError> {
        Ok(match reader.u8()? {
            0 => WriteOutcome::Applied,
            1 => WriteOutcome::Superseded(Version(reader.u64()?)),
            2 => WriteOutcome::Conflict(Version(reader.u64()?)),
            3 => WriteOutcome::NotReady,
            4 => WriteOutcome::OtherView(reader.u64()?),
            5 => WriteOutcome::TooLarge,
            6 => WriteOutcome::NoMemory,
            7 => WriteOutcome::ClockAhead,
            8 => WriteOutcome::Behind,
            _ => return Err(CodecError::Unknown),
        })
    }
}

impl<'b> ReadOutcome<'b> {
    pub(super) fn write(&self, out: &mut Vec<u8>) {
        match *self {
            ReadOutcome::Record(record) => {
                out.put_u8(0);
                write_record(&record, out);
            }
            ReadOutcome::Same => out.put_u8(1),
            ReadOutcome::Older(version) => {
                out.put_u8(2);
                out.put_u64(version.0);
            }
            ReadOutcome::Nothing => out.put_u8(3),
            ReadOutcome::NotReady => out.put_u8(4),
            ReadOutcome::OtherView(digest) => {
                out.put_u8(5);
                out.put_u64(digest);
            }
            ReadOutcome::Promised(version) => {
                out.put_u8(6);
                out.put_u64(version.0);
            }
        }
    }

    pub(super) fn read(reader: &mut Reader<'b>) -> Result<Self, CodecError> {
        Ok(match reader.u8()? {
            0 => ReadOutcome::Record(read_record(reader)?),
            1 => ReadOutcome::Same,
            2 => ReadOutcome::Older(Version(reader.u64()?)),
            3 => ReadOutcome::Nothing,
            4 => ReadOutcome::NotReady,
            5 => ReadOutcome::OtherView(reader.u64()?),
            6 => ReadOutcome::Promised(Version(reader.u64()?)),
            _ => return Err(CodecError::Unknown),
        })
    }
}

impl ForwardOutcome {
    #[inline]
    pub(super) fn write(&self, out: &mut Vec<u8>) {
        let (code, needed, reached) = match *self {
            ForwardOutcome::Replied => (0, 0, 0),
            ForwardOutcome::QuorumNotReached { needed, reached } => (1, needed, reached),
            ForwardOutcome::Unknown => (2, 0, 0),
            ForwardOutcome::NotBegun => (3, 0, 0),
            ForwardOutcome::Outdated => (4, 0, 0),
        };
        out.put(&[code, needed, reached]);
    }

    #[inline]
    pub(super) fn read(reader: &mut Reader<'_>) -> Result<Self, CodecError> {
        let (code, needed, reached) = (reader.u8()?, reader.u8()?, reader.u8()?);
        Ok(match code {
            0 => ForwardOutcome::Replied,
            1 => ForwardOutcome::QuorumNotReached { needed, reached },
            2 => ForwardOutcome::Unknown,
            3 => ForwardOutcome::NotBegun,
            4 => ForwardOutcome::Outdated,
            _ => return Err(CodecError::Unknown),
        })
    }
}
