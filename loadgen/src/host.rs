//! Describes the host of a measurement, without which a result means little.

use std::fs;

use serde::{Deserialize, Serialize};

pub(crate) mod listener;
pub(crate) mod process;

/// Facts about the machine. Unavailable ones are "unknown".
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Host {
    /// The CPU's model name.
    pub cpu: String,
    /// How many CPUs are online.
    pub cpus_online: usize,
    /// Whether the machine is virtual, as far as the CPU says.
    pub virtual_machine: bool,
    /// Memory in MiB.
    pub memory_mebibytes: u64,
    /// Kernel release.
    pub kernel: String,
    /// The `scaling_governor` (frequency policy) of the first CPU.
    pub governor: String,
    /// Transparent huge pages.
    pub huge_pages: String,
    /// One-minute load average at the start of the run. Other work distorts the results.
    pub load_average: String,
    /// Open files allowed, soft limit.
    pub open_files: String,
    /// Locked memory allowed in bytes, soft limit.
    pub locked_memory: String,
    /// Longest backlog of a listening socket.
    pub somaxconn: String,
}

impl Host {
    /// Asks the running system.
    pub(crate) fn observe() -> Self {
        let cpuinfo = fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
        let limits = fs::read_to_string("/proc/self/limits").unwrap_or_default();
        let memory = fs::read_to_string("/proc/meminfo").unwrap_or_default();
        let memory = labelled(&memory, "MemTotal").unwrap_or_default();
        Self {
            cpu: labelled(&cpuinfo, "model name").unwrap_or_else(unknown),
            cpus_online: cpuinfo.lines().filter(|line| line.starts_with("processor")).count(),
            virtual_machine: labelled(&cpuinfo, "flags")
                .is_some_and(|flags| flags.split(' ').any(|flag| flag == "hypervisor")),
            memory_mebibytes: memory.trim_end_matches(" kB").parse::<u64>().unwrap_or(0) >> 10,
            kernel: line("/proc/sys/kernel/osrelease"),
            governor: line("/sys/devices/system/cpu/cpu0/cpufreq/scaling_governor"),
            huge_pages: line("/sys/kernel/mm/transparent_hugepage/enabled"),
            load_average: line("/proc/loadavg").split(' ').next().unwrap_or_default().into(),
            open_files: limit(&limits, "Max open files"),
            locked_memory: limit(&limits, "Max locked memory"),
            somaxconn: line("/proc/sys/net/core/somaxconn"),
        }
    }

    /// The facts in one line.
    pub(crate) fn sentence(&self) -> String {
        format!(
            "{} ({} CPUs{}), {} MiB, Linux {}, governor {}, load {}, limits: {} open files, {} B \
             locked, somaxconn {}",
            self.cpu,
            self.cpus_online,
            if self.virtual_machine { ", virtual" } else { "" },
            self.memory_mebibytes,
            self.kernel,
            self.governor,
            self.load_average,
            self.open_files,
            self.locked_memory,
            self.somaxconn,
        )
    }
}

/// This process's command line without secrets, quoted so that a shell takes it back.
pub(crate) fn command_line() -> String {
    line_of(std::env::args())
}

fn line_of(arguments: impl Iterator<Item = String>) -> String {
    let mut is_secret = false;
    let shown = arguments.map(|argument| {
        match std::mem::replace(&mut is_secret, SECRET_FLAGS.contains(&&*argument)) {
            true => HIDDEN.into(),
            false => quoted(&without_secrets(&argument)),
        }
    });
    Vec::from_iter(shown).join(" ")
}

/// Flags whose value is a secret: ringload's own, and those of the servers that it starts.
const SECRET_FLAGS: [&str; 5] =
    ["--password", "--requirepass", "--masterauth", "--primaryauth", "--tls-key-file-pass"];
const HIDDEN: &str = "HIDDEN";

