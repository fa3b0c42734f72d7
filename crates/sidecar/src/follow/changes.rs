//! Turns the messages of the stream into the keys that they invalidate.

use std::collections::{BTreeSet, HashMap};

use ringlane_types::key::KEY_BYTES_MAX;

use crate::config::{Config, Mapping};
use crate::follow::catalog::Description;
use crate::follow::key;
use crate::follow::pgoutput::{Datum, Message};

/// Changes that wait until loads can see their transactions. Prefixes are positions of mappings.
#[derive(Default)]
pub struct Batch {
    pub transactions: Vec<u32>,
    pub keys: Vec<(usize, Vec<u8>)>,
    /// The prefixes with changes whose keys are unknown.
    pub drops: BTreeSet<usize>,
    /// Each transaction that ends at or before this is in this batch, or in an earlier one.
    pub end: u64,
}

pub struct Changes<'c> {
    config: &'c Config,
    /// By the position of the mapping.
    descriptions: HashMap<usize, Description>,
    /// The prefixes of each table's OID.
    prefixes: HashMap<u32, Vec<usize>>,
    /// The column names of each table's OID, as of the changes that are arriving.
    columns: HashMap<u32, Vec<Vec<u8>>>,
    /// The current transaction, until its first change.
    begun: Option<u32>,
    pub batch: Batch,
}

impl<'c> Changes<'c> {
    pub fn new(config: &'c Config) -> Self {
        let (descriptions, prefixes, columns) = Default::default();
        Self { config, descriptions, prefixes, columns, begun: None, batch: Batch::default() }
    }

    /// Sets the table of a prefix. If changes are waiting, they may have been misread, so the
    /// prefix is dropped with them.
    pub fn describe(&mut self, prefix: usize, description: Description) {
        self.descriptions.insert(prefix, description);
        if !self.batch.transactions.is_empty() {
            self.batch.drops.insert(prefix);
        }
        self.prefixes.clear();
        for (&prefix, description) in &self.descriptions {
            for &table in &description.members {
                self.prefixes.entry(table).or_default().push(prefix);
            }
        }
    }

    pub fn accept(&mut self, message: Message<'_>) {
        match message {
            Message::Begin { xid } => self.begun = Some(xid),
            Message::Commit { end } => self.reach(end),
            Message::Relation { table, columns } => {
                self.columns.insert(table, columns.into_iter().map(Vec::from).collect());
            }
            Message::Change { table, old, new } => {
                self.batch.transactions.extend(self.begun.take());
                self.change(table, old.as_deref(), new.as_deref());
            }
            Message::Truncate { tables } => {
                self.batch.transactions.extend(self.begun.take());
                self.batch
                    .drops
                    .extend(tables.iter().filter_map(|it| self.prefixes.get(it)).flatten());
            }
            Message::Other => {}
        }
    }

    /// Notes that the server has sent all transactions up to `position`.
    pub fn reach(&mut self, position: u64) {
        self.batch.end = self.batch.end.max(position);
    }

    fn change(&mut self, table: u32, old: Option<&[Datum<'_>]>, new: Option<&[Datum<'_>]>) {
        let columns = self.columns.get(&table).map_or(&[][..], Vec::as_slice);
        for &prefix in self.prefixes.get(&table).into_iter().flatten() {
            let (mapping, description) =
                (&self.config.mappings[prefix], &self.descriptions[&prefix]);
            for row in old.into_iter().chain(new) {
                let text = |name: &str| {
                    let at = columns.iter().position(|column| column == name.as_bytes())?;
                    match (row.get(at)?, old.and_then(|old| old.get(at))) {
                        (&Datum::Text(text), _) | (Datum::Unchanged, Some(&Datum::Text(text))) => {
                            str::from_utf8(text).ok()
                        }
                        _ => None,
                    }
                };
                let texts: Option<Vec<_>> =
                    description.key.iter().map(|it| text(&it.name)).collect();
                match texts.and_then(|texts| key_of(mapping, description, &texts)) {
                    // A table can be shared by several prefixes, and a longer prefix hides keys.
                    Some(key) if self.config.mapping_of(&key) != Some(prefix) => {}
                    Some(key) if key.len() > KEY_BYTES_MAX => {}
                    Some(key) => self.batch.keys.push((prefix, key)),
                    None => _ = self.batch.drops.insert(prefix),
                }
            }
        }
    }
}

fn key_of(mapping: &Mapping, description: &Description, texts: &[&str]) -> Option<Vec<u8>> {
    let (first, prefix) = (description.key.first()?, mapping.prefix.as_bytes());
    if mapping.is_followed() {
        return Some([prefix, key::join(&description.key, texts).as_bytes()].concat());
    }
    let content = key::content(first, texts[0])?;
    Some(if mapping.strips_prefix { [prefix, &content].concat() } else { content })
}
