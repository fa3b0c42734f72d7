//! The work that a core hands out, and what becomes of it.

/// What the database must do with a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    Store(Vec<u8>),
    Delete,
    Load,
}

/// One version of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    pub key: Vec<u8>,
    pub version: u64,
    pub flags: u32,
    pub action: Action,
    /// The position of its prefix in the configuration.
    pub mapping: usize,
}

impl Record {
    /// The value of its row; `None` for a deletion.
    pub fn value(&self) -> Option<&[u8]> {
        match &self.action {
            Action::Store(value) => Some(value),
            Action::Delete | Action::Load => None,
        }
    }
}

/// The result for one record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The record stays dirty, and the node hands it out again.
    Pending,
    /// The row has this version or a newer one.
    Written,
    /// The row is among the rejects, or the load has failed, with this message.
    Rejected(String),
    /// The row's value and client flags, if it exists.
    Loaded(Option<(Vec<u8>, u32)>),
}

/// Sorts writes by key, and keeps the newest of each. All transactions of all sidecars lock their
/// rows in this order, so they cannot deadlock.
pub fn sort_writes(records: &mut Vec<Record>) {
    records.sort_unstable_by(|a, b| a.key.cmp(&b.key).then(b.version.cmp(&a.version)));
    records.dedup_by(|later, first| later.key == first.key);
}

/// The start of a key, as one line for the log.
pub fn printable(key: &[u8]) -> String {
    const BYTES_MAX: usize = 80;
    let cut = if key.len() > BYTES_MAX { "..." } else { "" };
    format!("\"{}{cut}\"", key[..key.len().min(BYTES_MAX)].escape_ascii())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writes_are_sorted_and_only_the_newest_of_a_key_stays() {
        let record = |(key, version): (&str, u64)| Record {
            key: key.into(),
            version,
            flags: 0,
            action: Action::Delete,
            mapping: 0,
        };
        let mut records = [("b", 1), ("a", 2), ("b", 4), ("b", 3)].map(record).to_vec();
        sort_writes(&mut records);
        assert_eq!(records, [("a", 2), ("b", 4)].map(record));
    }
}
