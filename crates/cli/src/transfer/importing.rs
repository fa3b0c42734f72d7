//! `ringlane snapshot import`: atomically writes the imported items as the newest snapshot of a
//! directory.

use std::collections::HashSet;
use std::hash::BuildHasher;
use std::path::Path;

use super::{Destination, Fate, Item, SourceArguments, wall_time};
use ringlane_snapshot::{SavedItem, SavedRecord, put_element};
use ringlane_sys::snapshot_builder::SnapshotBuilder;
use ringlane_types::ValueType;

/// Length from which on the rest of a value goes into another record.
const PART_BYTES: usize = 64 << 10;

struct Import {
    builder: SnapshotBuilder,
    /// The CAS token of the last item.
    version: u64,
    /// Hashes of the keys so far: the nodes of a cluster have many in common. A collision costs a miss.
    keys: HashSet<u64>,
}

/// Runs the command and returns its output.
pub(crate) fn import(directory: &Path, source: &SourceArguments) -> Result<String, String> {
    let builder = SnapshotBuilder::new(directory)?;
    let mut import = Import { builder, version: 0, keys: HashSet::new() };
    let (tally, as_of) = source.transfer(&mut import, None)?;
    let (path, _) = import.builder.finish(as_of, wall_time())?;
    Ok(format!("{}: {tally}\n", path.display()))
}

impl Destination for Import {
    fn store(&mut self, items: &[Item]) -> Result<Vec<Fate>, String> {
        let mut fates = Vec::new();
        for item in items {
            let is_new = self.keys.insert(self.keys.hasher().hash_one(&item.key));
            fates.push(if is_new { Fate::Stored } else { Fate::Present });
            if !is_new {
                continue;
            }
            self.version += 1;
            let Item { value_type, flags, deadline, .. } = *item;
            let parts = parts(item);
            for (number, content) in parts.iter().enumerate() {
                let saved = SavedItem {
                    is_first: number == 0,
                    is_last: number + 1 == parts.len(),
                    value_type,
                    marks: 0,
                    flags,
                    version: self.version,
                    deadline,
                    idle_seconds: 0,
                };
                self.builder.put(&SavedRecord {
                    key: item.key.get(),
                    item: Some(saved),
                    content,
                })?;
            }
        }
        Ok(fates)
    }
}

/// The contents of its records: at least one.
fn parts(item: &Item) -> Vec<Vec<u8>> {
    if item.value_type == ValueType::String {
        let (value, starts) = (&item.strings[0], 0..item.strings[0].len().max(1));
        let part = |at: usize| value[at..value.len().min(at + PART_BYTES)].to_vec();
        return starts.step_by(PART_BYTES).map(part).collect();
    }
    let mut parts: Vec<Vec<u8>> = Vec::new();
    for element in item.strings.chunks(item.width()) {
        if parts.last().is_none_or(|part| part.len() >= PART_BYTES) {
            parts.push(Vec::new());
        }
        let part = parts.last_mut().expect("there is one now");
        element.iter().for_each(|string| put_element(string, part));
    }
    parts
}
