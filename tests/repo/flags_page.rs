//! Generates `docs/reference/flags.md` from the settings table. `RINGLANE_RENEW=1` rewrites the
//! page.

use std::fmt::Write;
use std::path::Path;

use ringlane::config::settings::{Setting, SettingDefault, ValueForm};

const HEAD: &str = "\
# Flags

<!-- Generated from crates/config/src/settings/table by tests/repo/flags_page.rs. -->

`ringlane [serve]` and `ringlane check` take these flags. `--config FILE` reads them from a TOML
file, with the long names as keys (`max-item-size = \"2MiB\"`); flags take precedence.

- SIZE is `512k`, `64MiB`, `512Mi` or `1.5g`; a plain number counts MiB. A duration is `500ms`, `15min`,
  `1h30m` or `1d`; a plain number counts seconds, or the unit of MICROS and MINUTES.
- A flag without a value is a switch; `=false` turns it off.
- **live** settings change without a restart, through `PATCH /config` on the admin port and (except
  for the quorums) `CONFIG SET` and SIGHUP.
";

const FOOT: &str = "
## memcached's flags

`-U 0`, `-R`, `-f`, `-n`, `-B auto` and the `-o` options that tune memcached's internals are
accepted and ignored. `-o idle_timeout=SECS` and `-o ssl_*` take effect. Flags whose absence would
be noticed, such as `-d`, `-S` and `-e`, are refused with the reason.

## Redis' flags

`--maxmemory` takes Redis' units, in which a plain number counts bytes. Other common directives are
aliases above, or are refused with the name of the right flag.
";

fn row(setting: &Setting) -> String {
    let is_switch = matches!(setting.form(), ValueForm::Switch | ValueForm::Repeated);
    let mut flags = match is_switch {
        true => format!("`--{}`", setting.name),
        false => format!("`--{} {}`", setting.name, setting.value_name.replace('|', "\\|")),
    };
    flags.extend(setting.short.map(|short| format!(", `-{short}`")));
    flags.extend(setting.aliases.iter().map(|alias| format!(", `--{alias}`")));
    let default = match setting.default {
        _ if is_switch => "off",
        SettingDefault::Value(text)
        | SettingDefault::Unset(text)
        | SettingDefault::Computed(text) => text,
    };
    let mut help = setting.help.to_owned();
    if setting.is_live() {
        flags += " **live**";
        help.extend(setting.redis_names().first().map(|name| format!(". In Redis: `{name}`")));
    }
    format!("| {flags} | {default} | {help} |")
}

fn page() -> String {
    let mut page = String::from(HEAD);
    for settings in Setting::by_topic().chunk_by(|one, next| one.topic == next.topic) {
        let heading = settings[0].topic.heading();
        let _ = writeln!(page, "\n## {heading}\n\n| Flag | Default | Meaning |\n|---|---|---|");
        settings.iter().for_each(|setting| page += &(row(setting) + "\n"));
    }
    page + FOOT
}

#[test]
fn the_page_matches_the_settings_table() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("docs/reference/flags.md");
    if std::env::var_os("RINGLANE_RENEW").is_some() {
        std::fs::write(&path, page()).expect("the page is writable");
    }
    let written = std::fs::read_to_string(&path).expect("the page exists");
    assert!(written == page(), "{} is stale: rerun with RINGLANE_RENEW=1", path.display());
}
