//! Runs the server as the `ringlane` executable: sets up logging, runs the startup checks and
//! chooses the exit code.

use std::error::Error;
use std::io::{IsTerminal, Write};
use std::path::Path;
use std::process::ExitCode;

use ringlane_config::describe::describe;
use ringlane_config::reload::SettingsFile;
use ringlane_config::values::printable;
use ringlane_config::{Config, LogFormat, LogLevel, NodeConfig};
use ringlane_sys::host::HostFacts;
use ringlane_sys::log_directory::JournalDirectory;
use ringlane_sys::process;
use ringlane_sys::snapshot_directory::{SnapshotDirectory, generations, rdb_advice};
use ringlane_tls::Tls;

use super::log_writer::{self, LogWriter};
use super::running_node::RunningNode;
use super::signals::Signals;
use super::{ServerError, back_end, preflight};

/// Prints an error as one line in `format`, and returns the exit code for `outcome`.
pub fn exit_code(outcome: Result<(), Box<dyn Error>>, format: LogFormat) -> ExitCode {
    let Err(error) = outcome else { return ExitCode::SUCCESS };
    let message = chain(error.as_ref());
    log_writer::say(&match format {
        LogFormat::Text => format!("ringlane: {message}\n"),
        LogFormat::Json => log_writer::json_line(log::Level::Error, &("kind", "exit"), message),
    });
    error.downcast_ref::<ServerError>().map_or(ExitCode::FAILURE, |error| error.exit_code().into())
}

/// Installs the signal handlers and the log, checks the host, logs `notes`, and runs a node until
/// it stops. SIGHUP reloads `file`.
///
/// # Errors
/// If the node cannot start, or stops because of a fault.
pub fn serve(
    config: NodeConfig,
    notes: &[String],
    file: Option<Box<dyn SettingsFile>>,
) -> Result<(), Box<dyn Error>> {
    // Before anything that takes time: a signal during startup is neither lost nor fatal.
    let mut signals = Signals::install().map_err(ServerError::Signals)?;
    if let Some(file) = file {
        signals.read_on_hangup(file);
    }
    let log = start_log(config.log, config.log_format)?;
    let outcome = run(config, notes, signals, &log);
    log.flush_within_patience();
    outcome
}

fn run(
    config: NodeConfig,
    notes: &[String],
    signals: Signals,
    log: &LogWriter,
) -> Result<(), Box<dyn Error>> {
    let unchanged = drop_privileges(&config)?;
    fit(&config, &HostFacts::gather(), None)?;
    notes.iter().chain(&unchanged).for_each(|note| log::warn!(kind = "start"; "{note}"));
    Ok(super::run_node(config, signals, log)?)
}

/// Prints the settings that a node would run with.
///
/// # Errors
/// If a node with these settings could not start on this host, even in place of the node that runs
/// with their ports and directories.
pub fn check(config: &Config, notes: &[String], host: &HostFacts) -> Result<(), Box<dyn Error>> {
    print(&format!("ringlane {} would run with\n", env!("CARGO_PKG_VERSION")));
    // Before the privileges go: root sees more of other processes.
    let running = RunningNode::find(config);
    let unchanged = drop_privileges(config)?;
    let config = &mut config.clone();
    let fallback = back_end::choose(config);
    print(&describe(config));
    print(&format!("set-up: {}\n", config.mode().set_up()));
    let rdb = config.snapshots.as_ref().and_then(|it| rdb_advice(&it.directory));
    for note in notes.iter().chain(&unchanged).chain(&fallback).chain(&rdb) {
        print(&format!("note: {}\n", printable(note)));
    }
    if let Some(tls) = &config.tls {
        let expiry = Tls::load(tls)?.expiry();
        if expiry.has_passed() {
            let remedy = "renew it, with `ringlane init renew` if `init` has issued it";
            return Err(format!("a TLS certificate expired at {expiry}: {remedy}").into());
        }
        print(&format!("TLS certificates are valid until {expiry}\n"));
    }
    if let Some(RunningNode { pid, .. }) = running {
        let advice = "stop it before you start one with these settings";
        print(&format!("note: a running node (process {pid}) holds ports or files: {advice}\n"));
    }
    fit(config, host, running.as_ref())?;
    check_storage(config, running.as_ref())?;
    print(&format!("kernel {} provides everything required\n", host.kernel));
    Ok(())
}

