//! Reads settings from `RINGLANE_*` environment variables: `RINGLANE_MAX_CONNECTIONS` stands for
//! `--max-connections`.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use ringlane_config::settings::{Setting, ValueForm};
use ringlane_config::values::printable;
use ringlane_sys::secret_file;
use ringlane_types::users::PASSWORD_BYTES_MAX;

use super::CliError;
use super::settings::Settings;

/// Looks up a variable.
pub(crate) type Variables<'v> = &'v dyn Fn(&str) -> Option<OsString>;

/// The variable of a setting.
fn variable_of(name: &str) -> String {
    format!("RINGLANE_{}", name.replace('-', "_").to_uppercase())
}

/// The configuration file that the environment names.
pub(crate) fn config_file(variables: Variables<'_>) -> Option<PathBuf> {
    variables(&variable_of("config")).filter(|it| !it.is_empty()).map(PathBuf::from)
}

/// The settings that the environment gives. An empty variable counts as unset, unless it is a
/// password. That can also come from the file that its variable names with `_FILE` appended.
pub(crate) fn read(variables: Variables<'_>) -> Result<Settings, CliError> {
    let mut settings = Settings::default();
    for setting in Setting::all() {
        let name = variable_of(setting.name);
        let is_secret = setting.form() == ValueForm::Password;
        let given = |name: &str| variables(name).filter(|it| is_secret || !it.is_empty());
        let text = match (given(&name), is_secret.then(|| given(&format!("{name}_FILE"))).flatten())
        {
            (None, None) => continue,
            (Some(value), None) => value.into_string().map_err(|_| "is not valid UTF-8".into()),
            (None, Some(path)) => password_in(path.as_ref()),
            (Some(_), Some(_)) => Err(format!("contradicts {name}_FILE: unset one of them")),
        };
        let text = text.map_err(|reason| CliError(format!("{name} {reason}")))?;
        // Kubernetes sets RINGLANE_PORT to such a URL if a service is called ringlane.
        if setting.name == "port" && text.starts_with("tcp://") {
            continue;
        }
        let value = match (setting.form(), &text[..]) {
            (ValueForm::Switch, "1" | "yes" | "on") => "true",
            (ValueForm::Switch, "0" | "no" | "off") => "false",
            (_, text) => text,
        };
        settings.set(setting, value).map_err(|reason| {
            let shown = if is_secret { "...".into() } else { printable(&text) };
            CliError(format!("{name}={shown} {reason}"))
        })?;
    }
    Ok(settings)
}

/// Warns of each variable that differs from a setting's by one letter or by underscores. Other
/// names with the prefix may belong to Kubernetes or to a script.
pub(crate) fn misspellings(names: impl Iterator<Item = OsString>) -> Vec<String> {
    let known: Vec<_> = Setting::all().map(|setting| variable_of(setting.name)).collect();
    let letters = |name: &str| name.replace('_', "");
    let unknown = names.filter_map(|name| name.into_string().ok());
    let unknown = unknown.filter(|name| name.starts_with("RINGLANE_") && !known.contains(name));
    let warning = |name: String| {
        let is_near = |it: &&String| strsim::osa_distance(&letters(it), &letters(&name)) <= 1;
        let meant = known.iter().find(is_near)?;
        Some(format!("{} has no effect: did you mean {meant}?", printable(&name)))
    };
    unknown.filter_map(warning).collect()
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
        read(&find).map_err(|error| error.0)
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
        let warnings = misspellings(names.into_iter().map(|it| format!("RINGLANE_{it}").into()));
        assert_eq!(warnings.len(), 2, "{warnings:?}");
        assert!(warnings[1].ends_with("did you mean RINGLANE_MEMORY?"));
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
