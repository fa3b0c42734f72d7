//! Redis scripts and functions: sandboxed Lua 5.1, and the commands that load, list and run the
//! code (EVAL, FCALL, SCRIPT, FUNCTION).
//!
//! A [`ScriptRun`] is a state machine. It takes one of these commands, yields the commands that the
//! script calls, accepts their replies, and ends with one reply. A run never computes for long
//! without yielding, whatever the script does. Keys, cores and users are the concern of its owner.
//!
//! [`Scripts`] holds the state that all cores of a node share: the sources, and the long-running
//! scripts.
//!
//! This crate is internal to Ringlane and has no stable API.

#![deny(missing_docs, unreachable_pub)]

mod code;
mod exchange;
mod interpreter;
mod libraries;
mod library_persistence;
mod lua;
mod managing;
mod node;
mod numbers;
mod registry;
mod replies;
mod run;
#[cfg(test)]
mod tests;

pub use library_persistence::LibraryKeeping;
pub use node::{ScriptSettings, Scripts};
pub use registry::ScriptCounts;
pub use run::{ScriptRun, ScriptStep};
