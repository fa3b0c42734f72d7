//! Prefetches items for the requests of several connections at once.
//!
//! A batch hides the memory latency of one connection's requests. Most clients send one request at
//! a time, but then a turn has many such connections, whose cache misses can overlap just as well.

use super::Worker;
use ringlane_sys::net_ring::NetEvent;

/// With fewer events there is too little to overlap.
const EVENTS_MIN: usize = 4;

impl Worker {
    /// Starts loading what the first request of each arrival will probably need.
    #[inline]
    pub(super) fn look_ahead(&self, events: &[NetEvent]) {
        if events.len() >= EVENTS_MIN {
            self.core.engine.prefetch_inputs(events.iter().filter_map(|event| match event {
                NetEvent::Received { buffer, .. } => Some(self.net.bytes(buffer)),
                _ => None,
            }));
        }
    }
}
