//! Prefaults the next piece of a shard's memory before the shard needs it.
//!
//! The kernel allocates and zeroes memory on first touch. For a huge page, the fault took 5 ms on a
//! virtual machine whose host had to provide the page first (0.1 ms otherwise), and the faulting
//! core serves no request meanwhile: one request in a hundred waited while a node filled up. So an
//! unpinned thread touches memory slightly ahead of each growing shard. Needlessly touched memory
//! is returned once the shard has stopped growing. Pages that the shard no longer needs are returned
//! one at a time.
//!
//! Each slab class in use has a partly filled page, which a huge page would make resident in full. That can be
//! most of a small shard. So its first memory begins as small pages, and becomes huge where it has filled up.
#![allow(unsafe_code)]

use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicUsize, Ordering::Relaxed};
use std::sync::mpsc::{self, Sender};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use crate::host::page_bytes;
use crate::process;
use ringlane_io::loans;
use ringlane_shard::Shard;
use ringlane_types::Memory;
use ringlane_types::time::Instant;

/// Size of a huge page, the unit of prefaulting: on x86-64, and on aarch64 with small pages.
const HUGE_PAGE_BYTES: usize = 2 << 20;
/// The huge pages' worth of memory that begins as small pages.
const SMALL_RANGES: usize = u32::BITS as usize;
/// Minimum of memory kept ready beyond what the shard has used.
const READY_BYTES: usize = 1 << 20;
/// A shard that has not grown for this long is assumed to have stopped growing.
const GROWTH_TIMEOUT: Duration = Duration::from_secs(1);

/// Sends address ranges to the prefault thread.
pub type PrefaultSender = Sender<PrefaultRequest>;

/// What a shard wants of the prefault thread, and how far that has come.
///
/// The thread can fall far behind. It looks here before each huge page, or it would bring back memory that the shard
/// has returned since its request. No other data depends on these values, so all accesses are relaxed.
#[derive(Debug)]
pub struct Progress {
    /// The end of the memory that is ready or requested.
    wanted: AtomicUsize,
    /// The end of the memory that is ready.
    done: AtomicUsize,
    /// A bit for each range of small pages that was filled when it was last checked.
    filled: AtomicU32,
}

/// What the prefault thread is to do.
#[derive(Debug)]
pub enum PrefaultRequest {
    /// Prefault a range of addresses.
    Touch {
        /// The range.
        range: Range<usize>,
        /// Whether the range maps a file.
        is_shared: bool,
        /// That of the requester.
        progress: Arc<Progress>,
    },
    /// Turn a range of small pages into one huge page.
    Collapse {
        /// The range.
        range: Range<usize>,
        /// Its bit among the filled ranges.
        bit: u32,
        /// That of the requester.
        progress: Arc<Progress>,
    },
    /// Return the allocator's free memory to the kernel.
    TrimHeap,
}

/// Starts the prefault thread. It ends when its last sender is dropped.
pub fn start() -> io::Result<(PrefaultSender, JoinHandle<()>)> {
    let (sender, requests) = mpsc::channel::<PrefaultRequest>();
    let thread = thread::Builder::new().name("populate".into()).spawn(move || {
        use_batch_scheduling();
        requests.into_iter().for_each(serve);
    })?;
    Ok((sender, thread))
}

fn serve(request: PrefaultRequest) {
    match request {
        PrefaultRequest::Touch { range, is_shared, progress } => touch(range, is_shared, &progress),
        PrefaultRequest::Collapse { range, bit, progress } => {
            if progress.filled.load(Relaxed) & bit != 0 {
                make_huge(&range);
            }
        }
        PrefaultRequest::TrimHeap => trim_heap(),
    }
}

fn touch(range: Range<usize>, is_shared: bool, progress: &Progress) {
    for start in range.clone().step_by(HUGE_PAGE_BYTES) {
        let end = (start + HUGE_PAGE_BYTES).min(range.end).min(progress.wanted.load(Relaxed));
        if end <= start {
            return;
        }
        if is_shared {
            make_huge(&(start..end));
        }
        populate(&(start..end));
        progress.done.store(end, Relaxed);
    }
}

/// Prefaults the memory of one shard.
pub struct Prefaulter {
    prefault_sender: PrefaultSender,
    /// The memory is that of a file.
    pub is_shared: bool,
    start: usize,
    end: usize,
    /// The end of the memory that begins as small pages, and is not prefaulted.
    small_end: usize,
    /// Bytes that the shard may use.
    allowed: usize,
    /// Bytes the shard has used, and when that last increased.
    used: usize,
    grown_at: Instant,
    progress: Arc<Progress>,
}

