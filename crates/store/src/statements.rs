//! The statements of one prefix: they write and load rows, and find out what a write has done.

use futures_util::future::join_all;
use tokio_postgres::Row;
use tokio_postgres::types::{FromSql, Type};

use crate::config::{Mapping, Rows};
use crate::connection::{Connection, Query, Value};
use crate::failure::{Failure, Kind};
use crate::parameter::Raw;
use crate::sql::{self, Column, ColumnType};
use crate::work::Record;

/// A row's value and client flags, if it exists.
pub type Found = Option<(Vec<u8>, u32)>;

/// What a statement has done that has not failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use]
pub enum Effect {
    /// The row holds the write.
    Stored,
    /// The row has this newer version.
    Superseded(u64),
    /// No row holds the write, and none is known to be newer.
    Unmatched,
}

enum Writes {
    Table { upsert: Query, key: ColumnType },
    Own { store: Query, delete: Query },
}

pub struct Statements {
    writes: Writes,
    load: Query,
    version: Option<Query>,
}

impl Statements {
    pub async fn prepare(connection: &Connection, rows: &Rows) -> Result<Self, Failure> {
        let statement = async |name: &str, text: &str, parameters_max: usize| {
            // An error of a statement's text, such as an invalid constant, is no fault of a row.
            let query = connection.prepare(text).await.map_err(|it| it.of_no_row().of(name))?;
            if (1..=parameters_max).contains(&query.parameters.len()) {
                return Ok(query);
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
                let columns = Query::unnamed(sql::COLUMNS, &[Type::TEXT]);
                let rows = connection.query(&columns, &[&table.name.to_string()]).await?;
                let shape = table.shape(&rows.into_iter().map(column).collect::<Vec<_>>());
                let shape = shape.map_err(|message| Failure::new(Kind::Setup, message))?;
                let upsert = statement("upsert", &table.upsert(shape), 4).await?;
                let load = statement("select", &table.select(shape), 1).await?;
                let version = Some(statement("select", &table.select_version(), 1).await?);
                Ok(Self { writes: Writes::Table { upsert, key: shape.key }, load, version })
            }
            Rows::Statements { store, delete, load, version } => {
                let load = statement("load", load, 1).await?;
                let is_bytes = <Raw as FromSql>::accepts;
                let types: Vec<_> = load.columns.iter().collect();
                if !matches!(types[..], [value] | [value, &Type::INT8] if is_bytes(value)) {
                    let message =
                        "load must return a bytea or text value, and may add bigint flags";
                    return Err(Failure::new(Kind::Setup, message));
                }
                let store = statement("store", store, 4).await?;
                let delete = statement("delete", delete, 2).await?;
                let version = match version {
                    Some(text) => Some(statement("version", text, 1).await?),
                    None => None,
                };
                if version.iter().any(|it| it.columns != [Type::INT8]) {
                    return Err(Failure::new(Kind::Setup, "version must return one bigint"));
                }
                Ok(Self { writes: Writes::Own { store, delete }, load, version })
            }
        }
    }

    /// Whether client flags are both written and loaded.
    fn stores_flags(&self) -> bool {
        let (Writes::Table { upsert: store, .. } | Writes::Own { store, .. }) = &self.writes;
        store.parameters.len() == 4 && self.load.columns.len() == 2
    }

    /// A warning, if writes can be refused because of their client flags.
    pub fn flags_warning(&self, mapping: &Mapping) -> Option<String> {
        if mapping.discards_flags || self.stores_flags() {
            return None;
        }
        let accepted = if self.load.columns.len() == 1 { "0" } else { "0 or those from load" };
        let (prefix, remedies) = (&mapping.prefix, flags_remedies(mapping));
        Some(format!(
            "prefix {prefix:?} cannot store client flags, so writes with flags other than \
             {accepted} will be rejected: {remedies}"
        ))
    }

