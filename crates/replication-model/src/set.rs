//! Small sets, for the models of groups and of the migration.

/// A set of nodes, arcs or writes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Set(pub(crate) u8);

impl Set {
    pub(crate) fn has(self, element: usize) -> bool {
        self.0 & 1 << element != 0
    }

    pub(crate) fn with(self, element: usize) -> Self {
        Self(self.0 | 1 << element)
    }

    pub(crate) fn includes(self, other: Self) -> bool {
        self.0 & other.0 == other.0
    }

    pub(crate) fn first(self) -> usize {
        self.0.trailing_zeros() as usize
    }

    pub(crate) fn count(self) -> u32 {
        self.0.count_ones()
    }

    pub(crate) fn iter(self) -> impl Iterator<Item = usize> {
        (0..(u8::BITS - self.0.leading_zeros()) as usize).filter(move |it| self.has(*it))
    }

    pub(crate) fn filter(self, keeps: impl Fn(usize) -> bool) -> Self {
        self.iter().filter(|it| keeps(*it)).fold(Self(0), Self::with)
    }
}
