//! Parses the options of Redis commands such as SET, GETEX and EXPIRE: expiry times and conditions.

use std::borrow::Cow;

use arrayvec::ArrayVec;

use ringlane_types::call::{self, Arguments};
use ringlane_types::time::{Deadline, Instant};

/// The error text of a rejected command.
pub(super) type Refusal = Cow<'static, str>;

pub(super) const SYNTAX: Refusal = Cow::Borrowed("ERR syntax error");
pub(super) const NOT_AN_INTEGER: Refusal =
    Cow::Borrowed("ERR value is not an integer or out of range");

/// Maximum bytes of client input that an error quotes.
pub(super) const SHOWN_BYTES_MAX: usize = 128;

/// Truncates a client's word for quoting in an error.
pub(super) fn shown(word: &[u8]) -> Cow<'_, str> {
    String::from_utf8_lossy(&word[..word.len().min(SHOWN_BYTES_MAX)])
}

/// Parses an integer.
pub(super) fn integer(text: &[u8]) -> Result<i64, Refusal> {
    call::integer(text).ok_or(NOT_AN_INTEGER)
}

/// The unit and origin of an expiry time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Unit {
    /// Milliseconds per unit.
    pub millis: i64,
    /// Whether it counts from 1970 rather than from now.
    pub absolute: bool,
}

impl Unit {
    pub(super) const EX: Unit = Unit { millis: 1000, absolute: false };
    pub(super) const PX: Unit = Unit { millis: 1, absolute: false };
    pub(super) const EXAT: Unit = Unit { millis: 1000, absolute: true };
    pub(super) const PXAT: Unit = Unit { millis: 1, absolute: true };

    /// The unit with this name in an option.
    pub(super) fn named(name: &[u8]) -> Option<Unit> {
        let is = |other: &[u8]| name.eq_ignore_ascii_case(other);
        match name.len() {
            2 if is(b"EX") => Some(Unit::EX),
            2 if is(b"PX") => Some(Unit::PX),
            4 if is(b"EXAT") => Some(Unit::EXAT),
            4 if is(b"PXAT") => Some(Unit::PXAT),
            _ => None,
        }
    }

    /// Converts `time` to Unix milliseconds; `None` on overflow.
    pub(super) fn resolve(self, time: i64, now: Instant) -> Option<i64> {
        let base = if self.absolute { 0 } else { now.as_millis() as i64 };
        time.checked_mul(self.millis)?.checked_add(base)
    }
}

/// Parses an expiry time that must be positive, as for SET.
pub(super) fn deadline(
    command: &str,
    unit: Unit,
    time: &[u8],
    now: Instant,
) -> Result<Deadline, Refusal> {
    let time = integer(time)?;
    let millis = unit.resolve(time, now).filter(|_| time > 0);
    let millis = millis.ok_or_else(|| {
        Refusal::Owned(format!("ERR invalid expire time in '{}' command", command.to_lowercase()))
    })?;
    Ok(Deadline::from_millis(millis as u64))
}

/// The options of SET.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct SetOptions<'b> {
    pub if_missing: bool,
    pub if_present: bool,
    /// IFEQ or a similar option, and its operand.
    pub comparison: Option<[&'b [u8]; 2]>,
    pub returns_old: bool,
    pub keeps_deadline: bool,
    pub deadline: Option<Deadline>,
}

impl<'b> SetOptions<'b> {
    pub(super) fn read(mut words: Arguments<'b>, now: Instant) -> Result<Self, Refusal> {
        let mut options = Self::default();
        let mut time = None;
        while let Some(word) = words.next() {
            let is = |name: &[u8]| word.eq_ignore_ascii_case(name);
            let SetOptions { if_missing, if_present, comparison, keeps_deadline, .. } = options;
            if is(b"NX") && !if_present && comparison.is_none() {
                options.if_missing = true;
            } else if is(b"XX") && !if_missing && comparison.is_none() {
                options.if_present = true;
            } else if [&b"IFEQ"[..], b"IFNE", b"IFDEQ", b"IFDNE"].into_iter().any(is)
                && !if_missing
                && !if_present
                && comparison.is_none_or(|[earlier, _]| is(earlier))
            {
                options.comparison = Some([word, words.next().ok_or(SYNTAX)?]);
            } else if is(b"GET") {
                options.returns_old = true;
            } else if is(b"KEEPTTL") && time.is_none() {
                options.keeps_deadline = true;
            } else if keeps_deadline {
                return Err(SYNTAX);
            } else {
                time = Some(next_time(word, time, &mut words)?);
            }
        }
        options.deadline = time.map(|(unit, time)| deadline("set", unit, time, now)).transpose()?;
        Ok(options)
    }

