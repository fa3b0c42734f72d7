//! Scripts and functions: Lua 5.1 in a sandbox, and the commands that load, list and run them.
//!
//! A [`ScriptRun`] is a state machine. It is given one of these commands, hands out the commands that the script
//! calls, takes their answers, and ends with one answer. It never computes for long without saying so, whatever the
//! script does. It knows no keys, cores or users: those are its owner's.
//!
//! [`Scripts`] is what all cores of a node share: the texts, and the scripts that take long.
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
