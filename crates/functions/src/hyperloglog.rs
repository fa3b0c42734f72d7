//! HyperLogLog (PFADD, PFCOUNT): estimates the number of distinct elements, in a string of at most
//! 12 KiB.
//!
//! The string format and the element hash are those of Redis, so GET and SET can move a value
//! between the two servers:
//!
//! ```text
//! "HYLL" | 0 dense, 1 sparse | 3 zeros | last count, little-endian; its top bit: outdated
//!        | 16,384 registers
//! dense    six bits for each, from the lowest bit on
//! sparse   00xxxxxx: x + 1 zeros    01xxxxxx xxxxxxxx: x + 1 zeros    1vvvvvxx: x + 1 times v + 1
//! ```
//!
//! Redis caches the count in the value. That would make PFCOUNT a write that must be logged and
//! replicated, so recent counts are kept apart instead, by a hash of the value.

use std::borrow::Cow;
use std::ops::Range;

use super::strings::kept;
use super::{CallContext, Change, Item, Outcome, Refusal, TOO_LONG};
use ringlane_types::call::Arguments;
use ringlane_types::data::DataWriter;
use ringlane_types::request::Value;
use twox_hash::XxHash3_128;

/// The cost of a count, in scans of the string: registers are unpacked one by one.
const COUNTING_PASSES: usize = 16;
/// The number of recent counts that are kept.
const COUNTS_KEPT: usize = 1024;
const INDEX_BITS: u32 = 14;
const REGISTERS: usize = 1 << INDEX_BITS;
/// The highest value that a hash gives a register.
const RANK_MAX: usize = 64 - INDEX_BITS as usize + 1;
const HEADER_BYTES: usize = 16;
const DENSE_BYTES: usize = HEADER_BYTES + REGISTERS * 6 / 8;
/// Longest sparse value: Redis' default.
const SPARSE_BYTES_MAX: usize = 3000;
const SPARSE_RANK_MAX: u8 = 32;
/// The flag in the header's last byte that marks the cached count as stale.
const OUTDATED: u8 = 0x80;
/// The header of a sparse value without a count.
const SPARSE_HEADER: &[u8; HEADER_BYTES] = b"HYLL\x01\0\0\0\0\0\0\0\0\0\0\x80";

const NOT_ONE: Refusal = "WRONGTYPE Key is not a valid HyperLogLog string value.";
const CORRUPT: Refusal = "INVALIDOBJ Corrupted HLL object detected";

/// The number of a register, and its value.
type Register = (usize, u8);

/// The union of some HyperLogLogs.
#[derive(Clone, Debug)]
pub struct HyperLogLog(Vec<u8>);

impl Default for HyperLogLog {
    fn default() -> Self {
        Self(vec![0; REGISTERS])
    }
}

impl HyperLogLog {
    /// Merges the serialized HyperLogLog `value` into this one.
    ///
    /// # Errors
    /// The error for the client, if `value` is not a valid HyperLogLog.
    pub fn merge(&mut self, value: &[u8]) -> Result<(), &'static str> {
        visit(value, |(index, rank)| self.0[index] = self.0[index].max(rank))
    }

    /// Estimates the number of distinct elements.
    pub fn count(&self) -> i64 {
        let mut histogram = [0; 64];
        self.0.iter().for_each(|rank| histogram[*rank as usize] += 1);
        estimate(histogram)
    }

    /// Serializes the registers in Redis' string format.
    pub fn to_bytes(&self) -> Vec<u8> {
        let set: Vec<_> = self.0.iter().copied().enumerate().filter(|it| it.1 > 0).collect();
        let mut value = Vec::new();
        write(&set, &mut value);
        value
    }
}

