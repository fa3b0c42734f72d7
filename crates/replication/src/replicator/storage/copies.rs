//! Has the cores read the parts of a copy, while they go on executing requests.
//!
//! A part must show its keys as of the end of an entry, but a core reads it in the middle of one. So
//! the later records of that entry for the same keys are appended to the part.
//!
//! A large key has parts of its own. Those of a collection all show it as the first one does, and the
//! later records follow the last.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use bytes::Bytes;

use super::batch::append;
use crate::cores::Cores;
use crate::protocol::{PartOutcome, PartQuery};
use crate::shared::{Order, PartReply, PartRequest, Selection, Subscriber};
use ringlane_cluster_types::term::NodeId;
use ringlane_journal::{JournalRecord, JournalRecords, KeyState, RenameGuard};
use ringlane_ring::KeySet;
use ringlane_types::key::{Key, KeyBuf};

/// A copy's cursor has the core above this many bits, and the core's own cursor below.
const CORE_SHIFT: u32 = 40;
/// The most delay that copies make up by running faster than their rate.
const BURST: Duration = Duration::from_millis(20);

/// The running copies of one group, at most one for each subscriber.
#[derive(Debug)]
pub(crate) struct Copies {
    group: KeySet,
    transfers: BTreeMap<NodeId, Transfer>,

    /// The current uptime, and the bytes per second of all copies together, if they are limited.
    uptime: Duration,
    rate: Option<u64>,
    /// The uptime before which no further part is read.
    resume_at: Duration,
}

/// The copy for one subscriber.
#[derive(Debug, Default)]
struct Transfer {
    session: u64,
    /// The deletion records of the keys to copy, each once; `None` for all keys.
    named: Option<Bytes>,
    /// The core that was last asked for a part.
    core: u32,
    /// The large keys of that core whose parts are due, the next one last.
    large_keys: Vec<KeyBuf>,
    /// While a key is partly sent, the records that follow its last part.
    after_key: Option<Vec<u8>>,
    part: Option<Part>,
    _no_renames: Option<RenameGuard>,
}

/// A part in preparation.
#[derive(Debug)]
struct Part {
    number: u64,
    content: Option<Content>,
}

#[derive(Debug)]
struct Content {
    reply: PartReply,
    /// The changes to its keys since the core has read them.
    later: Vec<u8>,
    /// The bytes of the batch that precede the part. It can be sent once that is 0.
    offset: usize,
}