/// A flag or a shell command, with the value of each secret flag replaced.
pub(crate) fn without_secrets(text: &str) -> String {
    let found = SECRET_FLAGS.iter().filter_map(|flag| {
        let is_flag = |at: &usize| text[*at..].starts_with([' ', '=']);
        text.match_indices(flag).map(|(at, _)| at + flag.len()).find(is_flag)
    });
    let Some(end) = found.min() else { return text.into() };
    let (mut quote, mut is_escaped) = (None, false);
    let is_end = |letter: char| {
        match (std::mem::take(&mut is_escaped), letter) {
            (true, _) => {}
            (_, '\\') => is_escaped = quote != Some('\''),
            (_, '"' | '\'') if quote.is_none_or(|open| open == letter) => {
                quote = quote.xor(Some(letter));
            }
            // A whole argument has lost its quotes.
            _ => return letter == ' ' && quote.is_none() && !text.starts_with("--"),
        }
        false
    };
    let value = text[end + 1..].trim_start();
    let rest = value.find(is_end).map_or("", |at| &value[at..]);
    format!("{}{HIDDEN}{}", &text[..=end], without_secrets(rest))
}

fn quoted(argument: &str) -> String {
    let plain = |c: char| c.is_ascii_alphanumeric() || "-_=./:,%@+".contains(c);
    if !argument.is_empty() && argument.chars().all(plain) {
        return argument.into();
    }
    format!("'{}'", argument.replace('\'', r"'\''"))
}

/// Now, as `2026-01-31T23:59:59Z`.
pub(crate) fn date() -> String {
    let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
    date_of(now.unwrap_or_default().as_secs())
}

/// Formats a Unix time.
fn date_of(seconds: u64) -> String {
    let time = std::time::UNIX_EPOCH + std::time::Duration::from_secs(seconds);
    humantime::format_rfc3339_seconds(time).to_string()
}

fn unknown() -> String {
    "unknown".into()
}

fn line(path: &str) -> String {
    match fs::read_to_string(path) {
        Ok(text) => text.trim().to_owned(),
        Err(_) => unknown(),
    }
}

fn labelled(text: &str, label: &str) -> Option<String> {
    let (_, value) = text.lines().find(|line| line.starts_with(label))?.split_once(':')?;
    Some(value.trim().to_owned())
}

fn limit(limits: &str, label: &str) -> String {
    let soft = limits.lines().find_map(|line| line.strip_prefix(label));
    soft.and_then(|rest| rest.split_ascii_whitespace().next()).map_or_else(unknown, Into::into)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dates_are_those_of_the_calendar() {
        for (seconds, date) in [
            (0, "1970-01-01T00:00:00Z"),
            (951_782_400, "2000-02-29T00:00:00Z"),
            (951_868_799, "2000-02-29T23:59:59Z"),
            (951_868_800, "2000-03-01T00:00:00Z"),
            (1_735_689_599, "2024-12-31T23:59:59Z"),
            (4_107_542_400, "2100-03-01T00:00:00Z"),
        ] {
            assert_eq!(date_of(seconds), date);
        }
    }

    #[test]
    fn arguments_survive_a_shell() {
        assert_eq!(quoted("--mix=get=9,set=1"), "--mix=get=9,set=1");
        assert_eq!(quoted("a b"), "'a b'");
        assert_eq!(quoted("it's"), r"'it'\''s'");
        assert_eq!(quoted(""), "''");
    }

    #[test]
    fn this_host_says_something() {
        let host = Host::observe();
        assert!(host.cpus_online > 0 && host.memory_mebibytes > 0);
        assert_ne!(host.kernel, "unknown");
    }

    #[test]
    fn a_recorded_command_has_no_password() {
        let words =
            ["run", "--password", "a b", "--password=c d", "x=srv --requirepass 'e f' -p 1"];
        assert_eq!(
            line_of(words.into_iter().map(String::from)),
            "run --password HIDDEN --password=HIDDEN 'x=srv --requirepass HIDDEN -p 1'"
        );
    }
}
