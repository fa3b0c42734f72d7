//! Keeps the loaded scripts and the FUNCTION libraries equal on the nodes of a cluster.
//!
//! Each script and library is a last-writer-wins entry, and a removed one leaves a tombstone. A
//! node sends its changes to the others before it replies to the client. Nodes also compare
//! checksums now and then, so a node that was absent or joins later gets all entries.
//!
//! ```text
//! message  checksum u64 | the receiver's checksum as last merged u64 | entry ...
//! entry    1 if a library + 2 if not a tombstone, u8 | name | stamp u64 | source
//! ```
//!
//! A node also stores the stamps and tombstones of its libraries, so that they outlast a restart of all nodes.
//!
//! ```text
//! history  "RLLIBHST-1" | (name | stamp u64 | checksum u64, 0 for a tombstone) ...
//! ```

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};

use ringlane_protocol::resp::RespCommand;
use ringlane_types::wire::{CodecError, Reader, Writer};

use super::Scripts;
use crate::code::{self, Code};

/// Maximum tombstones. The oldest are forgotten.
const TOMBSTONES_MAX: usize = 8192;

const HISTORY_SIGNATURE: &[u8] = b"RLLIBHST-1";

/// Whether an entry is a library, and its name or digest.
type Name = (bool, Vec<u8>);

#[derive(Clone, Debug)]
struct Entry {
    /// The time of the change in milliseconds; 0 for a library that was loaded without its history.
    stamp: u64,
    /// `None` for a tombstone.
    text: Option<Arc<[u8]>>,
    checksum: u64,
    is_unsent: bool,
    /// Another node made the change, and no client has repeated it here.
    is_foreign: bool,
}

impl Entry {
    fn new(stamp: u64, text: Option<Arc<[u8]>>) -> Self {
        let checksum = text.as_ref().map_or(0, |text| {
            let digest = sha1_smol::Sha1::from(text).digest().bytes();
            u64::from_le_bytes(*digest.first_chunk().expect("a digest has 20 bytes"))
        });
        Self { stamp, text, checksum, is_unsent: false, is_foreign: false }
    }
}

type Entries = BTreeMap<Name, Entry>;

/// When a library got the source with this checksum.
#[derive(Debug)]
struct StoredStamp {
    name: Name,
    stamp: u64,
    checksum: u64,
}

/// The sharing state of a node. Each change by a client creates a new revision.
#[derive(Debug, Default)]
pub(crate) struct Sharing {
    /// Set on a cluster node.
    entries: OnceLock<Mutex<Entries>>,
    stored: Mutex<Vec<StoredStamp>>,
    /// The replicated log carries the libraries, and no reply waits for the scripts.
    is_beside_log: AtomicBool,
    latest: AtomicU64,
    /// The last revision that a core has begun to send, and the last one that has been sent.
    taken: AtomicU64,
    shared: AtomicU64,
}

impl Sharing {
    fn entries(&self) -> Option<MutexGuard<'_, Entries>> {
        Some(self.entries.get()?.lock().expect("a panic ends the process"))
    }

    fn stored(&self) -> MutexGuard<'_, Vec<StoredStamp>> {
        self.stored.lock().expect("a panic ends the process")
    }

    /// Records a client's change. Returns its revision, or 0 on a standalone node.
    pub(crate) fn record_change(&self) -> u64 {
        self.entries.get().map_or(0, |_| self.latest.fetch_add(1, SeqCst) + 1)
    }

    /// Whether the reachable nodes have a revision.
    pub(crate) fn is_shared(&self, revision: u64) -> bool {
        self.shared.load(SeqCst) >= revision || self.is_beside_log.load(SeqCst)
    }

    /// Whether another node has already loaded exactly this library, or with `None` deleted it.
    /// True only once, so that a client may send the same command to every node.
    pub(crate) fn adopt(&self, name: &[u8], text: Option<&[u8]>) -> bool {
        let Some(mut entries) = self.entries() else { return false };
        let entry = entries.get_mut(&(true, name.to_vec())).filter(|it| it.text.as_deref() == text);
        entry.is_some_and(|it| std::mem::take(&mut it.is_foreign))
    }
}

impl Scripts {
    /// Starts to record changes for other nodes. From now on the reply to a change waits for
    /// [`Scripts::record_shared`].
    pub fn begin_sharing(&self) {
        self.sharing.entries.get_or_init(Mutex::default);
        self.apply_history();
    }

    /// Starts to record the changes of loaded scripts alone, for which no reply waits.
    pub fn begin_sharing_beside_log(&self) {
        self.sharing.is_beside_log.store(true, SeqCst);
        self.begin_sharing();
    }

