//! The events of Redis' keyspace notifications, and the `notify-keyspace-events` setting that
//! selects which are published.

use std::fmt;
use std::str::FromStr;

use crate::call::{Arguments, KeyCommand};
use crate::request::{Operation, Store, StoreMode};

macro_rules! events {
    ($(#[doc = $meaning:literal] $variant:ident = $name:literal, $class:literal;)*) => {
        /// A keyspace notification event.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[repr(u8)]
        pub enum KeyEvent { $(#[doc = $meaning] $variant,)* }

        impl KeyEvent {
            /// All events, in the order of their numbers.
            const ALL: &'static [KeyEvent] = &[$(KeyEvent::$variant,)*];

            /// The event's name in Redis.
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
    /// The key was created.
    New = "new", 'n';
    /// The value was set.
    Set = "set", '$';
    /// Bytes were appended or prepended to the value.
    Append = "append", '$';
    /// A part of its value was overwritten.
    SetRange = "setrange", '$';
    /// Bits of its value were changed.
    SetBit = "setbit", '$';
    /// An integer value was incremented or decremented.
    IncrBy = "incrby", '$';
    /// A floating-point value was incremented.
    IncrByFloat = "incrbyfloat", '$';
    /// Elements were added to a HyperLogLog.
    PfAdd = "pfadd", '$';
    /// Elements were pushed to the head of a list.
    LPush = "lpush", 'l';
    /// Elements were pushed to the tail of a list.
    RPush = "rpush", 'l';
    /// Elements were popped from the head of a list.
    LPop = "lpop", 'l';
    /// Elements were popped from the tail of a list.
    RPop = "rpop", 'l';
    /// A list element was replaced.
    LSet = "lset", 'l';
    /// An element was inserted into a list.
    LInsert = "linsert", 'l';
    /// Elements were removed from a list.
    LRem = "lrem", 'l';
    /// A list was trimmed.
    LTrim = "ltrim", 'l';
    /// Hash fields were set.
    HSet = "hset", 'h';
    /// Hash fields were removed.
    HDel = "hdel", 'h';
    /// The expiry time of hash fields was set.
    HExpire = "hexpire", 'h';
    /// The expiry time of hash fields was removed.
    HPersist = "hpersist", 'h';
    /// Hash fields expired.
    HExpired = "hexpired", 'h';
    /// An integer hash field was incremented.
    HIncrBy = "hincrby", 'h';
    /// A floating-point hash field was incremented.
    HIncrByFloat = "hincrbyfloat", 'h';
    /// Members were added to a set.
    SAdd = "sadd", 's';
    /// Members were removed from a set.
    SRem = "srem", 's';
    /// Members were popped from a set.
    SPop = "spop", 's';
    /// Members were added to a sorted set, or their scores changed.
    ZAdd = "zadd", 'z';
    /// A member's score was incremented.
    ZIncr = "zincr", 'z';
    /// Members were removed from a sorted set.
    ZRem = "zrem", 'z';
    /// The lowest-scored members were popped.
    ZPopMin = "zpopmin", 'z';
    /// The highest-scored members were popped.
    ZPopMax = "zpopmax", 'z';
    /// Members were removed by their ranks.
    ZRemRangeByRank = "zremrangebyrank", 'z';
    /// Members were removed by their scores.
    ZRemRangeByScore = "zremrangebyscore", 'z';
    /// Members were removed by lexicographic range.
    ZRemRangeByLex = "zremrangebylex", 'z';
    /// An intersection of sets was stored.
    SInterStore = "sinterstore", 's';
    /// A union of sets was stored.
    SUnionStore = "sunionstore", 's';
    /// A difference of sets was stored.
    SDiffStore = "sdiffstore", 's';
    /// An intersection of sorted sets was stored.
    ZInterStore = "zinterstore", 'z';
    /// A union of sorted sets was stored.
    ZUnionStore = "zunionstore", 'z';
    /// A difference of sorted sets was stored.
    ZDiffStore = "zdiffstore", 'z';
    /// A range of a sorted set was stored.
    ZRangeStore = "zrangestore", 'z';
    /// The result of SORT was stored.
    SortStore = "sortstore", 'l';
    /// The result of a geo search was stored.
    GeoSearchStore = "geosearchstore", 'z';
    /// The result of a geo radius query was stored.
    GeoRadiusStore = "georadiusstore", 'z';
    /// An entry was added to a stream.
    XAdd = "xadd", 't';
    /// A stream was trimmed.
    XTrim = "xtrim", 't';
    /// Entries were removed from a stream.
    XDel = "xdel", 't';
    /// The key was removed.
    Deleted = "del", 'g';
    /// The key's expiry time was set.
    Expire = "expire", 'g';
    /// The key's expiry time was removed.
    Persist = "persist", 'g';
    /// The key was the source of a rename.
    RenameFrom = "rename_from", 'g';
    /// The key was the destination of a rename.
    RenameTo = "rename_to", 'g';
    /// The key was moved to another database.
    MoveFrom = "move_from", 'g';
    /// The key was moved here from another database.
    MoveTo = "move_to", 'g';
    /// The key was the destination of a copy.
    CopyTo = "copy_to", 'g';
    /// A collection was restored from a dump.
    Restore = "restore", 'g';
    /// The key expired.
    Expired = "expired", 'x';
    /// The key was evicted.
    Evicted = "evicted", 'e';
    /// A consumer group was created.
    XGroupCreate = "xgroup-create", 't';
    /// A consumer group's last delivered id was set.
    XGroupSetId = "xgroup-setid", 't';
    /// A consumer group was removed.
    XGroupDestroy = "xgroup-destroy", 't';
    /// A consumer was created.
    XGroupCreateConsumer = "xgroup-createconsumer", 't';
    /// A consumer was removed.
    XGroupDelConsumer = "xgroup-delconsumer", 't';
    /// The last id of a stream was set.
    XSetId = "xsetid", 't';
    /// An entry was added to a stream, which was then trimmed.
    XAddAndTrim = "xadd", 't';
    /// Hash fields were set with an expiry time.
    HSetAndExpire = "hset", 'h';
    /// A value of a JSON document was stored.
    JsonSet = "json.set", 'd';
    /// A patch was merged into a JSON document.
    JsonMerge = "json.merge", 'd';
    /// Values were removed from a JSON document.
    JsonDel = "json.del", 'd';
    /// Values of a JSON document were emptied.
    JsonClear = "json.clear", 'd';
    /// Booleans of a JSON document were negated.
    JsonToggle = "json.toggle", 'd';
    /// Numbers of a JSON document were incremented.
    JsonNumIncrBy = "json.numincrby", 'd';
    /// Numbers of a JSON document were multiplied.
    JsonNumMultBy = "json.nummultby", 'd';
    /// Strings of a JSON document were extended.
    JsonStrAppend = "json.strappend", 'd';
    /// Arrays of a JSON document were extended.
    JsonArrAppend = "json.arrappend", 'd';
    /// Elements were inserted into arrays of a JSON document.
    JsonArrInsert = "json.arrinsert", 'd';
    /// Elements were popped from arrays of a JSON document.
    JsonArrPop = "json.arrpop", 'd';
    /// Arrays of a JSON document were trimmed.
    JsonArrTrim = "json.arrtrim", 'd';
    /// A Bloom filter was created.
    BloomReserve = "bloom.reserve", 'd';
    /// Items were added to a Bloom filter.
    BloomAdd = "bloom.add", 'd';
}

impl KeyEvent {
    /// Returns the event for an operation that has changed an item.
    pub fn of(operation: &Operation<'_>) -> Self {
        match operation {
            Operation::Store(store) if store.renews_lease() => Self::Expire,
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
                KeyCommand::HSet | KeyCommand::HMSet => Self::HSet,
                KeyCommand::HSetNx | KeyCommand::HSetEx => Self::HSet,
                KeyCommand::ZIncrBy => Self::ZIncr,
                KeyCommand::ZAdd if increments(call.arguments) => Self::ZIncr,
                KeyCommand::LPop => Self::LPop,
                KeyCommand::RPop => Self::RPop,
                KeyCommand::XAdd => Self::XAdd,
                KeyCommand::XTrim => Self::XTrim,
                KeyCommand::XDel => Self::XDel,
                KeyCommand::XSetId => Self::XSetId,
                KeyCommand::XGroupCreate => Self::XGroupCreate,
                KeyCommand::XGroupSetId => Self::XGroupSetId,
                KeyCommand::XGroupDestroy => Self::XGroupDestroy,
                KeyCommand::XGroupDelConsumer => Self::XGroupDelConsumer,
                // Other group commands produce an event only if they create a consumer.
                function if function.is_about_groups() => Self::XGroupCreateConsumer,
                KeyCommand::LSet => Self::LSet,
                KeyCommand::LInsert => Self::LInsert,
                KeyCommand::LRem => Self::LRem,
                KeyCommand::LTrim => Self::LTrim,
                KeyCommand::HDel | KeyCommand::HGetDel => Self::HDel,
                KeyCommand::HExpire | KeyCommand::HExpireAt | KeyCommand::HGetEx => Self::HExpire,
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
                other => Self::of_module(other),
            },
            Operation::Get(get) if get.vivify.is_none() => Self::Expire,
            _ => Self::Set,
        }
    }

    /// The event of a command on a JSON document or a Bloom filter, and `set` for any other.
    fn of_module(function: KeyCommand) -> Self {
        match function {
            KeyCommand::JsonSet => Self::JsonSet,
            KeyCommand::JsonMerge => Self::JsonMerge,
            KeyCommand::JsonDel => Self::JsonDel,
            KeyCommand::JsonClear => Self::JsonClear,
            KeyCommand::JsonToggle => Self::JsonToggle,
            KeyCommand::JsonNumIncrBy => Self::JsonNumIncrBy,
            KeyCommand::JsonNumMultBy => Self::JsonNumMultBy,
            KeyCommand::JsonStrAppend => Self::JsonStrAppend,
            KeyCommand::JsonArrAppend => Self::JsonArrAppend,
            KeyCommand::JsonArrInsert => Self::JsonArrInsert,
            KeyCommand::JsonArrPop => Self::JsonArrPop,
            KeyCommand::JsonArrTrim => Self::JsonArrTrim,
            KeyCommand::BloomReserve => Self::BloomReserve,
            KeyCommand::BloomAdd | KeyCommand::BloomMAdd | KeyCommand::BloomInsert => {
                Self::BloomAdd
            }
            _ => Self::Set,
        }
    }

    /// The change if no value is left. Moving a value, or emptying a collection, has its own event.
    pub fn without_value(self) -> KeyChange {
        use KeyEvent::*;
        match self {
            RenameTo => KeyChange::only(RenameFrom),
            MoveTo => KeyChange::only(MoveFrom),
            Expire => KeyChange::only(Expired),
            LPop | RPop | LRem | LTrim | HDel | HExpired | SRem | SPop | ZRem | ZPopMin
            | ZPopMax | ZRemRangeByRank | ZRemRangeByScore | ZRemRangeByLex | JsonDel => {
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
    /// Whether the key was created.
    pub is_new: bool,
    /// The value came with a deadline.
    pub sets_deadline: bool,
    /// Whether the key was removed with its last element.
    pub is_emptied: bool,
}

impl KeyChange {
    /// A change that is one event.
    pub const fn only(event: KeyEvent) -> Self {
        Self { event, is_new: false, sets_deadline: false, is_emptied: false }
    }

    /// The events, in Redis' order.
    pub fn events(self) -> impl Iterator<Item = KeyEvent> {
        use KeyEvent::{CopyTo, MoveTo, RenameTo, Restore};
        let keeps_deadline = matches!(self.event, CopyTo | MoveTo | RenameTo | Restore);
        let expires = (self.sets_deadline && !keeps_deadline).then_some(KeyEvent::Expire);
        let then = expires.or(self.is_emptied.then_some(KeyEvent::Deleted));
        let (event, then) = match self.event {
            KeyEvent::XAddAndTrim => (KeyEvent::XAdd, Some(KeyEvent::XTrim)),
            KeyEvent::HSetAndExpire => (KeyEvent::HSet, Some(KeyEvent::HExpire)),
            event => (event, then),
        };
        self.is_new.then_some(KeyEvent::New).into_iter().chain([event]).chain(then)
    }

    /// Encodes the change in two bytes, which are never both 0.
    pub const fn to_bytes(self) -> [u8; 2] {
        let marks =
            self.is_new as u8 | (self.sets_deadline as u8) << 1 | (self.is_emptied as u8) << 2;
        [1 + self.event as u8, marks]
    }

    /// Decodes the result of [`KeyChange::to_bytes`]; `None` for zeros.
    pub fn from_bytes([event, marks]: [u8; 2]) -> Option<Self> {
        Some(Self {
            event: KeyEvent::ALL[event.checked_sub(1)? as usize],
            is_new: marks & 1 != 0,
            sets_deadline: marks & 2 != 0,
            is_emptied: marks & 4 != 0,
        })
    }
}

/// The letters of `notify-keyspace-events`, in the order in which Redis prints them.
const LETTERS: &str = "g$lshzxetdnKE";
/// The number of leading letters that `A` stands for.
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

    /// Whether commands cause notifications, and not only expiry and eviction.
    pub fn concern_commands(self) -> bool {
        let unasked = ['x', 'e'].into_iter().filter_map(bit).sum::<u16>();
        Self(self.0 & !unasked).are_enabled()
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
