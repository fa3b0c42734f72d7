//! Suspends the fiber (stackful coroutine) on which Lua runs, from any call depth.

#![allow(unsafe_code)]

use std::cell::Cell;
use std::ptr;

use corosensei::Yielder;

use crate::exchange::Event;

/// The handle through which a fiber yields to the caller that resumed it.
#[derive(Debug)]
pub(super) struct Exit(pub(super) Cell<*const Yielder<(), Event>>);

impl Exit {
    pub(super) fn new() -> Self {
        Self(Cell::new(ptr::null()))
    }

    /// Suspends the fiber until it is resumed.
    pub(super) fn suspend(&self, event: Event) {
        let yielder = self.0.replace(ptr::null());
        assert!(!yielder.is_null(), "only a running fiber is suspended");
        // SAFETY: `Fiber::new` sets the pointer to the yielder on the fiber's own stack. Both it
        // and this function clear the pointer whenever the fiber stops, so the assertion proves
        // that this code runs on that fiber.
        unsafe { &*yielder }.suspend(event);
        self.0.set(yielder);
    }
}
