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
    /// What it does to its keys when it is given no options.
    pub access: Access,
    /// The most that any request of it does to them, whatever its options: what permissions go by.
    pub access_max: Access,
    /// Where its keys are.
    pub keys: Keys,
    /// How the replies for several keys are combined.
    pub gather: Gather,
    /// What a user must be allowed to run it.
    pub categories: Categories,
    /// The first release of Ringlane that has it.
    pub since: &'static str,
    /// One line of help.
    pub summary: &'static str,
}

/// What a command does to its keys; it decides how the command is replicated. What asks more of the
/// replicas is greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Access {
    /// It has no keys.
    None,
    /// It changes nothing but the marks of use.
    Read,
    /// It replaces whatever is stored.
    Overwrite,
    /// It changes what is stored, and its result depends on that.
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
    /// The word that says how many more keys follow it; 0 if there is none.
    pub counted: i8,
    /// The option that more keys follow, wherever it stands.
    pub keyword: Option<Keyword>,
}

/// An option that keys follow.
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
    /// The argument behind a subcommand.
    pub const SECOND: Keys = Keys::from(2, 2, 1);
    /// All arguments.
    pub const ALL: Keys = Keys::from(1, -1, 1);

    /// Every `step`th word from `first` to `last`.
    pub const fn from(first: i8, last: i8, step: i8) -> Keys {
        Keys { first, last, step, counted: 0, keyword: None }
    }

    /// As many as the word at this position says, behind it.
    pub const fn counted(position: i8) -> Keys {
        Keys::NONE.and_counted(position)
    }

    /// These, and then as many as the word at this position says.
    #[must_use]
    pub const fn and_counted(self, position: i8) -> Keys {
        Keys { counted: position, ..self }
    }

    /// These, and those behind an option.
    #[must_use]
    pub const fn and_behind(self, keyword: Keyword) -> Keys {
        Keys { keyword: Some(keyword), ..self }
    }

    /// Whether there can be more than one, besides one that gets a result.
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
    /// The sum of their numbers.
    Sum,
    /// A list with one element for each, in order.
    List,
    /// Success if all succeed, otherwise the first failure.
    All,
}

/// A set of categories of commands. Those that Redis has too are called as there.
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
}

impl Categories {
    /// The categories of both.
    #[must_use]
    pub const fn and(self, other: Categories) -> Categories {
        Categories(self.0 | other.0)
    }

    /// These without those of `other`.
    #[must_use]
    pub const fn without(self, other: Categories) -> Categories {
        Categories(self.0 & !other.0)
    }

    /// The category with this name, in whatever case.
    pub fn named(name: &[u8]) -> Option<Categories> {
        let is_it = |(_, known): &&(_, &str)| name.eq_ignore_ascii_case(known.as_bytes());
        Self::NAMES.iter().find(is_it).map(|(category, _)| *category)
    }

    /// Whether all of `other` are among them.
    pub const fn contain(self, other: Categories) -> bool {
        self.0 & other.0 == other.0
    }

    /// The names of those in the set.
    pub fn names(self) -> impl Iterator<Item = &'static str> {
        Self::NAMES.iter().filter(move |(one, _)| self.contain(*one)).map(|(_, name)| *name)
    }
}
