//! Estimates the maximum size of a transaction's replies before the transaction executes.

use std::collections::HashMap;

use ahash::RandomState;

use crate::ValueType;
use crate::call::{Call, KeyCommand, integer};
use crate::command::Access;
use crate::hash::KeyHash;
use crate::program::ProgramNeeds;
use crate::request::{Operation, Request, StoreMode};

/// Maximum bytes of a reply without a value, excluding its key.
pub const SHORT_REPLY_BYTES: usize = 64;

/// The highest estimate for one reply, unless it is a whole string. Estimates for collections are
/// far above the usual reply, and would otherwise reserve all connection memory.
pub const ESTIMATE_BYTES_MAX: usize = 1 << 20;

/// Estimates the reply sizes of one transaction's requests, in request order.
#[derive(Debug, Default)]
pub struct ReplySizeEstimate {
    /// By how many bytes earlier requests may have grown the values that later requests read.
    growth: HashMap<KeyHash, usize, RandomState>,
    /// The most that programs may have added to keys.
    gained: HashMap<KeyHash, usize, RandomState>,
    /// The most working memory that any program needs.
    work_bytes_max: usize,
}

impl ReplySizeEstimate {
    /// Prepares for another transaction, and keeps the memory.
    pub fn clear(&mut self) {
        self.growth.clear();
        self.gained.clear();
        self.work_bytes_max = 0;
    }

    /// Returns the maximum reply size of the next program. `keys` are the program's keys, with the
    /// lengths of their values before the transaction. Working memory is counted
    /// [separately](Self::work_bytes_max).
    pub fn program_bytes(
        &mut self,
        needs: &ProgramNeeds,
        keys: impl Iterator<Item = (KeyHash, usize)>,
        most: usize,
    ) -> usize {
        let (mut read, mut target, most) = (0, None, most.min(ESTIMATE_BYTES_MAX));
        for (number, (hash, held)) in keys.enumerate() {
            let of =
                |map: &HashMap<KeyHash, usize, RandomState>| map.get(&hash).copied().unwrap_or(0);
            match needs.target {
                Some((at, times)) if at == number => target = Some((hash, times)),
                _ => read += held + of(&self.growth) + of(&self.gained),
            }
        }
        if let Some((hash, times)) = target {
            let gained = self.gained.entry(hash).or_default();
            *gained = read.saturating_mul(times).min(most).max(*gained);
        }
        let work = read.saturating_mul(needs.work_times).min(needs.work_bytes_max.unwrap_or(most));
        self.work_bytes_max = self.work_bytes_max.max(needs.capacity_min + work);
        read.saturating_mul(needs.reply_times).min(most)
    }

    /// The most working memory that any of the programs needs.
    pub fn work_bytes_max(&self) -> usize {
        self.work_bytes_max
    }

