//! Classifies errors by what the sidecar does next.

use std::error::Error;
use std::fmt::{self, Write};

use ringlane_client::ErrorKind;

/// PostgreSQL's messages may quote a whole value.
const MESSAGE_CHARACTERS_MAX: usize = 240;
/// Violations of RESTRICT, and of foreign key, unique and exclusion constraints.
const BETWEEN_ROWS: [&str; 4] = ["23001", "23503", "23505", "23P01"];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// The database will never accept one of the rows.
    Refused,
    /// A row violates a constraint between rows, which another write may satisfy.
    Conflict,
    /// Another transaction holds a lock.
    Locked,
    /// The statement has met a deadlock or its time limit.
    Busy,
    /// A table, a statement, a right or a login is wrong. Only the operator can change that.
    Setup,
    /// The server or the connection is unusable.
    Outage,
}

/// An error with a message of one line.
#[derive(Clone, Debug)]
pub struct Failure {
    pub kind: Kind,
    message: String,
    sqlstate: Option<String>,
    /// The server has replied, but does not fit `target_session_attrs`.
    pub is_of_role: bool,
}

impl Failure {
    pub fn new(kind: Kind, message: impl fmt::Display) -> Self {
        let message = message.to_string().replace(char::is_control, " ");
        Self { kind, message, sqlstate: None, is_of_role: false }
    }

    pub fn of_role(self) -> Self {
        Self { is_of_role: true, ..self }
    }

    /// An error that PostgreSQL has sent, from the given function of its source code.
    pub fn of_server(code: &str, routine: Option<&str>, message: &str) -> Self {
        let message: String = message.chars().take(MESSAGE_CHARACTERS_MAX).collect();
        let kind = match classify(code, routine) {
            Kind::Refused if BETWEEN_ROWS.contains(&code) => Kind::Conflict,
            kind => kind,
        };
        let failure = Self::new(kind, format_args!("{message} (SQLSTATE {code})"));
        Self { sqlstate: Some(code.into()), ..failure }
    }

    pub fn sqlstate(&self) -> Option<&str> {
        self.sqlstate.as_deref()
    }

    /// Attributes a refusal to the statement, so that no row is rejected for it.
    pub fn of_no_row(self) -> Self {
        match self.kind {
            Kind::Refused | Kind::Conflict => Self { kind: Kind::Setup, ..self },
            _ => self,
        }
    }

    /// Puts what has failed before the message.
    pub fn of(self, subject: impl fmt::Display) -> Self {
        let named = Self::new(self.kind, format_args!("{subject}: {self}"));
        Self { sqlstate: self.sqlstate, ..named }
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl Error for Failure {}

impl From<tokio_postgres::Error> for Failure {
    fn from(error: tokio_postgres::Error) -> Self {
        let Some(error) = error.as_db_error() else {
            let mut message = error.to_string();
            if let Some(source) = error.source() {
                let _ = write!(message, ": {source}");
            }
            return Self::new(Kind::Outage, message);
        };
        Self::of_server(error.code().code(), error.routine(), error.message())
    }
}

impl From<pgwire_replication::PgWireError> for Failure {
    fn from(error: pgwire_replication::PgWireError) -> Self {
        Self::new(Kind::Outage, error)
    }
}

impl From<ringlane_client::Error> for Failure {
    fn from(error: ringlane_client::Error) -> Self {
        use ErrorKind::{Invalid, NotAllowed, Unauthenticated, Unsupported};
        let is_setup = matches!(error.kind(), Invalid | NotAllowed | Unauthenticated | Unsupported);
        Self::new(if is_setup { Kind::Setup } else { Kind::Outage }, error)
    }
}

impl From<std::io::Error> for Failure {
    fn from(error: std::io::Error) -> Self {
        Self::new(Kind::Outage, error)
    }
}

fn classify(sqlstate: &str, routine: Option<&str>) -> Kind {
    match (sqlstate.get(..2).unwrap_or_default(), sqlstate) {
        // Data, constraints, a view's check, a trigger's RAISE, and a key too long for its index.
        ("21" | "22" | "23" | "27" | "44" | "45" | "P0", _) | (_, "54000" | "54001") => {
            Kind::Refused
        }
        // Row-level security shares its code with missing privileges.
        (_, "42501") if routine == Some("ExecWithCheckOptions") => Kind::Refused,
        // A serialization failure: the other transaction has changed the row meanwhile.
        (_, "55P03" | "40001") => Kind::Locked,
        // Behind a pooler, another program may have left a statement of the same name.
        ("40" | "55", _) | (_, "57014" | "42P05") => Kind::Busy,
        // Class 25 includes a standby's refusal to write: a new connection may find the primary.
        ("08" | "25" | "53" | "57" | "58" | "XX", _) => Kind::Outage,
        // Applications choose their own codes from the classes that PostgreSQL does not use.
        (class, _) if class >= "6" && !["72", "F0", "HV"].contains(&class) => Kind::Refused,
        _ => Kind::Setup,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_errors_of_a_row_reject_it() {
        for code in ["22021", "23505", "23514", "54000", "P0001", "U0001"] {
            assert_eq!(classify(code, None), Kind::Refused, "{code}");
        }
        // A missing table or right, a deadlock, a timeout, a shutdown, a full disk, a standby.
        for code in
            ["42P01", "42501", "40P01", "57014", "57P01", "53100", "25006", "XX001", "HV000", ""]
        {
            assert_ne!(classify(code, None), Kind::Refused, "{code}");
        }
    }
}
