//! Level and format of the server log.

/// The form of the log's lines.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LogFormat {
    /// For people.
    #[default]
    Text,
    /// An object with `time`, `level` and `message`.
    Json,
}

/// Log level, from nothing to everything.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum LogLevel {
    /// Nothing.
    Off,
    /// Failures of the server.
    Error,
    /// Conditions an operator should look at.
    Warn,
    /// Start, stop and rare events.
    #[default]
    Info,
    /// Connections opened and closed.
    Debug,
    /// Single requests.
    Trace,
}

impl LogLevel {
    /// Every level with its name, in order.
    pub const NAMES: [(&str, LogLevel); 6] = [
        ("off", LogLevel::Off),
        ("error", LogLevel::Error),
        ("warn", LogLevel::Warn),
        ("info", LogLevel::Info),
        ("debug", LogLevel::Debug),
        ("trace", LogLevel::Trace),
    ];

    /// Its name.
    pub fn name(self) -> &'static str {
        Self::NAMES[self as usize].0
    }
}
