//! What the cores share with the threads that serve SYNC: one client's backup, and this node's *share* of a
//! backup of a cluster that spreads its keys.
//!
//! The client's node takes all shares through the same [steps](Step). It repeats each query until the step is done.
//!
//! ```text
//! query  step u8 | id of the backup u64 | the period, two u64 | stamp of the view u64 | the listers, u16 each
//! reply  kind u8 | records, sums, or the reason of a failure
//! ```
//!
//! The lock is held only to change a few fields, or to pass on a buffer.

use std::collections::VecDeque;
use std::sync::mpsc::Sender;
use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::time::Duration;

use super::shared_journal::POISON;
use ringlane_cluster_types::identity::NodeKey;
use ringlane_coordinator::Listers;
use ringlane_ring::NodeIndex;
use ringlane_types::time::Instant;
use ringlane_types::wire::{CodecError, Reader, Writer};

/// Why a second backup is refused.
pub const BUSY: &str = "another SYNC is in progress";

/// The backups of a node.
#[derive(Debug, Default)]
pub struct SharedBackups {
    state: Mutex<State>,
    changed: Condvar,
}

/// The state behind the lock.
#[derive(Debug, Default)]
pub struct State {
    /// Whether the node has the threads. A simulated one has none.
    pub is_enabled: bool,
    /// The backup of a client of this node, until its core has written the last reply.
    pub client: Option<ClientBackup>,
    /// This node's share of a backup, until it has been read or cancelled.
    pub share: Option<Share>,
}

/// A client's backup.
#[derive(Debug, Default)]
pub struct ClientBackup {
    /// `Some` until the thread has taken it.
    pub request: Option<BackupRequest>,
    /// The next bytes for the client. The thread limits them.
    pub output: VecDeque<Vec<u8>>,
    /// The queries that the client's core is to send.
    pub queries: Vec<BackupQuery>,
    /// What follows the output.
    pub ending: Option<Ending>,
    /// The client has disconnected.
    pub is_gone: bool,
}

/// What a client has asked for.
#[derive(Debug)]
pub struct BackupRequest {
    /// The core of the client.
    pub core: usize,
    /// Where the keys are.
    pub source: BackupSource,
}

/// Where the keys of a backup are.
#[derive(Debug)]
pub enum BackupSource {
    /// It has only the function libraries.
    Nowhere,
    /// This node has them all.
    Here,
    /// Each of these nodes has a share. It comes with its number of cores, and `None` is this node.
    Shares(Vec<(Option<NodeKey>, u32)>, Arc<Listers>),
}

/// How a backup ends.
#[derive(Debug)]
pub enum Ending {
    /// The output is the whole file.
    Complete,
    /// The client gets this error instead of a file.
    Refused(String),
    /// The file has begun, and cannot be finished.
    Broken,
}

/// A query of the thread to a core of any node.
#[derive(Debug)]
pub struct BackupQuery {
    /// The node, which is `None` for this one, and its core.
    pub to: (Option<NodeKey>, u32),
    /// What is asked.
    pub question: Question,
    /// Gets the reply, or is dropped if the core has none.
    pub reply: Sender<Vec<u8>>,
}

/// What a core is asked.
#[derive(Debug)]
pub enum Question {
    /// An [encoded step](Step::encode), for [`SharedBackups::serve`].
    Step(Vec<u8>),
    /// Whether it still lists the same keys, and its groups have committed what it has executed.
    Confirm(Arc<Listers>),
}

/// The steps of a share, in their order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Step {
    /// Waits until no snapshot is running.
    Prepare,
    /// Holds requests back, and begins a snapshot of one moment.
    Begin,
    /// Lets the requests go on.
    Release,
    /// Ends the snapshot.
    Save,
    /// Sends the sums by which replicas are compared. Only clusters whose replicas may differ take this step.
    Compare,
    /// Sends its records.
    Read,
    /// Gives the share up, after any other step.
    Cancel,
}

impl Step {
    const ALL: [Self; 7] = [
        Self::Prepare,
        Self::Begin,
        Self::Release,
        Self::Save,
        Self::Compare,
        Self::Read,
        Self::Cancel,
    ];

    /// The query for this step of the backup `id`.
    pub fn encode(self, id: u64, period: Period, listers: &Listers) -> Vec<u8> {
        let mut out = vec![self as u8];
        out.put_u64(id);
        out.put_u64(period.begun.as_millis());
        out.put_u64(period.until.as_millis());
        out.put_u64(listers.stamp);
        listers.nodes.iter().for_each(|node| out.put_u16(node.0));
        out
    }
}

/// The time that a backup has taken so far, by the clock of the client's node.
#[derive(Clone, Copy, Debug)]
pub struct Period {
    /// When the client asked.
    pub begun: Instant,
    /// When the current step began.
    pub until: Instant,
}

