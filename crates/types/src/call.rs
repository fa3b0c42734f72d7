//! Single-key commands that the shard executes by name (`KeyCommand`), with their arguments as the
//! client sent them.
//!
//! Reads, stores, deletions and arithmetic have their own types, because they are the hot path and
//! all protocols share them. Every other operation on one key is a `KeyCommand`: a row in the table
//! here and an implementation in the shard. The codec, replication and permissions treat all key
//! commands alike, so a new command needs no change there.

use std::io::Write;

use crate::ValueType;
use crate::command::Access;
use crate::limits::reply_limit::ReplyLimit;

mod numbers;

pub use numbers::integer;

/// A key command and its arguments.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Call<'b> {
    /// What to do with the key.
    pub function: KeyCommand,
    /// Its arguments, without the key.
    pub arguments: Arguments<'b>,
    /// Longest value that the requester can accept now; see [`Get`](crate::request::Get).
    pub reply_limit: ReplyLimit,
}

impl<'b> Call<'b> {
    /// Creates a call without a reply limit.
    pub const fn new(function: KeyCommand, arguments: Arguments<'b>) -> Self {
        Self { function, arguments, reply_limit: ReplyLimit::FULL }
    }

    /// Whether the call may take as long as hundreds of others: it reads a whole value, or can
    /// create a long value through a large offset.
    #[inline]
    pub fn may_take_long(&self) -> bool {
        !self.function.is_brief() && self.asks_for_much()
    }

    #[cold]
    #[inline(never)]
    fn asks_for_much(&self) -> bool {
        const NEAR: i64 = 16 << 10;
        let offset = || { self.arguments }.next().and_then(integer);
        match self.function {
            KeyCommand::SetRange => offset().is_some_and(|byte| byte > NEAR),
            KeyCommand::SetBit => offset().is_some_and(|bit| bit > 8 * NEAR),
            KeyCommand::BitField
            | KeyCommand::BitCount
            | KeyCommand::BitPos
            | KeyCommand::Digest
            | KeyCommand::Dump
            | KeyCommand::PfCount
            | KeyCommand::GetRange
            | KeyCommand::DelIfEq
            | KeyCommand::DelEx
            | KeyCommand::Set => true,
            KeyCommand::PfAdd => self.has_many_arguments(),
            KeyCommand::JsonResp | KeyCommand::JsonMemory | KeyCommand::JsonArrIndex => true,
            KeyCommand::JsonGet => { self.arguments }.any(is_searching_path),
            function if function.value_type() == ValueType::Json => {
                self.arguments.take(1).any(is_searching_path) || self.has_many_arguments()
            }
            _ => self.goes_through_elements(),
        }
    }

    /// Whether this is a write that ends soon and has a short reply. It needs no reply limit, so
    /// later requests cannot overtake it.
    #[inline(never)]
    pub fn is_short_write(&self) -> bool {
        self.function.is(SHORT)
            && !self.has_many_arguments()
            && (self.function != KeyCommand::XAdd || !self.trims())
    }

    /// Whether the call adds or changes several elements one by one, so that memory can run out
    /// between two of them. Pushes and stream commands take back their own changes.
    pub fn may_fail_midway(&self) -> bool {
        use KeyCommand::*;
        let arguments_of_one = match self.function {
            SAdd | BloomMAdd => 1,
            HSet | HMSet | ZAdd | BloomInsert => 2,
            GeoAdd | HSetEx | HGetEx | HExpire | HPExpire | HExpireAt | HPExpireAt => 3,
            _ => return false,
        };
        { self.arguments }.nth(arguments_of_one).is_some()
    }

    /// Whether an XADD may have a trimming option, which follows the time and NOMKSTREAM.
    fn trims(&self) -> bool {
        let is_option =
            |word: &[u8]| [&b"MAXLEN"[..], b"MINID"].iter().any(|it| word.eq_ignore_ascii_case(it));
        self.arguments.take(3).any(is_option)
    }

