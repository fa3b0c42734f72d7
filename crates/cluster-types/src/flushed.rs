//! Tracks the version up to which each database is flushed (FLUSHDB, FLUSHALL, `flush_all`).
//!
//! A flush covers one database or all of them, and removes the records older than its version. One
//! version per database therefore summarises all flushes. Two nodes merge their state by taking the
//! newer version for each database, so the order in which they learn of flushes does not matter.

use std::collections::BTreeMap;

use crate::version::Version;
use ringlane_types::key::{Database, Databases};
use ringlane_types::time::Instant;
use ringlane_types::wire::{CodecError, Reader, Writer};

/// Everything up to these versions is flushed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Flushed([Version; Database::COUNT_MAX]);

impl Flushed {
    /// Nothing has been flushed.
    pub const NOTHING: Self = Self([Version::NONE; Database::COUNT_MAX]);

    /// Everything in `databases` up to `version`.
    pub fn of(databases: Databases, version: Version) -> Self {
        let mut flushed = Self::NOTHING;
        databases.iter().for_each(|database| flushed.0[database.index()] = version);
        flushed
    }

    /// The version up to which `database` is flushed.
    #[inline]
    pub fn upto(&self, database: Database) -> Version {
        self.0[database.index()]
    }

    /// The newest flush version of any database.
    pub fn newest(&self) -> Version {
        self.0.into_iter().max().expect("there are databases")
    }

    /// Merges the flushes of `other`. Returns whether anything changed.
    pub fn add(&mut self, other: &Flushed) -> bool {
        let before = *self;
        for (version, other) in self.0.iter_mut().zip(other.0) {
            *version = (*version).max(other);
        }
        *self != before
    }

    /// The versions, each with all databases that are flushed up to it.
    pub fn iter(&self) -> impl Iterator<Item = (Databases, Version)> {
        let first = |(at, version): &(usize, Version)| {
            *version != Version::NONE && !self.0[..*at].contains(version)
        };
        let with_all = |(_, version)| {
            let theirs = Database::all().filter(|database| self.upto(*database) == version);
            (theirs.fold(Databases::NONE, Databases::with), version)
        };
        self.0.into_iter().enumerate().filter(first).map(with_all)
    }

    /// Encodes the flushes: `count u8`, then for each version `databases u16 | version u64`.
    pub fn write(&self, out: &mut impl Writer) {
        out.put_u8(self.iter().count() as u8);
        for (databases, version) in self.iter() {
            out.put_u16(databases.to_bits());
            out.put_u64(version.0);
        }
    }

    /// Decodes the flushes from a message.
    pub fn read(reader: &mut Reader<'_>) -> Result<Self, CodecError> {
        let mut flushed = Self::NOTHING;
        for _ in 0..reader.u8()? {
            let databases = Databases::from_bits(reader.u16()?);
            flushed.add(&Self::of(databases, Version(reader.u64()?)));
        }
        Ok(flushed)
    }
}

/// The flushes with a delay that have not taken effect. For each database, the one that was issued last counts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DelayedFlushes(BTreeMap<Database, DelayedFlush>);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct DelayedFlush {
    issued: Version,
    due: Instant,
}

impl DelayedFlushes {
    /// A flush of `databases` that was `issued` at this version.
    pub fn of(databases: Databases, issued: Version, due: Instant) -> Self {
        Self(databases.iter().map(|database| (database, DelayedFlush { issued, due })).collect())
    }

    /// When the first of them is due.
    #[inline]
    pub fn next_due(&self) -> Option<Instant> {
        self.0.values().map(|flush| flush.due).min()
    }

    /// Merges the flushes of `other`. Returns whether it has a later one.
    pub fn add(&mut self, other: &Self) -> bool {
        let mut has_changed = false;
        for (database, flush) in &other.0 {
            if self.0.get(database).is_none_or(|known| known.issued < flush.issued) {
                self.0.insert(*database, *flush);
                has_changed = true;
            }
        }
        has_changed
    }

    /// Drops those that a later flush has replaced, and those that have taken effect.
    pub fn drop_covered(&mut self, flushed: &Flushed) {
        self.0.retain(|database, flush| flushed.upto(*database) < flush.issued);
    }

    /// Takes the flushes that are due. Each covers all versions before its time.
    pub fn take_due(&mut self, now: Instant) -> Flushed {
        let mut flushed = Flushed::NOTHING;
        for (database, flush) in self.0.iter().filter(|(_, flush)| flush.due <= now) {
            let before_due = Version(Version::at(flush.due).0.saturating_sub(1));
            flushed.0[database.index()] = flush.issued.max(before_due);
        }
        self.0.retain(|_, flush| flush.due > now);
        flushed
    }

    /// Encodes them up to the end of a message, each as `database u8 | issued u64 | due u64`.
    pub fn write(&self, out: &mut impl Writer) {
        for (database, flush) in &self.0 {
            out.put_u8(database.number());
            out.put_u64(flush.issued.0);
            out.put_u64(flush.due.as_millis());
        }
    }

    /// Decodes the rest of a message.
    pub fn read(reader: &mut Reader<'_>) -> Result<Self, CodecError> {
        let mut flushes = BTreeMap::new();
        while reader.left() > 0 {
            let database = Database::new(reader.u8()?).ok_or(CodecError::Unknown)?;
            let issued = Version(reader.u64()?);
            flushes.insert(
                database,
                DelayedFlush { issued, due: Instant::from_millis(reader.u64()?) },
            );
        }
        Ok(Self(flushes))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn only(number: u8) -> Databases {
        Databases::only(Database::new(number).expect("there are 16"))
    }

    #[test]
    fn of_two_flushes_of_a_database_the_newer_holds_in_either_order() {
        let all = Flushed::of(Databases::ALL, Version(5));
        let one = Flushed::of(only(3), Version(7));
        let (mut first, mut second) = (all, one);
        assert!(first.add(&one) && second.add(&all));
        assert!(!first.add(&one) && !first.add(&all), "no news");
        assert_eq!(first, second);
        assert_eq!(first.upto(Database::new(3).expect("one")), Version(7));
        assert_eq!((first.upto(Database::FIRST), first.newest()), (Version(5), Version(7)));
        let versions: Vec<(Databases, Version)> = first.iter().collect();
        assert_eq!(versions, [(only(3).others(), Version(5)), (only(3), Version(7))]);
    }

    #[test]
    fn what_was_written_is_read_and_most_are_short() {
        let mut different = Flushed::NOTHING;
        for number in 0..16 {
            different.add(&Flushed::of(only(number), Version(9 - u64::from(number) / 2)));
        }
        let all = Flushed::of(Databases::ALL, Version(5));
        for (flushed, bytes) in [(Flushed::NOTHING, 1), (all, 11), (different, 1 + 8 * 10)] {
            let mut out = Vec::new();
            flushed.write(&mut out);
            assert_eq!(out.len(), bytes);
            assert_eq!(Flushed::read(&mut Reader::new(&out)), Ok(flushed));
            assert!(Flushed::read(&mut Reader::new(&out[..bytes - 1])).is_err());
        }
    }
}