/// `ELEMENT...`: PFADD.
pub(super) fn add(
    elements: Arguments<'_>,
    item: Option<&Item<'_>>,
    context: &CallContext,
    new: &mut Vec<u8>,
    reply: &mut DataWriter<'_>,
) -> Outcome {
    let value = item.map(whole).transpose()?;
    let mut set = Vec::new();
    match &value {
        Some(value) if is_dense(value)? => return Ok(add_to_dense(elements, value, new, reply)),
        Some(_) if elements.0.is_empty() => {}
        Some(value) if add_single(elements, value, new)? => {
            reply.integer((!new.is_empty()).into());
            return match new.len() {
                0 => Ok(Change::Nothing),
                bytes if bytes > context.value_bytes_max => Err(TOO_LONG),
                _ => Ok(kept(item, context)),
            };
        }
        Some(value) => visit(value, |register| set.push(register))?,
        None => {}
    }
    let (known, mut has_changed) = (set.len(), item.is_none());
    for (index, rank) in elements.map(register_of) {
        match set[..known].binary_search_by_key(&index, |register| register.0) {
            Ok(at) if set[at].1 >= rank => continue,
            Ok(at) => set[at].1 = rank,
            Err(_) => set.push((index, rank)),
        }
        has_changed = true;
    }
    reply.integer(has_changed.into());
    if !has_changed {
        return Ok(Change::Nothing);
    }
    set.sort_by_key(|&(index, rank)| (index, !rank));
    set.dedup_by_key(|register| register.0);
    write(&set, new);
    if new.len() > context.value_bytes_max { Err(TOO_LONG) } else { Ok(kept(item, context)) }
}

/// Adds a single element to a sparse value without unpacking it, and writes a changed value to `new`. Returns
/// false unless the element raises no register, or only divides a run of zeros.
fn add_single(
    mut elements: Arguments<'_>,
    value: &[u8],
    new: &mut Vec<u8>,
) -> Result<bool, Refusal> {
    let (Some(element), None) = (elements.next(), elements.next()) else { return Ok(false) };
    let (wanted, rank) = register_of(element);
    let (mut codes, mut start) = (value[HEADER_BYTES..].iter().copied(), 0);
    // As in Redis, the value is read only up to the register.
    let (at, held, end) = loop {
        let at = value.len() - codes.len();
        let Some((held, length)) = next_run(&mut codes)? else { return Ok(false) };
        if wanted < start + length {
            break (at, held, start + length);
        }
        start += length;
    };
    // At either end of its run, the register might have to join a neighbour.
    let divides = held == 0 && start < wanted && wanted + 1 < end && rank <= SPARSE_RANK_MAX;
    if end > REGISTERS || !divides || value.len() + 3 > SPARSE_BYTES_MAX {
        return Ok(held >= rank && end <= REGISTERS);
    }
    new.reserve(value.len() + 3);
    new.extend_from_slice(SPARSE_HEADER);
    new.extend_from_slice(&value[HEADER_BYTES..at]);
    write_zeros(wanted - start, new);
    new.push(0x80 | (rank - 1) << 2);
    write_zeros(end - wanted - 1, new);
    new.extend_from_slice(&value[value.len() - codes.len()..]);
    Ok(true)
}

/// PFADD on a dense value. Overwrites only the range from the first to the last changed byte.
fn add_to_dense(
    elements: Arguments<'_>,
    value: &[u8],
    new: &mut Vec<u8>,
    reply: &mut DataWriter<'_>,
) -> Change {
    let raising = elements.map(register_of).filter(|&(index, rank)| rank > dense(value, index));
    let (mut from, mut to) = (usize::MAX, 0);
    for (index, rank) in raising {
        if new.is_empty() {
            new.extend_from_slice(value);
        }
        raise_dense(new, (index, rank));
        let at = HEADER_BYTES + index * 6 / 8;
        (from, to) = (from.min(at), to.max(at + 2));
    }
    reply.integer((to > 0).into());
    if to == 0 {
        return Change::Nothing;
    }
    if new[HEADER_BYTES - 1] & OUTDATED == 0 {
        new[HEADER_BYTES - 1] |= OUTDATED;
        from = HEADER_BYTES - 1;
    }
    new.truncate(to);
    new.drain(..from);
    Change::Overwrite { at: from }
}

/// The counts of recently counted values, each with the hash of its value. Empty until the first.
#[derive(Debug, Default)]
pub(super) struct RecentCounts(Vec<Option<(u128, i64)>>);

