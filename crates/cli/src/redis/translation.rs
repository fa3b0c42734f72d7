//! Translates Redis' directives into settings, and gives a verdict on each.
//!
//! Where Redis' default differs from Ringlane's, a missing directive counts as a line with that
//! default. A blocking directive leaves settings that admit no more clients than Redis did, so an
//! operator can accept it.

use std::path::Path;

use ringlane_config::settings::{Setting, SettingDefault, ValueForm, redis_bytes};
use ringlane_config::size::Size;
use ringlane_config::thresholds::OLD_NAMES;
use ringlane_config::values::printable;
use ringlane_config::{MEMORY_BYTES, live};
use ringlane_types::call::Arguments;
use ringlane_types::users::Users;

use super::conf::{Conf, Directive, Machine};
use crate::settings::{Settings, default_data_dir, row};

mod directives;
mod network;
pub(crate) mod users;

/// The place of a directive that the file lacks.
const DEFAULT: &str = "(default)";
/// Redis' default for the longest value, and the most that Ringlane takes without a setting.
const VALUE_BYTES: u64 = 512 << 20;
/// Redis' default for the longest command, and Ringlane's limit for a value.
const COMMAND_BYTES: u64 = 1 << 30;
/// The directives of which every line counts. Of the others, the last does.
const REPEATABLE: [&str; 7] = [
    "save",
    "user",
    "include",
    "rename-command",
    "loadmodule",
    "sentinel",
    "client-output-buffer-limit",
];

/// What a directive means for a move.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Verdict {
    /// Ringlane needs no such thing.
    Irrelevant,
    /// Ringlane does the same.
    Translated,
    /// Ringlane works, in a way that the operator should know.
    Differs,
    /// Ringlane cannot do it.
    Blocking,
}

/// The verdict on one directive. It has no secret.
#[derive(Debug)]
pub(crate) struct Finding {
    pub place: String,
    pub name: String,
    pub verdict: Verdict,
    /// The lines of TOML that it has become.
    pub settings: Vec<String>,
    pub text: String,
    /// False if neither Redis nor Valkey is known to have it.
    pub is_known: bool,
}

/// What the operator adds to the directives.
#[derive(Default)]
pub(crate) struct Choices<'c> {
    /// Replaces `maxmemory`.
    pub memory_bytes: Option<u64>,
    pub data_dir: Option<&'c str>,
}

/// The equivalent of a configuration.
pub(crate) struct Translation {
    /// In the order of the directives.
    pub findings: Vec<Finding>,
    /// The lines of the configuration file.
    pub settings: Vec<String>,
    /// The users of [`users::FILE`], if clients must log in.
    pub users: Option<Users>,
}

/// A translation under way. A directive is known by its position.
struct Translator<'t> {
    machine: &'t dyn Machine,
    /// Where relative paths start.
    directory: &'t Path,
    directives: Vec<Directive>,
    verdicts: Vec<Option<(Verdict, String)>>,
    /// Each setting, with the directive that it comes from and its line.
    settings: Vec<(&'static str, usize, String)>,
}

/// The error is about a line with which Redis would not start either.
pub(crate) fn translate(
    conf: &Conf,
    choices: &Choices<'_>,
    machine: &dyn Machine,
) -> Result<Translation, String> {
    let mut translator = Translator {
        machine,
        directory: &conf.directory,
        directives: conf.directives.clone(),
        verdicts: vec![None; conf.directives.len()],
        settings: Vec::new(),
    };
    translator.includes(conf);
    translator.replaced_lines();
    let access = users::translate(&mut translator)?;
    let is_local = network::translate(&mut translator, &access)?;
    let memory_bytes = translator.memory(choices.memory_bytes)?;
    let data_dir = choices.data_dir.unwrap_or(default_data_dir(is_local));
    translator.persistence(data_dir)?;
    translator.lengths(memory_bytes)?;
    translator.output_limits()?;
    translator.counts()?;
    translator.plain_settings()?;
    let findings = (0..translator.directives.len()).map(|at| translator.finding(at)).collect();
    translator.settings.sort_by_key(|(name, ..)| row(name).topic);
    let settings = translator.settings.into_iter().map(|(.., line)| line).collect();
    Ok(Translation { findings, settings, users: access.users })
}

/// The name under which the tables know a directive that has several.
pub(crate) fn usual_name(name: &str) -> String {
    let name = match name {
        "lua-time-limit" => "busy-reply-threshold",
        "commandlog-execution-slower-than" => "slowlog-log-slower-than",
        "commandlog-slow-execution-max-len" => "slowlog-max-len",
        _ => OLD_NAMES.iter().find(|(old, _)| *old == name).map_or(name, |(_, new)| new),
    };
    name.replace("slave", "replica").replace("primary", "master")
}

