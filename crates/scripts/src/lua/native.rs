//! The boundary between Lua and Rust: the Lua state, Rust functions that Lua calls, and calls to
//! Lua functions.

#![allow(unsafe_code)]

use std::ffi::{CStr, c_char, c_int, c_void};
use std::{mem, ptr};

use mlua_sys as ffi;

use super::meter::{self, Meter};
use super::stack::{Fallible, Lua, Raised, Slot};

/// A library function in Rust. Returns the number of its results, at the top of the stack.
pub(crate) type Native = fn(&mut Lua<'_>) -> Fallible<Slot>;

/// Maximum stack frames that are searched for the line of an error.
const LEVELS_MAX: c_int = 8;
/// Source bytes that the compiler gets at first, and then between two clock checks. Few, because
/// for each `or` it scans all earlier ones of the expression, without allocating.
const TEXT_PIECE_BYTES: (usize, usize) = (2048, 32);

/// A Lua state, whose stack is empty between uses.
pub(crate) struct OwnedState<'m> {
    main: *mut ffi::lua_State,
    meter: &'m Meter,
}

impl<'m> OwnedState<'m> {
    /// Creates an empty state. A meter has one state at a time.
    pub(crate) fn new(meter: &'m Meter) -> Self {
        assert!(meter.main.get().is_null() && meter.is_native.get());
        // SAFETY: `'m` keeps the meter alive until `drop` has closed the state. The assertion
        // checks `is_native`, so `allocate` refuses nothing and the state is not null.
        let main = unsafe { ffi::lua_newstate(meter::allocate, ptr::from_ref(meter) as *mut _) };
        meter.main.set(main);
        Self { main, meter }
    }

    /// Runs `work` on the state.
    pub(crate) fn enter<T>(&mut self, work: impl FnOnce(&mut Lua<'_>) -> T) -> T {
        // SAFETY: `new` made the state with this meter, and `&mut self` makes access exclusive. Lua
        // grants a new state 20 slots, which the last `enter` has emptied.
        let outcome = work(&mut unsafe {
            meter::set_hook(self.main, self.meter.instructions(self.main));
            Lua::of(self.main, self.meter)
        });
        // SAFETY: `work` takes a `Lua` of any lifetime, so its outcome cannot borrow from the stack.
        unsafe { ffi::lua_settop(self.main, 0) };
        outcome
    }
}

impl Drop for OwnedState<'_> {
    fn drop(&mut self) {
        self.meter.main.set(ptr::null_mut());
        // SAFETY: `enter` has ended, as this has `&mut self`. Closing runs no code: only userdata have finalisers, and
        // `sandbox.lua` leaves out `newproxy`.
        unsafe { ffi::lua_close(self.main) };
    }
}

