//! The settings table: one row for each flag.
//!
//! The command line, the TOML file, SIGHUP, `ringlane check`, `CONFIG GET` and `SET`, the admin
//! port's `/config` and `docs/reference/flags.md` are all loops over the rows in `settings/table/`.
//! A row costs two small closures; parsers are shared by all rows of one syntax. Rejected
//! alternative: a struct with derives for clap and serde, which took minutes to optimise.

use crate::Config;
use crate::size::Size;

mod inputs;
pub(crate) mod redis;
mod row;
mod syntax;
mod table;
#[cfg(test)]
mod tests;
mod value;

pub use inputs::{ClientAuthMode, ListenArgument, OnlyPassword, SettingInputs};
pub use redis::{bytes as redis_bytes, policy_name};
pub use value::{HostLookups, SettingValue, ValueForm};

pub(crate) use table::TABLE;

/// The heading under which `--help` and the reference list a setting.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[expect(missing_docs, reason = "`heading` describes each variant")]
pub enum SettingTopic {
    Network,
    Memory,
    Keys,
    Collections,
    Cores,
    Connections,
    Authentication,
    Tls,
    Commands,
    Scripts,
    Snapshots,
    WriteAheadLog,
    WarmRestart,
    Membership,
    Replication,
    Links,
    HotKeys,
    Logging,
}

impl SettingTopic {
    /// The heading's text.
    pub fn heading(self) -> &'static str {
        match self {
            Self::Network => "Network",
            Self::Memory => "Memory and eviction",
            Self::Keys => "Databases and keys",
            Self::Collections => "Packed collections",
            Self::Cores => "Cores",
            Self::Connections => "Connection limits",
            Self::Authentication => "Authentication",
            Self::Tls => "TLS",
            Self::Commands => "Command restrictions",
            Self::Scripts => "Lua scripts",
            Self::Snapshots => "Snapshots",
            Self::WriteAheadLog => "Write-ahead log",
            Self::WarmRestart => "Warm restart",
            Self::Membership => "Cluster membership",
            Self::Replication => "Replication",
            Self::Links => "Traffic between nodes",
            Self::HotKeys => "Hot keys",
            Self::Logging => "Logging and statistics",
        }
    }
}

/// The documented default of a setting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SettingDefault {
    /// Omitting the setting is the same as giving this value.
    Value(&'static str),
    /// The setting has no value; the text says what that means, such as "no limit".
    Unset(&'static str),
    /// The value depends on the host or on other settings, as the text says.
    Computed(&'static str),
}

/// An optional part of [`Config`]. Its settings have no effect on a node without it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConfigSection {
    /// [`Config::tls`].
    Tls,
    /// [`Config::snapshots`].
    Snapshots,
    /// [`Config::journal`].
    Journal,
    /// [`Config::warm`].
    Warm,
    /// [`Config::cluster`].
    Cluster,
}

/// One row of the table.
#[derive(Clone, Copy)]
pub struct Setting {
    /// The long flag without its dashes, which is also the key in the configuration file.
    pub name: &'static str,
    /// The short flag.
    pub short: Option<char>,
    /// Other long flags. The configuration file does not accept them.
    pub aliases: &'static [&'static str],
    /// The placeholder for the value in `--help`.
    pub value_name: &'static str,
    /// The heading in `--help`.
    pub topic: SettingTopic,
    /// The description, without a final full stop.
    pub help: &'static str,
    /// The default.
    pub default: SettingDefault,
    /// The section that the setting requires.
    pub section: Option<ConfigSection>,
    /// The setting for which this one is a shorthand.
    pub shorthand_for: Option<&'static str>,
    storage: row::Storage,
    pub(crate) change: Change,
    pub(crate) redis: Option<redis::Parameter>,
    pub(crate) report: Report,
}

