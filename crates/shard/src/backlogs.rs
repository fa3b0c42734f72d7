//! Per-key queues of long commands, such as LREM, that a replicated shard has accepted but not yet
//! applied to the elements of a large collection.
//!
//! `collection::backlog` explains why a replicated shard needs the queues, and runs the commands.

use std::collections::VecDeque;

use crate::continuation::Continuation;
use ringlane_types::call::KeyCommand;
use ringlane_types::hash::KeyHash;
use ringlane_types::request::Request;

/// Backlogs that run round-robin. The others have not started, and hold only their commands.
const BEGUN_MAX: usize = 8;
/// Byte limit of all queued commands. Beyond it, clients are refused and a replica copies the
/// collection.
const QUEUED_BYTES_MAX: usize = 16 << 20;
/// Limit on the bytes of replies that have not been fetched yet. Beyond it the oldest replies are
/// dropped.
const REPLY_BYTES_MAX: usize = 4 << 20;
/// Overhead charged per command or reply, in addition to its bytes.
const OVERHEAD_BYTES: usize = 256;

/// The backlogs of a shard.
#[derive(Default)]
pub(crate) struct Backlogs {
    all: VecDeque<Backlog>,
    /// Finished replies with their tickets, oldest first. `reply_bytes` is their charged size.
    replies: VecDeque<(u64, Vec<u8>)>,
    reply_bytes: usize,
}

/// The pending commands of one collection.
pub(crate) struct Backlog {
    pub(crate) key: Vec<u8>,
    pub(crate) hash: KeyHash,
    pub(crate) chain: u32,
    pub(crate) calls: VecDeque<Queued>,
    /// Charged size.
    bytes: usize,
    /// Progress of the first command.
    pub(crate) long: Continuation,
}

pub(crate) struct Queued {
    pub(crate) function: KeyCommand,
    pub(crate) arguments: Vec<u8>,
    /// The elements' version before this command, unless it follows another of the same write.
    pub(crate) base: Option<u64>,
    /// The ticket with which the reply is fetched, if a reply is expected.
    pub(crate) ticket: Option<u64>,
}

impl Backlog {
    /// Removes the first command, which has ended.
    pub(crate) fn pop(&mut self) -> Queued {
        let done = self.calls.pop_front().expect("it has been run");
        self.bytes -= OVERHEAD_BYTES + done.arguments.len();
        done
    }
}

impl Backlogs {
    /// Queues a command for the collection in `chain`, which belongs to the request's key.
    pub(crate) fn push(&mut self, request: &Request<'_>, chain: u32, call: Queued) {
        let at = self.place_of_chain(chain).unwrap_or_else(|| {
            let (key, hash, long) = (request.key.to_vec(), request.hash, Continuation::sliced());
            let bytes = OVERHEAD_BYTES + key.len();
            self.all.push_back(Backlog { key, hash, chain, calls: VecDeque::new(), bytes, long });
            self.all.len() - 1
        });
        self.all[at].bytes += OVERHEAD_BYTES + call.arguments.len();
        self.all[at].calls.push_back(call);
    }

    /// Removes a backlog so that a slice of it can run.
    pub(crate) fn take(&mut self, at: usize) -> Backlog {
        self.all.remove(at).expect("the caller has seen it")
    }

    /// Requeues an unfinished backlog for round-robin.
    pub(crate) fn requeue(&mut self, backlog: Backlog) {
        self.all.insert(self.all.len().min(BEGUN_MAX - 1), backlog);
    }

    pub(crate) fn place_of_chain(&self, chain: u32) -> Option<usize> {
        self.all.iter().position(|backlog| backlog.chain == chain)
    }

    /// Takes the reply for `ticket`, if it is ready.
    pub(crate) fn fetch_reply(&mut self, ticket: u64) -> Option<Vec<u8>> {
        let at = self.replies.iter().position(|(other, _)| *other == ticket)?;
        Some(self.take_reply(at))
    }

    #[inline]
    pub(crate) fn are_none(&self) -> bool {
        self.all.is_empty()
    }

    /// Drops the backlog of a collection being freed.
    pub(crate) fn forget(&mut self, chain: u32) {
        self.all.retain(|backlog| backlog.chain != chain);
    }

    pub(crate) fn forget_all(&mut self) {
        self.all.clear();
    }

    pub(crate) fn place_of(&self, ticket: u64) -> Option<usize> {
        // Only replicated commands queue behind others.
        self.all.iter().position(|backlog| backlog.calls[0].ticket == Some(ticket))
    }

    pub(crate) fn are_full(&self) -> bool {
        self.all.iter().map(|backlog| backlog.bytes).sum::<usize>() > QUEUED_BYTES_MAX
    }

    pub(crate) fn keep_reply(&mut self, ticket: u64, reply: Vec<u8>) {
        while self.reply_bytes > REPLY_BYTES_MAX {
            self.take_reply(0);
        }
        self.reply_bytes += OVERHEAD_BYTES + reply.len();
        self.replies.push_back((ticket, reply));
    }

    fn take_reply(&mut self, at: usize) -> Vec<u8> {
        let (_, reply) = self.replies.remove(at).expect("it is counted");
        self.reply_bytes -= OVERHEAD_BYTES + reply.len();
        reply
    }
}
