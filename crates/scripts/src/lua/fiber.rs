//! A fiber (stackful coroutine): a function that runs on its own stack and can be paused anywhere.
//!
//! A paused fiber may travel between threads with its transaction, but it runs only on the thread
//! that created it. The frames on its stack may therefore hold thread-local state.

#![allow(unsafe_code)]

use std::cell::Cell;
use std::mem::ManuallyDrop;
use std::ptr;
use std::rc::Rc;
use std::sync::{Arc, Mutex};

use corosensei::stack::DefaultStack;
use corosensei::{Coroutine, Yielder};

use super::meter::{Halt, Meter};
use crate::exchange::{Event, Exchange};

/// Lua nests at most 200 C calls, and our libraries 1,000 levels. Only touched pages take memory.
const STACK_BYTES: usize = 8 << 20;

thread_local! {
    /// The meter of the fiber running on this thread, for Lua internals that receive no state.
    static RUNNING: Cell<*const Meter> = const { Cell::new(ptr::null()) };
    static HOME: Arc<Home> = Arc::default();
}

/// The step counter that `metering.h` makes Lua call.
// SAFETY: nothing else has this name, which only `metering.h` declares, with this signature.
#[unsafe(no_mangle)]
extern "C" fn ringlane_lua_count(steps: usize) {
    // SAFETY: `Fiber::resume` sets `RUNNING` only while the fiber that holds the meter runs.
    if let Some(meter) = unsafe { RUNNING.get().as_ref() } {
        meter.count(steps);
    }
}

/// The fibers of one thread that other threads have dropped. The thread ends them before it
/// creates another. After it has exited they are leaked, because a stack cannot unwind through Lua.
#[derive(Default)]
struct Home(Mutex<Vec<ManuallyDrop<PausedStack>>>);

/// A coroutine, and what it shares with its owner.
struct PausedStack {
    coroutine: Coroutine<(), Event, (), DefaultStack>,
    meter: Rc<Meter>,
}

// SAFETY: only `Fiber::resume` and `PausedStack::end` run the coroutine, and both are called only
// on the thread that created it. Other threads use only the meter, while the coroutine is paused.
// Both references to the meter are in this value, and move together.
unsafe impl Send for PausedStack {}

impl PausedStack {
    /// Runs the coroutine to its end, on the thread that created it.
    fn end(mut self) {
        self.meter.dismiss();
        debug_assert_eq!(self.meter.halted(), Some(Halt::Dismissed));
        while !self.coroutine.done() {
            self.coroutine.resume(());
        }
    }
}

/// A paused function.
pub(crate) struct Fiber {
    /// `None` only during `drop`.
    stack: Option<PausedStack>,
    home: Arc<Home>,
}

impl Fiber {
    /// Creates a fiber that will run `body`, which must return once it is
    /// [dismissed](Halt::Dismissed). Returns `None` if the stack cannot be allocated.
    pub(crate) fn new(meter: Meter, body: fn(&Meter)) -> Option<Self> {
        let home = HOME.with(Arc::clone);
        let dropped = std::mem::take(&mut *home.0.lock().expect("a panic ends the process"));
        dropped.into_iter().map(ManuallyDrop::into_inner).for_each(PausedStack::end);
        let meter = Rc::new(meter);
        let shared = Rc::clone(&meter);
        let stack = DefaultStack::new(STACK_BYTES).ok()?;
        let coroutine = Coroutine::with_stack(stack, move |yielder: &Yielder<(), Event>, ()| {
            shared.exit.0.set(yielder);
            body(&shared);
            shared.exit.0.set(ptr::null());
        });
        Some(Self { stack: Some(PausedStack { coroutine, meter }), home })
    }

    pub(crate) fn meter(&self) -> &Meter {
        &self.stack.as_ref().expect("it is not dropped").meter
    }

    pub(crate) fn exchange(&self) -> &Exchange {
        &self.meter().exchange
    }

    /// A number that only the fibers of one thread share.
    pub(crate) fn thread(&self) -> usize {
        Arc::as_ptr(&self.home).addr()
    }

    fn is_at_home(&self) -> bool {
        HOME.try_with(|here| Arc::ptr_eq(here, &self.home)).unwrap_or(false)
    }

    /// Runs the fiber until it yields an event.
    ///
    /// # Panics
    /// If called on a thread other than the one that created the fiber.
    pub(crate) fn resume(&mut self) -> Event {
        assert!(self.is_at_home(), "a script runs only on the core that began it");
        let stack = self.stack.as_mut().expect("it is not dropped");
        RUNNING.set(Rc::as_ptr(&stack.meter));
        let event = stack.coroutine.resume(()).as_yield();
        RUNNING.set(ptr::null());
        event.expect("it ends only when it is dismissed")
    }
}

impl Drop for Fiber {
    fn drop(&mut self) {
        let stack = self.stack.take().expect("it is dropped once");
        if self.is_at_home() {
            stack.end();
        } else {
            self.home.0.lock().expect("a panic ends the process").push(ManuallyDrop::new(stack));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::panic::{AssertUnwindSafe, catch_unwind};
    use std::time::Duration;

    use super::*;

    fn fiber() -> Fiber {
        let meter = Meter::new(1 << 20, || Duration::ZERO, Exchange::new(1));
        Fiber::new(meter, |_| {}).expect("room for a stack")
    }

    #[test]
    fn another_thread_can_neither_resume_nor_end_a_fiber() {
        let mut travelling = fiber();
        let meter = Rc::downgrade(&travelling.stack.as_ref().unwrap().meter);
        // With another home, this thread is a foreign one.
        let home = std::mem::take(&mut travelling.home);
        let other = Arc::clone(&travelling.home);
        let panic = catch_unwind(AssertUnwindSafe(|| travelling.resume())).unwrap_err();
        assert!(panic.downcast_ref::<&str>().is_some_and(|it| it.contains("only on the core")));
        drop(travelling);
        home.0.lock().unwrap().append(&mut other.0.lock().unwrap());
        assert!(meter.upgrade().is_some());
        drop(fiber());
        assert!(meter.upgrade().is_none());
    }
}
