//! Applies a primary's commands to the node, and copies a key again where that is not enough.
//!
//! The node's version of a key equals the primary's, apart from what has passed its deadline, or the
//! key is *doubtful*. A command makes the keys that it writes doubtful if the node refuses it, if its
//! effect depends on the server, or if it reads something that is doubtful, was left out or may have
//! expired on the node. The primary is then asked for the value together with the current offset,
//! and the copy replaces the key when the feed reaches that offset. No write is therefore applied
//! twice or not at all.
//!
//! Rejected alternative: copying the destination of every command with several keys, which would
//! make the primary dump a whole queue for each LMOVE.

use std::collections::{HashSet, VecDeque};
use std::ops::Range;
use std::time::Instant;

use super::footprint::{Footprint, Premise, number, other_database, other_database_number};
use super::primary::{Copies, Primary, PrimaryKind};
use super::probing::Probes;
use super::storing::with_storable_deadline;
use super::volatile::{Expiring, VolatileNames};
use super::words::Words;
use crate::client::RedisReply;
use crate::client::resp::Pipelined;
use crate::transfer::node::{Node, advised};
use crate::transfer::tally::Tally;
use crate::transfer::{Destination, Fate, database, expansion_max, libraries, unreadable};
use ringlane_config::values::printable;
use ringlane_types::key::{Database, Key, KeyBuf};

/// A batch ends with the command that reaches this size.
const BATCH_BYTES: usize = 1 << 20;
/// Most doubtful keys that are copied in one round trip, and most that may wait for it.
const COPIED_MAX: usize = 1000;
const DOUBTFUL_MAX: usize = 1 << 22;

/// A command of the batch.
struct Batched {
    database: Database,
    /// Its place among the batch's words.
    words: Range<usize>,
}

pub(super) struct Applier<'a> {
    pub(super) node: Node<'a>,
    pub(super) primary: Primary<'a>,
    kind: PrimaryKind,
    /// The database of the feed.
    selected: u64,
    batch: Vec<Batched>,
    batch_words: Words,
    /// The feed is between MULTI and EXEC.
    is_in_transaction: bool,
    pub(super) doubtful: HashSet<KeyBuf>,
    /// Keys that have made others doubtful, and are copied with them. Otherwise two keys that are
    /// written from each other could take turns forever. Beyond [`COPIED_MAX`] none is added.
    origins: HashSet<KeyBuf>,
    volatile: VolatileNames,
    /// Copies of some doubtful keys, which wait for their offset.
    copies: VecDeque<Copies>,
    /// The number of commands that the node has executed.
    pub(super) applied: u64,
    /// The outcomes of the copies, and the writes that are lost.
    pub(super) tally: Tally,
    /// Keys have migrated to this shard. The follower of their former shard may delete them later.
    pub(super) has_gained_slots: bool,
}

/// Whether a reply shows that a command has not moved what it has moved on the primary.
fn has_missed(name: &[u8], reply: &RedisReply) -> bool {
    matches!(name, b"COPY" | b"MOVE" | b"RENAMENX" | b"SMOVE" | b"LMOVE" | b"RPOPLPUSH")
        && matches!(reply, RedisReply::Number(0) | RedisReply::Nothing)
}

impl<'a> Applier<'a> {
    pub(super) fn new(
        node: Node<'a>,
        primary: Primary<'a>,
        kind: PrimaryKind,
        selected: u64,
        volatile: VolatileNames,
    ) -> Self {
        let (batch, doubtful, tally) = Default::default();
        Self {
            node,
            primary,
            kind,
            selected,
            batch,
            batch_words: Words::default(),
            is_in_transaction: false,
            doubtful,
            origins: HashSet::new(),
            volatile,
            copies: VecDeque::new(),
            applied: 0,
            tally,
            has_gained_slots: false,
        }
    }

    /// Whether the node has the effect of every command so far, and of no part of a transaction.
    pub(super) fn is_exact(&self) -> bool {
        self.batch.is_empty() && self.doubtful.is_empty() && !self.is_in_transaction
    }

