//! The sidecar's file: where the nodes and the database are, and what each prefix maps to.
//!
//! No error quotes a line of the file or a URL, because either may hold a password.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::time::Duration;

use ringlane_client::Tls;
use ringlane_types::backing::{PREFIX_BYTES_MAX, PREFIXES_MAX};
use serde::Deserialize;

use crate::connector::Connector;
use crate::conninfo::Environment;
use crate::sql::{ColumnType, Name, Table};
use crate::tls::read_pem;

/// A node hands out no more records at once.
const BATCH_SIZE_MAX: u32 = 8192;
/// A core examines about this many items for one sample.
const AUDIT_ROWS_MAX: u32 = 1000;

/// The validated settings.
pub struct Config {
    pub cache: ringlane_client::Config,
    pub database: Connector,
    pub rejects: Name,
    /// The most records that one core hands out at once.
    pub batch_size: u32,
    /// The time between two batches of a core that has no backlog.
    pub interval: Duration,
    /// The limit for one statement of a batch.
    pub timeout: Duration,
    /// How long a write-behind record may violate a constraint between rows.
    pub constraint_wait: Duration,
    /// The size of each of the three connection pools.
    pub connections: usize,
    pub mappings: Vec<Mapping>,
    pub following: Following,
}

/// The settings for logical replication.
pub struct Following {
    /// Replaces the usual connection, which may lead to a pooler or lack privileges.
    database: Option<Connector>,
    /// Like the publication, it consists of lower-case letters, digits and underscores.
    pub slot: String,
    pub publication: String,
    /// How long the nodes serve rows without hearing that the stream is up to date.
    pub lag_max: Duration,
    /// How many cached rows are compared with the database in a second; 0 for none.
    pub audit_rows: u16,
}

/// The rows behind the keys of one prefix.
pub struct Mapping {
    pub prefix: String,
    pub strips_prefix: bool,
    /// Whether a write is accepted although its row cannot hold its client flags.
    pub discards_flags: bool,
    /// How long a loaded row is cached; zero means forever.
    pub ttl: Duration,
    /// The same for a row that a client has written, if the file sets either.
    pub write_ttl: Option<Duration>,
    /// Whether changes by other programs invalidate the keys.
    invalidates: bool,
    pub rows: Rows,
}

/// How rows are read and written.
pub enum Rows {
    Table(Table),
    /// Any table with a primary key. Its rows are read as JSON, and never written.
    Followed(Name),
    /// The operator's statements, each for one key.
    Statements {
        store: String,
        delete: String,
        load: String,
        /// Without it, a write that changes no row is compared with the result of `load`.
        version: Option<String>,
    },
}

/// URLs that replace those of the file, and prefixes that add to it.
#[derive(Default)]
pub struct Overrides {
    pub cache: Option<String>,
    pub database: Option<String>,
    pub replication_database: Option<String>,
    /// Each is `PREFIX=TABLE`.
    pub follow: Vec<String>,
    /// Has the defaults for the database's URL.
    pub environment: Environment,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
struct File {
    cache: Option<String>,
    cache_ca: Option<PathBuf>,
    cache_cert: Option<PathBuf>,
    database: Option<String>,
    database_ca: Option<PathBuf>,
    database_cert: Option<PathBuf>,
    rejects: Option<String>,
    batch_size: Option<u32>,
    interval: Option<String>,
    timeout: Option<String>,
    constraint_wait: Option<String>,
    connections: Option<u32>,
    replication_database: Option<String>,
    slot: Option<String>,
    publication: Option<String>,
    max_lag: Option<String>,
    audit_rows: Option<u32>,
    #[serde(default)]
    prefixes: BTreeMap<String, Section>,
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
struct Section {
    follow: Option<String>,
    #[serde(default)]
    invalidate: bool,
    table: Option<String>,
    key_column: Option<String>,
    value_column: Option<String>,
    version_column: Option<String>,
    key_type: Option<ColumnType>,
    value_type: Option<ColumnType>,
    store: Option<String>,
    delete: Option<String>,
    load: Option<String>,
    version: Option<String>,
    #[serde(default)]
    strip_prefix: bool,
    #[serde(default)]
    discard_flags: bool,
    ttl: Option<String>,
    write_ttl: Option<String>,
}

impl Config {
    /// Reads and validates a file, if there is one.
    pub fn read(path: Option<&Path>, overrides: Overrides) -> Result<Self, String> {
        let Some(path) = path else { return Self::parse("", overrides) };
        let text = std::fs::read_to_string(path).map_err(|error| error.to_string());
        let config = text.and_then(|text| Self::parse(&text, overrides));
        config.map_err(|error| format!("{}: {error}", path.display()))
    }

