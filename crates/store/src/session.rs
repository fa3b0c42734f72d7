//! One connection to PostgreSQL, with its prepared statements.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::task::AbortHandle;
use tokio_postgres::types::{FromSql, ToSql, Type};
use tokio_postgres::{Client, GenericClient, NoTls, Row, Statement};
use tokio_postgres_rustls::MakeRustlsConnect;

use crate::config::{Config, Mapping, Rows};
use crate::failure::{Failure, Kind};
use crate::parameter::Raw;
use crate::sql::{self, Column, ColumnType, Table};
use crate::work::Record;

/// The limit for connecting and logging in.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// How long after a statement's time limit the server must have reported it.
const GRACE: Duration = Duration::from_secs(5);
/// The advisory lock under which tables are created: "ringlane" in ASCII.
const CREATION_LOCK: i64 = i64::from_be_bytes(*b"ringlane");

/// A row's value and client flags, if it exists.
pub type Found = Option<(Vec<u8>, u32)>;

enum Prepared {
    Table { upsert: Statement, load: Statement, version: Statement, key: ColumnType },
    Statements { store: Statement, delete: Statement, load: Statement, version: Option<Statement> },
}

/// Dropping it closes the connection, even during a statement.
pub struct Session {
    config: Arc<Config>,
    client: Client,
    connection: AbortHandle,
    /// The longest wait for the server.
    limit: Duration,
    /// By the position of the mapping.
    prepared: HashMap<usize, Prepared>,
}

impl Drop for Session {
    fn drop(&mut self) {
        self.connection.abort();
    }
}

impl Session {
    /// Opens a connection whose statements may each take `timeout`.
    pub async fn open(config: &Arc<Config>, timeout: Duration) -> Result<Self, Failure> {
        within(CONNECT_TIMEOUT, async {
            let (client, connection) = match &config.database_tls {
                Some(tls) => {
                    let tls = MakeRustlsConnect::new(Arc::unwrap_or_clone(tls.client_config()?));
                    let (client, connection) = config.database.connect(tls).await?;
                    (client, tokio::spawn(connection).abort_handle())
                }
                None => {
                    let (client, connection) = config.database.connect(NoTls).await?;
                    (client, tokio::spawn(connection).abort_handle())
                }
            };
            let (config, limit, prepared) = (config.clone(), timeout + GRACE, HashMap::new());
            let session = Self { config, client, connection, limit, prepared };
            // The second limit frees the rows that a frozen sidecar has locked.
            let limits = format!(
                "SET statement_timeout = {}; SET idle_in_transaction_session_timeout = {}",
                timeout.as_millis(),
                limit.as_millis()
            );
            session.client.batch_execute(&limits).await?;
            Ok(session)
        })
        .await
    }

    pub fn is_closed(&self) -> bool {
        self.client.is_closed()
    }

    /// Prepares statements again at their next use, since a table may have changed.
    pub fn forget_statements(&mut self) {
        self.prepared.clear();
    }

    /// Creates the tables that do not exist.
    pub async fn create_tables(&mut self) -> Result<(), Failure> {
        let tables = self.config.mappings.iter().filter_map(Mapping::table).map(Table::create);
        within(self.limit, async {
            let transaction = self.client.transaction().await?;
            transaction.execute("SELECT pg_advisory_xact_lock($1)", &[&CREATION_LOCK]).await?;
            for statement in tables.chain([sql::create_rejects(&self.config.rejects)]) {
                transaction.execute(&statement, &[]).await?;
            }
            Ok(transaction.commit().await?)
        })
        .await
    }

    /// Checks all tables and statements, and changes no row.
    pub async fn check(&mut self) -> Result<(), Failure> {
        for (at, mapping) in self.config.clone().mappings.iter().enumerate() {
            let checked = within(self.limit, async {
                self.prepare(at).await?;
                // Only an execution needs the unique index and the privileges.
                write(&self.client, mapping, &self.prepared[&at], &[]).await
            });
            checked.await.map_err(|it| it.of(format_args!("prefix {:?}", mapping.prefix)))?;
        }
        self.reject(&[]).await
    }

    /// Writes all records or none. Returns the version of each row, which is at least its record's.
    pub async fn commit(&mut self, records: &[Record]) -> Result<Vec<u64>, Failure> {
        let runs: Vec<_> = records.chunk_by(|a, b| a.mapping == b.mapping).collect();
        within(self.limit, async {
            for run in &runs {
                self.prepare(run[0].mapping).await?;
            }
            let of = |run: &[Record]| {
                (&self.config.mappings[run[0].mapping], &self.prepared[&run[0].mapping])
            };
            // A single statement is its own transaction, which saves two round trips.
            if let [run] = runs[..]
                && let (mapping, prepared) = of(run)
                && (run.len() == 1 || mapping.table().is_some())
            {
                return write(&self.client, mapping, prepared, run).await;
            }
            let (transaction, mut versions) = (self.client.transaction().await?, Vec::new());
            for run in &runs {
                let (mapping, prepared) = of(run);
                versions.extend(write(&transaction, mapping, prepared, run).await?);
            }
            transaction.commit().await?;
            Ok(versions)
        })
        .await
    }