    /// Whether the reply may contain any number of a collection's elements.
    #[inline]
    pub fn has_many_elements(&self) -> bool {
        self.function.is(MANY | PARTS)
            || (self.function.is(COUNTED) && !self.arguments.0.is_empty())
    }

    /// Whether the call names more elements than can be handled without yielding.
    #[inline]
    pub fn has_many_arguments(&self) -> bool {
        const FEW: usize = 256;
        self.arguments.0.len() > FEW * b"$0\r\n\r\n".len() && { self.arguments }.nth(FEW).is_some()
    }

    /// Whether the call may add, return, compare or remove any number of elements.
    #[inline(never)]
    pub fn goes_through_elements(&self) -> bool {
        self.function.is(QUEUED | WALKS)
            || self.has_many_elements()
            || (self.function.value_type() != ValueType::String && self.has_many_arguments())
    }
}

// The table's last column: how a command handles a collection's elements, and memory.
/// The command may return any number of elements.
const MANY: u8 = 1;
/// The command may return any number of elements if it is given a count.
const COUNTED: u8 = 2;
/// Like `MANY`, and a long reply is sent in parts.
const PARTS: u8 = 4;
/// The command may traverse any number of elements.
const WALKS: u8 = 8;
/// Like `WALKS`, and in a cluster a long traversal runs from a backlog.
const QUEUED: u8 = 16;
/// The command removes data, now or later, so it is allowed when memory is full.
const FREES: u8 = 32;
/// The command is a write whose reply is a number, a status or an id, whatever the key holds.
const SHORT: u8 = 64;

