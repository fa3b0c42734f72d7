//! The single table of memcached's commands: classic text, meta and classic binary.
//!
//! To add a command, add a row here and a match arm in the decoder of its protocol.

use super::categories::{ADMIN, CONNECTION, FLUSH, READ, READ_WRITE, WRITE, WRITE_KEY};
use ringlane_types::command::{Access, CommandSpec, Gather, Keys};

macro_rules! commands {
    ($($(#[doc = $summary:literal])+ $variant:ident $name:literal $arguments:literal,
        $access:ident $(to $most:ident)?, $keys:expr, $categories:expr;)*) => {
        /// A command of memcached, whatever form it comes in.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        #[repr(u8)]
        pub enum MemcachedCommand { $($(#[doc = $summary])+ $variant,)* }

        /// All commands, in the order of [`MemcachedCommand`].
        pub const MEMCACHED_COMMANDS: &[CommandSpec] = &[$(CommandSpec {
            name: text($name),
            arguments: $arguments,
            access: Access::$access,
            access_max: match [$(Access::$most)?].as_slice() {
                [most] => *most,
                _ => Access::$access,
            },
            keys: $keys,
            gather: Gather::Each,
            categories: $categories,
            since: "0.1",
            summary: concat!($($summary),+).trim_ascii(),
        },)*];

        impl MemcachedCommand {
            /// The command with this name.
            #[inline]
            pub fn named(name: &[u8]) -> Option<Self> {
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

impl MemcachedCommand {
    /// The command's row in the table.
    pub fn spec(self) -> &'static CommandSpec {
        &MEMCACHED_COMMANDS[self as usize]
    }
}

commands! {
    /// Returns the values of keys.
    Get b"get" "KEY...", Read, Keys::ALL, READ;
    /// Returns the values of keys with their CAS tokens.
    Gets b"gets" "KEY...", Read, Keys::ALL, READ;
    /// Returns the values of keys and gives them a new expiry time.
    Gat b"gat" "EXPTIME KEY...", Write, Keys::from(2, -1, 1), READ_WRITE;
    /// Returns the values of keys with their CAS tokens and gives them a new expiry time.
    Gats b"gats" "EXPTIME KEY...", Write, Keys::from(2, -1, 1), READ_WRITE;
    /// Stores a value.
    Set b"set" "KEY FLAGS EXPTIME BYTES [noreply]", Overwrite to Write, Keys::FIRST, WRITE;
    /// Stores a value if the key has none.
    Add b"add" "KEY FLAGS EXPTIME BYTES [noreply]", Write, Keys::FIRST, WRITE;
    /// Stores a value if the key has one.
    Replace b"replace" "KEY FLAGS EXPTIME BYTES [noreply]", Write, Keys::FIRST, WRITE;
    /// Appends to a value.
    Append b"append" "KEY FLAGS EXPTIME BYTES [noreply]", Write, Keys::FIRST, WRITE;
    /// Prepends to a value.
    Prepend b"prepend" "KEY FLAGS EXPTIME BYTES [noreply]", Write, Keys::FIRST, WRITE;
    /// Stores a value if the item still has the given CAS token.
    Cas b"cas" "KEY FLAGS EXPTIME BYTES TOKEN [noreply]", Write, Keys::FIRST, WRITE;
    /// Removes an item.
    Delete b"delete" "KEY [noreply]", Write, Keys::FIRST, WRITE_KEY;
    /// Adds to a decimal number; it wraps at 2^64.
    Incr b"incr" "KEY DELTA [noreply]", Write, Keys::FIRST, WRITE;
    /// Subtracts from a decimal number, down to 0.
    Decr b"decr" "KEY DELTA [noreply]", Write, Keys::FIRST, WRITE;
    /// Gives an item a new expiry time.
    Touch b"touch" "KEY EXPTIME [noreply]", Write, Keys::FIRST, WRITE_KEY;
    /// Meta get: a value or facts about it, touch, leases.
    MetaGet b"mg" "KEY FLAG...", Read to Write, Keys::FIRST, READ_WRITE;
    /// Meta set: every way to store a value.
    MetaSet b"ms" "KEY BYTES FLAG...", Overwrite to Write, Keys::FIRST, WRITE;
    /// Meta delete: removes, empties or invalidates an item.
    MetaDelete b"md" "KEY FLAG...", Write, Keys::FIRST, WRITE_KEY;
    /// Meta arithmetic: adds to or subtracts from a decimal number.
    MetaArithmetic b"ma" "KEY FLAG...", Write, Keys::FIRST, WRITE;
    /// Describes an item for people.
    MetaDebug b"me" "KEY", Read, Keys::FIRST, READ;
    /// Does nothing; its reply shows that all earlier ones have arrived.
    MetaNoop b"mn" "", None, Keys::NONE, CONNECTION;
    /// Does nothing; its reply follows those of all earlier requests (binary only).
    Noop b"noop" "", None, Keys::NONE, CONNECTION;
    /// Reports the version of memcached that is followed.
    Version b"version" "", None, Keys::NONE, CONNECTION;
    /// Closes the connection.
    Quit b"quit" "", None, Keys::NONE, CONNECTION;
    /// Sets how many replicas must agree to the requests of this connection. Not a command of memcached.
    Consistency b"consistency" "one|quorum|all|stale|default [noreply]", None, Keys::NONE, CONNECTION;
    /// Reports statistics, or resets them.
    Stats b"stats" "[NAME [ARGUMENT...]]", None, Keys::NONE, ADMIN;
    /// Invalidates all items, now or later.
    FlushAll b"flush_all" "[DELAY] [noreply]", None, Keys::NONE, FLUSH;
    /// Sets how much is logged.
    Verbosity b"verbosity" "LEVEL [noreply]", None, Keys::NONE, ADMIN;
    /// Changes the memory for items.
    CacheMemlimit b"cache_memlimit" "MEBIBYTES [noreply]", None, Keys::NONE, ADMIN;
    /// Stops the server, where that is enabled.
    Shutdown b"shutdown" "[graceful]", None, Keys::NONE, ADMIN;
    /// Sets what memcached's segmented LRU would do.
    Lru b"lru" "mode|temp_ttl|tune ARGUMENT...", None, Keys::NONE, ADMIN;
    /// Lists keys, or sets what memcached's crawler would do.
    LruCrawler b"lru_crawler" "metadump|mgdump|crawl|... [ARGUMENT]", None, Keys::NONE, ADMIN;
    /// Moves a page from one slab class to another, or sets when that happens by itself.
    Slabs b"slabs" "reassign|automove ARGUMENT...", None, Keys::NONE, ADMIN;
    /// Turns the connection into a stream of log lines.
    Watch b"watch" "[STREAM...] [match=PATTERN] [user=NAME]", None, Keys::NONE, ADMIN;
    /// Loads the TLS certificates again.
    RefreshCerts b"refresh_certs" "", None, Keys::NONE, ADMIN;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_command_finds_its_own_row_by_its_name() {
        for spec in MEMCACHED_COMMANDS {
            let command = MemcachedCommand::named(spec.name.as_bytes()).expect(spec.name);
            assert_eq!(command.spec(), spec);
        }
    }

    #[test]
    fn commands_with_keys_say_what_they_do_to_them() {
        for spec in MEMCACHED_COMMANDS {
            let has_keys = spec.keys != Keys::NONE;
            assert_eq!(has_keys, spec.access != Access::None, "{}", spec.name);
            assert_eq!(has_keys, spec.arguments.contains("KEY"), "{}", spec.name);
        }
    }
}
