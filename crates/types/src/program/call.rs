//! The multi-key commands that run as programs (sequences of single-key requests), and which of
//! their arguments are keys.

use crate::call::{Arguments, Call, KeyCommand, integer};
use crate::key::{Database, KEY_BYTES_MAX, Key, hash_tag};
use crate::request::Operation;

/// A command that is a program, with its arguments as the client sent them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProgramCall<'b> {
    /// The command.
    pub kind: ProgramKind,
    /// What follows its name.
    pub arguments: Arguments<'b>,
}

/// The keys that a program may ask for, and which therefore are locked while it runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Default)]
pub enum LockScope {
    /// The keys that the program names.
    #[default]
    Keys,
    /// All keys of the cores that own the named keys.
    Cores,
    /// All keys of the node.
    Node,
}

/// Which arguments are source keys, after skipping a leading target.
#[derive(Clone, Copy)]
enum Sources {
    None,
    One,
    Two,
    All,
    /// Every other argument: each key is followed by its value.
    Pairs,
    /// Every third argument: each key is followed by a path and a value.
    Triples,
    /// All arguments but the last.
    BeforeLast,
    /// The arguments after an operator and the target.
    Operands,
    /// A key count, followed by that many keys.
    Counted,
    /// A key count, followed by that many keys, each with its value.
    CountedPairs,
    /// The first half of the arguments after `STREAMS`.
    Streams,
}

/// Which argument is the key that gets the result.
#[derive(Clone, Copy, PartialEq)]
enum Target {
    None,
    First,
    Second,
    /// The argument after the last `STORE` option.
    Optional,
}

