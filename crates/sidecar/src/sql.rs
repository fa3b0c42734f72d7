//! The text of the sidecar's own statements. It consists of fixed words and quoted [`Name`]s.

use std::fmt;

use serde::Deserialize;

/// The column for memcached's client flags, which a table may have.
pub const FLAGS: &str = "client_flags";

/// Lists the name, the type and the NOT NULL constraint of each column of the table `$1`.
pub const COLUMNS: &str = "SELECT attname::text, atttypid::regtype::text, attnotnull \
    FROM pg_attribute WHERE attrelid = $1::text::regclass AND attnum > 0 AND NOT attisdropped";

/// Lists the reasons why an upsert of the columns `$2` of the table `$1` fails for any row. A
/// `BEFORE INSERT` row trigger, whose type has the bits 7, may fill in other columns.
pub const OBSTACLES: &str = "
    SELECT format('the column %I is NOT NULL: give it a default, or use own statements', attname)
    FROM pg_attribute JOIN pg_type ON pg_type.oid = atttypid
    WHERE attrelid = $1::regclass AND attnum > 0 AND attname <> ALL ($2)
      AND (attnotnull OR typnotnull) AND NOT atthasdef AND typdefault IS NULL AND attidentity = ''
      AND NOT EXISTS (SELECT FROM pg_trigger WHERE tgtype & 7 = 7 AND tgenabled IN ('O', 'A')
        AND (tgrelid = attrelid OR tgrelid IN (SELECT relid FROM pg_partition_tree(attrelid))))
    UNION ALL
    SELECT format('the user lacks USAGE on the sequence %s', refobjid::regclass)
    FROM pg_attrdef JOIN pg_attribute ON attrelid = adrelid AND attnum = adnum
      JOIN pg_depend ON classid = 'pg_attrdef'::regclass AND objid = pg_attrdef.oid
      JOIN pg_sequence ON seqrelid = refobjid
    WHERE adrelid = $1::regclass AND attname <> ALL ($2)
      AND NOT has_sequence_privilege(seqrelid, 'USAGE, UPDATE')
    UNION ALL
    SELECT format('no row-level security policy allows %s', command)
    FROM (VALUES ('a', 'INSERT'), ('r', 'SELECT'), ('w', 'UPDATE')) AS commands (code, command)
    WHERE row_security_active($1::regclass) AND NOT EXISTS (
      SELECT FROM pg_policy, unnest(polroles) AS grantee
      WHERE polrelid = $1::regclass AND polpermissive AND polcmd::text IN ('*', code)
        AND (grantee = 0 OR pg_has_role(grantee, 'USAGE')))
    UNION ALL
    SELECT format('the constraint %I of the key is deferrable', conname)
    FROM pg_constraint JOIN pg_attribute ON attrelid = conrelid AND conkey = ARRAY[attnum]
    WHERE conrelid = $1::regclass AND contype IN ('p', 'u') AND condeferrable AND attname = $2[1]
    UNION ALL
    SELECT 'it has no partition' FROM pg_partitioned_table WHERE partrelid = $1::regclass
      AND NOT EXISTS (SELECT FROM pg_partition_tree(partrelid) WHERE isleaf)";

/// Returns a row if the table `$1` has a `BEFORE` row trigger, whose type has the bits 3.
pub const REWRITERS: &str = "SELECT 1 FROM pg_trigger WHERE tgtype & 3 = 3 \
    AND (tgrelid = $1::regclass OR tgrelid IN (SELECT relid FROM pg_partition_tree($1::regclass)))";

/// Makes a write fail if its row has changed since the transaction has read it.
pub const REPEATABLE_READ: &str = "SET TRANSACTION ISOLATION LEVEL REPEATABLE READ";

/// PostgreSQL would truncate a longer name.
const NAME_BYTES_MAX: usize = 63;

/// An identifier, which is displayed quoted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Name(Vec<String>);

impl Name {
    /// The name of a column.
    pub fn simple(text: &str) -> Result<Self, String> {
        Self::of([text])
    }

