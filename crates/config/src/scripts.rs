//! Settings of Lua scripts and functions: whether they are enabled, and their resource limits.

use std::time::Duration;

use super::size::Size;
use super::{ConfigError, MIB, require};

/// The settings of scripts and functions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ScriptConfig {
    /// Whether they run at all.
    pub are_on: bool,
    /// Memory of each interpreter in bytes. A script that wants more is ended.
    pub memory_bytes: u64,
    /// A script that does more is ended.
    pub instructions_max: u64,
    /// A script that runs longer is ended.
    pub time_limit: Duration,
    /// After a script has run this long, clients that would wait for it get a BUSY error.
    pub busy_after: Duration,
}

impl Default for ScriptConfig {
    fn default() -> Self {
        Self {
            are_on: true,
            memory_bytes: 64 * MIB,
            instructions_max: 10_000_000_000,
            time_limit: Duration::from_secs(30),
            busy_after: Duration::from_secs(5),
        }
    }
}

impl ScriptConfig {
    pub(super) fn check(&self) -> Result<(), ConfigError> {
        // With more, tables and strings could reach the sizes at which Lua's counters overflow.
        require((MIB..=crate::SCRIPT_MEMORY_BYTES_MAX).contains(&self.memory_bytes), || {
            format!(
                "--script-memory of {} is out of range: use 1MiB to 256MiB",
                Size(self.memory_bytes)
            )
        })?;
        // The first script of an interpreter also pays for its sandbox.
        require(self.instructions_max >= 1_000_000, || {
            format!(
                "--script-instructions of {} is too few: use at least 1000000",
                self.instructions_max
            )
        })?;
        require(!self.time_limit.is_zero(), || {
            "--script-time-limit of 0 would end every script: give more".into()
        })
    }

    /// In words.
    pub(super) fn describe(&self) -> String {
        let Self { memory_bytes, instructions_max, time_limit, busy_after, .. } = self;
        let on = format!(
            "{} each, busy after {busy_after:?}, ended after {time_limit:?} or {instructions_max} instructions",
            Size(*memory_bytes)
        );
        if self.are_on { on } else { "off".into() }
    }
}
