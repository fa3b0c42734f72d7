//! The builder methods and macros that declare a row of the settings table: how a setting is
//! parsed, where its value is stored and how the value is read back.

use super::redis::{Parameter, Set};
use super::value::{AnySyntax, Syntax};
use super::{
    Change, ConfigSection, LineText, Report, Setting, SettingDefault, SettingInputs, SettingTopic,
    SettingValue, ValueForm,
};
use crate::Config;

/// How a setting is parsed, where it is stored and how it is read back.
#[derive(Clone, Copy)]
pub(super) struct Storage {
    pub syntax: &'static dyn AnySyntax,
    pub store: Store,
    pub load: fn(&Config) -> Option<String>,
    pub section: Option<ConfigSection>,
    form: ValueForm,
    value_name: &'static str,
}

#[derive(Clone, Copy)]
pub(super) enum Store {
    Config(fn(&mut Config, &[SettingValue])),
    Input(fn(&mut SettingInputs, &[SettingValue])),
}

impl Storage {
    /// For a setting that [`field!`] and [`input!`] cannot express.
    pub const fn new<T>(syntax: &'static Syntax<T>, store: Store) -> Self
    where
        Syntax<T>: AnySyntax,
    {
        let (form, value_name) = (syntax.form, syntax.value_name);
        Self { syntax, store, load: |_| None, section: None, form, value_name }
    }

    /// Reads the value back with this function.
    pub const fn load(self, load: fn(&Config) -> Option<String>) -> Self {
        Self { load, ..self }
    }

    /// Makes the setting an error on a node without this section.
    pub const fn within(self, section: ConfigSection) -> Self {
        Self { section: Some(section), ..self }
    }
}

/// Stores a setting in a field of `Config`, which has the syntax's type or an `Option` of it:
/// `field!(backlog, COUNT)`, or `field!(cluster?.weight, COUNT)` in an optional section.
macro_rules! field {
    (@section tls) => { ConfigSection::Tls };
    (@section snapshots) => { ConfigSection::Snapshots };
    (@section journal) => { ConfigSection::Journal };
    (@section warm) => { ConfigSection::Warm };
    (@section cluster) => { ConfigSection::Cluster };
    ($section:ident ?. $($field:ident).+, $syntax:ident) => {
        Storage::new(&$syntax, Store::Config(|config, values| {
            if let Some(section) = &mut config.$section {
                section.$($field).+ = $syntax.one(values).into();
            }
        }))
        .load(|config| Some($syntax.text((&config.$section.as_ref()?.$($field).+).into())))
        .within(field!(@section $section))
    };
    ($($field:ident).+, $syntax:ident) => {
        Storage::new(&$syntax, Store::Config(|config, values| {
            config.$($field).+ = $syntax.one(values).into();
        }))
        .load(|config| Some($syntax.text((&config.$($field).+).into())))
    };
}

/// Stores a setting in a field of `SettingInputs`: `input!(cores, COUNT)`, or
/// `input!(tls_cert, [FILES])` for a list.
macro_rules! input {
    ($field:ident, [$syntax:ident]) => {
        Storage::new(&$syntax, Store::Input(|to, values| to.$field = $syntax.all(values).into()))
    };
    ($field:ident, $syntax:ident) => {
        Storage::new(&$syntax, Store::Input(|to, values| to.$field = $syntax.one(values).into()))
    };
}

pub(super) use {field, input};

/// Begins a row. A switch is off by default, and any other setting is unset.
pub(super) const fn setting(name: &'static str, topic: SettingTopic, storage: Storage) -> Setting {
    Setting {
        name,
        short: None,
        aliases: &[],
        value_name: storage.value_name,
        topic,
        help: "",
        default: match storage.form {
            ValueForm::Switch => SettingDefault::Value("false"),
            _ => SettingDefault::Unset("none"),
        },
        section: storage.section,
        shorthand_for: None,
        storage,
        change: Change::Restart,
        redis: None,
        report: Report::Omitted,
    }
}

impl Setting {
    pub(super) const fn short(self, short: char) -> Self {
        Self { short: Some(short), ..self }
    }

    pub(super) const fn aliases(self, aliases: &'static [&'static str]) -> Self {
        Self { aliases, ..self }
    }

    pub(super) const fn value_name(self, value_name: &'static str) -> Self {
        Self { value_name, ..self }
    }

    pub(super) const fn help(self, help: &'static str) -> Self {
        Self { help, ..self }
    }

    /// Documents the default that `Config` has. A test compares the two.
    pub(super) const fn default(self, value: &'static str) -> Self {
        Self { default: SettingDefault::Value(value), ..self }
    }

    /// Documents what the absence of a value means.
    pub(super) const fn unset_means(self, meaning: &'static str) -> Self {
        Self { default: SettingDefault::Unset(meaning), ..self }
    }

    /// Documents a default that depends on the host or on other settings.
    pub(super) const fn computed_default(self, rule: &'static str) -> Self {
        Self { default: SettingDefault::Computed(rule), ..self }
    }

    /// Makes SIGHUP treat a change of this setting as a change of `name`.
    pub(super) const fn shorthand_for(self, name: &'static str) -> Self {
        Self { shorthand_for: Some(name), ..self }
    }

    /// Lets the setting change while the node runs. Its use must then read the node's current
    /// settings instead of those from startup.
    pub(super) const fn live(self) -> Self {
        Self { change: Change::Live, ..self }
    }

    /// As [`Self::live`], with other rules for a running node than at startup.
    pub(super) const fn live_with(self, set: fn(&mut Config, &str) -> Result<(), String>) -> Self {
        Self { change: Change::LiveWith(set), ..self }
    }

    /// Gives the setting Redis' names and units in `CONFIG GET` and `CONFIG SET`. A live setting
    /// is available there under its own name in any case.
    pub(super) const fn redis(
        self,
        names: &'static [&'static str],
        get: fn(&Config) -> String,
        set: Set,
    ) -> Self {
        Self { redis: Some(Parameter { names, get: Some(get), set }), ..self }
    }

    /// For a setting that has Redis' name and units: validates `CONFIG SET` as Redis does.
    pub(super) const fn as_in_redis(self, set: Set) -> Self {
        Self { redis: Some(Parameter { names: &[], get: None, set }), ..self }
    }

    /// Gives the setting a line with its value in `ringlane check` and `/config`.
    pub(super) const fn line(self, name: &'static str) -> Self {
        self.line_from(name, LineText::Value)
    }

    /// As [`Self::line`], with another text. `None` omits the line.
    pub(super) const fn line_with(
        self,
        name: &'static str,
        text: fn(&Config) -> Option<String>,
    ) -> Self {
        self.line_from(name, LineText::With(text))
    }

    pub(super) const fn line_from(self, name: &'static str, text: LineText) -> Self {
        Self { report: Report::Line { name, text, meaning: None }, ..self }
    }

    /// Explains a line that several settings share.
    pub(super) const fn line_means(self, meaning: &'static str) -> Self {
        let Report::Line { name, text, .. } = self.report else {
            panic!("`line_means` must follow `line` or `line_with`")
        };
        Self { report: Report::Line { name, text, meaning: Some(meaning) }, ..self }
    }

    /// Lists the flag with the line of an earlier row.
    pub(super) const fn part_of(self, line: &'static str) -> Self {
        Self { report: Report::PartOf(line), ..self }
    }
}
