//! `ringlane snapshot export`: writes the items and functions of snapshots as an RDB file.

use std::collections::HashMap;
use std::fs::File;
use std::io::{BufWriter, Read, Write};
use std::path::Path;

use clap::ValueEnum;

use super::sources::Sources;
use crate::transfer::new_file::NewFile;
use crate::transfer::tally::{Fate, GapKind, Tally};
use crate::transfer::wall_time;
use ringlane_rdb::{FileWriter, RdbFault, RdbVersion, Value, needs_exact_version};
use ringlane_snapshot::{SavedItem, SavedRecord, saved_elements};
use ringlane_sys::snapshot_directory::Generation;
use ringlane_types::ValueType;
use ringlane_types::backing::{DIRTY_SHIFT, is_dirty, is_followed_row, real_deadline};
use ringlane_types::key::KeyBuf;
use ringlane_types::request::placeholder::is_placeholder;
use ringlane_types::time::Deadline;

pub mod exact;

/// The length of an RDB file's signature and version.
const HEADER_BYTES: usize = 9;
/// What follows them in an export. Redis and Valkey begin with the property that names their release.
const FIRST_PROPERTY: &[u8] = b"\xfa\x05ctime";

/// The servers that are to load the file.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub(crate) enum RdbFormat {
    /// Redis from 7.0, and every Valkey; leaves out hashes with field TTLs
    #[value(name = "redis-7.0")]
    Redis70,
    /// Redis from 7.4
    #[value(name = "redis-7.4")]
    Redis74,
    /// Redis from 8.8
    #[value(name = "redis-8.8")]
    Redis88,
    /// Valkey from 9.0
    #[value(name = "valkey-9")]
    Valkey9,
}

struct Export<W> {
    writer: FileWriter<W>,
    version: RdbVersion,
    /// The values whose last record is still to come.
    begun: HashMap<KeyBuf, Value>,
    /// Strings with client flags, for which RDB has no place.
    flagged: u64,
    /// Streams that not every later server reads correctly.
    disputed: u64,
    /// The writes of backed keys that the database lacks.
    dirty: u64,
}

/// Runs the command. Returns what has become of the keys, and the output.
pub(super) fn export(
    path: &Path,
    format: RdbFormat,
    is_forced: bool,
    generations: Vec<Generation>,
) -> Result<(Tally, String), String> {
    let unwritable =
        |why: &dyn std::fmt::Display| format!("cannot write {}: {why}", path.display());
    let version = match format {
        RdbFormat::Redis70 => RdbVersion::Redis70,
        RdbFormat::Redis74 => RdbVersion::Redis74,
        RdbFormat::Redis88 => RdbVersion::Redis88,
        RdbFormat::Valkey9 => RdbVersion::Valkey9,
    };
    let require_replaceable = || match !is_forced && has_foreign_data(path) {
        true => {
            Err(unwritable(&"it exists, and is not an earlier export: pass --force to replace it"))
        }
        false => Ok(()),
    };
    require_replaceable()?;
    let (sources, now) = (Sources::open(generations)?, wall_time());
    let new = NewFile::create(path).map_err(|error| unwritable(&error))?;
    let file = new.file.try_clone().map_err(|error| unwritable(&error))?;
    let writer = FileWriter::new(BufWriter::new(file), version, sources.begun(now));
    let mut export = Export::new(writer.map_err(|error| unwritable(&error))?, version);
    let mut tally = Tally::default();
    for (name, code) in &sources.libraries()? {
        export.writer.library(code).map_err(|error| unwritable(&error))?;
        tally.count_library(name, Fate::Stored);
    }
    let mut notes = sources.visit_newest(now, |record| {
        if let Some(fate) = export.add(record).map_err(|fault| unwritable(&fault))? {
            tally.count_key(record.key.database.number().into(), record.key.bytes, fate);
        }
        Ok(())
    })?;
    let Export { writer, flagged, disputed, dirty, .. } = export;
    writer.finish().map(drop).map_err(|error| unwritable(&error))?;
    // A server may have saved there meanwhile.
    require_replaceable()?;
    new.commit().map_err(|error| unwritable(&error))?;
    let losses = [
        (flagged, "strings have lost their memcached client flags"),
        (
            dirty,
            "writes of backed keys are no longer marked as dirty, and will not reach the database from this file",
        ),
    ];
    for (count, loss) in losses.into_iter().filter(|(count, _)| *count > 0) {
        notes += &format!("{count} {loss}\n");
        tally.count_gap(GapKind::Reported, format!("{count} {loss}"));
    }
    if disputed > 0 {
        notes += &format!(
            "{disputed} streams have a string that Redis 8.8 and Valkey 9.1 encode differently from \
             earlier releases: --format must match the server, which should load the file with \
             sanitize-dump-payload yes\n"
        );
    }
    sources.gaps().into_iter().for_each(|gap| tally.count_gap(GapKind::Tolerable, gap));
    let report = format!("{}: {tally}\n{notes}", path.display());
    Ok((tally, report))
}

