//! The events of Redis' keyspace notifications, and the `notify-keyspace-events` setting that
//! selects which are published.

use std::fmt;
use std::str::FromStr;

use crate::call::{Arguments, KeyCommand};
use crate::request::{Operation, Store, StoreMode};

macro_rules! events {
    ($(#[doc = $meaning:literal] $variant:ident = $name:literal, $class:literal;)*) => {
        /// What has become of a key.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[repr(u8)]
        pub enum KeyEvent { $(#[doc = $meaning] $variant,)* }

        impl KeyEvent {
            /// All of them, in the order of their numbers.
            const ALL: &'static [KeyEvent] = &[$(KeyEvent::$variant,)*];

            /// What Redis calls it.
            pub const fn name(self) -> &'static str {
                match self { $(Self::$variant => $name,)* }
            }

            /// The letter of its class in [`KeyspaceEvents`].
            const fn class(self) -> char {
                match self { $(Self::$variant => $class,)* }
            }
        }
    };
}

events! {
    /// It has a value, and had none.
    New = "new", 'n';
    /// It has another value.
    Set = "set", '$';
    /// Something was added to its value, at either end.
    Append = "append", '$';
    /// A part of its value was overwritten.
    SetRange = "setrange", '$';
    /// Bits of its value were changed.
    SetBit = "setbit", '$';
    /// Its number has changed.
    IncrBy = "incrby", '$';
    /// Its decimal number has changed.
    IncrByFloat = "incrbyfloat", '$';
    /// Its HyperLogLog has seen more elements.
    PfAdd = "pfadd", '$';
    /// It has more elements at its beginning.
    LPush = "lpush", 'l';
    /// It has more elements at its end.
    RPush = "rpush", 'l';
    /// Its first elements were taken.
    LPop = "lpop", 'l';
    /// Its last elements were taken.
    RPop = "rpop", 'l';
    /// One of its elements was replaced.
    LSet = "lset", 'l';
    /// It has an element more in between.
    LInsert = "linsert", 'l';
    /// Some of its elements were removed.
    LRem = "lrem", 'l';
    /// Only a part of it was left.
    LTrim = "ltrim", 'l';
    /// Some of its fields have other values.
    HSet = "hset", 'h';
    /// Some of its fields were removed.
    HDel = "hdel", 'h';
    /// Some of its fields have other deadlines.
    HExpire = "hexpire", 'h';
    /// Some of its fields have no deadlines any more.
    HPersist = "hpersist", 'h';
    /// The deadlines of some of its fields have passed.
    HExpired = "hexpired", 'h';
    /// The number in one of its fields has changed.
    HIncrBy = "hincrby", 'h';
    /// The decimal number in one of its fields has changed.
    HIncrByFloat = "hincrbyfloat", 'h';
    /// It has more members.
    SAdd = "sadd", 's';
    /// Some of its members were removed.
    SRem = "srem", 's';
    /// Some of its members were taken.
    SPop = "spop", 's';
    /// It has more members, or other scores.
    ZAdd = "zadd", 'z';
    /// One of its members has another score.
    ZIncr = "zincr", 'z';
    /// Some of its ranked members were removed.
    ZRem = "zrem", 'z';
    /// Its lowest members were taken.
    ZPopMin = "zpopmin", 'z';
    /// Its highest members were taken.
    ZPopMax = "zpopmax", 'z';
    /// Members were removed by their ranks.
    ZRemRangeByRank = "zremrangebyrank", 'z';
    /// Members were removed by their scores.
    ZRemRangeByScore = "zremrangebyscore", 'z';
    /// Members were removed by their names.
    ZRemRangeByLex = "zremrangebylex", 'z';
    /// It is the intersection of sets.
    SInterStore = "sinterstore", 's';
    /// It is their union.
    SUnionStore = "sunionstore", 's';
    /// It is their difference.
    SDiffStore = "sdiffstore", 's';
    /// It is the intersection of sorted sets.
    ZInterStore = "zinterstore", 'z';
    /// It is their union.
    ZUnionStore = "zunionstore", 'z';
    /// It is their difference.
    ZDiffStore = "zdiffstore", 'z';
    /// It is a part of a sorted set.
    ZRangeStore = "zrangestore", 'z';
    /// It is what was sorted.
    SortStore = "sortstore", 'l';
    /// It is what a search for places has found.
    GeoSearchStore = "geosearchstore", 'z';
    /// It is what was found within a radius.
    GeoRadiusStore = "georadiusstore", 'z';
    /// Its stream has an entry more.
    XAdd = "xadd", 't';
    /// Its oldest entries were removed.
    XTrim = "xtrim", 't';
    /// Some of its entries were removed.
    XDel = "xdel", 't';
    /// It was removed.
    Deleted = "del", 'g';
    /// It has another deadline.
    Expire = "expire", 'g';
    /// It has no deadline any more.
    Persist = "persist", 'g';
    /// Its value is another key's now.
    RenameFrom = "rename_from", 'g';
    /// It has the value of a key that was renamed.
    RenameTo = "rename_to", 'g';
    /// Its value is in another database now.
    MoveFrom = "move_from", 'g';
    /// It has the value that it had in another database.
    MoveTo = "move_to", 'g';
    /// It has a copy of another key's value.
    CopyTo = "copy_to", 'g';
    /// It has a collection that was dumped.
    Restore = "restore", 'g';
    /// Its deadline has passed.
    Expired = "expired", 'x';
    /// Others needed its memory.
    Evicted = "evicted", 'e';
    /// Its stream has a group more.
    XGroupCreate = "xgroup-create", 't';
    /// One of its groups reads on from another id.
    XGroupSetId = "xgroup-setid", 't';
    /// One of its groups was removed.
    XGroupDestroy = "xgroup-destroy", 't';
    /// One of its groups has a consumer more.
    XGroupCreateConsumer = "xgroup-createconsumer", 't';
    /// One of its consumers was removed.
    XGroupDelConsumer = "xgroup-delconsumer", 't';
}

impl KeyEvent {
    /// What a request is called if it has changed an item.
    pub fn of(operation: &Operation<'_>) -> Self {
        match operation {
            Operation::Store(Store { mode: StoreMode::Append | StoreMode::Prepend, .. }) => {
                Self::Append
            }
            Operation::Arithmetic(_) => Self::IncrBy,
            Operation::Call(call) => match call.function {
                KeyCommand::SetRange => Self::SetRange,
                KeyCommand::IncrBy | KeyCommand::IncrEx => Self::IncrBy,
                KeyCommand::IncrByFloat => Self::IncrByFloat,
                KeyCommand::SetBit | KeyCommand::BitField => Self::SetBit,
                KeyCommand::Expire | KeyCommand::Persist => Self::Expire,
                KeyCommand::LPush | KeyCommand::LPushX => Self::LPush,
                KeyCommand::RPush | KeyCommand::RPushX => Self::RPush,
                KeyCommand::HSet | KeyCommand::HMSet | KeyCommand::HSetNx => Self::HSet,
                KeyCommand::ZIncrBy => Self::ZIncr,
                KeyCommand::ZAdd if increments(call.arguments) => Self::ZIncr,
                KeyCommand::LPop => Self::LPop,
                KeyCommand::RPop => Self::RPop,
                KeyCommand::XAdd => Self::XAdd,
                KeyCommand::XTrim => Self::XTrim,
                KeyCommand::XDel => Self::XDel,
                KeyCommand::XGroupCreate => Self::XGroupCreate,
                KeyCommand::XGroupSetId => Self::XGroupSetId,
                KeyCommand::XGroupDestroy => Self::XGroupDestroy,
                KeyCommand::XGroupDelConsumer => Self::XGroupDelConsumer,
                // The others are silent unless they make one.
                function if function.is_about_groups() => Self::XGroupCreateConsumer,
                KeyCommand::LSet => Self::LSet,
                KeyCommand::LInsert => Self::LInsert,
                KeyCommand::LRem => Self::LRem,
                KeyCommand::LTrim => Self::LTrim,
                KeyCommand::HDel => Self::HDel,
                KeyCommand::HExpire | KeyCommand::HExpireAt => Self::HExpire,
                KeyCommand::HPExpire | KeyCommand::HPExpireAt => Self::HExpire,
                KeyCommand::HPersist => Self::HPersist,
                KeyCommand::HSweep => Self::HExpired,
                KeyCommand::HIncrBy => Self::HIncrBy,
                KeyCommand::HIncrByFloat => Self::HIncrByFloat,
                KeyCommand::SAdd => Self::SAdd,
                KeyCommand::SRem => Self::SRem,
                KeyCommand::SPop => Self::SPop,
                KeyCommand::ZAdd | KeyCommand::GeoAdd => Self::ZAdd,
                KeyCommand::PfAdd => Self::PfAdd,
                KeyCommand::ZRem => Self::ZRem,
                KeyCommand::ZPopMin => Self::ZPopMin,
                KeyCommand::ZPopMax => Self::ZPopMax,
                KeyCommand::ZRemRangeByRank => Self::ZRemRangeByRank,
                KeyCommand::ZRemRangeByScore => Self::ZRemRangeByScore,
                KeyCommand::ZRemRangeByLex => Self::ZRemRangeByLex,
                _ => Self::Set,
            },
            Operation::Get(get) if get.vivify.is_none() => Self::Expire,
            _ => Self::Set,
        }
    }

    /// The change if no value is left. What takes a value elsewhere, or its last elements, has a name of its own.
    pub fn without_value(self) -> KeyChange {
        use KeyEvent::*;
        match self {
            RenameTo => KeyChange::only(RenameFrom),
            MoveTo => KeyChange::only(MoveFrom),
            Expire => KeyChange::only(Expired),
            LPop | RPop | LRem | LTrim | HDel | HExpired | SRem | SPop | ZRem | ZPopMin
            | ZPopMax | ZRemRangeByRank | ZRemRangeByScore | ZRemRangeByLex => {
                KeyChange { is_emptied: true, ..KeyChange::only(self) }
            }
            _ => KeyChange::only(Deleted),
        }
    }
}

/// Whether the options of ZADD include INCR.
fn increments(arguments: Arguments<'_>) -> bool {
    let is = |word: &[u8], option: &str| word.eq_ignore_ascii_case(option.as_bytes());
    let is_other_option =
        |word: &&[u8]| ["NX", "XX", "GT", "LT", "CH"].iter().any(|it| is(word, it));
    { arguments }.find(|word| !is_other_option(word)).is_some_and(|word| is(word, "INCR"))
}

/// A change of one key, which may be up to three events.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyChange {
    /// What has happened.
    pub event: KeyEvent,
    /// The key had no value.
    pub is_new: bool,
    /// The value came with a deadline.
    pub sets_deadline: bool,
    /// The key is gone with its last element.
    pub is_emptied: bool,
}

impl KeyChange {
    /// A change that is one event.
    pub const fn only(event: KeyEvent) -> Self {
        Self { event, is_new: false, sets_deadline: false, is_emptied: false }
    }

    /// The events, in Redis' order.
    pub fn events(self) -> impl Iterator<Item = KeyEvent> {
        let expires = self.sets_deadline.then_some(KeyEvent::Expire);
        let then = expires.or(self.is_emptied.then_some(KeyEvent::Deleted));
        self.is_new.then_some(KeyEvent::New).into_iter().chain([self.event]).chain(then)
    }

    /// In two bytes, never both 0.
    pub const fn to_bytes(self) -> [u8; 2] {
        let marks =
            self.is_new as u8 | (self.sets_deadline as u8) << 1 | (self.is_emptied as u8) << 2;
        [1 + self.event as u8, marks]
    }

    /// What [`KeyChange::to_bytes`] has made these of; `None` of zeros.
    pub fn from_bytes([event, marks]: [u8; 2]) -> Option<Self> {
        Some(Self {
            event: KeyEvent::ALL[event.checked_sub(1)? as usize],
            is_new: marks & 1 != 0,
            sets_deadline: marks & 2 != 0,
            is_emptied: marks & 4 != 0,
        })
    }
}

/// The letters of Redis' setting `notify-keyspace-events`, in the order in which it shows them. That for
/// modules has no events here.
const LETTERS: &str = "g$lshzxetdnKE";
/// How many of them `A` stands for.
const ALL_LETTERS: u32 = 10;

/// Which events are published, and on which channels: Redis' `notify-keyspace-events` setting.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KeyspaceEvents(u16);

impl KeyspaceEvents {
    /// From [`KeyspaceEvents::bits`].
    pub const fn from_bits(bits: u16) -> Self {
        Self(bits)
    }

    /// A bit for each letter.
    pub const fn bits(self) -> u16 {
        self.0
    }

    fn has(self, letter: char) -> bool {
        bit(letter).is_some_and(|bit| self.0 & bit != 0)
    }

    /// Whether each key has a channel on which its events are published.
    pub fn are_by_key(self) -> bool {
        self.has('K')
    }

    /// Whether each event has a channel on which its keys are published.
    pub fn are_by_event(self) -> bool {
        self.has('E')
    }

    /// Whether `event` is published.
    pub fn contain(self, event: KeyEvent) -> bool {
        self.has(event.class())
    }

    /// Whether any notification is enabled.
    pub fn are_enabled(self) -> bool {
        let channels = 0b11 << (LETTERS.len() - 2);
        self.0 & channels != 0 && self.0 & !channels != 0
    }
}

fn bit(letter: char) -> Option<u16> {
    LETTERS.find(letter).map(|at| 1 << at)
}

impl FromStr for KeyspaceEvents {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, &'static str> {
        let mut bits = 0;
        for letter in text.chars() {
            bits |= match letter {
                'A' => (1 << ALL_LETTERS) - 1,
                'm' => return Err("Misses of keys are not told here."),
                _ => bit(letter).ok_or("Invalid event class character. Use 'Ag$lshzxeKEtmdn'.")?,
            };
        }
        Ok(Self(bits))
    }
}

