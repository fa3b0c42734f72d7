//! The rows of the settings table, in the order in which `ringlane check` prints them.
//!
//! `row.rs` explains the notation, and `syntax.rs` lists the kinds of values.

use super::Setting;

mod clients;
mod cluster;
mod logging;
mod memory;
mod network;
mod persistence;

/// The names that rows are written with.
mod prelude {
    pub(super) use crate::Config;
    pub(super) use crate::settings::SettingTopic::*;
    pub(super) use crate::settings::redis::{self, INT_MAX, Set};
    pub(super) use crate::settings::row::{Storage, Store, field, input, setting};
    pub(super) use crate::settings::syntax::*;
    pub(super) use crate::settings::{ConfigSection, Setting};
    pub(super) use crate::size::Size;
}

pub(crate) static TABLE: [&[Setting]; 6] =
    [network::ROWS, memory::ROWS, clients::ROWS, persistence::ROWS, cluster::ROWS, logging::ROWS];

/// The text of a line with an optional number of seconds.
fn seconds_or_none(span: Option<std::time::Duration>) -> Option<String> {
    Some(span.map_or_else(|| "none".into(), |span| format!("{} s", span.as_secs())))
}
