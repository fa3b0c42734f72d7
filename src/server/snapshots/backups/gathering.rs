//! Takes the shares of all nodes through their steps, and collects their records.

use std::io;
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

use super::balance::{self, Balance, SUMS};
use super::client::Client;
use super::spool::SpoolWriter;
use super::{Failure, LOOK_EVERY, Saved, Unsaved};
use crate::server::node::Node;
use ringlane_cluster_types::identity::NodeKey;
use ringlane_coordinator::Listers;
use ringlane_core::node::shared_backups::{Period, Question, ShareReply, Step};
use ringlane_snapshot::CoreSummary;
use ringlane_sys::random::random_seed;

/// The pause before a query is repeated grows with the wait so far, within these bounds.
const PAUSE_MIN: Duration = Duration::from_micros(100);
const PAUSE_MAX: Duration = Duration::from_millis(20);
/// How often the snapshots are taken while replicas differ, and the pause for the writes in flight.
const ATTEMPTS: usize = 5;
const ATTEMPT_PAUSE: Duration = Duration::from_millis(50);

/// Takes the records or the sums of a node.
type Sink<'s> = dyn FnMut(&[u8]) -> io::Result<()> + 's;

/// The shares of one backup. Those that have not been read are cancelled when this is dropped.
struct Gathering<'g> {
    node: &'g Node,
    client: &'g Client<'g>,
    id: u64,
    period: Period,
    listers: Arc<Listers>,
    holders: Vec<Holder>,
}

/// A node with a share.
struct Holder {
    /// `None` for this node.
    node: Option<NodeKey>,
    cores: u32,
    /// The beginning of its next records.
    records: Vec<u8>,
    is_done: bool,
}

/// Saves the keys of the `nodes`, each with its number of cores.
pub(super) fn gather(
    node: &Node,
    client: &Client<'_>,
    nodes: &[(Option<NodeKey>, u32)],
    listers: &Arc<Listers>,
) -> Result<Saved, Failure> {
    let (mut spool, begun) = (SpoolWriter::create(node)?, node.clock.now());
    // The sums that have had a remainder in every attempt.
    let mut open = Vec::from_iter(0..if balance::is_needed(node) { SUMS } else { 0 });
    for _ in 0..ATTEMPTS {
        let holder = |&(node, cores)| Holder { node, cores, records: Vec::new(), is_done: false };
        let (holders, listers) = (nodes.iter().map(holder).collect(), listers.clone());
        let (id, period) = (random_seed(), Period { begun, until: begun });
        let mut gathering = Gathering { node, client, id, period, listers, holders };
        let saved = gathering.save()?;
        if !open.is_empty() {
            let balance = gathering.compare()?;
            open.retain(|index| balance.has_remainder(*index));
        }
        if open.is_empty() {
            gathering.complete(Step::Read, &mut |records| spool.write(records))?;
            return Ok(Saved { spool: Some(spool.finish(CoreSummary::default())?), ..saved });
        }
        drop(gathering);
        std::thread::sleep(ATTEMPT_PAUSE);
    }
    Err(Failure::transient(
        "the replicas differ, so the file could lack writes: wait for their repair, or export the \
         snapshots of all nodes",
    ))
}