impl Prefaulter {
    /// Prepares for `memory`, none of it used yet; the shard uses it from its beginning.
    pub fn new(memory: &Memory, prefault_sender: PrefaultSender) -> Self {
        let start = memory.as_ptr().addr();
        let ready = start.next_multiple_of(page_bytes());
        let end = start + memory.len();
        let progress = Progress { wanted: ready.into(), done: ready.into(), filled: 0.into() };
        Self {
            prefault_sender,
            is_shared: false,
            start,
            end,
            small_end: start,
            allowed: memory.len(),
            used: 0,
            grown_at: Instant::default(),
            progress: Arc::new(progress),
        }
    }

    /// Leaves the first memory to small pages, which are resident only where they are touched.
    pub fn begin_with_small_pages(&mut self) {
        let first = self.start.next_multiple_of(HUGE_PAGE_BYTES);
        self.small_end = self.end.min(first + SMALL_RANGES * HUGE_PAGE_BYTES);
    }

    /// Asks for huge pages in the other memory that `shard` may use.
    #[cold]
    pub fn prefer_huge_pages(&mut self, shard: &Shard) {
        self.allowed = shard.allowed_bytes();
        process::prefer_huge_pages(shard.memory(), self.small_end - self.start..self.allowed);
    }

    /// Prefaults ahead of `shard`, and releases a page that it no longer needs. Call it
    /// each turn. Returns whether there is more to release.
    #[inline]
    pub fn follow(&mut self, shard: &mut Shard, now: Instant) -> bool {
        if shard.allowed_bytes() != self.allowed {
            self.prefer_huge_pages(shard);
        }
        self.record_used(shard.touched_bytes(), now);
        if shard.take_memory_request() {
            self.record_waiting(now);
        }
        let more = shard.has_surplus() && self.give_back(shard);
        shard.set_ready_bytes(self.ready_bytes());
        more
    }

    #[cold]
    fn give_back(&mut self, shard: &mut Shard) -> bool {
        if let Some(memory) = shard.take_surplus() {
            self.release(memory);
        }
        let touched = shard.touched_bytes();
        if touched < self.used {
            // What the shard had used has been given back already, but not what was ready beyond it.
            let ahead = self.used - touched..(self.wanted() - self.start).max(self.used) - touched;
            self.used = touched;
            self.set_ready((self.start + touched) / page_bytes() * page_bytes());
            self.release(&mut shard.untouched_mut()[ahead]);
        }
        shard.has_surplus()
    }

    /// Returns `memory` to the kernel, and withdraws the requests for huge pages, which might cover it.
    fn release(&self, memory: &mut [u8]) {
        loans::assert_free(memory.as_ptr(), memory.len(), "memory is given back");
        self.progress.filled.store(0, Relaxed);
        discard(memory, self.is_shared);
    }

    fn wanted(&self) -> usize {
        self.progress.wanted.load(Relaxed)
    }

    /// Records that the memory is ready up to the address `end`, and withdraws the requests for more.
    fn set_ready(&self, end: usize) {
        self.progress.wanted.store(end, Relaxed);
        self.progress.done.store(end, Relaxed);
    }

    /// Allocates all of the memory now and locks it into RAM. Takes as long as zeroing it.
    ///
    /// # Errors
    /// If that much cannot be locked or is not available.
    pub fn lock_all(&mut self) -> io::Result<()> {
        if self.is_shared {
            let starts = (self.start..self.end).step_by(HUGE_PAGE_BYTES);
            starts.for_each(|start| make_huge(&(start..self.end.min(start + HUGE_PAGE_BYTES))));
        }
        let start = std::ptr::without_provenance(self.start);
        // SAFETY: locking memory changes neither contents nor access.
        if unsafe { libc::mlock(start, self.end - self.start) } != 0 {
            return Err(io::Error::last_os_error());
        }
        // As if the shard had used it: there is nothing to prefault and nothing to return.
        self.used = self.end - self.start;
        self.set_ready(self.end);
        Ok(())
    }

    /// Bytes from the beginning of the memory that are ready.
    #[inline]
    fn ready_bytes(&self) -> usize {
        self.progress.done.load(Relaxed).min(self.wanted()).max(self.small_end) - self.start
    }

    /// Records that the shard has used this many bytes. Call it often.
    #[inline]
    pub fn record_used(&mut self, bytes: usize, now: Instant) {
        if bytes > self.used {
            self.grow(bytes, now);
        }
    }

    /// Asks the unpinned prefault thread to return the allocator's free memory to the kernel, which
    /// takes as long as the kernel needs for the pages. Meanwhile a core waits only if it
    /// allocates.
    pub fn trim_heap(&self) {
        let _ = self.prefault_sender.send(PrefaultRequest::TrimHeap);
    }

