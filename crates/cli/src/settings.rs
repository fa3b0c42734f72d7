//! Holds the parsed setting values of one source (the command line or the configuration file), and
//! generates the command-line flags from the settings table in `ringlane-config`.

use std::collections::BTreeMap;
use std::net::ToSocketAddrs;
use std::path::Path;

use crate::home;
use clap::builder::{BoolValueParser, TypedValueParser};
use clap::{Arg, ArgAction, ArgMatches, ValueHint};
use ringlane_config::Config;
use ringlane_config::settings::{
    HostLookups, Setting, SettingDefault, SettingInputs, SettingValue, ValueForm,
};
use ringlane_sys::users_file::read_users;

use super::key_file::read_key;

const HOST: HostLookups = HostLookups {
    address: |text| text.to_socket_addrs().ok()?.next(),
    users: read_users,
    key: read_key,
};

/// Where `init` has a node keep its data without `--data-dir`. A local node listens only
/// on loopback.
pub(crate) fn default_data_dir(is_local: bool) -> &'static str {
    if is_local { "data" } else { "/var/lib/ringlane" }
}

/// The parsed values of the settings that a source gives, by name.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Settings(BTreeMap<&'static str, Vec<SettingValue>>);

impl Settings {
    /// Parses and sets one setting. A list is split at its commas.
    ///
    /// # Errors
    /// The rest of a sentence that begins with the setting and the value.
    pub fn set(&mut self, setting: &Setting, text: &str) -> Result<(), String> {
        self.set_in(Path::new(""), setting, text)
    }

    /// Like [`Self::set`], with `directory` as the start of a relative path.
    ///
    /// # Errors
    /// As [`Self::set`].
    pub fn set_in(
        &mut self,
        directory: &Path,
        setting: &Setting,
        text: &str,
    ) -> Result<(), String> {
        // The users and the cluster key are read while they are parsed, and have another form.
        let is_path = matches!(setting.form(), ValueForm::Path | ValueForm::PathList)
            || setting.value_name == "FILE";
        let parse = |text: &str| {
            if !is_path || text.is_empty() {
                return setting.parse(text, &HOST);
            }
            let path = directory.join(home::expand(text.as_ref(), directory)?);
            let why = "is in a directory whose name is not UTF-8: give an absolute path";
            setting.parse(path.to_str().ok_or(why)?, &HOST)
        };
        let values = match setting.form() {
            ValueForm::List | ValueForm::PathList => {
                text.split(',').map(parse).collect::<Result<_, _>>()?
            }
            _ => vec![parse(text)?],
        };
        self.insert(setting, values);
        Ok(())
    }

    fn insert(&mut self, setting: &Setting, values: Vec<SettingValue>) {
        // A flag that is repeated zero times is not given.
        if setting.form() != ValueForm::Repeated || values != [SettingValue::new(0u8)] {
            self.0.insert(setting.name, values);
        }
    }

    /// Whether the setting with this name is given.
    pub fn has(&self, name: &str) -> bool {
        self.0.contains_key(row(name).name)
    }

    /// The given settings with their values, in the order of the table.
    pub fn given(&self) -> impl Iterator<Item = (&'static Setting, &[SettingValue])> {
        Setting::all().filter_map(|setting| Some((setting, self.0.get(setting.name)?.as_slice())))
    }

    /// These settings, completed from `other`.
    pub fn or(self, mut other: Self) -> Self {
        other.0.extend(self.0);
        other
    }

    /// The settings whose values differ in `other`.
    pub fn differences(&self, other: &Self) -> Vec<&'static Setting> {
        Setting::all().filter(|it| self.0.get(it.name) != other.0.get(it.name)).collect()
    }

    /// The given settings that have no field of their own in [`Config`].
    pub fn inputs(&self) -> SettingInputs {
        let mut inputs = SettingInputs::default();
        self.given().for_each(|(setting, values)| setting.store_input(values, &mut inputs));
        inputs
    }

    /// Stores the other given settings.
    pub fn store(&self, config: &mut Config) {
        self.given().for_each(|(setting, values)| setting.store(values, config));
    }
}

/// The row with a name that is written in the source.
pub fn row(name: &str) -> &'static Setting {
    Setting::named(name).unwrap_or_else(|| panic!("the settings table has no row {name}"))
}

fn flag(setting: &'static Setting) -> Arg {
    let form = setting.form();
    let help = match setting.default {
        _ if matches!(form, ValueForm::Switch | ValueForm::Repeated) => setting.help.to_owned(),
        SettingDefault::Value(text)
        | SettingDefault::Unset(text)
        | SettingDefault::Computed(text) => {
            format!("{} [default: {text}]", setting.help)
        }
    };
    let flag = Arg::new(setting.name)
        .long(setting.name)
        .short(setting.short)
        .aliases(setting.aliases)
        .help(help.replace('`', ""))
        .help_heading(setting.topic.heading());
    let flag = match form {
        ValueForm::Repeated => return flag.action(ArgAction::Count),
        ValueForm::Switch => flag
            .value_parser(BoolValueParser::new().map(SettingValue::new))
            .num_args(0..=1)
            .require_equals(true)
            .default_missing_value("true")
            .hide_possible_values(true),
        ValueForm::Path | ValueForm::PathList => {
            flag.value_parser(home::parser().map(SettingValue::new)).value_hint(ValueHint::AnyPath)
        }
        _ if setting.value_name == "FILE" => flag.value_parser(move |text: &str| {
            setting.parse(&home::expand_text(text, Path::new(""))?, &HOST)
        }),
        _ => flag
            .value_parser(move |text: &str| setting.parse(text, &HOST))
            .allow_hyphen_values(form == ValueForm::Password),
    };
    let flag = flag.value_name(setting.value_name);
    match form {
        ValueForm::List | ValueForm::PathList => {
            flag.action(ArgAction::Append).value_delimiter(',')
        }
        _ => flag.action(ArgAction::Set),
    }
}

impl clap::Args for Settings {
    fn augment_args(command: clap::Command) -> clap::Command {
        command.args(Setting::by_topic().into_iter().map(flag))
    }

    fn augment_args_for_update(command: clap::Command) -> clap::Command {
        Self::augment_args(command)
    }
}

impl clap::FromArgMatches for Settings {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let mut settings = Self::default();
        settings.update_from_arg_matches(matches).map(|()| settings)
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        for setting in Setting::all() {
            if setting.form() == ValueForm::Repeated {
                self.insert(setting, vec![SettingValue::new(matches.get_count(setting.name))]);
            } else if let Some(values) = matches.get_many::<SettingValue>(setting.name) {
                self.insert(setting, values.cloned().collect());
            }
        }
        Ok(())
    }
}

#[cfg(test)]
impl Settings {
    /// The settings of a command line.
    pub(crate) fn of(line: &str) -> Self {
        use clap::{Args, FromArgMatches};
        let command = clap::Command::new("ringlane").allow_negative_numbers(true);
        let command = Self::augment_args(command.args_override_self(true).no_binary_name(true));
        let matches = command.try_get_matches_from(line.split_whitespace()).expect(line);
        Self::from_arg_matches(&matches).expect(line)
    }

    /// Removes a setting and returns its values.
    pub(crate) fn take(&mut self, name: &str) -> Vec<SettingValue> {
        self.0.remove(row(name).name).unwrap_or_default()
    }
}