impl Translator<'_> {
    fn directive(&self, at: usize) -> &Directive {
        &self.directives[at]
    }

    /// The directives with this name.
    fn all(&self, name: &str) -> Vec<usize> {
        let positions = 0..self.directives.len();
        positions.filter(|&at| usual_name(&self.directives[at].name) == name).collect()
    }

    fn last(&self, name: &str) -> Option<usize> {
        self.all(name).pop()
    }

    /// The last directive with this name, unless its value is empty.
    fn given(&mut self, name: &str) -> Option<usize> {
        let at = self.last(name)?;
        let is_empty = self.directives[at].values == [b""];
        if is_empty {
            self.judge(at, Verdict::Irrelevant, "it is empty");
        }
        (!is_empty).then_some(at)
    }

    /// The last directive with this name, or else a new one with Redis' `default`.
    fn or_default(&mut self, name: &str, default: &str) -> usize {
        self.last(name).unwrap_or_else(|| {
            let values = vec![default.into()];
            self.directives.push(Directive { place: DEFAULT.into(), name: name.into(), values });
            self.verdicts.push(None);
            self.directives.len() - 1
        })
    }

    /// The value of a directive that takes one of these words.
    fn choice(&self, at: usize, words: &[&'static str]) -> Result<&'static str, String> {
        let text = self.directives[at].text()?;
        let word = words.iter().find(|it| it.eq_ignore_ascii_case(text)).copied();
        word.ok_or_else(|| self.directives[at].complaint(&format!("takes {}", words.join(" or "))))
    }

    fn is_on(&self, at: usize) -> Result<bool, String> {
        Ok(self.choice(at, &["yes", "no"])? == "yes")
    }

    fn number<T: std::str::FromStr>(&self, at: usize) -> Result<T, String> {
        let number = self.directives[at].text()?.parse();
        number.map_err(|_| self.directives[at].complaint("takes a whole number within its range"))
    }

    fn bytes(&self, at: usize) -> Result<u64, String> {
        let bytes = redis_bytes(self.directives[at].text()?);
        bytes.map_err(|_| self.directives[at].complaint("takes a size such as 100mb"))
    }

    /// Gives a verdict. Of several, the gravest counts, with the texts of its kind.
    fn judge(&mut self, at: usize, verdict: Verdict, text: &str) {
        match &mut self.verdicts[at] {
            Some((earlier, _)) if *earlier > verdict => {}
            Some((earlier, all)) if *earlier == verdict && !all.is_empty() => {
                if !all.contains(text) {
                    *all = format!("{all}; {text}");
                }
            }
            slot => *slot = Some((verdict, text.into())),
        }
    }

    /// Translates a directive into a setting, or blocks it if the setting refuses the value.
    fn set(&mut self, at: usize, name: &str, text: &str) {
        let setting = row(name);
        // These name a file that is yet to be written, or have no parser.
        let is_parsed = name != "auth-file" && setting.form() != ValueForm::Switch;
        if is_parsed && let Err(why) = Settings::default().set(setting, text) {
            return self.judge(at, Verdict::Blocking, &format!("its value, as `{name}`, {why}"));
        }
        let value = match (setting.form(), text.parse::<i64>()) {
            (ValueForm::Switch, _) => toml::Value::from(text == "true"),
            (ValueForm::Integer | ValueForm::Text, Ok(number)) => number.into(),
            _ => text.into(),
        };
        self.settings.retain(|(earlier, ..)| *earlier != name);
        self.settings.push((setting.name, at, format!("{name} = {value}")));
        self.judge(at, Verdict::Translated, "");
    }

    /// Translates a value as `CONFIG SET` does.
    fn set_as_in_redis(&mut self, at: usize, value: &str) {
        let mut words = Vec::new();
        Arguments::push(&mut words, usual_name(&self.directives[at].name).as_bytes());
        Arguments::push(&mut words, value.as_bytes());
        match live::redis::read(Arguments(&words)) {
            Ok(wanted) => wanted.iter().for_each(|(name, text)| self.set(at, name, text)),
            Err(why) => {
                let why = why.split_once(" - ").map_or(&*why, |(_, why)| why);
                self.judge(at, Verdict::Blocking, why);
            }
        }
    }

    fn includes(&mut self, conf: &Conf) {
        for (at, files) in &conf.includes {
            match files {
                Ok(0) => self.judge(*at, Verdict::Differs, "it matches no file on this machine"),
                Ok(1) => self.judge(*at, Verdict::Translated, "1 file is read"),
                Ok(n) => self.judge(*at, Verdict::Translated, &format!("{n} files are read")),
                Err(why) => self.judge(*at, Verdict::Blocking, why),
            }
        }
    }

    fn replaced_lines(&mut self) {
        let mut later = std::collections::HashSet::new();
        for at in (0..self.directives.len()).rev() {
            let name = usual_name(&self.directives[at].name);
            if !REPEATABLE.contains(&name.as_str()) && !later.insert(name) {
                self.judge(at, Verdict::Irrelevant, "a later line replaces it");
            }
        }
    }

    /// Returns the memory of the node.
    fn memory(&mut self, chosen: Option<u64>) -> Result<u64, String> {
        let limit = self.or_default("maxmemory", "0");
        let given = Some(self.bytes(limit)?).filter(|bytes| *bytes > 0);
        let bytes = chosen.or(given).unwrap_or(MEMORY_BYTES);
        self.set(limit, "memory", &Size(bytes).to_string());
        if chosen.is_some() {
            self.judge(limit, Verdict::Translated, "--memory replaces it");
        } else if given.is_none() {
            let text = "Ringlane always has a limit, at which writes fail: give --memory the size \
                        that `ringlane assess` measures";
            self.judge(limit, Verdict::Differs, text);
        }
        let policy = self.or_default("maxmemory-policy", "noeviction");
        let name = self.directives[policy].text()?.to_ascii_lowercase();
        self.set(policy, "eviction", "none");
        if given.is_none() && name != "noeviction" {
            self.judge(policy, Verdict::Translated, "without `maxmemory`, Redis never evicts");
        } else if name.ends_with("-lrm") {
            let text = "Ringlane has no policy by the time of the last change: set `eviction`";
            self.judge(policy, Verdict::Blocking, text);
        } else {
            self.set_as_in_redis(policy, &name);
        }
        if given.is_some() && name.ends_with("-lfu") {
            for (name, default) in [("lfu-log-factor", "10"), ("lfu-decay-time", "1")] {
                let at = self.or_default(name, default);
                self.set_as_in_redis(at, &self.directives[at].joined());
            }
        }
        Ok(bytes)
    }

    fn persistence(&mut self, data_dir: &str) -> Result<(), String> {
        let save = self.or_default("save", "3600 1 300 100 60 10000");
        let mut schedule = Vec::new();
        for at in self.all("save") {
            match self.directives[at].joined() {
                pairs if pairs.is_empty() => schedule.clear(),
                pairs if pairs.split_whitespace().count() % 2 == 0 => schedule.push(pairs),
                _ => return Err(self.directives[at].complaint("takes pairs of numbers, or \"\"")),
            }
            let text = if at == save { "" } else { "the last `save` line has the result" };
            self.judge(at, Verdict::Translated, text);
        }
        let mut keeping = None;
        if schedule.is_empty() {
            self.judge(save, Verdict::Translated, "no snapshots on a schedule");
        } else {
            self.set(save, "snapshot-dir", data_dir);
            self.set(save, "snapshot-every", &schedule.join(" "));
            keeping = Some(save);
            let stop = self.or_default("stop-writes-on-bgsave-error", "yes");
            let text = "writes continue while snapshots fail: alert on `ringlane_snapshot_failing`";
            let verdict = if self.is_on(stop)? { Verdict::Differs } else { Verdict::Translated };
            self.judge(stop, verdict, text);
        }
        let log = self.or_default("appendonly", "no");
        if self.is_on(log)? {
            self.set(log, "log-dir", data_dir);
            keeping = Some(log);
            let fsync = self.or_default("appendfsync", "everysec");
            self.set(fsync, "fsync", self.choice(fsync, &["always", "everysec", "no"])?);
        } else {
            self.judge(log, Verdict::Translated, "no write-ahead log");
        }
        let Some(keeping) = keeping else { return Ok(()) };
        // Redis does not start with a damaged file either.
        self.set(keeping, "snapshot-strict", "true");
        if let Some(at) = self.last("rdbcompression") {
            self.set(at, "snapshot-compression", if self.is_on(at)? { "lz4" } else { "none" });
        }
        if let Some(at) = self.last("dir") {
            let text = "the data has another format and directory, which --data-dir names";
            self.judge(at, Verdict::Translated, text);
        }
        Ok(())
    }

    /// The limits of a value and of a command.
    fn lengths(&mut self, memory_bytes: u64) -> Result<(), String> {
        let usual = Size(VALUE_BYTES.min(memory_bytes / 2));
        let most = COMMAND_BYTES.min(memory_bytes / 2);
        for (name, own, default) in [
            ("proto-max-bulk-len", "max-item-size", VALUE_BYTES),
            ("client-query-buffer-limit", "query-buffer", COMMAND_BYTES),
        ] {
            let Some(at) = self.last(name) else { continue };
            match self.bytes(at)? {
                bytes if bytes == default => {
                    self.judge(
                        at,
                        Verdict::Translated,
                        &format!("the limit is {usual} by default"),
                    );
                }
                bytes if bytes <= most => self.set(at, own, &Size(bytes).to_string()),
                _ => {
                    let text = format!("`{own}` is half of `memory` by default, up to 512MiB");
                    self.judge(at, Verdict::Differs, &text);
                }
            }
        }
        Ok(())
    }

    fn output_limits(&mut self) -> Result<(), String> {
        for at in self.all("client-output-buffer-limit") {
            let text = self.directives[at].joined().to_ascii_lowercase();
            for class in Vec::from_iter(text.split_whitespace()).chunks(4) {
                match class {
                    ["pubsub", _, _, _] => {
                        self.set_as_in_redis(at, &class.join(" "));
                        self.judge(at, Verdict::Translated, "only the hard limit is kept");
                    }
                    ["normal", "0", "0", _] | ["replica" | "slave", _, _, _] => {
                        let text = "Ringlane pauses a client that does not read its replies";
                        self.judge(at, Verdict::Irrelevant, text);
                    }
                    ["normal", _, _, _] => {
                        let text = "a client that does not read is paused instead of disconnected";
                        self.judge(at, Verdict::Differs, text);
                    }
                    _ => {
                        return Err(self.directives[at].complaint("takes a class and three limits"));
                    }
                }
            }
        }
        Ok(())
    }

    /// The numbers that Ringlane limits, or for which its default is the better equivalent.
    fn counts(&mut self) -> Result<(), String> {
        for (name, most, verdict) in
            [("databases", 16, Verdict::Blocking), ("slowlog-max-len", 1024, Verdict::Differs)]
        {
            let Some(at) = self.last(name) else { continue };
            let count = self.number::<u64>(at)?;
            self.set(at, name, &count.min(most).to_string());
            if count > most {
                self.judge(at, verdict, &format!("Ringlane takes at most {most}"));
            }
        }
        // Like Redis, Ringlane lowers its default if it may not open enough files.
        for (name, default) in [("maxclients", 10_000), ("timeout", 0)] {
            let Some(at) = self.last(name) else { continue };
            match self.number::<u64>(at)? {
                count if count == default => self.judge(at, Verdict::Translated, "the default"),
                count => self.set_as_in_redis(at, &count.to_string()),
            }
        }
        let is_threshold = |it: &&Setting| {
            ["hash-max-", "set-max-", "zset-max-"].iter().any(|start| it.name.starts_with(start))
        };
        for setting in Setting::all().filter(is_threshold) {
            let Some(at) = self.last(setting.name) else { continue };
            let SettingDefault::Value(default) = setting.default else { continue };
            let count = self.bytes(at)?;
            if default.parse().is_ok_and(|default: u64| count <= default) {
                let text = "Ringlane's own threshold packs as many collections, or more";
                self.judge(at, Verdict::Irrelevant, text);
            } else {
                self.set_as_in_redis(at, &count.to_string());
            }
        }
        Ok(())
    }

    /// The directives that need only another name or unit.
    fn plain_settings(&mut self) -> Result<(), String> {
        for name in ["loglevel", "busy-reply-threshold", "slowlog-log-slower-than"] {
            let Some(at) = self.last(name) else { continue };
            let value = self.directives[at].text()?.to_ascii_lowercase();
            self.set_as_in_redis(at, &value);
        }
        for (name, own) in
            [("tcp-backlog", "backlog"), ("notify-keyspace-events", "notify-keyspace-events")]
        {
            let Some(at) = self.given(name) else { continue };
            let value = self.directives[at].text()?.to_owned();
            self.set(at, own, &value);
        }
        Ok(())
    }

    fn finding(&self, at: usize) -> Finding {
        let directive = &self.directives[at];
        let known = directives::judge(&usual_name(&directive.name), &directive.joined());
        let judged = self.verdicts[at].clone().or(known.map(|(it, text)| (it, text.into())));
        let is_known = judged.is_some();
        let unknown = "this directive is unknown: it may be misspelt, or belong to a module";
        let (verdict, text) = judged.unwrap_or((Verdict::Blocking, unknown.into()));
        // Any other word may be the rest of a password.
        let is_name = !directive.values.is_empty()
            && directive.name.bytes().all(|it| it.is_ascii_lowercase() || b"-_.".contains(&it));
        let is_shown = is_name || known.is_some() || verdict > Verdict::Irrelevant && is_known;
        let own = self.settings.iter().filter(|(_, from, _)| *from == at);
        Finding {
            place: directive.place.clone(),
            name: if is_shown { printable(&directive.name) } else { "?".into() },
            verdict,
            settings: own.map(|(.., line)| line.clone()).collect(),
            text,
            is_known,
        }
    }
}
