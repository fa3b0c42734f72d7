//! The submission and completion queues of a core's io_uring for sockets, and the wait for
//! completions.
//!
//! If the completion queue overflows, the kernel keeps the completions and sets a flag; they are
//! reaped before more is submitted, to avoid a deadlock.
#![allow(unsafe_code)]

use std::io;
use std::mem;
use std::os::fd::{AsRawFd, RawFd};
use std::time::Duration;

use io_uring::types::{SubmitArgs, Timespec};
use io_uring::{IoUring, Submitter, cqueue, squeue};

/// How long `Queue::wait` sleeps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WaitLimit {
    /// Until something completes.
    Endless,
    /// Until something completes, but no longer than this.
    Until(Duration),
    /// Until this many have completed, but no longer than this.
    Several(u32, Duration),
}

impl WaitLimit {
    /// Returns this limit, capped at `time`.
    #[must_use]
    pub fn at_most(self, time: Duration) -> Self {
        match self {
            Self::Endless => Self::Until(time),
            Self::Until(limit) => Self::Until(limit.min(time)),
            Self::Several(count, limit) => Self::Several(count, limit.min(time)),
        }
    }
}

/// The queues.
pub struct Queue {
    pub(super) ring: IoUring,
    /// Reaped completions not processed yet.
    completions: Vec<cqueue::Entry>,
    /// The task work flag was set although the last call had done all work.
    taskrun_flag_is_stale: bool,
}

impl Queue {
    pub(super) fn new(ring: IoUring) -> Self {
        Self { ring, completions: Vec::with_capacity(256), taskrun_flag_is_stale: false }
    }

    pub(super) fn fd(&self) -> RawFd {
        self.ring.as_raw_fd()
    }

    pub(super) fn submitter(&self) -> Submitter<'_> {
        self.ring.submitter()
    }

    /// Queues an entry, submitting first if the queue is full.
    ///
    /// # Safety
    /// Everything the entry points to must live until its completion.
    pub(super) unsafe fn push(&mut self, entry: &squeue::Entry) {
        // SAFETY: the caller guarantees the entry.
        while unsafe { self.ring.submission().push(entry) }.is_err() {
            self.make_space();
        }
    }

    /// Submits queued entries before the end of the turn, and reaps completions: while the
    /// completion queue is full, the kernel may refuse to continue.
    #[cold]
    fn make_space(&mut self) {
        if let Err(error) = self.submit() {
            panic!("io_uring refused a submission: {error}");
        }
        self.completions.extend(self.ring.completion());
    }

    /// Submits queued entries and lets the kernel finish work, without waiting.
    ///
    /// # Errors
    /// Permanent errors of `io_uring_enter`.
    pub fn submit(&mut self) -> io::Result<()> {
        let queued = self.ring.submission().len() as u32;
        const GETEVENTS: u32 = 1;
        // SAFETY: no argument structure is passed; queued entries were guaranteed when pushed.
        let outcome =
            unsafe { self.ring.submitter().enter::<libc::sigset_t>(queued, 0, GETEVENTS, None) };
        self.check_taskrun_flag();
        match outcome {
            Ok(_) => Ok(()),
            Err(error) if is_transient(&error) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Submits queued entries and sleeps until a completion arrives or the wait limit is reached.
    ///
    /// # Errors
    /// Permanent errors of `io_uring_enter`.
    pub fn wait(&mut self, limit: WaitLimit) -> io::Result<()> {
        if !self.completions.is_empty() {
            return self.submit();
        }
        let timeout;
        let mut arguments = SubmitArgs::new();
        let wanted = if let WaitLimit::Several(count, _) = limit { count as usize } else { 1 };
        if let WaitLimit::Until(limit) | WaitLimit::Several(_, limit) = limit {
            timeout = Timespec::from(limit);
            arguments = arguments.timespec(&timeout);
        }
        let outcome = self.ring.submitter().submit_with_args(wanted, &arguments);
        self.check_taskrun_flag();
        match outcome {
            Ok(_) => Ok(()),
            Err(error) if is_transient(&error) => Ok(()),
            Err(error) if error.raw_os_error() == Some(libc::ETIME) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Whether anything is queued for submission.
    pub fn has_submissions(&mut self) -> bool {
        !self.ring.submission().is_empty()
    }

    /// Whether completions wait, here or in the kernel's task work. Costs no system call. Also
    /// false while the kernel's task work flag is unreliable; then [`Queue::wait`] finds out.
    pub fn has_work(&mut self) -> bool {
        let flagged = self.is_flagged() && !self.taskrun_flag_is_stale;
        flagged || !self.ring.completion().is_empty() || !self.completions.is_empty()
    }

    /// Whether the kernel signals work beyond the queued entries.
    pub fn is_flagged(&mut self) -> bool {
        let submission = self.ring.submission();
        submission.taskrun() || submission.cq_overflow()
    }

    /// Whether [`Queue::has_work`] is unreliable.
    pub fn taskrun_flag_unreliable(&self) -> bool {
        self.taskrun_flag_is_stale
    }

    /// Detects a stale task work flag. The kernel clears the flag before it takes the work, so work
    /// added in between sets the flag but is run too. The flag then stays set until work is next
    /// run; a core that trusted it would make useless calls until then, for milliseconds when idle.
    fn check_taskrun_flag(&mut self) {
        self.taskrun_flag_is_stale = self.is_flagged() && self.ring.completion().is_empty();
    }

    /// Takes all completions that have arrived.
    pub(super) fn take_completions(&mut self) -> Vec<cqueue::Entry> {
        let mut completions = mem::take(&mut self.completions);
        completions.extend(self.ring.completion());
        completions
    }

    /// Takes back the buffer of [`Queue::take_completions`].
    pub(super) fn reuse(&mut self, mut completions: Vec<cqueue::Entry>) {
        completions.clear();
        // Operations rearmed meanwhile may have reaped more.
        let more = mem::replace(&mut self.completions, completions);
        self.completions.extend(more);
    }

    /// Whether all existing completions of non-blocking sends are visible to
    /// [`Queue::take_completions`].
    ///
    /// The kernel removes an entry from the submission queue only after it has executed it as far
    /// as possible without waiting. A send with MSG_DONTWAIT is executed completely (`io_send` in
    /// io_uring/net.c): such a request is never handed to a worker and never waits for buffer
    /// space, not even with MSG_WAITALL (`REQ_F_NOWAIT` in `io_queue_async`), unless it is
    /// asynchronous, linked or drained, which no send here is. Its bytes have been copied when it
    /// returns, since it is not a zero-copy send. After a partial send, the completion is posted
    /// before the head of the queue moves, even if success completions are skipped. The location of
    /// that completion varies: if the completion queue was full, the kernel keeps it and sets a
    /// flag; if the kernel was also out of memory, it is lost, and the loss is counted.
    pub(super) fn all_reported(&mut self) -> bool {
        let submission = self.ring.submission();
        let reported = submission.is_empty() && !submission.cq_overflow();
        drop(submission);
        let lost = self.ring.completion().overflow();
        assert_eq!(lost, 0, "the kernel ran out of memory and dropped io_uring completions");
        reported
    }
}

/// Whether the call was interrupted, or the completion queue is full until some entries are reaped.
fn is_transient(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::EINTR | libc::EBUSY | libc::EAGAIN))
}