    fn parse(text: &str, overrides: Overrides) -> Result<Self, String> {
        let mut file: File = toml::from_str(text).map_err(|error| {
            let before = &text.as_bytes()[..error.span().map_or(0, |span| span.start)];
            format!("line {}: {}", before.split(|&byte| byte == b'\n').count(), error.message())
        })?;
        for flag in &overrides.follow {
            let (prefix, table) = flag.rsplit_once('=').ok_or("--follow needs PREFIX=TABLE")?;
            let section = Section { follow: Some(table.into()), ..Section::default() };
            if file.prefixes.insert(prefix.into(), section).is_some() {
                return Err(format!("the prefix {prefix:?} is mapped twice"));
            }
        }
        let mapping = |(prefix, section): (String, Section)| {
            section.into_mapping(&prefix).map_err(|error| format!("prefix {prefix:?}: {error}"))
        };
        let mappings = file.prefixes.into_iter().map(mapping).collect::<Result<Vec<_>, _>>()?;
        check_mappings(&mappings)?;

        let url = overrides.cache.or(file.cache).unwrap_or_else(|| "127.0.0.1".into());
        let cache = cache(&url, tls(file.cache_ca.as_deref(), file.cache_cert.as_deref())?);
        let url = overrides.database.or(file.database);
        let url =
            url.ok_or("database is missing: give a URL such as postgresql://USER@HOST/NAME")?;
        let (authorities, identity) = (file.database_ca.as_deref(), file.database_cert.as_deref());
        let connector =
            |url: &str| Connector::new(url, authorities, identity, &overrides.environment);
        let database = connector(&url)?;
        let url = overrides.replication_database.or(file.replication_database);
        let replication = url.as_deref().map(connector).transpose();
        let wait = file.constraint_wait.as_deref();
        let (milli, hour) = (Duration::from_millis(1), Duration::from_secs(3600));
        let slot = identifier("slot", file.slot.as_deref().unwrap_or("ringlane"))?;
        let following = Following {
            database: replication.map_err(|error| format!("replication-{error}"))?,
            publication: identifier("publication", file.publication.as_deref().unwrap_or(&slot))?,
            lag_max: duration("max-lag", file.max_lag.as_deref(), "5s", 500 * milli..=hour)?,
            audit_rows: match file.audit_rows.unwrap_or(20) {
                rows @ ..=AUDIT_ROWS_MAX => rows as u16,
                _ => return Err(format!("audit-rows must be from 0 to {AUDIT_ROWS_MAX}")),
            },
            slot,
        };
        let rejects = Name::qualified(file.rejects.as_deref().unwrap_or("ringlane_rejects"));
        let mut config = Self {
            cache: cache.map_err(|error| format!("cache: {error}"))?,
            database,
            rejects: rejects.map_err(|error| format!("rejects: {error}"))?,
            batch_size: count("batch-size", file.batch_size.unwrap_or(1000), BATCH_SIZE_MAX)?,
            interval: duration("interval", file.interval.as_deref(), "100ms", milli..=hour)?,
            timeout: duration("timeout", file.timeout.as_deref(), "30s", milli..=hour)?,
            constraint_wait: duration("constraint-wait", wait, "1m", Duration::ZERO..=hour)?,
            connections: count("connections", file.connections.unwrap_or(4), 1000)? as usize,
            mappings,
            following,
        };
        config.database.tracks_primary = config.follows_changes();
        if let Some(replication) = &mut config.following.database {
            replication.tracks_primary = true;
        }
        Ok(config)
    }

    /// The connection for logical replication, and for changing the publication.
    pub fn replication_database(&self) -> &Connector {
        self.following.database.as_ref().unwrap_or(&self.database)
    }

    pub fn follows_changes(&self) -> bool {
        self.followed().next().is_some()
    }

    /// The mappings that have a [followed table](Mapping::followed_table), with their positions.
    pub fn followed(&self) -> impl Iterator<Item = (usize, &Mapping)> {
        self.mappings.iter().enumerate().filter(|(_, mapping)| mapping.invalidates)
    }

    /// The position of the mapping with the longest prefix of `key`.
    pub fn mapping_of(&self, key: &[u8]) -> Option<usize> {
        // The mappings are sorted, so a longer prefix of the key comes later.
        self.mappings.iter().rposition(|mapping| key.starts_with(mapping.prefix.as_bytes()))
    }
}

impl Mapping {
    /// The database's form of a key that has this prefix.
    pub fn row_key<'k>(&self, key: &'k [u8]) -> &'k [u8] {
        if self.strips_prefix { &key[self.prefix.len()..] } else { key }
    }

    pub fn table(&self) -> Option<&Table> {
        match &self.rows {
            Rows::Table(table) => Some(table),
            Rows::Followed(_) | Rows::Statements { .. } => None,
        }
    }

