//! Commands on several strings: BITOP, LCS and MSETNX.

use std::mem;

use crate::options::{NOT_AN_INTEGER, SYNTAX, is, number, word};
use crate::requester::{Reply, Requester, Step, Stop, Work};
use ringlane_functions::{
    COMMON_STEPS_MAX, COMMON_TOO_LONG, combine_bits, common_steps, common_subsequence,
};
use ringlane_types::call::{Arguments, BitOperation, CommonForm, KeyCommand, integer};
use ringlane_types::hash::core_of;
use ringlane_types::program::{EventOverride, ProgramCall, ProgramKind};
use ringlane_types::request::ReplyLimit;

/// Steps of a comparison that count as one request.
const STEPS_PER_REQUEST: usize = 128;
/// Combined bytes that count as one request.
const BYTES_PER_REQUEST: usize = 512;

/// BITOP.
#[derive(Debug)]
pub(crate) struct BitOp {
    operation: BitOperation,
    selection: Option<BitSelection>,
    /// The first source, or for ONE the bits that several sources have.
    other: Option<Vec<u8>>,
    target: Vec<u8>,
    /// The source keys as arguments, and the offset of the first that has not been read.
    sources: Vec<u8>,
    next: usize,
    combined: Option<Vec<u8>>,
    result_bytes: usize,
}

/// An operation of BITOP that selects bits by the union of its sources.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum BitSelection {
    /// Bits of the first source that no other has.
    Diff,
    /// Bits of any other source that the first lacks.
    Diff1,
    /// Bits of the first source that any other has too.
    AndOr,
    /// Bits of exactly one source.
    One,
}

const BIT_SELECTIONS: [(&str, BitSelection); 4] = [
    ("DIFF", BitSelection::Diff),
    ("DIFF1", BitSelection::Diff1),
    ("ANDOR", BitSelection::AndOr),
    ("ONE", BitSelection::One),
];

impl BitOp {
    pub(crate) fn new(ProgramCall { mut arguments, .. }: ProgramCall<'_>) -> Step<Self> {
        let name = word(&mut arguments)?;
        let selection = BIT_SELECTIONS.into_iter().find(|(it, _)| is(name, it)).map(|(_, it)| it);
        let operation = selection.map(|_| BitOperation::Or).or(BitOperation::named(name));
        let operation = operation.ok_or(SYNTAX)?;
        let target = word(&mut arguments)?.to_vec();
        if operation == BitOperation::Not && arguments.take(2).count() != 1 {
            return Err(Stop::refused("ERR BITOP NOT must be called with a single source key."));
        }
        if arguments.take(2).count() < 2 {
            match selection {
                Some(BitSelection::Diff) => Err(Stop::refused(
                    "ERR BITOP DIFF must be called with at least two source keys.",
                )),
                Some(BitSelection::Diff1) => Err(Stop::refused(
                    "ERR BITOP DIFF1 must be called with at least two source keys.",
                )),
                Some(BitSelection::AndOr) => Err(Stop::refused(
                    "ERR BITOP ANDOR must be called with at least two source keys.",
                )),
                Some(BitSelection::One) | None => Ok(()),
            }?;
        }
        Ok(Self {
            operation,
            selection,
            other: None,
            target,
            sources: arguments.0.to_vec(),
            next: 0,
            combined: None,
            result_bytes: 0,
        })
    }

    fn add_source(&mut self, value: Vec<u8>) {
        match (self.selection, &self.combined) {
            (Some(BitSelection::One), Some(union)) => {
                let repeated = Vec::from_iter(union.iter().zip(&value).map(|(old, new)| old & new));
                combine_bits(BitOperation::Or, &mut self.other, &repeated);
            }
            (None | Some(BitSelection::One), _) => {}
            _ if self.other.is_none() => return self.other = Some(value),
            _ => {}
        }
        combine_bits(self.operation, &mut self.combined, &value);
    }

