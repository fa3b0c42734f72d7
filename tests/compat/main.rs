//! The two compatibility promises: stored data opens whole in every later release, and programs
//! written against a release keep working. `docs/internals/compatibility.md` describes the records.

#![cfg(feature = "server")]

mod public_paths;
