//! INCREX: increments a number within bounds and sets its expiry time, which gives a rate limiter
//! in one command.

use std::cmp::Ordering;

use super::strings::{NO_FLOAT, text};
use super::{
    CallContext, Change, Item, NOT_AN_INTEGER, Outcome, Refusal, SYNTAX, decimal, integer,
};
use ringlane_types::call::Arguments;
use ringlane_types::data::DataWriter;
use ringlane_types::time::Deadline;

const BOUNDS: Refusal = "ERR LBOUND can't be greater than UBOUND";
const OVERFLOW: Refusal = "ERR increment or decrement would overflow";

#[derive(Default)]
struct Options<'b> {
    delta: &'b [u8],
    /// Numbers may have digits after the point.
    is_decimal: bool,
    lowest: Option<&'b [u8]>,
    highest: Option<&'b [u8]>,
    /// Clamp a result to the bounds, instead of skipping the increment.
    saturates: bool,
    deadline: Option<Deadline>,
    /// `ENX`: keep the item's existing expiry time.
    keeps_deadline: bool,
}

impl<'b> Options<'b> {
    fn read(arguments: &mut Arguments<'b>) -> Result<Self, Refusal> {
        let mut options = Self { delta: b"1", ..Self::default() };
        while let Some(option) = arguments.next() {
            match option {
                b"SATURATE" => options.saturates = true,
                b"ENX" => options.keeps_deadline = true,
                b"PERSIST" => options.deadline = Some(Deadline::NEVER),
                _ => {
                    let value = arguments.next().ok_or(SYNTAX)?;
                    match option {
                        b"BYINT" => options.delta = value,
                        b"BYFLOAT" => (options.delta, options.is_decimal) = (value, true),
                        b"LBOUND" => options.lowest = Some(value),
                        b"UBOUND" => options.highest = Some(value),
                        b"PXAT" => {
                            let millis = integer(value).and_then(|millis| millis.try_into().ok());
                            options.deadline =
                                Some(Deadline::from_millis(millis.ok_or(NOT_AN_INTEGER)?));
                        }
                        _ => return Err(SYNTAX),
                    }
                }
            }
        }
        Ok(options)
    }

    /// Returns the new integer and its difference from `old`; `None` if a bound blocks the change.
    fn whole_sum(&self, old: i64) -> Result<Option<(i64, i64)>, Refusal> {
        let number = |text| integer(text).ok_or(NOT_AN_INTEGER);
        let lowest = self.lowest.map_or(Ok(i64::MIN), number)?;
        let highest = self.highest.map_or(Ok(i64::MAX), number)?;
        if lowest > highest {
            return Err(BOUNDS);
        }
        let sum = i128::from(old) + i128::from(number(self.delta)?);
        let allowed = sum.clamp(lowest.into(), highest.into());
        if sum != allowed && !self.saturates {
            return Ok(None);
        }
        let difference = i64::try_from(allowed - i128::from(old)).map_err(|_| OVERFLOW)?;
        Ok(Some((allowed as i64, difference)))
    }

    /// Like `whole_sum`, for decimal numbers.
    fn decimal_sum(&self, old: &[u8]) -> Result<Option<(String, String)>, Refusal> {
        let order = |one, other| decimal::compare(one, other).ok_or(NO_FLOAT);
        let (lowest, highest) =
            (self.lowest.unwrap_or(b"-1.7e308"), self.highest.unwrap_or(b"1.7e308"));
        if order(lowest, highest)? == Ordering::Greater {
            return Err(BOUNDS);
        }
        let sum = decimal::sum(old, self.delta).ok_or(NO_FLOAT)?;
        let sum = sum.ok_or("ERR increment would produce NaN or Infinity")?;
        let bound = match (order(sum.as_bytes(), lowest)?, order(sum.as_bytes(), highest)?) {
            (Ordering::Less, _) => Some(lowest),
            (_, Ordering::Greater) => Some(highest),
            _ => None,
        };
        let plain = |one: &[u8], other: &[u8]| decimal::sum(one, other).flatten().ok_or(NO_FLOAT);
        let allowed = match bound {
            Some(_) if !self.saturates => return Ok(None),
            Some(bound) => plain(bound, b"0")?,
            None => sum,
        };
        let difference = plain(allowed.as_bytes(), &decimal::negative(old))?;
        Ok(Some((allowed, difference)))
    }
}

/// `[BYINT|BYFLOAT DELTA] [LBOUND NUMBER] [UBOUND NUMBER] [SATURATE] [PXAT MILLIS [ENX]|PERSIST]`:
/// adds to a number; a missing key counts as 0. Replies with the new number and the amount added.
pub(super) fn incr_ex(
    arguments: &mut Arguments<'_>,
    item: Option<&Item<'_>>,
    context: &CallContext,
    new: &mut Vec<u8>,
    reply: &mut DataWriter<'_>,
) -> Outcome {
    let options = Options::read(arguments)?;
    let old = item.map_or(Some(&b"0"[..]), text);
    let is_done = if options.is_decimal {
        let old = old.ok_or(NO_FLOAT)?;
        let sum = options.decimal_sum(old)?;
        let is_done = sum.is_some();
        let unchanged = || decimal::sum(old, b"0").flatten().unwrap_or_default();
        let (sum, difference) = sum.unwrap_or_else(|| (unchanged(), "0".to_owned()));
        reply.list(2);
        reply.double(&sum);
        reply.double(&difference);
        new.extend_from_slice(sum.as_bytes());
        is_done
    } else {
        let old = old.and_then(integer).ok_or(NOT_AN_INTEGER)?;
        let sum = options.whole_sum(old)?;
        let (number, difference) = sum.unwrap_or((old, 0));
        reply.list(2);
        reply.integer(number);
        reply.integer(difference);
        new.extend_from_slice(itoa::Buffer::new().format(number).as_bytes());
        sum.is_some()
    };
    if !is_done {
        return Ok(Change::Nothing);
    }
    let (flags, present) = item.map_or((0, Deadline::NEVER), |item| (item.flags, item.deadline));
    let deadline = match options.deadline {
        Some(deadline) if !options.keeps_deadline || present.is_never() => deadline,
        None if item.is_none() => context.default_deadline(),
        _ => present,
    };
    Ok(Change::Replace { flags, deadline })
}
