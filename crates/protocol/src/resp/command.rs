//! The single table of Redis commands.
//!
//! To add a command, add its row here. A single-key command without its own operation runs as a key
//! command, which the shard executes by name (see [`ringlane_types::call`]): a row that ends in
//! `=> NAME` passes the arguments unchanged to that `KeyCommand`. The other commands have a match
//! arm in `decode`.
//!
//! A subcommand such as `CLIENT|KILL` has its own row, since its keys, arity and required
//! permissions differ from those of its siblings. The row of the parent command only records that
//! subcommands exist.

use super::flags::{
    ALLOW_OOM, DENY_OOM, IN_MULTI, IN_SCRIPT, NO_AUTH, NOT_QUEUED, NULL_ARRAY, SCORED, SUBCOMMANDS,
    WHILE_SUBSCRIBED,
};
use crate::categories::SCRIPTING;
use crate::categories::{
    ADMIN, CONNECTION, FLUSH, READ, READ_BITS, READ_HASH, READ_KEY, READ_LIST, READ_SET, READ_SLOW,
    READ_SORTED_SET, RESTORE, SCAN, WAIT_LIST, WAIT_SORTED_SET, WRITE, WRITE_BITS, WRITE_HASH,
    WRITE_KEY, WRITE_LIST, WRITE_SET, WRITE_SORTED_SET,
};
use crate::categories::{READ_BLOOM, READ_JSON, WRITE_BLOOM, WRITE_JSON};
use crate::categories::{READ_GEO, READ_HLL, WRITE_GEO, WRITE_HLL};
use crate::categories::{READ_STREAM, SORT, WRITE_STREAM, slow};
use ringlane_types::ValueType;
use ringlane_types::call::KeyCommand;
use ringlane_types::command::{Access, Categories, CommandSpec, Gather, Keys, Keyword};

/// A row of the command table: the protocol-independent description, and the arity.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RespCommandSpec {
    /// The protocol-independent description.
    pub command: CommandSpec,
    /// Number of words, the name included; negative for at least that many.
    pub arity: i8,
    /// The key command that receives the arguments unchanged, if any.
    pub function: Option<KeyCommand>,
    /// The [flags](super::flags) in the row's last column.
    flags: u16,
}

macro_rules! row {
    ($summary:literal $name:expr, $arity:literal $arguments:literal, $access:ident $(to $most:ident)?,
        $keys:expr, $gather:ident, $categories:expr $(, $flags:expr)? $(=> $function:ident)?) => {
        RespCommandSpec {
            command: CommandSpec {
                name: $name,
                arguments: $arguments,
                access: Access::$access,
                access_max: match [$(Access::$most)?].as_slice() {
                    [most] => *most,
                    _ => Access::$access,
                },
                keys: $keys,
                gather: Gather::$gather,
                categories: $categories,
                since: "0.1",
                summary: $summary.trim_ascii(),
            },
            arity: $arity,
            flags: 0 $(| $flags)?,
            function: match [$(KeyCommand::$function)?].as_slice() {
                [function] => Some(*function),
                _ => None,
            },
        }
    };
}

