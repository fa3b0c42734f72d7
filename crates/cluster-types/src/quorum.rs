//! Replication factor, read and write quorums, and the guarantees that follow from them.

use ringlane_types::request::Consistency;
use ringlane_types::wire::{CodecError, Reader, Writer};

/// How many replicas store a key and how many must participate in an operation. Always valid: no
/// quorum is zero or above the number of replicas.
///
/// A cluster's guarantees, and how it copies ranges, follow from the quorums that all its nodes
/// were started with. The roster can raise the quorums, which is as if every client asked for more:
/// neither raising them nor reverting that breaks a guarantee. Rejected alternative: going below
/// the startup quorums, since a smaller read quorum would miss earlier writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Replication {
    replicas: u8,
    write_quorum: u8,
    read_quorum: u8,
    /// The quorums in effect, which are at least the startup quorums.
    writes: u8,
    reads: u8,
    /// Other nodes stand in for dead ones although the quorums overlap.
    stand_ins: bool,
}

/// The quorums that the members have agreed on.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AgreedQuorums {
    /// The number of quorum changes so far; a request that reuses a number has no effect.
    pub number: u64,
    /// Replicas that must acknowledge a write; 0 for the startup value.
    pub write: u8,
    /// Replicas that must reply to a read; 0 for the startup value.
    pub read: u8,
}

impl AgreedQuorums {
    /// Appends the three numbers to a message.
    pub fn write_to(self, out: &mut impl Writer) {
        out.put_u64(self.number);
        out.put_u8(self.write);
        out.put_u8(self.read);
    }

    /// Reads what [`Self::write_to`] has appended.
    pub fn read_from(reader: &mut Reader<'_>) -> Result<Self, CodecError> {
        Ok(Self { number: reader.u64()?, write: reader.u8()?, read: reader.u8()? })
    }
}

impl Default for Replication {
    fn default() -> Self {
        Self { replicas: 1, write_quorum: 1, read_quorum: 1, writes: 1, reads: 1, stand_ins: false }
    }
}

impl Replication {
    /// Creates a setting with `replicas` replicas, of which `write_quorum` must acknowledge a write
    /// and `read_quorum` must reply to a read. Returns `None` if a quorum is zero or above the
    /// number of replicas, or if that number is not 1 to 8.
    pub const fn new(replicas: u8, write_quorum: u8, read_quorum: u8) -> Option<Self> {
        if replicas >= 1
            && replicas as usize <= ringlane_ring::REPLICAS_MAX
            && write_quorum >= 1
            && write_quorum <= replicas
            && read_quorum >= 1
            && read_quorum <= replicas
        {
            Some(Self {
                replicas,
                write_quorum,
                read_quorum,
                writes: write_quorum,
                reads: read_quorum,
                stand_ins: false,
            })
        } else {
            None
        }
    }

    /// Lets other nodes stand in for dead ones, so that the cluster is not strict.
    #[must_use]
    pub const fn with_stand_ins(self) -> Self {
        Self { stand_ins: self.stand_ins || self.is_strict(), ..self }
    }

    /// Whether the cluster would be strict without [`Replication::with_stand_ins`].
    pub const fn waives_strictness(self) -> bool {
        self.stand_ins
    }

    /// Applies these quorums, each clamped between its startup value and the number of replicas.
    #[must_use]
    pub fn with_quorums(self, write: u8, read: u8) -> Self {
        let writes = write.clamp(self.write_quorum, self.replicas);
        Self { writes, reads: read.clamp(self.read_quorum, self.replicas), ..self }
    }

    /// The quorums that the node has started with.
    #[must_use]
    pub fn configured(self) -> Self {
        self.with_quorums(0, 0)
    }

    /// Applies the agreed quorums.
    #[must_use]
    pub fn as_agreed(self, agreed: AgreedQuorums) -> Self {
        self.with_quorums(agreed.write, agreed.read)
    }

    /// The quorums by which a cluster of this link version runs. With groups, reads are linearizable at any strict
    /// quorums, but every write needs a read quorum too. So one that the nodes were started with counts only up to
    /// the write quorum, as far as the two still overlap.
    #[must_use]
    pub fn at_link_version(self, link_version: u16) -> Self {
        if !crate::link::has_groups(link_version) || self.reads > self.read_quorum {
            return self;
        }
        let needed = self.write_quorum.max(self.replicas + 1 - self.write_quorum);
        let read_quorum = self.read_quorum.min(needed);
        Self { read_quorum, reads: read_quorum, ..self }
    }

    /// Replicas of each key.
    pub const fn replicas(self) -> u8 {
        self.replicas
    }

    /// Replicas that must acknowledge a write.
    #[expect(clippy::misnamed_getters, reason = "what is in effect, not what the flags said")]
    pub const fn write_quorum(self) -> u8 {
        self.writes
    }

    /// Replicas that must reply to a read.
    #[expect(clippy::misnamed_getters, reason = "what is in effect, not what the flags said")]
    pub const fn read_quorum(self) -> u8 {
        self.reads
    }

    /// Replicas that must be alive for both reads and writes to be served.
    pub fn larger_quorum(self) -> u8 {
        self.writes.max(self.reads)
    }

    /// Every read quorum shares a replica with every write quorum, and there is more than one
    /// replica: the cluster then gives the guarantee of `docs/guarantees.md` and refuses an
    /// operation rather than break it. Otherwise availability comes first: other nodes stand in for
    /// dead ones.
    pub const fn is_strict(self) -> bool {
        self.replicas > 1 && self.write_quorum + self.read_quorum > self.replicas && !self.stand_ins
    }

