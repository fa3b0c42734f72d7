//! A connection to PostgreSQL, either direct or through a pooler.
//!
//! A pooler may give each transaction another server process, which other programs use too. A
//! *pooled* connection therefore leaves nothing in the session: it sets its time limits in each
//! transaction, and uses unnamed statements. A direct one saves those round trips and plans.
//!
//! The limits are also sent as startup options, which a pooler refuses or drops. A connection is
//! direct only if its server process was started with them.

use std::time::Duration;

use futures_util::future::join;
use tokio_postgres::types::{ToSql, Type};
use tokio_postgres::{Client, Row, SimpleQueryMessage, Statement};

use crate::connector::{Connected, Connector, Route, SocketTask};
use crate::failure::{Failure, Kind};
use crate::primary::{Candidate, Standing, Tracker};
use crate::retry::within;
use crate::role::Role;

/// How long after a statement's time limit the server must have reported it.
const GRACE: Duration = Duration::from_secs(5);

/// Whether the connection is direct, and its default isolation level.
const PROPERTIES: &str =
    "SELECT source = 'client', current_setting('default_transaction_isolation')
    FROM pg_settings WHERE name = 'lock_timeout'";
/// Lists the statements that the driver has prepared in this transaction.
const DRIVER_STATEMENTS: &str =
    "SELECT name FROM pg_prepared_statements WHERE prepare_time >= now() AND name ~ '^s[0-9]+$'";

pub type Value<'v> = &'v (dyn ToSql + Sync);

#[derive(Clone, Copy)]
pub struct Limits {
    pub statement: Duration,
    /// The longest wait for one lock.
    pub lock: Duration,
}

impl Limits {
    /// The longest wait for the server.
    pub fn reply(self) -> Duration {
        self.statement + GRACE
    }

    fn settings(self) -> [String; 3] {
        [
            ("statement_timeout", self.statement),
            ("lock_timeout", self.lock),
            // Frees the rows that a frozen sidecar has locked.
            ("idle_in_transaction_session_timeout", self.reply()),
        ]
        .map(|(name, limit)| format!("{name}={}", limit.as_millis()))
    }
}

/// A statement with the types of its parameters.
pub struct Query {
    pub text: String,
    pub parameters: Vec<Type>,
    /// Empty unless it comes from [`Connection::prepare`].
    pub columns: Vec<Type>,
    named: Option<Statement>,
}

impl Query {
    pub fn unnamed(text: &str, parameters: &[Type]) -> Self {
        Self { text: text.into(), parameters: parameters.into(), columns: Vec::new(), named: None }
    }

    fn typed<'v>(&self, values: &[Value<'v>]) -> Vec<(Value<'v>, Type)> {
        values.iter().copied().zip(self.parameters.iter().cloned()).collect()
    }
}

/// Dropping it closes the connection, even during a statement. It must be dropped after an outage.
pub struct Connection {
    client: Client,
    _socket: SocketTask,
    role: Role,
    candidate: Option<Candidate>,
    pub primary: Tracker,
    pub limits: Limits,
    pub is_pooled: bool,
    /// Whether transactions were serializable by default when it was opened.
    is_serializable: bool,
    pub route: Route,
}

impl Connection {
    pub async fn open(connector: &Connector, limits: Limits) -> Result<Self, Failure> {
        let options = format!("-c {}", limits.settings().join(" -c "));
        let Connected { client, socket, route, candidate } = connector.connect(&options).await?;
        let role = match candidate.as_ref().map(|it| it.standing) {
            Some(Standing::Writable) => Role::StillWritable,
            _ => connector.role,
        };
        let asked = async { Ok(client.simple_query(PROPERTIES).await?) };
        let replies = within(connector.timeout(), asked).await?;
        let property = |column: usize| {
            replies.iter().find_map(|reply| match reply {
                SimpleQueryMessage::Row(row) => row.get(column),
                _ => None,
            })
        };
        Ok(Self {
            client,
            _socket: socket,
            role,
            candidate,
            primary: connector.primary.clone(),
            limits,
            is_pooled: property(0) != Some("t"),
            is_serializable: property(1) == Some("serializable"),
            route,
        })
    }

    /// Executes `work`, but fails as in an outage if the server no longer fits
    /// `target_session_attrs`, or is no longer the [primary](crate::primary). On a direct
    /// connection, that check costs no round trip.
    pub async fn in_role<T>(
        &self,
        work: impl Future<Output = Result<T, Failure>>,
    ) -> Result<T, Failure> {
        let check = within(self.limits.reply(), self.role.check(&self.client));
        let result = if self.is_pooled {
            check.await?;
            work.await
        } else {
            let (checked, result) = join(check, work).await;
            checked.and(result)
        };
        if self.is_left() {
            return Err(Failure::new(
                Kind::Outage,
                "new connections no longer lead to this server",
            ));
        }
        self.primary.check_current()?;
        result
    }

    /// The timeline of its server, if that is known.
    pub fn timeline(&self) -> Option<u32> {
        self.candidate.as_ref()?.timeline
    }

