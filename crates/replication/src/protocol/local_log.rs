//! A replica's own log: keeps its backlog, its store and the progress that is persisted in step.

use bytes::Bytes;

use super::backlog::{Backlog, Demand};
use super::effects::{Change, Effects, NotStored};
use super::progress::Progress;
use ringlane_cluster_types::position::Position;

/// The log of one replica.
#[derive(Debug)]
pub(crate) struct LocalLog {
    backlog: Backlog,
    pub(crate) backlog_bytes_max: u64,
    /// The bytes of all entries that this process has appended.
    appended_bytes: u64,
    /// Whether the store holds exactly the log.
    has_data: bool,
    /// Whether the last change of this process has discarded all keys.
    is_discarded: bool,
    bound: Option<Position>,
    fallback: Option<Position>,
    /// A replica whose bound is unknown has all that it has ever acknowledged at this position.
    target: Option<Position>,
    /// The last position that has become durable.
    stored: Option<Position>,
}

impl LocalLog {
    pub(crate) fn new(progress: Progress, backlog_bytes_max: u64) -> Self {
        Self {
            backlog: Backlog::new(progress.data.unwrap_or_default()),
            backlog_bytes_max,
            appended_bytes: 0,
            has_data: progress.data.is_some(),
            is_discarded: false,
            bound: progress.bound,
            fallback: progress.fallback,
            target: None,
            stored: progress.data,
        }
    }

    pub(crate) fn check_invariants(&self) {
        self.backlog.check_invariants();
        assert!(
            !(self.is_discarded && self.has_data),
            "KeysStayWhileNeeded: a spare claims no position"
        );
    }

    pub(crate) fn backlog(&self) -> &Backlog {
        &self.backlog
    }

    pub(crate) fn appended_bytes(&self) -> u64 {
        self.appended_bytes
    }

    pub(crate) fn is_discarded(&self) -> bool {
        self.is_discarded
    }

    pub(crate) fn end(&self) -> Position {
        self.backlog.end()
    }

    pub(crate) fn progress(&self) -> Progress {
        Progress {
            data: self.has_data.then(|| self.end()),
            bound: self.bound,
            fallback: self.fallback,
        }
    }

    /// The position that this replica may acknowledge.
    pub(crate) fn stored(&self) -> Option<Position> {
        self.stored.filter(|_| self.has_data)
    }

    pub(crate) fn on_stored(&mut self, progress: Progress) {
        self.stored = progress.data;
    }

    /// Records where the leader's log ended at some time after this replica had started.
    pub(crate) fn set_target(&mut self, end: Position) {
        self.target = Some(end);
        self.raise_bound();
    }

    /// Whether the store has all that the leader had when this process last subscribed or began to lead.
    pub(crate) fn has_reached_target(&self) -> bool {
        self.has_data && self.target.is_some_and(|it| it <= self.end())
    }

    fn raise_bound(&mut self) {
        if self.has_data && self.bound.is_some() || self.has_reached_target() {
            self.bound = self.bound.max(Some(self.end()));
        }
    }

    fn store(&mut self, change: Change<'_>, effects: &mut impl Effects) -> Result<(), NotStored> {
        let bound = self.bound;
        self.is_discarded = change == Change::Discard;
        self.raise_bound();
        assert!(self.bound >= bound, "BoundsGrow: a stored change lowers no bound");
        let stored = effects.store(change, self.progress());
        stored.inspect_err(|_| self.on_failed(bound))
    }

    /// Appends an entry of this leader. It stays in the backlog until [`Self::trim`] passes it.
    pub(crate) fn append_own(
        &mut self,
        term: u64,
        records: &Bytes,
        effects: &mut impl Effects,
    ) -> Position {
        assert!(self.has_data, "LeaderHasWholeLog: a leader has the whole log");
        self.appended_bytes += records.len() as u64;
        let position = self.backlog.push(term, records.clone());
        self.target.get_or_insert(position);
        self.store(Change::Executed(records), effects).expect("the store has these records");
        position
    }

    /// Appends and applies an entry of another node.
    pub(crate) fn append(
        &mut self,
        term: u64,
        records: &[u8],
        effects: &mut impl Effects,
    ) -> Result<(), NotStored> {
        assert!(term >= self.end().term, "TermsGrow: an entry continues the log");
        let index = self.end().index + 1;
        self.appended_bytes += records.len() as u64;
        if records.len() as u64 > self.backlog_bytes_max {
            self.backlog = Backlog::new(Position { term, index });
        } else {
            self.backlog.push(term, Bytes::copy_from_slice(records));
            self.trim(index, Demand::NONE);
        }
        self.store(Change::Apply(records), effects)
    }

    /// Brings the backlog within its limit, as far as the entries up to `index` allow.
    pub(crate) fn trim(&mut self, index: u64, demand: Demand) {
        self.backlog.trim(index, self.backlog_bytes_max, demand);
    }

    /// Takes back the entries after `position`. Their `keys` are missing until they have been copied.
    pub(crate) fn rewind(&mut self, position: Position, keys: &[u8], effects: &mut impl Effects) {
        self.backlog.truncate(position.index);
        assert_eq!(self.end(), position, "TermsGrow: a log is rewound to one of its positions");
        self.has_data = false;
        self.store(Change::Remove(keys), effects).expect("nothing is added");
    }

    /// Records that the store holds no position, and that nothing beyond `bound` was acknowledged.
    pub(crate) fn on_failed(&mut self, bound: Option<Position>) {
        self.has_data = false;
        self.fallback = None;
        self.bound = bound;
    }

    /// Drops all data, for a copy of a log that ends at `end`.
    pub(crate) fn clear(&mut self, end: Position, effects: &mut impl Effects) {
        self.backlog = Backlog::new(end);
        self.has_data = false;
        self.fallback = None;
        self.store(Change::Clear, effects).expect("nothing is added");
    }

    /// Drops all data, once other nodes have every entry that this one has ever acknowledged. Any bound
    /// is then true enough, so an unknown one becomes the lowest.
    pub(crate) fn discard(&mut self, effects: &mut impl Effects) {
        self.bound = self.bound.or(Progress::NEW.bound);
        self.backlog = Backlog::new(self.end());
        self.has_data = false;
        self.fallback = None;
        self.store(Change::Discard, effects).expect("nothing is added");
    }

    /// Drops all data, to begin an empty log.
    pub(crate) fn start_again(&mut self, effects: &mut impl Effects) {
        self.clear(Position::default(), effects);
        self.has_data = true;
    }

    /// Begins a log with the keys of the fallback. No other log shares a position with it, so all other
    /// replicas copy them.
    pub(crate) fn start_from_fallback(&mut self, term: u64) {
        assert!(self.fallback.take().is_some(), "LeaderHasWholeLog: only a fallback is adopted");
        self.backlog = Backlog::new(Position { term, index: 0 });
        self.has_data = true;
    }

    /// Applies a part of a copy. After the last one, the store holds the log again.
    pub(crate) fn apply_part(
        &mut self,
        records: &[u8],
        is_last: bool,
        effects: &mut impl Effects,
    ) -> Result<(), NotStored> {
        assert!(!self.has_data, "EnterTermComplete: only a copy has parts");
        self.has_data = is_last;
        self.store(Change::Apply(records), effects)
    }
}
