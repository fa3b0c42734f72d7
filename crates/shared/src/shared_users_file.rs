//! Lets any thread of a node have the users file loaded or saved and read the outcome, without
//! waiting for the disk.

use std::sync::mpsc::{self, Receiver, SyncSender};
use std::sync::{Arc, Mutex, OnceLock};

use ringlane_protocol::resp::UsersFileQuery;

/// Maximum jobs that wait for the file's thread. A further one is refused.
const JOBS_MAX: usize = 64;

/// The queue to the thread that reads and writes the users file.
#[derive(Debug)]
pub struct SharedUsersFile {
    sender: SyncSender<Arc<UsersFileJob>>,
    /// Holds the jobs until the thread has started, which can be after the first clients are served.
    receiver: Mutex<Option<Receiver<Arc<UsersFileJob>>>>,
}

impl Default for SharedUsersFile {
    fn default() -> Self {
        let (sender, receiver) = mpsc::sync_channel(JOBS_MAX);
        Self { sender, receiver: Mutex::new(Some(receiver)) }
    }
}

/// One load or save of the users file.
#[derive(Debug)]
pub struct UsersFileJob {
    /// What is to be done.
    pub query: UsersFileQuery,
    /// A signal has caused it, which need not be meant for the users.
    pub is_signal: bool,
    /// Set by the file's thread. An error is a sentence for the client.
    pub outcome: OnceLock<Result<(), String>>,
}

impl SharedUsersFile {
    /// Returns the end of the queue for the file's thread. `None` if it has been taken.
    pub fn open(&self) -> Option<Receiver<Arc<UsersFileJob>>> {
        self.receiver.lock().expect("a panic ends the process").take()
    }

    /// Queues a job. `None` if the queue is full.
    pub fn request(&self, query: UsersFileQuery) -> Option<Arc<UsersFileJob>> {
        self.queue(query, false)
    }

    /// Queues the reload after a signal.
    pub fn on_signal(&self) {
        self.queue(UsersFileQuery::Load, true);
    }

    fn queue(&self, query: UsersFileQuery, is_signal: bool) -> Option<Arc<UsersFileJob>> {
        let job = Arc::new(UsersFileJob { query, is_signal, outcome: OnceLock::new() });
        self.sender.try_send(job.clone()).is_ok().then_some(job)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use UsersFileQuery::{Load, Save};

    #[test]
    fn jobs_keep_their_order_and_a_full_queue_refuses_at_once() {
        let file = SharedUsersFile::default();
        let first = file.request(Save).unwrap();
        let jobs = file.open().unwrap();
        assert_eq!(std::iter::from_fn(|| file.request(Load)).count(), JOBS_MAX - 1);
        jobs.try_recv().unwrap().outcome.set(Ok(())).unwrap();
        assert_eq!(first.outcome.get(), Some(&Ok(())));
        assert!(file.request(Load).is_some());
    }
}
