//! Turns the flushes of several cores into one flush of all keys.
//!
//! Cores flush one after another, each its own keys, and the reader of their records may map keys to
//! cores differently. The earliest record of a flush therefore stands for all, and the changes that
//! another core has logged before its own flush are skipped.

use ringlane_types::key::{Database, Databases};

type Counts = [u64; Database::COUNT_MAX];

/// The flushes that each core has logged so far.
#[derive(Debug, Default)]
pub struct FlushCounts {
    by_core: Vec<Counts>,
    /// The maximum over all cores.
    most: Counts,
}

impl FlushCounts {
    /// Counts a flush by `core`. Returns the databases for which no other core has logged it earlier.
    pub fn count(&mut self, core: usize, databases: Databases) -> Databases {
        self.by_core.resize(self.by_core.len().max(core + 1), Counts::default());
        let first = databases.iter().filter(|database| {
            let (own, most) =
                (&mut self.by_core[core][database.index()], &mut self.most[database.index()]);
            *own += 1;
            std::mem::replace(most, (*most).max(*own)) < *own
        });
        first.fold(Databases::NONE, Databases::with)
    }

    /// Whether `core` has yet to log any flush that another core has logged.
    #[inline]
    pub fn has_pending(&self, core: usize) -> bool {
        !self.by_core.is_empty() && self.by_core.get(core) != Some(&self.most)
    }

    /// Whether `core` has yet to log a flush of `database` that another core has logged.
    #[inline]
    pub fn is_pending(&self, core: usize, database: Database) -> bool {
        self.by_core.get(core).map_or(0, |own| own[database.index()]) < self.most[database.index()]
    }
}
