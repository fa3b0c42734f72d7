//! A lease's *placeholder*: the empty item that stands for a missing key while a client loads its
//! value. It is a miss for every request except the meta commands and the lease's own.
//!
//! A placeholder is an empty string with the client flags [`FLAGS`] and a won or stale mark. Links,
//! snapshots and logs already carry all three, so none of their formats knows of placeholders. The
//! marks alone would not do: a real empty value has the same ones during its refresh.
//!
//! For the same reason, a request shows its origin only in options that otherwise have no effect:
//!
//! | Command | Option |
//! | --- | --- |
//! | `ms` | [`Store::refusal_removes`](crate::request::Store::refusal_removes), even with a condition |
//! | `md` | A deadline, unless it invalidates or empties |
//! | `ma` | A comparison, with 0 if the client gave none |
//! | MARK_STALE, which is otherwise `md I` | The new CAS token 0 |
//! | The renewal of a lease, which otherwise appends nothing | The client flags [`FLAGS`] |

use crate::request::{Hit, Marks, Operation, Purpose, Store, StoreMode};
use crate::time::Deadline;

/// The client flags with which a placeholder is stored. No client is shown them.
pub const FLAGS: u32 = 0xf1ea_5ed7;
/// The client flags of the empty item with which the client library caches an absence.
pub const ABSENCE_FLAGS: u32 = 1 << 27;

/// Whether a string with these stored marks, client flags and length is a placeholder.
#[inline]
pub const fn is_placeholder(marks: u8, flags: u32, value_bytes: usize) -> bool {
    flags == FLAGS && value_bytes == 0 && marks & (Marks::WON_BIT | Marks::STALE_BIT) != 0
}

/// What an operation makes of a placeholder.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Encounter {
    /// The operation finds an empty item.
    Finds,
    /// The operation finds nothing, and the lease stays.
    Misses,
    /// The operation removes the placeholder and then finds nothing. A write may have outdated
    /// what the lease's holder is loading, so that value must not be stored.
    Revokes,
}

impl Operation<'_> {
    /// What this operation makes of a placeholder that has `version`.
    pub fn encounter(&self, version: u64) -> Encounter {
        // The holder of an earlier lease must not end the current one.
        let guarded = |given| if given == version { Encounter::Finds } else { Encounter::Misses };
        match *self {
            Operation::Get(get)
                if get.lease || get.vivify.is_some() || get.purpose == Purpose::Describe =>
            {
                Encounter::Finds
            }
            Operation::Get(_) => Encounter::Misses,
            Operation::Store(store) => match (store.mode, store.compare) {
                _ if store.refusal_removes => Encounter::Finds,
                (_, Some(given)) if store.renews_lease() => guarded(given),
                (StoreMode::Set, None) => Encounter::Finds,
                (StoreMode::Set | StoreMode::Replace, Some(given)) => guarded(given),
                _ => Encounter::Revokes,
            },
            Operation::Delete(delete) => {
                let is_meta = match delete.invalidate {
                    true => delete.cas != Some(0),
                    false => delete.deadline.is_some() || delete.empty.is_some(),
                };
                match delete.compare {
                    _ if is_meta => Encounter::Finds,
                    Some(given) => guarded(given),
                    None => Encounter::Revokes,
                }
            }
            Operation::Arithmetic(sum) if sum.compare == Some(0) => Encounter::Finds,
            _ if self.may_change() => Encounter::Revokes,
            _ => Encounter::Misses,
        }
    }
}

impl Store<'_> {
    /// Renews the lease of the item that has `version`. The item gets a new version and keeps its
    /// marks. Only a placeholder gets the `deadline`.
    pub const fn renewal(version: u64, deadline: Deadline) -> Self {
        let mode = StoreMode::Append;
        let compare = Some(version);
        Self { mode, flags: FLAGS, deadline, compare, refusal_removes: false, ..Self::set(b"") }
    }

    /// Whether this is a [renewal](Self::renewal).
    #[inline]
    pub fn renews_lease(&self) -> bool {
        self.mode == StoreMode::Append && self.flags == FLAGS && !self.refusal_removes
    }

    /// Whether the store needs an existing value, and the item with these client flags and this
    /// length only records an absence.
    #[inline]
    pub fn misses_absence(&self, flags: u32, value_bytes: usize) -> bool {
        flags == ABSENCE_FLAGS
            && value_bytes == 0
            && matches!(self.mode, StoreMode::Replace | StoreMode::Append | StoreMode::Prepend)
            && self.compare.is_none()
            && self.vivify.is_none()
            && !self.refusal_removes
    }
}

impl Hit<'_> {
    /// Whether the item is a placeholder.
    #[inline]
    pub fn is_placeholder(&self) -> bool {
        let marks = [Marks::WON, Marks::WIN_SENT, Marks::STALE];
        self.flags == FLAGS && self.value_bytes == 0 && marks.iter().any(|it| self.marks.has(*it))
    }
}
