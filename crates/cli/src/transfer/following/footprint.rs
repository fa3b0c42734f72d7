//! Finds what the effect of a replicated command depends on, and what it changes.
//!
//! The keys come from the command table. By default a command reads and writes all of them, which
//! is always safe; the exceptions only save copies.

use std::ops::Range;

use super::volatile::{Expiring, VolatileNames};
use crate::transfer::database;
use ringlane_protocol::resp::RespCommand::{self, *};
use ringlane_types::command::{Categories, Keys};
use ringlane_types::key::{Database, Key};

#[derive(Default)]
pub(super) struct Footprint<'w> {
    keys: Vec<Key<'w>>,
    read: Range<usize>,
    written: Range<usize>,
    /// The fields of a hash whose earlier state decides it.
    pub(super) fields: Vec<&'w [u8]>,
    pub(super) premise: Option<Premise<'w>>,
    /// What the command gives a TTL; `None` if it passes on those of the key that it reads.
    expiring: Option<Expiring>,
}

/// What must hold besides equal data, for a command to have the same effect on every server.
#[derive(Clone, Copy)]
pub(super) enum Premise<'w> {
    /// All members of this sorted set have one score. Otherwise a range of names is unspecified.
    EqualScores(&'w [u8]),
    /// At least `count` entries were ever added to the stream.
    EntriesAdded { stream: &'w [u8], count: u64 },
    /// None of the strings that it reads is a HyperLogLog, in which only Redis caches the count.
    PlainStrings,
    /// Nothing suffices.
    Unattainable,
}

pub(super) fn number(word: &[u8]) -> Option<u64> {
    str::from_utf8(word).ok()?.parse().ok()
}

/// The number of the destination of MOVE, or of COPY with DB.
pub(super) fn other_database_number(words: &[&[u8]]) -> Option<u64> {
    match words[0] {
        b"MOVE" => number(words.get(2)?),
        b"COPY" => option_number(words.get(3..)?, b"DB"),
        _ => None,
    }
}

pub(super) fn other_database(words: &[&[u8]]) -> Option<Database> {
    database(other_database_number(words)?).ok()
}

/// The number after the last occurrence of `name`.
fn option_number(options: &[&[u8]], name: &[u8]) -> Option<u64> {
    number(options.windows(2).rfind(|it| it[0].eq_ignore_ascii_case(name))?[1])
}

impl<'w> Footprint<'w> {
    /// `None` if the words do not show it, as for SORT with its patterns, or an unknown command.
    pub(super) fn of(database: Database, words: &[&'w [u8]]) -> Option<Self> {
        let command = match RespCommand::named(words[0])? {
            XGroup => XGroup.subcommand(words.get(1)?)?,
            command => command,
        };
        let spec = &command.spec().command;
        if spec.keys == Keys::NONE {
            return Some(Self::default());
        }
        if spec.keys.keyword.is_some() || spec.categories.contain(Categories::SCRIPTING) {
            return None;
        }
        let key = |at: usize| words.get(at).map(|&bytes| Key { database, bytes });
        let mut keys: Vec<_> = key_positions(command, words)?.map(key).collect::<Option<_>>()?;
        let (last, key_count) = (keys.last()?.bytes, keys.len());
        keys.extend(other_database(words).map(|database| Key { database, bytes: last }));
        let (none, first, rest, all) = (0..0, 0..1, 1..key_count, 0..keys.len());
        let (read, written) = match command {
            Set if !has_any(words, &["XX", "KEEPTTL", "IFEQ", "IFNE", "IFDEQ", "IFDNE"]) => {
                (none, first)
            }
            MSetEx if !has_any(words, &["NX", "XX", "KEEPTTL"]) => (none, all),
            SetEx | PSetEx | SetNx | MSet | Restore | RestoreAsking | Del | Unlink | HDel => {
                (none, all)
            }
            SInterStore | SUnionStore | SDiffStore | ZInterStore | ZUnionStore | ZDiffStore
            | ZRangeStore | GeoSearchStore | BitOp => (rest, first),
            PfMerge => (all, first),
            Rename | RenameNx | Copy => (first, all),
            _ => (0..key_count, all),
        };
        let (fields, premise) = (fields_read(command, words), premise(command, words));
        Some(Self { keys, read, written, fields, premise, expiring: expiring(command, words) })
    }

    /// The keys whose earlier state decides the effect.
    pub(super) fn read(&self) -> &[Key<'w>] {
        &self.keys[self.read.clone()]
    }

    pub(super) fn written(&self) -> &[Key<'w>] {
        &self.keys[self.written.clone()]
    }

    /// Records the TTLs that the command may set.
    pub(super) fn mark(&self, volatile: &mut VolatileNames) {
        let inherited = || self.read().iter().map(|key| volatile.get(key.bytes)).max();
        if let Some(expiring) = self.expiring.or_else(inherited) {
            self.written().iter().for_each(|key| volatile.add(key.bytes, expiring));
        }
    }
}

/// Whether a word after the first key is one of `options`. A value that looks like one counts too.
fn has_any(words: &[&[u8]], options: &[&str]) -> bool {
    let is_option =
        |word: &&[u8]| options.iter().any(|it| word.eq_ignore_ascii_case(it.as_bytes()));
    words.iter().skip(2).any(is_option)
}

fn key_positions(command: RespCommand, words: &[&[u8]]) -> Option<impl Iterator<Item = usize>> {
    let Keys { first, last, step, counted, .. } = command.spec().command.keys;
    let last = usize::try_from(last).ok().or(words.len().checked_add_signed(last.into()))?;
    let fixed = (first.max(1) as usize..=last).step_by(step.max(1) as usize);
    let count = if counted == 0 { 0 } else { number(words.get(counted as usize)?)? };
    let listed = (counted as usize + 1..).step_by(if command == MSetEx { 2 } else { 1 });
    Some(fixed.chain(listed.take(count as usize)))
}

fn premise<'w>(command: RespCommand, words: &[&'w [u8]]) -> Option<Premise<'w>> {
    match command {
        JsonSet if matches!(words, [_, _, b"$" | b".", _]) => None,
        // RedisJSON and valkey-json differ in paths and numbers, and filters in their false positives.
        _ if command.module().is_some() => Some(Premise::Unattainable),
        ZRemRangeByLex => Some(Premise::EqualScores(words[1])),
        ZRangeStore if has_any(words, &["BYLEX"]) => Some(Premise::EqualScores(words[2])),
        // Redis saturates at the wrong end where its own subtraction overflows.
        BitField if has_any(words, &["SAT"]) && words.iter().any(|it| is_far_below_zero(it)) => {
            Some(Premise::Unattainable)
        }
        Append | BitOp | BitField | SetBit | SetRange => Some(Premise::PlainStrings),
        // Redis 8.8 replicates `MINID ~` with too low a threshold if it considers the groups. With ACKED, it
        // also leaves gaps that `max-deleted-entry-id` does not show.
        XAdd | XTrim if trims_by_groups(words) => Some(Premise::Unattainable),
        // The server chooses among equal distances, and rounds them in its own way.
        GeoSearchStore if has_any(words, &["COUNT", "STOREDIST"]) => Some(Premise::Unattainable),
        _ if words[0] == b"XGROUP" => {
            let count = option_number(words.get(5..)?, b"ENTRIESREAD").filter(|it| *it > 0)?;
            Some(Premise::EntriesAdded { stream: words[2], count })
        }
        _ => None,
    }
}

