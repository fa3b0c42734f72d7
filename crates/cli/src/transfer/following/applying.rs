//! Applies a primary's commands to the node, and copies a key again where that is not enough.
//!
//! A key becomes *doubtful* if the node refuses a command on it, or if it may have expired on the
//! node before the command that extends its life arrived. The primary is then asked for its value
//! together with the current offset, and the copy replaces the key when the feed reaches that
//! offset. No write is therefore applied twice or not at all.

use std::collections::{HashSet, VecDeque};

use super::primary::{Copies, Primary};
use crate::client::RedisReply;
use crate::client::resp::Pipelined;
use crate::transfer::node::{Node, advised};
use crate::transfer::tally::Tally;
use crate::transfer::{Destination, Fate, database, expansion_max, libraries, unreadable};
use ringlane_config::values::printable;
use ringlane_types::key::{Database, KeyBuf};

/// A batch ends with the command that reaches this size.
const BATCH_BYTES: usize = 1 << 20;
/// Most keys that are copied in one round trip, and most that may wait for it.
const COPIED_MAX: usize = 1000;
const DOUBTFUL_MAX: usize = 1 << 22;

/// The words of a command, with its name in upper case.
type Words = Vec<Vec<u8>>;

pub(super) struct Applier<'a> {
    pub(super) node: Node<'a>,
    pub(super) primary: Primary<'a>,
    /// The primary is one of a cluster, so the node may have the keys of others too.
    is_shard: bool,
    /// The database of the feed.
    selected: u64,
    batch: Vec<(Database, Words)>,
    batch_bytes: usize,
    /// The feed is between MULTI and EXEC.
    is_in_transaction: bool,
    pub(super) doubtful: HashSet<KeyBuf>,
    /// Copies of some doubtful keys, which wait for their offset.
    copies: VecDeque<Copies>,
    /// The number of commands that the node has executed.
    pub(super) applied: u64,
    /// The outcomes of the copies, and the writes that are lost.
    pub(super) tally: Tally,
}

/// Whether a command moves a key's deadline, so that the key may have expired here in between.
fn moves_deadline(words: &Words) -> bool {
    matches!(&words[0][..], b"PEXPIREAT" | b"PEXPIRE" | b"EXPIREAT" | b"EXPIRE" | b"PERSIST")
        && words.len() > 1
}

/// Whether a reply shows that the node lacked what the command has changed on the primary.
fn has_missed(name: &[u8], reply: &RedisReply) -> bool {
    match name {
        b"COPY" | b"MOVE" | b"RENAMENX" | b"SMOVE" | b"LMOVE" | b"RPOPLPUSH" => {
            matches!(reply, RedisReply::Number(0) | RedisReply::Nothing)
        }
        b"HPEXPIREAT" | b"HPERSIST" => reply.list().contains(&RedisReply::Number(-2)),
        _ => false,
    }
}

fn number(word: &[u8]) -> Option<u64> {
    str::from_utf8(word).ok()?.parse().ok()
}

impl<'a> Applier<'a> {
    pub(super) fn new(node: Node<'a>, primary: Primary<'a>, is_shard: bool) -> Self {
        let (batch, doubtful, tally) = Default::default();
        Self {
            node,
            primary,
            is_shard,
            selected: 0,
            batch,
            batch_bytes: 0,
            is_in_transaction: false,
            doubtful,
            copies: VecDeque::new(),
            applied: 0,
            tally,
        }
    }

    /// Whether the node has the effect of every command so far, and of no part of a transaction.
    pub(super) fn is_exact(&self) -> bool {
        self.batch.is_empty() && self.doubtful.is_empty() && !self.is_in_transaction
    }

    /// Whether [`Self::advance`] must be called before the command after `offset` is added.
    pub(super) fn is_due(&self, offset: u64) -> bool {
        self.batch_bytes >= BATCH_BYTES
            || self.copies.front().is_some_and(|copies| copies.offset <= offset)
    }

    /// Takes the next command of the feed.
    pub(super) fn add(&mut self, mut words: Words) -> Result<(), String> {
        words[0].make_ascii_uppercase();
        match (&words[0][..], &words[1..]) {
            (b"PING" | b"REPLCONF" | b"PUBLISH" | b"SPUBLISH", _) => return Ok(()),
            // The commands are applied one by one, so their keys may be anywhere in a cluster.
            (b"MULTI" | b"EXEC", _) => {
                self.is_in_transaction = words[0] == b"MULTI";
                return Ok(());
            }
            (b"SELECT", [word]) => {
                self.selected = number(word).unwrap_or(u64::MAX);
                return Ok(());
            }
            (b"FLUSHALL" | b"FLUSHDB", _) if self.is_shard => {
                return Err("the peer was flushed, but the node may hold the keys of its whole \
                            cluster: empty the node and start again"
                    .into());
            }
            (b"SWAPDB", [one, other]) => {
                self.execute_batch()?;
                let both = [one, other].map(|word| database(number(word)?).ok());
                let both: Vec<_> = both.into_iter().flatten().collect();
                let moved = self.doubtful.iter().filter(|key| both.contains(&key.database));
                let moved: Vec<_> = moved.map(|key| key.bytes.clone()).collect();
                both.into_iter().for_each(|database| self.doubt(database, moved.clone()));
            }
            (b"FUNCTION", [verb, payload, ..]) if verb.eq_ignore_ascii_case(b"RESTORE") => {
                let bytes_max = expansion_max(payload.len() as u64);
                if let Ok(codes) = ringlane_rdb::read_libraries(payload, bytes_max) {
                    words[2] = libraries::dump(&codes);
                }
            }
            _ => {}
        }
        let usable = match database(self.selected) {
            _ if matches!(&words[0][..], b"FLUSHALL" | b"FUNCTION" | b"SWAPDB") => {
                Ok(Database::FIRST)
            }
            Ok(database) => self.node.check(database)?.map(|()| database),
            Err(why) => Err(why),
        };
        match usable {
            Ok(database) => {
                self.batch_bytes += words.iter().map(Vec::len).sum::<usize>();
                self.batch.push((database, words));
            }
            Err(why) => {
                let key = words.get(1).unwrap_or(&words[0]);
                self.tally.count_key(self.selected, key, Fate::LeftOut(why));
            }
        }
        Ok(())
    }

