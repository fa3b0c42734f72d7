//! Reads settings from `RINGLANE_*` environment variables: `RINGLANE_MAX_CONNECTIONS` stands for
//! `--max-connections`, and `RINGLANE_MAXCLIENTS` for its alias.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::path::{Path, PathBuf};

use ringlane_config::settings::{Setting, ValueForm};
use ringlane_config::values::printable;
use ringlane_sys::secret_file;
use ringlane_types::users::PASSWORD_BYTES_MAX;

use super::settings::{Settings, row};
use super::{CliError, redis};

const PREFIX: &str = "RINGLANE_";
/// The variables of the systemd units, the sidecar, the clients, the build and the tests, without
/// the prefix. A final underscore stands for all names that begin so.
const OF_TOOLS: &str = "FLAGS IGNORE STORE_ URL BUILD_COMMIT \
    ATTACK ATTACK_ BINARY CALLGRIND_OUTPUT CHECK_ CLIENTS CONSERVATION_SECONDS EMBEDDED_PORT \
    FAULT_SECONDS FIGURES FUNCTION INSTRUCTIONS KILLS PREVIOUS RECORD RENEW REQUIRE SCALE SEED SIM_ \
    TEST_ TRANSCRIPT TRANSCRIPT_ TURN_MICROS VALKEY";

/// Lists variables that a program has for purposes of its own, with or without the prefix.
const IGNORE: &str = "RINGLANE_IGNORE";
/// The aliases that 0.2.0 ignored, and whose names are so common that they may be meant for something else.
const DOUBTFUL: [&str; 2] = ["RINGLANE_DIR", "RINGLANE_SAVE"];

/// The value of a variable of this process, unless [`IGNORE`] lists it.
pub(crate) fn variable(name: &str) -> Option<OsString> {
    let ignored = std::env::var(IGNORE).unwrap_or_default();
    let is_it = |it: &str| it == name || name.strip_prefix(PREFIX) == Some(it);
    std::env::var_os(name).filter(|_| !ignored.split([',', ' ']).any(is_it))
}

/// Looks up a variable.
pub(crate) type Variables<'v> = &'v dyn Fn(&str) -> Option<OsString>;

/// The variable of a setting.
fn variable_of(name: &str) -> String {
    format!("{PREFIX}{}", name.replace('-', "_").to_uppercase())
}

/// The configuration file that the environment names.
pub(crate) fn config_file(variables: Variables<'_>) -> Option<PathBuf> {
    variables(&variable_of("config")).filter(|it| !it.is_empty()).map(|path| {
        crate::home::expand(path.as_ref(), Path::new("")).unwrap_or_else(|_| path.into())
    })
}

/// The variables of a setting: that of its name, and then those of its aliases.
fn variables_of(setting: &Setting) -> impl Iterator<Item = String> {
    let of_redis = (setting.name == "memory").then_some(redis::MAXMEMORY);
    [setting.name]
        .into_iter()
        .chain(setting.aliases.iter().copied())
        .chain(of_redis)
        .map(variable_of)
}

/// Whether a variable is one of those that Kubernetes sets for a Service whose name begins with
/// `ringlane`. Some have the name of a setting, such as `RINGLANE_REDIS_PORT=tcp://10.0.0.1:6379`.
fn is_of_service(name: &str, value: &OsStr) -> bool {
    const PROTOCOLS: [&str; 3] = ["TCP", "UDP", "SCTP"];
    let scheme = value.to_str().and_then(|it| it.split_once("://")).map(|it| it.0.to_uppercase());
    let is_url = name.ends_with("_PORT") && scheme.is_some_and(|it| PROTOCOLS.contains(&&*it));
    let words = Vec::from_iter(name.split('_'));
    is_url
        || words.windows(2).any(|it| matches!(it, ["SERVICE", "HOST" | "PORT"]))
        || words.windows(3).any(|it| it[0] == "PORT" && PROTOCOLS.contains(&it[2]))
}

/// The first variable that is set for a setting, with its value. An empty variable counts as unset,
/// unless it is a password.
fn given(setting: &Setting, variables: Variables<'_>) -> Option<(String, OsString)> {
    variables_of(setting).find_map(|name| {
        let value = variables(&name).filter(|value| !is_of_service(&name, value))?;
        (setting.form() == ValueForm::Password || !value.is_empty()).then_some((name, value))
    })
}