    /// How many replicas must hold a write for every read quorum to contain one of them.
    pub const fn commit_quorum(self) -> u8 {
        self.replicas + 1 - self.read_quorum
    }

    /// How many replicas hold every acknowledged write, whatever quorums have been agreed on.
    pub const fn copies_at_least(self) -> usize {
        self.write_quorum as usize
    }

    /// Whether the `read` replicas that replied to a read may include none of the replicas that
    /// acknowledged a write. A stand-in starts without any.
    pub const fn may_miss_writes(self, read: u8) -> bool {
        read + self.write_quorum <= self.replicas || self.stand_ins && read < self.replicas
    }

    /// Every two write quorums share a replica, so that a write meets every acknowledged one.
    pub const fn writes_meet(self) -> bool {
        2 * self.write_quorum > self.replicas
    }

    /// How many of an old set's `present` replicas must have left it before a new set may
    /// acknowledge writes: enough that the remaining replicas form no read quorum.
    pub const fn fences_needed(self, present: usize) -> usize {
        let fences = (present + 1).saturating_sub(self.read_quorum as usize);
        assert!(present - fences < self.read_quorum as usize, "the others are no read quorum");
        fences
    }

    /// How many of an old set's `present` replicas a new replica must copy from before it counts
    /// for reads: enough to intersect every acknowledged write, and every operation under the old
    /// set. If the old set is too small, writes may predate it, and one of their holders may be
    /// gone.
    pub const fn copies_needed(self, present: usize) -> usize {
        let copies = (self.replicas + 1 - self.write_quorum) as usize;
        let copies = if copies < present { copies } else { present };
        let fences = self.fences_needed(present);
        let needed = if copies > fences { copies } else { fences };
        assert!(needed <= present, "nobody is waited for who is not there");
        assert!(
            needed + self.write_quorum as usize > self.replicas as usize || needed == present,
            "every acknowledged write is among the copies"
        );
        needed
    }

    /// Whether a dead node's data can be re-replicated from the other replicas while the node may
    /// still return. If the node could form a quorum by itself, that is safe only once it is gone
    /// for good.
    pub const fn replaces_dead(self) -> bool {
        let others = (self.replicas - 1) as usize;
        self.replicas > 1 && (!self.is_strict() || self.copies_needed(others + 1) <= others)
    }

    /// Acknowledgements that a write with this consistency needs.
    pub const fn writes_for(self, consistency: Consistency) -> u8 {
        self.needed(consistency, self.writes)
    }

    /// Replies that a read with this consistency needs.
    pub const fn reads_for(self, consistency: Consistency) -> u8 {
        self.needed(consistency, self.reads)
    }

    const fn needed(self, consistency: Consistency, configured: u8) -> u8 {
        let needed = match consistency {
            Consistency::Configured | Consistency::Stale => configured,
            Consistency::One => 1,
            Consistency::Quorum => self.replicas / 2 + 1,
            Consistency::All => self.replicas,
        };
        assert!(needed >= 1 && needed <= self.replicas, "a quorum is possible and never empty");
        needed
    }
}

const _: () = {
    // What docs/reference/quorums.md promises of the usual configurations.
    let usual = Replication::new(3, 2, 2).expect("valid");
    assert!(usual.is_strict() && usual.writes_meet() && !usual.may_miss_writes(2));
    let one_copy = Replication::new(1, 1, 1).expect("valid");
    assert!(!one_copy.is_strict() && one_copy.writes_meet() && !one_copy.may_miss_writes(1));
    assert!(Replication::new(2, 3, 1).is_none() && Replication::new(2, 1, 0).is_none());
};

#[cfg(test)]
mod tests {
    use super::*;

    fn all() -> impl Iterator<Item = Replication> {
        (0..=9)
            .flat_map(|n| (0..=9).flat_map(move |w| (0..=9).map(move |r| (n, w, r))))
            .filter_map(|(n, w, r)| Replication::new(n, w, r))
    }

    #[test]
    fn a_quorum_is_never_zero_nor_above_the_replicas() {
        assert!(Replication::new(3, 4, 1).is_none());
        assert!(Replication::new(3, 0, 1).is_none());
        assert!(Replication::new(0, 0, 0).is_none());
        assert!(Replication::new(9, 1, 1).is_none());
        for replication in all() {
            for consistency in
                [Consistency::Configured, Consistency::One, Consistency::Quorum, Consistency::All]
            {
                let allowed = 1..=replication.replicas();
                assert!(allowed.contains(&replication.writes_for(consistency)));
                assert!(allowed.contains(&replication.reads_for(consistency)));
            }
        }
    }

    #[test]
    fn copies_meet_every_acknowledged_write_and_fences_leave_no_read_quorum() {
        for replication in all() {
            let present = replication.replicas() as usize;
            let write_quorum = replication.write_quorum() as usize;
            let read_quorum = replication.read_quorum() as usize;
            assert!(replication.copies_needed(present) + write_quorum > present);
            assert!(present - replication.fences_needed(present) < read_quorum);
            assert!(replication.copies_needed(present) <= present);
        }
    }

    #[test]
    fn the_usual_three_two_two_is_strict_and_one_copy_is_not() {
        let usual = Replication::new(3, 2, 2).unwrap();
        assert!(usual.is_strict() && usual.writes_meet());
        assert_eq!((usual.fences_needed(3), usual.copies_needed(3)), (2, 2));
        assert_eq!(usual.copies_needed(2), 2, "the third may have gone with all but one copy");
        assert!(!Replication::default().is_strict());
        assert!(!Replication::new(3, 1, 2).unwrap().is_strict());
        let slow_reads = Replication::new(3, 1, 3).unwrap();
        assert!(slow_reads.is_strict() && !slow_reads.writes_meet());
    }
}