    /// The stamps and tombstones of the libraries, to store before them. It repeats those of the last call, in case of a crash in between.
    /// `None` unless this node shares its libraries.
    pub fn history(&self) -> Option<Vec<u8>> {
        let mut entries =
            self.sharing.entries().filter(|_| !self.sharing.is_beside_log.load(SeqCst))?.clone();
        // A change that has no stamp yet counts as just after its predecessor.
        self.record_changes(&mut entries, 0);
        entries.retain(|(is_library, _), _| *is_library);
        let current = entries.iter().map(|(name, it)| StoredStamp {
            name: name.clone(),
            stamp: it.stamp,
            checksum: it.checksum,
        });
        let mut former = std::mem::replace(&mut *self.sharing.stored(), current.clone().collect());
        former.retain(|old| entries.get(&old.name).is_some_and(|it| it.checksum != old.checksum));
        let mut out = HISTORY_SIGNATURE.to_vec();
        for StoredStamp { name: (_, name), stamp, checksum } in former.into_iter().chain(current) {
            out.put_long(&name);
            out.put_u64(stamp);
            out.put_u64(checksum);
        }
        Some(out)
    }

    /// Takes a stored [history](Self::history) for [`Scripts::begin_sharing`].
    ///
    /// # Errors
    /// If it is damaged.
    pub fn restore_history(&self, history: &[u8]) -> Result<(), CodecError> {
        let (mut reader, mut stamps) = (
            Reader::new(history.strip_prefix(HISTORY_SIGNATURE).ok_or(CodecError::Unknown)?),
            Vec::new(),
        );
        while reader.left() > 0 {
            stamps.push(StoredStamp {
                name: (true, reader.long()?.to_vec()),
                stamp: reader.u64()?,
                checksum: reader.u64()?,
            });
        }
        *self.sharing.stored() = stamps;
        Ok(())
    }

    /// Makes the libraries yield to those of all other nodes, because this node has no data of its cluster.
    pub fn forget_history(&self) {
        let forgotten = std::mem::take(&mut *self.sharing.stored());
        if !forgotten.is_empty() {
            self.apply_history();
            self.keeping.record_change();
        }
    }

    /// Records that the libraries are from the disk, and no client's change. Each gets its stored stamp, if that is for the same source.
    pub fn apply_history(&self) {
        let Some(mut entries) = self.sharing.entries() else { return };
        entries.retain(|(is_library, _), _| !is_library);
        self.record_changes(&mut entries, 0);
        entries.values_mut().for_each(|entry| entry.is_unsent = false);
        for stored in
            self.sharing.stored().iter().filter(|_| !self.sharing.is_beside_log.load(SeqCst))
        {
            if entries.get(&stored.name).map_or(0, |it| it.checksum) == stored.checksum {
                entries.entry(stored.name.clone()).or_insert(Entry::new(0, None)).stamp =
                    stored.stamp;
            }
        }
    }

    /// Takes the changes that no core has sent yet, as a revision and a message for
    /// [`Scripts::merge`].
    pub fn take_changes(&self, millis: u64) -> Option<(u64, Vec<u8>)> {
        let revision = self.sharing.latest.load(SeqCst);
        if self.sharing.taken.load(SeqCst) >= revision {
            return None;
        }
        let mut entries = self.sharing.entries()?;
        self.sharing.taken.fetch_max(revision, SeqCst);
        self.record_changes(&mut entries, millis);
        if entries.iter().any(|((is_library, _), entry)| *is_library && entry.is_unsent) {
            self.keeping.record_change();
        }
        let message = message(&entries, 0, |entry| entry.is_unsent);
        entries.values_mut().for_each(|entry| entry.is_unsent = false);
        Some((revision, message))
    }

    /// Records that the reachable nodes have a revision.
    pub fn record_shared(&self, revision: u64) {
        self.sharing.shared.fetch_max(revision, SeqCst);
    }

    /// A message that asks for another node's entries, unless that node has the same checksum as
    /// this one, or still the checksum `merged`.
    pub fn probe(&self, merged: u64) -> Vec<u8> {
        self.sharing.entries().map_or_else(Vec::new, |it| message(&it, merged, |_| false))
    }

    /// A message that asks for all entries. With a node of 0.3.0, equal checksums do not show that the stamps and
    /// tombstones are equal, which a node lacks after a restart.
    pub fn first_probe() -> Vec<u8> {
        [u64::MAX.to_le_bytes(); 2].concat()
    }

    /// The checksum of a message's sender.
    pub fn checksum_in(message: &[u8]) -> u64 {
        Reader::new(message).u64().unwrap_or(0)
    }

    /// Applies the entries of another node's message. Returns the reply, which has all entries if
    /// the message is a [probe](Scripts::probe) that asks for them.
    pub fn merge(self: &Arc<Self>, received: &[u8], millis: u64) -> Vec<u8> {
        let mut reader = Reader::new(received);
        let (Some(mut entries), Ok(theirs), Ok(merged)) =
            (self.sharing.entries(), reader.u64(), reader.u64())
        else {
            return Vec::new();
        };
        if reader.left() == 0 {
            let is_wanted = ![theirs, merged].contains(&checksum(&entries));
            return message(&entries, 0, |_| is_wanted);
        }
        self.record_changes(&mut entries, millis);
        let mut changes: Vec<_> = std::iter::from_fn(|| read_entry(&mut reader).ok()).collect();
        // Deletions come first, because a function may have moved to another library.
        changes.sort_by_key(|(_, stamp, text)| (text.is_some(), *stamp));
        for (name, stamp, text) in changes {
            let known = entries.get(&name).map(|it| (it.stamp, it.text.as_deref()));
            let is_same = known.is_some_and(|(_, known)| known == text);
            if known < Some((stamp, text)) && (is_same || self.apply(&name, text).is_ok()) {
                if name.0 {
                    self.keeping.record_change();
                }
                entries.insert(
                    name,
                    Entry { is_foreign: true, ..Entry::new(stamp, text.map(Arc::from)) },
                );
            }
        }
        message(&entries, 0, |_| false)
    }

