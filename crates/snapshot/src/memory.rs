//! The header of the persistent memory file used for warm restarts, and the rules for how the next
//! process may use that file.
//!
//! ```text
//! header | restart metadata of core 0 | its items | restart metadata of core 1 | its items | ...
//! ```
//!
//! Each part starts at a multiple of 2 MiB. The header exists only while the file holds all of the
//! node's data: it is written when the node begins to serve, and stays while the next process takes
//! over the items in place.

use std::fmt;
use std::time::Duration;

use ringlane_types::time::Instant;
use ringlane_types::wire::{CodecError, Reader, Writer};
use xxhash_rust::xxh3::xxh3_64;

const MAGIC: &[u8; 8] = b"RLMEMORY";
/// The alignment of the file's parts: a huge page.
pub const MEMORY_ALIGNMENT: usize = 2 << 20;
/// The maximum length of a header.
pub const MEMORY_HEADER_BYTES_MAX: usize = 4 << 10;

/// The settings that determine where a node stores its items.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemoryTerms {
    /// The version of the format needed to read the items.
    pub format: u32,
    /// A fingerprint of everything else that must match to use the items in place.
    pub layout: u64,
    /// The node's id in its cluster; empty for a standalone node.
    pub node_id: String,
    /// The number of cores.
    pub cores: u32,
    /// The memory limit of each core at startup.
    pub memory_bytes: u64,
    /// The lengths of each core's item region and restart metadata.
    pub region_bytes: [u64; 2],
    /// The size limit of one item.
    pub item_bytes_max: u32,
    /// The number of databases.
    pub databases: u32,
}

/// Identifies one process in a series of processes that took over the same items.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RunMark {
    /// A random number chosen by the first process of the series.
    pub lineage: u64,
    /// The number of earlier processes in the series.
    pub run: u64,
}

/// The header of the persistent memory file.
#[derive(Clone, PartialEq, Eq)]
pub struct MemoryHeader {
    /// The settings of the process that wrote the header.
    pub terms: MemoryTerms,
    /// The process that wrote the header.
    pub mark: RunMark,
    /// The seed of the public hash that assigns keys to cores.
    pub hash_seed: u64,
    /// The seed of the secret hash.
    pub secret: Vec<u64>,
}

/// The facts, besides the settings, that decide at startup whether the memory is usable.
#[derive(Clone, Copy, Debug)]
pub struct MemoryCircumstances<'a> {
    /// The last processes that used this node's snapshot and log directories.
    pub marks: &'a [RunMark],
    /// The time of the last turn recorded in the memory.
    pub seen: Instant,
    /// The time now.
    pub now: Instant,
    /// The maximum time between `seen` and `now`.
    pub age_max: Duration,
    /// The node has a write-ahead log, which holds every acknowledged write.
    pub has_log: bool,
    /// The log extends to the graceful stop of all cores in the memory.
    pub is_level_with_log: bool,
}

/// How items are taken over.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemoryUse {
    /// The items stay where they are.
    InPlace,
    /// The items are reinserted into new memory.
    Reinserted,
}

/// Why persistent memory is not used. Its text continues a sentence that begins with its name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MemoryRefusal {
    /// The process that created the memory never served.
    Unfinished,
    /// The header is invalid, or does not describe the file.
    Damaged,
    /// The memory has this unsupported format.
    OtherFormat(u32),
    /// The memory belongs to another node, or this node has since joined or left cluster mode.
    OtherNode,
    /// Another process has served since.
    Overtaken,
    /// The memory was last used this long ago.
    TooOld(Duration),
    /// The items would have to be reinserted, which a cluster node does not do.
    OtherTerms,
    /// The log is to be replayed instead.
    NotLevelWithLog,
}

impl fmt::Display for MemoryRefusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unfinished => write!(f, "was left by a process that never finished starting"),
            Self::Damaged => write!(f, "is damaged"),
            Self::OtherFormat(it) => write!(f, "has format {it}, which this release cannot read"),
            Self::OtherNode => write!(f, "belongs to another node"),
            Self::Overtaken => {
                write!(f, "is stale because another process has since served requests without it")
            }
            Self::TooOld(age) => {
                write!(f, "is {} s old, more than --memory-max-age", age.as_secs())
            }
            Self::OtherTerms => write!(f, "was laid out for other settings or another release"),
            Self::NotLevelWithLog => write!(f, "may be out of sync with the write-ahead log"),
        }
    }
}

impl From<CodecError> for MemoryRefusal {
    fn from(_: CodecError) -> Self {
        Self::Damaged
    }
}