    /// Whether the prefix has the read-only mode `follow`.
    pub fn is_followed(&self) -> bool {
        matches!(self.rows, Rows::Followed(_))
    }

    /// The table whose changes invalidate the keys, in any mode.
    pub fn followed_table(&self) -> Option<&Name> {
        match &self.rows {
            Rows::Followed(name) | Rows::Table(Table { name, .. }) if self.invalidates => {
                Some(name)
            }
            _ => None,
        }
    }
}

impl Section {
    fn into_mapping(self, prefix: &str) -> Result<Mapping, String> {
        let columns = [&self.key_column, &self.value_column, &self.version_column];
        let has_columns = columns.iter().any(|it| it.is_some())
            || self.key_type.is_some()
            || self.value_type.is_some();
        let column = |name: Option<String>, usual| Name::simple(name.as_deref().unwrap_or(usual));
        let has_options =
            has_columns || self.version.is_some() || self.discard_flags || self.write_ttl.is_some();
        let rows = match (self.table, self.store, self.delete, self.load) {
            (None, None, None, None) if self.follow.is_some() && !has_options => {
                Rows::Followed(Name::qualified(self.follow.as_deref().unwrap_or_default())?)
            }
            _ if self.follow.is_some() => return Err("only ttl can be given with follow".into()),
            (None, ..) if self.invalidate => return Err("invalidate needs a table".into()),
            (Some(table), None, None, None) if self.version.is_none() => Rows::Table(Table {
                name: Name::qualified(&table)?,
                key: column(self.key_column, "key")?,
                value: column(self.value_column, "value")?,
                version: column(self.version_column, "version")?,
                key_type: self.key_type.unwrap_or(ColumnType::Text),
                value_type: self.value_type.unwrap_or(ColumnType::Bytea),
            }),
            (None, Some(store), Some(delete), Some(load)) if !has_columns => {
                Rows::Statements { store, delete, load, version: self.version }
            }
            _ => {
                return Err("give either follow, or table, or store, delete and load".into());
            }
        };
        let ttls = Duration::ZERO..=Duration::from_secs(10 * 31_557_600);
        let ttl = duration("ttl", self.ttl.as_deref(), "1h", ttls.clone())?;
        let write_ttl = self.write_ttl.or(self.ttl);
        let write_ttl =
            write_ttl.map(|it| duration("write-ttl", Some(&it), "", ttls)).transpose()?;
        let invalidates = self.invalidate || self.follow.is_some();
        if invalidates && !(1..=PREFIX_BYTES_MAX).contains(&prefix.len()) {
            return Err(format!("a prefix must have 1 to {PREFIX_BYTES_MAX} bytes"));
        }
        Ok(Mapping {
            prefix: prefix.into(),
            strips_prefix: self.strip_prefix,
            discards_flags: self.discard_flags,
            ttl,
            write_ttl,
            invalidates,
            rows,
        })
    }
}

/// Refuses mappings that would give two keys one row.
fn check_mappings(mappings: &[Mapping]) -> Result<(), String> {
    if mappings.is_empty() {
        return Err("no prefix is mapped: add a section such as [prefixes.\"user:\"]".into());
    }
    if mappings.iter().filter(|mapping| mapping.invalidates).count() > PREFIXES_MAX {
        return Err(format!("at most {PREFIXES_MAX} prefixes can follow changes"));
    }
    for stripped in mappings.iter().filter(|mapping| mapping.strips_prefix) {
        let Some(Table { name, .. }) = stripped.table() else { continue };
        if mappings.iter().filter_map(Mapping::table).filter(|it| it.name == *name).count() > 1 {
            return Err(format!("prefixes that share the table {name} cannot have strip-prefix"));
        }
    }
    Ok(())
}

/// The TLS settings with these PEM files; `None` without any.
pub fn tls(authorities: Option<&Path>, identity: Option<&Path>) -> Result<Option<Tls>, String> {
    let mut tls = Tls::default();
    if let Some(path) = authorities {
        tls = tls.authorities(read_pem(path)?);
    }
    if let Some(path) = identity {
        tls = tls.identity(read_pem(path)?);
    }
    Ok(authorities.or(identity).map(|_| tls))
}

fn cache(url: &str, tls: Option<Tls>) -> ringlane_client::Result<ringlane_client::Config> {
    let mut config: ringlane_client::Config = url.parse()?;
    config.check()?;
    config.tls = tls.or(config.tls);
    config.tls.iter_mut().try_for_each(Tls::prepare)?;
    Ok(config)
}

/// PostgreSQL allows no other names for slots.
fn identifier(name: &str, text: &str) -> Result<String, String> {
    let is_allowed = |it: char| it.is_ascii_lowercase() || it.is_ascii_digit() || it == '_';
    match (1..=63).contains(&text.len()) && text.chars().all(is_allowed) {
        true => Ok(text.into()),
        false => Err(format!("{name} must have 1 to 63 lower-case letters, digits or underscores")),
    }
}

