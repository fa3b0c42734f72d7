//! The single table of opcodes, flags and statuses of the compact binary protocol.
//!
//! The decoder, the encoder and the client use this table, and a test compares it row by row with
//! `docs/reference/protocol.md`. To add a command, add a line here and its operation in the
//! decoder's `operation` module.

use crate::categories::{ADMIN, CONNECTION, FLUSH, READ, READ_KEY, READ_WRITE, WRITE, WRITE_KEY};
use ringlane_types::call::KeyCommand;
use ringlane_types::command::{Access, CommandSpec, Gather, Keys};
use ringlane_types::key::{KEY_BYTES_MAX, MEMCACHED_KEY_BYTES_MAX};

/// Version of the protocol that HELLO announces. Changes that an old client would misinterpret
/// raise it; new opcodes, statuses and HELLO tags do not.
pub const PROTOCOL_VERSION: u16 = 1;

/// Bytes of the fixed header of requests and responses.
pub const HEADER_BYTES: usize = 12;

/// Bytes of the head of an MSET entry.
pub const ENTRY_HEAD_BYTES: usize = 8;

/// Longest HELLO request value, in bytes; a longer one is INVALID.
pub const HELLO_BYTES_MAX: u32 = 4096;

/// Codes reserved for messages between nodes.
pub const NODE_TO_NODE: std::ops::RangeInclusive<u8> = 0xe0..=0xef;

/// Flags of a request. The lower four announce fields, in this order; the upper four never do, so a
/// server knows the length of a frame even if it does not know all flags.
pub mod request_flags {
    /// Client flags follow, u32.
    pub const CLIENT_FLAGS: u8 = 0x01;
    /// A time to live follows, in milliseconds, u64; 0 means forever.
    pub const TTL: u8 = 0x02;
    /// A version (CAS token) to compare follows, u64.
    pub const VERSION: u8 = 0x04;
    /// A consistency follows, u8.
    pub const CONSISTENCY: u8 = 0x08;
    /// All flags that announce fields.
    pub const FIELDS: u8 = 0x0f;
    /// Also return the version and the TTL.
    pub const DETAILS: u8 = 0x10;
    /// One reply for all entries: the number of successes, and the first failure.
    pub const SUMMARY: u8 = 0x20;
    /// The reply may be sent before the replies to earlier requests.
    pub const ANY_ORDER: u8 = 0x40;
    /// No reply to a read that misses or a write that succeeds.
    pub const QUIET: u8 = 0x80;
}

/// Flags of a response. The lower four announce fields, in this order.
pub mod response_flags {
    /// Client flags follow, u32. Omitted if they are 0.
    pub const CLIENT_FLAGS: u8 = 0x01;
    /// The remaining time follows, in milliseconds, u64. Omitted for items that never expire.
    pub const TTL: u8 = 0x02;
    /// The version (CAS token) follows, u64.
    pub const VERSION: u8 = 0x04;
    /// The position in the request's entries follows, from 0, u32.
    pub const INDEX: u8 = 0x08;
    /// All flags that announce fields.
    pub const FIELDS: u8 = 0x0f;
    /// More replies to this request follow.
    pub const MORE: u8 = 0x10;
    /// The item was read without a quorum, and may be outdated.
    pub const STALE: u8 = 0x20;
    /// LEASE_GET: this client holds the lease.
    pub const WON: u8 = 0x40;
    /// LEASE_GET: the item has been marked stale.
    pub const MARKED: u8 = 0x80;
}

