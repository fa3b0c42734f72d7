//! Writes an RDB file, in the plain encodings: a server packs short collections as it loads them.

use std::io::{self, Write};

use ringlane_types::ValueType;
use ringlane_types::call::Arguments;
use ringlane_types::key::Key;
use ringlane_types::time::{Deadline, Instant};

use crate::checksum::Summed;
use crate::fault::RdbFault;
use crate::file::{DATABASE, DEADLINE, END, LIBRARY, PROPERTY};
use crate::modules;
use crate::packed::{Listpack, is_disputed};
use crate::stream::{Stream, halves, packed_node};
use crate::value::Value;

/// The versions that are written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RdbVersion {
    /// Version 10, for Redis from 7.0 and every Valkey. It has no deadlines of fields.
    Redis70,
    /// Version 12, for Redis from 7.4.
    Redis74,
    /// Version 14, for Redis from 8.8.
    Redis88,
    /// Version 80, for Valkey from 9.0.
    Valkey9,
}

impl RdbVersion {
    /// Whether the version can express the value.
    pub fn holds(self, value: &Value) -> bool {
        self != Self::Redis70 || earliest_deadline(value).is_none()
    }
}

/// Whether a value needs the version of the very server that loads it. At three lengths of a string,
/// Redis 8.8 and Valkey 9.1 lay out a listpack differently from Redis 7.0 and Valkey 8.
pub fn needs_exact_version(value: &Value) -> bool {
    let entries = value.strings().filter_map(|element| element.get(size_of::<u128>()..));
    value.value_type == ValueType::Stream
        && entries.flat_map(Arguments).any(|string| is_disputed(string.len()))
}

fn earliest_deadline(value: &Value) -> Option<u64> {
    (value.value_type == ValueType::Hash).then_some(())?;
    value.fields().filter_map(|field| field.deadline).min()
}

/// Writes a file. Its output should be buffered.
pub struct FileWriter<W> {
    out: Summed<W>,
    version: RdbVersion,
    database: Option<u8>,
}

impl<W: Write> FileWriter<W> {
    /// Writes the header of a file whose data is that of the time `written`.
    ///
    /// # Errors
    /// Here and below, the error of the output.
    pub fn new(out: W, version: RdbVersion, written: Instant) -> io::Result<Self> {
        let mut writer = Self { out: Summed::new(out), version, database: None };
        writer.out.write_all(match version {
            RdbVersion::Redis70 => b"REDIS0010",
            RdbVersion::Redis74 => b"REDIS0012",
            RdbVersion::Redis88 => b"REDIS0014",
            RdbVersion::Valkey9 => b"VALKEY080",
        })?;
        writer.out.write_all(&[PROPERTY])?;
        writer.string(b"ctime")?;
        writer.string(written.as_secs().to_string().as_bytes())?;
        Ok(writer)
    }

    /// Adds the source code of a library of functions.
    pub fn library(&mut self, code: &[u8]) -> io::Result<()> {
        self.out.write_all(&[LIBRARY])?;
        self.string(code)
    }

    /// Adds a key. After [`RdbFault::Unsupported`], nothing was written and the file is still sound.
    pub fn key(&mut self, key: Key<'_>, deadline: Deadline, value: &Value) -> Result<(), RdbFault> {
        let unsupported = |why: &str| RdbFault::Unsupported(why.into());
        if !self.version.holds(value) {
            return Err(unsupported("this version has no field TTLs"));
        }
        let stream = (value.value_type == ValueType::Stream)
            .then(|| Stream::of(value).ok_or_else(|| unsupported("the stream is malformed")))
            .transpose()?;
        let json = (value.value_type == ValueType::Json)
            .then(|| value.json_text().ok_or_else(|| unsupported("the document is malformed")))
            .transpose()?;
        if value.value_type == ValueType::Bloom {
            return Err(unsupported("Redis and Valkey cannot load Ringlane's Bloom filters"));
        }
        let number = key.database.number();
        if self.database.replace(number) != Some(number) {
            self.out.write_all(&[DATABASE])?;
            self.length(number.into())?;
        }
        if !deadline.is_never() {
            self.out.write_all(&[DEADLINE])?;
            self.time(deadline.as_millis().try_into().unwrap_or(i64::MAX))?;
        }
        let earliest = earliest_deadline(value);
        self.out.write_all(&[match (value.value_type, self.version) {
            (ValueType::String, _) => 0,
            (ValueType::List, _) => 1,
            (ValueType::Set, _) => 2,
            (ValueType::SortedSet, _) => 5,
            (ValueType::Hash, _) if earliest.is_none() => 4,
            (ValueType::Hash, RdbVersion::Valkey9) => 22,
            (ValueType::Hash, _) => 24,
            (ValueType::Stream, RdbVersion::Redis70) => 19,
            (ValueType::Stream, _) => 21,
            (ValueType::Json | ValueType::Bloom, _) => 7,
        }])?;
        self.string(key.bytes)?;
        if let Some(text) = json {
            return Ok(self.document(&text)?);
        }
        Ok(match (value.value_type, stream) {
            (_, Some(stream)) => self.stream(&stream),
            (ValueType::String, _) => self.string(&value.content),
            (ValueType::Hash, _) => self.hash(value, earliest),
            (ValueType::SortedSet, _) => self.sorted_set(value),
            _ => self.elements(value),
        }?)
    }