macro_rules! commands {
    ($(#[doc = $summary:literal] $variant:ident $name:literal $arity:literal $arguments:literal,
        $access:ident $(to $most:ident)?, $keys:expr, $gather:ident, $categories:expr $(, $flags:expr)? $(=> $function:ident)?;)*
    subcommands
    $(#[doc = $sub_summary:literal] $sub:ident $sub_name:literal $sub_arity:literal $sub_arguments:literal,
        $sub_access:ident, $sub_keys:expr, $sub_categories:expr $(, $sub_flags:expr)?;)*) => {
        /// A command of Redis.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        #[repr(u16)]
        pub enum RespCommand {
            $(#[doc = $summary] $variant,)*
            $(#[doc = $sub_summary] $sub,)*
        }

        /// All commands, in the order of [`RespCommand`]; subcommands come last.
        pub const RESP_COMMANDS: &[RespCommandSpec] = &[
            $(row!($summary text($name), $arity $arguments, $access $(to $most)?, $keys, $gather,
                $categories $(, $flags)? $(=> $function)?),)*
            $(row!($sub_summary $sub_name, $sub_arity $sub_arguments, $sub_access, $sub_keys, Each,
                $sub_categories $(, $sub_flags)?),)*
        ];

        impl RespCommand {
            /// All commands, in the order of their rows.
            pub const ALL: &'static [Self] = &[$(Self::$variant,)* $(Self::$sub,)*];
            /// All subcommands.
            const SUBCOMMANDS: &'static [Self] = &[$(Self::$sub,)*];

            /// Looks up a command by its upper-case name.
            fn named_in_capitals(name: &[u8]) -> Option<Self> {
                match name {
                    $($name => Some(Self::$variant),)*
                    _ => None,
                }
            }
        }
    };
}

const fn text(name: &'static [u8]) -> &'static str {
    match std::str::from_utf8(name) {
        Ok(name) => name,
        Err(_) => panic!("names are letters"),
    }
}

/// Buffer size for the longest command name: two SIMD vectors.
const NAME_BYTES_MAX: usize = 32;

impl RespCommand {
    /// Looks up a command by name, ignoring case.
    #[inline]
    pub fn named(name: &[u8]) -> Option<Self> {
        let mut capitals = [0; NAME_BYTES_MAX];
        capitals.get_mut(..name.len())?.copy_from_slice(name);
        // Converting the whole fixed-size buffer needs no loop.
        capitals.make_ascii_uppercase();
        Self::named_in_capitals(&capitals[..name.len()])
    }

    /// Whether the command's row has this [flag](super::flags).
    #[inline]
    pub(crate) fn has(self, flag: u16) -> bool {
        self.spec().flags & flag != 0
    }

    /// Whether the command may take more memory than it frees: Redis' flag `denyoom`. For a script,
    /// its flags and its commands decide.
    pub fn may_grow(self) -> bool {
        let spec = self.spec();
        let writes = spec.command.access_max > Access::Read
            && !spec.command.categories.contain(Categories::SCRIPTING);
        self.has(DENY_OOM)
            || writes && !self.has(ALLOW_OOM) && spec.function.is_none_or(KeyCommand::may_grow)
    }

    /// Whether the command may change any data.
    pub fn may_write(self) -> bool {
        let spec = &self.spec().command;
        spec.access_max > Access::Read
            || spec.categories.contain(Categories::WRITE)
            || self == Self::XGroup
    }

    /// The module that provides the command in Redis, if any.
    #[inline]
    pub const fn module(self) -> Option<&'static str> {
        let categories = RESP_COMMANDS[self as usize].command.categories;
        match self {
            _ if categories.contain(Categories::JSON) => Some("ReJSON"),
            _ if categories.contain(Categories::BLOOM) => Some("bf"),
            Self::Throttle => Some("redis-cell"),
            _ => None,
        }
    }

    /// Whether the command's reply may be a list of pairs.
    pub(crate) fn lists_pairs(self) -> bool {
        if self.has(SCORED) {
            return true;
        }
        self.spec().function.is_some_and(|function| {
            matches!(function.value_type(), ValueType::Hash | ValueType::SortedSet)
                && !matches!(function, KeyCommand::HScan | KeyCommand::ZScan)
                && !self.spec().command.categories.contain(Categories::GEO)
        })
    }

    /// Whether this is a subcommand.
    pub fn is_subcommand(self) -> bool {
        Self::SUBCOMMANDS.contains(&self)
    }

    /// Returns the command's subcommands.
    pub fn subcommands(self) -> impl Iterator<Item = Self> {
        let name = self.spec().command.name;
        Self::SUBCOMMANDS.iter().copied().filter(move |other| {
            let rest = other.spec().command.name.strip_prefix(name);
            rest.is_some_and(|rest| rest.starts_with('|'))
        })
    }

    /// Looks up a subcommand by name, ignoring case.
    pub fn subcommand(self, name: &[u8]) -> Option<Self> {
        self.subcommands().find(|other| {
            let (_, own) = other.spec().command.name.split_once('|').expect("it is a subcommand");
            own.as_bytes().eq_ignore_ascii_case(name)
        })
    }

    /// The command's row in the table.
    pub fn spec(self) -> &'static RespCommandSpec {
        &RESP_COMMANDS[self as usize]
    }
}

impl RespCommandSpec {
    /// Whether the arity allows this many words, including the name.
    pub fn accepts(&self, words: usize) -> bool {
        let arity = usize::from(self.arity.unsigned_abs());
        if self.arity < 0 { words >= arity } else { words == arity }
    }
}

const STREAMS: Keys = Keys::NONE.and_behind(Keyword::Streams);
const STORING: Keys = Keys::FIRST.and_behind(Keyword::Store);
const TRANSACTION: Categories = Categories::TRANSACTION.and(Categories::FAST);
/// The categories of a parent command. Its subcommands' rows define the permissions.
const ABOVE: Categories = Categories::SLOW;
const CLIENTS: Categories = ADMIN.and(Categories::CONNECTION);
const PUBSUB: Categories = Categories::PUBSUB.and(Categories::SLOW);
const WAITED: Keys = Keys::from(1, -2, 1);
const PAIRS: Keys = Keys::from(1, -1, 2);
const TWO: Keys = Keys::from(1, 2, 1);

commands! {
    /// Returns the value of a key.
    Get b"GET" 2 "KEY", Read, Keys::FIRST, Each, READ;
    /// Stores a value.
    Set b"SET" -3 "KEY VALUE [NX|XX|IFEQ|IFNE VALUE|IFDEQ|IFDNE DIGEST] [GET] [EX|PX|EXAT|PXAT TIME|KEEPTTL]", Overwrite to Write, Keys::FIRST, Each, WRITE;
    /// Stores a value if the key has none.
    SetNx b"SETNX" 3 "KEY VALUE", Write, Keys::FIRST, Each, WRITE;
    /// Stores a value with a TTL in seconds.
    SetEx b"SETEX" 4 "KEY SECONDS VALUE", Overwrite, Keys::FIRST, Each, WRITE;
    /// Stores a value with a TTL in milliseconds.
    PSetEx b"PSETEX" 4 "KEY MILLISECONDS VALUE", Overwrite, Keys::FIRST, Each, WRITE;
    /// Stores a value and returns the old one.
    GetSet b"GETSET" 3 "KEY VALUE", Write, Keys::FIRST, Each, WRITE;
    /// Returns the value of a key and removes it.
    GetDel b"GETDEL" 2 "KEY", Write, Keys::FIRST, Each, WRITE, ALLOW_OOM => GetDel;
    /// Returns the value of a key and changes when it expires.
    GetEx b"GETEX" -2 "KEY [EX|PX|EXAT|PXAT TIME|PERSIST]", Read to Write, Keys::FIRST, Each, WRITE, ALLOW_OOM;
    /// Appends to a value.
    Append b"APPEND" 3 "KEY VALUE", Write, Keys::FIRST, Each, WRITE;
    /// Returns the length of a value.
    StrLen b"STRLEN" 2 "KEY", Read, Keys::FIRST, Each, READ => StrLen;
    /// Returns the XXH3 hash of a value in hexadecimal digits.
    Digest b"DIGEST" 2 "KEY", Read, Keys::FIRST, Each, READ => Digest;
    /// Returns a part of a value.
    GetRange b"GETRANGE" 4 "KEY START END", Read, Keys::FIRST, Each, READ => GetRange;
    /// Returns a part of a value.
    SubStr b"SUBSTR" 4 "KEY START END", Read, Keys::FIRST, Each, READ => GetRange;
    /// Overwrites a part of a value.
    SetRange b"SETRANGE" 4 "KEY OFFSET VALUE", Write, Keys::FIRST, Each, WRITE => SetRange;
    /// Adds 1 to a number.
    Incr b"INCR" 2 "KEY", Write, Keys::FIRST, Each, WRITE;
    /// Subtracts 1 from a number.
    Decr b"DECR" 2 "KEY", Write, Keys::FIRST, Each, WRITE;
    /// Adds to a number.
    IncrBy b"INCRBY" 3 "KEY NUMBER", Write, Keys::FIRST, Each, WRITE => IncrBy;
    /// Subtracts from a number.
    DecrBy b"DECRBY" 3 "KEY NUMBER", Write, Keys::FIRST, Each, WRITE;
    /// Adds to a number within bounds and sets when it expires: a rate limiter.
    IncrEx b"INCREX" -2 "KEY [BYINT|BYFLOAT NUMBER] [LBOUND NUMBER] [UBOUND NUMBER] [SATURATE] [EX|PX|EXAT|PXAT TIME [ENX]|PERSIST]", Write, Keys::FIRST, Each, WRITE;
    /// Adds to a decimal number.
    IncrByFloat b"INCRBYFLOAT" 3 "KEY NUMBER", Write, Keys::FIRST, Each, WRITE => IncrByFloat;
    /// Returns the values of several keys.
    MGet b"MGET" -2 "KEY...", Read, Keys::ALL, List, READ;
    /// Returns the longest common subsequence of two values.
    Lcs b"LCS" -3 "KEY KEY [LEN] [IDX] [MINMATCHLEN BYTES] [WITHMATCHLEN]", Read, TWO, All, READ_SLOW;
    /// Stores several values.
    MSet b"MSET" -3 "KEY VALUE...", Overwrite, PAIRS, All, WRITE;
    /// Stores several values if none of the keys has one.
    MSetNx b"MSETNX" -3 "KEY VALUE...", Write, PAIRS, All, WRITE;
    /// Stores several values with an expiry time, if all keys meet a condition.
    MSetEx b"MSETEX" -4 "NUMKEYS KEY VALUE... [NX|XX] [EX|PX|EXAT|PXAT TIME|KEEPTTL]", Write, Keys::counted(1), All, WRITE;
    /// Returns a bit of a value.
    GetBit b"GETBIT" 3 "KEY OFFSET", Read, Keys::FIRST, Each, READ_BITS => GetBit;
    /// Changes a bit of a value.
    SetBit b"SETBIT" 4 "KEY OFFSET 0|1", Write, Keys::FIRST, Each, WRITE_BITS => SetBit;
    /// Adds elements to a HyperLogLog.
    PfAdd b"PFADD" -2 "KEY [ELEMENT...]", Write, Keys::FIRST, Each, WRITE_HLL => PfAdd;
    /// Returns about how many different elements a HyperLogLog has seen.
    PfCount b"PFCOUNT" -2 "KEY...", Read, Keys::ALL, All, READ_HLL => PfCount;
    /// Adds to a HyperLogLog what others have seen.
    PfMerge b"PFMERGE" -2 "KEY [KEY...]", Write, Keys::ALL, All, slow(WRITE_HLL);
    /// Counts the bits that are set.
    BitCount b"BITCOUNT" -2 "KEY [START [END [BYTE|BIT]]]", Read, Keys::FIRST, Each, READ_BITS => BitCount;
    /// Finds the first bit that is set, or is not.
    BitPos b"BITPOS" -3 "KEY 0|1 [START [END [BYTE|BIT]]]", Read, Keys::FIRST, Each, READ_BITS => BitPos;
    /// Combines values bit by bit and stores the result.
    BitOp b"BITOP" -4 "AND|OR|XOR|NOT KEY KEY...", Write, Keys::from(2, -1, 1), All, WRITE_BITS;
    /// Reads and changes numbers of any width within a value.
    BitField b"BITFIELD" -2 "KEY [OVERFLOW WRAP|SAT|FAIL] [GET TYPE OFFSET|SET TYPE OFFSET NUMBER|INCRBY TYPE OFFSET NUMBER]...", Write, Keys::FIRST, Each, WRITE_BITS => BitField;
    /// Reads numbers of any width within a value.
    BitFieldRo b"BITFIELD_RO" -2 "KEY [GET TYPE OFFSET]...", Read, Keys::FIRST, Each, READ_BITS => BitFieldRead;
    /// Removes keys.
    Del b"DEL" -2 "KEY...", Write, Keys::ALL, Sum, WRITE_KEY, ALLOW_OOM;
    /// Removes keys; their memory is reclaimed in slices, as always.
    Unlink b"UNLINK" -2 "KEY...", Write, Keys::ALL, Sum, WRITE_KEY, ALLOW_OOM;
    /// Removes a key that has a certain value.
    DelIfEq b"DELIFEQ" 3 "KEY VALUE", Write, Keys::FIRST, Each, WRITE_KEY, ALLOW_OOM => DelIfEq;
    /// Removes a key, or only a string that meets a condition.
    DelEx b"DELEX" -2 "KEY [IFEQ|IFNE VALUE|IFDEQ|IFDNE DIGEST]", Write, Keys::FIRST, Each, WRITE, ALLOW_OOM => DelEx;
    /// Counts the keys that exist.
    Exists b"EXISTS" -2 "KEY...", Read, Keys::ALL, Sum, READ_KEY;
    /// Marks keys as recently used.
    Touch b"TOUCH" -2 "KEY...", Read, Keys::ALL, Sum, READ_KEY;
    /// Renames a key, replacing any key that has the new name.
    Rename b"RENAME" 3 "KEY KEY", Write, TWO, All, WRITE_KEY, ALLOW_OOM;
    /// Renames a key unless the new name is taken.
    RenameNx b"RENAMENX" 3 "KEY KEY", Write, TWO, All, WRITE_KEY, ALLOW_OOM;
    /// Copies the value of a key to another key.
    Copy b"COPY" -3 "KEY KEY [DB NUMBER] [REPLACE]", Write, TWO, All, WRITE_KEY;
    /// Moves a key to another database unless it exists there.
    Move b"MOVE" 3 "KEY DATABASE", Write, Keys::FIRST, Each, WRITE_KEY, ALLOW_OOM;
    /// Returns a value with what belongs to it, for RESTORE.
    Dump b"DUMP" 2 "KEY", Read, Keys::FIRST, Each, SCAN => Dump;
    /// Stores what DUMP has returned.
    Restore b"RESTORE" -4 "KEY MILLISECONDS PAYLOAD [REPLACE] [ABSTTL] [IDLETIME SECONDS] [FREQ NUMBER]", Write, Keys::FIRST, Each, RESTORE;
    /// RESTORE, as a node of Redis Cluster sends it for MIGRATE.
    RestoreAsking b"RESTORE-ASKING" -4 "KEY MILLISECONDS PAYLOAD [REPLACE] [ABSTTL] [IDLETIME SECONDS] [FREQ NUMBER]", Write, Keys::FIRST, Each, RESTORE;
    /// Returns the type of a value.
    Type b"TYPE" 2 "KEY", Read, Keys::FIRST, Each, READ_KEY;
    /// Describes values.
    Object b"OBJECT" -2 "", None, Keys::NONE, Each, ABOVE, SUBCOMMANDS;
    /// Reports memory usage.
    Memory b"MEMORY" -2 "", None, Keys::NONE, Each, ABOVE, SUBCOMMANDS | IN_MULTI;
    /// Sets the TTL of a key in seconds.
    Expire b"EXPIRE" -3 "KEY SECONDS [NX|XX|GT|LT]", Write, Keys::FIRST, Each, WRITE_KEY, ALLOW_OOM;
    /// Sets the TTL of a key in milliseconds.
    PExpire b"PEXPIRE" -3 "KEY MILLISECONDS [NX|XX|GT|LT]", Write, Keys::FIRST, Each, WRITE_KEY, ALLOW_OOM;
    /// Sets when a key expires, as a Unix time in seconds.
    ExpireAt b"EXPIREAT" -3 "KEY SECOND [NX|XX|GT|LT]", Write, Keys::FIRST, Each, WRITE_KEY, ALLOW_OOM;
    /// Sets when a key expires, as a Unix time in milliseconds.
    PExpireAt b"PEXPIREAT" -3 "KEY MILLISECOND [NX|XX|GT|LT]", Write, Keys::FIRST, Each, WRITE_KEY, ALLOW_OOM;
    /// Removes the TTL of a key.
    Persist b"PERSIST" 2 "KEY", Write, Keys::FIRST, Each, WRITE_KEY, ALLOW_OOM => Persist;
    /// Returns the remaining TTL of a key in seconds.
    Ttl b"TTL" 2 "KEY", Read, Keys::FIRST, Each, READ_KEY;
    /// Returns the remaining TTL of a key in milliseconds.
    PTtl b"PTTL" 2 "KEY", Read, Keys::FIRST, Each, READ_KEY;
    /// Returns when a key expires, as a Unix time in seconds.
    ExpireTime b"EXPIRETIME" 2 "KEY", Read, Keys::FIRST, Each, READ_KEY;
    /// Returns when a key expires, as a Unix time in milliseconds.
    PExpireTime b"PEXPIRETIME" 2 "KEY", Read, Keys::FIRST, Each, READ_KEY;
    /// Returns the number of keys.
    DbSize b"DBSIZE" 1 "", None, Keys::NONE, Each, READ_KEY, IN_MULTI | IN_SCRIPT;
    /// Returns the keys that match a pattern.
    Keys b"KEYS" 2 "PATTERN", None, Keys::NONE, Each, SCAN.and(Categories::DANGEROUS), IN_MULTI | IN_SCRIPT;
    /// Iterates over the keys: returns some of them and the next cursor.
    Scan b"SCAN" -2 "CURSOR [MATCH PATTERN] [COUNT NUMBER] [TYPE NAME]", None, Keys::NONE, Each, SCAN, IN_MULTI | IN_SCRIPT;
    /// Removes some of the keys that match. Returns the next cursor and their number.
    Rm b"RM" -2 "CURSOR [MATCH PATTERN] [COUNT NUMBER] [TYPE NAME]", None to Write, Keys::NONE, Sum, FLUSH, ALLOW_OOM;
    /// Iterates over the keys of all nodes, for clients of Redis Cluster.
    ClusterScan b"CLUSTERSCAN" -2 "CURSOR [MATCH PATTERN] [COUNT NUMBER] [TYPE NAME] [SLOT SLOT]", None, Keys::NONE, Each, SCAN, IN_MULTI;
    /// Returns a random key.
    RandomKey b"RANDOMKEY" 1 "", None, Keys::NONE, Each, READ_KEY, IN_MULTI | IN_SCRIPT;
    /// Removes all keys.
    FlushDb b"FLUSHDB" -1 "[ASYNC|SYNC]", None, Keys::NONE, Each, FLUSH, IN_MULTI | IN_SCRIPT;
    /// Removes all keys.
    FlushAll b"FLUSHALL" -1 "[ASYNC|SYNC]", None, Keys::NONE, Each, FLUSH, IN_MULTI | IN_SCRIPT;
    /// Exchanges the keys of two databases.
    SwapDb b"SWAPDB" 3 "NUMBER NUMBER", None, Keys::NONE, Each, FLUSH, IN_MULTI | IN_SCRIPT;
    /// Sends a message to the subscribers of a channel, and returns their number.
    Publish b"PUBLISH" 3 "CHANNEL MESSAGE", None, Keys::NONE, Sum, PUBSUB, IN_MULTI | IN_SCRIPT;
    /// Sends a message to the subscribers of a shard channel, and returns their number.
    SPublish b"SPUBLISH" 3 "CHANNEL MESSAGE", None, Keys::NONE, Sum, PUBSUB, IN_MULTI | IN_SCRIPT;
    /// Subscribes to channels.
    Subscribe b"SUBSCRIBE" -2 "CHANNEL...", None, Keys::NONE, Each, PUBSUB, WHILE_SUBSCRIBED;
    /// Ends subscriptions to channels, or to all.
    Unsubscribe b"UNSUBSCRIBE" -1 "[CHANNEL...]", None, Keys::NONE, Each, PUBSUB, WHILE_SUBSCRIBED;
    /// Subscribes to all channels that match a pattern.
    PSubscribe b"PSUBSCRIBE" -2 "PATTERN...", None, Keys::NONE, Each, PUBSUB, WHILE_SUBSCRIBED;
    /// Ends subscriptions to patterns, or to all.
    PUnsubscribe b"PUNSUBSCRIBE" -1 "[PATTERN...]", None, Keys::NONE, Each, PUBSUB, WHILE_SUBSCRIBED;
    /// Subscribes to shard channels.
    SSubscribe b"SSUBSCRIBE" -2 "CHANNEL...", None, Keys::NONE, Each, PUBSUB, WHILE_SUBSCRIBED;
    /// Ends subscriptions to shard channels, or to all.
    SUnsubscribe b"SUNSUBSCRIBE" -1 "[CHANNEL...]", None, Keys::NONE, Each, PUBSUB, WHILE_SUBSCRIBED;
    /// Describes channels that have subscribers.
    PubSub b"PUBSUB" -2 "", None, Keys::NONE, Each, ABOVE, SUBCOMMANDS | IN_MULTI;
    /// Starts a transaction: further commands are queued until EXEC.
    Multi b"MULTI" 1 "", None, Keys::NONE, Each, TRANSACTION, NOT_QUEUED;
    /// Executes the commands since MULTI atomically.
    Exec b"EXEC" 1 "", None, Keys::NONE, Each, TRANSACTION, NOT_QUEUED;
    /// Discards the commands since MULTI.
    Discard b"DISCARD" 1 "", None, Keys::NONE, Each, TRANSACTION, NOT_QUEUED;
    /// Makes the next EXEC do nothing if one of these keys has changed by then.
    Watch b"WATCH" -2 "KEY...", Read, Keys::ALL, All, TRANSACTION, NOT_QUEUED;
    /// Forgets the keys of WATCH.
    Unwatch b"UNWATCH" 1 "", None, Keys::NONE, Each, TRANSACTION, IN_MULTI;
    /// Returns PONG, or its argument.
    Ping b"PING" -1 "[MESSAGE]", None, Keys::NONE, Each, CONNECTION, IN_MULTI | IN_SCRIPT | WHILE_SUBSCRIBED;
    /// Returns its argument.
    Echo b"ECHO" 2 "MESSAGE", None, Keys::NONE, Each, CONNECTION, IN_MULTI | IN_SCRIPT;
    /// Selects the protocol version and describes the server.
    Hello b"HELLO" -1 "[2|3 [AUTH USER PASSWORD] [SETNAME NAME]]", None, Keys::NONE, Each, CONNECTION, NO_AUTH;
    /// Logs in.
    Auth b"AUTH" -2 "[USER] PASSWORD", None, Keys::NONE, Each, CONNECTION, NO_AUTH;
    /// Selects the database of the connection.
    Select b"SELECT" 2 "NUMBER", None, Keys::NONE, Each, CONNECTION, IN_MULTI | IN_SCRIPT;
    /// Closes the connection.
    Quit b"QUIT" -1 "", None, Keys::NONE, Each, CONNECTION, NO_AUTH | NOT_QUEUED | WHILE_SUBSCRIBED;
    /// Resets the connection to its initial state.
    Reset b"RESET" 1 "", None, Keys::NONE, Each, CONNECTION, NO_AUTH | NOT_QUEUED | WHILE_SUBSCRIBED;
    /// Describes, names or closes connections.
    Client b"CLIENT" -2 "", None, Keys::NONE, Each, ABOVE, SUBCOMMANDS;
    /// Lets any one replica serve the connection's reads, whatever the read quorum is.
    ReadOnly b"READONLY" 1 "", None, Keys::NONE, Each, CONNECTION, IN_SCRIPT;
    /// Reverts READONLY.
    ReadWrite b"READWRITE" 1 "", None, Keys::NONE, Each, CONNECTION, IN_SCRIPT;
    /// Describes commands.
    Command b"COMMAND" -1 "", None, Keys::NONE, Each, CONNECTION, SUBCOMMANDS | IN_MULTI | IN_SCRIPT;
    /// Returns the time of the server.
    Time b"TIME" 1 "", None, Keys::NONE, Each, CONNECTION, IN_MULTI | IN_SCRIPT;
    /// Describes the server.
    Info b"INFO" -1 "[SECTION...]", None, Keys::NONE, Each, Categories::SLOW.and(Categories::DANGEROUS), IN_MULTI | IN_SCRIPT;
    /// Has no effect: no node sends its clients to another.
    Asking b"ASKING" 1 "", None, Keys::NONE, Each, CONNECTION, IN_MULTI | IN_SCRIPT;
    /// Returns the role of the server, which is `master` except on the Sentinel port and the replica port.
    Role b"ROLE" 1 "", None, Keys::NONE, Each, ADMIN, IN_MULTI | IN_SCRIPT;
    /// Takes a snapshot, and replies when it is on the disk.
    Save b"SAVE" 1 "", None, Keys::NONE, Each, ADMIN;
    /// Begins a snapshot.
    BgSave b"BGSAVE" -1 "[SCHEDULE]", None, Keys::NONE, Each, ADMIN, IN_MULTI;
    /// Begins a snapshot, which replaces the write-ahead log so far.
    BgRewriteAof b"BGREWRITEAOF" 1 "", None, Keys::NONE, Each, ADMIN, IN_MULTI;
    /// Returns when the last snapshot was complete.
    LastSave b"LASTSAVE" 1 "", None, Keys::NONE, Each, ADMIN, IN_MULTI | IN_SCRIPT;
    /// Returns how many other nodes have acknowledged writes.
    Wait b"WAIT" 3 "REPLICAS MILLISECONDS", None, Keys::NONE, Each, ABOVE, IN_MULTI | IN_SCRIPT;
    /// Waits until the write-ahead log has synced the connection's writes.
    WaitAof b"WAITAOF" 4 "LOCAL REPLICAS MILLISECONDS", None, Keys::NONE, Each, ABOVE, IN_MULTI | IN_SCRIPT;
    /// Stops the node.
    Shutdown b"SHUTDOWN" -1 "[NOSAVE|SAVE] [NOW] [FORCE] [ABORT]", None, Keys::NONE, Each, ADMIN;
    /// Accepts `NO ONE`, since a node is never a replica of another server.
    ReplicaOf b"REPLICAOF" 3 "NO ONE", None, Keys::NONE, Each, ADMIN, IN_MULTI;
    /// The former name of `REPLICAOF`.
    SlaveOf b"SLAVEOF" 3 "NO ONE", None, Keys::NONE, Each, ADMIN, IN_MULTI;
    /// Returns all keys and function libraries as an RDB file of one moment, and closes the connection.
    FullSync b"SYNC" 1 "", None, Keys::NONE, Each, ADMIN;
    /// Replies with an error, since a node has no replicas outside its cluster.
    PartialSync b"PSYNC" -3 "ID OFFSET", None, Keys::NONE, Each, ADMIN;
    /// Chooses what `SYNC` returns.
    ReplConf b"REPLCONF" -1 "[OPTION VALUE]...", None, Keys::NONE, Each, ADMIN;
    /// Returns the server's version.
    Lolwut b"LOLWUT" -1 "[VERSION NUMBER]", None, Keys::NONE, Each, ABOVE, IN_MULTI | IN_SCRIPT;
    /// Names a healthy node to clients that are configured for Redis Sentinel.
    Sentinel b"SENTINEL" -2 "", None, Keys::NONE, Each, ABOVE, SUBCOMMANDS;
    /// Describes the cluster to clients that choose nodes themselves.
    Cluster b"CLUSTER" -2 "", None, Keys::NONE, Each, ABOVE, SUBCOMMANDS | IN_MULTI;
    /// Shows the commands of all clients as they arrive.
    Monitor b"MONITOR" -1 "[MATCH PATTERN] [USER NAME]", None, Keys::NONE, Each, ADMIN;
    /// Reports slow commands.
    SlowLog b"SLOWLOG" -2 "", None, Keys::NONE, Each, ABOVE, SUBCOMMANDS | IN_MULTI;
    /// Reports slow commands, under Valkey's name.
    CommandLog b"COMMANDLOG" -2 "", None, Keys::NONE, Each, ABOVE, SUBCOMMANDS | IN_MULTI;
    /// Reports how long commands took.
    Latency b"LATENCY" -2 "", None, Keys::NONE, Each, ABOVE, SUBCOMMANDS | IN_MULTI;
    /// Reports the built-in modules.
    Module b"MODULE" -2 "", None, Keys::NONE, Each, ABOVE, SUBCOMMANDS | IN_MULTI;
    /// Reports settings.
    Config b"CONFIG" -2 "", None, Keys::NONE, Each, ABOVE, SUBCOMMANDS | IN_MULTI;
    /// Shows and changes users.
    Acl b"ACL" -2 "", None, Keys::NONE, Each, ABOVE, SUBCOMMANDS;
    /// Runs a script in Lua.
    Eval b"EVAL" -3 "SCRIPT NUMKEYS [KEY...] [ARGUMENT...]", Write, Keys::counted(2), All, SCRIPTING;
    /// Runs a script that the node knows.
    EvalSha b"EVALSHA" -3 "SHA1 NUMKEYS [KEY...] [ARGUMENT...]", Write, Keys::counted(2), All, SCRIPTING;
    /// Runs a script that must not write.
    EvalRo b"EVAL_RO" -3 "SCRIPT NUMKEYS [KEY...] [ARGUMENT...]", Read, Keys::counted(2), All, SCRIPTING;
    /// Runs a script that the node knows and that must not write.
    EvalShaRo b"EVALSHA_RO" -3 "SHA1 NUMKEYS [KEY...] [ARGUMENT...]", Read, Keys::counted(2), All, SCRIPTING;
    /// Runs a function of a library.
    FCall b"FCALL" -3 "FUNCTION NUMKEYS [KEY...] [ARGUMENT...]", Write, Keys::counted(2), All, SCRIPTING;
    /// Runs a function that has declared not to write.
    FCallRo b"FCALL_RO" -3 "FUNCTION NUMKEYS [KEY...] [ARGUMENT...]", Read, Keys::counted(2), All, SCRIPTING;
    /// Manages the scripts that the node knows.
    Script b"SCRIPT" -2 "", None, Keys::NONE, Each, ABOVE, SUBCOMMANDS;
    /// Manages libraries of functions.
    Functions b"FUNCTION" -2 "", None, Keys::NONE, Each, ABOVE, SUBCOMMANDS;

    /// Adds to the beginning of a list.
    LPush b"LPUSH" -3 "KEY VALUE...", Write, Keys::FIRST, Each, WRITE_LIST => LPush;
    /// Adds to the end of a list.
    RPush b"RPUSH" -3 "KEY VALUE...", Write, Keys::FIRST, Each, WRITE_LIST => RPush;
    /// Adds to the beginning of a list if there is one.
    LPushX b"LPUSHX" -3 "KEY VALUE...", Write, Keys::FIRST, Each, WRITE_LIST => LPushX;
    /// Adds to the end of a list if there is one.
    RPushX b"RPUSHX" -3 "KEY VALUE...", Write, Keys::FIRST, Each, WRITE_LIST => RPushX;
    /// Takes the first elements of a list.
    LPop b"LPOP" -2 "KEY [COUNT]", Write, Keys::FIRST, Each, WRITE_LIST => LPop;
    /// Takes the last elements of a list.
    RPop b"RPOP" -2 "KEY [COUNT]", Write, Keys::FIRST, Each, WRITE_LIST => RPop;
    /// Returns the length of a list.
    LLen b"LLEN" 2 "KEY", Read, Keys::FIRST, Each, READ_LIST => LLen;
    /// Returns an element of a list.
    LIndex b"LINDEX" 3 "KEY INDEX", Read, Keys::FIRST, Each, READ_LIST => LIndex;
    /// Returns a part of a list.
    LRange b"LRANGE" 4 "KEY FIRST LAST", Read, Keys::FIRST, Each, READ_LIST => LRange;
    /// Replaces an element of a list.
    LSet b"LSET" 4 "KEY INDEX VALUE", Write, Keys::FIRST, Each, WRITE_LIST => LSet;
    /// Adds to a list beside an element.
    LInsert b"LINSERT" 5 "KEY BEFORE|AFTER VALUE VALUE", Write, Keys::FIRST, Each, WRITE_LIST => LInsert;
    /// Removes elements with a value from a list.
    LRem b"LREM" 4 "KEY COUNT VALUE", Write, Keys::FIRST, Each, WRITE_LIST => LRem;
    /// Removes all but a part of a list.
    LTrim b"LTRIM" 4 "KEY FIRST LAST", Write, Keys::FIRST, Each, WRITE_LIST => LTrim;
    /// Finds elements of a list.
    LPos b"LPOS" -3 "KEY VALUE [RANK NUMBER] [COUNT NUMBER] [MAXLEN NUMBER]", Read, Keys::FIRST, Each, READ_LIST => LPos;
    /// Moves an element from one list to another.
    LMove b"LMOVE" 5 "KEY KEY LEFT|RIGHT LEFT|RIGHT", Write, TWO, All, slow(WRITE_LIST);
    /// Moves the last element of a list to the beginning of another.
    RPopLPush b"RPOPLPUSH" 3 "KEY KEY", Write, TWO, All, slow(WRITE_LIST);
    /// Takes elements of the first list that has any.
    LMPop b"LMPOP" -4 "NUMKEYS KEY... LEFT|RIGHT [COUNT NUMBER]", Write, Keys::counted(1), All, slow(WRITE_LIST), ALLOW_OOM | NULL_ARRAY;
    /// Returns or stores the elements of a list, set or sorted set in order.
    Sort b"SORT" -2 "KEY [BY PATTERN] [LIMIT OFFSET COUNT] [GET PATTERN...] [ASC|DESC] [ALPHA] [STORE KEY]", Read to Write, STORING, Each, SORT.and(Categories::WRITE);
    /// Returns the elements of a list, set or sorted set in order.
    SortRo b"SORT_RO" -2 "KEY [BY PATTERN] [LIMIT OFFSET COUNT] [GET PATTERN...] [ASC|DESC] [ALPHA]", Read, Keys::FIRST, Each, SORT.and(Categories::READ);
    /// Stores fields of a hash.
    HSet b"HSET" -4 "KEY FIELD VALUE...", Write, Keys::FIRST, Each, WRITE_HASH => HSet;
    /// Stores a field of a hash if there is none.
    HSetNx b"HSETNX" 4 "KEY FIELD VALUE", Write, Keys::FIRST, Each, WRITE_HASH => HSetNx;
    /// Stores fields of a hash.
    HMSet b"HMSET" -4 "KEY FIELD VALUE...", Write, Keys::FIRST, Each, WRITE_HASH => HMSet;
    /// Returns a field of a hash.
    HGet b"HGET" 3 "KEY FIELD", Read, Keys::FIRST, Each, READ_HASH => HGet;
    /// Returns fields of a hash.
    HMGet b"HMGET" -3 "KEY FIELD...", Read, Keys::FIRST, Each, READ_HASH => HMGet;
    /// Returns a whole hash.
    HGetAll b"HGETALL" 2 "KEY", Read, Keys::FIRST, Each, READ_HASH => HGetAll;
    /// Returns the names of the fields of a hash.
    HKeys b"HKEYS" 2 "KEY", Read, Keys::FIRST, Each, READ_HASH => HKeys;
    /// Returns the values of the fields of a hash.
    HVals b"HVALS" 2 "KEY", Read, Keys::FIRST, Each, READ_HASH => HVals;
    /// Returns the number of fields of a hash.
    HLen b"HLEN" 2 "KEY", Read, Keys::FIRST, Each, READ_HASH => HLen;
    /// Returns whether a hash has a field.
    HExists b"HEXISTS" 3 "KEY FIELD", Read, Keys::FIRST, Each, READ_HASH => HExists;
    /// Removes fields of a hash.
    HDel b"HDEL" -3 "KEY FIELD...", Write, Keys::FIRST, Each, WRITE_HASH => HDel;
    /// Returns the length of a field of a hash.
    HStrLen b"HSTRLEN" 3 "KEY FIELD", Read, Keys::FIRST, Each, READ_HASH => HStrLen;
    /// Adds to a number in a hash.
    HIncrBy b"HINCRBY" 4 "KEY FIELD NUMBER", Write, Keys::FIRST, Each, WRITE_HASH => HIncrBy;
    /// Adds to a decimal number in a hash.
    HIncrByFloat b"HINCRBYFLOAT" 4 "KEY FIELD NUMBER", Write, Keys::FIRST, Each, WRITE_HASH => HIncrByFloat;
    /// Returns random fields of a hash.
    HRandField b"HRANDFIELD" -2 "KEY [COUNT [WITHVALUES]]", Read, Keys::FIRST, Each, READ_HASH => HRandField;
    /// Sets the TTL of fields of a hash in seconds.
    HExpire b"HEXPIRE" -6 "KEY SECONDS [NX|XX|GT|LT] FIELDS COUNT FIELD...", Write, Keys::FIRST, Each, WRITE_HASH => HExpire;
    /// Sets the TTL of fields of a hash in milliseconds.
    HPExpire b"HPEXPIRE" -6 "KEY MILLISECONDS [NX|XX|GT|LT] FIELDS COUNT FIELD...", Write, Keys::FIRST, Each, WRITE_HASH => HPExpire;
    /// Sets when fields of a hash expire, as a Unix time in seconds.
    HExpireAt b"HEXPIREAT" -6 "KEY SECOND [NX|XX|GT|LT] FIELDS COUNT FIELD...", Write, Keys::FIRST, Each, WRITE_HASH => HExpireAt;
    /// Sets when fields of a hash expire, as a Unix time in milliseconds.
    HPExpireAt b"HPEXPIREAT" -6 "KEY MILLISECOND [NX|XX|GT|LT] FIELDS COUNT FIELD...", Write, Keys::FIRST, Each, WRITE_HASH => HPExpireAt;
    /// Removes the TTL of fields of a hash.
    HPersist b"HPERSIST" -5 "KEY FIELDS COUNT FIELD...", Write, Keys::FIRST, Each, WRITE_HASH => HPersist;
    /// Stores fields of a hash under conditions, and sets when they expire.
    HSetEx b"HSETEX" -6 "KEY [NX|XX] [FNX|FXX] [EX|PX|EXAT|PXAT TIME|KEEPTTL] FIELDS COUNT FIELD VALUE...", Write, Keys::FIRST, Each, WRITE_HASH => HSetEx;
    /// Returns fields of a hash and changes when they expire.
    HGetEx b"HGETEX" -5 "KEY [EX|PX|EXAT|PXAT TIME|PERSIST] FIELDS COUNT FIELD...", Write, Keys::FIRST, Each, WRITE_HASH => HGetEx;
    /// Returns fields of a hash and removes them.
    HGetDel b"HGETDEL" -5 "KEY FIELDS COUNT FIELD...", Write, Keys::FIRST, Each, WRITE_HASH => HGetDel;
    /// Returns the remaining TTL of fields of a hash in seconds.
    HTtl b"HTTL" -5 "KEY FIELDS COUNT FIELD...", Read, Keys::FIRST, Each, READ_HASH => HTtl;
    /// Returns the remaining TTL of fields of a hash in milliseconds.
    HPTtl b"HPTTL" -5 "KEY FIELDS COUNT FIELD...", Read, Keys::FIRST, Each, READ_HASH => HPTtl;
    /// Returns when fields of a hash expire, as a Unix time in seconds.
    HExpireTime b"HEXPIRETIME" -5 "KEY FIELDS COUNT FIELD...", Read, Keys::FIRST, Each, READ_HASH => HExpireTime;
    /// Returns when fields of a hash expire, as a Unix time in milliseconds.
    HPExpireTime b"HPEXPIRETIME" -5 "KEY FIELDS COUNT FIELD...", Read, Keys::FIRST, Each, READ_HASH => HPExpireTime;
    /// Iterates over the fields of a hash.
    HScan b"HSCAN" -3 "KEY CURSOR [MATCH PATTERN] [COUNT NUMBER] [NOVALUES]", Read, Keys::FIRST, Each, READ_HASH => HScan;
    /// Adds members to a set.
    SAdd b"SADD" -3 "KEY MEMBER...", Write, Keys::FIRST, Each, WRITE_SET => SAdd;
    /// Removes members of a set.
    SRem b"SREM" -3 "KEY MEMBER...", Write, Keys::FIRST, Each, WRITE_SET => SRem;
    /// Returns whether a set has a member.
    SIsMember b"SISMEMBER" 3 "KEY MEMBER", Read, Keys::FIRST, Each, READ_SET => SIsMember;
    /// Returns which of the members a set has.
    SMIsMember b"SMISMEMBER" -3 "KEY MEMBER...", Read, Keys::FIRST, Each, READ_SET => SMIsMember;
    /// Returns the number of members of a set.
    SCard b"SCARD" 2 "KEY", Read, Keys::FIRST, Each, READ_SET => SCard;
    /// Returns all members of a set.
    SMembers b"SMEMBERS" 2 "KEY", Read, Keys::FIRST, Each, READ_SET => SMembers;
    /// Takes random members of a set.
    SPop b"SPOP" -2 "KEY [COUNT]", Write, Keys::FIRST, Each, WRITE_SET => SPop;
    /// Returns random members of a set.
    SRandMember b"SRANDMEMBER" -2 "KEY [COUNT]", Read, Keys::FIRST, Each, READ_SET => SRandMember;
    /// Iterates over the members of a set.
    SScan b"SSCAN" -3 "KEY CURSOR [MATCH PATTERN] [COUNT NUMBER]", Read, Keys::FIRST, Each, READ_SET => SScan;
    /// Moves a member from one set to another.
    SMove b"SMOVE" 4 "KEY KEY MEMBER", Write, TWO, All, WRITE_SET, ALLOW_OOM;
    /// Returns the members that all sets have.
    SInter b"SINTER" -2 "KEY...", Read, Keys::ALL, All, slow(READ_SET);
    /// Counts the members that all sets have.
    SInterCard b"SINTERCARD" -3 "NUMKEYS KEY... [LIMIT NUMBER]", Read, Keys::counted(1), All, slow(READ_SET);
    /// Stores the members that all sets have.
    SInterStore b"SINTERSTORE" -3 "KEY KEY...", Write, Keys::ALL, All, slow(WRITE_SET);
    /// Returns the members that any set has.
    SUnion b"SUNION" -2 "KEY...", Read, Keys::ALL, All, slow(READ_SET);
    /// Stores the members that any set has.
    SUnionStore b"SUNIONSTORE" -3 "KEY KEY...", Write, Keys::ALL, All, slow(WRITE_SET);
    /// Returns the members that only the first set has.
    SDiff b"SDIFF" -2 "KEY...", Read, Keys::ALL, All, slow(READ_SET);
    /// Stores the members that only the first set has.
    SDiffStore b"SDIFFSTORE" -3 "KEY KEY...", Write, Keys::ALL, All, slow(WRITE_SET);
    /// Adds members to a sorted set, or changes their scores.
    ZAdd b"ZADD" -4 "KEY [NX|XX] [GT|LT] [CH] [INCR] SCORE MEMBER...", Write, Keys::FIRST, Each, WRITE_SORTED_SET => ZAdd;
    /// Adds to the score of a member of a sorted set.
    ZIncrBy b"ZINCRBY" 4 "KEY NUMBER MEMBER", Write, Keys::FIRST, Each, WRITE_SORTED_SET => ZIncrBy;
    /// Removes members of a sorted set.
    ZRem b"ZREM" -3 "KEY MEMBER...", Write, Keys::FIRST, Each, WRITE_SORTED_SET => ZRem;
    /// Returns the number of members of a sorted set.
    ZCard b"ZCARD" 2 "KEY", Read, Keys::FIRST, Each, READ_SORTED_SET => ZCard;
    /// Returns the score of a member of a sorted set.
    ZScore b"ZSCORE" 3 "KEY MEMBER", Read, Keys::FIRST, Each, READ_SORTED_SET => ZScore;
    /// Returns the scores of members of a sorted set.
    ZMScore b"ZMSCORE" -3 "KEY MEMBER...", Read, Keys::FIRST, Each, READ_SORTED_SET => ZMScore;
    /// Returns the rank of a member of a sorted set.
    ZRank b"ZRANK" -3 "KEY MEMBER [WITHSCORE]", Read, Keys::FIRST, Each, READ_SORTED_SET => ZRank;
    /// Returns the rank of a member of a sorted set, from its end.
    ZRevRank b"ZREVRANK" -3 "KEY MEMBER [WITHSCORE]", Read, Keys::FIRST, Each, READ_SORTED_SET => ZRevRank;
    /// Counts the members of a sorted set within a range of scores.
    ZCount b"ZCOUNT" 4 "KEY MIN MAX", Read, Keys::FIRST, Each, READ_SORTED_SET => ZCount;
    /// Counts the members of a sorted set within a range of names.
    ZLexCount b"ZLEXCOUNT" 4 "KEY MIN MAX", Read, Keys::FIRST, Each, READ_SORTED_SET => ZLexCount;
    /// Returns a range of a sorted set.
    ZRange b"ZRANGE" -4 "KEY START STOP [BYSCORE|BYLEX] [REV] [LIMIT OFFSET COUNT] [WITHSCORES]", Read, Keys::FIRST, Each, READ_SORTED_SET => ZRange;
    /// Returns the members of a sorted set within a range of scores.
    ZRangeByScore b"ZRANGEBYSCORE" -4 "KEY MIN MAX [WITHSCORES] [LIMIT OFFSET COUNT]", Read, Keys::FIRST, Each, READ_SORTED_SET => ZRangeByScore;
    /// Returns the members of a sorted set within a range of names.
    ZRangeByLex b"ZRANGEBYLEX" -4 "KEY MIN MAX [LIMIT OFFSET COUNT]", Read, Keys::FIRST, Each, READ_SORTED_SET => ZRangeByLex;
    /// Returns a range of a sorted set, from its end.
    ZRevRange b"ZREVRANGE" -4 "KEY START STOP [WITHSCORES]", Read, Keys::FIRST, Each, READ_SORTED_SET => ZRevRange;
    /// Returns the members of a sorted set within a range of scores, from its end.
    ZRevRangeByScore b"ZREVRANGEBYSCORE" -4 "KEY MAX MIN [WITHSCORES] [LIMIT OFFSET COUNT]", Read, Keys::FIRST, Each, READ_SORTED_SET => ZRevRangeByScore;
    /// Returns the members of a sorted set within a range of names, from its end.
    ZRevRangeByLex b"ZREVRANGEBYLEX" -4 "KEY MAX MIN [LIMIT OFFSET COUNT]", Read, Keys::FIRST, Each, READ_SORTED_SET => ZRevRangeByLex;
    /// Takes the members with the lowest scores of a sorted set.
    ZPopMin b"ZPOPMIN" -2 "KEY [COUNT]", Write, Keys::FIRST, Each, WRITE_SORTED_SET => ZPopMin;
    /// Takes the members with the highest scores of a sorted set.
    ZPopMax b"ZPOPMAX" -2 "KEY [COUNT]", Write, Keys::FIRST, Each, WRITE_SORTED_SET => ZPopMax;
    /// Takes members of the first sorted set that has any.
    ZMPop b"ZMPOP" -4 "NUMKEYS KEY... MIN|MAX [COUNT NUMBER]", Write, Keys::counted(1), All, slow(WRITE_SORTED_SET), ALLOW_OOM | NULL_ARRAY;
    /// Stores a part of a sorted set.
    ZRangeStore b"ZRANGESTORE" -5 "KEY KEY START STOP [BYSCORE|BYLEX] [REV] [LIMIT OFFSET COUNT]", Write, TWO, All, slow(WRITE_SORTED_SET);
    /// Returns the members that all sorted sets have.
    ZInter b"ZINTER" -3 "NUMKEYS KEY... [WEIGHTS NUMBER...] [AGGREGATE SUM|MIN|MAX] [WITHSCORES]", Read, Keys::counted(1), All, slow(READ_SORTED_SET), SCORED;
    /// Counts the members that all sorted sets have.
    ZInterCard b"ZINTERCARD" -3 "NUMKEYS KEY... [LIMIT NUMBER]", Read, Keys::counted(1), All, slow(READ_SORTED_SET);
    /// Stores the members that all sorted sets have.
    ZInterStore b"ZINTERSTORE" -4 "KEY NUMKEYS KEY... [WEIGHTS NUMBER...] [AGGREGATE SUM|MIN|MAX]", Write, Keys::FIRST.and_counted(2), All, slow(WRITE_SORTED_SET);
    /// Returns the members that any sorted set has.
    ZUnion b"ZUNION" -3 "NUMKEYS KEY... [WEIGHTS NUMBER...] [AGGREGATE SUM|MIN|MAX] [WITHSCORES]", Read, Keys::counted(1), All, slow(READ_SORTED_SET), SCORED;
    /// Stores the members that any sorted set has.
    ZUnionStore b"ZUNIONSTORE" -4 "KEY NUMKEYS KEY... [WEIGHTS NUMBER...] [AGGREGATE SUM|MIN|MAX]", Write, Keys::FIRST.and_counted(2), All, slow(WRITE_SORTED_SET);
    /// Returns the members that only the first sorted set has.
    ZDiff b"ZDIFF" -3 "NUMKEYS KEY... [WITHSCORES]", Read, Keys::counted(1), All, slow(READ_SORTED_SET), SCORED;
    /// Stores the members that only the first sorted set has.
    ZDiffStore b"ZDIFFSTORE" -4 "KEY NUMKEYS KEY...", Write, Keys::FIRST.and_counted(2), All, slow(WRITE_SORTED_SET);
    /// Removes a range of a sorted set.
    ZRemRangeByRank b"ZREMRANGEBYRANK" 4 "KEY START STOP", Write, Keys::FIRST, Each, WRITE_SORTED_SET => ZRemRangeByRank;
    /// Removes the members of a sorted set within a range of scores.
    ZRemRangeByScore b"ZREMRANGEBYSCORE" 4 "KEY MIN MAX", Write, Keys::FIRST, Each, WRITE_SORTED_SET => ZRemRangeByScore;
    /// Removes the members of a sorted set within a range of names.
    ZRemRangeByLex b"ZREMRANGEBYLEX" 4 "KEY MIN MAX", Write, Keys::FIRST, Each, WRITE_SORTED_SET => ZRemRangeByLex;
    /// Returns random members of a sorted set.
    ZRandMember b"ZRANDMEMBER" -2 "KEY [COUNT [WITHSCORES]]", Read, Keys::FIRST, Each, READ_SORTED_SET => ZRandMember;
    /// Adds geo members to a sorted set, or moves them.
    GeoAdd b"GEOADD" -5 "KEY [NX|XX] [CH] LONGITUDE LATITUDE MEMBER...", Write, Keys::FIRST, Each, WRITE_GEO => GeoAdd;
    /// Returns the longitude and latitude of members.
    GeoPos b"GEOPOS" -2 "KEY [MEMBER...]", Read, Keys::FIRST, Each, READ_GEO => GeoPos;
    /// Returns the distance between two members.
    GeoDist b"GEODIST" -4 "KEY MEMBER MEMBER [M|KM|FT|MI]", Read, Keys::FIRST, Each, READ_GEO => GeoDist;
    /// Returns the geohashes of members.
    GeoHash b"GEOHASH" -2 "KEY [MEMBER...]", Read, Keys::FIRST, Each, READ_GEO => GeoHash;
    /// Returns the members within a circle, box or polygon.
    GeoSearch b"GEOSEARCH" -7 "KEY FROMMEMBER MEMBER|FROMLONLAT LONGITUDE LATITUDE BYRADIUS RADIUS UNIT|BYBOX WIDTH HEIGHT UNIT|BYPOLYGON VERTICES LONGITUDE LATITUDE... [ASC|DESC] [COUNT NUMBER [ANY]] [WITHCOORD] [WITHDIST] [WITHHASH]", Read, Keys::FIRST, Each, READ_GEO => GeoSearch;
    /// Stores the members within a circle, box or polygon.
    GeoSearchStore b"GEOSEARCHSTORE" -8 "KEY KEY FROMMEMBER MEMBER|FROMLONLAT LONGITUDE LATITUDE BYRADIUS RADIUS UNIT|BYBOX WIDTH HEIGHT UNIT|BYPOLYGON VERTICES LONGITUDE LATITUDE... [ASC|DESC] [COUNT NUMBER [ANY]] [STOREDIST]", Write, TWO, All, WRITE_GEO;
    /// Returns the members around a point.
    GeoRadius b"GEORADIUS" -6 "KEY LONGITUDE LATITUDE RADIUS UNIT [OPTION...] [STORE|STOREDIST KEY]", Read to Write, STORING, Each, WRITE_GEO => GeoRadius;
    /// Returns the members around a point, and never stores them.
    GeoRadiusRo b"GEORADIUS_RO" -6 "KEY LONGITUDE LATITUDE RADIUS UNIT [OPTION...]", Read, Keys::FIRST, Each, READ_GEO => GeoRadius;
    /// Returns the members around a member.
    GeoRadiusByMember b"GEORADIUSBYMEMBER" -5 "KEY MEMBER RADIUS UNIT [OPTION...] [STORE|STOREDIST KEY]", Read to Write, STORING, Each, WRITE_GEO => GeoRadiusByMember;
    /// Returns the members around a member, and never stores them.
    GeoRadiusByMemberRo b"GEORADIUSBYMEMBER_RO" -5 "KEY MEMBER RADIUS UNIT [OPTION...]", Read, Keys::FIRST, Each, READ_GEO => GeoRadiusByMember;
    /// Iterates over the members of a sorted set.
    ZScan b"ZSCAN" -3 "KEY CURSOR [MATCH PATTERN] [COUNT NUMBER] [NOSCORES]", Read, Keys::FIRST, Each, READ_SORTED_SET => ZScan;
    /// Takes the first element of the first list that has one, and waits for it.
    BLPop b"BLPOP" -3 "KEY... SECONDS", Write, WAITED, All, WAIT_LIST, ALLOW_OOM | NULL_ARRAY;
    /// Takes the last element of the first list that has one, and waits for it.
    BRPop b"BRPOP" -3 "KEY... SECONDS", Write, WAITED, All, WAIT_LIST, ALLOW_OOM | NULL_ARRAY;
    /// Takes the member with the lowest score of the first sorted set that has one, and waits for it.
    BZPopMin b"BZPOPMIN" -3 "KEY... SECONDS", Write, WAITED, All, WAIT_SORTED_SET, ALLOW_OOM | NULL_ARRAY;
    /// Takes the member with the highest score of the first sorted set that has one, and waits for it.
    BZPopMax b"BZPOPMAX" -3 "KEY... SECONDS", Write, WAITED, All, WAIT_SORTED_SET, ALLOW_OOM | NULL_ARRAY;
    /// Moves an element from one list to another, and waits for it.
    BLMove b"BLMOVE" 6 "KEY KEY LEFT|RIGHT LEFT|RIGHT SECONDS", Write, TWO, All, WAIT_LIST;
    /// Moves the last element of a list to the beginning of another, and waits for it.
    BRPopLPush b"BRPOPLPUSH" 4 "KEY KEY SECONDS", Write, TWO, All, WAIT_LIST;
    /// Takes elements of the first list that has any, and waits for them.
    BLMPop b"BLMPOP" -5 "SECONDS NUMKEYS KEY... LEFT|RIGHT [COUNT NUMBER]", Write, Keys::counted(2), All, WAIT_LIST, ALLOW_OOM | NULL_ARRAY;
    /// Takes members of the first sorted set that has any, and waits for them.
    BZMPop b"BZMPOP" -5 "SECONDS NUMKEYS KEY... MIN|MAX [COUNT NUMBER]", Write, Keys::counted(2), All, WAIT_SORTED_SET, ALLOW_OOM | NULL_ARRAY;
    /// Adds an entry to a stream.
    XAdd b"XADD" -5 "KEY [NOMKSTREAM] [MAXLEN|MINID [=|~] THRESHOLD [LIMIT NUMBER]] [KEEPREF|DELREF|ACKED] ID FIELD VALUE...", Write, Keys::FIRST, Each, WRITE_STREAM;
    /// Removes the oldest entries of a stream.
    XTrim b"XTRIM" -4 "KEY MAXLEN|MINID [=|~] THRESHOLD [LIMIT NUMBER] [KEEPREF|DELREF|ACKED]", Write, Keys::FIRST, Each, slow(WRITE_STREAM), ALLOW_OOM;
    /// Removes entries of a stream.
    XDel b"XDEL" -3 "KEY ID...", Write, Keys::FIRST, Each, WRITE_STREAM, ALLOW_OOM => XDel;
    /// Removes entries of a stream, with regard to its consumer groups.
    XDelEx b"XDELEX" -5 "KEY [KEEPREF|DELREF|ACKED] IDS COUNT ID...", Write, Keys::FIRST, Each, WRITE_STREAM, ALLOW_OOM;
    /// Acknowledges entries for a group, and removes them from the stream.
    XAckDel b"XACKDEL" -6 "KEY GROUP [KEEPREF|DELREF|ACKED] IDS COUNT ID...", Write, Keys::FIRST, Each, WRITE_STREAM, ALLOW_OOM;
    /// Sets the last id and the counters of a stream.
    XSetId b"XSETID" -3 "KEY ID [ENTRIESADDED NUMBER] [MAXDELETEDID ID]", Write, Keys::FIRST, Each, WRITE_STREAM => XSetId;
    /// Returns the number of entries of a stream.
    XLen b"XLEN" 2 "KEY", Read, Keys::FIRST, Each, READ_STREAM => XLen;
    /// Returns the entries of a stream within a range of ids.
    XRange b"XRANGE" -4 "KEY START END [COUNT NUMBER]", Read, Keys::FIRST, Each, slow(READ_STREAM), NULL_ARRAY => XRange;
    /// Returns the entries of a stream within a range of ids, the last one first.
    XRevRange b"XREVRANGE" -4 "KEY END START [COUNT NUMBER]", Read, Keys::FIRST, Each, slow(READ_STREAM), NULL_ARRAY => XRevRange;
    /// Returns the entries of streams after the given ids, and may block.
    XRead b"XREAD" -4 "[COUNT NUMBER] [BLOCK MILLISECONDS] STREAMS KEY... ID...", Read, STREAMS, All, slow(READ_STREAM).and(Categories::BLOCKING), NULL_ARRAY;
    /// Delivers entries of streams to a consumer of a group, and may wait for some.
    XReadGroup b"XREADGROUP" -7 "GROUP GROUP CONSUMER [COUNT NUMBER] [BLOCK MILLISECONDS] [NOACK] STREAMS KEY... ID...", Write, STREAMS, All, slow(WRITE_STREAM).and(Categories::BLOCKING), ALLOW_OOM | NULL_ARRAY;
    /// Notes that entries are no longer pending for a group.
    XAck b"XACK" -4 "KEY GROUP ID...", Write, Keys::FIRST, Each, WRITE_STREAM, ALLOW_OOM;
    /// Hands pending entries to another consumer.
    XClaim b"XCLAIM" -6 "KEY GROUP CONSUMER MILLISECONDS ID... [IDLE MILLISECONDS] [TIME MILLISECOND] [RETRYCOUNT NUMBER] [FORCE] [JUSTID] [LASTID ID]", Write, Keys::FIRST, Each, WRITE_STREAM, ALLOW_OOM;
    /// Hands entries that have been pending for long to another consumer.
    XAutoClaim b"XAUTOCLAIM" -6 "KEY GROUP CONSUMER MILLISECONDS START [COUNT NUMBER] [JUSTID]", Write, Keys::FIRST, Each, WRITE_STREAM, ALLOW_OOM;
    /// Describes the entries that are pending for a group.
    XPending b"XPENDING" -3 "KEY GROUP [[IDLE MILLISECONDS] START END COUNT [CONSUMER]]", Read, Keys::FIRST, Each, slow(READ_STREAM);
    /// Makes and removes consumer groups and their consumers.
    XGroup b"XGROUP" -2 "", None, Keys::NONE, Each, ABOVE, SUBCOMMANDS;
    /// Describes streams and their groups.
    XInfo b"XINFO" -2 "", None, Keys::NONE, Each, ABOVE, SUBCOMMANDS;
    /// Stores a JSON value at a path.
    JsonSet b"JSON.SET" -4 "KEY PATH JSON [NX|XX]", Write, Keys::FIRST, Each, WRITE_JSON => JsonSet;
    /// Stores JSON values at the paths of several keys, all or none.
    JsonMSet b"JSON.MSET" -4 "KEY PATH JSON...", Write, Keys::from(1, -1, 3), All, WRITE_JSON;
    /// Merges a patch into the values at a path, as in RFC 7396.
    JsonMerge b"JSON.MERGE" 4 "KEY PATH JSON", Write, Keys::FIRST, Each, WRITE_JSON => JsonMerge;
    /// Returns the values at some paths as JSON text.
    JsonGet b"JSON.GET" -2 "KEY [INDENT TEXT] [NEWLINE TEXT] [SPACE TEXT] [PATH...]", Read, Keys::FIRST, Each, READ_JSON => JsonGet;
    /// Returns the values at one path of several keys.
    JsonMGet b"JSON.MGET" -3 "KEY... PATH", Read, Keys::from(1, -2, 1), All, READ_JSON;
    /// Removes the values at a path, or the key.
    JsonDel b"JSON.DEL" -2 "KEY [PATH]", Write, Keys::FIRST, Each, WRITE_JSON => JsonDel;
    /// The same as `JSON.DEL`.
    JsonForget b"JSON.FORGET" -2 "KEY [PATH]", Write, Keys::FIRST, Each, WRITE_JSON => JsonDel;
    /// Empties the arrays and objects at a path, and sets its numbers to 0.
    JsonClear b"JSON.CLEAR" -2 "KEY [PATH]", Write, Keys::FIRST, Each, WRITE_JSON => JsonClear;
    /// Returns the kinds of the values at a path.
    JsonType b"JSON.TYPE" -2 "KEY [PATH]", Read, Keys::FIRST, Each, READ_JSON => JsonType;
    /// Returns the values at a path as RESP.
    JsonResp b"JSON.RESP" -2 "KEY [PATH]", Read, Keys::FIRST, Each, READ_JSON => JsonResp;
    /// Negates the booleans at a path.
    JsonToggle b"JSON.TOGGLE" -2 "KEY [PATH]", Write, Keys::FIRST, Each, WRITE_JSON => JsonToggle;
    /// Adds to the numbers at a path.
    JsonNumIncrBy b"JSON.NUMINCRBY" 4 "KEY PATH NUMBER", Write, Keys::FIRST, Each, WRITE_JSON => JsonNumIncrBy;
    /// Multiplies the numbers at a path.
    JsonNumMultBy b"JSON.NUMMULTBY" 4 "KEY PATH NUMBER", Write, Keys::FIRST, Each, WRITE_JSON => JsonNumMultBy;
    /// Appends a JSON string to the strings at a path.
    JsonStrAppend b"JSON.STRAPPEND" -3 "KEY [PATH] JSON", Write, Keys::FIRST, Each, WRITE_JSON => JsonStrAppend;
    /// Returns the bytes of the strings at a path.
    JsonStrLen b"JSON.STRLEN" -2 "KEY [PATH]", Read, Keys::FIRST, Each, READ_JSON => JsonStrLen;
    /// Appends values to the arrays at a path.
    JsonArrAppend b"JSON.ARRAPPEND" -4 "KEY PATH JSON...", Write, Keys::FIRST, Each, WRITE_JSON => JsonArrAppend;
    /// Inserts values into the arrays at a path.
    JsonArrInsert b"JSON.ARRINSERT" -5 "KEY PATH INDEX JSON...", Write, Keys::FIRST, Each, WRITE_JSON => JsonArrInsert;
    /// Removes and returns an element of the arrays at a path.
    JsonArrPop b"JSON.ARRPOP" -2 "KEY [PATH [INDEX]]", Write, Keys::FIRST, Each, WRITE_JSON => JsonArrPop;
    /// Keeps only a range of the arrays at a path.
    JsonArrTrim b"JSON.ARRTRIM" 5 "KEY PATH START STOP", Write, Keys::FIRST, Each, WRITE_JSON => JsonArrTrim;
    /// Finds a value in the arrays at a path.
    JsonArrIndex b"JSON.ARRINDEX" -4 "KEY PATH JSON [START [STOP]]", Read, Keys::FIRST, Each, READ_JSON => JsonArrIndex;
    /// Returns the lengths of the arrays at a path.
    JsonArrLen b"JSON.ARRLEN" -2 "KEY [PATH]", Read, Keys::FIRST, Each, READ_JSON => JsonArrLen;
    /// Returns the names in the objects at a path.
    JsonObjKeys b"JSON.OBJKEYS" -2 "KEY [PATH]", Read, Keys::FIRST, Each, READ_JSON => JsonObjKeys;
    /// Returns the numbers of members of the objects at a path.
    JsonObjLen b"JSON.OBJLEN" -2 "KEY [PATH]", Read, Keys::FIRST, Each, READ_JSON => JsonObjLen;
    /// Inspects JSON documents.
    JsonDebug b"JSON.DEBUG" -2 "", None, Keys::NONE, Each, ABOVE, SUBCOMMANDS;
    /// Creates a Bloom filter.
    BloomReserve b"BF.RESERVE" -4 "KEY ERROR CAPACITY [EXPANSION FACTOR|NONSCALING]", Write, Keys::FIRST, Each, WRITE_BLOOM => BloomReserve;
    /// Adds an item to a Bloom filter. Returns whether it was new.
    BloomAdd b"BF.ADD" 3 "KEY ITEM", Write, Keys::FIRST, Each, WRITE_BLOOM => BloomAdd;
    /// Adds items to a Bloom filter.
    BloomMAdd b"BF.MADD" -3 "KEY ITEM...", Write, Keys::FIRST, Each, WRITE_BLOOM => BloomMAdd;
    /// Adds items to a Bloom filter, with options for creating it.
    BloomInsert b"BF.INSERT" -4 "KEY [CAPACITY CAPACITY] [ERROR ERROR] [EXPANSION FACTOR|NONSCALING] [NOCREATE] ITEMS ITEM...", Write, Keys::FIRST, Each, WRITE_BLOOM => BloomInsert;
    /// Returns whether a Bloom filter may have an item.
    BloomExists b"BF.EXISTS" 3 "KEY ITEM", Read, Keys::FIRST, Each, READ_BLOOM => BloomExists;
    /// Returns which items a Bloom filter may have.
    BloomMExists b"BF.MEXISTS" -3 "KEY ITEM...", Read, Keys::FIRST, Each, READ_BLOOM => BloomMExists;
    /// Returns how many items were new to a Bloom filter.
    BloomCard b"BF.CARD" 2 "KEY", Read, Keys::FIRST, Each, READ_BLOOM => BloomCard;
    /// Describes a Bloom filter.
    BloomInfo b"BF.INFO" -2 "KEY [CAPACITY|SIZE|FILTERS|ITEMS|EXPANSION]", Read, Keys::FIRST, Each, READ_BLOOM => BloomInfo;
    /// Takes from a rate limit, if that allows it.
    Throttle b"CL.THROTTLE" -5 "KEY BURST COUNT PERIOD [QUANTITY]", Write, Keys::FIRST, Each, WRITE => Throttle;
    subcommands

    /// Gives a stream a consumer group.
    XGroupCreate "XGROUP|CREATE" -5 "KEY GROUP ID|$ [MKSTREAM] [ENTRIESREAD NUMBER]", Write, Keys::SECOND, slow(WRITE_STREAM);
    /// Sets the last id that a group has delivered.
    XGroupSetId "XGROUP|SETID" -5 "KEY GROUP ID|$ [ENTRIESREAD NUMBER]", Write, Keys::SECOND, slow(WRITE_STREAM), ALLOW_OOM;
    /// Removes a group.
    XGroupDestroy "XGROUP|DESTROY" 4 "KEY GROUP", Write, Keys::SECOND, slow(WRITE_STREAM), ALLOW_OOM;
    /// Gives a group a consumer.
    XGroupCreateConsumer "XGROUP|CREATECONSUMER" 5 "KEY GROUP CONSUMER", Write, Keys::SECOND, slow(WRITE_STREAM);
    /// Removes a consumer, and returns how many entries were pending for it.
    XGroupDelConsumer "XGROUP|DELCONSUMER" 5 "KEY GROUP CONSUMER", Write, Keys::SECOND, slow(WRITE_STREAM), ALLOW_OOM;
    /// Describes these subcommands.
    XGroupHelp "XGROUP|HELP" 2 "", None, Keys::NONE, ABOVE.and(Categories::STREAM), IN_MULTI | IN_SCRIPT;
    /// Describes a stream.
    XInfoStream "XINFO|STREAM" -3 "KEY [FULL [COUNT NUMBER]]", Read, Keys::SECOND, slow(READ_STREAM);
    /// Describes the groups of a stream.
    XInfoGroups "XINFO|GROUPS" 3 "KEY", Read, Keys::SECOND, slow(READ_STREAM);
    /// Describes the consumers of a group.
    XInfoConsumers "XINFO|CONSUMERS" 4 "KEY GROUP", Read, Keys::SECOND, slow(READ_STREAM);
    /// Describes these subcommands.
    XInfoHelp "XINFO|HELP" 2 "", None, Keys::NONE, ABOVE.and(Categories::STREAM), IN_MULTI | IN_SCRIPT;
    /// Returns the sizes of the values at a path.
    JsonDebugMemory "JSON.DEBUG|MEMORY" -3 "KEY [PATH]", Read, Keys::SECOND, READ_JSON;
    /// Describes these subcommands.
    JsonDebugHelp "JSON.DEBUG|HELP" 2 "", None, Keys::NONE, ABOVE.and(Categories::JSON), IN_MULTI | IN_SCRIPT;
    /// Returns the encoding of a value.
    ObjectEncoding "OBJECT|ENCODING" 3 "KEY", Read, Keys::SECOND, READ_KEY;
    /// Returns how often a value was used.
    ObjectFreq "OBJECT|FREQ" 3 "KEY", Read, Keys::SECOND, READ_KEY;
    /// Returns the seconds since a value was used.
    ObjectIdleTime "OBJECT|IDLETIME" 3 "KEY", Read, Keys::SECOND, READ_KEY;
    /// Returns 1, as no value is shared.
    ObjectRefCount "OBJECT|REFCOUNT" 3 "KEY", Read, Keys::SECOND, READ_KEY;
    /// Describes these subcommands.
    ObjectHelp "OBJECT|HELP" 2 "", None, Keys::NONE, ABOVE.and(Categories::KEYSPACE), IN_MULTI | IN_SCRIPT;
    /// Returns the bytes that a key takes with its value.
    MemoryUsage "MEMORY|USAGE" -3 "KEY [SAMPLES NUMBER]", Read, Keys::SECOND, READ_KEY;
    /// Returns where the node's memory is.
    MemoryStats "MEMORY|STATS" 2 "", None, Keys::NONE, ADMIN, IN_MULTI | IN_SCRIPT;
    /// Says what is wrong with the node's memory, and what helps.
    MemoryDoctor "MEMORY|DOCTOR" 2 "", None, Keys::NONE, ADMIN, IN_MULTI | IN_SCRIPT;
    /// Replies that there are no allocator statistics: see `MEMORY STATS`.
    MemoryMallocStats "MEMORY|MALLOC-STATS" 2 "", None, Keys::NONE, ABOVE, IN_MULTI | IN_SCRIPT;
    /// Does nothing, since unused memory is released in the background.
    MemoryPurge "MEMORY|PURGE" 2 "", None, Keys::NONE, ABOVE, IN_MULTI | IN_SCRIPT;
    /// Describes these subcommands.
    MemoryHelp "MEMORY|HELP" 2 "", None, Keys::NONE, ABOVE, IN_MULTI | IN_SCRIPT;
    /// Returns the channels that have subscribers.
    PubSubChannels "PUBSUB|CHANNELS" -2 "[PATTERN]", None, Keys::NONE, PUBSUB, IN_MULTI | IN_SCRIPT;
    /// Returns how many subscribers channels have.
    PubSubNumSub "PUBSUB|NUMSUB" -2 "[CHANNEL...]", None, Keys::NONE, PUBSUB, IN_MULTI | IN_SCRIPT;
    /// Returns the number of patterns that have subscribers.
    PubSubNumPat "PUBSUB|NUMPAT" 2 "", None, Keys::NONE, PUBSUB, IN_MULTI | IN_SCRIPT;
    /// Returns the shard channels that have subscribers.
    PubSubShardChannels "PUBSUB|SHARDCHANNELS" -2 "[PATTERN]", None, Keys::NONE, PUBSUB, IN_MULTI | IN_SCRIPT;
    /// Returns how many subscribers shard channels have.
    PubSubShardNumSub "PUBSUB|SHARDNUMSUB" -2 "[CHANNEL...]", None, Keys::NONE, PUBSUB, IN_MULTI | IN_SCRIPT;
    /// Describes these subcommands.
    PubSubHelp "PUBSUB|HELP" 2 "", None, Keys::NONE, ABOVE, IN_MULTI | IN_SCRIPT;
    /// Returns the id of the connection.
    ClientId "CLIENT|ID" 2 "", None, Keys::NONE, CONNECTION, IN_MULTI;
    /// Describes the connection.
    ClientInfo "CLIENT|INFO" 2 "", None, Keys::NONE, CONNECTION, IN_MULTI;
    /// Returns the name of the connection.
    ClientGetName "CLIENT|GETNAME" 2 "", None, Keys::NONE, CONNECTION, IN_MULTI;
    /// Sets the name of the connection.
    ClientSetName "CLIENT|SETNAME" 3 "NAME", None, Keys::NONE, CONNECTION, IN_MULTI;
    /// Sets the name or version of the client's library.
    ClientSetInfo "CLIENT|SETINFO" 4 "LIB-NAME|LIB-VER VALUE", None, Keys::NONE, CONNECTION, IN_MULTI;
    /// Chooses which commands get a reply: all, none, or all but the next one.
    ClientReply "CLIENT|REPLY" 3 "ON|OFF|SKIP", None, Keys::NONE, CONNECTION;
    /// Chooses whether reading a value leaves it as recently used as it was.
    ClientNoTouch "CLIENT|NO-TOUCH" 3 "ON|OFF", None, Keys::NONE, CONNECTION;
    /// Has no effect: connections are closed for memory only if their clients do not read.
    ClientNoEvict "CLIENT|NO-EVICT" 3 "ON|OFF", None, Keys::NONE, CONNECTION, IN_MULTI;
    /// Accepts the client's capabilities, which have no effect.
    ClientCapa "CLIENT|CAPA" -3 "CAPABILITY...", None, Keys::NONE, CONNECTION, IN_MULTI;
    /// Enables invalidation messages for client-side caching.
    ClientTracking "CLIENT|TRACKING" -3 "ON|OFF [REDIRECT ID] [BCAST [PREFIX PREFIX]...] [OPTIN|OPTOUT] [NOLOOP]",
        None, Keys::NONE, CONNECTION;
    /// Chooses whether the keys that the next command reads are tracked.
    ClientCaching "CLIENT|CACHING" 3 "YES|NO", None, Keys::NONE, CONNECTION;
    /// Returns the id of the connection that gets the invalidations: 0 for this one, -1 for none.
    ClientGetRedir "CLIENT|GETREDIR" 2 "", None, Keys::NONE, CONNECTION, IN_MULTI;
    /// Returns the client's tracking settings.
    ClientTrackingInfo "CLIENT|TRACKINGINFO" 2 "", None, Keys::NONE, CONNECTION, IN_MULTI;
    /// Chooses whether the client is notified when its node leaves or slots move.
    ClientMaintenance "CLIENT|MAINT_NOTIFICATIONS" -3 "ON|OFF [MOVING-ENDPOINT-TYPE TYPE]", None, Keys::NONE, CONNECTION;
    /// Describes the connections of all clients, or of some.
    ClientList "CLIENT|LIST" -2 "[FILTER VALUE]...", None, Keys::NONE, CLIENTS, IN_MULTI;
    /// Has the requests of all clients wait for a time.
    ClientPause "CLIENT|PAUSE" -3 "MILLISECONDS [WRITE|ALL]", None, Keys::NONE, CLIENTS;
    /// Ends a pause.
    ClientUnpause "CLIENT|UNPAUSE" 2 "", None, Keys::NONE, CLIENTS;
    /// Ends the wait of a client for an element.
    ClientUnblock "CLIENT|UNBLOCK" -3 "ID [TIMEOUT|ERROR]", None, Keys::NONE, CLIENTS, IN_MULTI;
    /// Closes connections.
    ClientKill "CLIENT|KILL" -3 "ADDRESS|FILTER VALUE [FILTER VALUE]...", None, Keys::NONE, CLIENTS;
    /// Describes these subcommands.
    ClientHelp "CLIENT|HELP" 2 "", None, Keys::NONE, ABOVE.and(Categories::CONNECTION), IN_MULTI;
    /// Returns which node serves which slots.
    ClusterSlots "CLUSTER|SLOTS" 2 "", None, Keys::NONE, Categories::SLOW, IN_MULTI | IN_SCRIPT;
    /// Returns the nodes, each with its slots.
    ClusterShards "CLUSTER|SHARDS" 2 "", None, Keys::NONE, Categories::SLOW, IN_MULTI | IN_SCRIPT;
    /// Returns a line for each node, with its slots.
    ClusterNodes "CLUSTER|NODES" 2 "", None, Keys::NONE, Categories::SLOW, IN_MULTI | IN_SCRIPT;
    /// Returns whether all slots are served.
    ClusterInfo "CLUSTER|INFO" 2 "", None, Keys::NONE, Categories::SLOW, IN_MULTI | IN_SCRIPT;
    /// Returns the id of the node.
    ClusterMyId "CLUSTER|MYID" 2 "", None, Keys::NONE, Categories::SLOW, IN_MULTI | IN_SCRIPT;
    /// Returns the id of the node's shard.
    ClusterMyShardId "CLUSTER|MYSHARDID" 2 "", None, Keys::NONE, Categories::SLOW, IN_MULTI | IN_SCRIPT;
    /// Returns the slot of a key.
    ClusterKeySlot "CLUSTER|KEYSLOT" 3 "KEY", None, Keys::NONE, Categories::SLOW, IN_MULTI | IN_SCRIPT;
    /// Returns how many keys of a slot the node has.
    ClusterCountKeysInSlot "CLUSTER|COUNTKEYSINSLOT" 3 "SLOT", None, Keys::NONE, SCAN, IN_MULTI | IN_SCRIPT;
    /// Returns keys of a slot that the node has.
    ClusterGetKeysInSlot "CLUSTER|GETKEYSINSLOT" 4 "SLOT COUNT", None, Keys::NONE, SCAN, IN_MULTI | IN_SCRIPT;
    /// Returns 0 for every node.
    ClusterCountFailureReports "CLUSTER|COUNT-FAILURE-REPORTS" 3 "NODE", None, Keys::NONE, ADMIN, IN_MULTI | IN_SCRIPT;
    /// Describes these subcommands.
    ClusterHelp "CLUSTER|HELP" 2 "", None, Keys::NONE, ABOVE, IN_MULTI | IN_SCRIPT;
    /// Returns the number of commands.
    CommandCount "COMMAND|COUNT" 2 "", None, Keys::NONE, CONNECTION, IN_MULTI | IN_SCRIPT;
    /// Returns the names of commands.
    CommandList "COMMAND|LIST" -2 "[FILTERBY MODULE|ACLCAT|PATTERN VALUE]", None, Keys::NONE, CONNECTION, IN_MULTI | IN_SCRIPT;
    /// Describes commands to programs.
    CommandInfo "COMMAND|INFO" -2 "[NAME...]", None, Keys::NONE, CONNECTION, IN_MULTI | IN_SCRIPT;
    /// Describes commands to people.
    CommandDocs "COMMAND|DOCS" -2 "[NAME...]", None, Keys::NONE, CONNECTION, IN_MULTI | IN_SCRIPT;
    /// Returns the keys of a command.
    CommandGetKeys "COMMAND|GETKEYS" -4 "COMMAND ARGUMENT...", None, Keys::NONE, CONNECTION, IN_MULTI | IN_SCRIPT;
    /// Returns the keys of a command, and how the command uses them.
    CommandGetKeysAndFlags "COMMAND|GETKEYSANDFLAGS" -4 "COMMAND ARGUMENT...", None, Keys::NONE, CONNECTION, IN_MULTI | IN_SCRIPT;
    /// Describes these subcommands.
    CommandHelp "COMMAND|HELP" 2 "", None, Keys::NONE, ABOVE.and(Categories::CONNECTION), IN_MULTI | IN_SCRIPT;
    /// Returns settings.
    ConfigGet "CONFIG|GET" -3 "PATTERN...", None, Keys::NONE, ADMIN, IN_MULTI;
    /// Changes settings, all or none.
    ConfigSet "CONFIG|SET" -4 "NAME VALUE...", None, Keys::NONE, ADMIN, IN_MULTI;
    /// Resets the statistics.
    ConfigResetStat "CONFIG|RESETSTAT" 2 "", None, Keys::NONE, ADMIN, IN_MULTI;
    /// Always rejected: the configuration file belongs to the operator.
    ConfigRewrite "CONFIG|REWRITE" 2 "", None, Keys::NONE, ADMIN, IN_MULTI;
    /// Describes these subcommands.
    ConfigHelp "CONFIG|HELP" 2 "", None, Keys::NONE, ABOVE, IN_MULTI;
    /// Returns the slow commands.
    SlowLogGet "SLOWLOG|GET" -2 "[COUNT]", None, Keys::NONE, ADMIN, IN_MULTI | IN_SCRIPT;
    /// Returns their number.
    SlowLogLen "SLOWLOG|LEN" 2 "", None, Keys::NONE, ADMIN, IN_MULTI | IN_SCRIPT;
    /// Forgets them.
    SlowLogReset "SLOWLOG|RESET" 2 "", None, Keys::NONE, ADMIN, IN_MULTI | IN_SCRIPT;
    /// Describes these subcommands.
    SlowLogHelp "SLOWLOG|HELP" 2 "", None, Keys::NONE, ABOVE, IN_MULTI | IN_SCRIPT;
    /// Returns the slow commands.
    CommandLogGet "COMMANDLOG|GET" 4 "COUNT SLOW", None, Keys::NONE, ADMIN, IN_MULTI | IN_SCRIPT;
    /// Returns their number.
    CommandLogLen "COMMANDLOG|LEN" 3 "SLOW", None, Keys::NONE, ADMIN, IN_MULTI | IN_SCRIPT;
    /// Forgets them.
    CommandLogReset "COMMANDLOG|RESET" 3 "SLOW", None, Keys::NONE, ADMIN, IN_MULTI | IN_SCRIPT;
    /// Describes these subcommands.
    CommandLogHelp "COMMANDLOG|HELP" 2 "", None, Keys::NONE, ABOVE, IN_MULTI | IN_SCRIPT;
    /// Returns the latest and the longest stall of each cause.
    LatencyLatest "LATENCY|LATEST" 2 "", None, Keys::NONE, ADMIN, IN_MULTI;
    /// Returns the stalls of one cause.
    LatencyHistory "LATENCY|HISTORY" 3 "EVENT", None, Keys::NONE, ADMIN, IN_MULTI;
    /// Forgets stalls.
    LatencyReset "LATENCY|RESET" -2 "[EVENT...]", None, Keys::NONE, ADMIN, IN_MULTI;
    /// Describes the stalls, with advice.
    LatencyDoctor "LATENCY|DOCTOR" 2 "", None, Keys::NONE, ADMIN, IN_MULTI;
    /// Returns how long commands took, as cumulative histograms.
    LatencyHistogram "LATENCY|HISTOGRAM" -2 "[COMMAND...]", None, Keys::NONE, ADMIN, IN_MULTI;
    /// Describes these subcommands.
    LatencyHelp "LATENCY|HELP" 2 "", None, Keys::NONE, ABOVE, IN_MULTI;
    /// Returns the loaded modules.
    ModuleList "MODULE|LIST" 2 "", None, Keys::NONE, ADMIN, IN_MULTI;
    /// Describes these subcommands.
    ModuleHelp "MODULE|HELP" 2 "", None, Keys::NONE, ABOVE, IN_MULTI;
    /// Returns the address of the node that clients should use.
    SentinelAddress "SENTINEL|GET-MASTER-ADDR-BY-NAME" 3 "NAME", None, Keys::NONE, ABOVE, NULL_ARRAY;
    /// Describes that node under each service name.
    SentinelMasters "SENTINEL|MASTERS" 2 "", None, Keys::NONE, ABOVE;
    /// Describes that node.
    SentinelMaster "SENTINEL|MASTER" 3 "NAME", None, Keys::NONE, ABOVE;
    /// Describes the healthy nodes besides that node.
    SentinelReplicas "SENTINEL|REPLICAS" 3 "NAME", None, Keys::NONE, ABOVE;
    /// The former name of `SENTINEL REPLICAS`.
    SentinelSlaves "SENTINEL|SLAVES" 3 "NAME", None, Keys::NONE, ABOVE;
    /// Describes the healthy nodes besides this one.
    SentinelSentinels "SENTINEL|SENTINELS" 3 "NAME", None, Keys::NONE, ABOVE;
    /// Lists the subcommands.
    SentinelHelp "SENTINEL|HELP" 2 "", None, Keys::NONE, ABOVE;
    /// Compiles a script, and returns its SHA-1.
    ScriptLoad "SCRIPT|LOAD" 3 "SCRIPT", None, Keys::NONE, SCRIPTING;
    /// Returns for each script whether the node knows it.
    ScriptExists "SCRIPT|EXISTS" -3 "SHA1...", None, Keys::NONE, SCRIPTING;
    /// Returns the text of a script.
    ScriptShow "SCRIPT|SHOW" 3 "SHA1", None, Keys::NONE, SCRIPTING;
    /// Forgets all scripts.
    ScriptFlush "SCRIPT|FLUSH" -2 "[ASYNC|SYNC]", None, Keys::NONE, SCRIPTING;
    /// Ends the scripts that run and have not written.
    ScriptKill "SCRIPT|KILL" 2 "", None, Keys::NONE, SCRIPTING;
    /// Describes these subcommands.
    ScriptHelp "SCRIPT|HELP" 2 "", None, Keys::NONE, SCRIPTING;
    /// Adds a library, and returns its name.
    FunctionLoad "FUNCTION|LOAD" -3 "[REPLACE] LIBRARY", None, Keys::NONE, SCRIPTING.and(Categories::WRITE), DENY_OOM;
    /// Removes a library.
    FunctionDelete "FUNCTION|DELETE" 3 "NAME", None, Keys::NONE, SCRIPTING.and(Categories::WRITE);
    /// Removes all libraries.
    FunctionFlush "FUNCTION|FLUSH" -2 "[ASYNC|SYNC]", None, Keys::NONE, SCRIPTING.and(Categories::WRITE);
    /// Describes the libraries and their functions.
    FunctionList "FUNCTION|LIST" -2 "[LIBRARYNAME PATTERN] [WITHCODE]", None, Keys::NONE, SCRIPTING;
    /// Reports a function that runs, and how many there are.
    FunctionStats "FUNCTION|STATS" 2 "", None, Keys::NONE, SCRIPTING;
    /// Ends the functions that run and have not written.
    FunctionKill "FUNCTION|KILL" 2 "", None, Keys::NONE, SCRIPTING;
    /// Returns all libraries in a form that can be restored.
    FunctionDump "FUNCTION|DUMP" 2 "", None, Keys::NONE, SCRIPTING;
    /// Adds the libraries of a dump.
    FunctionRestore "FUNCTION|RESTORE" -3 "DUMP [APPEND|REPLACE|FLUSH]", None, Keys::NONE, SCRIPTING.and(Categories::WRITE), DENY_OOM;
    /// Describes these subcommands.
    FunctionHelp "FUNCTION|HELP" 2 "", None, Keys::NONE, SCRIPTING;
    /// Returns the user of the connection.
    AclWhoAmI "ACL|WHOAMI" 2 "", None, Keys::NONE, Categories::SLOW, IN_MULTI;
    /// Lists the categories, or the commands of one.
    AclCat "ACL|CAT" -2 "[CATEGORY]", None, Keys::NONE, Categories::SLOW, IN_MULTI;
    /// Returns a random password.
    AclGenPass "ACL|GENPASS" -2 "[BITS]", None, Keys::NONE, Categories::SLOW, IN_MULTI;
    /// Lists the names of users.
    AclUsers "ACL|USERS" 2 "", None, Keys::NONE, ADMIN, IN_MULTI;
    /// Lists the users with their rules.
    AclList "ACL|LIST" 2 "", None, Keys::NONE, ADMIN, IN_MULTI;
    /// Returns a user's flags and permissions, without the passwords.
    AclGetUser "ACL|GETUSER" 3 "NAME", None, Keys::NONE, ADMIN, IN_MULTI;
    /// Checks whether a user may execute a command.
    AclDryRun "ACL|DRYRUN" -4 "NAME COMMAND [ARGUMENT...]", None, Keys::NONE, ADMIN, IN_MULTI;
    /// Creates or changes a user.
    AclSetUser "ACL|SETUSER" -3 "NAME [RULE...]", None, Keys::NONE, ADMIN;
    /// Removes users.
    AclDelUser "ACL|DELUSER" -3 "NAME...", None, Keys::NONE, ADMIN;
    /// Replaces the users by those of their file.
    AclLoad "ACL|LOAD" 2 "", None, Keys::NONE, ADMIN;
    /// Writes the users to their file.
    AclSave "ACL|SAVE" 2 "", None, Keys::NONE, ADMIN;
    /// Lists the latest refusals of logins and commands.
    AclLog "ACL|LOG" -2 "[COUNT|RESET]", None, Keys::NONE, ADMIN, IN_MULTI;
    /// Describes these subcommands.
    AclHelp "ACL|HELP" 2 "", None, Keys::NONE, ABOVE, IN_MULTI;
}

#[cfg(test)]
mod tests;