/// Optional parts of the protocol. HELLO's request has those that the client wants, and its reply
/// those that the server has.
pub mod features {
    /// LEASE_GET and MARK_STALE.
    pub const LEASES: u32 = 1;
    /// TRACKED_GET and the INVALIDATE push.
    pub const TRACKING: u32 = 2;
    /// The TOPOLOGY push, for clients that want it.
    pub const TOPOLOGY_PUSH: u32 = 4;
    /// CORE.
    pub const CORE: u32 = 8;
    /// For clients that want them: statuses that say whether a failed request had an effect, and
    /// the client flags of an empty item in every reply that finds it.
    pub const OUTCOMES: u32 = 16;
    /// Host names in HELLO's reply.
    pub const HOST_NAMES: u32 = 32;
    /// All features for applications.
    pub const ALL: u32 = 63;
    /// The WORK commands and push, on a node with backed keys.
    pub const BACKING: u32 = 64;
    /// WORK_FOLLOW, WORK_INVALIDATE and the conditions of writes, for sidecars.
    pub const FOLLOWING: u32 = 128;
    /// WORK_AUDIT, for sidecars.
    pub const AUDIT: u32 = 256;
    /// The timeline in WORK_FOLLOW, for sidecars.
    pub const TIMELINES: u32 = 512;
}

/// In the consistency field of a request: the reply must report how many replicas agreed.
pub const COUNT_REPLICAS: u8 = 0x80;

/// Bytes of the fields that the lower four flags of a request announce.
pub(super) const REQUEST_FIELD_BYTES: [u8; 16] = field_bytes([4, 8, 8, 1]);

/// Bytes of the fields that the lower four flags of a response announce.
pub(super) const RESPONSE_FIELD_BYTES: [u8; 16] = field_bytes([4, 8, 8, 4]);

const fn field_bytes(sizes: [u8; 4]) -> [u8; 16] {
    let mut table = [0; 16];
    let mut flags = 0;
    while flags < 16 {
        let mut field = 0;
        while field < 4 {
            if flags >> field & 1 == 1 {
                table[flags] += sizes[field];
            }
            field += 1;
        }
        flags += 1;
    }
    table
}

/// The rules for frames of one opcode.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OpcodeSpec {
    /// The opcode.
    pub opcode: Opcode,
    /// The protocol-independent description, including the name in the specification.
    pub command: CommandSpec,
    /// Shortest key in bytes.
    pub key_bytes_min: u16,
    /// Longest key in bytes; 0 if it takes none.
    pub key_bytes_max: u16,
    /// Shortest value in bytes.
    pub value_bytes_min: u32,
    /// Longest value in bytes; 0 if it takes none. Stores also have the item size limit.
    pub value_bytes_max: u32,
    /// Request flags that are accepted.
    pub flags_allowed: u8,
    /// Request flags that must be set.
    pub flags_needed: u8,
    /// Which outcomes a quiet request suppresses.
    pub kind: Kind,
}

/// The category of a command, which determines what its quiet form suppresses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Reads an item: a quiet miss has no reply.
    Read,
    /// Changes an item without carrying a value: a quiet success has no reply.
    Write,
    /// A write that carries the value to be stored.
    Store,
    /// Entries that are reads.
    ReadMany,
    /// Entries that are stores.
    StoreMany,
    /// Entries that are keys to change.
    WriteMany,
    /// Runs a function of the shard.
    Call(KeyCommand),
    /// Concerns the connection or the node.
    Node,
    /// A sidecar's report on one key: a quiet success has no reply.
    Report,
}

use Kind::{Call, Node, Read, ReadMany, Report, Store, StoreMany, Write, WriteMany};
use request_flags::{ANY_ORDER, CLIENT_FLAGS, CONSISTENCY, DETAILS, QUIET, SUMMARY, TTL, VERSION};

/// Flags that every command on keys allows.
const KEYED: u8 = CONSISTENCY | DETAILS | ANY_ORDER | QUIET;
const ANY_VALUE: u32 = u32::MAX;

