//! Commands that set or remove a key's expiry time: the EXPIRE family and PERSIST.

use super::{CallContext, Change, Item, Outcome, next_integer};
use ringlane_types::call::Arguments;
use ringlane_types::data::DataWriter;
use ringlane_types::time::Deadline;

/// `MILLIS [NX|XX|GT|LT]...`: sets the expiry time, in milliseconds since 1970, if all conditions
/// hold, as in Redis. An item without an expiry time counts as living forever.
#[inline(always)]
pub(super) fn expire(
    arguments: &mut Arguments<'_>,
    item: Option<&Item<'_>>,
    context: &CallContext,
    reply: &mut DataWriter<'_>,
) -> Outcome {
    let millis = next_integer(arguments)?;
    let deadline = Deadline::from_millis(u64::try_from(millis).unwrap_or(0));
    let Some(item) = item else {
        reply.integer(0);
        return Ok(Change::Nothing);
    };
    let has_one = !item.deadline.is_never();
    let allowed = arguments.all(|condition| match condition {
        b"NX" => !has_one,
        b"XX" => has_one,
        b"GT" => has_one && deadline > item.deadline,
        b"LT" => !has_one || deadline < item.deadline,
        _ => false,
    });
    reply.integer(allowed.into());
    Ok(match allowed {
        false => Change::Nothing,
        true if deadline.is_past(context.now) => Change::Remove,
        true => Change::Expire(deadline),
    })
}

/// Removes the deadline.
pub(super) fn persist(item: Option<&Item<'_>>, reply: &mut DataWriter<'_>) -> Outcome {
    let had_one = item.is_some_and(|item| !item.deadline.is_never());
    reply.integer(had_one.into());
    Ok(if had_one { Change::Expire(Deadline::NEVER) } else { Change::Nothing })
}
