//! A shelf: the place where a thread leaves a value between its turns, so that other threads can borrow it.
//!
//! The value moves, so it has one user at a time. Threads that wait get it in the order of their arrival, but
//! its owner goes first: the owner waits for one borrower at most. A thread that takes several values must
//! wait for them in ascending order.

use std::collections::VecDeque;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU8, AtomicUsize};
use std::sync::{Condvar, Mutex, MutexGuard};
use std::time::Duration;

/// How often a waiting thread polls before it sleeps: for about as long as a wake-up takes.
const POLLS: u32 = 256;
const NOBODY: usize = usize::MAX;
const UNPOISONED: &str = "a panic ends the process";

/// What a borrower finds on a shelf.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub enum Offer {
    /// The owner does not lend the value, or its user has been slow. Waiting would not help.
    Closed,
    /// A thread uses the value, or is the next to get it.
    Taken,
    /// The value is there, but its owner needs it again at once.
    Brief,
    /// The value is there, and its owner has no work.
    Idle,
}

/// The shelf of one value, in cache lines of its own.
#[derive(Debug)]
#[repr(align(128))]
pub struct Shelf<T> {
    state: Mutex<State<T>>,
    handed_over: Condvar,
    /// The [`Offer`], and the thread that gets the value next. They change only while `state` is locked, and
    /// are read without the lock as hints.
    offer: AtomicU8,
    next: AtomicUsize,
}

#[derive(Debug)]
struct State<T> {
    value: Option<T>,
    /// The offer while the value is there and nobody waits.
    terms: Offer,
    /// Each thread waits for one value at a time.
    waiting: VecDeque<usize>,
    sleepers: usize,
}

impl<T> Default for Shelf<T> {
    fn default() -> Self {
        let state =
            State { value: None, terms: Offer::Closed, waiting: VecDeque::new(), sleepers: 0 };
        Self {
            state: Mutex::new(state),
            handed_over: Condvar::new(),
            offer: AtomicU8::new(Offer::Closed as u8),
            next: AtomicUsize::new(NOBODY),
        }
    }
}

impl<T> Shelf<T> {
    /// What a borrower would probably find now.
    #[inline]
    pub fn offer(&self) -> Offer {
        [Offer::Closed, Offer::Taken, Offer::Brief, Offer::Idle]
            [usize::from(self.offer.load(Relaxed) & 3)]
    }

    /// Lets others borrow the owner's value on these terms, until the owner [reclaims](Self::reclaim) it.
    pub fn lend(&self, value: T, terms: Offer) {
        let mut state = self.lock();
        state.terms = terms;
        self.put(state, value);
    }

    /// Returns a borrowed value.
    pub fn give_back(&self, value: T) {
        self.put(self.lock(), value);
    }

    /// Turns borrowers away until the owner lends the value again.
    #[inline]
    pub fn close(&self) {
        if self.offer() != Offer::Closed {
            let mut state = self.lock();
            state.terms = Offer::Closed;
            self.publish(&state);
        }
    }

    /// Borrows the value if it is offered on these terms or on better ones.
    ///
    /// # Errors
    /// What is offered instead.
    #[inline]
    pub fn try_borrow(&self, least: Offer) -> Result<T, Offer> {
        if self.offer() < least {
            return Err(self.offer());
        }
        let mut state = self.lock();
        let offer = self.offer();
        if offer < least.max(Offer::Brief) { Err(offer) } else { Ok(self.take(&mut state)) }
    }

    /// Borrows the value for `thread`. If that takes longer than `patience`, the shelf is closed instead.
    pub fn borrow(&self, thread: usize, patience: Duration) -> Option<T> {
        let mut state = self.lock();
        match self.offer() {
            Offer::Closed => return None,
            Offer::Taken => state.waiting.push_back(thread),
            Offer::Brief | Offer::Idle => return Some(self.take(&mut state)),
        }
        let mut state = self.wait(state, thread, Some(patience));
        if self.next.load(Relaxed) == thread {
            return Some(self.take(&mut state));
        }
        state.waiting.retain(|other| *other != thread);
        state.terms = Offer::Closed;
        self.publish(&state);
        None
    }

