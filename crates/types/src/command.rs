//! Command metadata: each command is described by one row in its protocol's command table.
//!
//! Decoding, permissions, replication, statistics, help and `docs/reference/commands.md` all read
//! the same row, so a command cannot be half defined. Each table is kept next to its protocol's
//! decoder, and adds the data that only that protocol needs.

/// One command of one protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CommandSpec {
    /// Its name on the wire, or in the protocol's specification if it has only a number there.
    pub name: &'static str,
    /// What follows the name: `KEY` in capitals is given by the client, `[...]` can be omitted, `...`
    /// repeats.
    pub arguments: &'static str,
    /// How the command accesses its keys when it has no options.
    pub access: Access,
    /// The strongest access with any options. Permissions are checked against this.
    pub access_max: Access,
    /// Where its keys are.
    pub keys: Keys,
    /// How the replies for several keys are combined.
    pub gather: Gather,
    /// The command's ACL categories.
    pub categories: Categories,
    /// The first release of Ringlane that has it.
    pub since: &'static str,
    /// One line of help.
    pub summary: &'static str,
}

/// How a command accesses its keys, which decides how it is replicated. Greater variants demand
/// more of the replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Access {
    /// The command has no keys.
    None,
    /// The command changes nothing except usage marks.
    Read,
    /// The command replaces whatever is stored.
    Overwrite,
    /// The command changes the stored value, and its result depends on that value.
    Write,
}

/// The positions of a command's keys among its words, the name being 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Keys {
    /// The first key; 0 for none.
    pub first: i8,
    /// The last key; negative positions count from the end.
    pub last: i8,
    /// Distance from one key to the next.
    pub step: i8,
    /// The position of the argument that counts the keys after it (`numkeys`); 0 if none.
    pub counted: i8,
    /// An option, at any position, that is followed by more keys.
    pub keyword: Option<Keyword>,
}

/// An option that is followed by keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Keyword {
    /// `STREAMS`: the first half of all further words.
    Streams,
    /// `STORE` or `STOREDIST`: the next word. It may be left out.
    Store,
}

impl Keys {
    /// No keys.
    pub const NONE: Keys = Keys::from(0, 0, 0);
    /// The first argument.
    pub const FIRST: Keys = Keys::from(1, 1, 1);
    /// The argument after a subcommand.
    pub const SECOND: Keys = Keys::from(2, 2, 1);
    /// All arguments.
    pub const ALL: Keys = Keys::from(1, -1, 1);

    /// Every `step`th word from `first` to `last`.
    pub const fn from(first: i8, last: i8, step: i8) -> Keys {
        Keys { first, last, step, counted: 0, keyword: None }
    }

    /// A key count at `position`, followed by that many keys.
    pub const fn counted(position: i8) -> Keys {
        Keys::NONE.and_counted(position)
    }

    /// Adds a key count at `position`, followed by that many keys.
    #[must_use]
    pub const fn and_counted(self, position: i8) -> Keys {
        Keys { counted: position, ..self }
    }

    /// Adds the keys that follow the option `keyword`.
    #[must_use]
    pub const fn and_behind(self, keyword: Keyword) -> Keys {
        Keys { keyword: Some(keyword), ..self }
    }

    /// Whether there can be several keys, not counting the destination of a `STORE` option.
    pub const fn are_many(self) -> bool {
        self.first != self.last
            || self.counted != 0
            || matches!(self.keyword, Some(Keyword::Streams))
    }

    /// Whether the key positions depend on the arguments.
    pub const fn are_movable(self) -> bool {
        self.counted != 0 || self.keyword.is_some()
    }
}

/// How the per-key replies of a multi-key command are combined into the command's reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Gather {
    /// There is one key, or each key has its own reply.
    Each,
    /// The sum of the integer replies.
    Sum,
    /// An array with one element per key, in order.
    List,
    /// Success if all succeed, otherwise the first failure.
    All,
}

/// A set of ACL categories. Categories that Redis also has use Redis' names.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Categories(u32);

macro_rules! categories {
    ($($(#[$doc:meta])* $constant:ident $name:literal = $bit:literal;)*) => {
        impl Categories {
            $($(#[$doc])* pub const $constant: Categories = Categories(1 << $bit);)*

            /// All categories with their names.
            pub const NAMES: &'static [(Categories, &'static str)] =
                &[$((Categories::$constant, $name),)*];
        }
    };
}

categories! {
    /// Works on keys of any type.
    KEYSPACE "keyspace" = 0;
    /// Reads items.
    READ "read" = 1;
    /// Changes items.
    WRITE "write" = 2;
    /// Works on strings.
    STRING "string" = 3;
    /// Works on strings as arrays of bits.
    BITMAP "bitmap" = 4;
    /// Concerns the connection.
    CONNECTION "connection" = 5;
    /// Publishes or subscribes.
    PUBSUB "pubsub" = 6;
    /// Groups commands.
    TRANSACTION "transaction" = 7;
    /// Concerns the node.
    ADMIN "admin" = 8;
    /// Can harm others: what lists or removes everything.
    DANGEROUS "dangerous" = 9;
    /// Costs the same however much is stored.
    FAST "fast" = 10;
    /// May take long.
    SLOW "slow" = 11;
    /// May wait for other clients.
    BLOCKING "blocking" = 12;
    /// Works on lists.
    LIST "list" = 13;
    /// Works on sets.
    SET "set" = 14;
    /// Works on hashes.
    HASH "hash" = 15;
    /// Works on sorted sets.
    SORTED_SET "sortedset" = 16;
    /// Works on streams.
    STREAM "stream" = 24;
    /// Works on places.
    GEO "geo" = 17;
    /// Works on HyperLogLogs.
    HYPERLOGLOG "hyperloglog" = 18;
    /// Runs or manages scripts and functions.
    SCRIPTING "scripting" = 21;
    /// Works on JSON documents.
    JSON "json" = 25;
    /// Works on Bloom filters.
    BLOOM "bloom" = 26;
}

impl Categories {
    /// The categories of both.
    #[must_use]
    pub const fn and(self, other: Categories) -> Categories {
        Categories(self.0 | other.0)
    }

    /// Returns this set without the categories of `other`.
    #[must_use]
    pub const fn without(self, other: Categories) -> Categories {
        Categories(self.0 & !other.0)
    }

    /// The category with this name, in whatever case.
    pub fn named(name: &[u8]) -> Option<Categories> {
        let is_it = |(_, known): &&(_, &str)| name.eq_ignore_ascii_case(known.as_bytes());
        Self::NAMES.iter().find(is_it).map(|(category, _)| *category)
    }

    /// Whether this set contains all categories of `other`.
    pub const fn contain(self, other: Categories) -> bool {
        self.0 & other.0 == other.0
    }

    /// Returns the names of the categories in the set.
    pub fn names(self) -> impl Iterator<Item = &'static str> {
        Self::NAMES.iter().filter(move |(one, _)| self.contain(*one)).map(|(_, name)| *name)
    }
}