/// A node's share of a backup.
#[derive(Debug)]
pub struct Share {
    /// Names the backup.
    pub id: u64,
    /// Decides which keys belong to the share.
    pub listers: Arc<Listers>,
    /// The last step that the client's node has asked for, and when.
    pub wanted: Step,
    /// See `wanted`.
    pub asked_at: Instant,
    /// As of that step.
    pub period: Period,
    /// The last step that the thread has done.
    pub done: Option<Step>,
    /// The records or the failure that the next queries get. The thread limits them.
    pub replies: VecDeque<ShareReply>,
}

/// The reply to a step.
#[derive(Debug, PartialEq, Eq)]
pub enum ShareReply {
    /// The step is in progress.
    Pending,
    /// The step is done.
    Done,
    /// These bytes of records continue in the next reply.
    Part(Vec<u8>),
    /// These bytes end with a record, or with the last sum.
    Records(Vec<u8>),
    /// The share has failed, for this reason.
    Failed(String),
}

impl ShareReply {
    fn encode(&self) -> Vec<u8> {
        let (kind, rest): (u8, &[u8]) = match self {
            Self::Pending => (0, &[]),
            Self::Done => (1, &[]),
            Self::Part(bytes) => (2, bytes),
            Self::Records(bytes) => (3, bytes),
            Self::Failed(why) => (4, why.as_bytes()),
        };
        [&[kind], rest].concat()
    }

    /// Decodes a result of [`SharedBackups::serve`].
    pub fn decode(reply: &[u8]) -> Option<Self> {
        Some(match reply {
            [0] => Self::Pending,
            [1] => Self::Done,
            [2, bytes @ ..] => Self::Part(bytes.to_vec()),
            [3, bytes @ ..] => Self::Records(bytes.to_vec()),
            [4, why @ ..] => Self::Failed(String::from_utf8_lossy(why).into()),
            _ => return None,
        })
    }
}

impl SharedBackups {
    /// Locks the state.
    pub fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect(POISON)
    }

    /// Makes the threads look at the state and the node again. The caller must not hold the lock.
    pub fn wake(&self) {
        let _state = self.state();
        self.changed.notify_all();
    }

    /// Unlocks the state until [`Self::wake`] is called.
    pub fn wait<'s>(&self, state: MutexGuard<'s, State>) -> MutexGuard<'s, State> {
        self.changed.wait(state).expect(POISON)
    }

    /// Like `wait`, but at most for the `timeout`.
    pub fn wait_timeout<'s>(
        &self,
        state: MutexGuard<'s, State>,
        timeout: Duration,
    ) -> MutexGuard<'s, State> {
        self.changed.wait_timeout(state, timeout).expect(POISON).0
    }

    /// Replies to a query about this node's share, without waiting.
    ///
    /// # Errors
    /// If the query is malformed.
    pub fn serve(&self, query: &[u8], now: Instant) -> Result<Vec<u8>, CodecError> {
        let mut query = Reader::new(query);
        let step = *Step::ALL.get(usize::from(query.u8()?)).ok_or(CodecError::Unknown)?;
        let id = query.u64()?;
        let [begun, until] = [query.u64()?, query.u64()?].map(Instant::from_millis);
        let period = Period { begun, until };
        let stamp = query.u64()?;
        let mut state = self.state();
        if state.is_enabled && state.share.is_none() && step == Step::Prepare {
            let nodes = std::iter::from_fn(|| query.u16().ok().map(NodeIndex)).collect();
            let listers = Arc::new(Listers { stamp, nodes });
            let replies = VecDeque::new();
            state.share = Some(Share {
                id,
                listers,
                wanted: step,
                asked_at: now,
                period,
                done: None,
                replies,
            });
        }
        let Some(share) = state.share.as_mut().filter(|it| it.id == id) else {
            let why = if step == Step::Prepare { BUSY } else { "a node has given up its share" };
            return Ok(ShareReply::Failed(why.into()).encode());
        };
        share.wanted = share.wanted.max(step);
        share.asked_at = now;
        share.period = period;
        let is_done = step == Step::Cancel || share.done >= Some(step);
        let state_of_step = if is_done { ShareReply::Done } else { ShareReply::Pending };
        let has_failed = matches!(share.replies.front(), Some(ShareReply::Failed(_)));
        let queued = (matches!(step, Step::Compare | Step::Read) || has_failed)
            .then(|| share.replies.pop_front());
        let reply = queued.flatten().unwrap_or(state_of_step);
        if has_failed || step >= Step::Read && reply == ShareReply::Done {
            state.share = None;
        }
        drop(state);
        self.changed.notify_all();
        Ok(reply.encode())
    }
}