    /// Records that the shard waits for its next piece to be ready.
    #[cold]
    fn record_waiting(&mut self, now: Instant) {
        self.grow(self.used, now);
    }

    #[cold]
    fn grow(&mut self, bytes: usize, now: Instant) {
        self.used = bytes;
        self.grown_at = now;
        let wanted = (self.start + bytes + READY_BYTES).next_multiple_of(HUGE_PAGE_BYTES);
        let wanted = wanted.min(self.start + self.allowed);
        let ready = self.wanted().max(self.small_end);
        if wanted > ready {
            let request = PrefaultRequest::Touch {
                range: ready / page_bytes() * page_bytes()..wanted,
                is_shared: self.is_shared,
                progress: self.progress.clone(),
            };
            self.progress.wanted.store(wanted, Relaxed);
            if self.prefault_sender.send(request).is_err() {
                // Without the thread the shard touches its memory itself.
                self.progress.done.store(self.end, Relaxed);
            }
        }
    }

    /// Releases the prefaulted memory of a shard that has stopped growing. Call it periodically
    /// with the memory that the shard has not used.
    ///
    /// The recorded usage may be stale, since a store in the same turn may have used more. The
    /// borrow is authoritative: the shard cannot grow into it while it lasts.
    ///
    /// # Panics
    /// If `untouched` is not the end of this prefaulter's memory.
    pub fn trim(&mut self, untouched: &mut [u8], now: Instant) {
        let Range { start, end } = untouched.as_ptr_range();
        let (start, end) = (start.addr(), end.addr());
        assert!(self.start <= start && end == self.end, "the end of another memory");
        self.record_used(start - self.start, now);
        if self.used > start - self.start || now.since(self.grown_at) < GROWTH_TIMEOUT {
            return;
        }
        let needed = start.next_multiple_of(HUGE_PAGE_BYTES);
        let wanted = self.wanted();
        if needed < wanted {
            self.progress.wanted.store(needed, Relaxed);
            self.release(&mut untouched[needed - start..wanted - start]);
        }
    }

    /// Has each range of small pages become a huge page once it `is_filled`, which gets its offsets. Call it periodically.
    pub fn collapse_filled(&mut self, is_filled: impl Fn(Range<usize>) -> bool) {
        let first = self.start.next_multiple_of(HUGE_PAGE_BYTES);
        let count =
            self.small_end.min(self.start + self.used).saturating_sub(first) / HUGE_PAGE_BYTES;
        for number in 0..count {
            let start = first + number * HUGE_PAGE_BYTES;
            let offset = start - self.start;
            let bit = 1 << number;
            if !is_filled(offset..offset + HUGE_PAGE_BYTES) {
                self.progress.filled.fetch_and(!bit, Relaxed);
            } else if self.progress.filled.fetch_or(bit, Relaxed) & bit == 0 {
                let range = start..start + HUGE_PAGE_BYTES;
                let progress = self.progress.clone();
                let request = PrefaultRequest::Collapse { range, bit, progress };
                let _ = self.prefault_sender.send(request);
            }
        }
    }
}

/// Yields to any thread that is already running: a thread woken by a core is often scheduled on
/// that core's CPU, and must not preempt it.
///
/// It must get its share, though: it works under a lock of the whole process's memory. In the
/// lowest class (SCHED_IDLE) it waited for seconds on a machine without an idle CPU, and so did
/// each core that needed memory.
pub fn use_batch_scheduling() {
    // SAFETY: all-zero bytes are a valid parameter, which the call only reads. Its result does not
    // matter to the thread.
    unsafe {
        let parameter: libc::sched_param = std::mem::zeroed();
        libc::sched_setscheduler(0, libc::SCHED_BATCH, &parameter);
    }
}

/// Touches the whole pages of a range of this process's memory, which may be unmapped or reused by
/// now.
fn populate(range: &Range<usize>) {
    let end = range.end / page_bytes() * page_bytes();
    let Some(bytes) = end.checked_sub(range.start) else { return };
    let start = std::ptr::without_provenance_mut(range.start);
    // SAFETY: populating changes no contents, whatever is mapped there by now. An error of the
    // kernel changes nothing.
    unsafe { libc::madvise(start, bytes, libc::MADV_POPULATE_WRITE) };
}