    /// Ends the file, and returns the output.
    pub fn finish(mut self) -> io::Result<W> {
        self.out.write_all(&[END])?;
        let sum = self.out.sum();
        self.out.write_all(&sum.to_le_bytes())?;
        self.out.flush()?;
        Ok(self.out.inner)
    }

    fn length(&mut self, length: u64) -> io::Result<()> {
        let bytes = length.to_be_bytes();
        let (first, rest) = match length {
            0..0x40 => (bytes[7], &bytes[8..]),
            0x40..0x4000 => (0x40 | bytes[6], &bytes[7..]),
            0x4000..0x1_0000_0000 => (0x80, &bytes[4..]),
            _ => (0x81, &bytes[..]),
        };
        self.out.write_all(&[first])?;
        self.out.write_all(rest)
    }

    fn count(&mut self, count: usize) -> io::Result<()> {
        self.length(count as u64)
    }

    fn time(&mut self, millis: i64) -> io::Result<()> {
        self.out.write_all(&millis.to_le_bytes())
    }

    fn string(&mut self, string: &[u8]) -> io::Result<()> {
        self.count(string.len())?;
        self.out.write_all(string)
    }

    fn id(&mut self, id: u128) -> io::Result<()> {
        halves(id).into_iter().try_for_each(|half| self.length(half))
    }

    fn document(&mut self, text: &[u8]) -> io::Result<()> {
        self.length(modules::json_id())?;
        self.length(modules::STRING_TAG)?;
        self.string(text)?;
        self.length(0)
    }

    fn elements(&mut self, value: &Value) -> io::Result<()> {
        self.count(value.strings().count())?;
        value.strings().try_for_each(|element| self.string(element))
    }

    fn sorted_set(&mut self, value: &Value) -> io::Result<()> {
        self.count(value.members().count())?;
        value.members().try_for_each(|(score, member)| {
            self.string(member)?;
            self.out.write_all(&score.to_le_bytes())
        })
    }

    fn hash(&mut self, value: &Value, earliest: Option<u64>) -> io::Result<()> {
        let is_valkey = self.version == RdbVersion::Valkey9;
        let base = earliest.filter(|_| !is_valkey);
        base.iter().try_for_each(|base| self.time(base.cast_signed()))?;
        self.count(value.fields().count())?;
        for field in value.fields() {
            if let Some(base) = base {
                self.length(field.deadline.map_or(0, |it| (it - base).saturating_add(1)))?;
            }
            self.string(field.name)?;
            self.string(field.value)?;
            if is_valkey && earliest.is_some() {
                self.time(field.deadline.map_or(-1, u64::cast_signed))?;
            }
        }
        Ok(())
    }

    fn stream(&mut self, stream: &Stream<'_>) -> io::Result<()> {
        let nodes = stream.nodes();
        let is_padded = matches!(self.version, RdbVersion::Redis70 | RdbVersion::Redis74);
        self.count(nodes.len())?;
        for entries in nodes {
            self.string(&entries[0].0.to_be_bytes())?;
            self.string(&packed_node(entries, Listpack::new(is_padded)))?;
        }
        self.count(stream.entries.len())?;
        self.id(stream.last)?;
        self.id(stream.entries.first().map_or(0, |(id, _)| *id))?;
        self.id(stream.max_deleted)?;
        self.length(stream.removed.saturating_add(stream.entries.len() as u64))?;
        self.count(stream.groups.len())?;
        for (name, (group, owned)) in &stream.groups {
            self.string(name)?;
            self.id(group.last)?;
            self.length(group.read.cast_unsigned())?;
            self.count(group.pending.len())?;
            for (id, pending) in &group.pending {
                self.out.write_all(&id.to_be_bytes())?;
                self.time(pending.delivered)?;
                self.length(pending.deliveries.cast_unsigned())?;
            }
            self.count(group.consumers.len())?;
            for (consumer, [seen, active]) in &group.consumers {
                self.string(consumer)?;
                self.time(*seen)?;
                if self.version != RdbVersion::Redis70 {
                    self.time(*active)?;
                }
                let ids = owned.get(consumer).map_or(&[][..], |ids| ids);
                self.count(ids.len())?;
                ids.iter().try_for_each(|id| self.out.write_all(&id.to_be_bytes()))?;
            }
        }
        Ok(())
    }
}