macro_rules! functions {
    ($(#[doc = $summary:literal] $variant:ident = $code:literal, $access:ident $(, $extent:expr)?;)*) => {
        /// A single-key command that has no operation type of its own.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        #[repr(u16)]
        pub enum KeyCommand { $(#[doc = $summary] $variant = $code,)* }

        impl KeyCommand {
            /// All commands, by ascending code.
            pub const ALL: &'static [KeyCommand] = &[$(KeyCommand::$variant,)*];

            /// Returns the command with this code.
            pub const fn from_code(code: u16) -> Option<Self> {
                match code {
                    $($code => Some(Self::$variant),)*
                    _ => None,
                }
            }

            /// Whether the command has any of these flags.
            #[inline(always)]
            const fn is(self, any: u8) -> bool {
                let extent = match self {
                    $(Self::$variant => 0 $(| $extent)?,)*
                };
                extent & any != 0
            }

            /// How the command accesses its key.
            #[inline]
            pub const fn access(self) -> Access {
                match self {
                    $(Self::$variant => Access::$access,)*
                }
            }
        }
    };
}

impl KeyCommand {
    /// The value type that the command works on; `String` if it accepts any type.
    pub const fn value_type(self) -> ValueType {
        match self as u16 {
            32..64 => ValueType::List,
            64..96 => ValueType::Hash,
            96..128 => ValueType::Set,
            128..192 => ValueType::SortedSet,
            230..256 => ValueType::Stream,
            256..288 => ValueType::Json,
            288..304 => ValueType::Bloom,
            _ => ValueType::String,
        }
    }

    /// Whether the reply can be sent in parts.
    pub const fn may_have_parts(self) -> bool {
        self.is(PARTS)
    }

    /// Whether a long run goes into a backlog. Such commands need memory for one element at most.
    pub const fn may_be_queued(self) -> bool {
        self.is(QUEUED)
    }

    /// Whether the command may allocate more memory than it frees: Redis' `denyoom` flag.
    pub fn may_grow(self) -> bool {
        self.access() != Access::Read && !self.is(FREES)
    }

    /// Whether the command takes no longer than a store, and replies with a number or an error for
    /// any value.
    #[inline]
    pub const fn is_brief(self) -> bool {
        matches!(self, Self::IncrBy | Self::Expire | Self::Persist)
    }

    /// Whether this is a read whose reply is a number or one element.
    pub const fn is_short_read(self) -> bool {
        use KeyCommand::*;
        matches!(self, LLen | HLen | HExists | HGet | SCard | SIsMember | ZCard | ZScore | XLen)
    }

    /// Whether this is XGROUP or a related command, whose first argument is the current time.
    pub const fn is_about_groups(self) -> bool {
        matches!(self as u16, 238..=250)
    }

    /// Whether this is HEXPIRE, or another command that can give hash fields a deadline.
    pub const fn sets_deadlines_of_fields(self) -> bool {
        matches!(self, Self::HExpire | Self::HPExpire | Self::HExpireAt | Self::HPExpireAt)
            || matches!(self, Self::HSetEx | Self::HGetEx)
    }

    /// Whether the command announces work: other clients wait for what it adds, and then read
    /// what was written before.
    #[inline]
    pub const fn announces(self) -> bool {
        use KeyCommand::*;
        matches!(self, LPush | RPush | LPushX | RPushX | LInsert | SAdd | ZAdd | XAdd)
    }

    /// The lowest link version whose nodes execute this command.
    pub const fn link_version(self) -> u16 {
        use KeyCommand::*;
        match self {
            DelEx | HSetEx | HGetEx | HGetDel | XSetId | Lease | Fill | Report => 18,
            _ => 17,
        }
    }

    /// Whether the reply to a write may contain the whole old value. The requester must be able to
    /// take that reply before anything is changed.
    pub const fn returns_value(self) -> bool {
        matches!(self, KeyCommand::GetDel | KeyCommand::Set)
    }
}

// Nodes of different releases exchange these codes, so a code is never reused.
functions! {
    /// Returns the value and removes the item.
    GetDel = 1, Write, FREES;
    /// Stores a value under conditions, and may return the old one.
    Set = 2, Write;
    /// Returns a part of a value.
    GetRange = 3, Read;
    /// Overwrites a part of a value.
    SetRange = 4, Write;
    /// Adds to a signed number.
    IncrBy = 5, Write, SHORT;
    /// Adds to a decimal number.
    IncrByFloat = 6, Write;
    /// Removes an item that has a certain value.
    DelIfEq = 7, Write, FREES;
    /// Sets a deadline under conditions.
    Expire = 8, Write, SHORT | FREES;
    /// Removes the deadline.
    Persist = 9, Write, SHORT | FREES;
    /// Returns a bit.
    GetBit = 10, Read;
    /// Changes a bit.
    SetBit = 11, Write;
    /// Counts bits.
    BitCount = 12, Read;
    /// Finds the first set or clear bit.
    BitPos = 13, Read;
    /// Reads and changes numbers of any width.
    BitField = 14, Write;
    /// Reads numbers of any width.
    BitFieldRead = 15, Read;
    /// Reports the encoding that Redis would use for the value.
    Object = 16, Read;
    /// Returns the hash of a value.
    Digest = 17, Read;
    /// Adds to a number within bounds and sets its deadline.
    IncrEx = 18, Write;
    /// Returns the length of a value.
    StrLen = 19, Read;
    /// Returns a copy of a collection, for another core.
    CopyOut = 20, Read;
    /// Stores a copy from `CopyOut`, with its deadline.
    CopyIn = 21, Write;
    /// Executes its arguments, the [steps](crate::transaction), atomically in a cluster.
    Transaction = 22, Write;
    /// Returns a value of any type for RESTORE, or a piece of a collection.
    Dump = 23, Read, WALKS;
    /// Returns the next part of a long reply.
    ContinueReply = 24, Read;
    /// Removes a key, or only a string that meets a condition.
    DelEx = 25, Write, FREES;
    /// [Takes or ends](crate::backing::LeaseRequest) the lease under which a row is loaded.
    Lease = 26, Write;
    /// Stores a [loaded row](crate::backing::LoadedRow) under its lease.
    Fill = 27, Write;
    /// Applies a sidecar's [report](crate::backing::WorkReport).
    Report = 28, Write, FREES;
    /// Returns the maximum length of a collection element, whatever the key holds.
    ElementBytesMax = 30, Read;
    /// Counts the replicas that hold the latest write, in a cluster.
    AckCount = 31, Read;
    /// Adds to the beginning of a list.
    LPush = 32, Write, SHORT;
    /// Adds to the end of a list.
    RPush = 33, Write, SHORT;
    /// Adds to the beginning of a list, only if the list exists.
    LPushX = 34, Write, SHORT;
    /// Adds to the end of a list, only if the list exists.
    RPushX = 35, Write, SHORT;
    /// Takes the first elements of a list.
    LPop = 36, Write, COUNTED | FREES;
    /// Takes the last elements of a list.
    RPop = 37, Write, COUNTED | FREES;
    /// Returns the length of a list.
    LLen = 38, Read;
    /// Returns an element of a list.
    LIndex = 39, Read;
    /// Returns a part of a list.
    LRange = 40, Read, PARTS;
    /// Replaces an element of a list.
    LSet = 41, Write;
    /// Adds to a list beside an element.
    LInsert = 42, Write, QUEUED;
    /// Removes elements with a value from a list.
    LRem = 43, Write, QUEUED | FREES;
    /// Removes all but a part of a list.
    LTrim = 44, Write, QUEUED | FREES;
    /// Finds elements of a list.
    LPos = 45, Read, MANY | QUEUED;
    /// Stores fields of a hash.
    HSet = 64, Write, SHORT;
    /// Stores a field of a hash, only if the field does not exist.
    HSetNx = 65, Write, SHORT;
    /// Stores fields of a hash, and replies OK instead of a count.
    HMSet = 66, Write, SHORT;
    /// Returns a field of a hash.
    HGet = 67, Read;
    /// Returns fields of a hash.
    HMGet = 68, Read, MANY;
    /// Returns a whole hash.
    HGetAll = 69, Read, PARTS;
    /// Returns the names of all fields of a hash.
    HKeys = 70, Read, PARTS;
    /// Returns the values of all fields of a hash.
    HVals = 71, Read, PARTS;
    /// Returns the number of fields of a hash.
    HLen = 72, Read;
    /// Returns whether a hash has a field.
    HExists = 73, Read;
    /// Removes fields of a hash.
    HDel = 74, Write, SHORT | FREES;
    /// Returns the length of a field of a hash.
    HStrLen = 75, Read;
    /// Adds to a number in a field of a hash.
    HIncrBy = 76, Write, SHORT;
    /// Adds to a decimal number in a field of a hash.
    HIncrByFloat = 77, Write;
    /// Returns random fields of a hash.
    HRandField = 78, Read, COUNTED | WALKS;
    /// Returns some fields of a hash and the next cursor.
    HScan = 79, Read, MANY;
    /// Sets the TTL of hash fields in seconds.
    HExpire = 80, Write, FREES;
    /// Sets the TTL of hash fields in milliseconds.
    HPExpire = 81, Write, FREES;
    /// Sets the expiry time of hash fields in Unix seconds.
    HExpireAt = 82, Write, FREES;
    /// Sets the expiry time of hash fields in Unix milliseconds.
    HPExpireAt = 83, Write, FREES;
    /// Returns the TTL of hash fields in seconds.
    HTtl = 84, Read;
    /// Returns the TTL of hash fields in milliseconds.
    HPTtl = 85, Read;
    /// Returns the expiry time of hash fields in Unix seconds.
    HExpireTime = 86, Read;
    /// Returns the expiry time of hash fields in Unix milliseconds.
    HPExpireTime = 87, Read;
    /// Removes the deadlines of fields of a hash.
    HPersist = 88, Write, FREES;
    /// Removes some fields of a hash that have expired.
    HSweep = 89, Write, FREES;
    /// Stores fields of a hash with their deadlines, as a snapshot has them.
    HLoad = 90, Write;
    /// Executes another hash command as of a given time.
    HAt = 91, Write;
    /// Stores fields of a hash under conditions, with a deadline.
    HSetEx = 92, Write, SHORT;
    /// Returns fields of a hash and changes their deadlines.
    HGetEx = 93, Write, MANY | FREES;
    /// Returns and removes fields of a hash.
    HGetDel = 94, Write, MANY | FREES;
    /// Adds members to a set.
    SAdd = 96, Write, SHORT;
    /// Removes members of a set.
    SRem = 97, Write, SHORT | FREES;
    /// Returns whether a set has a member.
    SIsMember = 98, Read;
    /// Returns which of the given members a set has.
    SMIsMember = 99, Read;
    /// Returns the number of members of a set.
    SCard = 100, Read;
    /// Returns all members of a set.
    SMembers = 101, Read, PARTS;
    /// Removes and returns random members of a set.
    SPop = 102, Write, COUNTED | FREES;
    /// Returns random members of a set.
    SRandMember = 103, Read, COUNTED;
    /// Returns some members of a set and the next cursor.
    SScan = 104, Read, MANY;
    /// Adds members to a sorted set, or changes their scores.
    ZAdd = 128, Write, SHORT;
    /// Adds to the score of a member of a sorted set.
    ZIncrBy = 129, Write, SHORT;
    /// Removes members of a sorted set.
    ZRem = 130, Write, SHORT | FREES;
    /// Returns the number of members of a sorted set.
    ZCard = 131, Read;
    /// Returns the score of a member of a sorted set.
    ZScore = 132, Read;
    /// Returns the scores of members of a sorted set.
    ZMScore = 133, Read;
    /// Returns a member's rank in a sorted set, by ascending score.
    ZRank = 134, Read;
    /// Returns a member's rank in a sorted set, by descending score.
    ZRevRank = 135, Read;
    /// Counts members of a sorted set in a score range.
    ZCount = 136, Read;
    /// Counts members of a sorted set in a lexicographic range.
    ZLexCount = 137, Read;
    /// Returns members of a sorted set.
    ZRange = 138, Read, PARTS;
    /// Returns members of a sorted set in a score range.
    ZRangeByScore = 139, Read, PARTS;
    /// Returns members of a sorted set in a lexicographic range.
    ZRangeByLex = 140, Read, PARTS;
    /// Returns members of a sorted set, the last one first.
    ZRevRange = 141, Read, PARTS;
    /// Returns members of a sorted set in a score range, in reverse order.
    ZRevRangeByScore = 142, Read, PARTS;
    /// Returns members of a sorted set in a lexicographic range, in reverse order.
    ZRevRangeByLex = 143, Read, PARTS;
    /// Takes the first members of a sorted set.
    ZPopMin = 144, Write, COUNTED | FREES;
    /// Takes the last members of a sorted set.
    ZPopMax = 145, Write, COUNTED | FREES;
    /// Removes members of a sorted set by their ranks.
    ZRemRangeByRank = 146, Write, QUEUED | FREES;
    /// Removes members of a sorted set in a score range.
    ZRemRangeByScore = 147, Write, QUEUED | FREES;
    /// Removes members of a sorted set in a lexicographic range.
    ZRemRangeByLex = 148, Write, QUEUED | FREES;
    /// Returns random members of a sorted set.
    ZRandMember = 149, Read, COUNTED;
    /// Returns some members of a sorted set and the next cursor.
    ZScan = 150, Read, MANY;
    /// Adds geo members to a sorted set.
    GeoAdd = 166, Write;
    /// Returns the coordinates of geo members.
    GeoPos = 167, Read;
    /// Returns the distance between two members of a sorted set.
    GeoDist = 168, Read;
    /// Returns the geohashes of members of a sorted set.
    GeoHash = 169, Read;
    /// Returns the members of a sorted set within a circle, box or polygon.
    GeoSearch = 170, Read, MANY;
    /// Returns the geo members within a radius of a point.
    GeoRadius = 171, Read, MANY;
    /// Returns the geo members within a radius of a member.
    GeoRadiusByMember = 172, Read, MANY;
    /// Returns what GEOSEARCHSTORE stores: members with their scores.
    GeoSearchScored = 173, Read, MANY;
    /// Returns what GEORADIUS stores with STORE or STOREDIST.
    GeoRadiusScored = 174, Read, MANY;
    /// Returns what GEORADIUSBYMEMBER stores with STORE or STOREDIST.
    GeoRadiusByMemberScored = 175, Read, MANY;
    /// Adds elements to a HyperLogLog.
    PfAdd = 192, Write;
    /// Returns about how many different elements a HyperLogLog has seen.
    PfCount = 193, Read;
    /// Replies 1 if an item can take a key of the given length without a copy of its value.
    PrepareRename = 194, Read;
    /// Removes such an item from its key, and replies with a number for `RenameTo`.
    RenameFrom = 195, Write, FREES;
    /// Stores the item that `RenameFrom` has removed, in the same transaction and shard.
    RenameTo = 196, Write, FREES;
    /// Takes from a rate limit, if that allows it.
    Throttle = 197, Write;
    /// Runs a [program](crate::program::ProgramCall::of_step), as a step of a transaction in a cluster.
    Program = 200, Write;
    /// Runs a script or function, as a step of a transaction in a cluster.
    Script = 220, Write;
    /// Adds an entry to a stream, at the time that is its first argument.
    XAdd = 230, Write, SHORT;
    /// Removes the oldest entries of a stream.
    XTrim = 231, Write, QUEUED | FREES;
    /// Removes entries of a stream.
    XDel = 232, Write, WALKS | FREES;
    /// Returns the number of entries of a stream.
    XLen = 233, Read;
    /// Returns entries of a stream.
    XRange = 234, Read, MANY;
    /// Returns entries of a stream, the last one first.
    XRevRange = 235, Read, MANY;
    /// Returns the greatest id that a stream has had.
    XLastId = 236, Read;
    /// Adds elements to a stream as they were saved.
    XLoad = 237, Write;
    /// Creates a consumer group.
    XGroupCreate = 238, Write;
    /// Sets the last id that a group has delivered.
    XGroupSetId = 239, Write, FREES;
    /// Removes a group.
    XGroupDestroy = 240, Write, QUEUED | FREES;
    /// Creates a consumer in a group.
    XGroupCreateConsumer = 241, Write;
    /// Removes a consumer, and what is pending for it.
    XGroupDelConsumer = 242, Write, WALKS | FREES;
    /// Delivers entries of one stream to a consumer.
    XReadGroup = 243, Write, MANY | FREES;
    /// Acknowledges pending entries.
    XAck = 244, Write, WALKS | FREES;
    /// Hands certain pending entries to another consumer.
    XClaim = 245, Write, MANY | FREES;
    /// Transfers entries that have been pending too long to another consumer.
    XAutoClaim = 246, Write, MANY | FREES;
    /// Describes what is pending for a group.
    XPending = 247, Read, MANY;
    /// Describes a stream.
    XInfoStream = 248, Read, MANY;
    /// Describes the consumer groups of a stream.
    XInfoGroups = 249, Read, MANY;
    /// Describes the consumers of a group.
    XInfoConsumers = 250, Read, MANY;
    /// Sets the last id and the counters of a stream.
    XSetId = 251, Write;
    /// Adds rows to a JSON document as they were saved.
    JsonLoad = 256, Write;
    /// Stores a value at a path.
    JsonSet = 257, Write, SHORT;
    /// Replies as `JsonSet` would, and changes nothing.
    JsonTrySet = 258, Read;
    /// Merges a patch into the values at a path.
    JsonMerge = 259, Write, SHORT;
    /// Removes the values at a path.
    JsonDel = 260, Write, SHORT | FREES;
    /// Empties the values at a path.
    JsonClear = 261, Write, SHORT | FREES;
    /// Returns the values at some paths.
    JsonGet = 262, Read;
    /// Returns the values at a path, or null if a legacy path has none.
    JsonGetOrNull = 263, Read;
    /// Returns the kinds of the values at a path.
    JsonType = 264, Read;
    /// Returns the values at a path as RESP.
    JsonResp = 265, Read;
    /// Returns the sizes of the values at a path.
    JsonMemory = 266, Read;
    /// Negates the booleans at a path.
    JsonToggle = 267, Write;
    /// Adds to the numbers at a path.
    JsonNumIncrBy = 268, Write;
    /// Multiplies the numbers at a path.
    JsonNumMultBy = 269, Write;
    /// Appends to the strings at a path.
    JsonStrAppend = 270, Write;
    /// Returns the lengths of the strings at a path.
    JsonStrLen = 271, Read;
    /// Appends to the arrays at a path.
    JsonArrAppend = 272, Write;
    /// Inserts into the arrays at a path.
    JsonArrInsert = 273, Write;
    /// Takes an element from the arrays at a path.
    JsonArrPop = 274, Write, FREES;
    /// Removes all but a part of the arrays at a path.
    JsonArrTrim = 275, Write, FREES;
    /// Finds a value in the arrays at a path.
    JsonArrIndex = 276, Read;
    /// Returns the lengths of the arrays at a path.
    JsonArrLen = 277, Read;
    /// Returns the names in the objects at a path.
    JsonObjKeys = 278, Read;
    /// Returns the numbers of members of the objects at a path.
    JsonObjLen = 279, Read;
    /// Adds rows to a Bloom filter as they were saved.
    BloomLoad = 288, Write;
    /// Creates a Bloom filter.
    BloomReserve = 289, Write, SHORT;
    /// Adds an item to a Bloom filter.
    BloomAdd = 290, Write, SHORT;
    /// Adds items to a Bloom filter.
    BloomMAdd = 291, Write;
    /// Adds items to a Bloom filter, with options for creating it.
    BloomInsert = 292, Write;
    /// Returns whether a Bloom filter may have an item.
    BloomExists = 293, Read;
    /// Returns which items a Bloom filter may have.
    BloomMExists = 294, Read;
    /// Returns how many items a Bloom filter has taken.
    BloomCard = 295, Read;
    /// Describes a Bloom filter.
    BloomInfo = 296, Read;
}

/// Whether the path of a JSON command lacks the `$` of JSONPath. The command then replies for one match, instead of
/// listing a result for each.
pub fn is_legacy_path(path: &[u8]) -> bool {
    !matches!(path, [b'$'] | [b'$', b'.' | b'[' | b' ' | b'\t' | b'\r' | b'\n', ..])
}

/// Whether a JSON path may have a wildcard, a filter, a slice, a union or a recursive descent.
fn is_searching_path(path: &[u8]) -> bool {
    path.iter().any(|byte| matches!(byte, b'*' | b'?' | b':' | b','))
        || path.array_windows().any(|pair| pair == b"..")
}

/// How the bits of several values are combined.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BitOperation {
    /// Bits set in all values.
    And,
    /// Bits set in any value.
    Or,
    /// Bits set in an odd number of values.
    Xor,
    /// Bits not set in the single value.
    Not,
}

impl BitOperation {
    /// The operation with this name, in whatever case.
    pub fn named(name: &[u8]) -> Option<Self> {
        let all = [("AND", Self::And), ("OR", Self::Or), ("XOR", Self::Xor), ("NOT", Self::Not)];
        let found = all.into_iter().find(|(other, _)| name.eq_ignore_ascii_case(other.as_bytes()));
        found.map(|(_, operation)| operation)
    }
}

/// The result that LCS (longest common subsequence) returns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CommonForm {
    /// The subsequence.
    Bytes,
    /// Its length.
    Length,
    /// The matching ranges in each value, last first, and the total length.
    Matches {
        /// The minimum length of a reported range (MINMATCHLEN).
        bytes_min: u32,
        /// Whether each range's length is included (WITHMATCHLEN).
        with_lengths: bool,
    },
}

/// Arguments of a key command: byte strings, each as `$LENGTH\r\n`, its bytes, and a trailing
/// `\r\n`, which is ignored.
///
/// Redis clients send this format, so their arguments are passed on without parsing. Arguments from
/// other sources may be malformed; iteration then ends before the malformed one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Arguments<'b>(pub &'b [u8]);

impl Arguments<'_> {
    /// Appends an argument to a list.
    ///
    /// # Panics
    /// If the list has no space left.
    pub fn push(list: &mut impl Write, argument: &[u8]) {
        let mut write = |part: &[u8]| list.write_all(part).expect("there is room");
        match argument.len() {
            length @ ..10 => write(&[b'$', b'0' + length as u8, b'\r', b'\n']),
            length => {
                write(b"$");
                write(itoa::Buffer::new().format(length).as_bytes());
                write(b"\r\n");
            }
        }
        write(argument);
        write(b"\r\n");
    }
}