    fn take_result(&mut self) -> Vec<u8> {
        let mut result = self.combined.take().unwrap_or_default();
        let Some(selection) = self.selection else { return result };
        let other = self.other.take().unwrap_or_default().into_iter().chain(std::iter::repeat(0));
        result.resize(self.result_bytes, 0);
        for (union, other) in result.iter_mut().zip(other) {
            *union = match selection {
                BitSelection::Diff => other & !*union,
                BitSelection::Diff1 | BitSelection::One => *union & !other,
                BitSelection::AndOr => other & *union,
            };
        }
        result
    }
}

impl Work for BitOp {
    fn step(&mut self, requester: &mut Requester) -> Step {
        let mut rest = Arguments(&self.sources[self.next..]);
        if let Some(source) = rest.next() {
            let value = match requester.get(source)? {
                Reply::Missing => Vec::new(),
                reply => reply.data()?,
            };
            self.result_bytes = self.result_bytes.max(value.len());
            requester.work += value.len() / BYTES_PER_REQUEST;
            self.next = self.sources.len() - rest.0.len();
            self.add_source(value);
            return Ok(());
        }
        match self.result_bytes {
            0 => _ = requester.delete(&self.target, EventOverride::AsUsual)?,
            _ => requester.set(&self.target.clone(), || self.take_result())?,
        }
        Err(Stop::count(self.result_bytes))
    }
}

/// LCS.
#[derive(Debug)]
pub(crate) struct Lcs {
    form: CommonForm,
    keys: [Vec<u8>; 2],
    values: Vec<Reply>,
}

impl Lcs {
    /// `key key [LEN] [IDX] [MINMATCHLEN bytes] [WITHMATCHLEN]`
    pub(crate) fn new(ProgramCall { mut arguments, .. }: ProgramCall<'_>) -> Step<Self> {
        let keys = [word(&mut arguments)?.to_vec(), word(&mut arguments)?.to_vec()];
        let (mut wants_length, mut wants_matches, mut with_lengths) = (false, false, false);
        let mut bytes_min = 0;
        while let Some(option) = arguments.next() {
            match option {
                _ if is(option, "LEN") => wants_length = true,
                _ if is(option, "IDX") => wants_matches = true,
                _ if is(option, "WITHMATCHLEN") => with_lengths = true,
                _ if is(option, "MINMATCHLEN") => {
                    bytes_min = number(&mut arguments)?.max(0).try_into().unwrap_or(u32::MAX);
                }
                _ => return Err(SYNTAX),
            }
        }
        let form = match (wants_length, wants_matches) {
            (true, true) => {
                let error = "ERR If you want both the length and indexes, please just use IDX.";
                return Err(Stop::refused(error));
            }
            (true, false) => CommonForm::Length,
            (false, true) => CommonForm::Matches { bytes_min, with_lengths },
            (false, false) => CommonForm::Bytes,
        };
        Ok(Self { form, keys, values: Vec::new() })
    }
}

impl Work for Lcs {
    fn step(&mut self, requester: &mut Requester) -> Step {
        if let Some(key) = self.keys.get(self.values.len()) {
            // A longer value cannot be compared, so it is not read.
            self.values.push(requester.get_within(key, ReplyLimit::of(COMMON_STEPS_MAX))?);
            return Ok(());
        }
        if self.values.iter().any(|value| matches!(value, Reply::WrongType)) {
            return Err(Stop::refused("ERR The specified keys must contain string values"));
        }
        let [first, second] = [0, 1].map(|at| match &self.values[at] {
            Reply::Bytes(value) => Some(&value[..]),
            Reply::Missing => Some(&[][..]),
            _ => None,
        });
        let too_long = Stop::refused(COMMON_TOO_LONG);
        let Some((first, second)) = first.zip(second) else { return Err(too_long) };
        let steps = common_steps(first.len(), second.len());
        if steps > COMMON_STEPS_MAX {
            return Err(too_long);
        }
        requester.work += steps / STEPS_PER_REQUEST;
        Err(Stop::reply(|reply| common_subsequence(self.form, [first, second], reply)))
    }
}