/// PFCOUNT of one key. Adds the work of counting to `read_bytes`.
pub(super) fn count(
    item: Option<&Item<'_>>,
    recent: &mut RecentCounts,
    read_bytes: &mut usize,
    reply: &mut DataWriter<'_>,
) -> Outcome {
    let Some(value) = item.map(whole).transpose()? else {
        reply.integer(0);
        return Ok(Change::Nothing);
    };
    let (is_dense, hash) = (is_dense(&value)?, XxHash3_128::oneshot(&value));
    recent.0.resize(COUNTS_KEPT, None);
    let kept = &mut recent.0[hash as usize % COUNTS_KEPT];
    let count = match *kept {
        Some((other, count)) if other == hash => count,
        _ => {
            *read_bytes += COUNTING_PASSES * value.len();
            let histogram = if is_dense { dense_histogram(&value) } else { histogram(&value)? };
            kept.insert((hash, estimate(histogram))).1
        }
    };
    reply.integer(count);
    Ok(Change::Nothing)
}

/// How many registers of a sparse value have each value.
fn histogram(value: &[u8]) -> Result<[u32; 64], Refusal> {
    let mut histogram = [0; 64];
    visit_runs(value, |run, rank| histogram[rank as usize % 64] += run.len() as u32)?;
    histogram[0] = REGISTERS as u32 - histogram.iter().sum::<u32>();
    Ok(histogram)
}

/// Like [`histogram`], for a dense value. Neighbouring registers often have the same value, so each
/// of four has counters of its own, and the increments do not wait for each other.
fn dense_histogram(value: &[u8]) -> [u32; 64] {
    let mut histograms = [[0; 64]; 4];
    for &[low, middle, high] in value[HEADER_BYTES..].as_chunks().0 {
        let bits = u32::from_le_bytes([low, middle, high, 0]) as usize;
        for (place, histogram) in histograms.iter_mut().enumerate() {
            histogram[bits >> (6 * place) & 63] += 1;
        }
    }
    std::array::from_fn(|rank| histograms.iter().map(|it| it[rank]).sum())
}

fn whole<'s>(item: &Item<'s>) -> Result<Cow<'s, [u8]>, Refusal> {
    match item.value {
        Value::Whole(bytes) => Ok(Cow::Borrowed(bytes)),
        // Even a sparse value has at most two bytes per register.
        value if value.len() > HEADER_BYTES + 2 * REGISTERS => Err(NOT_ONE),
        value => Ok(Cow::Owned(value.to_vec())),
    }
}

fn is_dense(value: &[u8]) -> Result<bool, Refusal> {
    match value {
        [b'H', b'Y', b'L', b'L', 0, ..] if value.len() == DENSE_BYTES => Ok(true),
        [b'H', b'Y', b'L', b'L', 1, ..] if value.len() >= HEADER_BYTES => Ok(false),
        _ => Err(NOT_ONE),
    }
}

/// Visits the nonzero registers in order.
fn visit(value: &[u8], mut visit: impl FnMut(Register)) -> Result<(), Refusal> {
    if is_dense(value)? {
        let all = (0..REGISTERS).map(|index| (index, dense(value, index)));
        all.filter(|register| register.1 > 0).for_each(visit);
        return Ok(());
    }
    visit_runs(value, |run, rank| run.for_each(|index| visit((index, rank))))
}

/// Decodes the next run of a sparse value into the rank and the number of its registers.
#[inline(always)]
fn next_run(codes: &mut impl Iterator<Item = u8>) -> Result<Option<(u8, usize)>, Refusal> {
    let Some(code) = codes.next() else { return Ok(None) };
    let (rank, last) = match code >> 6 {
        0 => (0, usize::from(code)),
        1 => (0, usize::from(code & 63) << 8 | usize::from(codes.next().ok_or(CORRUPT)?)),
        _ => ((code >> 2 & 31) + 1, usize::from(code & 3)),
    };
    Ok(Some((rank, last + 1)))
}

