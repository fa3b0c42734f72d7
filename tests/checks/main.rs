//! Checks that generate their own cases, so that they find faults that nobody has thought of.
//!
//! Each check states one property, tries seeded cases against it and shrinks those that fail.
//! `known_failures.txt` lists the kinds of failure that the product still has. A check fails on any
//! other kind, and on a listed kind that it no longer finds.
//!
//! ```text
//! cargo test --workspace --test checks -- --nocapture
//! RINGLANE_SEED=random RINGLANE_CHECK_SECONDS=600 cargo test --workspace --test checks limits::
//! RINGLANE_CHECK_CASE=17 RINGLANE_SIM_TRACE=1 cargo test --workspace --test checks limits::cluster
//! ```

mod commands;
mod cost;
mod explore;
mod forwarding;
mod groups;
mod known_failures;
mod limits;
mod liveness;
mod past;
mod places;
#[cfg(feature = "server")]
mod recovery;
mod replicas;
mod serializability;
mod shrink;
