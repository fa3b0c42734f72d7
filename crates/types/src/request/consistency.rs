//! The consistency level of a request: how many replicas (one, a quorum or all) must agree before
//! the reply is sent.

/// How many replicas must agree before the reply is sent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[repr(u8)]
pub enum Consistency {
    /// As configured for the cluster.
    #[default]
    Configured = 0,
    /// One replica.
    One = 1,
    /// More than half of them.
    Quorum = 2,
    /// All of them.
    All = 3,
    /// As configured; but a read that finds no quorum takes what one replica has, marked
    /// [`Marks::UNCONFIRMED`](crate::request::Marks::UNCONFIRMED).
    Stale = 4,
}

impl Consistency {
    /// The number of consistency levels.
    pub const COUNT: usize = 5;

    /// The consistency with this code.
    pub const fn from_code(code: u8) -> Option<Self> {
        match code {
            0 => Some(Self::Configured),
            1 => Some(Self::One),
            2 => Some(Self::Quorum),
            3 => Some(Self::All),
            4 => Some(Self::Stale),
            _ => None,
        }
    }

    /// Returns the level that clients select by this name.
    pub fn named(name: &[u8]) -> Option<Self> {
        match name {
            b"default" => Some(Self::Configured),
            b"one" => Some(Self::One),
            b"quorum" => Some(Self::Quorum),
            b"all" => Some(Self::All),
            b"stale" => Some(Self::Stale),
            _ => None,
        }
    }

    /// Whether the level uses the cluster's configured quorums.
    pub const fn is_configured(self) -> bool {
        matches!(self, Self::Configured | Self::Stale)
    }
}