    /// `TABLE` or `SCHEMA.TABLE`.
    pub fn qualified(text: &str) -> Result<Self, String> {
        Self::of(text.splitn(2, '.'))
    }

    /// The last part, unquoted.
    pub fn last(&self) -> &str {
        self.0.last().expect("a name has a part")
    }

    fn of<'t>(parts: impl IntoIterator<Item = &'t str>) -> Result<Self, String> {
        let checked = |part: &str| match part.len() {
            1..=NAME_BYTES_MAX if !part.contains('\0') => Ok(part.to_owned()),
            _ => Err(format!("{part:?} is not a name of 1 to {NAME_BYTES_MAX} bytes without NUL")),
        };
        parts.into_iter().map(checked).collect::<Result<_, _>>().map(Self)
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let parts: Vec<_> = self.0.iter().map(|part| part.replace('"', "\"\"")).collect();
        write!(f, "\"{}\"", parts.join("\".\""))
    }
}

/// The type of a key or value column.
#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Eq)]
#[serde(rename_all = "lowercase")]
pub enum ColumnType {
    Bytea,
    Text,
}

impl fmt::Display for ColumnType {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if *self == Self::Text { "text" } else { "bytea" })
    }
}

/// A table as the file describes it.
pub struct Table {
    pub name: Name,
    pub key: Name,
    pub value: Name,
    pub version: Name,
    /// The types with which the table is created.
    pub key_type: ColumnType,
    pub value_type: ColumnType,
}

/// A row of [`COLUMNS`].
pub struct Column {
    pub name: String,
    pub type_name: String,
    pub is_not_null: bool,
}

/// What an existing table has.
#[derive(Clone, Copy, Debug)]
pub struct Shape {
    pub key: ColumnType,
    value: ColumnType,
    has_flags: bool,
}

impl Table {
    pub fn create(&self) -> String {
        let Self { name, key, value, version, key_type, value_type } = self;
        // Comparing bytes is faster than any locale's collation.
        let collation = if *key_type == ColumnType::Text { " COLLATE \"C\"" } else { "" };
        format!(
            "CREATE TABLE IF NOT EXISTS {name} ({key} {key_type}{collation} PRIMARY KEY, \
             {value} {value_type}, {version} bigint NOT NULL DEFAULT 0, \
             {FLAGS} bigint NOT NULL DEFAULT 0)"
        )
    }

    /// The names of the columns that the upsert sets if they exist, the key first.
    pub fn written_columns(&self) -> Vec<&str> {
        vec![&self.key.0[0], &self.value.0[0], &self.version.0[0], FLAGS]
    }

    /// Checks that the columns can hold any record.
    pub fn shape(&self, columns: &[Column]) -> Result<Shape, String> {
        let table = &self.name;
        let find = |name: &Name| {
            let found = columns.iter().find(|column| column.name == name.0[0]);
            found.ok_or_else(|| format!("the table {table} has no column {name}"))
        };
        let bytes = |name: &Name| match find(name)?.type_name.as_str() {
            "bytea" => Ok(ColumnType::Bytea),
            "text" | "character varying" => Ok(ColumnType::Text),
            other => Err(format!(
                "the column {name} of {table} is {other}: use bytea or text, or own statements"
            )),
        };
        let flags = columns.iter().find(|column| column.name == FLAGS);
        for Column { name, type_name, .. } in flags.into_iter().chain([find(&self.version)?]) {
            if type_name != "bigint" {
                return Err(format!("the column {name:?} of {table} is {type_name}: use bigint"));
            }
        }
        if find(&self.value)?.is_not_null {
            let value = &self.value;
            return Err(format!("the column {value} of {table} must allow NULL, for deletions"));
        }
        Ok(Shape { key: bytes(&self.key)?, value: bytes(&self.value)?, has_flags: flags.is_some() })
    }