    /// Takes the value back for its owner, `thread`, as soon as its present borrower has returned it.
    pub fn reclaim(&self, thread: usize) -> T {
        let mut state = self.lock();
        if state.value.is_none() || self.next.load(Relaxed) != NOBODY {
            state.waiting.push_front(thread);
            state = self.wait(state, thread, None);
        }
        self.take(&mut state)
    }

    /// The number of threads that wait for the value.
    pub fn waiting_count(&self) -> usize {
        self.lock().waiting.len()
    }

    fn lock(&self) -> MutexGuard<'_, State<T>> {
        self.state.lock().expect(UNPOISONED)
    }

    fn publish(&self, state: &State<T>) {
        let is_free = state.value.is_some() && self.next.load(Relaxed) == NOBODY;
        let offer = if is_free { state.terms } else { state.terms.min(Offer::Taken) };
        self.offer.store(offer as u8, Relaxed);
    }

    fn put(&self, mut state: MutexGuard<'_, State<T>>, value: T) {
        assert!(state.value.replace(value).is_none(), "a shelf has one value");
        self.next.store(state.waiting.pop_front().unwrap_or(NOBODY), Relaxed);
        self.publish(&state);
        let has_sleepers = state.sleepers > 0;
        drop(state);
        if has_sleepers {
            self.handed_over.notify_all();
        }
    }

    fn take(&self, state: &mut State<T>) -> T {
        let value = state.value.take().expect("the value is on its shelf");
        self.next.store(NOBODY, Relaxed);
        self.publish(state);
        value
    }

    /// Waits until `thread` gets the value next, or until its `patience` ends.
    #[cold]
    fn wait<'s>(
        &'s self,
        state: MutexGuard<'s, State<T>>,
        thread: usize,
        patience: Option<Duration>,
    ) -> MutexGuard<'s, State<T>> {
        if patience == Some(Duration::ZERO) {
            return state;
        }
        drop(state);
        let waits = || self.next.load(Relaxed) != thread;
        (0..POLLS).take_while(|_| waits()).for_each(|_| std::hint::spin_loop());
        let mut state = self.lock();
        state.sleepers += 1;
        let mut state = match patience {
            None => self.handed_over.wait_while(state, |_| waits()).expect(UNPOISONED),
            Some(time) => {
                self.handed_over.wait_timeout_while(state, time, |_| waits()).expect(UNPOISONED).0
            }
        };
        state.sleepers -= 1;
        state
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LONG: Duration = Duration::from_secs(60);

    #[test]
    fn a_value_is_lent_only_on_its_terms() {
        let shelf = Shelf::default();
        assert_eq!(shelf.try_borrow(Offer::Brief), Err(Offer::Closed));
        shelf.lend(7, Offer::Brief);
        assert_eq!(shelf.try_borrow(Offer::Idle), Err(Offer::Brief));
        assert_eq!(shelf.try_borrow(Offer::Brief), Ok(7));
        assert_eq!(shelf.try_borrow(Offer::Brief), Err(Offer::Taken));
        shelf.give_back(8);
        shelf.close();
        assert_eq!(shelf.borrow(1, LONG), None);
        assert_eq!(shelf.reclaim(0), 8);
    }

    #[test]
    fn a_stuck_owner_makes_only_the_first_borrower_wait() {
        let shelf = Shelf::default();
        shelf.lend(7, Offer::Idle);
        let value = shelf.reclaim(0);
        assert_eq!(shelf.borrow(1, Duration::from_millis(1)), None);
        assert_eq!(shelf.offer(), Offer::Closed);
        shelf.lend(value, Offer::Idle);
        assert_eq!(shelf.try_borrow(Offer::Idle), Ok(7));
    }
}
