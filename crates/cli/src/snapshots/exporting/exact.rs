//! An RDB file that holds all of its records or is refused, and whose length is known in advance: the reply to SYNC.

use std::io::{self, Write};

use super::Export;
use crate::transfer::libraries;
use crate::transfer::tally::Fate;
use ringlane_rdb::{FileWriter, RdbVersion};
use ringlane_snapshot::SavedRecord;
use ringlane_types::time::Instant;

/// Takes a record, or says why it cannot.
pub type Visitor<'v> = dyn FnMut(&SavedRecord<'_>) -> Result<(), String> + 'v;

/// What a file holds.
#[derive(Clone, Copy)]
pub struct Contents<'c> {
    /// The time of the data.
    pub moment: Instant,
    /// The payload of FUNCTION DUMP, if the node runs scripts.
    pub libraries: Option<&'c [u8]>,
    /// Visits the records of each key once, and always in the same order.
    pub records: &'c dyn Fn(&mut Visitor<'_>) -> Result<(), String>,
}

/// A file that has been written once, to no place.
pub struct ExactRdb<'c> {
    contents: Contents<'c>,
    version: RdbVersion,
    /// The length of the file.
    pub bytes: u64,
    /// The number of its keys.
    pub keys: u64,
    /// The number of its streams that not every later server reads correctly.
    pub disputed_streams: u64,
    /// The number of writes that a backing database lacks. The file cannot mark them.
    pub dirty_writes: u64,
    has_left_out: bool,
}

/// Counts the bytes that pass.
struct Counted<W> {
    out: W,
    bytes: u64,
}

impl<W: Write> Write for Counted<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.out.write(bytes).inspect(|written| self.bytes += *written as u64)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}

impl<'c> ExactRdb<'c> {
    /// Chooses the oldest version that holds the `contents`, and measures the file.
    ///
    /// # Errors
    /// A sentence that says why no version does.
    pub fn measure(contents: Contents<'c>) -> Result<Self, String> {
        let mut file = Self::new(contents, RdbVersion::Redis70);
        let mut outcome = file.write_to(io::sink());
        if file.has_left_out {
            file = Self::new(contents, RdbVersion::Redis74);
            outcome = file.write_to(io::sink());
        }
        outcome.map(|()| file)
    }

    /// Whether the file has hashes with field TTLs, for which it needs Redis 7.4.
    pub fn has_field_ttls(&self) -> bool {
        self.version != RdbVersion::Redis70
    }

    /// Writes the file.
    ///
    /// # Errors
    /// A sentence that says why the output is not that file.
    pub fn write(&self, out: impl Write) -> Result<(), String> {
        let mut again = Self::new(self.contents, self.version);
        again.write_to(out)?;
        (again.bytes == self.bytes).then_some(()).ok_or_else(|| "the records have changed".into())
    }

    fn new(contents: Contents<'c>, version: RdbVersion) -> Self {
        Self {
            contents,
            version,
            bytes: 0,
            keys: 0,
            disputed_streams: 0,
            dirty_writes: 0,
            has_left_out: false,
        }
    }

    fn write_to(&mut self, out: impl Write) -> Result<(), String> {
        let Contents { moment, libraries, records } = self.contents;
        let writer = FileWriter::new(Counted { out, bytes: 0 }, self.version, moment);
        let mut export = Export::new(writer.map_err(|error| error.to_string())?, self.version);
        if let Some(payload) = libraries {
            for code in libraries::codes(payload).ok_or("the function libraries are damaged")? {
                export.writer.library(code).map_err(|error| error.to_string())?;
            }
        }
        records(&mut |record| {
            let fate = export.add(record).map_err(|fault| fault.to_string())?;
            self.keys += u64::from(fate.is_some());
            match fate {
                Some(Fate::LeftOut(why)) => {
                    self.has_left_out = true;
                    Err(format!("{} cannot be written: {why}", named(record)))
                }
                _ if export.flagged > 0 => Err(format!(
                    "{} has memcached client flags, which an RDB file cannot hold: back up the \
                     snapshots instead",
                    named(record)
                )),
                _ => Ok(()),
            }
        })?;
        if !export.begun.is_empty() {
            return Err("a value is incomplete".into());
        }
        (self.disputed_streams, self.dirty_writes) = (export.disputed, export.dirty);
        self.bytes = export.writer.finish().map_err(|error| error.to_string())?.bytes;
        Ok(())
    }
}

fn named(SavedRecord { key, .. }: &SavedRecord<'_>) -> String {
    let name = key.bytes[..key.bytes.len().min(100)].escape_ascii();
    format!("the key \"{name}\" of database {}", key.database.number())
}
