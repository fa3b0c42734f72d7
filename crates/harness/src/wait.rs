//! Waits for a condition to hold.

use std::time::{Duration, Instant};

/// The longest wait for anything. It is far more than a busy machine needs, so a test that reaches
/// it has found a hang.
pub const PATIENCE: Duration = Duration::from_secs(80);

/// Polls until `holds` returns true. Fails the test after [`PATIENCE`].
#[track_caller]
pub fn wait_for(what: &str, mut holds: impl FnMut() -> bool) {
    let begun = Instant::now();
    while !holds() {
        assert!(begun.elapsed() < PATIENCE, "timed out waiting for {what}");
        std::thread::sleep(Duration::from_millis(10));
    }
}
