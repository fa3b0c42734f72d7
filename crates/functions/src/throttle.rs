//! CL.THROTTLE: a rate limit by the generic cell rate algorithm (GCRA), with the replies of redis-cell.
//!
//! The state is one string: the *theoretical arrival time* in Unix nanoseconds, at which the limit is whole again. The
//! key expires then.

use super::{CallContext, Change, Item, Outcome, Refusal, SYNTAX, next_integer};
use ringlane_types::call::{Arguments, integer};
use ringlane_types::data::DataWriter;
use ringlane_types::time::Deadline;

const NANOS_PER_MILLI: i128 = 1_000_000;
const NANOS_PER_SECOND: i128 = 1_000_000_000;

const OUT_OF_RANGE: Refusal =
    "ERR count and period must be positive, and max_burst and quantity must not be negative";
const TOO_FAST: Refusal = "ERR the rate is above 1000000000 a second";
const TOO_SLOW: Refusal = "ERR the limit would take more than 100 years to recover";
const NOT_A_LIMIT: Refusal = "WRONGTYPE the key holds a string that is no rate limit";
const RECOVERY_NANOS_MAX: i128 = 100 * 365 * 86_400 * NANOS_PER_SECOND;

/// The arguments, with times in nanoseconds.
struct Terms {
    /// The most requests at once.
    limit: i64,
    /// The time that one request uses up, rounded up.
    interval: i128,
    quantity: i128,
}

impl Terms {
    fn read(mut arguments: Arguments<'_>) -> Result<Self, Refusal> {
        let burst = next_integer(&mut arguments)?;
        let count = i128::from(next_integer(&mut arguments)?);
        let period = i128::from(next_integer(&mut arguments)?) * NANOS_PER_SECOND;
        let quantity = if arguments.0.is_empty() { 1 } else { next_integer(&mut arguments)? };
        if !arguments.0.is_empty() {
            return Err(SYNTAX);
        }
        if burst < 0 || count <= 0 || period <= 0 || quantity < 0 {
            return Err(OUT_OF_RANGE);
        }
        if count > period {
            return Err(TOO_FAST);
        }
        let interval = (period + count - 1) / count;
        if interval.saturating_mul(i128::from(burst) + 1) > RECOVERY_NANOS_MAX {
            return Err(TOO_SLOW);
        }
        Ok(Self { limit: burst + 1, interval, quantity: quantity.into() })
    }
}

/// `max_burst count period [quantity]`. A quantity of 0 only reports.
pub(super) fn throttle(
    arguments: Arguments<'_>,
    item: Option<&Item<'_>>,
    context: &CallContext,
    value: &mut Vec<u8>,
    reply: &mut DataWriter<'_>,
) -> Outcome {
    let Terms { limit, interval, quantity } = Terms::read(arguments)?;
    let now = i128::from(context.now.as_millis()) * NANOS_PER_MILLI;
    let stored = item.map(|item| item.value.parts().next().and_then(integer).ok_or(NOT_A_LIMIT));
    let used = stored.transpose()?.map_or(0, |arrival| (i128::from(arrival) - now).max(0));
    let tolerance = interval * i128::from(limit);
    let cost = interval * quantity;
    let wait = used + cost - tolerance;
    let is_limited = wait > 0;
    let used = if is_limited { used } else { used + cost };
    let seconds = |nanos: i128| ((nanos + NANOS_PER_SECOND - 1) / NANOS_PER_SECOND) as i64;
    reply.list(5);
    reply.integer(is_limited.into());
    reply.integer(limit);
    reply.integer(((tolerance - used).max(0) / interval) as i64);
    // A quantity above the limit is never allowed.
    reply.integer(if is_limited && cost <= tolerance { seconds(wait) } else { -1 });
    reply.integer(seconds(used));
    if is_limited || quantity == 0 {
        return Ok(Change::Nothing);
    }
    value.extend_from_slice(itoa::Buffer::new().format(now + used).as_bytes());
    let millis = (now + used + NANOS_PER_MILLI - 1) / NANOS_PER_MILLI;
    Ok(Change::Replace { flags: 0, deadline: Deadline::from_millis(millis as u64) })
}
