//! Operations on the Lua stack that cannot raise a Lua error: none consults a metatable, and slots,
//! types and stack capacity are checked here.
//!
//! The safety comments omit two facts that hold for all of them. The caller of [`Lua::of`]
//! guarantees that the thread is valid. No operation fails for lack of memory: `trampoline` and
//! `protected` set the memory meter's `is_native` flag whenever a [`Lua`] is in use, and `allocate`
//! denies nothing while that flag is set.

#![allow(unsafe_code)]

use std::ffi::{c_int, c_void};
use std::{ptr, slice};

use mlua_sys as ffi;

use super::meter::Meter;

// SAFETY: `metering.h` defines it with this signature.
unsafe extern "C" {
    fn ringlane_lua_has_nodes(table: *const c_void) -> c_int;
}

/// A stack index, counted from 1, or a number of stack slots.
pub(crate) type Slot = c_int;

/// The result of an operation that may raise an error in the script.
pub(crate) type Fallible<T = ()> = Result<T, Raised>;

/// An error on its way to Lua.
#[derive(Debug)]
pub(crate) enum Raised {
    /// The value at the top of the stack.
    Value,
    /// This message, prefixed with the source position of the call.
    Message(Box<str>),
    /// An invalid argument, with the reason.
    Argument(Slot, Box<str>),
    /// The script is halted.
    Halted,
}

impl<T: Into<Box<str>>> From<T> for Raised {
    fn from(text: T) -> Self {
        Self::Message(text.into())
    }
}

/// The type of a value. A slot above the top holds nil.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Type {
    Nil,
    Boolean,
    /// `cjson.null`, the only userdata.
    Null,
    Number,
    String,
    Table,
    Function,
    Thread,
}

impl Type {
    /// The name of the type in Lua.
    pub(crate) fn name(self) -> &'static str {
        ["nil", "boolean", "userdata", "number", "string", "table", "function", "thread"]
            [self as usize]
    }
}

/// The stack of one call. Its arguments stay where they are for `'a`.
pub(crate) struct Lua<'a> {
    pub(super) thread: *mut ffi::lua_State,
    pub(crate) meter: &'a Meter,
    pub(super) top: Slot,
    arguments: Slot,
    /// Slots that cannot be popped now.
    floor: Slot,
    /// Slots that Lua has granted.
    capacity: Slot,
}

impl<'a> Lua<'a> {
    /// # Safety
    /// `thread` is running, belongs to `meter`, has stack space for 20 values, and is used by
    /// nothing else for `'a`.
    pub(super) unsafe fn of(thread: *mut ffi::lua_State, meter: &'a Meter) -> Self {
        // SAFETY: the caller guarantees that the thread is valid.
        let top = unsafe { ffi::lua_gettop(thread) };
        Self { thread, meter, top, arguments: top, floor: top, capacity: top + ffi::LUA_MINSTACK }
    }

    pub(crate) fn top(&self) -> Slot {
        self.top
    }

    /// How many arguments the call has.
    pub(crate) fn arguments(&self) -> Slot {
        self.arguments
    }

    /// Counts steps of work. May pause the script.
    #[inline]
    pub(crate) fn spend(&self, steps: usize) -> Fallible {
        self.meter.count(steps);
        self.admit(0)
    }

    /// Halts the script and fails if `bytes` on top of Lua's memory would exceed the limit.
    #[inline]
    pub(crate) fn admit(&self, bytes: usize) -> Fallible {
        if self.meter.admits(bytes) { Ok(()) } else { Err(Raised::Halted) }
    }

    /// Appends to a buffer that counts as the script's memory.
    #[inline]
    pub(crate) fn append(&self, buffer: &mut Vec<u8>, bytes: &[u8]) -> Fallible {
        self.meter.count_bytes(bytes.len());
        self.admit(buffer.len() + bytes.len())?;
        buffer.extend_from_slice(bytes);
        Ok(())
    }

