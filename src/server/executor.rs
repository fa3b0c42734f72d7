//! Configures glommio's executors so that they never sleep while a task is runnable.
//!
//! glommio 0.9 arms a preemption timer before it runs its tasks. If the timer fires before the
//! first task runs, glommio treats the round as empty and sleeps until its next I/O, which on a
//! core never comes. Losing the CPU for 100 ms at that moment is enough: SIGSTOP, a throttled
//! container, a paused virtual machine. So the timer is set longer than any pause, and tasks that
//! could keep an executor busy call [`take_turns`] instead.

use std::cell::Cell;
use std::time::Duration;

use glommio::{LocalExecutorBuilder, Placement};

/// Bytes that each reactor registers with the kernel, three times. Nothing large is read or written through it.
const REACTOR_MEMORY_BYTES: usize = 64 << 10;
/// When the preemption timer fires.
const NEVER: Duration = Duration::from_secs(365 * 24 * 60 * 60);
/// Number of task steps between two yields to the reactor.
const STEPS_PER_TURN: u32 = 8;

/// Returns a builder for an executor whose thread is called `name`.
pub(super) fn builder(name: &str, placement: Placement) -> LocalExecutorBuilder {
    LocalExecutorBuilder::new(placement)
        .name(name)
        .io_memory(REACTOR_MEMORY_BYTES)
        .preempt_timer(NEVER)
}

/// Periodically yields to other tasks, timers and I/O. Call it in loops that may never block.
pub(super) async fn take_turns() {
    thread_local!(static STEPS: Cell<u32> = const { Cell::new(0) });
    STEPS.set(STEPS.get().wrapping_add(1));
    if STEPS.get().is_multiple_of(STEPS_PER_TURN) {
        // Sleep, because a plain yield would resume the task without polling the reactor.
        glommio::timer::sleep(Duration::from_micros(10)).await;
    }
}

/// A waker that unparks `thread`.
pub(super) fn thread_waker(thread: std::thread::Thread) -> std::task::Waker {
    struct Unparker(std::thread::Thread);

    impl std::task::Wake for Unparker {
        fn wake(self: std::sync::Arc<Self>) {
            self.0.unpark();
        }
    }
    std::sync::Arc::new(Unparker(thread)).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_task_that_never_waits_lets_timers_fire() {
        let executor = builder("test", Placement::Unbound).spawn(|| async {
            let is_due = std::rc::Rc::new(Cell::new(false));
            let set = is_due.clone();
            let _timer = glommio::spawn_local(async move {
                glommio::timer::sleep(Duration::from_millis(5)).await;
                set.set(true);
            });
            let begun = std::time::Instant::now();
            while !is_due.get() && begun.elapsed() < Duration::from_secs(20) {
                take_turns().await;
            }
            is_due.get()
        });
        assert!(executor.expect("an executor").join().expect("no panic"));
    }
}