impl fmt::Display for KeyspaceEvents {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let all = (1 << ALL_LETTERS) - 1;
        let has_all = self.0 & all == all;
        if has_all {
            f.write_str("A")?;
        }
        let rest = if has_all { self.0 & !all } else { self.0 };
        let mut shown =
            LETTERS.chars().filter(|letter| bit(*letter).is_some_and(|bit| rest & bit != 0));
        shown.try_for_each(|letter| write!(f, "{letter}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_are_read_and_written_as_redis_does() {
        for (text, shown) in [
            ("", Some("")),
            ("KEA", Some("AKE")),
            ("Ex", Some("xE")),
            ("KEx", Some("xKE")),
            ("g$K", Some("g$K")),
            ("KE$lshzxetdg", Some("AKE")),
            ("nE", Some("nE")),
            ("q", None),
            ("Km", None),
        ] {
            let events = text.parse::<KeyspaceEvents>().ok();
            assert_eq!(events.map(|events| events.to_string()).as_deref(), shown, "{text}");
        }
        let reported = |text: &str| text.parse::<KeyspaceEvents>().expect("letters").are_enabled();
        assert!(
            reported("KA") && reported("Ex") && !reported("KE") && !reported("A") && !reported("")
        );
    }

    #[test]
    fn a_change_fits_into_two_bytes() {
        for &event in KeyEvent::ALL {
            for marks in 0..8 {
                let [is_new, sets_deadline, is_emptied] = [1, 2, 4].map(|bit| marks & bit != 0);
                let change = KeyChange { event, is_new, sets_deadline, is_emptied };
                assert_eq!(KeyChange::from_bytes(change.to_bytes()), Some(change));
            }
        }
        assert_eq!(KeyChange::from_bytes([0; 2]), None);
        let change =
            KeyChange { is_new: true, sets_deadline: true, ..KeyChange::only(KeyEvent::Set) };
        let names: Vec<&str> = change.events().map(KeyEvent::name).collect();
        assert_eq!(names, ["new", "set", "expire"]);
    }
}