    /// Takes arrays of keys, values, versions and flags, and locks the rows in that order. A row is
    /// replaced only by a newer version. A deletion has the value NULL, and so leaves its version.
    /// The keys in a fifth array are only inserted, since their rows were missing and have no lock.
    pub fn upsert(&self, shape: Shape) -> String {
        let Self { name, key, value, version, .. } = self;
        let (key_type, value_type) = (shape.key, shape.value);
        let [column, source, update] = match shape.has_flags {
            true => [format!(", {FLAGS}"), ", f".into(), format!(", {FLAGS} = excluded.{FLAGS}")],
            false => Default::default(),
        };
        format!(
            "INSERT INTO {name} AS stored ({key}, {value}, {version}{column}) \
             SELECT k, v, n{source} \
             FROM unnest($1::{key_type}[], $2::{value_type}[], $3::bigint[], $4::bigint[]) \
               AS batch (k, v, n, f) \
             ON CONFLICT ({key}) DO UPDATE \
             SET {value} = excluded.{value}, {version} = excluded.{version}{update} \
             WHERE (stored.{version} < excluded.{version} OR stored.{version} IS NULL) \
               AND excluded.{key} NOT IN (SELECT unnest($5::{key_type}[]))"
        )
    }

    /// Takes an array of keys, and locks their rows in that order. Returns the position from 1, the
    /// value and the version of each row that exists.
    pub fn lock(&self, shape: Shape) -> String {
        let (Self { name, key, value, version, .. }, key_type) = (self, shape.key);
        // The subquery is planned as one index lookup for each key, however small the table was.
        format!(
            "SELECT batch.n, found.* FROM unnest($1::{key_type}[]) WITH ORDINALITY AS batch (k, n), \
             LATERAL (SELECT stored.{value}, stored.{version} FROM {name} AS stored \
               WHERE stored.{key} = batch.k FOR NO KEY UPDATE) AS found"
        )
    }

    /// Takes a key, and returns its value and any flags.
    pub fn select(&self, shape: Shape) -> String {
        let Self { name, key, value, .. } = self;
        let flags = if shape.has_flags { format!(", {FLAGS}") } else { String::new() };
        format!("SELECT {value}{flags} FROM {name} WHERE {key} = $1")
    }

    /// Takes a key, and returns its version.
    pub fn select_version(&self) -> String {
        let Self { name, key, version, .. } = self;
        format!("SELECT {version} FROM {name} WHERE {key} = $1")
    }
}

/// Whether a statement begins with the word `command`, after any comments.
pub fn is_command(text: &str, command: &str) -> bool {
    let text = text.trim_start();
    let comment = |(start, end)| text.strip_prefix(start)?.split_once(end);
    match [("--", "\n"), ("/*", "*/")].into_iter().find_map(comment) {
        Some((_, rest)) => is_command(rest, command),
        None => text.get(..command.len()).is_some_and(|it| it.eq_ignore_ascii_case(command)),
    }
}

/// The primary key has a hash of the key, since a key may have been refused for its length.
pub fn create_rejects(name: &Name) -> String {
    format!(
        "CREATE TABLE IF NOT EXISTS {name} (key bytea NOT NULL, value bytea, \
         version bigint NOT NULL, {FLAGS} bigint NOT NULL, error text NOT NULL, \
         rejected_at timestamptz NOT NULL DEFAULT now(), \
         key_hash bytea GENERATED ALWAYS AS (sha256(key)) STORED, PRIMARY KEY (key_hash, version))"
    )
}

/// Takes arrays of keys, values, versions, flags and errors.
pub fn insert_rejects(name: &Name) -> String {
    format!(
        "INSERT INTO {name} (key, value, version, {FLAGS}, error) SELECT * FROM \
         unnest($1::bytea[], $2::bytea[], $3::bigint[], $4::bigint[], $5::text[]) \
         ON CONFLICT DO NOTHING"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_quoted_whatever_they_hold() {
        assert_eq!(Name::qualified("a.b\"; --").unwrap().to_string(), r#""a"."b""; --""#);
        assert_eq!(Name::simple("a.b").unwrap().to_string(), r#""a.b""#);
        for text in ["", "a.", "a\0", &"a".repeat(64)] {
            assert!(Name::qualified(text).is_err(), "{text:?}");
        }
    }
}