    /// Adds records and their errors to the table of rejects.
    pub async fn reject(&self, rejects: &[(&Record, &str)]) -> Result<(), Failure> {
        let arrays = Arrays::of(rejects.iter().map(|(record, _)| (&record.key[..], *record)));
        // Escaped, so that a database of any encoding accepts them.
        let errors: Vec<String> = rejects.iter().map(|(_, error)| ascii(error)).collect();
        let [keys, values, versions, flags] = arrays.parameters();
        let statement = sql::insert_rejects(&self.config.rejects);
        let inserted = within(self.limit, async {
            Ok(self.client.execute(&statement, &[keys, values, versions, flags, &errors]).await?)
        });
        inserted.await.map(drop).map_err(|failure| failure.of("the table of rejects"))
    }

    /// Loads the rows of one mapping in one round trip. Each load can fail alone.
    pub async fn load(&mut self, run: &[Record]) -> Result<Vec<Result<Found, Failure>>, Failure> {
        let at = run[0].mapping;
        within(self.limit, async {
            self.prepare(at).await?;
            let (mapping, prepared) = (&self.config.mappings[at], &self.prepared[&at]);
            let keys = run.iter().map(|record| mapping.row_key(&record.key));
            Ok(join_all(keys.map(|key| load(&self.client, prepared, key))).await)
        })
        .await
    }

    async fn prepare(&mut self, at: usize) -> Result<(), Failure> {
        if !self.prepared.contains_key(&at) {
            let prepared = prepare(&self.client, &self.config.mappings[at].rows).await?;
            self.prepared.insert(at, prepared);
        }
        Ok(())
    }
}

async fn within<T>(
    limit: Duration,
    work: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Failure> {
    let late = |_| Failure::new(Kind::Outage, format_args!("no reply within {limit:?}"));
    tokio::time::timeout(limit, work).await.map_err(late)?
}

fn ascii(text: &str) -> String {
    let escaped =
        |it: char| if it.is_ascii() { it.into() } else { it.escape_unicode().to_string() };
    text.chars().map(escaped).collect()
}

async fn prepare(client: &Client, rows: &Rows) -> Result<Prepared, Failure> {
    // An error of a statement's own text, such as an invalid constant, is no fault of a row.
    let statement = async |name: &str, text: &str, parameters_max: usize| {
        let statement = client.prepare(text).await.map_err(|error| match Failure::from(error) {
            failure if failure.kind == Kind::Refused => Failure::new(Kind::Setup, failure).of(name),
            failure => failure.of(name),
        })?;
        if (1..=parameters_max).contains(&statement.params().len()) {
            return Ok(statement);
        }
        let message = format!("{name} must use $1, and no parameter above ${parameters_max}");
        Err(Failure::new(Kind::Setup, message))
    };
    match rows {
        Rows::Table(table) => {
            let column = |row: Row| Column {
                name: row.get(0),
                type_name: row.get(1),
                is_not_null: row.get(2),
            };
            let rows = client.query(sql::COLUMNS, &[&table.name.to_string()]).await?;
            let shape = table.shape(&rows.into_iter().map(column).collect::<Vec<_>>());
            let shape = shape.map_err(|message| Failure::new(Kind::Setup, message))?;
            let upsert = statement("upsert", &table.upsert(shape), 4).await?;
            let load = statement("select", &table.select(shape), 1).await?;
            let version = statement("select", &table.select_version(), 1).await?;
            Ok(Prepared::Table { upsert, load, version, key: shape.key })
        }
        Rows::Statements { store, delete, load, version } => {
            let load = statement("load", load, 1).await?;
            let types: Vec<_> = load.columns().iter().map(|column| column.type_()).collect();
            let is_bytes = <Raw as FromSql>::accepts;
            if !matches!(types[..], [value] | [value, &Type::INT8] if is_bytes(value)) {
                let message = "load must return a bytea or text value, and may add bigint flags";
                return Err(Failure::new(Kind::Setup, message));
            }
            let store = statement("store", store, 4).await?;
            let delete = statement("delete", delete, 2).await?;
            let version = match version {
                Some(text) => Some(statement("version", text, 1).await?),
                None => None,
            };
            let is_bigint =
                |it: &Statement| matches!(it.columns(), [column] if *column.type_() == Type::INT8);
            if !version.iter().all(is_bigint) {
                return Err(Failure::new(Kind::Setup, "version must return one bigint"));
            }
            Ok(Prepared::Statements { store, delete, load, version })
        }
    }
}

/// Records as the parameters of `unnest`.
#[derive(Default)]
struct Arrays<'r> {
    keys: Vec<Raw<'r>>,
    values: Vec<Option<Raw<'r>>>,
    versions: Vec<i64>,
    flags: Vec<i64>,
}