    /// Whether [`Self::advance`] must be called before the command after `offset` is added.
    pub(super) fn is_due(&self, offset: u64) -> bool {
        self.batch_words.byte_count() >= BATCH_BYTES
            || self.copies.front().is_some_and(|copies| copies.offset <= offset)
    }

    /// Takes the next command of the feed, with its name in upper case.
    pub(super) fn add(&mut self, words: &Words) -> Result<(), String> {
        let name = words.at(0);
        match (name, words.count()) {
            (b"PING" | b"REPLCONF" | b"PUBLISH" | b"SPUBLISH", _) => return Ok(()),
            // The commands are applied one by one, so their keys may be anywhere in a cluster.
            (b"MULTI" | b"EXEC", _) => {
                self.is_in_transaction = name == b"MULTI";
                return Ok(());
            }
            (b"SELECT", 2) => {
                self.selected = number(words.at(1)).unwrap_or(u64::MAX);
                return Ok(());
            }
            (b"FLUSHALL" | b"FLUSHDB", _) if self.kind.is_shard => {
                return Err("the peer was flushed, but the node may hold the keys of its whole \
                            cluster: empty the node and start again"
                    .into());
            }
            (b"RESTORE-ASKING", _) => self.has_gained_slots |= self.kind.is_shard,
            (b"SWAPDB", 3) => {
                self.execute_batch()?;
                let both = [1, 2].map(|index| database(number(words.at(index))?).ok());
                let both: Vec<_> = both.into_iter().flatten().collect();
                let moved = self.doubtful.iter().filter(|key| both.contains(&key.database));
                let moved: Vec<_> = moved.map(|key| key.bytes.clone()).collect();
                both.into_iter().for_each(|database| self.doubt(database, moved.clone()));
            }
            (b"MOVE" | b"COPY", 3..) => {
                let other = other_database_number(&Vec::from_iter(words.iter()));
                if let Some(other) = other
                    && let Err(why) = database(other)
                {
                    let key = words.at(if name == b"MOVE" { 1 } else { 2 });
                    self.tally.count_key(other, key, Fate::LeftOut(why));
                }
            }
            (b"FUNCTION", 3..) if words.at(1).eq_ignore_ascii_case(b"RESTORE") => {
                let bytes_max = expansion_max(words.at(2).len() as u64);
                if let Ok(codes) = ringlane_rdb::read_libraries(words.at(2), bytes_max) {
                    let payload = libraries::dump(&codes);
                    let head = [name, words.at(1), &payload[..]];
                    self.push(Database::FIRST, head.into_iter().chain(words.iter().skip(3)));
                    return Ok(());
                }
            }
            _ => {}
        }
        let usable = match database(self.selected) {
            _ if matches!(name, b"FLUSHALL" | b"FUNCTION" | b"SWAPDB") => Ok(Database::FIRST),
            Ok(database) => self.node.check(database)?.map(|()| database),
            Err(why) => Err(why),
        };
        match usable {
            Ok(database) => self.push(database, words.iter()),
            Err(why) => self.leave_out(&Vec::from_iter(words.iter()), &why),
        }
        Ok(())
    }