/// A variable that sets one of these settings.
pub(crate) fn variable_for_any(settings: &[&str], variables: Variables<'_>) -> Option<String> {
    settings.iter().find_map(|name| given(row(name), variables)).map(|(name, _)| name)
}

/// The variable that names a file with the value of a setting, if that is a password.
fn file_variable_of(setting: &Setting) -> Option<String> {
    (setting.form() == ValueForm::Password).then(|| variable_of(setting.name) + "_FILE")
}

/// The settings that the environment gives. An alias yields to the configuration file, with a note:
/// a name such as `RINGLANE_DIR` may be in use for something else.
pub(crate) fn read(
    variables: Variables<'_>,
    of_file: &Settings,
    notes: &mut Vec<String>,
) -> Result<Settings, CliError> {
    let mut settings = Settings::default();
    for setting in Setting::all() {
        let file = file_variable_of(setting).and_then(|name| variables(&name));
        let (name, text) = match (given(setting, variables), file) {
            (None, None) => continue,
            (Some((name, value)), None) => {
                (name, value.into_string().map_err(|_| "is not valid UTF-8".into()))
            }
            (None, Some(path)) => (variable_of(setting.name), password_in(path.as_ref())),
            (Some((name, _)), Some(_)) => {
                return Err(CliError(format!("{name} contradicts {name}_FILE: unset one of them")));
            }
        };
        let first_name = variable_of(setting.name);
        if name != first_name && of_file.has(setting.name) {
            notes.push(format!(
                "{name} has no effect: the configuration file sets `{}`, which only {first_name} overrides",
                setting.name
            ));
            continue;
        }
        let text = text.map_err(|reason| CliError(format!("{name} {reason}")))?;
        let outcome = match (setting.form(), &text[..]) {
            _ if name == variable_of(redis::MAXMEMORY) => {
                redis::set_maxmemory(&mut settings, &text)
            }
            (ValueForm::Switch, "1" | "yes" | "on") => settings.set(setting, "true"),
            (ValueForm::Switch, "0" | "no" | "off") => settings.set(setting, "false"),
            (_, text) => settings.set(setting, text),
        };
        if DOUBTFUL.contains(&&*name) {
            notes.push(match outcome {
                Ok(()) => format!(
                    "{name} sets --{}: write {first_name} if that is meant, or else set {IGNORE}={name}",
                    setting.name
                ),
                Err(reason) => format!("{name} has no effect: it stands for --{}, but {reason}", setting.name),
            });
            continue;
        }
        outcome.map_err(|reason| {
            let is_secret = setting.form() == ValueForm::Password;
            let shown = if is_secret { "...".into() } else { printable(&text) };
            CliError(format!("{name}={shown} {reason}"))
        })?;
    }
    Ok(settings)
}

/// A warning for each variable with the prefix that has no effect. None shows a value, which may be
/// a password.
pub(crate) fn warnings(all: impl Iterator<Item = (OsString, OsString)>) -> Vec<String> {
    let all = all.map(|(name, value)| (name.to_string_lossy().into_owned(), value));
    let all = BTreeMap::from_iter(all.filter(|(name, _)| name.starts_with(PREFIX)));
    let warning = |(name, value): (&String, &OsString)| {
        if value.is_empty() || is_of_service(name, value) {
            return None;
        }
        let why = match Setting::all().find(|it| variables_of(it).any(|it| it == *name)) {
            Some(setting) => {
                let (winner, _) = given(setting, &|name| all.get(name).cloned())?;
                (winner != *name).then(|| format!("{winner} overrides it"))?
            }
            None => advice(name)?,
        };
        Some(format!("{} has no effect: {why}", printable(name)))
    };
    all.iter().filter_map(warning).collect()
}