macro_rules! opcodes {
    ($(#[doc = $summary:literal] $variant:ident $name:literal = $code:literal, $kind:expr,
        access $access:ident $(to $most:ident)?, in $categories:ident,
        key $key:expr, value $value:expr, allowed $allowed:expr, needed $needed:expr;)*) => {
        /// A command of the protocol.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
        #[repr(u8)]
        pub enum Opcode { $(#[doc = $summary] $variant = $code,)* }

        /// All commands, by ascending code.
        pub const OPCODES: &[OpcodeSpec] = &[$(OpcodeSpec {
            opcode: Opcode::$variant,
            command: CommandSpec {
                name: $name,
                arguments: keys($kind, $value.1).1,
                access: Access::$access,
                access_max: match [$(Access::$most)?].as_slice() {
                    [most] => *most,
                    _ => Access::$access,
                },
                keys: keys($kind, $value.1).0,
                gather: Gather::Each,
                categories: $categories,
                since: "0.1",
                summary: $summary.trim_ascii(),
            },
            key_bytes_min: $key.0,
            key_bytes_max: $key.1,
            value_bytes_min: $value.0,
            value_bytes_max: $value.1,
            flags_allowed: $allowed | $needed,
            flags_needed: $needed,
            kind: $kind,
        },)*];
    };
}

/// The key positions of a frame of this kind, and its argument synopsis.
const fn keys(kind: Kind, value_bytes_max: u32) -> (Keys, &'static str) {
    match kind {
        Node => (Keys::NONE, ""),
        Read | Call(_) => (Keys::FIRST, "KEY"),
        Write | Report if value_bytes_max == 0 => (Keys::FIRST, "KEY"),
        Write | Report => (Keys::FIRST, "KEY [VALUE]"),
        Store => (Keys::FIRST, "KEY VALUE"),
        ReadMany | WriteMany => (Keys::ALL, "KEY..."),
        StoreMany => (Keys::from(1, -1, 2), "KEY VALUE..."),
    }
}

const NO_KEY: (u16, u16) = (0, 0);
const KEY: (u16, u16) = (1, KEY_BYTES_MAX as u16);
const KEY_IF_ANY: (u16, u16) = (0, MEMCACHED_KEY_BYTES_MAX as u16);
const NO_VALUE: (u32, u32) = (0, 0);
const VALUE: (u32, u32) = (0, ANY_VALUE);
const ENTRIES: (u32, u32) = (1, ANY_VALUE);
/// Nothing, an amount, or an amount and an initial number.
const NUMBERS: (u32, u32) = (0, 16);

opcodes! {
    /// Describes the server, for clients that route keys to cores.
    Hello "HELLO" = 0x82, Node, access None, in CONNECTION,
        key NO_KEY, value (0, HELLO_BYTES_MAX), allowed 0, needed 0;
    /// Does nothing; its reply follows those of all earlier requests.
    Noop "NOOP" = 0x83, Node, access None, in CONNECTION,
        key NO_KEY, value NO_VALUE, allowed 0, needed 0;
    /// Selects the database of all later requests.
    Select "SELECT" = 0x84, Node, access None, in CONNECTION,
        key NO_KEY, value (1, 1), allowed 0, needed 0;
    /// Moves the connection to a core.
    Core "CORE" = 0x85, Node, access None, in CONNECTION,
        key NO_KEY, value (2, 2), allowed 0, needed 0;
    /// Reads a value.
    Get "GET" = 0x88, Read, access Read, in READ,
        key KEY, value NO_VALUE, allowed KEYED, needed 0;
    /// Reads several values.
    Mget "MGET" = 0x89, ReadMany, access Read, in READ,
        key NO_KEY, value ENTRIES, allowed KEYED, needed 0;
    /// Reads a value and gives it a new expiry time.
    Gat "GAT" = 0x8a, Read, access Write, in READ_WRITE,
        key KEY, value NO_VALUE, allowed KEYED, needed TTL;
    /// Reports whether an item exists; not a use of it.
    Exists "EXISTS" = 0x8b, Read, access Read, in READ_KEY,
        key KEY, value NO_VALUE, allowed KEYED, needed 0;
    /// Returns the remaining TTL of an item; not a use of it.
    Ttl "TTL" = 0x8c, Read, access Read, in READ_KEY,
        key KEY, value NO_VALUE, allowed KEYED, needed 0;
    /// Reads a value, and takes a lease if it is missing, stale or about to expire.
    LeaseGet "LEASE_GET" = 0x8d, Read, access Write, in READ_WRITE,
        key KEY, value (0, 8), allowed CONSISTENCY | ANY_ORDER | VERSION, needed TTL;
    /// Reads a value, and asks for an invalidation when it changes.
    TrackedGet "TRACKED_GET" = 0x8e, Read, access Read, in READ,
        key KEY, value NO_VALUE, allowed CONSISTENCY | DETAILS | ANY_ORDER, needed 0;
    /// Stores a value.
    Set "SET" = 0x90, Store, access Overwrite to Write, in WRITE,
        key KEY, value VALUE, allowed KEYED | CLIENT_FLAGS | TTL | VERSION, needed 0;
    /// Stores several values.
    Mset "MSET" = 0x91, StoreMany, access Overwrite to Write, in WRITE,
        key NO_KEY, value ENTRIES, allowed KEYED | SUMMARY, needed 0;
    /// Stores a value if there is none.
    Add "ADD" = 0x92, Store, access Write, in WRITE,
        key KEY, value VALUE, allowed KEYED | CLIENT_FLAGS | TTL, needed 0;
    /// Stores a value if there is one.
    Replace "REPLACE" = 0x93, Store, access Write, in WRITE,
        key KEY, value VALUE, allowed KEYED | CLIENT_FLAGS | TTL | VERSION, needed 0;
    /// Appends to a value.
    Append "APPEND" = 0x94, Store, access Write, in WRITE,
        key KEY, value VALUE, allowed KEYED | VERSION, needed 0;
    /// Prepends to a value.
    Prepend "PREPEND" = 0x95, Store, access Write, in WRITE,
        key KEY, value VALUE, allowed KEYED | VERSION, needed 0;
    /// Stores a value if the item still has the given version.
    Cas "CAS" = 0x96, Store, access Write, in WRITE,
        key KEY, value VALUE, allowed KEYED | CLIENT_FLAGS | TTL, needed VERSION;
    /// Marks an item stale, so that the next LEASE_GET wins its lease.
    MarkStale "MARK_STALE" = 0x97, Write, access Write, in WRITE_KEY,
        key KEY, value NO_VALUE, allowed CONSISTENCY | ANY_ORDER | QUIET | TTL | VERSION, needed 0;
    /// Removes an item.
    Delete "DELETE" = 0x98, Write, access Write, in WRITE_KEY,
        key KEY, value NO_VALUE, allowed KEYED | VERSION, needed 0;
    /// Adds to a decimal number.
    Incr "INCR" = 0x99, Write, access Write, in WRITE,
        key KEY, value NUMBERS, allowed KEYED | TTL | VERSION, needed 0;
    /// Subtracts from a decimal number, down to 0.
    Decr "DECR" = 0x9a, Write, access Write, in WRITE,
        key KEY, value NUMBERS, allowed KEYED | TTL | VERSION, needed 0;
    /// Gives an item a new expiry time; counts as a use of it.
    Touch "TOUCH" = 0x9b, Write, access Write, in WRITE_KEY,
        key KEY, value NO_VALUE, allowed KEYED, needed TTL;
    /// Gives an item a new expiry time; not a use of it.
    Expire "EXPIRE" = 0x9c, Write, access Write, in WRITE_KEY,
        key KEY, value NO_VALUE, allowed KEYED, needed TTL;
    /// Removes an item's expiry time; not a use of it.
    Persist "PERSIST" = 0x9d, Write, access Write, in WRITE_KEY,
        key KEY, value NO_VALUE, allowed KEYED, needed 0;
    /// Removes several items.
    Mdelete "MDELETE" = 0x9e, WriteMany, access Write, in WRITE_KEY,
        key NO_KEY, value ENTRIES, allowed KEYED | SUMMARY, needed 0;
    /// Reads a value and removes the item.
    GetDel "GETDEL" = 0x9f, Call(KeyCommand::GetDel), access Write, in WRITE,
        key KEY, value NO_VALUE, allowed KEYED, needed 0;
    /// Invalidates everything, now or later.
    Flush "FLUSH" = 0xa0, Node, access None, in FLUSH,
        key NO_KEY, value NO_VALUE, allowed TTL | QUIET, needed 0;
    /// Returns statistics, one reply each.
    Stats "STATS" = 0xa1, Node, access None, in ADMIN,
        key KEY_IF_ANY, value NO_VALUE, allowed 0, needed 0;
    /// Hands this core's dirty records and loads to a sidecar.
    WorkTake "WORK_TAKE" = 0xa8, Node, access None, in ADMIN,
        key NO_KEY, value (5, 5), allowed 0, needed 0;
    /// Reports that the database has committed a version.
    WorkDone "WORK_DONE" = 0xa9, Report, access Write, in ADMIN,
        key KEY, value (0, 16), allowed ANY_ORDER | QUIET | TTL, needed VERSION;
    /// Reports that the database has refused a write or a load.
    WorkReject "WORK_REJECT" = 0xaa, Report, access Write, in ADMIN,
        key KEY, value (0, 65535), allowed ANY_ORDER | QUIET, needed VERSION;
    /// Delivers the result of a load.
    WorkFill "WORK_FILL" = 0xab, Report, access Write, in ADMIN,
        key KEY, value (1, ANY_VALUE), allowed ANY_ORDER | QUIET | CLIENT_FLAGS | TTL, needed VERSION;
    /// Declares to this core the prefixes whose changes a sidecar follows.
    WorkFollow "WORK_FOLLOW" = 0xac, Node, access None, in ADMIN,
        key NO_KEY, value (0, 16384), allowed 0, needed 0;
    /// Reports that a row has changed.
    WorkInvalidate "WORK_INVALIDATE" = 0xad, Report, access Write, in ADMIN,
        key KEY, value NO_VALUE, allowed ANY_ORDER | QUIET, needed 0;
    /// Reports that a write was computed from an outdated row.
    WorkConflict "WORK_CONFLICT" = 0xae, Report, access Write, in ADMIN,
        key KEY, value (8, 8), allowed ANY_ORDER | QUIET, needed VERSION;
    /// Lets a sidecar compare this core's copies of rows with the database.
    WorkAudit "WORK_AUDIT" = 0xaf, Node, access None, in ADMIN,
        key NO_KEY, value (1, 16384), allowed 0, needed 0;
}

const BY_CODE: [u8; 128] = {
    let mut table = [u8::MAX; 128];
    let mut position = 0;
    while position < OPCODES.len() {
        table[OPCODES[position].opcode as usize - 128] = position as u8;
        position += 1;
    }
    table
};

impl Opcode {
    /// The command with this code.
    pub fn from_code(code: u8) -> Option<Opcode> {
        OpcodeSpec::of_code(code).map(|spec| spec.opcode)
    }

    /// The rules for this opcode's frames.
    pub fn spec(self) -> &'static OpcodeSpec {
        &OPCODES[BY_CODE[self as usize - 128] as usize]
    }
}

impl OpcodeSpec {
    /// The rules of the command with this code.
    #[inline]
    pub(super) fn of_code(code: u8) -> Option<&'static OpcodeSpec> {
        let position = *BY_CODE.get((code as usize).wrapping_sub(128))?;
        OPCODES.get(position as usize)
    }
}

