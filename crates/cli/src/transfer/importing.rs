//! `ringlane snapshot import`: atomically writes the imported items as the newest snapshot of a
//! directory.

use std::collections::{BTreeMap, HashSet};
use std::hash::BuildHasher;
use std::path::Path;

use super::{Destination, Fate, Item, SourceArguments, libraries, wall_time};
use ringlane_rdb::Value;
use ringlane_snapshot::{SavedItem, SavedRecord, put_element};
use ringlane_sys::snapshot_builder::SnapshotBuilder;
use ringlane_types::ValueType;

/// Length from which on the rest of a value goes into another record.
const PART_BYTES: usize = 64 << 10;
/// A longer string or element may exceed the limit of the node that loads it.
const USUAL_BYTES_MAX: usize = 1 << 20;

struct Import {
    builder: SnapshotBuilder,
    /// The CAS token of the last item.
    version: u64,
    /// Hashes of the keys so far: the nodes of a cluster have many in common. With 128 bits, none collide.
    keys: HashSet<[u64; 2]>,
    /// The code of each library, by its name.
    libraries: BTreeMap<String, Vec<u8>>,
    /// The length of the longest string or element.
    longest: usize,
}

/// Runs the command and returns its output.
pub(crate) fn import(directory: &Path, source: &SourceArguments) -> Result<String, String> {
    let builder = SnapshotBuilder::new(directory)?;
    let (keys, libraries) = Default::default();
    let mut import = Import { builder, version: 0, keys, libraries, longest: 0 };
    let (tally, as_of) = source.transfer(&mut import, None)?;
    let finish = || import.builder.finish(as_of, wall_time());
    let (path, _) = libraries::add_with(directory, import.libraries, finish)?;
    let mut text = format!("{}: {tally}\n", path.display());
    if import.longest > USUAL_BYTES_MAX {
        let mebibytes = import.longest.div_ceil(1 << 20);
        text += &format!(
            "the longest string or element has {} bytes: a node needs a --max-item-size of at least \
             {mebibytes}MiB, which by default is half of --memory, up to 512MiB\n",
            import.longest
        );
    }
    tally.conclude(text, source.strict)
}

impl Destination for Import {
    fn store(&mut self, items: &[Item]) -> Result<Vec<Fate>, String> {
        let mut fates = Vec::new();
        for item in items {
            let is_new =
                self.keys.insert([0, 1].map(|half| self.keys.hasher().hash_one((half, &item.key))));
            fates.push(if is_new { Fate::Stored } else { Fate::Present });
            if !is_new {
                continue;
            }
            self.version += 1;
            self.longest = self.longest.max(match item.value.value_type {
                ValueType::String => item.value.content.len(),
                _ => item.value.strings().map(<[u8]>::len).max().unwrap_or(0),
            });
            visit_records(item, self.version, |record| self.builder.put(record))?;
        }
        Ok(fates)
    }

    fn store_library(&mut self, code: &[u8]) -> Result<Fate, String> {
        let earlier = self.libraries.insert(libraries::name(code), code.into());
        Ok(if earlier.is_some() { Fate::Present } else { Fate::Stored })
    }
}

/// Passes the records of an item with this CAS token to `visit`, up to its first error.
pub(super) fn visit_records(
    item: &Item,
    version: u64,
    mut visit: impl FnMut(&SavedRecord<'_>) -> Result<(), String>,
) -> Result<(), String> {
    let parts = parts(&item.value);
    for (number, content) in parts.iter().enumerate() {
        let saved = SavedItem {
            is_first: number == 0,
            is_last: number + 1 == parts.len(),
            value_type: item.value.value_type,
            marks: 0,
            flags: item.flags,
            version,
            deadline: item.deadline,
            idle_seconds: 0,
        };
        visit(&SavedRecord { key: item.key.get(), item: Some(saved), content })?;
    }
    Ok(())
}

/// The contents of a value's records: at least one.
fn parts(value: &Value) -> Vec<Vec<u8>> {
    let mut parts: Vec<Vec<u8>> = Vec::new();
    // The strings of one element stay in one record.
    let mut add = |strings: &[&[u8]]| {
        if parts.last().is_none_or(|part| part.len() >= PART_BYTES) {
            parts.push(Vec::new());
        }
        let part = parts.last_mut().expect("there is one now");
        strings.iter().for_each(|string| put_element(string, part));
    };
    match value.value_type {
        ValueType::String if value.content.is_empty() => return vec![Vec::new()],
        ValueType::String => return value.content.chunks(PART_BYTES).map(Vec::from).collect(),
        ValueType::SortedSet => {
            value.members().for_each(|(score, member)| add(&[&score.to_le_bytes(), member]));
        }
        ValueType::Hash => value.fields().for_each(|field| match field.deadline {
            Some(time) => add(&[field.name, field.value, field.name, &time.to_le_bytes()[..6]]),
            None => add(&[field.name, field.value]),
        }),
        _ => value.strings().for_each(|element| add(&[element])),
    }
    parts
}
