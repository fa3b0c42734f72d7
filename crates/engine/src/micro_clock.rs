//! Gives TIME its microseconds.
//!
//! A core reads the clock once per turn, in milliseconds. Programs use TIME for unique names, such as
//! the members of a rate limiter's sorted set, so each reading is a microsecond after the last one
//! unless the clock has advanced further.

use std::borrow::Cow;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use ringlane_protocol::resp::{RespCommand, RespDecoder};
use ringlane_types::data::DataWriter;
use ringlane_types::time::Instant;

/// How far a reading may be ahead of its time, in microseconds. Another core's time can be later by
/// the length of a turn. A greater lead means that the clock has been set back.
const LEAD_MAX: u64 = 100_000;

/// The latest reading of a node.
#[derive(Debug, Default)]
pub struct MicroClock(AtomicU64);

impl MicroClock {
    /// The Unix microseconds for a command that executes at `now`.
    pub fn read(&self, now: Instant) -> u64 {
        let least = now.as_millis().saturating_mul(1000);
        let next =
            |last: u64| if (least..least + LEAD_MAX).contains(&last) { last + 1 } else { least };
        next(self.0.update(Relaxed, Relaxed, next))
    }
}

/// The decoder's `reply` to its last command. That to TIME gets the microseconds that `read` returns.
#[inline]
pub(crate) fn with_micros<'r>(
    decoder: Option<&RespDecoder>,
    reply: &'r [u8],
    read: impl FnOnce() -> u64,
) -> Cow<'r, [u8]> {
    match decoder.and_then(RespDecoder::last_command) {
        Some(RespCommand::Time) if reply.starts_with(b"*") => time_reply(read()).into(),
        _ => reply.into(),
    }
}

#[cold]
fn time_reply(micros: u64) -> Vec<u8> {
    let mut reply = Vec::new();
    let writer = &mut DataWriter(&mut reply);
    writer.list(2);
    writer.bytes((micros / 1_000_000).to_string().as_bytes());
    writer.bytes((micros % 1_000_000).to_string().as_bytes());
    reply
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn readings_grow_until_the_clock_is_set_back() {
        let clock = MicroClock::default();
        let readings = [500, 500, 502, 501, 300].map(|it| clock.read(Instant::from_millis(it)));
        assert_eq!(readings, [500_000, 500_001, 502_000, 502_001, 300_000]);
    }
}