macro_rules! kinds {
    ($($kind:ident = $code:literal, $name:literal, $sources:ident, $target:ident;)*) => {
        /// A command of Redis that is a program.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[repr(u8)]
        pub enum ProgramKind { $(#[doc = $name] $kind = $code,)* }

        impl ProgramKind {
            /// Returns the kind with this code.
            pub const fn from_code(code: u8) -> Option<Self> {
                match code {
                    $($code => Some(Self::$kind),)*
                    _ => None,
                }
            }

            /// The name of its command.
            pub const fn name(self) -> &'static str {
                match self { $(Self::$kind => $name,)* }
            }

            #[inline(always)]
            const fn keys(self) -> (Sources, Target) {
                match self { $(Self::$kind => (Sources::$sources, Target::$target),)* }
            }
        }
    };
}

// Nodes of different releases exchange these codes, so a code is never reused.
kinds! {
    LMove = 1, "lmove", One, Second;
    RPopLPush = 2, "rpoplpush", One, Second;
    SMove = 3, "smove", One, Second;
    LMPop = 4, "lmpop", Counted, None;
    ZMPop = 5, "zmpop", Counted, None;
    SInter = 6, "sinter", All, None;
    SUnion = 7, "sunion", All, None;
    SDiff = 8, "sdiff", All, None;
    SInterStore = 9, "sinterstore", All, First;
    SUnionStore = 10, "sunionstore", All, First;
    SDiffStore = 11, "sdiffstore", All, First;
    SInterCard = 12, "sintercard", Counted, None;
    ZInter = 13, "zinter", Counted, None;
    ZUnion = 14, "zunion", Counted, None;
    ZDiff = 15, "zdiff", Counted, None;
    ZInterStore = 16, "zinterstore", Counted, First;
    ZUnionStore = 17, "zunionstore", Counted, First;
    ZDiffStore = 18, "zdiffstore", Counted, First;
    ZInterCard = 19, "zintercard", Counted, None;
    ZRangeStore = 20, "zrangestore", One, First;
    Sort = 21, "sort", One, Optional;
    SortRo = 22, "sort_ro", One, None;
    PfCount = 23, "pfcount", All, None;
    PfMerge = 24, "pfmerge", All, First;
    GeoSearchStore = 25, "geosearchstore", One, First;
    GeoRadius = 26, "georadius", One, Optional;
    GeoRadiusByMember = 27, "georadiusbymember", One, Optional;
    XRead = 40, "xread", Streams, None;
    XAwait = 41, "xread", Streams, None;
    XReadGroup = 42, "xreadgroup", Streams, None;
    Restore = 60, "restore", None, First;
    Rename = 61, "rename", One, Second;
    RenameNx = 62, "renamenx", One, Second;
    Copy = 63, "copy", One, Second;
    Move = 64, "move", One, None;
    BitOp = 65, "bitop", Operands, Second;
    Lcs = 66, "lcs", Two, None;
    MSetNx = 67, "msetnx", Pairs, None;
    BLPop = 68, "blpop", All, None;
    BRPop = 69, "brpop", All, None;
    BZPopMin = 70, "bzpopmin", All, None;
    BZPopMax = 71, "bzpopmax", All, None;
    MSetEx = 72, "msetex", CountedPairs, None;
    XClaim = 73, "xclaim", One, None;
    XAutoClaim = 74, "xautoclaim", One, None;
    XDelEx = 75, "xdelex", One, None;
    XAckDel = 76, "xackdel", One, None;
    XAdd = 77, "xadd", One, None;
    XTrim = 78, "xtrim", One, None;
    JsonMGet = 79, "json.mget", BeforeLast, None;
    JsonMSet = 80, "json.mset", Triples, None;
}

/// The suffix that turns a target's name into its staging key, which holds a large result.
const STAGING_SUFFIX: &[u8] = b"\0staging";

/// Whether a key has the name of a [staging key](ProgramCall::staging).
pub fn is_staging(key: &[u8]) -> bool {
    key.ends_with(STAGING_SUFFIX)
}

impl ProgramKind {
    /// Its code.
    pub const fn code(self) -> u8 {
        self as u8
    }

    /// The command that applies `pop` to the first of several keys that has an element.
    pub const fn of_first_pop(pop: KeyCommand) -> Self {
        match pop {
            KeyCommand::LPop => Self::BLPop,
            KeyCommand::RPop => Self::BRPop,
            KeyCommand::ZPopMin => Self::BZPopMin,
            _ => Self::BZPopMax,
        }
    }

    /// Whether the command changes its sources, as a pop does.
    pub const fn takes(self) -> bool {
        use ProgramKind::*;
        matches!(self, LMove | RPopLPush | SMove | LMPop | ZMPop | XReadGroup)
            || matches!(self, Rename | RenameNx | Move | MSetNx | MSetEx | XClaim | XAutoClaim)
            || matches!(self, BLPop | BRPop | BZPopMin | BZPopMax)
            || matches!(self, XDelEx | XAckDel | XAdd | XTrim | JsonMSet)
    }

    /// Whether the command stores one key's value unchanged under another key.
    pub const fn copies_value(self) -> bool {
        matches!(self, Self::Rename | Self::RenameNx | Self::Copy | Self::Move)
    }

    /// The key command that stands in for this program while a cluster has older nodes.
    pub const fn single_request(self) -> Option<KeyCommand> {
        match self {
            Self::XClaim => Some(KeyCommand::XClaim),
            Self::XAutoClaim => Some(KeyCommand::XAutoClaim),
            _ => None,
        }
    }

    /// The lowest link version whose coordinators run this program.
    pub const fn link_version(self) -> u16 {
        if self.code() > Self::Restore.code() { 18 } else { 17 }
    }
}

impl<'b> ProgramCall<'b> {
    /// Encodes the call as the arguments of [`KeyCommand::Program`]: its code, then its arguments.
    pub fn to_step(self) -> Vec<u8> {
        let mut list = Vec::new();
        Arguments::push(&mut list, &[self.kind.code()]);
        list.extend_from_slice(self.arguments.0);
        list
    }

    /// Encodes the arguments of [`ProgramKind::single_request`]: the time replaces the key.
    pub fn to_timed_arguments(mut self, now: crate::time::Instant) -> Vec<u8> {
        let mut list = Vec::new();
        Arguments::push(&mut list, now.as_millis().to_string().as_bytes());
        self.arguments.next();
        list.extend_from_slice(self.arguments.0);
        list
    }

    /// The program that an operation stands for, if any.
    pub fn of_step(operation: &Operation<'b>) -> Option<Self> {
        let Operation::Call(Call { function: KeyCommand::Program, mut arguments, .. }) = *operation
        else {
            return None;
        };
        let &[code] = arguments.next()? else { return None };
        Some(Self { kind: ProgramKind::from_code(code)?, arguments })
    }

    /// Returns the source keys. If the arguments are malformed, any of them may be returned.
    #[inline]
    pub fn sources(self) -> impl Iterator<Item = &'b [u8]> + Clone {
        let (mut rest, step, mut left) = self.source_list();
        // `step_by` and `take` would cost more than parsing a short key.
        std::iter::from_fn(move || {
            left = left.checked_sub(1)?;
            let key = rest.next()?;
            (1..step).for_each(|_| _ = rest.next());
            Some(key)
        })
    }

    /// Returns the arguments from the first source on, the distance between two sources, and
    /// their maximum number.
    #[inline]
    pub fn source_list(self) -> (Arguments<'b>, usize, usize) {
        let (mut rest, (sources, target)) = (self.arguments, self.kind.keys());
        if target == Target::First {
            rest.next();
        }
        let count = match sources {
            Sources::None => 0,
            Sources::One => 1,
            Sources::Two => 2,
            Sources::All | Sources::Pairs => usize::MAX,
            Sources::Triples => return (rest, 3, usize::MAX),
            Sources::BeforeLast => rest.count().saturating_sub(1),
            Sources::Operands => {
                rest.nth(1);
                usize::MAX
            }
            Sources::Counted | Sources::CountedPairs => key_count(rest.next()),
            Sources::Streams => {
                let reading = super::StreamReading::of(rest).unwrap_or_default();
                rest = reading.streams;
                reading.key_count
            }
        };
        (rest, if matches!(sources, Sources::Pairs | Sources::CountedPairs) { 2 } else { 1 }, count)
    }

    /// The key that gets the result.
    #[inline(always)]
    pub fn target(self) -> Option<&'b [u8]> {
        match self.kind.keys().1 {
            Target::None => None,
            Target::First => { self.arguments }.next(),
            Target::Second => { self.arguments }.nth(1),
            Target::Optional => self.last_value_of(&["STORE", "STOREDIST"]),
        }
    }

    #[inline(never)]
    fn last_value_of(self, names: &'static [&'static str]) -> Option<&'b [u8]> {
        self.values_of(names).last()
    }

    /// Returns all keys that the command names, in argument order.
    pub fn keys(self) -> impl Iterator<Item = &'b [u8]> + Clone {
        let (before, behind) = match self.kind.keys() {
            (_, Target::First) | (Sources::Operands, _) => (self.target(), None),
            _ => (None, self.target()),
        };
        before.into_iter().chain(self.sources()).chain(behind)
    }

    /// The target with its database, for a client that has selected `database`.
    #[inline]
    pub fn target_in(self, database: Database) -> Option<Key<'b>> {
        let (bytes, number) = match self.kind {
            ProgramKind::Move => ({ self.arguments }.next()?, { self.arguments }.nth(1)),
            ProgramKind::Copy => (self.target()?, self.last_value_of(&["DB"])),
            _ => (self.target()?, None),
        };
        let chosen = number.and_then(|word| Database::new(integer(word)?.try_into().ok()?));
        Some(Key { database: chosen.unwrap_or(database), bytes })
    }

    /// The sources and then the target, each with its database.
    #[inline]
    pub fn keys_in(self, database: Database) -> impl Iterator<Item = Key<'b>> + Clone {
        self.sources().map(move |bytes| Key { database, bytes }).chain(self.target_in(database))
    }

    /// Whether the command may change any key.
    pub fn writes(self) -> bool {
        self.kind.takes() || self.target().is_some()
    }

    /// The keys that the command may change.
    pub fn changed_keys(self, database: Database) -> impl Iterator<Item = Key<'b>> {
        let skipped = if self.kind.takes() { 0 } else { self.sources().count() };
        self.keys_in(database).skip(skipped)
    }

    /// The patterns of SORT from which keys are made.
    pub fn patterns(self) -> impl Iterator<Item = &'b [u8]> {
        let is_sort = matches!(self.kind, ProgramKind::Sort | ProgramKind::SortRo);
        let patterns = is_sort.then(|| self.values_of(&["BY", "GET"]));
        patterns.into_iter().flatten().filter(|pattern| pattern.contains(&b'*'))
    }

    /// Returns the scope of the keys that the command may access.
    #[inline]
    pub fn reach(self) -> LockScope {
        let reach = |pattern: &[u8]| {
            let fixed = pattern.split(|&byte| byte == b'*').next().unwrap_or_default();
            let (tag, source) = (hash_tag(fixed), self.sources().next().unwrap_or_default());
            let stays = tag.len() < fixed.len() && tag == hash_tag(source);
            if stays { LockScope::Cores } else { LockScope::Node }
        };
        self.patterns().map(reach).max().unwrap_or(LockScope::Keys)
    }

    /// Returns the staging key, which holds a large result while the target is still being read;
    /// `None` if it is not read. The key is locked with the others, and removed before unlocking.
    pub fn staging(self) -> Option<Vec<u8>> {
        use ProgramKind::{BitOp, Copy, PfMerge};
        let stores_in_batches = !self.kind.takes() && !matches!(self.kind, PfMerge | Copy | BitOp);
        if !stores_in_batches {
            return None;
        }
        let target = self.target()?;
        let is_read = self.sources().any(|it| it == target) || self.patterns().next().is_some();
        is_read.then(|| {
            // A cluster needs the target's tag, and a key without braces is its own tag.
            let is_bare = hash_tag(target).len() == target.len();
            let mut key = if is_bare { [b"{", target, b"}"].concat() } else { target.to_vec() };
            key.truncate(KEY_BYTES_MAX - STAGING_SUFFIX.len());
            key.extend_from_slice(STAGING_SUFFIX);
            key
        })
    }

    /// Whether no key is longer than [`KEY_BYTES_MAX`].
    #[inline]
    pub fn has_valid_keys(self) -> bool {
        self.arguments.0.len() <= KEY_BYTES_MAX || self.keys().all(|it| it.len() <= KEY_BYTES_MAX)
    }

    /// Returns the values of the named options of SORT, GEORADIUS or COPY.
    fn values_of(self, names: &'static [&'static str]) -> impl Iterator<Item = &'b [u8]> {
        let before_options = match self.kind {
            ProgramKind::GeoRadius => 5,
            ProgramKind::GeoRadiusByMember => 4,
            ProgramKind::Copy => 2,
            _ => 1,
        };
        let mut rest = self.arguments.skip(before_options);
        std::iter::from_fn(move || {
            loop {
                let option = rest.next()?;
                let is = |name: &&str| option.eq_ignore_ascii_case(name.as_bytes());
                if names.iter().any(is) {
                    return rest.next();
                }
                // A value may look like an option, unless it is a number.
                if ["BY", "GET", "STORE", "STOREDIST"].iter().any(is) {
                    rest.next();
                }
            }
        })
    }
}