    fn push<'w>(&mut self, database: Database, words: impl Iterator<Item = &'w [u8]>) {
        let start = self.batch_words.count();
        words.for_each(|word| self.batch_words.push(word));
        self.batch.push(Batched { database, words: start..self.batch_words.count() });
    }

    /// Handles a command in a database that the node lacks.
    fn leave_out(&mut self, words: &[&[u8]], why: &str) {
        let footprint = Footprint::of(Database::FIRST, words).unwrap_or_default();
        let mut keys = Vec::from_iter(footprint.written().iter().map(|key| key.bytes));
        keys.dedup();
        if keys.is_empty() {
            keys.push(words[words.len().min(2) - 1]);
        }
        for key in &keys {
            self.tally.count_key(self.selected, key, Fate::LeftOut(why.into()));
        }
        if let Some(other) = other_database(words) {
            self.doubt(other, keys.last().map(|key| key.to_vec()));
        }
    }

    /// Brings the node to `offset`, the end of the last command that was added. Calls `keep_alive`
    /// between rounds of copies.
    pub(super) fn advance(
        &mut self,
        offset: u64,
        mut keep_alive: impl FnMut(),
    ) -> Result<(), String> {
        self.execute_batch()?;
        if self.doubtful.len() > DOUBTFUL_MAX {
            return Err(format!("more than {DOUBTFUL_MAX} keys wait to be copied again"));
        }
        self.replace_due(offset)?;
        // While the primary is idle, each round is due at once.
        loop {
            let count = self.doubtful.len();
            self.request_copies(offset);
            self.replace_due(offset)?;
            if self.doubtful.len() == count {
                return Ok(());
            }
            keep_alive();
        }
    }

    /// Asks for some doubtful keys, unless copies are waiting.
    fn request_copies(&mut self, offset: u64) {
        let first = self.doubtful.iter().next().filter(|_| self.copies.is_empty());
        let Some(first) = first else { return };
        let keys = self.doubtful.iter().filter(|key| key.database == first.database);
        let origins = self.origins.extract_if(|key| key.database == first.database);
        let keys: HashSet<_> = keys.take(COPIED_MAX).cloned().chain(origins).collect();
        let keys = Vec::from_iter(keys);
        // In a cluster, a transaction has keys of one slot.
        match self.primary.copy(&keys, if self.kind.is_shard { 1 } else { keys.len() }) {
            Ok(copies) => self.copies.extend(copies),
            Err(error) if error.kind() == std::io::ErrorKind::Other => {
                let lost = || Err(Fate::LeftOut(format!("the peer refuses a copy: {error}")));
                let items = keys.into_iter().map(|key| (key, lost())).collect();
                self.copies.push_back(Copies { offset, items });
            }
            // The feed notices if the primary is gone.
            Err(_) => {}
        }
    }

    fn replace_due(&mut self, offset: u64) -> Result<(), String> {
        let due = self.copies.iter().take_while(|copies| copies.offset <= offset).count();
        // An earlier offset belongs to another history. Those keys are asked for again.
        let current = self.copies.drain(..due).filter(|copies| copies.offset == offset);
        let items: Vec<_> = current.flat_map(|copies| copies.items).collect();
        if items.is_empty() { Ok(()) } else { self.replace(Copies { offset, items }) }
    }

    fn execute_batch(&mut self) -> Result<(), String> {
        if self.batch.is_empty() {
            return Ok(());
        }
        let mut batch = std::mem::take(&mut self.batch);
        let mut words = std::mem::take(&mut self.batch_words);
        self.execute(&batch, &Vec::from_iter(words.iter()))?;
        batch.clear();
        words.clear();
        (self.batch, self.batch_words) = (batch, words);
        Ok(())
    }

    fn execute(&mut self, batch: &[Batched], all_words: &[&[u8]]) -> Result<(), String> {
        let runs = || batch.chunk_by(|one, other| one.database == other.database);
        let (mut queued, mut commands) = (Vec::with_capacity(batch.len()), Pipelined::default());
        for run in runs() {
            commands.push(&[b"SELECT", run[0].database.number().to_string().as_bytes()]);
            for command in run {
                let words = &all_words[command.words.clone()];
                let mut footprint = Footprint::of(command.database, words);
                if let Some(footprint) = &mut footprint
                    && !self.kind.caps_entries_read
                {
                    footprint.premise.take_if(|it| matches!(it, Premise::EntriesAdded { .. }));
                }
                let probes =
                    Probes::queue(words, footprint.as_ref(), &self.volatile, &mut commands);
                footprint.iter().for_each(|it| it.mark(&mut self.volatile));
                queued.push((footprint, probes));
            }
        }
        commands.push(&[b"SELECT", b"0"]);
        let begun = Instant::now();
        let mut replies = self.node.execute_once(Database::FIRST, &mut commands)?.into_iter();
        let (elapsed, mut queued) = (begun.elapsed(), queued.into_iter());
        for run in runs() {
            if let Some(RedisReply::Error(why)) = replies.next() {
                return Err(format!("{} refuses SELECT: {}", self.node.port, printable(&why)));
            }
            for (command, (footprint, probes)) in run.iter().zip(&mut queued) {
                let words = &all_words[command.words.clone()];
                let (reply, may_differ) = probes.evaluate(&mut replies, elapsed);
                self.applied += u64::from(!matches!(reply, RedisReply::Error(_)));
                match (footprint, &reply) {
                    (Some(footprint), RedisReply::Error(_)) if !footprint.written().is_empty() => {
                        self.spread_doubt(&footprint, true);
                    }
                    (_, RedisReply::Error(why)) => {
                        self.doubt_keys_of(command.database, words, why)?;
                    }
                    (Some(footprint), _) => {
                        self.spread_doubt(&footprint, may_differ || has_missed(words[0], &reply));
                    }
                    (None, _) => {
                        self.doubt_keys_of(command.database, words, "its keys are unknown")?;
                    }
                }
            }
        }
        Ok(())
    }

    /// Doubts what a command has written, if it has read a doubtful key or its effect `may_differ`.
    fn spread_doubt(&mut self, footprint: &Footprint<'_>, may_differ: bool) {
        let is_doubtful = |key: &Key<'_>| {
            !self.doubtful.is_empty() && self.doubtful.contains(&KeyBuf::from(*key))
        };
        let origin = footprint.read().iter().copied().find(is_doubtful);
        if may_differ || origin.is_some() {
            let count = self.doubtful.len();
            self.doubtful.extend(footprint.written().iter().copied().map(KeyBuf::from));
            if self.doubtful.len() > count && self.origins.len() < COPIED_MAX {
                self.origins.extend(origin.map(KeyBuf::from));
            }
        }
    }

    fn doubt(&mut self, database: Database, keys: impl IntoIterator<Item = Vec<u8>>) {
        self.doubtful.extend(keys.into_iter().map(|bytes| KeyBuf { database, bytes }));
    }

    /// Handles a command whose effect on the node is missing or unknown, for the reason `why`.
    fn doubt_keys_of(&mut self, own: Database, words: &[&[u8]], why: &str) -> Result<(), String> {
        let port = self.primary.port;
        let keys = self.primary.keys_of(words).map_err(|error| unreadable(port, &error))?;
        if keys.is_empty() {
            let name = String::from_utf8_lossy(words[0]);
            self.tally.count(Fate::LeftOut(format!("the command {name}: {}", advised(why))));
        }
        if let Some(other) = other_database(words) {
            self.doubt(other, keys.clone());
        }
        self.doubt(own, keys);
        Ok(())
    }

    /// Replaces keys with their copies.
    fn replace(&mut self, copies: Copies) -> Result<(), String> {
        let (mut deletions, mut items) = (Pipelined::default(), Vec::new());
        let database = copies.items[0].0.database;
        for (key, item) in copies.items {
            deletions.push(&[b"UNLINK", &key.bytes]);
            self.doubtful.remove(&key);
            // A replica hides a key after its deadline, although its primary may have extended it.
            let expiring = item.as_ref().map(|it| Expiring::of(&it.value, it.deadline));
            self.volatile.add(&key.bytes, expiring.unwrap_or(Expiring::Key));
            match item {
                Ok(item) => items.push(with_storable_deadline(item)),
                Err(fate) => self.tally.count_key(database.number().into(), &key.bytes, fate),
            }
        }
        if self.node.check(database)?.is_ok() {
            for reply in self.node.execute_once(database, &mut deletions)? {
                if let RedisReply::Error(why) = reply {
                    self.tally.count(Fate::LeftOut(format!("the command UNLINK: {why}")));
                }
            }
        }
        for (item, fate) in items.iter().zip(self.node.store(&items)?) {
            if fate != Fate::Stored {
                self.volatile.add_missing(&item.key.bytes);
            }
            self.tally.count_key(database.number().into(), &item.key.bytes, fate);
        }
        Ok(())
    }
}
