//! Meters the memory, instructions and time that a Lua script uses.
//!
//! All time-consuming work passes a *checkpoint* regularly: instructions through Lua's hook, the
//! compiler through its reader, the garbage collector through the allocator, hash collision chains
//! through `metering.h`, and the Rust libraries by counting their steps. A checkpoint reads the
//! clock, and pauses the script if its time slice is over.

#![allow(unsafe_code)]

use std::cell::Cell;
use std::ffi::{c_int, c_void};
use std::ptr;
use std::time::Duration;

use mlua_sys as ffi;

use super::exit::Exit;
use super::heap::Heap;
use crate::exchange::{Event, Exchange};

/// The time slice: how long a script runs before it yields the core.
const SLICE: Duration = Duration::from_micros(200);
/// Steps from one checkpoint to the next. A step is about an instruction.
const CHECKPOINT_STEPS: usize = 1000;
/// Bytes that are copied in the time of a step, and the steps of an allocation.
const STEP_BYTES: usize = 16;
const ALLOCATION_STEPS: usize = 8;
/// One instruction, such as a string comparison, may scan all of a script's memory. The hook
/// therefore runs sooner as memory grows: after this many bytes at worst.
const HOOK_BYTES: usize = 64 << 20;
/// Instructions between hooks in coroutines, whose hooks the allocator cannot trigger early.
const COROUTINE_INSTRUCTIONS: usize = 16;
/// An allocation of at least this size triggers the hook at the next instruction.
const LARGE_BYTES: usize = 256 << 10;
/// The most memory that an interpreter may be given.
const BYTES_MAX: usize = 256 << 20;

/// The reason that a script is halted. The script cannot catch a halt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Halt {
    /// The script exceeded its memory limit.
    Memory,
    /// The script exceeded its instruction limit.
    Instructions,
    /// The owner interrupted the script.
    Interrupted,
    /// The fiber is dropped.
    Dismissed,
}

/// The state that the allocator, hook and libraries of one interpreter share.
#[derive(Debug)]
pub(crate) struct Meter {
    pub(crate) exchange: Exchange,
    pub(crate) clock: fn() -> Duration,
    pub(super) exit: Exit,
    /// Lua's main thread, while there is one.
    pub(super) main: Cell<*mut ffi::lua_State>,
    /// Set while Rust code runs. Lua must not `longjmp` through it, so no allocation is refused.
    pub(super) is_native: Cell<bool>,
    heap: Heap,
    bytes: Cell<usize>,
    bytes_max: usize,
    halt: Cell<Option<Halt>>,
    /// Steps since the last checkpoint.
    steps: Cell<usize>,
    checkpoints: Cell<u32>,
    /// Steps that the job may still take.
    steps_left: Cell<u64>,
    /// Set by the first checkpoint of a slice: short scripts never read the clock.
    slice_end: Cell<Option<Duration>>,
}

impl Meter {
    pub(crate) fn new(bytes_max: usize, clock: fn() -> Duration, exchange: Exchange) -> Self {
        assert!(bytes_max <= BYTES_MAX, "with more, Lua's own counters could overflow");
        Self {
            exchange,
            clock,
            exit: Exit::new(),
            main: Cell::new(ptr::null_mut()),
            is_native: Cell::new(true),
            heap: Heap::new(),
            bytes: Cell::new(0),
            bytes_max,
            halt: Cell::new(None),
            steps: Cell::new(0),
            checkpoints: Cell::new(0),
            steps_left: Cell::new(0),
            slice_end: Cell::new(None),
        }
    }

    /// Bytes that Lua holds, garbage included.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes.get()
    }

    pub(crate) fn bytes_max(&self) -> usize {
        self.bytes_max
    }

    pub(crate) fn halted(&self) -> Option<Halt> {
        self.halt.get()
    }

    /// Halts the script at its next checkpoint. The first reason wins.
    pub(crate) fn halt(&self, why: Halt) {
        self.halt.set(self.halt.get().or(Some(why)));
    }

    pub(super) fn dismiss(&self) {
        self.halt.set(Some(Halt::Dismissed));
    }

    /// Prepares for a job of at most `steps_max` steps. Unless it `is_first`, the job continues the
    /// previous job's time slice.
    pub(crate) fn begin(&self, steps_max: u64, is_first: bool) {
        self.steps_left.set(steps_max);
        self.halt.set(None);
        self.slice_end.set(self.slice_end.get().filter(|_| !is_first));
    }

    /// The checkpoints since the last call.
    pub(crate) fn take_checkpoints(&self) -> u32 {
        self.checkpoints.take()
    }

    /// Whether the script may continue and allocate `bytes` more. If not, it is halted.
    #[inline]
    pub(super) fn admits(&self, bytes: usize) -> bool {
        if self.bytes.get().saturating_add(bytes) > self.bytes_max {
            self.halt(Halt::Memory);
        }
        self.halt.get().is_none()
    }

    /// Counts steps, and pauses if the time slice is over.
    #[inline]
    pub(super) fn count(&self, steps: usize) {
        self.steps.set(self.steps.get() + steps);
        if self.steps.get() >= CHECKPOINT_STEPS {
            self.checkpoint();
        }
    }

    /// Counts the steps of processing `bytes` bytes.
    #[inline]
    pub(super) fn count_bytes(&self, bytes: usize) {
        self.count(1 + bytes / STEP_BYTES);
    }

    /// Counts the steps of a usually fast operation that may scan all of a script's memory.
    pub(super) fn count_search(&self) {
        self.count(self.bytes.get() / (HOOK_BYTES / CHECKPOINT_STEPS));
    }

    #[cold]
    fn checkpoint(&self) {
        let passed = (self.steps.get() / CHECKPOINT_STEPS) as u32;
        self.steps.set(self.steps.get() % CHECKPOINT_STEPS);
        self.checkpoints.set(self.checkpoints.get().saturating_add(passed));
        match self.steps_left.get().checked_sub(u64::from(passed) * CHECKPOINT_STEPS as u64) {
            Some(left) => self.steps_left.set(left),
            None => self.halt(Halt::Instructions),
        }
        self.pause_if_due();
    }

    /// Reads the clock, and pauses if the slice is over.
    pub(super) fn pause_if_due(&self) {
        let now = (self.clock)();
        match self.slice_end.get() {
            None => self.slice_end.set(Some(now + SLICE)),
            Some(end) if now < end => {}
            Some(_) => {
                self.exit.suspend(Event::Pause);
                self.slice_end.set(Some((self.clock)() + SLICE));
            }
        }
    }

    /// Suspends the fiber until its owner has handled `event`.
    pub(crate) fn suspend(&self, event: Event) {
        self.exit.suspend(event);
    }

    /// Instructions until the next hook of a thread.
    pub(super) fn instructions(&self, thread: *mut ffi::lua_State) -> c_int {
        let most =
            if thread == self.main.get() { CHECKPOINT_STEPS } else { COROUTINE_INSTRUCTIONS };
        (HOOK_BYTES / self.bytes.get().max(1)).clamp(1, most) as c_int
    }
}