/// Collapses a range into one huge page. For a tmpfs file, `MADV_HUGEPAGE` alone does not, unless the
/// host is configured for it.
fn make_huge(range: &Range<usize>) {
    /// Available since Linux 6.1.
    const MADV_COLLAPSE: i32 = 25;
    if range.len() == HUGE_PAGE_BYTES {
        // The kernel does not collapse a range that has no pages.
        populate(&(range.start..range.start + page_bytes()));
        let start = std::ptr::without_provenance_mut(range.start);
        // SAFETY: the call changes no contents, whatever is mapped there by now; nor does an error.
        unsafe { libc::madvise(start, HUGE_PAGE_BYTES, MADV_COLLAPSE) };
    }
}

/// Releases the free pages in the heaps of all threads. By default the allocator keeps free memory
/// below any live allocation, and all of it once long buffers have been freed.
fn trim_heap() {
    // SAFETY: the call takes the allocator's own locks and changes nothing that is in use.
    #[cfg(target_env = "gnu")]
    unsafe {
        libc::malloc_trim(0)
    };
}

/// Returns the pages of a part of a mapped file to the kernel.
pub fn discard_shared(memory: &mut [u8]) {
    discard(memory, true);
}

/// Returns the whole pages of `memory`, of a file if it `is_shared` and else of the heap, to the kernel: they read as
/// zeroes from now on, and are allocated again when touched.
fn discard(memory: &mut [u8], is_shared: bool) {
    let advice = if is_shared { libc::MADV_REMOVE } else { libc::MADV_DONTNEED };
    let skip = memory.as_ptr().align_offset(page_bytes()).min(memory.len());
    let pages = &mut memory[skip..];
    let bytes = pages.len() / page_bytes() * page_bytes();
    // SAFETY: the range is mutably borrowed, so the compiler guarantees that no one else accesses
    // it while it becomes zeroes, a valid value of any byte. The kernel does not use it either:
    // receives and sends go to and from items, and there is no item in the memory that a shard lends
    // for this (`Shard::untouched_mut`, `Shard::take_surplus`).
    unsafe { libc::madvise(pages.as_mut_ptr().cast(), bytes, advice) };
}

#[cfg(test)]
mod tests {
    use super::*;

    /// How many pages of `memory` the kernel has given this process.
    fn resident(memory: &[u8]) -> usize {
        let start = memory.as_ptr().addr().next_multiple_of(page_bytes());
        let count = (memory.as_ptr().addr() + memory.len() - start) / page_bytes();
        let mut pages = vec![0u8; count];
        // SAFETY: the call writes one byte for each page of a range that `memory` holds.
        let outcome = unsafe {
            let start = std::ptr::without_provenance_mut(start);
            libc::mincore(start, count * page_bytes(), pages.as_mut_ptr())
        };
        assert_eq!(outcome, 0);
        pages.iter().filter(|page| **page & 1 == 1).count()
    }

    #[test]
    fn held_memory_is_there_at_once_and_stays() {
        // Less than io_uring must be allowed to lock.
        let mut memory = vec![0u8; 64 * page_bytes()];
        let (prefault_sender, ranges) = mpsc::channel();
        let mut prefaulter = Prefaulter::new(Memory::from_mut(&mut memory), prefault_sender);
        prefaulter.lock_all().expect("so little may be locked");
        // The memory begins and ends within pages.
        assert!(resident(&memory) >= memory.len() / page_bytes() - 1);
        let begin = Instant::from_millis(1_700_000_000_000);
        prefaulter.record_used(page_bytes(), begin);
        prefaulter.record_used(memory.len(), begin);
        let end = memory.len();
        prefaulter.trim(&mut memory[end..], begin.after(GROWTH_TIMEOUT));
        assert!(ranges.try_recv().is_err(), "nothing is left to make ready");
        assert!(resident(&memory) >= memory.len() / page_bytes() - 1);
    }

    #[test]
    fn memory_is_ready_before_it_is_taken_and_goes_back_when_it_is_not() {
        const MIB: usize = 1 << 20;
        let mut memory = vec![0u8; 32 * MIB];
        let (prefault_sender, thread) = start().expect("a thread");
        let mut prefaulter = Prefaulter::new(Memory::from_mut(&mut memory), prefault_sender);
        let begin = Instant::from_millis(1_700_000_000_000);
        prefaulter.record_used(0, begin);
        assert_eq!(resident(&memory), 0, "a shard that holds nothing needs nothing");
        prefaulter.record_used(10 * MIB, begin);
        prefaulter.trim(&mut memory[10 * MIB..], begin);
        prefaulter.prefault_sender = mpsc::channel().0;
        thread.join().expect("no panic");
        let pages = resident(&memory) * page_bytes();
        assert!((11 * MIB..15 * MIB).contains(&pages), "{pages} bytes");

        let done = prefaulter.progress.done.load(Relaxed);
        assert_eq!(done, prefaulter.wanted(), "all that was asked for is ready");
        prefaulter.trim(&mut memory[10 * MIB..], begin.after(GROWTH_TIMEOUT));
        let pages = resident(&memory) * page_bytes();
        assert!((10 * MIB - page_bytes()..12 * MIB).contains(&pages), "{pages} bytes");
    }