/// Switches to the user of `--user`. Returns a warning if the process is not root.
fn drop_privileges(config: &Config) -> Result<Option<String>, String> {
    let Some(name) = &config.user else { return Ok(None) };
    // Only root may raise the hard limits.
    preflight::raise_limits(config);
    let name = printable(name);
    match process::become_user(&name) {
        Ok(true) => Ok(None),
        Ok(false) => {
            Ok(Some(format!("--user {name} has no effect, because only root can change users")))
        }
        Err(error) => Err(format!("cannot run as user {name} ({error}): correct or omit --user")),
    }
}

/// Finds what would keep a starting node from using its directories, and changes nothing in them.
fn check_storage(config: &Config, running: Option<&RunningNode>) -> Result<(), String> {
    let is_held = |path: &Path| path.is_dir() && running.is_some_and(|node| node.holds_path(path));
    if let Some(journal) = config.journal.as_ref().filter(|it| !is_held(&it.directory)) {
        JournalDirectory::probe(&journal.directory)?;
    }
    if let Some(snapshots) = &config.snapshots {
        let newest = match is_held(&snapshots.directory) {
            true => generations(&snapshots.directory)?.pop(),
            false => SnapshotDirectory::probe(&snapshots.directory)?,
        };
        if let Some(newest) =
            newest.filter(|it| it.has_other_format() && !config.allows_partial_load)
        {
            newest.manifest()?;
        }
    }
    super::warm::probe(config, running)
}

/// Prints to stdout; a closed pipe, as in `ringlane check | head`, is no error.
pub fn print(text: &str) {
    let _ = std::io::stdout().write_all(text.as_bytes());
}

/// Fails with everything this host lacks, one sentence per line.
fn fit(
    config: &Config,
    host: &HostFacts,
    running: Option<&RunningNode>,
) -> Result<(), Box<dyn Error>> {
    let problems = preflight::run_beside(config, host, running);
    if problems.is_empty() {
        return Ok(());
    }
    let sentences: Vec<String> = problems.iter().map(ToString::to_string).collect();
    Err(sentences.join("\nringlane: ").into())
}

/// Starts a dedicated thread that writes the log to stderr.
fn start_log(level: LogLevel, format: LogFormat) -> Result<LogWriter, String> {
    let writer = LogWriter::start(std::io::stderr(), format).map_err(|error| {
        format!(
            "cannot start the log thread ({error}): raise the limit with `ulimit -u` or TasksMax of \
             the systemd unit"
        )
    })?;
    let filter = ringlane_core::node::level_filter(level);
    // The logger would detect this if it wrote to the terminal itself.
    let coloured = std::io::stderr().is_terminal() && std::env::var_os("NO_COLOR").is_none();
    let style =
        if coloured { env_logger::WriteStyle::Always } else { env_logger::WriteStyle::Never };
    let mut logger = env_logger::Builder::new();
    logger.format(move |out, record| {
        let (level, message) = (record.level(), record.args());
        if format == LogFormat::Json {
            let line = log_writer::json_line(level, record.key_values(), message);
            return out.write_all(line.as_bytes());
        }
        let (time, style) = (out.timestamp_seconds(), out.default_level_style(level));
        writeln!(out, "[{time} {style}{level:<5}{style:#}] {}", log_writer::on_one_line(message))
    });
    logger
        // `log::max_level` decides what is shown; the `verbosity` command changes it.
        .filter_module("ringlane", log::LevelFilter::Trace)
        // The executor's own messages matter only for debugging.
        .filter_module("glommio", filter.min(log::LevelFilter::Error))
        .target(env_logger::Target::Pipe(Box::new(writer.clone())))
        .write_style(style)
        .init();
    log::set_max_level(filter);
    Ok(writer)
}

/// The error and its causes, joined by colons.
fn chain(error: &dyn Error) -> String {
    let causes = std::iter::successors(error.source(), |&cause| cause.source());
    causes.fold(error.to_string(), |text, cause| format!("{text}: {cause}"))
}