/// Visits the runs of equal registers of a sparse value in order, apart from those of zeros.
#[inline]
fn visit_runs(value: &[u8], mut visit: impl FnMut(Range<usize>, u8)) -> Result<(), Refusal> {
    let (mut codes, mut index) = (value[HEADER_BYTES..].iter().copied(), 0);
    while let Some((rank, length)) = next_run(&mut codes)? {
        if index + length > REGISTERS {
            return Err(CORRUPT);
        }
        if rank > 0 {
            visit(index..index + length, rank);
        }
        index += length;
    }
    if index == REGISTERS { Ok(()) } else { Err(CORRUPT) }
}

/// Encodes these ascending registers: as a sparse value if that is possible and short.
fn write(set: &[Register], value: &mut Vec<u8>) {
    value.extend_from_slice(SPARSE_HEADER);
    let mut next = 0;
    for &(index, rank) in set {
        if rank > SPARSE_RANK_MAX || value.len() > SPARSE_BYTES_MAX {
            return make_dense(set, value);
        }
        write_zeros(index - next, value);
        let code = 0x80 | (rank - 1) << 2;
        match value[HEADER_BYTES..].last_mut() {
            Some(last) if index == next && (code..code + 3).contains(last) => *last += 1,
            _ => value.push(code),
        }
        next = index + 1;
    }
    write_zeros(REGISTERS - next, value);
    if value.len() > SPARSE_BYTES_MAX {
        make_dense(set, value);
    }
}

fn write_zeros(count: usize, value: &mut Vec<u8>) {
    match count {
        0 => {}
        1..=64 => value.push(count as u8 - 1),
        _ => value.extend_from_slice(&(0x4000 | (count as u16 - 1)).to_be_bytes()),
    }
}

fn make_dense(set: &[Register], value: &mut Vec<u8>) {
    value.truncate(HEADER_BYTES);
    value.resize(DENSE_BYTES, 0);
    value[4] = 0;
    set.iter().for_each(|register| raise_dense(value, *register));
}

/// Returns the offset and bits of the three-byte group of four registers that contains `index`.
fn dense_group(value: &[u8], index: usize) -> (usize, u32) {
    let at = HEADER_BYTES + index / 4 * 3;
    (at, u32::from_le_bytes([value[at], value[at + 1], value[at + 2], 0]))
}

fn dense(value: &[u8], index: usize) -> u8 {
    (dense_group(value, index).1 >> (index % 4 * 6)) as u8 & 63
}

fn raise_dense(value: &mut [u8], (index, rank): Register) {
    let ((at, bits), shift) = (dense_group(value, index), index % 4 * 6);
    let bits = bits & !(63 << shift) | u32::from(rank.max(dense(value, index))) << shift;
    value[at..at + 3].copy_from_slice(&bits.to_le_bytes()[..3]);
}

/// Returns an element's register and the rank to which the element raises it.
fn register_of(element: &[u8]) -> Register {
    let hash = murmur64a(element);
    let rest = hash >> INDEX_BITS | 1 << (RANK_MAX - 1);
    (hash as usize % REGISTERS, rest.trailing_zeros() as u8 + 1)
}

/// Austin Appleby's MurmurHash64A, with the seed that the format implies.
fn murmur64a(bytes: &[u8]) -> u64 {
    const FACTOR: u64 = 0xc6a4_a793_5bd1_e995;
    let fold = |bits: u64| bits ^ bits >> 47;
    let (words, tail) = bytes.as_chunks();
    let mut hash = 0xadc8_3b19 ^ (bytes.len() as u64).wrapping_mul(FACTOR);
    for word in words {
        let mixed = fold(u64::from_le_bytes(*word).wrapping_mul(FACTOR)).wrapping_mul(FACTOR);
        hash = (hash ^ mixed).wrapping_mul(FACTOR);
    }
    if !tail.is_empty() {
        let word = tail.iter().rfold(0, |word, byte| word << 8 | u64::from(*byte));
        hash = (hash ^ word).wrapping_mul(FACTOR);
    }
    fold(fold(hash).wrapping_mul(FACTOR))
}