impl Copies {
    pub(crate) fn new(group: KeySet) -> Self {
        Self {
            group,
            transfers: BTreeMap::new(),
            uptime: Duration::ZERO,
            rate: None,
            resume_at: Duration::ZERO,
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.transfers.is_empty()
    }

    pub(crate) fn subscribers(&self) -> impl Iterator<Item = NodeId> {
        self.transfers.keys().copied()
    }

    pub(crate) fn set_pace(&mut self, uptime: Duration, rate: Option<u64>) {
        if let Some((old, new)) = self.rate.zip(rate).filter(|(old, new)| old < new)
            && let Some(pause) = self.resume_at.checked_sub(uptime)
        {
            // The pause of a small share must not outlast that share.
            self.resume_at = uptime + pause.mul_f64(old as f64 / new as f64);
        }
        self.uptime = uptime;
        self.rate = rate;
    }

    /// How long the copies have to pause to keep to their rate.
    pub(crate) fn pause(&self) -> Option<Duration> {
        self.rate.and(self.resume_at.checked_sub(self.uptime))
    }

    /// Whether the next part for this query continues a key.
    pub(crate) fn is_amid_key(&self, query: PartQuery<'_>) -> bool {
        let transfer = self.transfers.get(&query.subscriber);
        transfer.is_some_and(|it| it.session == query.session && it.after_key.is_some())
    }

    /// Appends the records of a part to `out` if they are ready, and otherwise has them read. The last
    /// part has none.
    pub(crate) fn read(
        &mut self,
        query: PartQuery<'_>,
        out: &mut Vec<u8>,
        cores: &mut Cores<'_>,
    ) -> PartOutcome {
        let PartQuery { subscriber, session, cursor, .. } = query;
        self.retain(|node, known| node != subscriber || known == session, cores);
        let is_paused = self.pause().is_some();
        let transfer = self.transfers.entry(subscriber).or_insert_with(|| Transfer {
            session,
            named: query.keys.map(distinct),
            _no_renames: Some(cores.shared.rename_gate.close_for_copy()),
            ..Transfer::default()
        });
        if transfer.large_keys.is_empty() && cursor >> CORE_SHIFT == u64::from(cores.count()) {
            return PartOutcome::Last;
        } else if transfer.part.is_none() && (!is_paused || transfer.after_key.is_some()) {
            // Entries wait for the rest of a key, so its pause comes afterwards.
            transfer.request(&self.group, query, cores);
        }
        let Some(content) = transfer.part.take_if(|it| it.is_ready()).and_then(|it| it.content)
        else {
            return PartOutcome::Pending;
        };
        if let Some(rate) = self.rate {
            let time = Duration::from_secs_f64(content.reply.records.len() as f64 / rate as f64);
            self.resume_at = self.resume_at.max(self.uptime.saturating_sub(BURST)) + time;
        }
        transfer.send(content, cursor, out)
    }

    /// Takes a part that a core has read after the first `offset` bytes of the batch.
    pub(crate) fn on_part(&mut self, reply: PartReply, offset: usize) {
        for Transfer { part, after_key, .. } in self.transfers.values_mut() {
            if let Some(part) = part.as_mut().filter(|it| it.number == reply.number) {
                let offset = if after_key.is_some() { 0 } else { offset };
                part.content = Some(Content { reply, later: Vec::new(), offset });
                return;
            }
        }
    }

    /// Brings the parts up to date with the records that are about to become an entry. A part is read
    /// again if a flush has overtaken it, or if it would exceed `bytes_max`.
    pub(crate) fn on_entry(&mut self, entry: &[u8], bytes_max: usize) {
        for part in self.current_parts() {
            part.take_if(|part| {
                let Some(Content { reply, later, offset }) = &mut part.content else {
                    return false;
                };
                let rest = entry.get(*offset..).unwrap_or_default();
                *offset = offset.saturating_sub(entry.len());
                !put_changes_to(&reply.records, rest, later)
                    || reply.records.len() + later.len() > bytes_max
            });
        }
    }

    /// Drops the ready parts that no feed has taken. Sent after further entries, they would be applied at a
    /// later time, and lose a key that one of those entries has prolonged.
    pub(crate) fn drop_unclaimed(&mut self) {
        self.current_parts().for_each(|part| drop(part.take_if(|it| it.is_ready())));
    }

    /// The parts that have to show their keys as of the latest entry.
    fn current_parts(&mut self) -> impl Iterator<Item = &mut Option<Part>> {
        self.transfers.values_mut().filter(|it| it.after_key.is_none()).map(|it| &mut it.part)
    }

    /// Ends each copy unless it `goes_on` for its subscriber and session.
    pub(crate) fn retain(&mut self, goes_on: impl Fn(NodeId, u64) -> bool, cores: &mut Cores<'_>) {
        self.transfers.retain(|&subscriber, transfer| {
            let stays = goes_on(subscriber, transfer.session);
            if !stays {
                cores.order(
                    transfer.core,
                    Order::EndCopy(Subscriber { group: self.group.arcs.first(), node: subscriber }),
                );
            }
            stays
        });
        if self.transfers.is_empty() {
            // The next copy does not pay for the last key of an earlier one.
            self.resume_at = Duration::ZERO;
        }
    }
}

impl Transfer {
    /// Asks a core for the next part.
    fn request(&mut self, group: &KeySet, query: PartQuery<'_>, cores: &mut Cores<'_>) {
        let subscriber = Subscriber { group: group.arcs.first(), node: query.subscriber };
        let number = cores.shared.last_part.fetch_add(1, SeqCst) + 1;
        let cursor = query.cursor;
        let selection = match self.large_keys.last() {
            Some(_) if self.after_key.is_some() => Selection::Rest,
            Some(key) => Selection::LargeKey(key.clone()),
            None => {
                self.core = (cursor >> CORE_SHIFT) as u32;
                Selection::Keys {
                    group: group.clone(),
                    named: self.named.clone(),
                    cursor: cursor % (1 << CORE_SHIFT),
                }
            }
        };
        self.part = Some(Part { number, content: None });
        cores.order(self.core, Order::ReadPart(PartRequest { number, subscriber, selection }));
    }

    /// Appends the part for this `cursor` to `out`, and moves on.
    fn send(
        &mut self,
        Content { reply, later, .. }: Content,
        cursor: u64,
        out: &mut Vec<u8>,
    ) -> PartOutcome {
        append(out, reply.records);
        let later = self.after_key.take().unwrap_or(later);
        if reply.has_rest {
            self.after_key = Some(later);
            return PartOutcome::AmidKey;
        }
        append(out, later);
        if self.large_keys.pop().is_some() {
            return PartOutcome::More(cursor);
        }
        self.large_keys = reply.large_keys;
        let core = u64::from(self.core);
        PartOutcome::More(
            reply.next.map_or((core + 1) << CORE_SHIFT, |next| core << CORE_SHIFT | next),
        )
    }
}

impl Part {
    fn is_ready(&self) -> bool {
        self.content.as_ref().is_some_and(|it| it.offset == 0)
    }
}

/// The keys that `records` change, up to the first malformed record.
pub(crate) fn keys_of(records: &[u8]) -> impl Iterator<Item = Key<'_>> {
    JournalRecords::new(records).filter_map(|record| match record {
        Ok(JournalRecord::Key(key, _)) => Some(key),
        _ => None,
    })
}

/// The deletion records of the keys of `records`, without repetitions.
fn distinct(records: &[u8]) -> Bytes {
    let mut out = Vec::new();
    for key in BTreeSet::from_iter(keys_of(records)) {
        JournalRecord::Key(key, KeyState::Gone(None)).put(&mut out);
    }
    out.into()
}

/// Appends those of the `later` records that change keys of `part`. False if there is a flush.
fn put_changes_to(part: &[u8], later: &[u8], out: &mut Vec<u8>) -> bool {
    let mut keys = None;
    for (record, encoded) in JournalRecords::new(later).with_encoding() {
        let keys = keys.get_or_insert_with(|| BTreeSet::from_iter(keys_of(part)));
        match record.expect("a core has written it") {
            JournalRecord::Key(key, _) if keys.contains(&key) => out.extend_from_slice(encoded),
            JournalRecord::Flush(..) => return false,
            _ => {}
        }
    }
    true
}
