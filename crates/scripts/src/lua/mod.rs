//! A safe interface to Lua 5.1, which runs on its own stack.
//!
//! Lua cannot yield across `pcall` or a C function, so Lua's yield is not used. Instead Lua runs on
//! a *fiber*, whose whole stack is suspended whenever the script waits for a reply or its time
//! slice ends, even inside the compiler, the garbage collector or a pattern match.
//!
//! Lua reports errors by `longjmp`, which must not cross Rust frames that own anything. Rust
//! functions therefore use only operations that cannot fail (`stack`), are never denied memory but
//! check the limit afterwards (`meter`), and return their errors, which are raised once their
//! frames are gone (`native`).
//!
//! Rejected alternative: `mlua`'s own interface, which wraps each operation in a protected call,
//! turns errors into objects that scripts do not expect, and does not let the allocator pause.

mod exit;
mod fiber;
mod heap;
mod meter;
mod native;
mod stack;

pub(crate) use fiber::Fiber;
pub(crate) use meter::{Halt, Meter};
pub(crate) use native::{Native, OwnedState};
pub(crate) use stack::{Fallible, Lua, Raised, Slot, Type};
