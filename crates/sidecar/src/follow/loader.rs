//! Loads the rows of followed tables as JSON.

use std::collections::HashMap;

use futures_util::future::{join, join_all};
use tokio_postgres::types::Type;

use crate::config::Mapping;
use crate::connection::{Connection, Query, Value};
use crate::failure::{Failure, Kind};
use crate::follow::catalog::{read_key, texts};
use crate::follow::key::{self, KeyColumn};
use crate::follow::sql;
use crate::sql::Name;
use crate::statements::Found;
use crate::work::Record;

/// The statements of one connection, by prefix.
#[derive(Default)]
pub struct Loader(HashMap<String, Statements>);

struct Statements {
    key: Vec<KeyColumn>,
    /// The result of `read_stamp` for that key.
    stamp: Vec<String>,
    read_stamp: Query,
    load: Query,
}

impl Loader {
    /// Loads the rows of one mapping in a pipeline. Each load can fail alone.
    pub async fn load(
        &mut self,
        connection: &Connection,
        mapping: &Mapping,
        run: &[Record],
    ) -> Result<Vec<Result<Found, Failure>>, Failure> {
        let table = mapping.followed_table().expect("only followed prefixes get here");
        let keys: Vec<_> = run.iter().map(|it| &it.key[mapping.prefix.len()..]).collect();
        for _ in 0..2 {
            let statements = match self.0.remove(&mapping.prefix) {
                Some(statements) => statements,
                None => connection.limited(Statements::prepare(connection, table)).await?,
            };
            if let Some(results) = statements.load_all(connection, table, &keys).await? {
                self.0.insert(mapping.prefix.clone(), statements);
                return Ok(results);
            }
        }
        Err(Failure::new(Kind::Busy, format_args!("the primary key of {table} is changing")))
    }
}

/// Fails unless the table has a primary key, and the user can read it.
pub async fn check(connection: &Connection, table: &Name) -> Result<(), Failure> {
    connection
        .limited(async {
            let statements = Statements::prepare(connection, table).await?;
            let all = Query::unnamed(&format!("SELECT * FROM {table} LIMIT 0"), &[]);
            connection.execute(&all, &[]).await?;
            let nulls = vec![&None::<&str> as Value<'_>; statements.key.len()];
            match connection.execute(&statements.load, &nulls).await {
                // A domain may refuse NULL.
                Err(failure) if failure.kind != Kind::Refused => Err(failure),
                _ => Ok(()),
            }
        })
        .await
}

impl Statements {
    async fn prepare(connection: &Connection, table: &Name) -> Result<Self, Failure> {
        let read_stamp = connection.prepare_typed(sql::KEY_STAMP, &[Type::TEXT]).await?;
        let stamp = texts(connection, &read_stamp, &[&table.to_string()]).await?;
        let key = read_key(connection, table, None).await?;
        if key.is_empty() {
            let message = format!("the table {table} does not exist, or has no primary key");
            return Err(Failure::new(Kind::Setup, message));
        }
        let (text, types) = (sql::load(table, &key), vec![Type::TEXT; key.len()]);
        Ok(Self { load: connection.prepare_typed(&text, &types).await?, key, stamp, read_stamp })
    }

    /// Returns `None` if the primary key has changed. The stream would not invalidate such rows.
    async fn load_all(
        &self,
        connection: &Connection,
        table: &Name,
        keys: &[&[u8]],
    ) -> Result<Option<Vec<Result<Found, Failure>>>, Failure> {
        let current = async { texts(connection, &self.read_stamp, &[&table.to_string()]).await };
        let both = join(current, join_all(keys.iter().map(|key| self.load(connection, key))));
        let (current, mut results) = connection.loading(async { Ok(both.await) }).await?;
        if current? != self.stamp {
            return Ok(None);
        }
        for (key, result) in keys.iter().zip(&mut results) {
            // In a transaction, the first error has aborted the later loads.
            if result.as_ref().is_err_and(|it| it.sqlstate() == Some("25P02")) {
                *result = connection.loading(self.load(connection, key)).await;
            }
            if result.as_ref().is_err_and(is_untranslatable) && !can_encode(connection, key).await {
                *result = Ok(None);
            }
            match result {
                Err(failure) if is_invalid_key(failure) => *result = Ok(None),
                // The remaining loads would each wait for the same lock.
                Err(failure) if failure.kind != Kind::Refused => return Err(failure.clone()),
                _ => {}
            }
        }
        Ok(Some(results))
    }

    async fn load(&self, connection: &Connection, key: &[u8]) -> Result<Found, Failure> {
        let Some(asked) = key::split(key, self.key.len()) else { return Ok(None) };
        let values: Vec<_> = asked.iter().map(|text| text as Value<'_>).collect();
        let rows = connection.query(&self.load, &values).await?;
        let [row] = &rows[..] else {
            return Err(Failure::new(Kind::Refused, "several rows have this key"));
        };
        if row.try_get(1)? {
            return Err(Failure::new(Kind::Outage, "the server is a standby, whose rows lag"));
        }
        let Some(json) = row.try_get::<_, Option<&str>>(0)? else { return Ok(None) };
        let found = (2..row.len()).map(|at| row.try_get(at)).collect::<Result<Vec<&str>, _>>()?;
        Ok((key::join(&self.key, &found).as_bytes() == key).then(|| (json.into(), 0)))
    }
}

fn is_untranslatable(failure: &Failure) -> bool {
    failure.sqlstate() == Some("22P05")
}

/// Whether the database's encoding may have the characters of a key.
async fn can_encode(connection: &Connection, key: &[u8]) -> bool {
    let (query, key) = (Query::unnamed("SELECT $1", &[Type::TEXT]), String::from_utf8_lossy(key));
    let echoed = connection.limited(connection.execute(&query, &[&key])).await;
    !echoed.as_ref().is_err_and(is_untranslatable)
}

/// Whether a key is no value of its type or domain. Some types report that as a syntax error.
/// Errors of encodings may concern the row.
fn is_invalid_key(failure: &Failure) -> bool {
    failure.sqlstate().is_some_and(|code| {
        (code.starts_with("22") && !["22021", "22P05"].contains(&code))
            || ["23514", "42601", "42622"].contains(&code)
    })
}