fn count(name: &str, value: u32, most: u32) -> Result<u32, String> {
    (1..=most).contains(&value).then_some(value).ok_or(format!("{name} must be from 1 to {most}"))
}

fn duration(
    name: &str,
    text: Option<&str>,
    usual: &str,
    range: RangeInclusive<Duration>,
) -> Result<Duration, String> {
    let parsed = humantime::parse_duration(text.unwrap_or(usual)).ok();
    parsed.filter(|value| range.contains(value)).ok_or_else(|| {
        let [least, most] = [*range.start(), *range.end()].map(humantime::format_duration);
        format!("{name} must be a time such as \"{usual}\", from {least} to {most}")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const DATABASE: &str = "database = 'postgresql://app:hunter2@db/app'\n";
    const PREFIX: &str = "[prefixes.a]\ntable = 't'\n";

    fn parse(text: &str) -> Result<Config, String> {
        Config::parse(text, Overrides::default())
    }

    #[test]
    fn a_short_file_has_the_documented_defaults() {
        let config = parse(&format!("{DATABASE}{PREFIX}")).unwrap();
        assert_eq!((config.batch_size, config.interval.as_millis()), (1000, 100));
        assert_eq!(config.mappings[0].ttl.as_secs(), 3600);
        assert_eq!(config.mappings[0].write_ttl, None);
        assert_eq!(config.cache.addresses, ["127.0.0.1:11211"]);
        assert_eq!(config.constraint_wait.as_secs(), 60);
    }

    #[test]
    fn the_longest_prefix_wins() {
        let longer = "[prefixes.ab]\ntable = 'u'\nstrip-prefix = true\n";
        let config = parse(&format!("{DATABASE}{longer}{PREFIX}")).unwrap();
        let row_key = |key| config.mapping_of(key).map(|at| config.mappings[at].row_key(key));
        assert_eq!(row_key(b"abc"), Some(&b"c"[..]));
        assert_eq!(row_key(b"acb"), Some(&b"acb"[..]));
        assert_eq!(row_key(b"b"), None);
    }

    #[test]
    fn errors_name_the_mistake_and_never_the_password() {
        let shared = "[prefixes.b]\ntable = 't'\nstrip-prefix = true\n";
        for (text, expected) in [
            (PREFIX.into(), "database is missing"),
            (DATABASE.into(), "no prefix is mapped"),
            (format!("\ndatabase = 'postgresql://app:hunter2@db\n{PREFIX}"), "line 2"),
            (format!("database = 'postgresql://app@db?hunter2=1'\n{PREFIX}"), "not a valid URL"),
            (format!("{DATABASE}cache = 'ringlane://u:hunter2@a:x'\n{PREFIX}"), "cache: "),
            (format!("{DATABASE}batch = 1\n{PREFIX}"), "line 2: unknown field `batch`"),
            (format!("{DATABASE}batch-size = 0\n{PREFIX}"), "batch-size must be from 1"),
            (format!("{DATABASE}audit-rows = 1001\n{PREFIX}"), "audit-rows must be from 0"),
            (format!("database = 'target_session_attrs=standby'\n{PREFIX}"), "must be any, read-"),
            (format!("database = 'target_session_attrs=standby'\n{PREFIX}"), "a standby cannot"),
            (format!("database = 'target_session_attrs=prefer-standby'\n{PREFIX}"), "a standby"),
            (format!("{DATABASE}interval = '0s'\n{PREFIX}"), "interval must be a time"),
            (format!("{DATABASE}database-ca = '/absent'\n{PREFIX}"), "cannot read /absent"),
            (format!("{DATABASE}{PREFIX}load = 'SELECT'"), "prefix \"a\": give either"),
            (format!("{DATABASE}{PREFIX}key-column = ''"), "is not a name"),
            (format!("{DATABASE}{PREFIX}value-type = 'xml'"), "line 4: unknown variant"),
            (format!("{DATABASE}{PREFIX}{shared}"), "share the table"),
            (format!("{DATABASE}{PREFIX}follow = 't'"), "only ttl can be given with follow"),
            (format!("{DATABASE}[prefixes.a]\ninvalidate = true"), "invalidate needs a table"),
            (format!("{DATABASE}[prefixes.'']\nfollow = 't'"), "a prefix must have 1 to"),
            (format!("{DATABASE}slot = 'a\"b'\n{PREFIX}"), "slot must have 1 to 63"),
            (format!("{DATABASE}replication-database = 'hunter2'\n{PREFIX}"), "replication-data"),
        ] {
            let error = parse(&text).err().expect(&text);
            assert!(error.contains(expected) && !error.contains("hunter2"), "{text}: {error}");
        }
    }
}