macro_rules! statuses {
    ($($(#[$doc:meta])* $variant:ident $name:literal = $code:literal;)*) => {
        /// The outcome a response reports.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
        #[repr(u8)]
        pub enum Status { $($(#[$doc])* $variant = $code,)* }

        /// All statuses with their names, by ascending code.
        pub const STATUSES: &[(Status, &str)] = &[$((Status::$variant, $name),)*];

        impl Status {
            /// The status with this code.
            pub fn from_code(code: u8) -> Option<Status> {
                match code {
                    $($code => Some(Status::$variant),)*
                    _ => None,
                }
            }
        }
    };
}

statuses! {
    /// Done, or found.
    Ok "OK" = 0x00;
    /// No such item.
    NotFound "NOT_FOUND" = 0x01;
    /// The item has a version other than the given one.
    Exists "EXISTS" = 0x02;
    /// The condition of the store does not hold.
    NotStored "NOT_STORED" = 0x03;
    /// The value is not an unsigned 64-bit decimal number.
    NonNumeric "NON_NUMERIC" = 0x04;
    /// Larger than the item size limit; a SET or MSET has removed the old value.
    TooLarge "TOO_LARGE" = 0x05;
    /// No free memory, and nothing can be evicted.
    OutOfMemory "OUT_OF_MEMORY" = 0x06;
    /// The server does not know the opcode. From here on the value is a message for people.
    UnknownOpcode "UNKNOWN_OPCODE" = 0x40;
    /// The frame violates a rule of its opcode.
    Invalid "INVALID" = 0x41;
    /// The configuration does not allow it.
    NotAllowed "NOT_ALLOWED" = 0x42;
    /// The client has not logged in, or not with the password of a user.
    Unauthenticated "UNAUTHENTICATED" = 0x43;
    /// Too few replicas responded in time for the requested consistency.
    QuorumNotReached "QUORUM_NOT_REACHED" = 0x50;
    /// The owner of the key is unreachable or did not respond in time.
    Unavailable "UNAVAILABLE" = 0x51;
    /// The request has certainly had no effect; only with [`features::OUTCOMES`].
    NotExecuted "NOT_PERFORMED" = 0x52;
    /// The request may or may not have taken effect; only with [`features::OUTCOMES`].
    OutcomeUnknown "OUTCOME_UNKNOWN" = 0x53;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn opcodes_have_the_high_bit_and_leave_the_other_protocols_their_first_byte() {
        for spec in OPCODES {
            let code = spec.opcode as u8;
            assert!(code >= 0x82, "{} would start another protocol", spec.command.name);
            assert!(!NODE_TO_NODE.contains(&code), "{} is a code between nodes", spec.command.name);
            assert_eq!(Opcode::from_code(code), Some(spec.opcode));
            assert_eq!(spec.opcode.spec(), spec);
        }
        assert!(OPCODES.windows(2).all(|pair| pair[0].opcode < pair[1].opcode));
        for code in 0..=u8::MAX {
            let known = OPCODES.iter().any(|spec| spec.opcode as u8 == code);
            assert_eq!(Opcode::from_code(code).is_some(), known, "{code:#x}");
        }
    }

    #[test]
    fn only_entries_are_summed_up_and_flags_needed_are_allowed() {
        for spec in OPCODES {
            let sums = spec.flags_allowed & SUMMARY != 0;
            assert!(!sums || matches!(spec.kind, StoreMany | WriteMany), "{}", spec.command.name);
            assert_eq!(spec.flags_needed & !spec.flags_allowed, 0, "{}", spec.command.name);
        }
    }

    #[test]
    fn announced_fields_add_up() {
        assert_eq!(REQUEST_FIELD_BYTES[0], 0);
        assert_eq!(REQUEST_FIELD_BYTES[0b0101], 12);
        assert_eq!(REQUEST_FIELD_BYTES[0b1111], 21);
        assert_eq!(RESPONSE_FIELD_BYTES[0b1111], 24);
    }
}
