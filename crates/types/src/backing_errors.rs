//! The errors of [backed keys](crate::backing), and the response that carries them.

macro_rules! errors {
    ($($(#[$doc:meta])* $variant:ident = $code:literal, $message:literal;)*) => {
        /// Why a command on a backed key has no ordinary reply. Nodes exchange the codes.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[repr(u8)]
        pub enum BackingError { $($(#[$doc])* $variant = $code,)* }

        impl BackingError {
            /// The error with this code.
            pub const fn from_code(code: u8) -> Option<Self> {
                match code {
                    $($code => Some(Self::$variant),)*
                    _ => None,
                }
            }

            /// The message for clients.
            pub const fn message(self) -> &'static str {
                match self { $(Self::$variant => $message,)* }
            }
        }
    };
}

errors! {
    /// The row must be loaded first. The version is that of a load in progress, or 0. The detail
    /// is the version of an outdated item, if there is one.
    NotCached = 1, "a backed key is not cached: read it first, outside MULTI and scripts; nothing \
        was performed";
    /// The response in the detail holds once the version is committed. The request changed no row.
    UncommittedRead = 2, "a write-through key awaits its commit: try again, or read it outside \
        MULTI and scripts; nothing was performed";
    /// Like `UncommittedRead`, for the request that has written the version.
    UncommittedWrite = 3, "an atomic command cannot wait for a write-through key: write each key \
        with a command of its own, or use write-behind; nothing was performed";
    /// The command does not apply to a backed key.
    Unsupported = 4, "backed keys hold strings only, without leases, stale marks or chosen CAS \
        tokens";
    /// Dirty records take their whole share of the memory.
    BacklogFull = 5, "too many writes wait for the database: check ringlane-store; nothing was \
        performed";
    /// Too many requests wait for loads and commits.
    Overloaded = 6, "too many requests wait for the database; nothing was performed";
    /// The database has refused the write. The detail is its message.
    Rejected = 7, "the database rejected the write";
    /// The row could not be loaded. The detail is the reason.
    LoadFailed = 8, "the row could not be loaded";
    /// No sidecar has loaded the row in time.
    LoadTimeout = 9, "the row was not loaded in time: check ringlane-store; nothing was performed";
    /// The write has not been committed in time, and may still be.
    CommitUnknown = 10, "outcome unknown: the database has not confirmed the write";
    /// The write that a read has found has not been committed in time.
    CommitTimeout = 11, "an earlier write of the key still awaits the database: check \
        ringlane-store; nothing was performed";
    /// A sidecar's command for a key or node that is not backed.
    NotBacked = 12, "no prefix of --backed applies";
    /// The cluster may still be rolled back to a release without backed keys.
    NotFinalized = 13, "backed keys are available after `ringlane cluster finalize`";
    /// The node has not loaded its dirty records yet.
    Loading = 14, "backed keys are unavailable while the node loads its data";
    /// A flush while records are dirty.
    DirtyFlush = 15, "a flush would lose writes that wait for the database: try again once \
        ringlane-store has written them";
    /// A delayed flush, a flush in a transaction or script, or a swap.
    WholeDatabase = 16, "with --backed, database 0 cannot be swapped, and is flushed only at once, \
        outside MULTI and scripts";
    /// MSETNX.
    Conditions = 17, "MSETNX cannot check the rows of backed keys: use SET with NX";
    /// A write to a followed key.
    ReadOnly = 18, "a followed key is read-only: change its row in the database";
    /// A sidecar's declaration that does not fit the node.
    Declaration = 19, "cannot follow these prefixes: through and behind must lie within --backed, \
        follow must lie outside of it, and a node has at most 64 prefixes";
    /// A followed key holds a value that a client has written.
    Occupied = 20, "the key was written before its prefix was followed: delete it to read the row, \
        or follow another prefix";
}

/// The response to a request that has to wait for the database, or has failed because of it.
#[derive(Clone, Copy, Debug)]
pub struct BackingResponse<'s> {
    /// The error for a requester that cannot wait.
    pub error: BackingError,
    /// The version to wait for.
    pub version: u64,
    /// What the error says that it is.
    pub detail: &'s [u8],
}
