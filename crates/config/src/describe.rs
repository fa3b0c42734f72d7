//! Renders the configuration as text, for `ringlane check` and the admin port's `/config`.

use std::fmt::Write;

use super::Config;
use super::settings::{LineText, Report, Setting};
pub use super::values::ranges;

/// One line of the description.
pub struct ReportLine {
    /// Its label.
    pub name: &'static str,
    /// The values of its settings, in words.
    pub value: String,
    /// What the settings do, without a final full stop.
    pub meaning: &'static str,
    /// The settings that change it.
    pub settings: Vec<&'static Setting>,
}

/// The configuration, one newline-terminated line per setting.
pub fn describe(config: &Config) -> String {
    let mut text = String::new();
    each_setting(config, |name, value| {
        let _ = writeln!(text, "  {name:<16} {}", crate::values::printable(&value));
    });
    text
}

/// Calls `line` with the name and the value of each setting.
pub fn each_setting(config: &Config, mut line: impl FnMut(&str, String)) {
    lines(config).into_iter().for_each(|it| line(it.name, it.value));
}

/// The lines that describe `config`.
pub fn lines(config: &Config) -> Vec<ReportLine> {
    let mut lines = Vec::new();
    for setting in Setting::all() {
        let Report::Line { name, text, meaning } = setting.report else { continue };
        let values = match text {
            LineText::Value => Vec::from_iter(setting.value(config)),
            LineText::With(text) => Vec::from_iter(text(config)),
            LineText::Each(texts) => texts(config),
        };
        let is_part = |other: &&Setting| matches!(other.report, Report::PartOf(it) if it == name);
        for value in values {
            let settings = [setting].into_iter().chain(Setting::all().filter(is_part)).collect();
            let meaning = meaning.unwrap_or(setting.help);
            lines.push(ReportLine { name, value, meaning, settings });
        }
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ClusterConfig;
    use crate::values::mebibytes;

    #[test]
    fn numbers_are_shown_as_ranges() {
        assert_eq!(ranges(&[0, 1, 2, 3, 8]), "0-3,8");
        assert_eq!(ranges(&[7]), "7");
        assert_eq!(ranges(&[]), "");
    }

    #[test]
    fn the_parts_of_memory_are_readable() {
        assert_eq!(mebibytes(512 << 20), "512MiB");
        assert_eq!(mebibytes((1 << 30) / 3), "341.3333MiB");
        assert_eq!(mebibytes(100 << 20), "100MiB");
    }

    #[test]
    fn a_member_of_a_cluster_shows_what_it_shares_with_the_others() {
        let cluster = ClusterConfig::new("127.0.0.2:7000".parse().expect("an address"));
        let text = describe(&Config { cluster: Some(cluster), ..Config::default() });
        for word in ["ringlane", "127.0.0.2:7000", "replicas 1", "md5, 150", "3s", "64MiB", "1000"]
        {
            assert!(text.contains(word), "{word} in {text}");
        }
    }

    #[test]
    fn every_line_names_what_a_flag_can_change() {
        let config = Config {
            redis_port: Some(6379),
            redis_cluster: true,
            redis_connections_max: Some(321),
            shard_ports: Some(12000),
            ..Config::default()
        };
        let text = describe(&config);
        for word in [
            "127.0.0.1:11211",
            "6379, in cluster mode",
            "321 of them",
            "12000",
            "CPU 0",
            "1GiB",
            "adaptive",
            "10000",
            "flush_all",
        ] {
            assert!(text.contains(word), "{word} in {text}");
        }
    }
}
