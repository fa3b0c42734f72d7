//! Asks the server that loads the rows how far it is, and checks that it can stream its changes.

use tokio_postgres::Row;
use tokio_postgres::types::Type;

use crate::config::Config;
use crate::connection::{Connection, Query, Value};
use crate::failure::{Failure, Kind};
use crate::follow::catalog::{LIMITS, texts};
use crate::follow::replication::Replication;
use crate::follow::sql;
use crate::retry::within;
use crate::sql::Name;

/// A connection through `database`, which is the way of the loads.
pub struct Server {
    pub connection: Connection,
    slot: String,
    publication: String,
    identity: Query,
    position: Query,
    snapshot: Query,
    fingerprint: Query,
}

pub struct Position {
    /// Every transaction that has committed durably ends at or before this.
    pub flushed: u64,
    /// The WAL that the slot retains; `None` without a slot.
    pub retained_bytes: Option<u64>,
    synchronous_standbys: String,
}

/// The transactions whose changes a load can see.
#[derive(Debug, Default)]
pub struct Snapshot {
    /// All older transactions have ended.
    pub oldest: u64,
    /// This transaction and newer ones have not ended.
    newest: u64,
    running: Vec<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fingerprint {
    pub definition: i64,
    pub membership: i64,
    pub partitions: i64,
}

/// A replication connection, and what it has found on its server.
pub struct Source {
    pub replication: Replication,
    identity: String,
    application_name: String,
}

impl Server {
    pub async fn open(config: &Config) -> Result<Self, Failure> {
        let connection = Connection::open(&config.database, LIMITS).await?;
        let prepare = |text, count: usize| {
            let connection = &connection;
            within(LIMITS.reply(), async move {
                connection.prepare_typed(text, &vec![Type::TEXT; count]).await
            })
        };
        Ok(Self {
            slot: config.following.slot.clone(),
            publication: config.following.publication.clone(),
            identity: prepare(sql::IDENTITY, 0).await?,
            position: prepare(sql::POSITION, 1).await?,
            snapshot: prepare(sql::SNAPSHOT, 0).await?,
            fingerprint: prepare(sql::FINGERPRINT, 2).await?,
            connection,
        })
    }

    /// The value of `server_version_num`.
    pub async fn version(&self) -> Result<i32, Failure> {
        Ok(self.row(&Query::unnamed(sql::VERSION, &[]), &[]).await?.try_get(0)?)
    }

    /// Fails if the server no longer fits `target_session_attrs`.
    pub async fn position(&self) -> Result<Position, Failure> {
        let row = self.connection.in_role(self.row(&self.position, &[&self.slot])).await?;
        Ok(Position {
            flushed: row.try_get::<_, i64>(0)?.cast_unsigned(),
            retained_bytes: row.try_get::<_, Option<i64>>(1)?.map(i64::cast_unsigned),
            synchronous_standbys: row.try_get(2)?,
        })
    }

    /// The position, unless it is wrong or harmful to follow `source`.
    pub async fn position_for(&self, source: &Source) -> Result<Position, Failure> {
        if self.row(&self.identity, &[]).await?.try_get::<_, &str>(0)? != source.identity {
            let message = "database and replication-database lead to different databases";
            return Err(Failure::new(Kind::Setup, message));
        }
        let position = self.position().await?;
        self.connection.primary.check_undisputed()?;
        if is_listed(&position.synchronous_standbys, &source.application_name) {
            let message = "synchronous_standby_names would count the sidecar as a standby: \
                           list the real standbys by name";
            return Err(Failure::new(Kind::Setup, message));
        }
        Ok(position)
    }

    pub async fn snapshot(&self) -> Result<Snapshot, Failure> {
        let row = self.row(&self.snapshot, &[]).await?;
        let snapshot = Snapshot::parse(row.try_get(0)?);
        snapshot.ok_or_else(|| Failure::new(Kind::Outage, "the snapshot is malformed"))
    }

    pub async fn next_transaction(&self) -> Result<u64, Failure> {
        let row = self.row(&Query::unnamed(sql::NEXT_TRANSACTION, &[]), &[]).await?;
        Ok(row.try_get::<_, i64>(0)?.cast_unsigned())
    }

    pub async fn fingerprint(&self, table: &Name) -> Result<Fingerprint, Failure> {
        let row = self.row(&self.fingerprint, &[&table.to_string(), &self.publication]).await?;
        Ok(Fingerprint {
            definition: row.try_get(0)?,
            membership: row.try_get(1)?,
            partitions: row.try_get(2)?,
        })
    }

    /// These queries lock nothing, so they need no transaction for their limits.
    async fn row(&self, query: &Query, values: &[Value<'_>]) -> Result<Row, Failure> {
        let rows = within(LIMITS.reply(), self.connection.query(query, values)).await?;
        rows.into_iter().next().ok_or_else(|| Failure::new(Kind::Outage, "a query has no result"))
    }
}

impl Source {
    /// Fails with all settings and privileges that are missing.
    pub async fn open(config: &Config) -> Result<Self, Failure> {
        let connection = Connection::open(config.replication_database(), LIMITS).await?;
        let text = async |sql| texts(&connection, &Query::unnamed(sql, &[]), &[]).await;
        let (user, identity) = connection
            .limited(async {
                let query = Query::unnamed(sql::SETTINGS_MISSING, &[Type::TEXT]);
                let missing = texts(&connection, &query, &[&config.following.slot]).await?;
                if !missing.is_empty() {
                    return Err(Failure::new(Kind::Setup, missing.join("; ")));
                }
                Ok((text("SELECT session_user::text").await?, text(sql::IDENTITY).await?))
            })
            .await?;
        let endpoint = config.replication_database().endpoint(connection.route);
        let subject = match connection.is_pooled {
            true => "a pooler cannot stream changes, so set replication-database",
            false => "the replication connection",
        };
        let replication = Replication::open(&endpoint, &user.concat()).await;
        Ok(Self {
            replication: replication.map_err(|failure| failure.of(subject))?,
            identity: identity.concat(),
            application_name: endpoint.config.get_application_name().unwrap_or_default().into(),
        })
    }
}

impl Snapshot {
    fn parse(text: &str) -> Option<Self> {
        let mut ids = text.split_terminator([':', ',']).map(|id| id.parse().ok());
        Some(Self {
            oldest: ids.next()??,
            newest: ids.next()??,
            running: ids.collect::<Option<_>>()?,
        })
    }

    /// Whether a committed transaction is visible. The stream has only the low half of its id.
    pub fn shows(&self, xid: u32) -> bool {
        xid.wrapping_sub(self.newest as u32).cast_signed() < 0
            && self.running.iter().all(|&running| running as u32 != xid)
    }
}

/// Whether a value of `synchronous_standby_names` matches an application.
fn is_listed(standbys: &str, application: &str) -> bool {
    let mut names = standbys.split([',', '(', ')']).map(|name| name.trim().trim_matches('"'));
    names.any(|name| name == "*" || name.eq_ignore_ascii_case(application))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn visibility_is_judged_across_the_wraparound() {
        let snapshot = Snapshot::parse("4294967290:4294967302:4294967290,4294967300").unwrap();
        let visible =
            [u32::MAX - 6, u32::MAX - 5, u32::MAX, 3, 4, 5, 6].map(|it| snapshot.shows(it));
        assert_eq!(visible, [true, false, true, true, false, true, false]);
        assert!(Snapshot::parse("7:7:").unwrap().shows(6));
    }
}