    /// Whether a plain store can express these options.
    pub(super) fn are_plain(&self) -> bool {
        !self.returns_old && !self.keeps_deadline && self.comparison.is_none()
    }
}

/// The options of INCREX.
#[derive(Debug)]
pub(super) struct IncrExOptions<'b> {
    /// All options except the expiry time, with upper-case names.
    pub words: Vec<&'b [u8]>,
    pub deadline: Option<Deadline>,
}

impl<'b> IncrExOptions<'b> {
    pub(super) fn read(mut arguments: Arguments<'b>, now: Instant) -> Result<Self, Refusal> {
        let (mut words, mut time): (Vec<&[u8]>, _) = (Vec::new(), None);
        let (mut increment, mut persists, mut only_if_none) = (None, false, false);
        while let Some(option) = arguments.next() {
            let named = |names: &[&'static str]| {
                names.iter().copied().find(|name| option.eq_ignore_ascii_case(name.as_bytes()))
            };
            if let Some(name) = named(&["BYINT", "BYFLOAT", "LBOUND", "UBOUND"]) {
                if name.starts_with("BY") && *increment.get_or_insert(name) != name {
                    return Err(SYNTAX);
                }
                words.extend([name.as_bytes(), arguments.next().ok_or(SYNTAX)?]);
            } else if named(&["SATURATE"]).is_some() {
                words.push(b"SATURATE");
            } else if named(&["ENX"]).is_some() && !persists {
                only_if_none = true;
            } else if named(&["PERSIST"]).is_some() && !only_if_none && time.is_none() {
                persists = true;
            } else if persists {
                return Err(SYNTAX);
            } else {
                time = Some(next_time(option, time, &mut arguments)?);
            }
        }
        match (only_if_none, persists) {
            (true, _) if time.is_none() => return Err("ERR ENX flag requires an expiration".into()),
            (true, _) => words.push(b"ENX"),
            (_, true) => words.push(b"PERSIST"),
            _ => {}
        }
        let deadline = time.map(|(unit, time)| deadline("increx", unit, time, now)).transpose()?;
        Ok(Self { words, deadline })
    }
}

/// The deadline that the options of GETEX give, if there are any.
pub(super) fn getex_deadline(
    mut words: Arguments<'_>,
    now: Instant,
) -> Result<Option<Deadline>, Refusal> {
    let (mut time, mut persists) = (None, false);
    while let Some(word) = words.next() {
        if word.eq_ignore_ascii_case(b"PERSIST") && time.is_none() {
            persists = true;
        } else if persists {
            return Err(SYNTAX);
        } else {
            time = Some(next_time(word, time, &mut words)?);
        }
    }
    match time {
        Some((unit, time)) => deadline("getex", unit, time, now).map(Some),
        None => Ok(persists.then_some(Deadline::NEVER)),
    }
}

/// Takes the argument of an expiry `option` as text, to be parsed once all options are known. If
/// the same unit is given twice, the last time wins.
fn next_time<'b>(
    option: &[u8],
    before: Option<(Unit, &[u8])>,
    words: &mut Arguments<'b>,
) -> Result<(Unit, &'b [u8]), Refusal> {
    let unit = Unit::named(option).ok_or(SYNTAX)?;
    if before.is_some_and(|(before, _)| before != unit) {
        return Err(SYNTAX);
    }
    Ok((unit, words.next().ok_or(SYNTAX)?))
}

/// Parses the conditions of EXPIRE and its variants: upper-case and without duplicates.
pub(super) fn expire_conditions(
    words: Arguments<'_>,
) -> Result<ArrayVec<&'static str, 4>, Refusal> {
    let mut conditions = ArrayVec::new();
    for word in words {
        let known = ["NX", "XX", "GT", "LT"];
        let known = known.into_iter().find(|name| word.eq_ignore_ascii_case(name.as_bytes()));
        let known = known.ok_or_else(|| format!("ERR Unsupported option {}", shown(word)))?;
        if !conditions.contains(&known) {
            conditions.push(known);
        }
    }
    let has = |name| conditions.contains(&name);
    if has("NX") && (has("XX") || has("GT") || has("LT")) {
        return Err("ERR NX and XX, GT or LT options at the same time are not compatible".into());
    }
    if has("GT") && has("LT") {
        return Err("ERR GT and LT options at the same time are not compatible".into());
    }
    Ok(conditions)
}

/// Parses `ON` or `OFF`.
pub(super) fn is_on(word: &[u8]) -> Result<bool, Refusal> {
    match &word.to_ascii_uppercase()[..] {
        b"ON" => Ok(true),
        b"OFF" => Ok(false),
        _ => Err(SYNTAX),
    }
}
