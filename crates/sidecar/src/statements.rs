//! The statements of one prefix: they write and load rows, and find out what a write has done.

use futures_util::TryFutureExt;
use futures_util::future::{join_all, try_join};
use ringlane_types::backing::{RowCondition, row_digest};
use tokio_postgres::Row;
use tokio_postgres::types::{FromSql, Type};

use crate::config::{Mapping, Rows};
use crate::connection::{Connection, Query, Value};
use crate::failure::{Failure, Kind};
use crate::judge::{Effect, RowState};
use crate::parameter::Raw;
use crate::sql::{self, Column, ColumnType};
use crate::work::Record;

/// A row's value and client flags, if it exists.
pub type Found = Option<(Vec<u8>, u32)>;

enum Writes {
    Table { upsert: Query, lock: Query, key: ColumnType },
    Own { store: Query, delete: Query },
}

pub struct Statements {
    writes: Writes,
    load: Query,
    version: Option<Query>,
    /// Whether rows are read back in the transaction that writes them, because own statements or
    /// triggers may change a value.
    pub reads_back: bool,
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
            Rows::Followed(_) => Err(Failure::new(Kind::Setup, "the prefix is read-only")),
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
                let upsert = statement("upsert", &table.upsert(shape), 5).await?;
                let lock = statement("lock", &table.lock(shape), 1).await?;
                let load = statement("select", &table.select(shape), 1).await?;
                let version = Some(statement("select", &table.select_version(), 1).await?);
                let triggers = Query::unnamed(sql::REWRITERS, &[Type::TEXT]);
                let triggers = connection.query(&triggers, &[&table.name.to_string()]).await?;
                let writes = Writes::Table { upsert, lock, key: shape.key };
                Ok(Self { writes, load, version, reads_back: !triggers.is_empty() })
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
                Ok(Self { writes: Writes::Own { store, delete }, load, version, reads_back: true })
            }
        }
    }

    /// Whether client flags are both written and loaded.
    fn stores_flags(&self) -> bool {
        let (Writes::Table { upsert: store, .. } | Writes::Own { store, .. }) = &self.writes;
        store.parameters.len() >= 4 && self.load.columns.len() == 2
    }

    /// The warnings about what a prefix cannot guarantee.
    pub fn warnings(&self, mapping: &Mapping) -> impl Iterator<Item = String> {
        let unversioned = self.version.is_none().then(|| {
            format!(
                "prefix {:?} has no version statement, so a write that is repeated after a failure \
                 can overwrite another program's change, or be mistaken for it: add one",
                mapping.prefix
            )
        });
        self.flags_warning(mapping).into_iter().chain(unversioned)
    }

    /// A warning, if writes can be refused because of their client flags.
    fn flags_warning(&self, mapping: &Mapping) -> Option<String> {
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

    /// Writes the records in their order, except those whose rows have changed.
    pub async fn write(
        &self,
        connection: &Connection,
        mapping: &Mapping,
        records: &[Record],
    ) -> Result<Vec<Effect>, Failure> {
        if self.load.columns.len() == 1 && records.iter().any(|it| self.may_lose_flags(mapping, it))
        {
            return Err(flags_refusal(mapping));
        }
        let conditional = records.iter().enumerate().filter(|it| it.1.condition.is_some());
        let (positions, keys): (Vec<_>, Vec<_>) =
            conditional.map(|(at, record)| (at, Raw(mapping.row_key(&record.key)))).unzip();
        let states = self.read_states(connection, &keys).await?;
        let (mut stopped, mut missing) = (vec![None; records.len()], Vec::new());
        for ((at, key), state) in positions.into_iter().zip(keys).zip(states) {
            stopped[at] = state.stops(&records[at]);
            missing.extend((!state.exists).then_some(key));
        }
        let open: Vec<_> =
            records.iter().zip(&stopped).filter(|it| it.1.is_none()).map(|it| it.0).collect();
        let changed = self.change_rows(connection, mapping, &open, &missing).await?;
        let has_changed_all = !changed.contains(&false);
        let mut effects = if mapping.table().is_some() && has_changed_all {
            vec![Effect::Stored(None); open.len()]
        } else {
            let pairs = open.iter().zip(changed);
            let checks = pairs.map(|(it, changed)| self.confirm(connection, mapping, it, changed));
            all_or_cause(join_all(checks).await)?
        };
        for (effect, record) in effects.iter_mut().zip(&open) {
            let key = Raw(mapping.row_key(&record.key));
            if *effect == Effect::Unmatched
                && mapping.table().is_some()
                && missing.iter().any(|it| it.0 == key.0)
                && self.read_states(connection, &[key]).await?[0].exists
            {
                *effect = Effect::Raced;
            }
        }
        if mapping.table().is_some() && self.reads_back {
            let keys: Vec<_> = open.iter().map(|it| Raw(mapping.row_key(&it.key))).collect();
            let states = self.read_states(connection, &keys).await?;
            for ((effect, record), state) in effects.iter_mut().zip(&open).zip(states) {
                // After an earlier delivery, the value may be that of another program.
                let is_ours = has_changed_all || record.condition.is_some();
                if *effect == Effect::Stored(None) && is_ours {
                    *effect = Effect::Stored(Some(state.digest));
                }
            }
        }
        let mut effects = effects.into_iter();
        let effect = |it: Option<Effect>| it.or_else(|| effects.next()).expect("one for each");
        Ok(stopped.into_iter().map(effect).collect())
    }

    /// Reads rows before their writes. The rows of a table are locked. Those of own statements are
    /// unknown here, so their transaction must be [`sql::REPEATABLE_READ`].
    async fn read_states(
        &self,
        connection: &Connection,
        keys: &[Raw<'_>],
    ) -> Result<Vec<RowState>, Failure> {
        let (Writes::Table { lock, .. }, [_, ..]) = (&self.writes, keys) else {
            let reads = keys.iter().map(|key| async move {
                let (version, found) = try_join(
                    self.read_version(connection, key.0),
                    self.load(connection, key.0).map_err(|it| it.of("load")),
                )
                .await?;
                let digest = row_digest(found.as_ref().map(|it| &it.0[..]));
                Ok(RowState { version, digest, exists: found.is_some() || version > Some(0) })
            });
            return all_or_cause(join_all(reads).await);
        };
        let missing = RowState { version: Some(0), digest: row_digest(None), exists: false };
        let mut states = vec![missing; keys.len()];
        for row in connection.query(lock, &[&keys]).await? {
            let digest = row_digest(row.try_get::<_, Option<Raw<'_>>>(1)?.map(|it| it.0));
            let state = RowState { version: Some(version_at(&row, 2)), digest, exists: true };
            states[row.try_get::<_, i64>(0)? as usize - 1] = state;
        }
        Ok(states)
    }

    /// Returns for each record whether it is known to have changed its row. In a table, the rows of
    /// the `missing` keys are not replaced.
    async fn change_rows(
        &self,
        connection: &Connection,
        mapping: &Mapping,
        records: &[&Record],
        missing: &[Raw<'_>],
    ) -> Result<Vec<bool>, Failure> {
        let (store, delete) = match &self.writes {
            Writes::Own { store, delete } => (store, delete),
            Writes::Table { upsert, .. } => {
                let arrays = Arrays::of(records.iter().map(|it| (mapping.row_key(&it.key), *it)));
                let [keys, values, versions, flags] = arrays.parameters();
                let parameters: [Value<'_>; 5] = [keys, values, versions, flags, &missing];
                let count = connection.execute(upsert, &parameters).await?;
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

    /// Finds out what a write has done. A value that own statements have stored is read back,
    /// because they may have changed its form, and the next write is compared with that.
    async fn confirm(
        &self,
        connection: &Connection,
        mapping: &Mapping,
        record: &Record,
        has_changed: bool,
    ) -> Result<Effect, Failure> {
        let effect = match has_changed {
            true => Effect::Stored(None),
            // The rows may have been committed, so none of them is refused.
            false => self.inspect(connection, mapping, record).await.map_err(Failure::of_no_row)?,
        };
        if effect != Effect::Stored(None) || mapping.table().is_some() || record.value().is_none() {
            return Ok(effect);
        }
        let key = mapping.row_key(&record.key);
        let found = self.load(connection, key).await.map_err(|it| it.of("load"))?;
        // Without `$4`, `load` may still return the right flags, as a constant for example.
        let has_other_flags = found.as_ref().is_some_and(|it| it.1 != record.flags);
        if has_other_flags && self.may_lose_flags(mapping, record) {
            return Err(flags_refusal(mapping));
        }
        // After an earlier delivery, the value may be that of another program.
        let is_ours = has_changed || record.condition.is_some() || !record.may_be_stored();
        Ok(Effect::Stored(is_ours.then(|| row_digest(found.as_ref().map(|it| &it.0[..])))))
    }

    /// Compares a row with a write that may have changed nothing, as a repeated one does.
    async fn inspect(
        &self,
        connection: &Connection,
        mapping: &Mapping,
        record: &Record,
    ) -> Result<Effect, Failure> {
        let key = mapping.row_key(&record.key);
        let version = self.read_version(connection, key).await?;
        match version {
            Some(version) if version == record.version => return Ok(Effect::Stored(None)),
            Some(version) if version > record.version => return Ok(Effect::Superseded(version)),
            _ => {}
        }
        let found = self.load(connection, key).await.map_err(|it| it.of("load"))?;
        let value = found.as_ref().map(|it| &it.0[..]);
        let is_changed = |it: RowCondition| !it.admits(version, row_digest(value));
        if mapping.table().is_some() && record.condition.is_some_and(is_changed) {
            // Another program has inserted the row that was missing.
            return Ok(Effect::Changed(version));
        }
        let is_same = value == record.value()
            && found.is_none_or(|it| it.1 == record.flags || !self.stores_flags());
        Ok(if is_same { Effect::Stored(None) } else { Effect::Unmatched })
    }

    /// The [version](RowState::version) of a row.
    async fn read_version(
        &self,
        connection: &Connection,
        key: &[u8],
    ) -> Result<Option<u64>, Failure> {
        let Some(query) = &self.version else { return Ok(None) };
        let rows = connection.query(query, &[&Raw(key)]).await.map_err(|it| it.of("version"))?;
        Ok(Some(rows.iter().map(|row| version_at(row, 0)).max().unwrap_or(0)))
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

/// The version in a column; 0 for NULL or a negative number.
fn version_at(row: &Row, column: usize) -> u64 {
    row.try_get::<_, i64>(column).map_or(0, |version| version.max(0).cast_unsigned())
}

/// The results of a pipeline, or the failure that has caused the others. In a transaction, one
/// failure makes the later statements fail as in an outage.
fn all_or_cause<T>(results: Vec<Result<T, Failure>>) -> Result<Vec<T>, Failure> {
    let failures = results.iter().filter_map(|result| result.as_ref().err());
    match failures.min_by_key(|failure| failure.kind == Kind::Outage) {
        Some(cause) => Err(cause.clone()),
        None => results.into_iter().collect(),
    }
}

fn flags_remedies(mapping: &Mapping) -> String {
    let remedy = match mapping.rows {
        Rows::Table(_) => "add the bigint column client_flags and restart ringlane-store",
        _ => "use $4 in store and return it from load",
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
