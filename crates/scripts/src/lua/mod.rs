//! Lua 5.1 behind a safe interface, on a stack of its own.
//!
//! Lua cannot yield across `pcall` or a function of C. So it does not yield at all: it runs on a *fiber*, and the
//! whole stack of that is put aside whenever the script waits for an answer or its slice of time is over, be it
//! within the compiler, the collector or a pattern.
//!
//! Lua reports errors by `longjmp`, which must not pass frames of Rust that own anything. Therefore functions in
//! Rust use only operations that cannot fail (`stack`), are never refused memory but find out afterwards (`meter`),
//! and return their errors, which are raised when their frames are gone (`native`).
//!
//! Refused: `mlua`'s own interface, which protects each operation by a call of its own, turns errors into objects
//! that scripts do not expect, and does not let the allocator pause.

mod exit;
mod fiber;
mod meter;
mod native;
mod stack;

pub(crate) use fiber::Fiber;
pub(crate) use meter::{Halt, Meter};
pub(crate) use native::{Native, OwnedState};
pub(crate) use stack::{Fallible, Lua, Raised, Slot, Type};