/// Omits the secret.
impl fmt::Debug for MemoryHeader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("MemoryHeader").field(&self.terms).field(&self.mark).finish()
    }
}

impl MemoryTerms {
    /// The length of the file; `None` on overflow.
    pub fn file_bytes(&self) -> Option<u64> {
        let alignment = MEMORY_ALIGNMENT as u64;
        let [items, restart_metadata] =
            self.region_bytes.map(|it| it.checked_next_multiple_of(alignment));
        items?
            .checked_add(restart_metadata?)?
            .checked_mul(self.cores.into())?
            .checked_add(alignment)
    }
}

impl RunMark {
    /// Encodes the mark.
    pub fn encode(self) -> [u8; 16] {
        (u128::from(self.run) << 64 | u128::from(self.lineage)).to_le_bytes()
    }

    /// Decodes a mark from the start of `bytes`.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let both = u128::from_le_bytes(*bytes.first_chunk()?);
        Some(Self { lineage: both as u64, run: (both >> 64) as u64 })
    }
}

impl MemoryHeader {
    /// Encodes the header.
    pub fn encode(&self) -> Vec<u8> {
        let (terms, mut out) = (&self.terms, MAGIC.to_vec());
        [terms.format, terms.cores, terms.item_bytes_max, terms.databases]
            .into_iter()
            .for_each(|it| out.put_u32(it));
        let [items, restart_metadata] = terms.region_bytes;
        [terms.layout, terms.memory_bytes, items, restart_metadata, self.hash_seed]
            .into_iter()
            .for_each(|it| out.put_u64(it));
        out.put_short(terms.node_id.as_bytes());
        out.put(&self.mark.encode());
        out.put_u32(self.secret.len() as u32);
        self.secret.iter().for_each(|word| out.put_u64(*word));
        out.put_u64(xxh3_64(&out));
        assert!(out.len() <= MEMORY_HEADER_BYTES_MAX, "ids and secrets are short");
        out
    }

    /// Decodes a header of this `format` from the start of `bytes`. Earlier formats, from 2 on, are valid
    /// as this one.
    ///
    /// # Errors
    /// If the header is missing, damaged or of another format.
    pub fn decode(bytes: &[u8], format: u32) -> Result<Self, MemoryRefusal> {
        let mut reader = Reader::new(bytes);
        match (reader.array()?, reader.u32()?) {
            ([0, 0, 0, 0, 0, 0, 0, 0], _) => return Err(MemoryRefusal::Unfinished),
            (magic, _) if magic != *MAGIC => return Err(MemoryRefusal::Damaged),
            (_, other) if other != format && !(2..format).contains(&other) => {
                return Err(MemoryRefusal::OtherFormat(other));
            }
            _ => {}
        }
        let (cores, item_bytes_max, databases) = (reader.u32()?, reader.u32()?, reader.u32()?);
        let (layout, memory_bytes) = (reader.u64()?, reader.u64()?);
        let (region_bytes, hash_seed) = ([reader.u64()?, reader.u64()?], reader.u64()?);
        let node_id = String::from_utf8_lossy(reader.short()?).into_owned();
        let mark = RunMark::decode(reader.take(16)?).ok_or(MemoryRefusal::Damaged)?;
        let secret = (0..reader.u32()?).map(|_| reader.u64()).collect::<Result<_, _>>()?;
        let checksum = xxh3_64(&bytes[..bytes.len() - reader.left()]);
        if reader.u64()? != checksum || cores == 0 {
            return Err(MemoryRefusal::Damaged);
        }
        let terms = MemoryTerms {
            format,
            layout,
            node_id,
            cores,
            memory_bytes,
            region_bytes,
            item_bytes_max,
            databases,
        };
        Ok(Self { terms, mark, hash_seed, secret })
    }