/// Parses a `numkeys` argument; 0 if it is not a valid count.
pub fn key_count(word: Option<&[u8]>) -> usize {
    word.and_then(integer).and_then(|count| count.try_into().ok()).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use ProgramKind::*;

    fn with<T>(kind: ProgramKind, words: &str, look: impl FnOnce(ProgramCall<'_>) -> T) -> T {
        let mut list = Vec::new();
        words.split(' ').for_each(|word| Arguments::push(&mut list, word.as_bytes()));
        look(ProgramCall { kind, arguments: Arguments(&list) })
    }

    #[test]
    fn keys_are_found_by_place_by_number_and_by_option() {
        for (kind, words, keys) in [
            (LMove, "a b LEFT RIGHT", "a b"),
            (SInterStore, "t a b", "t a b"),
            (ZUnionStore, "t 2 a b WEIGHTS 1 2", "t a b"),
            (ZUnion, "9 a b", "a b"),
            (LMPop, "-1 a LEFT", ""),
            (Sort, "a BY store GET store STORE x LIMIT 0 1 store t", "a t"),
            (SortRo, "a STORE t", "a"),
            (GeoRadiusByMember, "a store 1 km STOREDIST t", "a t"),
            (BitOp, "AND t a b", "t a b"),
            (MSetNx, "a 1 b 2", "a b"),
            (Lcs, "a b LEN", "a b"),
        ] {
            let found = with(kind, words, |call| call.keys().collect::<Vec<_>>().join(&b' '));
            assert_eq!(found, keys.as_bytes(), "{kind:?} {words}");
        }
    }

    #[test]
    fn a_staging_key_has_the_tag_of_its_target() {
        for (words, tag) in [("a a", "a"), ("{t}a {t}a", "t"), ("a{ a{", "a{")] {
            let staging = with(SUnionStore, words, |call| call.staging()).unwrap();
            assert_eq!(hash_tag(&staging), tag.as_bytes(), "{words}");
        }
    }

    #[test]
    fn copy_and_move_name_the_database_of_their_target() {
        for (kind, words, expected) in [
            (Copy, "a DB", (0, "DB")),
            (Copy, "a b DB 1 REPLACE db 2", (2, "b")),
            (Move, "a 3", (3, "a")),
        ] {
            with(kind, words, |call| {
                let target = call.keys_in(Database::FIRST).last().unwrap();
                assert_eq!(target.database.index(), expected.0, "{words}");
                assert_eq!(target.bytes, expected.1.as_bytes(), "{words}");
            });
        }
    }

    #[test]
    fn patterns_reach_as_far_as_their_keys_may_be() {
        for (words, reach) in [
            ("a BY nosort GET #", LockScope::Keys),
            ("{t}a BY {t}w_* GET o{t}*->field", LockScope::Cores),
            ("{t}a BY w_*{t}", LockScope::Node),
            ("{t}a BY {t}w_* GET {u}*", LockScope::Node),
            ("a BY a*", LockScope::Node),
        ] {
            assert_eq!(with(Sort, words, |call| call.reach()), reach, "{words}");
        }
    }
}