/// What to do about a variable that is no setting's; `None` if it has another use.
fn advice(name: &str) -> Option<String> {
    let others = Setting::all().filter_map(file_variable_of).chain([variable_of("config")]);
    let known = Vec::from_iter(Setting::all().flat_map(variables_of).chain(others));
    let rest = &name[PREFIX.len()..];
    let is_of_tool = |tool: &str| rest == tool || tool.ends_with('_') && rest.starts_with(tool);
    if known.iter().any(|it| it == name) || OF_TOOLS.split_whitespace().any(is_of_tool) {
        return None;
    }
    let letters = |name: &str| name.replace('_', "");
    let is_near = |it: &&String| strsim::osa_distance(&letters(it), &letters(name)) <= 1;
    let meant = known.iter().find(is_near).cloned();
    let meant = meant.or_else(|| (rest == "PASSWORD").then(|| variable_of("requirepass")));
    let of_redis = redis::advice(&rest.replace('_', "-").to_lowercase());
    Some(match meant {
        Some(meant) => format!("did you mean {meant}?"),
        None => {
            of_redis.unwrap_or("variables are named after the flags of `ringlane --help`").into()
        }
    })
}

fn password_in(path: &Path) -> Result<String, String> {
    let text = secret_file::read(path, PASSWORD_BYTES_MAX + 8)
        .and_then(|bytes| secret_file::as_text(&bytes))
        .and_then(|text| String::from_utf8(text.to_vec()).map_err(|_| "is not UTF-8".into()));
    let text = text.map_err(|reason| format!("comes from {}, which {reason}", path.display()))?;
    Ok(text.trim_end_matches('\n').into())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    fn of(pairs: &[(&str, &str)]) -> Result<Settings, String> {
        let find = |name: &str| pairs.iter().find(|it| it.0 == name).map(|it| it.1.into());
        read(&find, &Settings::default(), &mut Vec::new()).map_err(|error| error.0)
    }

    #[test]
    fn each_form_of_setting_has_a_variable() {
        let variables = [
            ("RINGLANE_MAX_CONNECTIONS", "9"),
            ("RINGLANE_LISTEN", "127.0.0.1,::1"),
            ("RINGLANE_DISABLE_CAS", "1"),
            ("RINGLANE_SNAPSHOT_DIR", "/data"),
            ("RINGLANE_VERBOSE", "2"),
            ("RINGLANE_MEMORY", ""),
            ("RINGLANE_PORT", "tcp://10.0.0.1:11211"),
            ("RINGLANE_SERVICE_HOST", "10.0.0.1"),
        ];
        let flags = "-c 9 -l 127.0.0.1,::1 --disable-cas --snapshot-dir /data -vv";
        assert_eq!(of(&variables), Ok(Settings::of(flags)));
    }

    #[test]
    fn a_wrong_value_is_named_with_its_variable() {
        let complaint = of(&[("RINGLANE_MEMORY", "lots")]).unwrap_err();
        assert!(complaint.starts_with("RINGLANE_MEMORY=lots "), "{complaint}");
    }

    #[test]
    fn a_misspelt_variable_gets_a_warning() {
        let names = ["REQUIRE_PASS", "MEMROY", "MEMORY", "FLAGS", "SERVICE_HOST", "REQUIRE"];
        let all = names.into_iter().map(|it| (format!("RINGLANE_{it}").into(), "1".into()));
        let warnings = warnings(all);
        assert_eq!(warnings.len(), 2, "{warnings:?}");
        assert!(warnings[0].ends_with("did you mean RINGLANE_MEMORY?"));
    }

    #[test]
    fn an_empty_password_is_not_taken_for_none() {
        assert!(of(&[("RINGLANE_REQUIREPASS", "")]).expect("parsed").has("requirepass"));
    }

    #[test]
    fn a_password_can_come_from_a_file() {
        let path = std::env::temp_dir().join(format!("ringlane-password-{}", std::process::id()));
        std::fs::write(&path, "two words\r\n").expect("a file");
        std::fs::set_permissions(&path, PermissionsExt::from_mode(0o600)).expect("it is ours");
        assert_eq!(password_in(&path), Ok("two words".into()));
        let file = ("RINGLANE_REQUIREPASS_FILE", path.to_str().expect("UTF-8"));
        assert!(of(&[file]).expect("valid").has("requirepass"));
        assert!(of(&[file, ("RINGLANE_REQUIREPASS", "x")]).unwrap_err().contains("unset one"));
        std::fs::remove_file(&path).expect("it is ours");
    }
}