    /// Decides how a process with `terms` uses the memory.
    ///
    /// # Errors
    /// The reason why the memory cannot be used.
    pub fn judge(
        &self,
        terms: &MemoryTerms,
        given: &MemoryCircumstances<'_>,
    ) -> Result<MemoryUse, MemoryRefusal> {
        let age = given.now.since(given.seen);
        // Expiry and access times are relative to a base that must not be in the future.
        let is_base_past = given.seen <= given.now;
        // A higher item size limit does not change the layout.
        let item_bytes_max = self.terms.item_bytes_max.max(terms.item_bytes_max);
        let stays = is_base_past && MemoryTerms { item_bytes_max, ..self.terms.clone() } == *terms;
        if self.terms.node_id != terms.node_id {
            Err(MemoryRefusal::OtherNode)
        } else if given
            .marks
            .iter()
            .any(|it| it.lineage != self.mark.lineage || it.run > self.mark.run)
        {
            Err(MemoryRefusal::Overtaken)
        } else if age > given.age_max {
            Err(MemoryRefusal::TooOld(age))
        } else if given.has_log && !(stays && given.is_level_with_log) {
            Err(MemoryRefusal::NotLevelWithLog)
        } else if stays {
            Ok(MemoryUse::InPlace)
        } else if terms.node_id.is_empty() {
            Ok(MemoryUse::Reinserted)
        } else {
            Err(MemoryRefusal::OtherTerms)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Instant = Instant::from_millis(1_700_000_000_000);
    const MARK: RunMark = RunMark { lineage: 7, run: 3 };
    const USUAL: MemoryCircumstances<'_> = MemoryCircumstances {
        marks: &[],
        seen: NOW,
        now: NOW,
        age_max: Duration::from_secs(60),
        has_log: false,
        is_level_with_log: false,
    };

    fn header(node_id: &str) -> MemoryHeader {
        let terms = MemoryTerms {
            format: 1,
            layout: 2,
            node_id: node_id.into(),
            cores: 3,
            memory_bytes: 4,
            region_bytes: [5, 6],
            item_bytes_max: 7,
            databases: 8,
        };
        MemoryHeader { terms, mark: MARK, hash_seed: 9, secret: vec![10, 11] }
    }

    #[test]
    fn a_header_is_read_back_unless_any_byte_is_changed_or_missing() {
        assert_eq!(MemoryHeader::decode(&header("").encode(), 1), Ok(header("")));
        let bytes = header("node").encode();
        assert_eq!(MemoryHeader::decode(&[&bytes[..], &[0; 9]].concat(), 1), Ok(header("node")));
        assert_eq!(MemoryHeader::decode(&bytes, 2), Err(MemoryRefusal::OtherFormat(1)));
        assert_eq!(MemoryHeader::decode(&[0; 99], 1), Err(MemoryRefusal::Unfinished));
        for at in 0..bytes.len() {
            let mut changed = bytes.clone();
            changed[at] ^= 0x10;
            assert!(MemoryHeader::decode(&changed, 1).is_err(), "{at}");
            assert!(MemoryHeader::decode(&bytes[..at], 1).is_err(), "{at}");
        }
    }

    #[test]
    fn another_layout_or_a_clock_that_went_back_has_the_items_stored_anew() {
        for (node_id, from_start) in
            [("", Ok(MemoryUse::Reinserted)), ("a", Err(MemoryRefusal::OtherTerms))]
        {
            let old = header(node_id);
            assert_eq!(old.judge(&old.terms, &USUAL), Ok(MemoryUse::InPlace));
            assert_eq!(
                old.judge(&MemoryTerms { layout: 0, ..old.terms.clone() }, &USUAL),
                from_start
            );
            let limited = |item_bytes_max| MemoryTerms { item_bytes_max, ..old.terms.clone() };
            assert_eq!(old.judge(&limited(8), &USUAL), Ok(MemoryUse::InPlace));
            assert_eq!(old.judge(&limited(6), &USUAL), from_start);
            let earlier =
                MemoryCircumstances { now: NOW.before(Duration::from_millis(1)), ..USUAL };
            assert_eq!(old.judge(&old.terms, &earlier), from_start);
        }
    }

    #[test]
    fn what_may_be_stale_is_refused() {
        let old = header("");
        let judge = |given| old.judge(&old.terms, &given).err();
        assert_eq!(old.judge(&header("a").terms, &USUAL), Err(MemoryRefusal::OtherNode));
        assert_eq!(
            judge(MemoryCircumstances { marks: &[MARK, RunMark { run: 2, ..MARK }], ..USUAL }),
            None
        );
        for marks in [&[RunMark { run: 4, ..MARK }], &[RunMark { lineage: 8, ..MARK }]] {
            assert_eq!(
                judge(MemoryCircumstances { marks, ..USUAL }),
                Some(MemoryRefusal::Overtaken)
            );
        }
        let age = Duration::from_secs(61);
        assert_eq!(
            judge(MemoryCircumstances { now: NOW.after(age), ..USUAL }),
            Some(MemoryRefusal::TooOld(age))
        );
        let logged = MemoryCircumstances { has_log: true, ..USUAL };
        assert_eq!(judge(logged), Some(MemoryRefusal::NotLevelWithLog));
        assert_eq!(judge(MemoryCircumstances { is_level_with_log: true, ..logged }), None);
    }
}
