//! Chains: the requests of one command within a transaction, where later requests depend on the
//! results of earlier requests.
//!
//! | command | links |
//! | --- | --- |
//! | `RENAMENX a b` | take `a`, vacant `b`, put `b`, then delete `a` |
//! | `MSETNX a 1 b 2` | vacant `a`, vacant `b`, then store `a`, then store `b` |
//! | `BITOP OR c a b` | bits `a`, bits `b`, put `c` |
//! | `BLPOP a b 0` | pop `a`, pop `b` |
//!
//! Every link (one request of a chain) has a response, so responses can be matched to links by
//! counting. The response is a miss unless the link decides the command's result. Links after a
//! link that ends the chain are not executed.

use crate::call::BitOperation;

/// The place of a request in a chain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Link {
    /// What it does.
    pub kind: LinkKind,
    /// A chain begins with it.
    pub is_first: bool,
}

/// What a link does with its key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LinkKind {
    /// The chain carries its value, with flags and deadline. If there is none, it ends as not found.
    Take,
    /// Its bits are combined with those that the chain carries.
    Bits(BitOperation),
    /// If it has a value, the chain ends as not stored.
    Vacant,
    /// The request, a store, gets what the chain carries.
    Put,
    /// The request, a store or a deletion, is executed unchanged. The chain ends if the request
    /// fails.
    Then,
    /// The request asks for an element. The chain ends with the first one.
    Pop,
}

impl Link {
    /// By their codes, which nodes exchange.
    const KINDS: [LinkKind; 9] = [
        LinkKind::Take,
        LinkKind::Vacant,
        LinkKind::Put,
        LinkKind::Then,
        LinkKind::Pop,
        LinkKind::Bits(BitOperation::And),
        LinkKind::Bits(BitOperation::Or),
        LinkKind::Bits(BitOperation::Xor),
        LinkKind::Bits(BitOperation::Not),
    ];

    /// All that there can be.
    pub fn all() -> impl Iterator<Item = Self> {
        (0..).map_while(Self::from_code)
    }

    pub(super) fn code(self) -> u8 {
        let kind = Self::KINDS.iter().position(|kind| *kind == self.kind).expect("all are listed");
        2 * kind as u8 + u8::from(self.is_first)
    }

    pub(super) fn from_code(code: u8) -> Option<Self> {
        Some(Self { kind: *Self::KINDS.get(usize::from(code / 2))?, is_first: code % 2 == 1 })
    }
}