/// Otmar Ertl's improved estimator (arXiv:1702.01284), from how many registers have each value.
fn estimate(histogram: [u32; 64]) -> i64 {
    let all = REGISTERS as f64;
    let saturated = all * tau(1.0 - f64::from(histogram[RANK_MAX]) / all);
    let sum = histogram[1..RANK_MAX].iter().rfold(saturated, |sum, n| (sum + f64::from(*n)) / 2.0);
    let sum = sum + all * sigma(f64::from(histogram[0]) / all);
    (0.5 / std::f64::consts::LN_2 * all * all / sum).round() as i64
}

/// The paper's correction for registers that are zero, which are this share of all.
fn sigma(share: f64) -> f64 {
    if share == 1.0 {
        return f64::INFINITY;
    }
    let (mut power, mut weight, mut sum, mut before) = (share, 1.0, share, f64::NAN);
    while sum != before {
        power *= power;
        (before, sum, weight) = (sum, sum + power * weight, 2.0 * weight);
    }
    sum
}

/// The paper's correction for saturated registers; `share` is the unsaturated fraction.
fn tau(share: f64) -> f64 {
    if share == 0.0 || share == 1.0 {
        return 0.0;
    }
    let (mut root, mut weight, mut sum, mut before) = (share, 1.0, 1.0 - share, f64::NAN);
    while sum != before {
        (root, weight) = (root.sqrt(), weight / 2.0);
        (before, sum) = (sum, sum - (1.0 - root).powi(2) * weight);
    }
    sum / 3.0
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringlane_seeded::prelude::*;

    #[test]
    fn counts_are_near_the_truth() {
        let mut log = HyperLogLog::default();
        for number in 1..=200_000_u32 {
            let (index, rank) = register_of(&number.to_le_bytes());
            log.0[index] = log.0[index].max(rank);
            if number.is_power_of_two() {
                let error = log.count() as f64 / f64::from(number) - 1.0;
                assert!(error.abs() < 0.03, "{error} at {number}");
                assert_eq!(is_dense(&log.to_bytes()), Ok(number > 1024), "{number}");
            }
        }
    }

    #[test]
    fn a_value_is_counted_again_only_after_a_change() {
        let (mut log, mut recent) = (HyperLogLog::default(), RecentCounts::default());
        for elements in [0..100_u32, 100..5000, 5000..6000] {
            for (index, rank) in elements.map(|number| register_of(&number.to_le_bytes())) {
                log.0[index] = log.0[index].max(rank);
            }
            let bytes = log.to_bytes();
            let item = Item {
                value_type: ringlane_types::ValueType::String,
                value: Value::Whole(&bytes),
                flags: 0,
                deadline: ringlane_types::time::Deadline::NEVER,
                frequency: None,
            };
            for is_new in [true, false] {
                let (mut reply, mut work) = (Vec::new(), 0);
                count(Some(&item), &mut recent, &mut work, &mut DataWriter(&mut reply)).unwrap();
                assert_eq!((reply, work > 0), (format!(":{}\r\n", log.count()).into(), is_new));
            }
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(40))]

        #[test]
        fn registers_read_back(
            set in prop::collection::vec((0..REGISTERS, 1..3u8), 0..3000),
            span in prop::sample::select(&[300, REGISTERS][..]),
            highest in 0..52u8,
        ) {
            let (mut log, mut read) = (HyperLogLog::default(), HyperLogLog::default());
            set.iter().for_each(|(index, rank)| log.0[index % span] = *rank);
            log.0[REGISTERS - 1] = highest;
            read.merge(&log.to_bytes()).unwrap();
            prop_assert!(read.0 == log.0);
        }

        #[test]
        fn no_string_upsets_the_reader(codes in prop::collection::vec(any::<u8>(), 0..40), fill in any::<u8>()) {
            let mut log = HyperLogLog::default();
            let _ = log.merge(&[&log.to_bytes()[..HEADER_BYTES], &codes].concat());
            log.merge(&[&b"HYLL\0"[..], &[fill; DENSE_BYTES - 5]].concat()).unwrap();
            prop_assert!(log.count() >= 0);
        }
    }
}