    /// Reserves stack space for `count` more values.
    pub(crate) fn reserve(&mut self, count: Slot) -> Fallible {
        if count > self.capacity - self.top {
            // SAFETY: Lua reports an excessive count through the return value, not an error.
            if unsafe { ffi::lua_checkstack(self.thread, count) } == 0 {
                return Err("stack overflow".into());
            }
            self.capacity = self.top + count;
        }
        Ok(())
    }

    /// Accounts for a value that is about to be pushed.
    #[inline]
    pub(super) fn grow(&mut self) -> Fallible {
        self.spend(1)?;
        if self.top == self.capacity {
            self.reserve(1)?;
        }
        self.top += 1;
        Ok(())
    }

    /// Accounts for values that are about to be popped.
    pub(super) fn shrink(&mut self, count: Slot) {
        assert!((0..=self.top - self.floor).contains(&count), "only what was pushed is popped");
        self.top -= count;
    }

    pub(super) fn valid(&self, slot: Slot) -> Slot {
        assert!((1..=self.top).contains(&slot), "the slot is on the stack");
        slot
    }

    pub(super) fn expect_table(&self, slot: Slot) {
        assert_eq!(self.type_of(slot), Type::Table);
    }

    pub(crate) fn pop(&mut self, count: Slot) {
        self.shrink(count);
        // SAFETY: `shrink` has checked that the new top is between the floor and the old one.
        unsafe { ffi::lua_settop(self.thread, self.top) };
    }

    #[inline]
    pub(crate) fn type_of(&self, slot: Slot) -> Type {
        if slot > self.top {
            return Type::Nil;
        }
        // SAFETY: `valid` checks the slot.
        match unsafe { ffi::lua_type(self.thread, self.valid(slot)) } {
            ffi::LUA_TNIL => Type::Nil,
            ffi::LUA_TBOOLEAN => Type::Boolean,
            ffi::LUA_TNUMBER => Type::Number,
            ffi::LUA_TSTRING => Type::String,
            ffi::LUA_TTABLE => Type::Table,
            ffi::LUA_TFUNCTION => Type::Function,
            ffi::LUA_TTHREAD => Type::Thread,
            _ => Type::Null,
        }
    }

    /// Whether a value is neither nil nor false.
    pub(crate) fn is_true(&self, slot: Slot) -> bool {
        // SAFETY: `valid` checks the slot.
        slot <= self.top && unsafe { ffi::lua_toboolean(self.thread, self.valid(slot)) } != 0
    }

    /// Returns a number, or the value of a numeric string.
    pub(crate) fn number(&self, slot: Slot) -> Option<f64> {
        if let Some(text) = self.bytes(slot) {
            self.meter.count(text.len());
            self.admit(0).ok()?;
        }
        // SAFETY: `valid` checks the slot before either call, and neither changes the value.
        unsafe {
            let is_number =
                slot <= self.top && ffi::lua_isnumber(self.thread, self.valid(slot)) != 0;
            is_number.then(|| ffi::lua_tonumber(self.thread, slot))
        }
    }

    /// Returns the bytes of a string; `None` for any other type.
    pub(crate) fn bytes(&self, slot: Slot) -> Option<&[u8]> {
        // SAFETY: `type_of` has found a string. It stays on the stack while borrowed: every method
        // that pops or replaces takes `&mut self`.
        (self.type_of(slot) == Type::String).then(|| unsafe { self.converted(slot) })
    }

