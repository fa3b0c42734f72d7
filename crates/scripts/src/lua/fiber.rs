//! A function that runs on a stack of its own, and can be put aside anywhere.

#![allow(unsafe_code)]

use std::cell::Cell;
use std::ptr;
use std::rc::Rc;

use corosensei::stack::DefaultStack;
use corosensei::{Coroutine, Yielder};

use super::meter::{Halt, Meter};
use crate::exchange::{Event, Exchange};

/// Lua nests 200 calls of C at most, and our libraries 1,000 levels. Only pages that are touched take memory.
const STACK_BYTES: usize = 8 << 20;

thread_local! {
    /// The meter of the fiber that runs on this thread, for those parts of Lua that are given no state.
    static RUNNING: Cell<*const Meter> = const { Cell::new(ptr::null()) };
}

/// What `metering.h` has Lua call. Not inlined, since the fiber may go on on another thread.
// SAFETY: nothing else has this name, which only `metering.h` declares, with this signature.
#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn ringlane_lua_count(steps: usize) {
    // SAFETY: `Fiber::resume` sets it only while that fiber runs, which holds the meter.
    if let Some(meter) = unsafe { RUNNING.get().as_ref() } {
        meter.count(steps);
    }
}

/// A fiber, and what it shares with its owner.
pub(crate) struct Fiber {
    coroutine: Coroutine<(), Event, (), DefaultStack>,
    meter: Rc<Meter>,
}

// SAFETY: `Fiber::new` makes the only two references to the meter, which move together, and `Fiber::meter` only lends
// it. On the stack lie frames of Lua, which knows no threads, and of `interpreter` and `libraries`, which take no
// lock. `ringlane_lua_count` is done with its thread-local value before it pauses, and `allocate` pauses before it
// calls the system's allocator, not within.
unsafe impl Send for Fiber {}

impl Fiber {
    /// One that will run `body`, which must return once it is [dismissed](Halt::Dismissed). `None` if the system has
    /// no room for its stack.
    pub(crate) fn new(meter: Meter, body: fn(&Meter)) -> Option<Self> {
        let meter = Rc::new(meter);
        let shared = Rc::clone(&meter);
        let stack = DefaultStack::new(STACK_BYTES).ok()?;
        let coroutine = Coroutine::with_stack(stack, move |yielder: &Yielder<(), Event>, ()| {
            shared.exit.0.set(yielder);
            body(&shared);
            shared.exit.0.set(ptr::null());
        });
        Some(Self { coroutine, meter })
    }

    pub(crate) fn meter(&self) -> &Meter {
        &self.meter
    }

    pub(crate) fn exchange(&self) -> &Exchange {
        &self.meter.exchange
    }

    /// Runs it until it wants something.
    pub(crate) fn resume(&mut self) -> Event {
        RUNNING.set(Rc::as_ptr(&self.meter));
        let event = self.coroutine.resume(()).as_yield();
        RUNNING.set(ptr::null());
        event.expect("it ends only when it is dismissed")
    }
}

impl Drop for Fiber {
    /// A stack cannot be unwound through Lua, so it runs to its end.
    fn drop(&mut self) {
        self.meter.dismiss();
        debug_assert_eq!(self.meter.halted(), Some(Halt::Dismissed));
        while !self.coroutine.done() {
            self.coroutine.resume(());
        }
    }
}
