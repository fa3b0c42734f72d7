//! One connection to PostgreSQL, with the statements of the prefixes that it has served.

use std::collections::HashMap;
use std::sync::Arc;

use futures_util::future::join_all;
use tokio_postgres::types::Type;

use crate::config::{Config, Mapping};
use crate::connection::{Connection, Limits, Query};
use crate::failure::{Failure, Kind};
use crate::follow::Loader;
use crate::judge::Effect;
use crate::sql::{self, Table};
use crate::statements::{Arrays, Found, Statements};
use crate::work::Record;

/// The advisory lock under which tables are created: "ringlane" in ASCII.
const CREATION_LOCK: i64 = i64::from_be_bytes(*b"ringlane");

/// Dropping it closes the connection, even during a statement.
pub struct Session {
    config: Arc<Config>,
    connection: Connection,
    /// By the position of the mapping.
    prepared: HashMap<usize, Statements>,
    followed: Loader,
}

impl Session {
    pub async fn open(config: &Arc<Config>, limits: Limits) -> Result<Self, Failure> {
        let connection = Connection::open(&config.database, limits).await?;
        let (prepared, followed) = Default::default();
        Ok(Self { config: config.clone(), connection, prepared, followed })
    }

    pub fn is_closed(&self) -> bool {
        self.connection.is_closed()
    }

    pub fn is_pooled(&self) -> bool {
        self.connection.is_pooled
    }

    /// Prepares statements again at their next use, since a table may have changed.
    pub fn forget_statements(&mut self) {
        self.prepared.clear();
        self.followed = Loader::default();
    }

    fn has_writes(&self) -> bool {
        !self.config.mappings.iter().all(Mapping::is_followed)
    }

    /// Creates the tables that do not exist.
    pub async fn create_tables(&self) -> Result<(), Failure> {
        let lock = format!("SELECT pg_advisory_xact_lock({CREATION_LOCK})");
        let mut statements = vec![lock];
        statements.extend(self.has_writes().then(|| sql::create_rejects(&self.config.rejects)));
        statements
            .extend(self.config.mappings.iter().filter_map(Mapping::table).map(Table::create));
        let work = async {
            for text in &statements {
                self.connection.execute(&Query::unnamed(text, &[]), &[]).await?;
            }
            Ok(())
        };
        self.connection.transaction(work).await
    }

    /// Checks all tables and statements, and changes no row. Returns the defects that leave a
    /// prefix partly usable, for example for loads only.
    pub async fn check(&mut self) -> Result<Vec<Failure>, Failure> {
        let mut defects = Vec::new();
        for (at, mapping) in self.config.clone().mappings.iter().enumerate() {
            if mapping.is_followed() {
                continue;
            }
            let named = |it: Failure| it.of(format_args!("prefix {:?}", mapping.prefix));
            self.prepare(at).await.map_err(named)?;
            let (connection, statements) = (&self.connection, &self.prepared[&at]);
            // Only an execution needs the unique index and the privileges.
            connection.limited(statements.write(connection, mapping, &[])).await.map_err(named)?;
            match statements.check(connection, mapping).await.map_err(named) {
                Err(failure) if failure.kind == Kind::Setup => defects.push(failure),
                result => result?,
            }
        }
        if self.has_writes() {
            self.reject(&[]).await?;
        }
        Ok(defects)
    }

    /// The warnings of all prefixes. Call it after [`Self::check`].
    pub fn warnings(&self) -> Vec<String> {
        let mappings = self.config.mappings.iter().enumerate();
        mappings
            .filter_map(|(at, mapping)| Some(self.prepared.get(&at)?.warnings(mapping)))
            .flatten()
            .collect()
    }

