//! Tests the two compatibility promises: stored data opens completely in every later release, and
//! programs written against a release keep working.
//!
//! `docs/internals/compatibility.md` describes the fixtures that are recorded for each release.

mod command_line;
mod dumps;
mod embedding;
mod formats;
mod inventory;
mod names;
mod node;
mod public_paths;
mod release;
mod script;
mod settings_files;
mod stored_data;
mod strict_clusters;
mod variables;
