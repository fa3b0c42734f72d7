//! How long calls take, from the arrival of their bytes to the hand-over of their answers to the kernel.
//!
//! Each core has a [`Stopwatch`] for the calls of its own connections, wherever these are performed. It is
//! given the time twice a turn: when the turn begins, which is when its bytes count as arrived, and when its
//! answers leave. Calls of one command that arrive and leave together are recorded together. Refused: a
//! reading of the clock per request, which takes longer than finding an item; and timing a sample, since the
//! one slow call is what an operator looks for.

mod histogram;
mod slow_log;
mod stalls;
mod stopwatch;
mod turns;
mod windows;

pub use histogram::LatencyHistogram;
pub use slow_log::{SlowCalls, SlowEntry, SlowLog};
pub use stalls::{STALL_MICROS, Stall, StallCause, StallHistory, StallSeries};
pub use stopwatch::{HandOver, LatencyReport, Stopwatch};
pub use turns::{LoopReport, TurnTimer};
pub use windows::WINDOWS;