impl Gathering<'_> {
    /// Has all nodes take their snapshots. The result has no keys yet.
    fn save(&mut self) -> Result<Saved, Failure> {
        let nothing = &mut |_: &[u8]| Err(io::Error::other("a node has sent records too early"));
        self.complete(Step::Prepare, nothing)?;
        self.complete(Step::Begin, nothing)?;
        let saved = Saved::without_keys(self.node);
        self.complete(Step::Release, nothing)?;
        self.complete(Step::Save, nothing)?;
        self.confirm().map(|()| saved)
    }

    fn compare(&mut self) -> Result<Balance, Failure> {
        let mut balance = Balance::new();
        self.complete(Step::Compare, &mut |sums| {
            balance.merge(sums);
            Ok(())
        })?;
        Ok(balance)
    }

    /// Asks all nodes until each has done the `step`. Those that are early are asked too, or they would give up.
    fn complete(&mut self, step: Step, sink: &mut Sink<'_>) -> Result<(), Failure> {
        self.period.until = self.node.clock.now();
        let mut since = Instant::now();
        loop {
            self.client.keep_waiting()?;
            let (replies, mut has_records) = (self.ask_all(step), false);
            for (holder, reply) in self.holders.iter_mut().zip(replies) {
                let reply = receive(&reply, self.node)?.and_then(|it| ShareReply::decode(&it));
                let silent = "a node does not reply, or runs a release without SYNC";
                has_records |=
                    holder.take(reply.ok_or_else(|| Failure::transient(silent))?, sink)?;
            }
            let is_complete = self.holders.iter().all(|it| it.is_done);
            self.holders.retain(|it| !(it.is_done && step == Step::Read));
            if is_complete {
                return Ok(());
            } else if has_records {
                since = Instant::now();
            } else {
                std::thread::sleep((since.elapsed() / 8).clamp(PAUSE_MIN, PAUSE_MAX));
            }
        }
    }

    /// Checks that no keys have moved, and that each leader has committed all that its snapshot holds.
    fn confirm(&self) -> Result<(), Failure> {
        let cores = self.holders.iter().flat_map(|it| (0..it.cores).map(|core| (it.node, core)));
        let ask =
            |(node, core)| self.client.ask(node, core, Question::Confirm(self.listers.clone()));
        for reply in cores.map(ask).collect::<Vec<_>>() {
            if receive(&reply, self.node)?.is_none() {
                return Err(Failure::transient(
                    "the members or their leaders have changed meanwhile",
                ));
            }
        }
        Ok(())
    }

    fn ask_all(&self, step: Step) -> Vec<Receiver<Vec<u8>>> {
        let query = step.encode(self.id, self.period, &self.listers);
        let ask = |holder: &Holder| {
            if holder.node.is_some() {
                return self.client.ask(holder.node, 0, Question::Step(query.clone()));
            }
            let (sender, receiver) = mpsc::channel();
            let reply = self.node.backups.serve(&query, self.node.clock.now());
            sender.send(reply.expect("it has just been encoded")).expect("the receiver is here");
            receiver
        };
        self.holders.iter().map(ask).collect()
    }
}

impl Drop for Gathering<'_> {
    fn drop(&mut self) {
        // A node that misses this gives up by itself.
        self.ask_all(Step::Cancel).iter().for_each(|reply| _ = receive(reply, self.node));
    }
}

impl Holder {
    /// Handles its reply. True if that has brought records.
    fn take(&mut self, reply: ShareReply, sink: &mut Sink<'_>) -> Result<bool, Failure> {
        self.is_done = reply == ShareReply::Done;
        match reply {
            ShareReply::Pending | ShareReply::Done => return Ok(false),
            ShareReply::Failed(error) => return Err(Failure::from_reply(&error)),
            ShareReply::Part(bytes) => self.records.extend(bytes),
            ShareReply::Records(bytes) => {
                self.records.extend(bytes);
                sink(&std::mem::take(&mut self.records)).map_err(Unsaved::from)?;
            }
        }
        Ok(true)
    }
}

/// Waits for a reply; `None` if the query has failed. The core ends one to a silent node after half a second.
fn receive(reply: &Receiver<Vec<u8>>, node: &Node) -> Result<Option<Vec<u8>>, Failure> {
    loop {
        match reply.recv_timeout(LOOK_EVERY) {
            Err(RecvTimeoutError::Timeout) if node.is_stopping() => {
                return Err(Unsaved::Overtaken.into());
            }
            Err(RecvTimeoutError::Timeout) => {}
            outcome => return Ok(outcome.ok()),
        }
    }
}