    /// Returns a string argument. A number is converted in place.
    pub(crate) fn text(&self, slot: Slot) -> Fallible<&'a [u8]> {
        if slot > self.arguments || !matches!(self.type_of(slot), Type::String | Type::Number) {
            return Err(self.mismatch(slot, Type::String));
        }
        // SAFETY: the check above has found a string or number among the arguments. `floor` keeps
        // `shrink` and `look_up` off the arguments, and only a number is ever converted in place.
        Ok(unsafe { self.converted(slot) })
    }

    /// # Safety
    /// The slot holds a string or a number, and stays as it is for `'s`.
    unsafe fn converted<'s>(&self, slot: Slot) -> &'s [u8] {
        let mut length = 0;
        // SAFETY: the caller guarantees that the slot holds a string, which the slot keeps from
        // being collected. Lua never moves a string.
        unsafe {
            let start = ffi::lua_tolstring(self.thread, slot, &mut length);
            slice::from_raw_parts(start.cast(), length)
        }
    }

    /// The error for an argument of another type.
    pub(crate) fn mismatch(&self, slot: Slot, wanted: Type) -> Raised {
        let got = if slot > self.arguments { "no value" } else { self.type_of(slot).name() };
        Raised::Argument(slot, format!("{} expected, got {got}", wanted.name()).into())
    }

    /// Reserves a slot for the one value that `push` pushes, and returns the slot.
    #[inline]
    fn push(&mut self, push: impl FnOnce(*mut ffi::lua_State)) -> Fallible<Slot> {
        self.grow()?;
        push(self.thread);
        Ok(self.top)
    }

    pub(crate) fn push_nil(&mut self) -> Fallible<Slot> {
        // SAFETY: `push` reserves the slot.
        self.push(|thread| unsafe { ffi::lua_pushnil(thread) })
    }

    pub(crate) fn push_null(&mut self) -> Fallible<Slot> {
        // SAFETY: `push` reserves the slot.
        self.push(|thread| unsafe { ffi::lua_pushlightuserdata(thread, ptr::null_mut()) })
    }

    pub(crate) fn push_boolean(&mut self, yes: bool) -> Fallible<Slot> {
        // SAFETY: `push` reserves the slot.
        self.push(|thread| unsafe { ffi::lua_pushboolean(thread, yes.into()) })
    }

    pub(crate) fn push_number(&mut self, number: f64) -> Fallible<Slot> {
        // SAFETY: `push` reserves the slot.
        self.push(|thread| unsafe { ffi::lua_pushnumber(thread, number) })
    }

    pub(crate) fn push_bytes(&mut self, bytes: &[u8]) -> Fallible<Slot> {
        self.meter.count_bytes(bytes.len());
        self.admit(bytes.len())?;
        let start = if bytes.is_empty() { c"".as_ptr() } else { bytes.as_ptr().cast() };
        // SAFETY: `push` reserves the slot. Lua copies the bytes, whose length is the slice's own.
        self.push(|thread| unsafe { ffi::lua_pushlstring_(thread, start, bytes.len()) })
    }

    /// Pushes an empty table with capacity for about this many elements.
    pub(crate) fn push_table(&mut self, elements: usize) -> Fallible<Slot> {
        // SAFETY: `push` reserves the slot.
        self.push(|thread| unsafe { ffi::lua_createtable(thread, elements.min(4096) as c_int, 0) })
    }

    /// Pushes an empty table with capacity for one field.
    pub(crate) fn push_record(&mut self) -> Fallible<Slot> {
        // SAFETY: `push` reserves the slot.
        self.push(|thread| unsafe { ffi::lua_createtable(thread, 0, 1) })
    }

    pub(crate) fn push_copy(&mut self, slot: Slot) -> Fallible<Slot> {
        self.valid(slot);
        // SAFETY: `push` reserves the slot, and `valid` has checked the other.
        self.push(|thread| unsafe { ffi::lua_pushvalue(thread, slot) })
    }

    /// Pushes a value that [`Lua::keep`] has stored.
    pub(crate) fn push_kept(&mut self, place: i32) -> Fallible<Slot> {
        // SAFETY: `push` reserves the slot, and Lua makes the registry a table.
        self.push(|thread| unsafe { ffi::lua_rawgeti_(thread, ffi::LUA_REGISTRYINDEX, place) })
    }

    /// Pops a value into the Lua registry, which scripts cannot reach.
    pub(crate) fn keep(&mut self, place: i32) {
        self.shrink(1);
        // SAFETY: `shrink` has checked that there is a value, and Lua makes the registry a table.
        unsafe { ffi::lua_rawseti_(self.thread, ffi::LUA_REGISTRYINDEX, place) };
    }

    /// The length of a table, as the `#` operator returns it.
    pub(crate) fn length(&self, table: Slot) -> i32 {
        self.expect_table(table);
        // SAFETY: `expect_table` has checked the slot.
        unsafe { ffi::lua_objlen(self.thread, table) }.min(i32::MAX as usize - 1) as i32
    }

    /// Whether a table may have a key that is a string. Most lists have none.
    pub(crate) fn may_have_fields(&self, table: Slot) -> bool {
        self.expect_table(table);
        // SAFETY: `expect_table` has checked the slot, so the pointer is that of Lua's own table.
        unsafe { ringlane_lua_has_nodes(ffi::lua_topointer(self.thread, table)) != 0 }
    }

    /// Pushes an element of a table.
    pub(crate) fn push_element(&mut self, table: Slot, index: i32) -> Fallible<Slot> {
        self.expect_table(table);
        // Lua subtracts one from the index, which must not overflow.
        if index == i32::MIN {
            return self.push_nil();
        }
        // SAFETY: `push` reserves the slot, and `expect_table` has checked the other.
        self.push(|thread| unsafe { ffi::lua_rawgeti_(thread, table, index) })
    }

    /// Pops an element into a table.
    pub(crate) fn set_element(&mut self, table: Slot, index: i32) {
        self.shrink(1);
        self.expect_table(table);
        assert!(index > i32::MIN);
        // SAFETY: `shrink` and `expect_table` have checked both slots. Lua raises an error beyond 2^26 elements, which
        // take 1 GiB; `Meter::new` allows a quarter of that.
        unsafe { ffi::lua_rawseti_(self.thread, table, index) };
    }

    /// Replaces the key at the top by its value in a table.
    pub(crate) fn look_up(&mut self, table: Slot) -> Slot {
        assert!(self.top > self.floor);
        self.expect_table(table);
        // SAFETY: the assertion and `expect_table` have checked both slots, and Lua looks up any key, even nil.
        unsafe { ffi::lua_rawget_(self.thread, table) };
        self.top
    }

    /// Pops a value and its key into a table.
    pub(crate) fn set(&mut self, table: Slot) -> Fallible {
        match self.type_of(self.top - 1) {
            Type::Nil => return Err("table index is nil".into()),
            Type::Number if self.number(self.top - 1).is_some_and(f64::is_nan) => {
                return Err("table index is NaN".into());
            }
            _ => self.shrink(2),
        }
        self.expect_table(table);
        // SAFETY: the match has refused nil and NaN, the keys that Lua rejects, and `shrink` and
        // `expect_table` have checked the slots. For the table's size see `set_element`.
        unsafe { ffi::lua_rawset(self.thread, table) };
        Ok(())
    }

    /// Pushes the metatable of a value, if it has one.
    pub(crate) fn push_metatable(&mut self, slot: Slot) -> Fallible<Option<Slot>> {
        self.reserve(1)?;
        // SAFETY: `reserve` has ensured stack space, and `valid` checks the slot.
        let has_one = unsafe { ffi::lua_getmetatable(self.thread, self.valid(slot)) } != 0;
        self.top += Slot::from(has_one);
        Ok(has_one.then_some(self.top))
    }

    /// Calls `visit` with the slots of each key and value of a table.
    ///
    /// `visit` must neither change the table nor call Lua: otherwise Lua may raise an error, and
    /// leak what Rust holds.
    pub(crate) fn for_each(
        &mut self,
        table: Slot,
        mut visit: impl FnMut(&mut Self, Slot, Slot) -> Fallible,
    ) -> Fallible {
        self.expect_table(table);
        self.reserve(2)?;
        // A table that was emptied keeps its size.
        self.meter.count_search();
        let (floor, key) = (self.floor, self.push_nil()?);
        self.floor = key;
        let mut outcome = Ok(());
        // SAFETY: `reserve` has ensured stack space for key and value. `floor` keeps `visit` from
        // replacing the key, so the key is nil or the last one that Lua returned. Callers promise
        // above that the key is still in the table.
        while outcome.is_ok() && unsafe { ffi::lua_next(self.thread, table) } != 0 {
            self.top = key + 1;
            outcome = self.spend(1).and_then(|()| visit(self, key, key + 1));
            if outcome.is_ok() {
                self.pop(self.top - key);
            }
        }
        self.floor = floor;
        self.top -= Slot::from(outcome.is_ok());
        outcome
    }
}
