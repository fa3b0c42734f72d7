//! The latest change of each subject, and how much of that each other node has confirmed.
//!
//! The later stamp wins. A node passes on every change that is new to it, so a change reaches all nodes
//! that have any path of links to its origin, and a node that starts gets all of them.
//!
//! ```text
//! message  change ...
//! change   subject | stamp u64 | from a file u8 | value
//! subject  kind u8 | name
//! ```

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

use ringlane_cluster_types::identity::{Boot, NodeKey};
use ringlane_types::time::Instant;
use ringlane_types::wire::{CodecError, Reader, Writer};

/// A message takes no further change beyond this length.
const MESSAGE_BYTES: usize = 32 << 10;
/// A message without a confirmation is repeated after this long.
const REPEAT_AFTER: Duration = Duration::from_millis(200);

/// Maximum lost revisions that are remembered. Each matters until its client has got the reply.
const LOSSES_MAX: usize = 4096;

/// What a change is about. A kind that this release does not know is only passed on.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Subject {
    /// What its value means.
    pub kind: u8,
    /// Such as that of a user or setting.
    pub name: Box<[u8]>,
}

impl Subject {
    /// The subject of this kind and name.
    pub fn new(kind: u8, name: &[u8]) -> Self {
        Self { kind, name: name.into() }
    }

    /// Appends the subject to a message.
    pub fn write(&self, out: &mut Vec<u8>) {
        out.put_u8(self.kind);
        out.put_long(&self.name);
    }

    /// Reads what [`Self::write`] has appended.
    pub fn read(reader: &mut Reader<'_>) -> Result<Self, CodecError> {
        Ok(Self::new(reader.u8()?, reader.long()?))
    }
}

/// A value of a subject. The greater of two wins.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Change {
    /// The time of the change in milliseconds, but above that of its predecessor.
    pub stamp: u64,
    /// A node has reloaded its file. That ends a client's change, and concerns no node that has missed it.
    pub is_from_file: bool,
    /// Its form depends on the kind of the subject.
    pub value: Vec<u8>,
}

impl Change {
    /// Reads the change that follows a subject in a message.
    pub fn read(reader: &mut Reader<'_>) -> Result<Self, CodecError> {
        Ok(Self {
            stamp: reader.u64()?,
            is_from_file: reader.u8()? != 0,
            value: reader.long()?.into(),
        })
    }
}

/// The latest change of a subject.
#[derive(Debug)]
pub struct Entry {
    /// The change.
    pub change: Change,
    /// Its place in the order in which this node has learned of the changes.
    pub revision: u64,
    /// Another node has made the change.
    is_foreign: bool,
    /// The last different value on this node, for a caller that needs that.
    pub replaced: Option<Vec<u8>>,
    /// Why another node cannot apply it.
    pub refusal: Option<String>,
}

/// What one process of another node has got.
#[derive(Debug)]
struct Progress {
    boot: Boot,
    confirmed: u64,
    sent: u64,
    sent_at: Instant,
}

/// One node's knowledge of the changes, and of what its peers have got.
#[derive(Debug, Default)]
pub struct Register {
    entries: BTreeMap<Subject, Entry>,
    revision: u64,
    peers: BTreeMap<NodeKey, Progress>,
    /// The last revisions of this node that another has replaced, with the reason for their clients.
    losses: BTreeMap<u64, &'static str>,
}

impl Register {
    /// The revision of the last change; 0 if there has been none.
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// The latest change of `subject`.
    pub fn get(&self, subject: &Subject) -> Option<&Entry> {
        self.entries.get(subject)
    }

    /// The same, to mark it.
    pub fn get_mut(&mut self, subject: &Subject) -> Option<&mut Entry> {
        self.entries.get_mut(subject)
    }

    /// All subjects of a kind, by name.
    pub fn of_kind(&self, kind: u8) -> impl Iterator<Item = (&Subject, &Entry)> {
        self.entries.range(Subject::new(kind, b"")..).take_while(move |(it, _)| it.kind == kind)
    }

    /// Whether a client's change of `subject` is in force.
    pub fn overrides_file(&self, subject: &Subject) -> bool {
        self.get(subject).is_some_and(|it| !it.change.is_from_file)
    }

    /// Forgets a subject.
    pub fn remove(&mut self, subject: &Subject) {
        self.entries.remove(subject);
    }

    /// Records a change of this node. Its stamp is raised above that of the subject's last change.
    pub fn record(&mut self, subject: Subject, mut change: Change) {
        let last = self.get(&subject).map_or(0, |it| it.change.stamp);
        change.stamp = change.stamp.max(last.saturating_add(1));
        self.insert(subject, change, false);
    }

    /// Records a change of another node. False if it is known or outdated.
    pub fn merge(&mut self, subject: &Subject, change: Change) -> bool {
        let is_new = self.get(subject).is_none_or(|known| known.change < change);
        if is_new {
            self.insert(subject.clone(), change, true);
        }
        is_new
    }

    fn insert(&mut self, subject: Subject, change: Change, is_foreign: bool) {
        self.revision += 1;
        let same = self.entries.get_mut(&subject).filter(|it| it.change.value == change.value);
        let replaced = same.and_then(|it| it.replaced.take());
        let entry = Entry { change, revision: self.revision, is_foreign, replaced, refusal: None };
        self.entries.insert(subject, entry);
    }