/// Whether `path` is a file that is neither empty nor an export.
fn has_foreign_data(path: &Path) -> bool {
    let is_export = |mut file: File| {
        let mut head = [0; HEADER_BYTES + FIRST_PROPERTY.len()];
        file.read_exact(&mut head).is_ok() && head.ends_with(FIRST_PROPERTY)
    };
    path.metadata().is_ok_and(|it| it.is_file() && it.len() > 0)
        && !File::open(path).is_ok_and(is_export)
}

impl<W: Write> Export<W> {
    fn new(writer: FileWriter<W>, version: RdbVersion) -> Self {
        Self { writer, version, begun: HashMap::new(), flagged: 0, disputed: 0, dirty: 0 }
    }

    /// Adds a record. After the last one of a key, returns what has become of that.
    fn add(&mut self, record: &SavedRecord<'_>) -> Result<Option<Fate>, RdbFault> {
        let (Some(item), key) = (record.item, KeyBuf::from(record.key)) else { return Ok(None) };
        let earlier = self.begun.remove(&key).filter(|it| it.value_type == item.value_type);
        let value = if item.is_first { Some(Value::new(item.value_type)) } else { earlier };
        let is_lease =
            item.is_first && is_placeholder(item.marks, item.flags, record.content.len());
        // A followed row would come back as an ordinary key, which nothing invalidates.
        let is_row = is_followed_row(item.marks, item.flags);
        self.dirty += u64::from(item.is_first && is_dirty_write(&item));
        let Some(mut value) = value.filter(|_| !is_lease && !is_row) else { return Ok(None) };
        append(&mut value, record.content);
        if !item.is_last {
            self.begun.insert(key, value);
            return Ok(None);
        }
        let fate = match self.writer.key(record.key, deadline_of(&item), &value) {
            Ok(()) => Fate::Stored,
            Err(RdbFault::Unsupported(_)) if !self.version.holds(&value) => {
                Fate::LeftOut("field TTLs need --format redis-7.4 or --format valkey-9".into())
            }
            Err(RdbFault::Unsupported(why)) => Fate::LeftOut(why),
            Err(fault) => return Err(fault),
        };
        self.disputed += u64::from(needs_exact_version(&value));
        self.flagged += u64::from(item.value_type == ValueType::String && item.flags != 0);
        Ok(Some(fate))
    }
}

/// Whether the database lacks an item. Meta commands can give the same marks to another one, but rarely
/// so late a deadline.
fn is_dirty_write(item: &SavedItem) -> bool {
    item.value_type == ValueType::String
        && is_dirty(item.marks)
        && !item.deadline.is_past(wall_time().after(DIRTY_SHIFT / 2))
}

/// The deadline that clients see.
fn deadline_of(item: &SavedItem) -> Deadline {
    if is_dirty_write(item) { real_deadline(item.deadline, wall_time()) } else { item.deadline }
}

/// Adds the content of a record to its value.
fn append(value: &mut Value, content: &[u8]) {
    if value.value_type == ValueType::String {
        return value.content.extend_from_slice(content);
    }
    for (number, string) in saved_elements(content).enumerate() {
        match string.try_into() {
            Ok(score) if value.value_type == ValueType::SortedSet && number % 2 == 0 => {
                value.push_score(f64::from_le_bytes(score));
            }
            _ => value.push(string),
        }
    }
}
