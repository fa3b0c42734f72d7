//! A group's log: one stream of writes for each core.

/// The cores of a node.
pub(crate) const CORES: usize = 2;
/// Maximum writes of a behaviour.
pub(crate) const WRITES_MAX: usize = 3;

/// A write or transaction, numbered from 1 in the order of execution.
pub(crate) type WriteId = u8;

/// The entries of one core, followed by zeros.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Stream([WriteId; WRITES_MAX]);

impl Stream {
    pub(crate) fn entries(self) -> impl Iterator<Item = WriteId> {
        self.0.into_iter().take_while(|id| *id != 0)
    }

    fn len(self) -> u8 {
        self.entries().count() as u8
    }

    pub(crate) fn contains(self, id: WriteId) -> bool {
        self.0.contains(&id)
    }

    pub(crate) fn push(&mut self, id: WriteId) {
        self.0[usize::from(self.len())] = id;
    }

    fn prefix(mut self, length: u8) -> Self {
        self.0[length.into()..].fill(0);
        self
    }

    pub(crate) fn is_prefix_of(self, other: Self) -> bool {
        other.prefix(self.len()) == self
    }
}

/// The number of entries of each stream.
pub(crate) type Position = [u8; CORES];

/// Whether `position` includes all of `other`.
pub(crate) fn reaches(position: Position, other: Position) -> bool {
    (0..CORES).all(|core| position[core] >= other[core])
}

/// The streams of all cores. A transaction over several cores is an entry in each of their streams.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Log(pub(crate) [Stream; CORES]);

impl Log {
    pub(crate) fn end(self) -> Position {
        self.0.map(Stream::len)
    }

    pub(crate) fn up_to(self, position: Position) -> Self {
        Self(std::array::from_fn(|core| self.0[core].prefix(position[core])))
    }

    pub(crate) fn is_prefix_of(self, other: Self) -> bool {
        other.up_to(self.end()) == self
    }

    /// The longer stream of each core.
    pub(crate) fn merged(self, other: Self) -> Self {
        Self(std::array::from_fn(|core| {
            std::cmp::max_by_key(other.0[core], self.0[core], |stream| stream.len())
        }))
    }

    /// Whether `position` lies within no transaction.
    pub(crate) fn is_whole_at(self, position: Position) -> bool {
        let ([first, second], [before_first, before_second]) = (self.0, self.up_to(position).0);
        let mut shared = first.entries().filter(|id| second.contains(*id));
        shared.all(|id| before_first.contains(id) == before_second.contains(id))
    }
}