    /// Brings the node to `offset`, the end of the last command that was added.
    pub(super) fn advance(&mut self, offset: u64) -> Result<(), String> {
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
        }
    }

    /// Asks for some doubtful keys, unless copies are waiting.
    fn request_copies(&mut self, offset: u64) {
        let first = self.doubtful.iter().next().filter(|_| self.copies.is_empty());
        let Some(first) = first else { return };
        let keys = self.doubtful.iter().filter(|key| key.database == first.database);
        let keys: Vec<_> = keys.take(COPIED_MAX).cloned().collect();
        // In a cluster, a transaction has keys of one slot.
        match self.primary.copy(&keys, if self.is_shard { 1 } else { COPIED_MAX }) {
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
        let (batch, mut commands) = (std::mem::take(&mut self.batch), Pipelined::default());
        self.batch_bytes = 0;
        if batch.is_empty() {
            return Ok(());
        }
        let runs = || batch.chunk_by(|one, other| one.0 == other.0);
        for run in runs() {
            commands.push(&[b"SELECT", run[0].0.number().to_string().as_bytes()]);
            for (_, words) in run {
                if moves_deadline(words) {
                    commands.push(&[b"PTTL", &words[1]]);
                }
                commands.push(&words.iter().map(Vec::as_slice).collect::<Vec<_>>());
            }
        }
        commands.push(&[b"SELECT", b"0"]);
        let mut replies = self.node.execute_once(Database::FIRST, &mut commands)?.into_iter();
        for run in runs() {
            if let Some(RedisReply::Error(why)) = replies.next() {
                return Err(format!("{} refuses SELECT: {}", self.node.port, printable(&why)));
            }
            run.iter()
                .try_for_each(|(database, words)| self.judge(*database, words, &mut replies))?;
        }
        Ok(())
    }

    /// Takes the replies that belong to one command.
    fn judge(
        &mut self,
        database: Database,
        words: &Words,
        replies: &mut impl Iterator<Item = RedisReply>,
    ) -> Result<(), String> {
        // Without a TTL, the key is new on the primary too, or was made again after it expired.
        if moves_deadline(words) && replies.next().and_then(|it| it.number()) < Some(0) {
            self.doubt(database, [words[1].clone()]);
        }
        match replies.next().expect("each command has one") {
            RedisReply::Error(why) => self.doubt_keys_of(database, words, &why),
            reply if has_missed(&words[0], &reply) => {
                self.doubt_keys_of(database, words, "its key had expired")
            }
            _ => {
                self.applied += 1;
                Ok(())
            }
        }
    }

    fn doubt(&mut self, database: Database, keys: impl IntoIterator<Item = Vec<u8>>) {
        self.doubtful.extend(keys.into_iter().map(|bytes| KeyBuf { database, bytes }));
    }

    /// Handles a command that has had no effect on the node, for the reason `why`.
    fn doubt_keys_of(&mut self, own: Database, words: &Words, why: &str) -> Result<(), String> {
        let port = self.primary.port;
        let keys = self.primary.keys_of(words).map_err(|error| unreadable(port, &error))?;
        if keys.is_empty() {
            let name = String::from_utf8_lossy(&words[0]);
            self.tally.count(Fate::LeftOut(format!("the command {name}: {}", advised(why))));
        }
        let other =
            match (&words[0][..], words.iter().rposition(|it| it.eq_ignore_ascii_case(b"DB"))) {
                (b"MOVE", _) => words.get(2),
                (b"COPY", Some(at @ 3..)) => words.get(at + 1),
                _ => None,
            };
        if let Some(Ok(other)) = other.and_then(|word| number(word)).map(database) {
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
            match item {
                Ok(item) => items.push(item),
                Err(fate) => self.tally.count_key(database.number().into(), &key.bytes, fate),
            }
        }
        if self.node.check(database)?.is_ok() {
            self.node.execute_once(database, &mut deletions)?;
        }
        for (item, fate) in items.iter().zip(self.node.store(&items)?) {
            self.tally.count_key(database.number().into(), &item.key.bytes, fate);
        }
        Ok(())
    }
}
