//! The errors of the client.

use std::fmt;
use std::sync::Arc;

/// The result of a request.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// Any error, as a loader returns it.
pub type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// The class of an [`Error`].
///
/// Among the [transient](Error::is_transient) kinds, only [`OutcomeUnknown`](Self::OutcomeUnknown)
/// means that a write may have been executed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ErrorKind {
    /// The URL, a setting or the request is invalid.
    Invalid,
    /// No node could be reached, or the node did not execute the request.
    Unavailable,
    /// No reply arrived in time.
    Timeout,
    /// A write was sent, and may or may not have been executed.
    OutcomeUnknown,
    /// Too few replicas responded.
    QuorumNotReached,
    /// No pooled connection became free in time.
    PoolExhausted,
    /// The circuit breakers of all nodes are open.
    CircuitOpen,
    /// The client has too many requests or loads in progress.
    Overloaded,
    /// The login is missing or wrong.
    Unauthenticated,
    /// The server's configuration or the user's rights forbid the request.
    NotAllowed,
    /// The server is too old for the request, or this build lacks a Cargo feature.
    Unsupported,
    /// A value or a reply exceeds a limit.
    TooLarge,
    /// The server's memory is full.
    OutOfMemory,
    /// The version that a write requires does not match.
    Conflict,
    /// The value of a counter is not a number.
    NotNumeric,
    /// A value cannot be converted from or to the requested type.
    Conversion,
    /// A reply is malformed.
    Protocol,
    /// The TLS session failed.
    Tls,
    /// A Redis command returned an error, whose text is the message.
    Command,
    /// The loader of `get_or_load` failed. Its error is the source.
    Loader,
    /// The client's runtime has shut down.
    Closed,
    /// The key holds another type than the command takes, such as a set.
    WrongType,
}

/// A failure with its class, its message and possibly its cause. Clones are cheap.
#[derive(Clone, Debug)]
pub struct Error(Arc<Details>);

#[derive(Debug)]
struct Details {
    kind: ErrorKind,
    message: String,
    source: Option<BoxError>,
}

impl Error {
    /// An error without a cause.
    #[cold]
    pub fn new(kind: ErrorKind, message: impl Into<String>) -> Self {
        Self(Arc::new(Details { kind, message: message.into(), source: None }))
    }

    /// An error that wraps `source` and has its message.
    #[cold]
    pub fn caused_by(kind: ErrorKind, source: impl Into<BoxError>) -> Self {
        let source = source.into();
        Self(Arc::new(Details { kind, message: source.to_string(), source: Some(source) }))
    }

    /// The class of the error.
    pub fn kind(&self) -> ErrorKind {
        self.0.kind
    }

    /// Whether the cache is down or overloaded, so that the same request may succeed later.
    pub fn is_transient(&self) -> bool {
        use ErrorKind::*;
        matches!(
            self.kind(),
            Unavailable
                | Timeout
                | OutcomeUnknown
                | QuorumNotReached
                | PoolExhausted
                | CircuitOpen
                | Overloaded
        )
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.message)
    }
}

impl std::error::Error for Error {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        self.0.source.as_deref().map(|source| source as _)
    }
}

impl From<std::io::Error> for Error {
    fn from(error: std::io::Error) -> Self {
        Self::caused_by(ErrorKind::Unavailable, error)
    }
}