impl Lua<'_> {
    /// Pushes a function.
    pub(crate) fn push_native(&mut self, function: Native) -> Fallible {
        self.grow()?;
        // SAFETY: `grow` has reserved the slot, in which the closure replaces its upvalue. Only
        // `debug` could change the upvalue, which `open_libraries` leaves out.
        unsafe {
            ffi::lua_pushlightuserdata(self.thread, function as *mut c_void);
            ffi::lua_pushcclosure(self.thread, trampoline, 1);
        }
        Ok(())
    }

    /// Opens Lua's standard libraries that have no outside effects, and pushes the globals table.
    pub(crate) fn open_libraries(&mut self) -> Fallible {
        for open in [ffi::luaopen_base, ffi::luaopen_table, ffi::luaopen_string, ffi::luaopen_math]
        {
            self.grow()?;
            // SAFETY: `grow` has reserved the slot.
            unsafe { ffi::lua_pushcclosure(self.thread, open, 0) };
            self.call(0, 0, None)?;
        }
        self.grow()?;
        // SAFETY: `grow` has reserved the slot.
        unsafe { ffi::lua_pushvalue(self.thread, ffi::LUA_GLOBALSINDEX) };
        Ok(())
    }

    /// Pops a table and makes it the globals of all code that is compiled from now on.
    pub(crate) fn set_globals(&mut self) {
        self.expect_table(self.top());
        self.shrink(1);
        // SAFETY: `expect_table` has checked the value, and `shrink` that it may be popped.
        unsafe { ffi::lua_replace(self.thread, ffi::LUA_GLOBALSINDEX) };
    }

    /// Compiles `source` and pushes the resulting function. Bytecode is rejected, because Lua does
    /// not verify it.
    pub(crate) fn compile(&mut self, source: &[u8], name: &CStr) -> Fallible {
        if source.starts_with(b"\x1b") {
            self.push_bytes(b"compiled code cannot be loaded")?;
            return Err(Raised::Value);
        }
        self.grow()?;
        let mut text = Text { rest: source, is_begun: false };
        // SAFETY: `lua_load` catches its own errors and leaves one value, whose slot `grow` has reserved. `text`
        // outlives the call. `read_text` runs no code that could collect the name, which Lua 5.1 does not anchor.
        self.protected(|thread| unsafe {
            ffi::lua_load(thread, read_text, ptr::from_mut(&mut text).cast(), name.as_ptr())
        })
    }

    /// Calls the function below the top `arguments` values. Its `results` or error replace them.
    pub(crate) fn call(
        &mut self,
        arguments: Slot,
        results: Slot,
        handler: Option<Slot>,
    ) -> Fallible {
        assert!(arguments >= 0 && (0..=1).contains(&results));
        self.shrink(arguments + 1);
        let handler = handler.map_or(0, |slot| self.valid(slot));
        // SAFETY: `shrink` has checked that function and arguments are there, and `valid` that the handler is below
        // them. `lua_pcall` catches all errors, and by the assertion leaves at most one value, in the function's slot.
        self.protected(|thread| unsafe { ffi::lua_pcall(thread, arguments, results, handler) })
    }

    /// Runs a Lua API call that catches its own errors and returns a status.
    fn protected(&mut self, work: impl FnOnce(*mut ffi::lua_State) -> c_int) -> Fallible {
        self.meter.is_native.set(false);
        let status = work(self.thread);
        self.meter.is_native.set(true);
        // SAFETY: the caller of `Lua::of` guarantees that the thread is valid.
        self.top = unsafe { ffi::lua_gettop(self.thread) };
        self.admit(0)?;
        if status == 0 { Ok(()) } else { Err(Raised::Value) }
    }

    /// Runs one step of garbage collection. Returns true if a cycle has ended.
    pub(crate) fn collect(&mut self) -> Fallible<bool> {
        self.spend(500)?;
        // SAFETY: this raises no error: `sandbox.lua` offers no finalisers, and `allocate` refuses nothing outside
        // `protected`.
        Ok(unsafe { ffi::lua_gc(self.thread, ffi::LUA_GCSTEP, 0) } == 1)
    }

    /// Triggers the hook at the next instruction, also in coroutines created before then.
    pub(crate) fn hasten_hook(&mut self) {
        // SAFETY: the caller of `Lua::of` guarantees that the thread belongs to the meter.
        unsafe { meter::set_hook(self.thread, 1) };
    }

    /// The current line of the innermost calling function that was compiled under `name`.
    pub(crate) fn line_in(&self, name: &CStr) -> Option<i32> {
        // SAFETY: the record has only numbers and pointers, so zeros are valid. `lua_getinfo` gets it only if
        // `lua_getstack` found the level, pushes nothing for `Sl`, and always names a source that ends with a zero.
        unsafe {
            let mut frame: ffi::lua_Debug = mem::zeroed();
            (1..LEVELS_MAX).find_map(|level| {
                let is_found = ffi::lua_getstack(self.thread, level, &mut frame) != 0
                    && ffi::lua_getinfo(self.thread, c"Sl".as_ptr(), &mut frame) != 0
                    && CStr::from_ptr(frame.source) == name;
                is_found.then_some(frame.currentline)
            })
        }
    }
}

