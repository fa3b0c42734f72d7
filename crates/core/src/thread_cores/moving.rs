//! Moves cores between threads when the node's number of threads changes.
//!
//! A core moves whole, with its shard, connections and links, so it has one owner at any time. Its
//! old thread cancels its receives and sends, withholds new ones and keeps giving it turns. Once
//! nothing is in flight, the back end sends the core to its new thread, which starts the withheld
//! operations. Clients notice a delay of a few turns.

use std::time::Duration;

use super::ThreadCores;
use super::member::Member;
use crate::turn::Core;
use ringlane_io::CoreSet;

/// No further core begins to leave with this many cancellations queued, which bounds the turn.
const CANCELLATIONS_MAX: usize = 512;
/// How long a leaving core waits for a script to end before it resumes on its old thread, and for
/// its operations to end before it cancels them again.
const DRAIN_TIME: Duration = Duration::from_millis(5);

/// The state of a thread's departures.
#[derive(Default)]
pub(super) struct Moves {
    member_count: usize,
    /// The number of threads for which every member is in its place; 0 for none.
    placed_for: usize,
    /// The members whose operations are being cancelled, and since when.
    leaving: CoreSet,
    leaving_since: Duration,
    /// Some core was leaving at the end of the latest turn, and others may follow it.
    are_under_way: bool,
}

impl Moves {
    #[inline]
    pub(super) fn member_count(&self) -> usize {
        self.member_count
    }

    /// Whether departures need another turn at once.
    #[inline]
    pub(super) fn are_under_way(&self) -> bool {
        self.are_under_way
    }
}

/// The thread of `core` while `core_count` cores run on `thread_count` threads: the home of the
/// first core in its range.
fn thread_of(core: usize, core_count: usize, thread_count: usize) -> usize {
    (core * thread_count / core_count * core_count).div_ceil(thread_count)
}

impl ThreadCores {
    /// Adds a new core, or one that has arrived from another thread.
    pub fn add(&mut self, mut core: Box<Core>) {
        let number = core.number();
        assert!(!core.has_stopped(), "a stopped core gets no turn on another thread");
        assert!(self.present.insert(number), "a core has one owner");
        core.attach(&self.event_loop, self.thread);
        core.engine_mut().hold_scripts(false);
        self.members[number] = Some(Member::new(core));
        self.runnable.insert(number);
        self.moves.member_count += 1;
        self.moves.placed_for = 0;
    }

    /// The number of cores on the thread.
    #[inline]
    pub fn member_count(&self) -> usize {
        self.moves.member_count
    }

    /// The cores that prepare to leave. The back end must end its own operations for them.
    #[inline]
    pub fn leaving(&self) -> &CoreSet {
        &self.moves.leaving
    }

    /// Removes a leaving core if it is ready, and returns it with its destination. The core shares
    /// nothing with this thread afterwards. Call this between turns, with all output taken.
    pub fn depart(&mut self, number: usize) -> Option<(Box<Core>, usize)> {
        let member = self.member(number);
        let is_ready = member.is_drained() && member.core.may_leave();
        is_ready.then(|| {
            self.member(number).resume();
            let thread = self.destination(number);
            (self.remove(number), thread)
        })
    }

    /// Removes a core, whatever it has in flight. Only a back end that ends may call this.
    pub fn remove(&mut self, number: usize) -> Box<Core> {
        self.begin_wait();
        let Self { present, runnable, running, with_output, moves, .. } = self;
        for set in [present, runnable, running, with_output, &mut moves.leaving] {
            set.remove(number);
        }
        self.timers.remove(number);
        self.moves.member_count -= 1;
        let mut core = self.members[number].take().expect("the core is on the thread").core;
        core.detach();
        core
    }

    /// Where a member belongs. A stopping node's cores stop where they are, and then go home.
    fn destination(&self, number: usize) -> usize {
        match self.core(number) {
            Some(core) if core.has_stopped() => number,
            _ if self.node.is_stopping() => self.thread,
            _ => thread_of(number, self.members.len(), self.node.thread_count()),
        }
    }

    /// Stops cores and begins departures as the node requires, at the end of a turn.
    #[inline]
    pub(super) fn review_placement(&mut self) {
        if self.moves.placed_for != self.node.thread_count() || self.node.is_stopping() {
            self.advance_moves();
            self.moves.are_under_way = !self.moves.leaving.is_empty();
        }
    }

    #[cold]
    fn advance_moves(&mut self) {
        if self.node.is_stopping() {
            self.running.clone().for_each(|number| self.core_mut(number).stop_if_due());
        }
        if self.uptime - self.moves.leaving_since > DRAIN_TIME {
            self.moves.leaving_since = self.uptime;
            self.moves.leaving.clone().for_each(|number| self.review_slow_departure(number));
        }
        if !self.moves.leaving.is_empty() {
            return;
        }
        // Read first, so that a concurrent change is applied twice, never missed.
        let mut placed_for = self.node.thread_count();
        for number in self.cores() {
            let stays = self.destination(number) == self.thread;
            // Scripts can overlap without end, and none may be running when the core leaves.
            if self.core_mut(number).engine_mut().hold_scripts(!stays) && stays {
                self.runnable.insert(number);
            }
            if stays {
                continue;
            }
            placed_for = 0;
            let member = self.members[number].as_mut().expect("the core is on the thread");
            if self.io.len() < CANCELLATIONS_MAX && member.core.may_leave() {
                member.suspend(&mut self.io);
                self.moves.leaving.insert(number);
                self.moves.leaving_since = self.uptime;
            }
        }
        self.moves.placed_for = placed_for;
    }

    fn review_slow_departure(&mut self, number: usize) {
        let member = self.members[number].as_mut().expect("the core is on the thread");
        if !member.is_drained() {
            member.suspend(&mut self.io);
        } else if !member.core.may_leave() {
            member.resume();
            self.moves.leaving.remove(number);
            self.with_output.insert(number);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_thread_in_use_runs_its_own_core_and_an_even_share() {
        for core_count in [1, 2, 3, 6, 8, 47, 256] {
            for thread_count in 1..=core_count {
                let place = |core| thread_of(core, core_count, thread_count);
                let threads = Vec::from_iter((0..core_count).map(place));
                let runs = Vec::from_iter(threads.chunk_by(|a, b| a == b));
                assert_eq!(runs.len(), thread_count);
                for cores in runs {
                    assert_eq!(place(cores[0]), cores[0]);
                    assert!(cores.len().abs_diff(core_count / thread_count) <= 1);
                }
            }
        }
    }
}
