//! Gives a transaction or script one time, at which all its commands execute.
//!
//! The time is read when the last lock is taken. No key expires within the transaction: its requests
//! execute at that time, and each core holds back active expiry from its first lock on.
//!
//! A relative time, as in `SET key value PX 100`, has become absolute when the command was planned.
//! If the transaction has had to wait since, such a request is postponed by the delay.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{Participant, Transaction, Verdict};
use ringlane_types::call::{Arguments, Call, KeyCommand, integer};
use ringlane_types::codec;
use ringlane_types::request::{Operation, Request};
use ringlane_types::time::{Deadline, Instant};

/// A time that is further ahead of a core's own means that the clock has been set back.
const SKEW_MAX: Duration = Duration::from_secs(1);

/// The times of a transaction.
#[derive(Debug, Default)]
pub(super) struct Times {
    /// The time against which its commands were decoded.
    pub(super) planned: Instant,
    /// The time of its latest lock.
    locked: Option<Instant>,
    /// The earliest expiry time of its watched keys.
    watched_until: Option<Deadline>,
}

/// How many transactions have begun to lock keys of a core at each time, and still hold them.
#[derive(Default)]
pub(super) struct LockTimes {
    counts: BTreeMap<Instant, u32>,
    /// On a follower, the time of the replicated log, which holds back expiry too.
    pub(super) log_time: Option<Instant>,
}

impl LockTimes {
    /// The time beyond which no key may expire.
    pub(super) fn earliest(&self) -> Option<Instant> {
        self.counts.keys().next().copied().into_iter().chain(self.log_time).min()
    }
}

impl Times {
    /// The transaction's time, on a core whose own time is `now`.
    pub(super) fn at(&self, now: Instant) -> Instant {
        self.locked.filter(|locked| *locked <= now.after(SKEW_MAX)).unwrap_or(now)
    }

    /// The transaction's time, if it has taken its locks on a standalone node.
    pub(super) fn of_execution(&self) -> Option<Instant> {
        self.locked
    }

    /// Records that the transaction takes locks at `now`.
    pub(super) fn record_locking(&mut self, now: Instant) {
        self.locked = Some(self.at(now).max(now));
    }

    /// Records the expiry time of a watched key.
    pub(super) fn record_watched(&mut self, deadline: Deadline) {
        self.watched_until = Some(self.watched_until.map_or(deadline, |it| it.min(deadline)));
    }

    /// Forgets the locks of an earlier attempt.
    pub(super) fn restart(&mut self) {
        (self.locked, self.watched_until) = (None, None);
    }

    /// The milliseconds from planning to execution.
    pub(super) fn delay(&self) -> i64 {
        self.locked.map_or(0, |locked| locked.millis_after(self.planned))
    }
}

impl Transaction {
    /// Discards the transaction if a watched key has expired while later keys were being locked.
    pub(super) fn check_watched_expiry(&mut self) {
        let Times { locked, watched_until, .. } = self.times;
        let has_expired = watched_until.zip(locked).is_some_and(|(until, now)| until.is_past(now));
        if has_expired && self.verdict == Verdict::Executed {
            self.verdict = Verdict::Changed;
        }
    }
}

impl Participant<'_> {
    /// Keeps the keys that are alive at `now` until [`Participant::release_expiry`] gets `since`.
    pub(super) fn hold_expiry(&mut self, since: &mut Option<Instant>, now: Instant) {
        if since.is_none() {
            let times = &mut self.transactions.lock_times.counts;
            *times.entry(*since.insert(now)).or_default() += 1;
            self.storage.shard.hold_expiry(self.transactions.lock_times.earliest());
        }
    }

    pub(super) fn release_expiry(&mut self, since: &mut Option<Instant>) {
        let Some(since) = since.take() else { return };
        let times = &mut self.transactions.lock_times.counts;
        let count = times.get_mut(&since).expect("the hold has been counted");
        *count -= 1;
        if *count == 0 {
            times.remove(&since);
            self.storage.shard.hold_expiry(self.transactions.lock_times.earliest());
        }
    }
}

/// The index of the argument in which the decoder may have put an absolute time.
fn time_argument(call: &Call<'_>) -> Option<usize> {
    match call.function {
        KeyCommand::Set | KeyCommand::IncrEx => {
            let last = call.arguments.count().checked_sub(1)?;
            ({ call.arguments }.nth(last.checked_sub(1)?)? == b"PXAT").then_some(last)
        }
        KeyCommand::Expire | KeyCommand::XAdd => Some(0),
        function => function.is_about_groups().then_some(0),
    }
}

/// The time in milliseconds that an operation carries, if any.
pub(super) fn time_of(operation: &Operation<'_>) -> Option<i64> {
    let deadline = match operation {
        Operation::Store(store) => store.vivify.unwrap_or(store.deadline),
        Operation::Get(get) => get.touch?,
        Operation::Call(call) => return integer({ call.arguments }.nth(time_argument(call)?)?),
        Operation::Delete(_) | Operation::Arithmetic(_) => return None,
    };
    (!deadline.is_never()).then(|| deadline.as_millis() as i64)
}

/// Encodes `request` into `out`, with its [time](time_of) later by `delay` milliseconds.
pub(super) fn encode_postponed(mut request: Request<'_>, delay: i64, out: &mut Vec<u8>) {
    let later = time_of(&request.operation).expect("it has a time").saturating_add(delay);
    let (deadline, mut list) = (Deadline::from_millis(later.max(1) as u64), Vec::new());
    match &mut request.operation {
        Operation::Store(store) => {
            (store.deadline, store.vivify) = (deadline, store.vivify.and(Some(deadline)));
        }
        Operation::Get(get) => get.touch = Some(deadline),
        Operation::Call(call) => {
            let (index, digits) = (time_argument(call), later.to_string());
            for (at, word) in call.arguments.enumerate() {
                Arguments::push(
                    &mut list,
                    if Some(at) == index { digits.as_bytes() } else { word },
                );
            }
            let operation = Operation::Call(Call { arguments: Arguments(&list), ..*call });
            return encode(&Request { operation, ..request }, out);
        }
        Operation::Delete(_) | Operation::Arithmetic(_) => unreachable!("they have no time"),
    }
    encode(&request, out);
}

fn encode(request: &Request<'_>, out: &mut Vec<u8>) {
    out.resize(codec::encoded_request_bytes(request), 0);
    codec::encode_request(request, out);
}

impl super::Transactions {
    /// The time of the replicated log, if some keys follow it.
    #[inline]
    pub(crate) fn log_time(&self) -> Option<Instant> {
        self.lock_times.log_time
    }
}
