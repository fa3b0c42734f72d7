//! `ringlane init --from`: writes the equivalent of a `redis.conf` for a single node, and reports
//! what has become of each directive.

use std::io::{self, Write};
use std::net::{IpAddr, UdpSocket};
use std::path::{Path, PathBuf};

use clap::Args;
use ringlane_config::values::{MemorySize, printable};
use ringlane_sys::host::HostFacts;
use ringlane_sys::secret_file;

use super::new_directory::NewDirectory;
use super::next_steps::word;
use super::{DEFAULT_DIRECTORY, FILE_BYTES_MAX, shown, unwritable};
use crate::redis::conf::{self, Machine};
use crate::redis::translation::{Choices, Finding, Translation, Verdict, translate, users};
use crate::{file, resolve};

const CONFIG: &str = "ringlane.toml";

#[derive(Args, Debug)]
pub(crate) struct FromArguments {
    /// Translate this configuration of Redis or Valkey into that of a single node
    #[arg(long, value_name = "FILE")]
    from: Option<PathBuf>,
    /// The directory to create [default: ringlane-setup]
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
    /// Memory for items, which `ringlane assess` measures [default: maxmemory, or 1GiB]
    #[arg(long, value_name = "SIZE")]
    memory: Option<MemorySize>,
    /// Where the node keeps its data; a relative path starts at its configuration file
    /// [default: /var/lib/ringlane, or data on loopback]
    #[arg(long, value_name = "DIR")]
    data_dir: Option<String>,
    /// Write the files although these comma-separated directives are blocking
    #[arg(long, value_name = "DIRECTIVE", value_delimiter = ',')]
    accept: Vec<String>,
}

struct ThisMachine;

impl Machine for ThisMachine {
    fn read(&self, path: &Path) -> Result<Vec<u8>, String> {
        match secret_file::read_public(path, FILE_BYTES_MAX)? {
            contents if contents.len() <= FILE_BYTES_MAX => Ok(contents.to_vec()),
            _ => Err(format!("is longer than {FILE_BYTES_MAX} bytes")),
        }
    }

    fn list(&self, directory: &Path) -> Result<Vec<String>, String> {
        let name = |entry: io::Result<std::fs::DirEntry>| {
            entry.map(|it| it.file_name().to_string_lossy().into())
        };
        let names = directory.read_dir().and_then(|entries| entries.map(name).collect());
        names.map_err(|error| format!("cannot be listed ({error})"))
    }

    fn has_address(&self, address: IpAddr) -> bool {
        UdpSocket::bind((address, 0)).is_ok()
    }
}

/// Writes the files, and returns the report with the next steps.
pub(super) fn run(arguments: FromArguments) -> Result<String, String> {
    let FromArguments { from, dir, memory, data_dir, accept } = arguments;
    let from = from.ok_or("--from is missing: `ringlane init --help` shows the usage")?;
    let dir = dir.unwrap_or(DEFAULT_DIRECTORY.into());
    if dir.symlink_metadata().is_ok() {
        return Err(format!("{} exists already: name a new directory with --dir", shown(&dir)));
    }
    if data_dir.as_deref() == Some("") {
        return Err("--data-dir is empty: give a directory".into());
    }
    let from = std::path::absolute(&from);
    let from = from.map_err(|error| format!("--from names no file ({error})"))?;
    let choices = Choices { memory_bytes: memory.map(|it| it.0), data_dir: data_dir.as_deref() };
    let translation = translate(&conf::read(&from, &ThisMachine)?, &choices, &ThisMachine)?;
    let report = report(&translation.findings);
    match refuse_blocking(&translation.findings, &accept).and_then(|()| write(&translation, &dir)) {
        Ok(warnings) => Ok(report + &next_steps(&dir, &warnings)),
        Err(why) => {
            let _ = io::stdout().write_all(report.as_bytes());
            Err(why)
        }
    }
}

fn refuse_blocking(findings: &[Finding], accepted: &[String]) -> Result<(), String> {
    let blocking = findings.iter().filter(|it| it.verdict == Verdict::Blocking);
    let mut names = Vec::from_iter(blocking.map(|it| it.name.as_str()));
    if names.iter().all(|name| accepted.iter().any(|it| it.eq_ignore_ascii_case(name))) {
        return Ok(());
    }
    names.sort_unstable();
    names.dedup();
    let names = names.join(",");
    Err(format!(
        "nothing is written: change the blocking directives in a copy of the file, or do without \
         them with --accept {}",
        if names.contains('?') { format!("'{names}'") } else { names }
    ))
}