    /// This node's own change of `subject`, while a live node has yet to confirm it.
    pub fn unconfirmed(&self, subject: &Subject) -> Option<&Entry> {
        let confirmed = self.slowest_peer()?.1;
        self.get(subject).filter(|it| !it.is_foreign && it.revision > confirmed)
    }

    /// Records `why` the change with this `revision` has no effect after all.
    pub fn record_loss(&mut self, revision: u64, why: &'static str) {
        self.losses.insert(revision, why);
        if self.losses.len() > LOSSES_MAX {
            self.losses.pop_first();
        }
    }

    /// Why another node cannot apply one of these revisions.
    pub fn refusal(&self, revisions: &RangeInclusive<u64>) -> Option<&str> {
        let mut entries = self.entries.values().filter(|it| revisions.contains(&it.revision));
        let loss = self.losses.range(revisions.clone()).next().map(|(_, why)| *why);
        loss.or_else(|| entries.find_map(|it| it.refusal.as_deref()))
    }

    /// Sets the other nodes that are alive. A new process has got nothing.
    pub fn set_peers(&mut self, peers: &BTreeMap<NodeKey, Boot>) {
        self.peers.retain(|node, progress| peers.get(node) == Some(&progress.boot));
        for (&node, &boot) in peers {
            let new = Progress { boot, confirmed: 0, sent: 0, sent_at: Instant::default() };
            self.peers.entry(node).or_insert(new);
        }
    }

    /// The node that has confirmed the least, with its revision.
    pub fn slowest_peer(&self) -> Option<(NodeKey, u64)> {
        self.peers.iter().map(|(node, it)| (*node, it.confirmed)).min_by_key(|(_, at)| *at)
    }

    /// Records that a node has all changes up to `revision`. Only releases that ignore them name no `boot`.
    pub fn confirm(&mut self, node: NodeKey, boot: Option<Boot>, revision: u64) {
        if let Some(progress) = self.peers.get_mut(&node)
            && boot.is_none_or(|boot| boot == progress.boot)
        {
            progress.confirmed = progress.confirmed.max(revision.min(progress.sent));
        }
    }

    /// The message that is due for `node`, with the revision that it reaches. Until a process has
    /// confirmed one, it `precedes` every other message to it: the link may have just come up.
    pub fn next_message(
        &mut self,
        node: NodeKey,
        precedes: impl FnOnce() -> bool,
        now: Instant,
    ) -> Option<(u64, Vec<u8>)> {
        let progress = self.peers.get_mut(&node).filter(|it| it.confirmed < self.revision)?;
        let is_due = progress.sent == progress.confirmed
            || now.distance(progress.sent_at) >= REPEAT_AFTER
            || progress.confirmed == 0 && precedes();
        if !is_due {
            return None;
        }
        let unconfirmed = self.entries.iter().filter(|(_, it)| it.revision > progress.confirmed);
        let mut unconfirmed = Vec::from_iter(unconfirmed);
        unconfirmed.sort_unstable_by_key(|(_, entry)| entry.revision);
        let mut message = Vec::new();
        progress.sent = self.revision;
        progress.sent_at = now;
        for (subject, Entry { change, revision, .. }) in unconfirmed {
            if message.len() >= MESSAGE_BYTES {
                progress.sent = revision - 1;
                break;
            }
            subject.write(&mut message);
            message.put_u64(change.stamp);
            message.put_u8(change.is_from_file.into());
            message.put_long(&change.value);
        }
        Some((progress.sent, message))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PEER: NodeKey = NodeKey(7);

    fn change(stamp: u64, value: &[u8]) -> Change {
        Change { stamp, is_from_file: false, value: value.into() }
    }

    #[test]
    fn a_change_wins_over_its_predecessor_although_its_clock_is_behind() {
        let mut register = Register::default();
        let subject = Subject::new(0, b"");
        assert!(register.merge(&subject, change(100, b"theirs")));
        register.record(subject.clone(), change(50, b"ours"));
        assert!(!register.merge(&subject, change(100, b"theirs")));
        assert_eq!(register.get(&subject).unwrap().change, change(101, b"ours"));
    }

    #[test]
    fn many_changes_leave_in_short_messages_and_again_for_a_new_process() {
        let mut register = Register::default();
        (0..100).for_each(|name| register.record(Subject::new(0, &[name]), change(1, &[0; 1000])));
        let now = Instant::from_millis(1);
        for boot in [Boot(1), Boot(2)] {
            register.set_peers(&[(PEER, boot)].into());
            let mut lengths = Vec::new();
            while let Some((revision, message)) = register.next_message(PEER, || false, now) {
                register.confirm(PEER, Some(Boot(0)), revision);
                assert_eq!(register.next_message(PEER, || false, now), None);
                register.confirm(PEER, Some(boot), revision);
                lengths.push(message.len() / 1019);
            }
            assert_eq!(lengths, [33, 33, 33, 1]);
            assert_eq!(register.slowest_peer(), Some((PEER, 100)));
        }
    }
}