    fn apply(
        self: &Arc<Self>,
        (is_library, name): &Name,
        text: Option<&[u8]>,
    ) -> Result<(), String> {
        match (is_library, text) {
            (true, Some(text)) => {
                return self.execute_now(RespCommand::FunctionLoad, &[b"REPLACE", text]);
            }
            (true, None) => _ = self.revise(|registry| registry.delete_library(name)),
            (false, Some(text)) => {
                let script = Code::script(self.next_number(), text, code::digest(text))?;
                self.registry().add_script(&script, true);
            }
            (false, None) => self.revise(|registry| registry.remove_script(name)),
        }
        Ok(())
    }

    /// Updates `entries` to the contents of the registry.
    fn record_changes(&self, entries: &mut Entries, millis: u64) {
        let mut texts: BTreeMap<Name, Option<Arc<[u8]>>> =
            entries.keys().map(|name| (name.clone(), None)).collect();
        let has_libraries = !self.sharing.is_beside_log.load(SeqCst);
        for (is_library, code) in self.registry().loaded().filter(|it| has_libraries || !it.0) {
            texts.insert((is_library, code.name().to_vec()), Some(code.text.clone()));
        }
        for (name, text) in texts {
            let known = entries.get(&name);
            // A script is named by its source.
            let is_same = |it: &Entry| {
                if name.0 { it.text == text } else { it.text.is_some() == text.is_some() }
            };
            if !known.is_some_and(is_same) {
                let stamp = millis.max(known.map_or(0, |it| it.stamp + 1));
                entries.insert(name, Entry { is_unsent: true, ..Entry::new(stamp, text) });
            }
        }
        let mut stamps: Vec<_> =
            entries.values().filter(|it| it.text.is_none()).map(|it| it.stamp).collect();
        stamps.sort_unstable_by(|a, b| b.cmp(a));
        if let Some(&newest_forgotten) = stamps.get(TOMBSTONES_MAX) {
            entries
                .retain(|_, it| it.text.is_some() || it.is_unsent || it.stamp > newest_forgotten);
        }
    }
}

/// Covers the stamps, or a node that has deleted a library and loaded it again would seem unchanged. The checksum
/// of a node of 0.3.0 omits them, which costs one needless transfer after each change.
fn checksum(entries: &Entries) -> u64 {
    entries
        .values()
        .fold(0, |sum, entry| sum.wrapping_add(entry.checksum).wrapping_add(entry.stamp))
}

fn message(entries: &Entries, merged: u64, is_wanted: impl Fn(&Entry) -> bool) -> Vec<u8> {
    let mut out = Vec::new();
    out.put_u64(checksum(entries));
    out.put_u64(merged);
    for ((is_library, name), entry) in entries.iter().filter(|(_, entry)| is_wanted(entry)) {
        out.put_u8(u8::from(*is_library) | u8::from(entry.text.is_some()) << 1);
        out.put_long(name);
        out.put_u64(entry.stamp);
        out.put_long(entry.text.as_deref().unwrap_or_default());
    }
    out
}

fn read_entry<'b>(reader: &mut Reader<'b>) -> Result<(Name, u64, Option<&'b [u8]>), CodecError> {
    let (bits, name, stamp, text) = (reader.u8()?, reader.long()?, reader.u64()?, reader.long()?);
    Ok(((bits & 1 != 0, name.to_vec()), stamp, (bits & 2 != 0).then_some(text)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::node;

    const LIBRARY: &[u8] = b"#!lua name=lib\nredis.register_function('f', function() end)";

    /// Loads or deletes the library at the time `millis`. No other node hears of it.
    fn change(scripts: &Arc<Scripts>, text: Option<&[u8]>, millis: u64) {
        scripts.apply(&(true, b"lib".to_vec()), text).unwrap();
        scripts.sharing.record_change();
        scripts.take_changes(millis).unwrap();
    }

    #[test]
    fn a_probe_finds_a_library_that_was_deleted_and_loaded_again() {
        let [here, there] = [node(), node()];
        here.begin_sharing();
        there.begin_sharing();
        change(&there, Some(LIBRARY), 10);
        let first = there.merge(&Scripts::first_probe(), 20);
        here.merge(&first, 20);
        change(&here, None, 30);
        change(&there, None, 40);
        change(&there, Some(LIBRARY), 50);
        here.merge(&there.merge(&here.probe(Scripts::checksum_in(&first)), 60), 60);
        assert_eq!(here.registry().loaded().count(), 1);
    }
}