/// How a setting changes while the node runs.
#[derive(Clone, Copy)]
pub(crate) enum Change {
    /// Only by a restart.
    Restart,
    /// It is parsed and stored as at startup.
    Live,
    /// This function parses and stores it.
    LiveWith(fn(&mut Config, &str) -> Result<(), String>),
}

/// The part of a setting in the output of `ringlane check` and in `/config`.
#[derive(Clone, Copy)]
pub(crate) enum Report {
    /// No line lists the flag.
    Omitted,
    /// The setting has a line. `meaning` replaces its help if other settings share that line.
    Line { name: &'static str, text: LineText, meaning: Option<&'static str> },
    /// The setting shares the line with this name.
    PartOf(&'static str),
}

/// The source of a line's text.
#[derive(Clone, Copy)]
pub(crate) enum LineText {
    /// The setting's value.
    Value,
    /// A function; `None` omits the line.
    With(fn(&Config) -> Option<String>),
    /// A function with a text for each repetition of the line.
    Each(fn(&Config) -> Vec<String>),
}

impl Setting {
    /// All rows, in the order of `ringlane check`.
    pub fn all() -> impl Iterator<Item = &'static Self> {
        TABLE.iter().copied().flatten()
    }

    /// All rows, in the order of `--help`.
    pub fn by_topic() -> Vec<&'static Self> {
        let mut all: Vec<_> = Self::all().collect();
        all.sort_by_key(|setting| setting.topic);
        all
    }

    /// The row with this name.
    pub fn named(name: &str) -> Option<&'static Self> {
        Self::all().find(|setting| setting.name == name)
    }

    /// The form of the value on the command line and in the file.
    pub fn form(&self) -> ValueForm {
        self.storage.syntax.form()
    }

    /// Whether the setting can change while the node runs.
    pub const fn is_live(&self) -> bool {
        !matches!(self.change, Change::Restart)
    }

    /// The names under which `CONFIG GET` reports the setting in Redis' units.
    pub fn redis_names(&self) -> &'static [&'static str] {
        self.redis.map_or(&[], |parameter| parameter.names)
    }

    /// Parses the value, or one element if the setting takes a list.
    ///
    /// # Errors
    /// The rest of a sentence that begins with the setting and the value.
    pub fn parse(&self, text: &str, host: &HostLookups) -> Result<SettingValue, String> {
        self.storage.syntax.parse(text, host)
    }

    /// A warning if `value` is a size without a unit that exceeds `host_bytes`. Its author probably
    /// meant bytes.
    pub fn unit_warning(&self, value: &SettingValue, host_bytes: u64) -> Option<String> {
        let is_size = self.value_name == syntax::SIZE.value_name;
        let bytes = value.plain_number().filter(|&bytes| is_size && bytes > host_bytes)?;
        let (name, number, size) = (self.name, bytes >> 20, Size(bytes));
        Some(format!(
            "--{name} {number} is {size}, because a plain number counts MiB: write {number}B for \
             bytes"
        ))
    }

    /// Stores parsed values in `config`, unless the setting is an input or its section is absent.
    pub fn store(&self, values: &[SettingValue], config: &mut Config) {
        if let row::Store::Config(store) = self.storage.store {
            store(config, values);
        }
    }

    /// Stores parsed values in `inputs`, if the setting is one of them.
    pub fn store_input(&self, values: &[SettingValue], inputs: &mut SettingInputs) {
        if let row::Store::Input(store) = self.storage.store {
            store(inputs, values);
        }
    }

    /// The value in `config`, in the setting's syntax, or `none`. `None` if the section is absent
    /// or the row cannot read its value back.
    pub fn value(&self, config: &Config) -> Option<String> {
        (self.storage.load)(config)
    }

    /// Parses and stores a value for a running node.
    pub(crate) fn change(&self, config: &mut Config, text: &str) -> Result<(), String> {
        if let Change::LiveWith(change) = self.change {
            return change(config, text);
        }
        self.store(&[self.parse(text, &HostLookups::UNAVAILABLE)?], config);
        Ok(())
    }
}