/// Writes the directory if a node accepts its settings, and returns that node's warnings.
fn write(translation: &Translation, dir: &Path) -> Result<Vec<String>, String> {
    let unwritable = |error| unwritable(dir, &error);
    let directory = NewDirectory::create(dir).map_err(unwritable)?;
    directory.write(CONFIG, config_text(translation).as_bytes()).map_err(unwritable)?;
    if let Some(users) = &translation.users {
        directory.write(users::FILE, &users.to_redis_acl()).map_err(unwritable)?;
    }
    let settings = file::read(&directory.unfinished().join(CONFIG));
    let resolved = settings.and_then(|it| resolve::resolve(it, &HostFacts::gather()));
    let resolved = resolved
        .map_err(|why| format!("nothing is written, because the node would not start: {why}"))?;
    directory.commit().map_err(unwritable)?;
    Ok(resolved.notes)
}

fn config_text(translation: &Translation) -> String {
    let mut text = String::from(
        "# A Ringlane node, written by `ringlane init --from`.
# The keys are the long flag names of `ringlane --help`. `ringlane check --config FILE` tests an edit.

# Relative paths start at this file.
paths-relative-to-file = true

",
    );
    text.extend(translation.settings.iter().map(|line| format!("{line}\n")));
    let open = translation.findings.iter().filter(|it| it.verdict >= Verdict::Differs);
    let open = Vec::from_iter(open.map(|it| format!("# {}: {}\n", it.name, printable(&it.text))));
    if !open.is_empty() {
        text += "\n# Differences from Redis\n";
    }
    text + &open.concat()
}

/// The directives by verdict, with the gravest last. Irrelevant ones are grouped by their reason.
fn report(findings: &[Finding]) -> String {
    let with = |verdict| findings.iter().filter(move |it| it.verdict == verdict);
    let mut reasons: Vec<(&str, Vec<&str>)> = Vec::new();
    for finding in with(Verdict::Irrelevant) {
        match reasons.iter_mut().find(|(reason, _)| *reason == finding.text) {
            Some((_, names)) if names.contains(&finding.name.as_str()) => {}
            Some((_, names)) => names.push(&finding.name),
            None => reasons.push((&finding.text, vec![&finding.name])),
        }
    }
    let groups = reasons.iter().map(|(reason, names)| format!("  {reason}:\n{}", wrapped(names)));
    let width = findings.iter().map(|it| it.place.len()).max().unwrap_or(0).min(32);
    let line = |finding: &Finding| {
        let Finding { place, name, settings, text, .. } = finding;
        let settings = settings.join(", ");
        let between = if settings.is_empty() || text.is_empty() { "" } else { "; " };
        format!("  {place:width$}  {name}: {}\n", printable(&format!("{settings}{between}{text}")))
    };
    let sections: [(&str, String); 4] = [
        ("Irrelevant", groups.collect()),
        ("Translated", with(Verdict::Translated).map(line).collect()),
        ("Different in Ringlane", with(Verdict::Differs).map(line).collect()),
        ("Blocking", with(Verdict::Blocking).map(line).collect()),
    ];
    let sections = sections.iter().filter(|(_, lines)| !lines.is_empty());
    sections.map(|(heading, lines)| format!("{heading}\n{lines}\n")).collect()
}

/// Indented lines of names.
fn wrapped(names: &[&str]) -> String {
    let mut lines: Vec<String> = Vec::new();
    for name in names {
        match lines.last_mut() {
            Some(line) if line.len() + name.len() < 100 => *line += &format!(" {name}"),
            _ => lines.push(format!("      {name}")),
        }
    }
    lines.join("\n") + "\n"
}

fn next_steps(dir: &Path, warnings: &[String]) -> String {
    let config = word(&dir.join(CONFIG));
    let warnings = String::from_iter(warnings.iter().map(|it| format!("warning: {it}\n")));
    format!(
        "{warnings}Wrote a single node to {}. Check the host, and start the node:

  ringlane check --config {config}
  ringlane --config {config}

It listens where Redis does. While both run on one host, change its ports and socket in that file.
It starts empty: `ringlane warm --follow` copies a running Redis.
",
        word(dir)
    )
}
