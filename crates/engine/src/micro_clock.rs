//! Gives TIME its microseconds.
//!
//! A core reads the clock once per turn, in milliseconds. Programs use TIME for unique names, such as
//! the members of a rate limiter's sorted set, so each reading is a microsecond after the last one
//! unless the clock has advanced further.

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
        let last = self.0.fetch_update(Relaxed, Relaxed, |last| Some(next(last)));
        next(last.expect("the update never fails"))
    }
}

/// Whether `reply` is the decoder's reply to TIME, which has whole milliseconds.
#[inline]
pub(crate) fn is_time(decoder: &RespDecoder, reply: &[u8]) -> bool {
    decoder.last_command() == Some(RespCommand::Time) && reply.starts_with(b"*")
}

/// The reply to TIME.
#[cold]
pub(crate) fn time_reply(micros: u64) -> Vec<u8> {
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