/// The meter of a thread of Lua.
///
/// # Safety
/// The thread must be of a state that was made with [`allocate`], whose meter outlives `'m`.
pub(super) unsafe fn meter_of<'m>(thread: *mut ffi::lua_State) -> &'m Meter {
    let mut meter = ptr::null_mut();
    // SAFETY: the caller guarantees that `OwnedState::new` created the state, which passes the
    // meter as this argument.
    unsafe {
        ffi::lua_getallocf(thread, &mut meter);
        &*meter.cast()
    }
}

/// Schedules a thread's hook to run after this many instructions.
///
/// # Safety
/// As for [`meter_of`].
pub(super) unsafe fn set_hook(thread: *mut ffi::lua_State, instructions: c_int) {
    // SAFETY: the caller guarantees that the thread is valid. Lua only stores the hook, and allows
    // that even in a signal handler.
    unsafe { ffi::lua_sethook(thread, Some(hook), ffi::LUA_MASKCOUNT, instructions) };
}

/// # Safety
/// Only Lua calls it.
unsafe extern "C-unwind" fn hook(thread: *mut ffi::lua_State, _: *mut ffi::lua_Debug) {
    // SAFETY: only `set_hook` installs this hook, and its caller guarantees that the thread is
    // valid; coroutines inherit the hook within the same state. Lua is the caller and this frame
    // owns nothing, as `unwind` requires.
    unsafe {
        let meter = meter_of(thread);
        meter.steps.set(meter.steps.get() + ffi::lua_gethookcount(thread) as usize);
        meter.checkpoint();
        if meter.halted().is_some() {
            unwind(thread);
        }
        set_hook(thread, meter.instructions(thread));
    }
}

/// Raises the error of a halted script, and raises it again at each instruction of any code that
/// catches it. The error is a memory error, because only that kind bypasses the `xpcall` handler,
/// which inside a hook would run with hooks disabled.
///
/// # Safety
/// As for [`meter_of`]. The call must originate from Lua, no frame in between may own anything, and
/// the meter must be halted and not native.
pub(super) unsafe fn unwind(thread: *mut ffi::lua_State) -> ! {
    // SAFETY: Lua grants 20 slots to a hook and to a C function, and `run` has emptied those of the
    // latter. The caller guarantees that the frames which Lua jumps over when `allocate` fails own
    // nothing.
    unsafe {
        set_hook(thread, 1);
        ffi::lua_createtable(thread, 0, 0);
    }
    unreachable!("a script that is halted gets no memory");
}

/// Lua's allocator.
///
/// # Safety
/// `meter` is a [`Meter`], and `block` is null or has come from here with the size `old`.
pub(super) unsafe extern "C" fn allocate(
    meter: *mut c_void,
    block: *mut c_void,
    old: usize,
    new: usize,
) -> *mut c_void {
    // SAFETY: Lua passes what `OwnedState::new` gave it, and that state borrows the meter until it is closed.
    let meter: &Meter = unsafe { &*meter.cast() };
    if new > old && !meter.admits(new - old) && !meter.is_native.get() {
        return ptr::null_mut();
    }
    meter.count(ALLOCATION_STEPS + new / STEP_BYTES);
    meter.bytes.set(meter.bytes.get() - old + new);
    if new >= LARGE_BYTES && !meter.main.get().is_null() {
        // SAFETY: `OwnedState` sets `main` once the state exists, and clears it before closing.
        unsafe { set_hook(meter.main.get(), 1) };
    }
    // SAFETY: Lua passes a block of this meter with the size that it was allocated with, and frees all
    // of them before the meter is dropped.
    unsafe { meter.heap.resize(block.cast(), old, new).cast() }
}
