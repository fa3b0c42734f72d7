//! Measures request latency, from the arrival of a request's bytes until its reply is passed to the
//! kernel.
//!
//! Each core has a [`Stopwatch`] for the command calls of its own connections, on whichever core or
//! node they execute. The stopwatch gets the time twice per turn (event-loop iteration): at the
//! start, which counts as the arrival time of the turn's input, and when the replies are sent.
//! Calls of one command that arrive and leave together are recorded together. Rejected
//! alternatives: reading the clock per request, which takes longer than an item lookup; and
//! sampling, since an operator looks for the one slow call.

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