    /// Writes the records in one transaction, and returns the effect of each.
    pub async fn commit(&mut self, records: &[Record]) -> Result<Vec<Effect>, Failure> {
        let runs: Vec<_> = records.chunk_by(|a, b| a.mapping == b.mapping).collect();
        for run in &runs {
            self.prepare(run[0].mapping).await?;
        }
        let of = |at: usize| (&self.config.mappings[at], &self.prepared[&at]);
        let is_own = |record: &Record| self.config.mappings[record.mapping].table().is_none();
        let work = async {
            if records.iter().any(|it| it.condition.is_some() && is_own(it)) {
                self.connection.execute(&Query::unnamed(sql::REPEATABLE_READ, &[]), &[]).await?;
            }
            let mut effects = Vec::new();
            for run in &runs {
                let (mapping, statements) = of(run[0].mapping);
                effects.extend(statements.write(&self.connection, mapping, run).await?);
            }
            Ok(effects)
        };
        let reads_back = of(records[0].mapping).1.reads_back;
        match runs.len() > 1 || reads_back || records.iter().any(|it| it.condition.is_some()) {
            true => self.connection.transaction(work).await,
            // A single statement is its own transaction, which saves two round trips.
            false => self.connection.limited(work).await,
        }
    }

    /// Adds records and their errors to the table of rejects.
    pub async fn reject(&self, rejects: &[(&Record, &str)]) -> Result<(), Failure> {
        let arrays = Arrays::of(rejects.iter().map(|(record, _)| (&record.key[..], *record)));
        // Escaped, so that a database of any encoding accepts them.
        let errors: Vec<String> = rejects.iter().map(|(_, error)| ascii(error)).collect();
        let [keys, values, versions, flags] = arrays.parameters();
        let (bytes, numbers) = (Type::BYTEA_ARRAY, Type::INT8_ARRAY);
        let types = [bytes.clone(), bytes, numbers.clone(), numbers, Type::TEXT_ARRAY];
        let query = Query::unnamed(&sql::insert_rejects(&self.config.rejects), &types);
        let values = [keys, values, versions, flags, &errors];
        let inserted = self.connection.limited(self.connection.execute(&query, &values));
        inserted.await.map(drop).map_err(|failure| failure.of("the table of rejects"))
    }

    /// Loads the rows of one mapping in a pipeline. Each load can fail alone.
    pub async fn load(&mut self, run: &[Record]) -> Result<Vec<Result<Found, Failure>>, Failure> {
        let at = run[0].mapping;
        if self.config.mappings[at].is_followed() {
            let loads = self.followed.load(&self.connection, &self.config.mappings[at], run);
            return self.connection.in_role(loads).await;
        }
        self.prepare(at).await?;
        let (connection, statements) = (&self.connection, &self.prepared[&at]);
        let keys: Vec<_> = run.iter().map(|it| self.config.mappings[at].row_key(&it.key)).collect();
        let loads = join_all(keys.iter().map(|key| statements.load(connection, key)));
        let mut results = connection.in_role(connection.loading(async { Ok(loads.await) })).await?;
        if connection.loads_in_transaction()
            && let Some(first) = results.iter().position(Result::is_err)
        {
            // The failure has aborted the transaction, and so the later loads.
            for at in first + 1..keys.len() {
                results[at] = match &results[at - 1] {
                    Err(failure) if failure.kind != Kind::Refused => Err(failure.clone()),
                    _ => connection.loading(statements.load(connection, keys[at])).await,
                };
            }
        }
        Ok(results)
    }

    async fn prepare(&mut self, at: usize) -> Result<(), Failure> {
        if self.prepared.contains_key(&at) {
            return Ok(());
        }
        let (connection, rows) = (&self.connection, &self.config.mappings[at].rows);
        let statements = if connection.is_pooled {
            let mut spare = Connection::open(&self.config.database, connection.limits).await?;
            // It may have reached another host.
            spare.is_pooled = true;
            spare.prepare_and_deallocate(Statements::prepare(&spare, rows)).await?
        } else {
            connection.limited(Statements::prepare(connection, rows)).await?
        };
        self.prepared.insert(at, statements);
        Ok(())
    }
}

fn ascii(text: &str) -> String {
    let escaped =
        |it: char| if it.is_ascii() { it.into() } else { it.escape_unicode().to_string() };
    text.chars().map(escaped).collect()
}