    #[test]
    fn the_first_memory_is_not_prefaulted_and_becomes_huge_where_it_has_filled_up() {
        const MIB: usize = 1 << 20;
        let mut memory = vec![0u8; 80 * MIB];
        let (prefault_sender, requests) = mpsc::channel();
        let mut prefaulter = Prefaulter::new(Memory::from_mut(&mut memory), prefault_sender);
        prefaulter.begin_with_small_pages();
        assert!(prefaulter.ready_bytes() >= 64 * MIB);
        let skip = memory.as_ptr().align_offset(HUGE_PAGE_BYTES);
        let first = memory[skip..].as_ptr().addr();
        prefaulter.record_used(skip + 6 * MIB, Instant::default());
        let mut collapsed = |filled: Range<usize>| {
            prefaulter.collapse_filled(|it| {
                filled.start + skip <= it.start && it.end <= filled.end + skip
            });
            Vec::from_iter(requests.try_iter().map(|request| match request {
                PrefaultRequest::Collapse { range, .. } => (range.start - first) / MIB,
                other => panic!("{other:?}"),
            }))
        };
        assert_eq!(collapsed(MIB..5 * MIB), [2]);
        assert_eq!(collapsed(0..5 * MIB), [0]);
        assert!(collapsed(0..5 * MIB).is_empty());
        prefaulter.record_used(70 * MIB, Instant::default());
        let Ok(PrefaultRequest::Touch { range, .. }) = requests.try_recv() else { panic!() };
        assert_eq!(range.start, first + 64 * MIB);
    }

    #[test]
    fn requests_that_are_served_late_bring_back_no_memory() {
        const MIB: usize = 1 << 20;
        let mut memory = vec![0u8; 80 * MIB];
        let (prefault_sender, requests) = mpsc::channel();
        let mut prefaulter = Prefaulter::new(Memory::from_mut(&mut memory), prefault_sender);
        prefaulter.begin_with_small_pages();
        prefaulter.record_used(76 * MIB, Instant::default());
        prefaulter.collapse_filled(|_| true);
        prefaulter.set_ready(prefaulter.start);
        prefaulter.release(&mut memory);
        assert_eq!(requests.try_iter().map(serve).count(), 1 + SMALL_RANGES);
        assert!(resident(&memory) <= 1, "{} pages", resident(&memory));
    }

    #[test]
    fn what_a_shard_has_taken_since_it_was_last_asked_stays() {
        const MIB: usize = 1 << 20;
        let mut memory = vec![0u8; 32 * MIB];
        let (prefault_sender, ranges) = mpsc::channel();
        let mut prefaulter = Prefaulter::new(Memory::from_mut(&mut memory), prefault_sender);
        let begin = Instant::from_millis(1_700_000_000_000);
        prefaulter.record_used(MIB, begin);
        assert!(ranges.try_recv().is_ok(), "the next piece is asked for");
        // Nothing has been noted for long, then a store takes memory, and then it is given back.
        memory[..20 * MIB].fill(7);
        let later = begin.after(4 * GROWTH_TIMEOUT);
        for now in [later, later.after(GROWTH_TIMEOUT)] {
            prefaulter.trim(&mut memory[20 * MIB..], now);
            assert!(memory[..20 * MIB].iter().all(|&byte| byte == 7), "live memory was given back");
        }
        assert!(memory[20 * MIB..].iter().all(|&byte| byte == 0));
        assert_eq!(prefaulter.used, 20 * MIB);
        // All of it, so that there is nothing to give back.
        memory.fill(7);
        for now in [later, later.after(2 * GROWTH_TIMEOUT), later.after(4 * GROWTH_TIMEOUT)] {
            prefaulter.trim(&mut memory[32 * MIB..], now);
            assert!(memory.iter().all(|&byte| byte == 7), "live memory was given back");
        }
    }

    #[test]
    #[should_panic(expected = "the end of another memory")]
    fn the_memory_of_another_shard_is_not_given_back() {
        let (mut memory, mut other) = (vec![0u8; 1 << 20], vec![0u8; 1 << 20]);
        let mut prefaulter = Prefaulter::new(Memory::from_mut(&mut memory), mpsc::channel().0);
        prefaulter.trim(&mut other, Instant::from_millis(1_700_000_000_000));
    }
}
