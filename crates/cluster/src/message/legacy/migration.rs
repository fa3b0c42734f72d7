//! The messages with which a cluster moves from coordinators to the replicated log. Each names the roster under which
//! that runs, by its digest.

use ringlane_types::wire::{CodecError, Reader, Writer};

/// How far a core, a node or the whole cluster is in a migration. No stage is taken back.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum MigrationStage {
    /// It compares its keys with the other replicas, while clients go on.
    #[default]
    Comparing,
    /// Only recent changes are left to compare.
    Compared,
    /// It begins no request, and all replicas have the results of its earlier ones.
    Quiet,
    /// The other replicas have all that it has, and it stores nothing more.
    Equal,
    /// It has lost track of its changes, so the roster has to cancel the migration.
    Failed,
}

/// One message about a migration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MigrationMessage<'b> {
    /// Between managers: all cores of the sender have reached this stage.
    Reached(MigrationStage),
    /// Between cores: report what you hold of these keys, and send the records that are newer.
    Compare {
        /// Returned in the reply.
        ticket: u64,
        /// Each key, with the sender's state of it.
        entries: &'b [u8],
    },
    /// The reply to that.
    Held {
        /// That of the request.
        ticket: u64,
        /// For each key, its state: the version, whether it has a value, and whether it may be evicted.
        /// Empty if the sender has yet to begin.
        states: &'b [u8],
    },
}

impl<'b> MigrationMessage<'b> {
    pub(crate) fn write_fields(&self, out: &mut Vec<u8>) {
        let (tag, number, rest) = match *self {
            Self::Reached(stage) => (0, stage as u64, &[][..]),
            Self::Compare { ticket, entries } => (1, ticket, entries),
            Self::Held { ticket, states } => (2, ticket, states),
        };
        out.put_u8(tag);
        out.put_u64(number);
        out.put(rest);
    }

    pub(crate) fn read(reader: &mut Reader<'b>) -> Result<Self, CodecError> {
        use MigrationStage::{Compared, Comparing, Equal, Failed, Quiet};
        match (reader.u8()?, reader.u64()?) {
            (0, stage @ 0..5) => {
                Ok(Self::Reached([Comparing, Compared, Quiet, Equal, Failed][stage as usize]))
            }
            (1, ticket) => Ok(Self::Compare { ticket, entries: reader.rest() }),
            (2, ticket) => Ok(Self::Held { ticket, states: reader.rest() }),
            _ => Err(CodecError::Unknown),
        }
    }
}
