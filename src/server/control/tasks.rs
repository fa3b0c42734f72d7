//! The tasks, timers and sockets of the control thread. They use epoll with either back end, since
//! little traffic passes through them.

use std::net;
use std::time::Duration;

use async_executor::LocalExecutor;
pub(crate) use async_executor::Task;
use async_io::{Async, Timer};
use futures_lite::future::or;

pub(crate) type TcpListener = Async<net::TcpListener>;
pub(crate) type TcpStream = Async<net::TcpStream>;

thread_local! {
    /// Never dropped: a task that is dropped while its thread exits could not use the executor.
    static EXECUTOR: &'static LocalExecutor<'static> = Box::leak(Box::new(LocalExecutor::new()));
}

/// Runs `main`, and the tasks that it spawns, on the calling thread.
pub(crate) fn run<T>(main: impl Future<Output = T>) -> T {
    async_io::block_on(EXECUTOR.with(|executor| *executor).run(main))
}

/// Starts a task on the calling thread. Dropping the handle cancels the task.
pub(crate) fn spawn<T: 'static>(task: impl Future<Output = T> + 'static) -> Task<T> {
    EXECUTOR.with(|executor| executor.spawn(task))
}

pub(crate) async fn sleep(time: Duration) {
    Timer::after(time).await;
}

/// The result of `step`, or `None` if it takes longer than `limit`.
pub(crate) async fn within<T>(limit: Duration, step: impl Future<Output = T>) -> Option<T> {
    or(async { Some(step.await) }, async {
        sleep(limit).await;
        None
    })
    .await
}

/// Yields to other tasks, timers and I/O. Call it in loops that may never block.
pub(crate) async fn take_turns() {
    futures_lite::future::yield_now().await;
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::rc::Rc;
    use std::time::Instant;

    use super::*;

    #[test]
    fn a_task_that_never_waits_lets_timers_fire() {
        let is_due = Rc::new(Cell::new(false));
        let set = is_due.clone();
        run(async {
            let _timer = spawn(async move {
                sleep(Duration::from_millis(5)).await;
                set.set(true);
            });
            let begun = Instant::now();
            while !is_due.get() && begun.elapsed() < Duration::from_secs(20) {
                take_turns().await;
            }
        });
        assert!(is_due.get());
    }
}