    /// Whether [`Self::write`] can refuse a record after it has changed a row.
    pub fn needs_transaction(&self, mapping: &Mapping, records: &[Record]) -> bool {
        mapping.table().is_none()
            && (records.len() > 1 || records.iter().any(|it| self.may_lose_flags(mapping, it)))
    }

    fn may_lose_flags(&self, mapping: &Mapping, record: &Record) -> bool {
        record.flags != 0 && !mapping.discards_flags && !self.stores_flags()
    }

    /// Fails if the catalog or the planner shows that a statement can never succeed.
    pub async fn check(&self, connection: &Connection, mapping: &Mapping) -> Result<(), Failure> {
        if let Some(table) = mapping.table() {
            let query = Query::unnamed(sql::OBSTACLES, &[Type::TEXT, Type::TEXT_ARRAY]);
            let values: [Value<'_>; 2] = [&table.name.to_string(), &table.written_columns()];
            if let Some(row) = connection.limited(connection.query(&query, &values)).await?.first()
            {
                let (name, obstacle) = (&table.name, row.get::<_, &str>(0));
                return Err(Failure::new(Kind::Setup, format!("cannot write {name}: {obstacle}")));
            }
        }
        let mut queries = vec![("load", &self.load)];
        queries.extend(self.version.iter().map(|query| ("version", query)));
        if let Writes::Own { store, delete } = &self.writes {
            queries.extend([("store", store), ("delete", delete)]);
        }
        let nulls: [Value<'_>; 4] = [&None::<Raw<'_>>; 4];
        for (name, query) in queries {
            if sql::is_command(&query.text, "CALL") {
                continue;
            }
            let explain = Query::unnamed(&format!("EXPLAIN {}", query.text), &query.parameters);
            match connection.limited(connection.execute(&explain, &nulls)).await {
                // A refusal concerns only the NULLs.
                Err(failure) if failure.kind != Kind::Refused => return Err(failure.of(name)),
                _ => {}
            }
        }
        Ok(())
    }

    /// Writes the records in their order. Rows are read only if the row counts leave a doubt.
    pub async fn write(
        &self,
        connection: &Connection,
        mapping: &Mapping,
        records: &[Record],
    ) -> Result<Vec<Effect>, Failure> {
        let flagged = || records.iter().enumerate().filter(|it| self.may_lose_flags(mapping, it.1));
        if self.load.columns.len() == 1 && flagged().next().is_some() {
            return Err(flags_refusal(mapping));
        }
        let changed = self.change_rows(connection, mapping, records).await?;
        let mut effects = vec![Effect::Stored; records.len()];
        let doubtful = (0..records.len()).filter(|&at| !changed[at]);
        let inspections =
            join_all(doubtful.map(|at| async move {
                (at, self.inspect(connection, mapping, &records[at]).await)
            }));
        let mut failures = Vec::new();
        for (at, result) in inspections.await {
            match result {
                Ok(effect) => effects[at] = effect,
                // The rows may have been committed, so none of them is refused.
                Err(failure) => failures.push(failure.of_no_row()),
            }
        }
        // In a transaction, one failure makes the other statements fail as in an outage.
        if let Some(cause) = failures.into_iter().min_by_key(|it| it.kind == Kind::Outage) {
            return Err(cause);
        }
        // Without `$4`, `load` may still return the right flags, as a constant for example.
        for (at, record) in flagged().collect::<Vec<_>>() {
            let found = self.load(connection, mapping.row_key(&record.key)).await?;
            if effects[at] == Effect::Stored && found.is_some_and(|it| it.1 != record.flags) {
                return Err(flags_refusal(mapping));
            }
        }
        Ok(effects)
    }

    /// Returns for each record whether it is known to have changed its row.
    async fn change_rows(
        &self,
        connection: &Connection,
        mapping: &Mapping,
        records: &[Record],
    ) -> Result<Vec<bool>, Failure> {
        let (store, delete) = match &self.writes {
            Writes::Own { store, delete } => (store, delete),
            Writes::Table { upsert, .. } => {
                let arrays = Arrays::of(records.iter().map(|it| (mapping.row_key(&it.key), it)));
                let count = connection.execute(upsert, &arrays.parameters()).await?;
                return Ok(vec![count == records.len() as u64; records.len()]);
            }
        };
        // The statements are pipelined. The first error is the cause of the later ones.
        let results = join_all(records.iter().map(|record| async move {
            let (key, value) = (Raw(mapping.row_key(&record.key)), record.value().map(Raw));
            let (version, flags) = (record.version.to_string(), record.flags.to_string());
            let (version, flags) = (Raw(version.as_bytes()), Raw(flags.as_bytes()));
            let (query, values): (_, Vec<Value<'_>>) = match &value {
                Some(value) => (store, vec![&key, value, &version, &flags]),
                None => (delete, vec![&key, &version]),
            };
            let count = connection.execute(query, &values).await?;
            // A procedure has no row count, and that of a function is not of the changed rows.
            let is_routine =
                sql::is_command(&query.text, if count == 0 { "CALL" } else { "SELECT" });
            Ok(if is_routine { self.version.is_none() } else { count > 0 })
        }));
        results.await.into_iter().collect()
    }

    /// Compares a row with a write that may have changed nothing, as a repeated one does.
    async fn inspect(
        &self,
        connection: &Connection,
        mapping: &Mapping,
        record: &Record,
    ) -> Result<Effect, Failure> {
        let key = mapping.row_key(&record.key);
        if let Some(query) = &self.version {
            let rows =
                connection.query(query, &[&Raw(key)]).await.map_err(|it| it.of("version"))?;
            let version = |row: &Row| u64::try_from(row.try_get::<_, i64>(0).ok()?).ok();
            match rows.iter().filter_map(version).max() {
                Some(version) if version == record.version => return Ok(Effect::Stored),
                Some(version) if version > record.version => {
                    return Ok(Effect::Superseded(version));
                }
                _ => {}
            }
        }
        let found = self.load(connection, key).await.map_err(|it| it.of("load"))?;
        let is_same = found.as_ref().map(|it| &it.0[..]) == record.value()
            && found.is_none_or(|it| it.1 == record.flags || !self.stores_flags());
        Ok(if is_same { Effect::Stored } else { Effect::Unmatched })
    }

    pub async fn load(&self, connection: &Connection, key: &[u8]) -> Result<Found, Failure> {
        let is_text = || !key.contains(&0) && str::from_utf8(key).is_ok();
        if matches!(self.writes, Writes::Table { key: ColumnType::Text, .. }) && !is_text() {
            // No row can have this key.
            return Ok(None);
        }
        let rows = connection.query(&self.load, &[&Raw(key)]).await?;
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
}

fn flags_remedies(mapping: &Mapping) -> String {
    let remedy = match mapping.rows {
        Rows::Table(_) => "add the bigint column client_flags and restart ringlane-store",
        Rows::Statements { .. } => "use $4 in store and return it from load",
    };
    format!("{remedy}, or set discard-flags")
}

fn flags_refusal(mapping: &Mapping) -> Failure {
    let message = format!("the client flags would be lost: {}", flags_remedies(mapping));
    Failure::new(Kind::Refused, message)
}

/// Records as the parameters of `unnest`.
#[derive(Default)]
pub struct Arrays<'r> {
    keys: Vec<Raw<'r>>,
    values: Vec<Option<Raw<'r>>>,
    versions: Vec<i64>,
    flags: Vec<i64>,
}

impl<'r> Arrays<'r> {
    pub fn of(rows: impl Iterator<Item = (&'r [u8], &'r Record)>) -> Self {
        let mut arrays = Self::default();
        for (key, record) in rows {
            arrays.keys.push(Raw(key));
            arrays.values.push(record.value().map(Raw));
            arrays.versions.push(record.version.cast_signed());
            arrays.flags.push(record.flags.into());
        }
        arrays
    }

    pub fn parameters(&self) -> [Value<'_>; 4] {
        [&self.keys, &self.values, &self.versions, &self.flags]
    }
}
