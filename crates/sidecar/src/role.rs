//! What `target_session_attrs` demands of a server.
//!
//! libpq checks that only when it connects. A former primary can keep running with old rows, so the
//! sidecar checks it again whenever it relies on what it reads.

use tokio_postgres::{Client, SimpleQueryMessage, SimpleQueryRow};

use crate::failure::{Failure, Kind};

const IS_READ_ONLY: &str = "SHOW transaction_read_only";
const IS_STANDBY: &str = "SELECT pg_catalog.pg_is_in_recovery()";
const CHOICES: &str =
    "database: target_session_attrs must be any, read-write, read-only or primary";

#[derive(Clone, Copy)]
pub enum Role {
    Any,
    ReadWrite,
    ReadOnly,
    Primary,
    /// For a connection of a sidecar that follows tables, whose server accepted writes at first.
    StillWritable,
}

impl Role {
    pub fn parse(text: Option<&str>) -> Result<Self, String> {
        match text {
            None | Some("any") => Ok(Self::Any),
            Some("read-write") => Ok(Self::ReadWrite),
            Some("read-only") => Ok(Self::ReadOnly),
            Some("primary") => Ok(Self::Primary),
            Some(name @ ("standby" | "prefer-standby")) => Err(format!(
                "{CHOICES}, not {name}: a standby cannot store writes, and its rows can be older \
                 than their invalidations (PGTARGETSESSIONATTRS applies unless the URL has a value)"
            )),
            Some(_) => Err(CHOICES.into()),
        }
    }

    /// Fails as in an outage unless the server has this role.
    pub async fn check(self, client: &Client) -> Result<(), Failure> {
        let (query, expected, misfit) = match self {
            Self::Any => return Ok(()),
            Self::ReadWrite | Self::StillWritable => (IS_READ_ONLY, "off", "is read-only"),
            Self::ReadOnly => (IS_READ_ONLY, "on", "is not read-only"),
            Self::Primary => (IS_STANDBY, "f", "is a standby"),
        };
        if first_row(client, query).await?.get(0) == Some(expected) {
            return Ok(());
        }
        let reason = match self {
            Self::StillWritable => "and taken for a former primary",
            _ => "which target_session_attrs does not allow",
        };
        Err(Failure::new(Kind::Outage, format_args!("the server {misfit}, {reason}")))
    }
}

/// Asks a server about itself. Every failure is an outage, so that another server is tried.
pub async fn first_row(client: &Client, query: &str) -> Result<SimpleQueryRow, Failure> {
    let replies = client.simple_query(query).await;
    let replies = replies.map_err(|error| Failure::new(Kind::Outage, Failure::from(error)))?;
    let row = replies.into_iter().find_map(|reply| match reply {
        SimpleQueryMessage::Row(row) => Some(row),
        _ => None,
    });
    row.ok_or_else(|| Failure::new(Kind::Outage, "a query has no result"))
}