fn is_far_below_zero(word: &[u8]) -> bool {
    word.strip_prefix(b"-").and_then(number).is_some_and(|it| it >= 1 << 62)
}

fn trims_by_groups(words: &[&[u8]]) -> bool {
    // The fields of XADD follow its id, which is not the threshold of MINID.
    let is_id = |pair: &[&[u8]]| {
        pair[1].contains(&b'-')
            && !["MINID", "=", "~"].iter().any(|it| pair[0].eq_ignore_ascii_case(it.as_bytes()))
    };
    let options =
        &words[..words.windows(2).skip(1).position(is_id).map_or(words.len(), |at| at + 2)];
    has_any(options, &["ACKED"]) || has_any(options, &["DELREF"]) && has_any(options, &["MINID"])
}

fn fields_read<'w>(command: RespCommand, words: &[&'w [u8]]) -> Vec<&'w [u8]> {
    let arguments = || words.iter().skip(2).copied();
    let listed = || arguments().skip_while(|it| !it.eq_ignore_ascii_case(b"FIELDS")).skip(2);
    match command {
        HIncrBy | HIncrByFloat => arguments().take(1).collect(),
        HSetEx if has_any(words, &["FXX", "KEEPTTL"]) => listed().step_by(2).collect(),
        HExpire | HPExpire | HExpireAt | HPExpireAt | HPersist | HGetEx => listed().collect(),
        _ => Vec::new(),
    }
}

fn expiring(command: RespCommand, words: &[&[u8]]) -> Option<Expiring> {
    Some(match command {
        Rename | RenameNx | Copy => return None,
        HExpire | HPExpire | HExpireAt | HPExpireAt | HSetEx | HGetEx | Restore | RestoreAsking => {
            Expiring::Fields
        }
        Expire | PExpire | ExpireAt | PExpireAt | SetEx | PSetEx => Expiring::Key,
        _ if has_any(words, &["EX", "PX", "EXAT", "PXAT"]) => Expiring::Key,
        _ => Expiring::Nothing,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn of_the_writes_of_modules_only_that_of_a_whole_document_is_repeated() {
        let is_repeated = |line: &str| {
            let words = Vec::from_iter(line.split(' ').map(str::as_bytes));
            Footprint::of(Database::FIRST, &words).expect("it is known").premise.is_none()
        };
        assert!(is_repeated("JSON.SET key $ 1"));
        for line in ["JSON.SET key $.a 1", "JSON.CLEAR key $.a", "BF.ADD key item"] {
            assert!(!is_repeated(line), "{line}");
        }
    }
}