impl<'b> Iterator for Arguments<'b> {
    type Item = &'b [u8];

    #[inline(always)]
    fn next(&mut self) -> Option<&'b [u8]> {
        let (length, start) = bulk_length(self.0)?;
        let end = start.checked_add(length)?;
        let argument = self.0.get(start..end)?;
        self.0 = self.0.get(end + 2..)?;
        Some(argument)
    }

    /// The default would try to parse the empty rest.
    #[inline]
    fn count(mut self) -> usize {
        let mut count = 0;
        while !self.0.is_empty() && self.next().is_some() {
            count += 1;
        }
        count
    }

    /// The default is not inlined, and costs twice as much.
    #[inline(always)]
    fn nth(&mut self, skipped: usize) -> Option<&'b [u8]> {
        for _ in 0..skipped {
            self.next()?;
        }
        self.next()
    }
}

/// Parses `$LENGTH\r\n` at the start of `bytes`. Returns the length and the offset of the data, or
/// `None` if the line is malformed or incomplete.
#[inline(always)]
pub fn bulk_length(bytes: &[u8]) -> Option<(usize, usize)> {
    let digit = |byte: u8| usize::from(byte - b'0');
    match *bytes {
        [b'$', ones @ b'0'..=b'9', b'\r', b'\n', ..] => Some((digit(ones), 4)),
        [b'$', tens @ b'0'..=b'9', ones @ b'0'..=b'9', b'\r', b'\n', ..] => {
            Some((10 * digit(tens) + digit(ones), 5))
        }
        _ => any_bulk_length(bytes),
    }
}

#[inline(never)]
fn any_bulk_length(bytes: &[u8]) -> Option<(usize, usize)> {
    /// Longer than any value.
    const DIGITS_MAX: usize = 10;
    let digits = bytes.strip_prefix(b"$")?;
    let mut length = 0;
    for (at, &byte) in digits.iter().enumerate().take(DIGITS_MAX + 1) {
        if byte == b'\r' && at > 0 {
            return (digits.get(at + 1) == Some(&b'\n')).then_some((length, at + 3));
        }
        let digit = byte.wrapping_sub(b'0');
        if digit > 9 {
            return None;
        }
        length = length * 10 + usize::from(digit);
    }
    None
}

#[cfg(test)]
mod tests;