    /// Whether it is of no further use.
    pub fn is_closed(&self) -> bool {
        self.client.is_closed() || self.is_left()
    }

    fn is_left(&self) -> bool {
        self.candidate.as_ref().is_some_and(|it| !self.primary.is_primary(it))
    }

    /// Executes `work` under the time limits, in one transaction.
    pub async fn transaction<T>(
        &self,
        work: impl Future<Output = Result<T, Failure>>,
    ) -> Result<T, Failure> {
        self.transaction_from("BEGIN", work).await
    }

    /// The same, with a new snapshot for each statement, whatever the default isolation level is.
    pub async fn read_committed<T>(
        &self,
        work: impl Future<Output = Result<T, Failure>>,
    ) -> Result<T, Failure> {
        self.transaction_from("BEGIN ISOLATION LEVEL READ COMMITTED", work).await
    }

    async fn transaction_from<T>(
        &self,
        begin: &str,
        work: impl Future<Output = Result<T, Failure>>,
    ) -> Result<T, Failure> {
        let begin = match self.is_pooled {
            true => format!("{begin}; SET LOCAL {}", self.limits.settings().join("; SET LOCAL ")),
            false => begin.into(),
        };
        let outage = |error| Failure::new(Kind::Outage, Failure::from(error));
        within(self.limits.reply(), async {
            self.client.batch_execute(&begin).await.map_err(outage)?;
            let result = work.await;
            match &result {
                Ok(_) => self.client.batch_execute("COMMIT").await?,
                Err(failure) if failure.kind == Kind::Outage => {}
                Err(_) => self.client.batch_execute("ROLLBACK").await.map_err(outage)?,
            }
            result
        })
        .await
    }

    /// Executes `work` under the time limits, in a transaction only if they need one.
    pub async fn limited<T>(
        &self,
        work: impl Future<Output = Result<T, Failure>>,
    ) -> Result<T, Failure> {
        match self.is_pooled {
            true => self.transaction(work).await,
            false => within(self.limits.reply(), work).await,
        }
    }

    /// Executes loads under the time limits. They are not serializable, since PostgreSQL could then
    /// cancel another program's transaction for their sake.
    pub async fn loading<T>(
        &self,
        work: impl Future<Output = Result<T, Failure>>,
    ) -> Result<T, Failure> {
        match self.loads_in_transaction() {
            true => self.read_committed(work).await,
            false => within(self.limits.reply(), work).await,
        }
    }

    /// Whether a failure within [`Self::loading`] also aborts the later statements.
    pub fn loads_in_transaction(&self) -> bool {
        self.is_pooled || self.is_serializable
    }

    /// Executes `work`, which prepares statements, and removes those that the driver has prepared
    /// to look up types. The driver still refers to them, so the connection is then unusable.
    pub async fn prepare_and_deallocate<T>(
        &self,
        work: impl Future<Output = Result<T, Failure>>,
    ) -> Result<T, Failure> {
        self.transaction(async {
            self.client.batch_execute("SAVEPOINT ringlane").await?;
            let result = work.await;
            self.client.batch_execute("ROLLBACK TO ringlane").await?;
            for row in self.client.query_typed(DRIVER_STATEMENTS, &[]).await? {
                self.client.batch_execute(&format!("DEALLOCATE {}", row.get::<_, &str>(0))).await?;
            }
            result
        })
        .await
    }

    /// If pooled, call this inside [`Self::prepare_and_deallocate`]. Any connection can then
    /// execute the result.
    pub async fn prepare(&self, text: &str) -> Result<Query, Failure> {
        let statement = self.client.prepare(text).await?;
        Ok(Query {
            text: text.into(),
            parameters: statement.params().into(),
            columns: statement.columns().iter().map(|it| it.type_().clone()).collect(),
            named: (!self.is_pooled).then_some(statement),
        })
    }

    /// Prepares a statement that has only built-in types, unless the connection is pooled.
    pub async fn prepare_typed(&self, text: &str, parameters: &[Type]) -> Result<Query, Failure> {
        let mut query = Query::unnamed(text, parameters);
        if !self.is_pooled {
            query.named = Some(self.client.prepare_typed(text, parameters).await?);
        }
        Ok(query)
    }

    pub async fn query(&self, query: &Query, values: &[Value<'_>]) -> Result<Vec<Row>, Failure> {
        Ok(match &query.named {
            Some(statement) => self.client.query(statement, values).await?,
            None => self.client.query_typed(&query.text, &query.typed(values)).await?,
        })
    }

    /// Returns the number of affected rows. Values beyond the statement's parameters are ignored.
    pub async fn execute(&self, query: &Query, values: &[Value<'_>]) -> Result<u64, Failure> {
        let values = &values[..query.parameters.len()];
        Ok(match &query.named {
            Some(statement) => self.client.execute(statement, values).await?,
            None => self.client.execute_typed(&query.text, &query.typed(values)).await?,
        })
    }
}