impl<'r> Arrays<'r> {
    fn of(rows: impl Iterator<Item = (&'r [u8], &'r Record)>) -> Self {
        let mut arrays = Self::default();
        for (key, record) in rows {
            arrays.keys.push(Raw(key));
            arrays.values.push(record.value().map(Raw));
            arrays.versions.push(record.version.cast_signed());
            arrays.flags.push(record.flags.into());
        }
        arrays
    }

    fn parameters(&self) -> [&(dyn ToSql + Sync); 4] {
        [&self.keys, &self.values, &self.versions, &self.flags]
    }
}

/// Writes records of one mapping, and returns the versions of their rows. Those are read only if
/// a row has stayed as it was.
async fn write(
    client: &(impl GenericClient + Sync),
    mapping: &Mapping,
    prepared: &Prepared,
    records: &[Record],
) -> Result<Vec<u64>, Failure> {
    let has_changed_all = change_rows(client, mapping, prepared, records).await?;
    let statement = match prepared {
        Prepared::Table { version, .. } | Prepared::Statements { version: Some(version), .. }
            if !has_changed_all =>
        {
            version
        }
        _ => return Ok(records.iter().map(|record| record.version).collect()),
    };
    let versions = join_all(records.iter().map(|record| async move {
        let rows = client.query(statement, &[&Raw(mapping.row_key(&record.key))]).await?;
        let found = rows.iter().filter_map(|row| row.get::<_, Option<i64>>(0)?.try_into().ok());
        Ok(found.fold(record.version, u64::max))
    }));
    versions.await.into_iter().collect::<Result<_, Failure>>().map_err(|failure| {
        // The rows may have been committed, so none of them is refused.
        let kind = if failure.kind == Kind::Refused { Kind::Setup } else { failure.kind };
        Failure::new(kind, failure).of("version")
    })
}

/// Executes the writes in their order. Returns whether each has changed a row.
async fn change_rows(
    client: &(impl GenericClient + Sync),
    mapping: &Mapping,
    prepared: &Prepared,
    records: &[Record],
) -> Result<bool, Failure> {
    let (store, delete) = match prepared {
        Prepared::Statements { store, delete, .. } => (store, delete),
        Prepared::Table { upsert, .. } => {
            let arrays = Arrays::of(records.iter().map(|it| (mapping.row_key(&it.key), it)));
            return Ok(client.execute(upsert, &arrays.parameters()).await? == records.len() as u64);
        }
    };
    // The statements are pipelined. The first error is the cause of the later ones.
    let results = join_all(records.iter().map(|record| async move {
        let key = mapping.row_key(&record.key);
        let (version, flags) = (record.version.to_string(), record.flags.to_string());
        let (statement, parameters) = match record.value() {
            Some(value) => (store, vec![key, value, version.as_bytes(), flags.as_bytes()]),
            None => (delete, vec![key, version.as_bytes()]),
        };
        let used: Vec<_> = parameters.into_iter().take(statement.params().len()).map(Raw).collect();
        client.execute_raw(statement, used).await
    }));
    Ok(!results.await.into_iter().collect::<Result<Vec<_>, _>>()?.contains(&0))
}

async fn load(client: &Client, prepared: &Prepared, key: &[u8]) -> Result<Found, Failure> {
    let is_text = || !key.contains(&0) && str::from_utf8(key).is_ok();
    let statement = match prepared {
        // No row can have this key.
        Prepared::Table { key: ColumnType::Text, .. } if !is_text() => return Ok(None),
        Prepared::Table { load, .. } | Prepared::Statements { load, .. } => load,
    };
    let rows = client.query(statement, &[&Raw(key)]).await?;
    let row = match &rows[..] {
        [] => return Ok(None),
        [row] => row,
        _ => return Err(Failure::new(Kind::Refused, "load has returned several rows")),
    };
    let flags: Option<i64> = if row.len() > 1 { row.try_get(1)? } else { None };
    let flags = u32::try_from(flags.unwrap_or(0))
        .map_err(|_| Failure::new(Kind::Refused, "the client flags do not fit 32 bits"))?;
    Ok(row.try_get::<_, Option<Raw<'_>>>(0)?.map(|value| (value.0.to_vec(), flags)))
}
