//! The errors of requests to etcd. No message contains a password or a token.

use std::fmt;

/// Why a request has failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Error {
    /// An option or a file is unusable. The text names the flag and the fix.
    Options(String),
    /// No endpoint has served the request. A write may still have taken effect.
    Unreachable(String),
    /// etcd has refused the request.
    Refused {
        /// The gRPC status code.
        code: i64,
        /// etcd's message.
        message: String,
    },
    /// The reply is not one of etcd's, or is too long.
    Malformed(String),
}

impl Error {
    /// Whether the request has named a lease that does not exist.
    pub(crate) fn is_not_found(&self) -> bool {
        matches!(self, Error::Refused { code: 5, .. })
    }

    /// Whether the request has lacked a current token. Not every such refusal has its own code.
    pub(crate) fn needs_login(&self) -> bool {
        let signs = ["invalid auth token", "user name is empty", "revision of auth store is old"];
        matches!(self, Error::Refused { message, .. } if signs.iter().any(|it| message.contains(it)))
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Error::Options(sentence) => f.write_str(sentence),
            Error::Unreachable(why) => write!(f, "etcd is unreachable: {why}"),
            Error::Refused { message, .. } => write!(f, "etcd refuses the request: {message}"),
            Error::Malformed(why) => write!(f, "etcd's reply is unusable: {why}"),
        }
    }
}

impl std::error::Error for Error {}
