//! Finds what the effect of a replicated command depends on, and what it changes.
//!
//! The keys come from the command table. By default a command reads and writes all of them, which
//! is always safe; the exceptions only save copies.

use super::volatile::{Expiring, VolatileNames};
use crate::transfer::database;
use ringlane_protocol::resp::RespCommand::{self, *};
use ringlane_types::command::{Categories, Keys};
use ringlane_types::key::{Database, Key};

#[derive(Default)]
pub(super) struct Footprint<'w> {
    /// The keys whose earlier state decides the effect.
    pub(super) read: Vec<Key<'w>>,
    /// The fields of a hash whose earlier state decides it.
    pub(super) fields: Vec<&'w [u8]>,
    pub(super) written: Vec<Key<'w>>,
    /// What the command gives a TTL; `None` if it passes on those of the key that it reads.
    expiring: Option<Expiring>,
}

pub(super) fn number(word: &[u8]) -> Option<u64> {
    str::from_utf8(word).ok()?.parse().ok()
}

/// The destination of MOVE, or of COPY with DB.
pub(super) fn other_database(words: &[Vec<u8>]) -> Option<Database> {
    let word = match &words[0][..] {
        b"MOVE" => words.get(2),
        b"COPY" => words.get(3..)?.windows(2).rfind(|it| it[0].eq_ignore_ascii_case(b"DB"))?.last(),
        _ => None,
    };
    database(number(word?)?).ok()
}

impl<'w> Footprint<'w> {
    /// `None` if the words do not show it, as for SORT with its patterns, or an unknown command.
    pub(super) fn of(database: Database, words: &'w [Vec<u8>]) -> Option<Self> {
        let command = match RespCommand::named(&words[0])? {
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
        let key = |at: usize| Some(Key { database, bytes: words.get(at)? });
        let keys: Vec<_> = key_positions(command, words)?.map(key).collect::<Option<_>>()?;
        let (first, rest) = keys.split_at_checked(1)?;
        let (read, written) = match command {
            Set if !has_any(words, &["XX", "KEEPTTL", "IFEQ", "IFNE", "IFDEQ", "IFDNE"]) => {
                (&[][..], first)
            }
            MSetEx if !has_any(words, &["NX", "XX", "KEEPTTL"]) => (&[][..], &keys[..]),
            SetEx | PSetEx | SetNx | MSet | Restore | RestoreAsking | Del | Unlink | HDel => {
                (&[][..], &keys[..])
            }
            SInterStore | SUnionStore | SDiffStore | ZInterStore | ZUnionStore | ZDiffStore
            | ZRangeStore | GeoSearchStore | BitOp => (rest, first),
            PfMerge => (&keys[..], first),
            Rename | RenameNx | Copy => (first, &keys[..]),
            _ => (&keys[..], &keys[..]),
        };
        let (read, mut written) = (read.to_vec(), written.to_vec());
        if let Some(database) = other_database(words) {
            written.push(Key { database, bytes: keys.last()?.bytes });
        }
        let fields = fields_read(command, words);
        Some(Self { read, fields, written, expiring: expiring(command, words) })
    }

    /// Records the TTLs that the command may set.
    pub(super) fn mark(&self, volatile: &mut VolatileNames) {
        let inherited = || self.read.iter().map(|key| volatile.get(key.bytes)).max();
        if let Some(expiring) = self.expiring.or_else(inherited) {
            self.written.iter().for_each(|key| volatile.add(key.bytes, expiring));
        }
    }
}

/// Whether a word after the first key is one of `options`. A value that looks like one counts too.
fn has_any(words: &[Vec<u8>], options: &[&str]) -> bool {
    let is_option =
        |word: &Vec<u8>| options.iter().any(|it| word.eq_ignore_ascii_case(it.as_bytes()));
    words.iter().skip(2).any(is_option)
}

fn key_positions(command: RespCommand, words: &[Vec<u8>]) -> Option<impl Iterator<Item = usize>> {
    let Keys { first, last, step, counted, .. } = command.spec().command.keys;
    let last = usize::try_from(last).ok().or(words.len().checked_add_signed(last.into()))?;
    let fixed = (first.max(1) as usize..=last).step_by(step.max(1) as usize);
    let count = if counted == 0 { 0 } else { number(words.get(counted as usize)?)? };
    let listed = (counted as usize + 1..).step_by(if command == MSetEx { 2 } else { 1 });
    Some(fixed.chain(listed.take(count as usize)))
}

fn fields_read(command: RespCommand, words: &[Vec<u8>]) -> Vec<&[u8]> {
    let arguments = || words.iter().skip(2).map(Vec::as_slice);
    let listed = || arguments().skip_while(|it| !it.eq_ignore_ascii_case(b"FIELDS")).skip(2);
    match command {
        HIncrBy | HIncrByFloat => arguments().take(1).collect(),
        HSetEx if has_any(words, &["FXX", "KEEPTTL"]) => listed().step_by(2).collect(),
        HExpire | HPExpire | HExpireAt | HPExpireAt | HPersist | HGetEx => listed().collect(),
        _ => Vec::new(),
    }
}

fn expiring(command: RespCommand, words: &[Vec<u8>]) -> Option<Expiring> {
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
