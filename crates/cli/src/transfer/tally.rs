//! Counts what becomes of keys and libraries, and names those that are left out.

use std::collections::BTreeMap;
use std::fmt;

use percent_encoding::{AsciiSet, CONTROLS, percent_encode};

use ringlane_config::values::printable;

/// Most keys that are named for one reason, and most bytes of each name.
pub(super) const NAMED_MAX: u64 = 100;
const NAME_BYTES_MAX: usize = 250;
/// Most outcomes that are counted apart: reasons come from others, and may all differ.
const FATES_MAX: usize = 16;
const ENCODED: &AsciiSet = &CONTROLS.add(b' ').add(b'%');

/// The one reason to leave out a key that loses nothing: its source would not serve it either.
pub(super) const STALE: &str = "it is stale, or a placeholder for a value that is being computed";

/// A key, as messages name it.
pub(super) struct KeyName<'k> {
    pub(super) database: u64,
    pub(super) key: &'k [u8],
}

impl fmt::Display for KeyName<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let key = percent_encode(&self.key[..self.key.len().min(NAME_BYTES_MAX)], ENCODED);
        write!(f, "key {key} of database {}", self.database)
    }
}

/// What has become of a key.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Fate {
    Stored,
    /// The destination has it, and keeps what it has.
    Present,
    /// It has expired, or the source has no value for it.
    Gone,
    /// For this reason.
    LeftOut(String),
}

/// What follows from a reason for which data may be missing.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum GapKind {
    /// It gets a warning, and fails a strict command.
    Tolerable,
    /// The same without the warning, since the command's report names it.
    Reported,
    /// The source did not show what it was asked for, which fails every command.
    Hidden,
}

/// The outcomes of a transfer. Its text is the summary.
#[derive(Debug, Default)]
pub(crate) struct Tally {
    keys: BTreeMap<Fate, u64>,
    libraries: BTreeMap<Fate, u64>,
    /// The reasons for which keys may be missing that cannot be named.
    gaps: Vec<String>,
    /// One of them is that the source did not show what it was asked for.
    is_source_unreliable: bool,
}

impl Tally {
    /// Counts a key whose name does not matter or is unknown.
    pub(crate) fn count(&mut self, fate: Fate) {
        add(&mut self.keys, fate, None);
    }

    pub(crate) fn count_key(&mut self, database: u64, key: &[u8], fate: Fate) {
        add(&mut self.keys, fate, Some(format_args!("{}", KeyName { database, key })));
    }

    pub(crate) fn count_library(&mut self, name: &str, fate: Fate) {
        add(&mut self.libraries, fate, Some(format_args!("library {}", printable(name))));
    }

    pub(crate) fn count_gap(&mut self, kind: GapKind, gap: String) {
        if kind != GapKind::Reported {
            eprintln!("warning: {gap}");
        }
        self.is_source_unreliable |= kind == GapKind::Hidden;
        self.gaps.push(gap);
    }

    /// The number of keys so far.
    pub(crate) fn total(&self) -> u64 {
        self.keys.values().sum()
    }

    /// Whether the destination lacks something of the source, or has kept its own version.
    pub(crate) fn has_differences(&self) -> bool {
        self.keys.contains_key(&Fate::Present) || self.has_losses()
    }

    fn has_losses(&self) -> bool {
        let is_lost = |fate: &Fate| matches!(fate, Fate::LeftOut(why) if why != STALE);
        !self.gaps.is_empty() || self.keys.keys().chain(self.libraries.keys()).any(is_lost)
    }

    pub(crate) fn gap_lines(&self) -> String {
        self.gaps.iter().map(|gap| format!("{gap}\n")).collect()
    }

    /// Turns the `report` of a command into an error if its source was unreliable, or if it `is_strict`
    /// and has left anything out.
    pub(crate) fn conclude(&self, report: String, is_strict: bool) -> Result<String, String> {
        if self.is_source_unreliable || is_strict && self.has_losses() {
            return Err(format!("{report}{}the copy is incomplete", self.gap_lines()));
        }
        Ok(report)
    }
}

fn add(fates: &mut BTreeMap<Fate, u64>, fate: Fate, name: Option<fmt::Arguments<'_>>) {
    let Fate::LeftOut(why) = &fate else {
        *fates.entry(fate).or_default() += 1;
        return;
    };
    let has_place = fates.len() < FATES_MAX || fates.contains_key(&fate);
    let counted = if has_place { fate.clone() } else { Fate::LeftOut("other reasons".into()) };
    let count = fates.entry(counted).or_default();
    *count += 1;
    if let Some(name) = name.filter(|_| *count <= NAMED_MAX) {
        let rest = if *count == NAMED_MAX { " (more of these are only counted)" } else { "" };
        eprintln!("left out {name}: {}{rest}", printable(why));
    }
}

fn summarize(fates: &BTreeMap<Fate, u64>, f: &mut fmt::Formatter<'_>) -> fmt::Result {
    write!(f, "{} stored", fates.get(&Fate::Stored).unwrap_or(&0))?;
    fates.iter().try_for_each(|(fate, count)| match fate {
        Fate::Stored => Ok(()),
        Fate::Present => write!(f, ", {count} already there"),
        Fate::Gone => write!(f, ", {count} expired or missing"),
        Fate::LeftOut(why) => write!(f, ", {count} left out ({})", printable(why)),
    })
}

impl fmt::Display for Tally {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        summarize(&self.keys, f)?;
        if self.libraries.is_empty() {
            return Ok(());
        }
        f.write_str("; function libraries: ")?;
        summarize(&self.libraries, f)
    }
}