/// What the compiler has yet to read.
struct Text<'t> {
    rest: &'t [u8],
    is_begun: bool,
}

/// Gives the compiler its next piece of source, or the end of input if the script is halted.
///
/// # Safety
/// Only Lua calls it, with the [`Text`] of [`Lua::compile`].
unsafe extern "C-unwind" fn read_text(
    thread: *mut ffi::lua_State,
    text: *mut c_void,
    length: *mut usize,
) -> *const c_char {
    // SAFETY: `compile` passes its own `Text`, which it does not touch meanwhile; Lua passes its
    // thread and a local length.
    let (meter, text, length): (_, &mut Text<'_>, _) =
        unsafe { (meter::meter_of(thread), &mut *text.cast(), &mut *length) };
    let is_begun = mem::replace(&mut text.is_begun, true);
    if is_begun && !text.rest.is_empty() {
        meter.pause_if_due();
    }
    let most = if is_begun { TEXT_PIECE_BYTES.1 } else { TEXT_PIECE_BYTES.0 };
    *length = if meter.halted().is_some() { 0 } else { text.rest.len().min(most) };
    let (piece, rest) = text.rest.split_at(*length);
    text.rest = rest;
    piece.as_ptr().cast()
}

/// The outcome of a Rust library function. Owns nothing: messages are at the top of the stack.
#[derive(Clone, Copy)]
enum Ending {
    Results(Slot),
    Value,
    Message,
    Argument(Slot),
    Halted,
}

/// The C entry point of every Rust library function.
///
/// # Safety
/// Only Lua calls it, as a closure that [`Lua::push_native`] has made.
unsafe extern "C-unwind" fn trampoline(thread: *mut ffi::lua_State) -> c_int {
    // SAFETY: `push_native` stored a `Native` in the upvalue. Lua grants each C function 20 slots,
    // as `Lua::of` demands. Lua may jump out of this frame: `Ending` is `Copy`, and `run` has
    // dropped all else. `run` leaves the value or text at the top, and returns `Halted` only if
    // `push_bytes` found the meter halted.
    unsafe {
        let meter = meter::meter_of(thread);
        let function = ffi::lua_touserdata(thread, ffi::lua_upvalueindex(1));
        meter.is_native.set(true);
        let ending = run(mem::transmute::<*mut c_void, Native>(function), Lua::of(thread, meter));
        meter.is_native.set(false);
        match ending {
            Ending::Results(count) => count,
            Ending::Value => ffi::lua_error(thread),
            Ending::Message => {
                ffi::luaL_where(thread, 1);
                ffi::lua_insert(thread, -2);
                ffi::lua_concat(thread, 2);
                ffi::lua_error(thread)
            }
            Ending::Argument(slot) => {
                ffi::luaL_argerror(thread, slot, ffi::lua_tolstring(thread, -1, ptr::null_mut()))
            }
            Ending::Halted => meter::unwind(thread),
        }
    }
}

#[inline(never)]
fn run(function: Native, mut lua: Lua<'_>) -> Ending {
    let raised = match function(&mut lua) {
        Ok(count) => {
            assert!((0..=lua.top()).contains(&count), "results are on the stack");
            return Ending::Results(count);
        }
        Err(Raised::Value) if lua.top() > 0 => return Ending::Value,
        Err(raised) => raised,
    };
    // SAFETY: a `Raised` owns its text, so nothing is borrowed from the arguments. `trampoline`
    // guarantees that the thread is valid, and its 20 slots are free again.
    let mut lua = unsafe {
        ffi::lua_settop(lua.thread, 0);
        Lua::of(lua.thread, lua.meter)
    };
    let (ending, text) = match &raised {
        Raised::Message(text) => (Ending::Message, &**text),
        Raised::Argument(slot, text) => (Ending::Argument(*slot), &**text),
        Raised::Value | Raised::Halted => (Ending::Message, "halted"),
    };
    // On an empty stack, the push fails only if the script is halted.
    lua.push_bytes(text.as_bytes()).map_or(Ending::Halted, |_| ending)
}