    /// Returns the most bytes by which the next request's reply exceeds a short reply. `bytes` is
    /// the length of the request's message, `held` returns the length of its value before the
    /// transaction, and `most` is the maximum value length.
    pub fn value_bytes(
        &mut self,
        (request, bytes): (&Request<'_>, usize),
        most: usize,
        held: impl FnOnce() -> usize,
    ) -> usize {
        let (is_read, is_list) = returns(&mut { request.operation });
        let is_read = is_read && !request.operation.is_short_write();
        // Each number in the reply is no longer than the arguments that request it.
        let mut expected = if is_list { bytes } else { 0 };
        let capped = most.min(ESTIMATE_BYTES_MAX);
        if is_read {
            let of = |map: &HashMap<KeyHash, usize, RandomState>| {
                map.get(&request.hash).copied().unwrap_or(0)
            };
            let grown = of(&self.growth) + of(&self.gained);
            expected += part_bytes(&request.operation, (held() + grown).min(most), capped);
        }
        if let Some((bytes, keeps_rest)) = growth(&request.operation, bytes, capped) {
            let grown = self.growth.entry(request.hash).or_default();
            *grown = bytes + if keeps_rest { *grown } else { 0 };
        }
        expected
    }
}

/// The largest factor by which an element grows in a reply. The worst case is a one-byte element
/// whose length is not stored.
const MEMBER_TIMES: usize = 7;

/// Returns whether the reply contains the value, and whether it is a list of numbers.
fn returns(operation: &mut Operation<'_>) -> (bool, bool) {
    match operation {
        Operation::Call(call) => (
            call.function.returns_value()
                || matches!(call.function, KeyCommand::GetRange | KeyCommand::Dump)
                || call.function.value_type() != ValueType::String,
            matches!(call.function, KeyCommand::BitField | KeyCommand::BitFieldRead),
        ),
        other => (other.reply_limit().is_some(), false),
    }
}

/// Returns the most bytes that a read's reply may contain for a value of at most `value_bytes`
/// bytes. `most` is the maximum value length.
fn part_bytes(operation: &Operation<'_>, value_bytes: usize, most: usize) -> usize {
    let Operation::Call(call) = operation else { return value_bytes };
    if call.function.value_type() != ValueType::String {
        return element_bytes(call, value_bytes).min(most);
    }
    if call.function == KeyCommand::Dump {
        // The value may be a collection. A dump above this limit is refused.
        return (value_bytes.saturating_mul(MEMBER_TIMES)).min(most + (64 << 10))
            + SHORT_REPLY_BYTES;
    }
    if call.function != KeyCommand::GetRange {
        return value_bytes;
    }
    let mut bounds = { call.arguments }.map(integer);
    match (bounds.next().flatten(), bounds.next().flatten()) {
        // Both count from the same end: the value's length does not matter.
        (Some(first), Some(last)) if (first < 0) == (last < 0) => {
            let bytes = last.saturating_sub(first).saturating_add(1);
            value_bytes.min(bytes.max(0) as usize)
        }
        _ => value_bytes,
    }
}

/// Like `part_bytes`, for a collection, of which one element may be requested repeatedly.
fn element_bytes(call: &Call<'_>, value_bytes: usize) -> usize {
    use KeyCommand::*;
    let times = |count: usize, bytes: usize| count.saturating_mul(bytes + SHORT_REPLY_BYTES);
    match (call.function, { call.arguments }.next().and_then(integer)) {
        (HMGet | HGetEx | HGetDel, _) => times(call.arguments.count(), value_bytes),
        (SMIsMember | ZMScore | GeoHash, _) => times(call.arguments.count(), 0),
        (GeoPos, _) => times(call.arguments.count(), SHORT_REPLY_BYTES),
        // A nine-byte geo member can produce four numbers in the reply.
        (GeoSearch | GeoRadius | GeoRadiusByMember, _) => value_bytes.saturating_mul(16),
        (HRandField | SRandMember | ZRandMember, Some(count @ ..0)) => {
            times(count.unsigned_abs() as usize, value_bytes)
        }
        _ if call.has_many_elements() => value_bytes.saturating_mul(MEMBER_TIMES),
        (HExpire | HPExpire | HExpireAt | HPExpireAt | HPersist, _) => call.arguments.0.len(),
        (HTtl | HPTtl | HExpireTime | HPExpireTime, _) => times(call.arguments.count(), 0),
        (HGet | LIndex | LPop | RPop | SPop | ZPopMin | ZPopMax, _) => value_bytes,
        (HRandField | SRandMember | ZRandMember, _) => value_bytes,
        _ => 0,
    }
}

/// Returns how many bytes an operation with a message of `bytes` bytes may write to a value, and
/// whether the old content is kept in addition. `None` if no later reply grows as a result. `most`
/// is the maximum value length.
fn growth(operation: &Operation<'_>, bytes: usize, most: usize) -> Option<(usize, bool)> {
    let keeps_rest = match operation {
        Operation::Store(store) => matches!(store.mode, StoreMode::Append | StoreMode::Prepend),
        Operation::Call(call) if call.function.value_type() != ValueType::String => {
            return (call.function.access() != Access::Read).then_some((bytes, true));
        }
        Operation::Call(call) => {
            let at =
                || { call.arguments }.next().and_then(integer).map_or(0, |at| at.max(0) as usize);
            return match call.function {
                KeyCommand::Set => (bytes > SHORT_REPLY_BYTES).then_some((bytes, false)),
                KeyCommand::SetRange => Some((bytes.saturating_add(at()).min(most), true)),
                KeyCommand::SetBit => Some(((at() / 8 + 1).min(most), true)),
                KeyCommand::BitField => Some((most, false)),
                KeyCommand::PfAdd => Some((most.min(16 << 10), true)),
                _ => None,
            };
        }
        _ => return None,
    };
    (keeps_rest || bytes > SHORT_REPLY_BYTES).then_some((bytes, keeps_rest))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::call::{Arguments, Call};
    use crate::request::ReplyLimit;

    #[test]
    fn a_part_counts_as_much_as_it_has() {
        let part = |arguments: &[u8]| {
            let (function, arguments) = (KeyCommand::GetRange, Arguments(arguments));
            let call = Call { function, arguments, reply_limit: ReplyLimit::FULL };
            part_bytes(&Operation::Call(call), 1000, usize::MAX)
        };
        assert_eq!(part(b"$1\r\n0\r\n$1\r\n7\r\n"), 8);
        assert_eq!(part(b"$2\r\n-8\r\n$2\r\n-1\r\n"), 8);
        assert_eq!(part(b"$1\r\n7\r\n$1\r\n0\r\n"), 0);
        assert_eq!(part(b"$1\r\n0\r\n$4\r\n5000\r\n"), 1000);
        assert_eq!(part(b"$1\r\n0\r\n$2\r\n-1\r\n"), 1000);
    }
}
