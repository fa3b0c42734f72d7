//! Saves this node's share of a backup of a cluster that spreads its keys, step by step as the client's node asks.
//!
//! With several groups, each core executes no request from before its snapshot begins until those of all nodes
//! have begun. So there is an instant at which every leader has exactly the keys of its snapshot.

use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use super::balance::{self, Balance};
use super::spool::{Spool, SpoolWriter};
use super::{Collection, Cores, Failure, LOOK_EVERY, Order, Unsaved};
use ringlane_coordinator::{ListedKeys, Listers};
use ringlane_core::node::shared_backups::{Share, ShareReply, State, Step};
use ringlane_types::key::is_intent;

/// The longest that requests are held back. The pause would end by itself after three seconds.
const HOLD_MAX: Duration = Duration::from_secs(2);
/// A share is given up if the client's node has not asked for it for this long.
const SILENCE_MAX: Duration = Duration::from_secs(10);
/// The records are sent in replies of this size, of which so many may wait.
const REPLY_BYTES: usize = 256 << 10;
const REPLIES_MAX: usize = 2;
const CANCELLED: &str = "the backup has been cancelled";
const TOO_SLOW: &str = "a script, a flush or a node has kept the snapshots from beginning together";

/// The share of one backup.
struct Task<'c> {
    cores: Cores<'c>,
    id: u64,
}

/// Saves one share after another, until the node stops.
pub(super) fn serve(cores: Cores<'_>) {
    let wanted = |state: &mut State| state.share.as_ref().map(|it| (it.id, it.listers.clone()));
    while let Some((id, listers)) = cores.await_work(wanted).filter(|_| !cores.node.is_stopping()) {
        let task = Task { cores, id };
        if let Err(failure) = task.save(&listers).and_then(|(spool, keys)| task.send(&spool, &keys))
        {
            task.change(|it| it.replies = [ShareReply::Failed(failure.into_reply())].into());
        }
        // The client's node ends the share when it has fetched the last reply.
        let _ = task.wait_until(|_| false);
    }
}

impl Task<'_> {
    fn save(&self, listers: &Arc<Listers>) -> Result<(Spool, ListedKeys), Failure> {
        let Cores { node, orders } = self.cores;
        let discontinuities = || node.running_log().map(|log| log.status().discontinuities);
        let mut spool = SpoolWriter::create(node)?;
        let _saving = self.cores.lock(|| self.check())?;
        self.change(|it| it.done = Some(Step::Prepare));
        self.wait_until(|it| it.wanted >= Step::Begin)?;

        let (since, before) = (Instant::now(), discontinuities());
        let is_late = || since.elapsed() > HOLD_MAX;
        let mut collection =
            Collection::begin(node, orders, |to| Order::SaveShare(to, listers.clone()));
        while !collection.has_begun() && !is_late() {
            self.check()?;
            collection.advance(LOOK_EVERY, |_, batch| spool.write(batch))?;
        }
        let has_begun = collection.has_begun();
        if has_begun {
            self.change(|it| it.done = Some(Step::Begin));
            self.wait_until(|it| it.wanted >= Step::Release || is_late())?;
        }
        let is_in_time = has_begun && !is_late();
        if !(self.release() && is_in_time) {
            return Err(Failure::transient(TOO_SLOW));
        }
        self.change(|it| it.done = Some(Step::Release));

        while !collection.is_complete() {
            self.check()?;
            collection.advance(LOOK_EVERY, |_, batch| spool.write(batch))?;
        }
        if discontinuities() != before {
            return Err(Failure::transient("a node has begun to copy or drop keys meanwhile"));
        }
        let spool = spool.finish(collection.summaries().next().expect("a node has a core"))?;
        self.change(|it| it.done = Some(Step::Save));
        Ok((spool, collection.listed.take().expect("it precedes the beginning")))
    }

    /// Lets the requests go on. False unless each core has held them back until now.
    fn release(&self) -> bool {
        let (Cores { node, orders }, (report, reports)) = (self.cores, mpsc::channel());
        orders.send_all(node, || Order::Release(report.clone()));
        (0..orders.len()).all(|_| reports.recv_timeout(HOLD_MAX) == Ok(true))
    }

    /// Passes on the sums of all records.
    fn compare(&self, spool: &Spool, keys: &ListedKeys) -> Result<(), Failure> {
        self.wait_until(|it| it.wanted >= Step::Compare)?;
        let period = self.change(|it| it.period).ok_or_else(|| Failure::transient(CANCELLED))?;
        let (mut balance, check) = (Balance::new(), || self.check().map_err(Failure::into_reason));
        let read = spool.read(Default::default(), check, &mut |record| {
            balance.add(record, keys, period);
            Ok(())
        });
        read.map_err(Failure::Transient)?;
        self.send_records(&balance.encode())?;
        self.change(|it| it.done = Some(Step::Compare));
        self.wait_until(|it| it.wanted >= Step::Read)
    }

    /// Passes on the records of the `keys`. The other records are replicas of other nodes' shares.
    fn send(&self, spool: &Spool, keys: &ListedKeys) -> Result<(), Failure> {
        if balance::is_needed(self.cores.node) {
            self.compare(spool, keys)?;
        }
        let (mut records, check) = (Vec::new(), || self.check().map_err(Failure::into_reason));
        // The client's node leaves out what has expired.
        let read = spool.read(Default::default(), check, &mut |record| {
            if keys.contains(record.key) && !is_intent(record.key.bytes) {
                record.put(&mut records);
            }
            if records.len() >= REPLY_BYTES / 2 {
                self.send_records(&records).map_err(Failure::into_reason)?;
                records.clear();
            }
            Ok(())
        });
        read.map_err(Failure::Transient)?;
        self.send_records(&records)?;
        self.change(|it| it.done = Some(Step::Read));
        Ok(())
    }

    fn send_records(&self, records: &[u8]) -> Result<(), Failure> {
        let mut parts = records.chunks(REPLY_BYTES).peekable();
        while let Some(part) = parts.next() {
            let reply = if parts.peek().is_some() { ShareReply::Part } else { ShareReply::Records };
            self.wait_until(|it| it.replies.len() < REPLIES_MAX)?;
            self.change(|it| it.replies.push_back(reply(part.to_vec())));
        }
        Ok(())
    }

    /// Fails if the share is no longer wanted.
    fn check(&self) -> Result<(), Failure> {
        self.wait_until(|_| true)
    }

    /// Waits for a condition, for as long as the share is wanted.
    fn wait_until(&self, holds: impl Fn(&Share) -> bool) -> Result<(), Failure> {
        let node = self.cores.node;
        let mut state = node.backups.state();
        while !node.is_stopping() {
            state.share.take_if(|it| node.clock.now().since(it.asked_at) > SILENCE_MAX);
            match state.share.as_ref().filter(|it| it.id == self.id) {
                None => return Err(Failure::transient(CANCELLED)),
                Some(share) if holds(share) => return Ok(()),
                Some(_) => state = node.backups.wait_timeout(state, LOOK_EVERY),
            }
        }
        Err(Unsaved::Overtaken.into())
    }

    fn change<T>(&self, change: impl FnOnce(&mut Share) -> T) -> Option<T> {
        self.cores.node.backups.state().share.as_mut().filter(|it| it.id == self.id).map(change)
    }
}