/// MSETNX and MSETEX.
#[derive(Debug)]
pub(crate) struct MultiSet {
    pairs: Vec<(Vec<u8>, Vec<u8>)>,
    /// Whether all keys must exist, or none.
    keys_exist: Option<bool>,
    keeps_deadline: bool,
    /// The expiry time in milliseconds, and whether it counts from now.
    time: Option<(i64, bool)>,
    is_sorted: bool,
    /// The number of keys that have met the condition, and that have been stored.
    checked: usize,
    stored: usize,
}

const INVALID_TIME: Stop = Stop::refused("ERR invalid expire time in 'msetex' command");

impl MultiSet {
    pub(crate) fn new(call: ProgramCall<'_>) -> Step<Self> {
        let (mut arguments, is_counted) = (call.arguments, call.kind == ProgramKind::MSetEx);
        let count = match is_counted {
            true => {
                arguments.next().and_then(integer).filter(|it| (1..=i32::MAX.into()).contains(it))
            }
            false => Some(arguments.count() as i64 / 2),
        };
        let count = count.ok_or(Stop::refused("ERR invalid numkeys value or out of range"))?;
        let pair = |_| Some((arguments.next()?.to_vec(), arguments.next()?.to_vec()));
        let mut this = Self {
            pairs: (0..count).map(pair).collect::<Option<_>>().ok_or(SYNTAX)?,
            keys_exist: (!is_counted).then_some(false),
            keeps_deadline: false,
            time: None,
            is_sorted: false,
            checked: 0,
            stored: 0,
        };
        this.read_options(arguments)?;
        Ok(this)
    }

    /// Parses `[NX|XX] [EX|PX|EXAT|PXAT TIME|KEEPTTL]`.
    fn read_options(&mut self, mut options: Arguments<'_>) -> Step {
        let mut time = None;
        while let Some(option) = options.next() {
            let unit = ["EX", "PX", "EXAT", "PXAT"].into_iter().find(|unit| is(option, unit));
            if is(option, "NX") && self.keys_exist != Some(true) {
                self.keys_exist = Some(false);
            } else if is(option, "XX") && self.keys_exist != Some(false) {
                self.keys_exist = Some(true);
            } else if is(option, "KEEPTTL") && time.is_none() {
                self.keeps_deadline = true;
            } else if !self.keeps_deadline && time.is_none_or(|(it, _)| Some(it) == unit) {
                time = Some(unit.zip(options.next()).ok_or(SYNTAX)?);
            } else {
                return Err(SYNTAX);
            }
        }
        if let Some((unit, time)) = time {
            let millis = integer(time)
                .ok_or(NOT_AN_INTEGER)?
                .checked_mul(if unit.starts_with('E') { 1000 } else { 1 });
            self.time = Some((millis.filter(|it| *it > 0).ok_or(INVALID_TIME)?, unit.len() == 2));
        }
        Ok(())
    }
}

impl Work for MultiSet {
    fn step(&mut self, requester: &mut Requester) -> Step {
        if !mem::replace(&mut self.is_sorted, true) {
            if let Some((millis, true)) = self.time {
                let at = millis.checked_add_unsigned(requester.context.now.as_millis());
                self.time = Some((at.ok_or(INVALID_TIME)?, false));
            }
            // Each core is then visited once. The sort is stable, so a key's last value wins.
            if !requester.context.orders_events {
                let (seed, cores) = (requester.context.hash_seed, requester.context.core_count);
                self.pairs.sort_by_cached_key(|(key, _)| core_of(key, seed, cores));
            }
        } else if let Some((exists, (key, _))) = self.keys_exist.zip(self.pairs.get(self.checked)) {
            if requester.exists(key)? != exists {
                return Err(Stop::count(0));
            }
            self.checked += 1;
        } else {
            let (key, value) = self.pairs.get_mut(self.stored).ok_or_else(|| Stop::count(1))?;
            requester.has_changed = true;
            match self.time {
                Some((at, _)) => {
                    let at = at.to_string();
                    requester.call(key, KeyCommand::Set, &[value, b"PXAT", at.as_bytes()])?;
                }
                None if self.keeps_deadline => {
                    requester.call(key, KeyCommand::Set, &[value, b"KEEPTTL"])?;
                }
                None => requester.set(key, || mem::take(value))?,
            }
            self.stored += 1;
        }
        Ok(())
    }
}
