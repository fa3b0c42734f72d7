//! Parses the command line into settings, and merges them with the configuration file and
//! host-dependent defaults.
//!
//! Flags, environment variables and the configuration file fill the same [`Settings`], in this order
//! of precedence. Every error is one sentence that names the value and the fix, so clap's own
//! multi-line messages with usage text are rewritten here.
//!
//! This crate is internal to Ringlane and has no stable API.

use std::ffi::OsString;
use std::fmt;
use std::path::PathBuf;
use std::process::ExitCode;

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Args, CommandFactory, Parser, Subcommand};
use ringlane_config::values;
use ringlane_sys::host::HostFacts;

mod client;
mod cluster_commands;
mod demo;
mod dialling;
mod environment;
pub mod etcd;
mod file;
mod hash_password;
mod health;
mod home;
mod init;
mod key_file;
mod local_node;
mod man_pages;
mod memcached;
mod node_commands;
mod redis;
mod reread;
pub mod resolve;
pub mod settings;
mod short_help;
mod snapshots;
mod transfer;
pub mod version;

use memcached::{MemcachedFlags, REFUSED};
pub use reread::ConfigFile;
pub use resolve::Resolution;
use settings::Settings;
pub use snapshots::exporting::exact as exact_rdb;

/// What the user asked for.
#[derive(Debug)]
pub enum Command {
    /// Run the server, which may have a configuration file.
    Serve(Resolution, Option<Box<ConfigFile>>),
    /// Show what the server would run with, and what the host lacks.
    Check(Resolution, HostFacts),
    /// Print this and exit.
    Print(String),
    /// Print the version and exit. Only the binary knows its commit.
    Version,
    /// Exit: all has been done and printed.
    Exit(ExitCode),
}

/// What is wrong with the command line or the file, in one sentence.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CliError(pub String);

impl fmt::Display for CliError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for CliError {}

#[derive(Debug, Parser)]
#[command(
    name = "ringlane",
    version,
    about = "A distributed in-memory cache server for the Redis and memcached protocols.",
    after_help = format!(
        "These settings can change at runtime, through the admin port or (except for the quorums) \
         SIGHUP and CONFIG SET: {}. All others need a restart. Each flag also has an environment \
         variable, such as RINGLANE_MAX_CONNECTIONS for --max-connections.",
        ringlane_config::live::names()
    ),
    args_conflicts_with_subcommands = true,
    disable_help_subcommand = true,
    args_override_self = true,
    allow_negative_numbers = true,
    max_term_width = 100
)]
struct Cli {
    #[command(subcommand)]
    command: Option<CliCommand>,
    #[command(flatten)]
    flags: Flags,
}

#[derive(Debug, Subcommand)]
enum CliCommand {
    /// Run the server (the default).
    #[command(args_override_self = true, allow_negative_numbers = true)]
    Serve(Flags),
    /// Print the effective settings and check the host; exit code 1 if a requirement is not met.
    #[command(args_override_self = true, allow_negative_numbers = true)]
    Check(Flags),
    /// Inspect or administer the cluster of a running node.
    #[command(subcommand)]
    Cluster(cluster_commands::Inquiry),
    /// Take, restore, list, verify, inspect, merge, import or export snapshots.
    #[command(subcommand)]
    Snapshot(snapshots::SnapshotCommand),
    /// Read a running Redis or Valkey, and report what would not work here, the set-up and the memory;
    /// exit code 1 if anything blocks a move, 2 if incomplete.
    Assess(Box<transfer::assessing::AssessArguments>),
    /// Load a running node from a peer, an RDB file or a list of keys; existing keys are kept.
    Warm(Box<transfer::warming::WarmArguments>),
    /// Compare all keys of a node or cluster with a peer; exit code 1 on a difference, 2 if incomplete.
    Verify(Box<transfer::verifying::VerifyArguments>),
    /// Hash a password from standard input, for a TOML users file.
    HashPassword,
    #[command(flatten)]
    Operate(node_commands::NodeOperation),
    /// Check a running node through its admin port; exit code 1 if the check fails.
    Health(health::HealthArguments),
    /// Write the configuration, secrets and certificates of a node or a cluster, or translate a redis.conf.
    Init(init::InitArguments),
    /// Run three local nodes under a light load, to kill one and watch.
    Demo(demo::DemoArguments),
    /// Write the manual pages into a directory.
    Man {
        /// The directory, such as /usr/local/share/man/man1
        directory: PathBuf,
    },
    /// Print a shell completion script.
    Completions {
        /// The shell
        shell: clap_complete::Shell,
    },
}

#[derive(Debug, Args)]
struct Flags {
    /// Read settings from a TOML file whose keys are the long flag names; flags take precedence.
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    #[command(flatten)]
    settings: Settings,
    #[command(flatten)]
    memcached: MemcachedFlags,
    #[command(flatten)]
    redis: redis::RedisFlags,
}

/// Reads a whole command line, program name included.
pub fn read(arguments: impl IntoIterator<Item = OsString>) -> Result<Command, CliError> {
    let arguments: Vec<OsString> = arguments.into_iter().collect();
    let matches = home::in_all_paths(Cli::command()).try_get_matches_from(&arguments);
    let cli = match matches.and_then(|it| <Cli as clap::FromArgMatches>::from_arg_matches(&it)) {
        Ok(cli) => cli,
        Err(error) => return refusal(&error, &arguments),
    };
    let (flags, checking) = match cli.command {
        None => (cli.flags, false),
        Some(CliCommand::Serve(flags)) => (flags, false),
        Some(CliCommand::Check(flags)) => (flags, true),
        Some(CliCommand::Init(arguments)) => return init::run(arguments).map(Command::Print),
        Some(CliCommand::Demo(arguments)) => return demo::run(&arguments).map(Command::Exit),
        Some(CliCommand::HashPassword) => {
            return hash_password::hash_of_input().map(Command::Print);
        }
        Some(CliCommand::Operate(operation)) => return operation.execute().map(Command::Exit),
        Some(CliCommand::Completions { shell }) => return Ok(Command::Print(completions(shell))),
        Some(CliCommand::Health(probe)) => return health::check(probe).map(Command::Print),
        Some(CliCommand::Man { directory }) => {
            let written = man_pages::write(Cli::command(), &directory);
            return written.map(|()| Command::Exit(ExitCode::SUCCESS));
        }
        Some(CliCommand::Snapshot(command)) => return snapshots::run(command).map(Command::Print),
        Some(CliCommand::Assess(arguments)) => {
            return transfer::assessing::assess(*arguments).map(Command::Exit).map_err(CliError);
        }
        Some(CliCommand::Warm(arguments)) => {
            return transfer::warming::warm(*arguments).map(Command::Print).map_err(CliError);
        }
        Some(CliCommand::Verify(arguments)) => {
            return transfer::verifying::verify(*arguments).map(Command::Exit).map_err(CliError);
        }
        Some(CliCommand::Cluster(inquiry)) => {
            return cluster_commands::inquire(inquiry).map(Command::Print);
        }
    };
    let host = HostFacts::gather();
    let (settings, notes, file) = merged(flags, &environment::variable)?;
    let mut resolution = resolve::resolve(settings, &host)?;
    resolution.notes.extend(notes);
    let heeded = std::env::vars_os()
        .filter(|(name, _)| environment::variable(&name.to_string_lossy()).is_some());
    resolution.notes.extend(environment::warnings(heeded));
    Ok(if checking { Command::Check(resolution, host) } else { Command::Serve(resolution, file) })
}

/// The settings of flags and file, notes on flags and variables that have no effect, and the file.
type Merged = (Settings, Vec<String>, Option<Box<ConfigFile>>);

fn merged(mut flags: Flags, variables: environment::Variables<'_>) -> Result<Merged, CliError> {
    flags.settings = flags.redis.apply(flags.settings);
    let mut notes = Vec::from_iter(flags.memcached.apply(&mut flags.settings));
    let path = flags.config.or_else(|| environment::config_file(variables));
    let of_file = path.as_deref().map(file::read).transpose()?.unwrap_or_default();
    let overriding = flags.settings.or(environment::read(variables, &of_file, &mut notes)?);
    let settings = overriding.clone().or(of_file);
    let file = path.map(|path| Box::new(ConfigFile::new(path, overriding, settings.clone())));
    Ok((settings, notes, file))
}

fn completions(shell: clap_complete::Shell) -> String {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Cli::command(), "ringlane", &mut script);
    String::from_utf8_lossy(&script).into()
}

/// The commands with which a line begins, such as `ringlane config`, and a hint at those that may follow them.
fn commands_of(arguments: &[OsString]) -> (String, String) {
    let all = Cli::command();
    let (mut command, mut name) = (&all, String::from("ringlane"));
    for word in arguments.iter().skip(1) {
        let Some(next) = command.find_subcommand(word) else { break };
        (command, name) = (next, format!("{name} {}", next.get_name()));
    }
    let names: Vec<&str> = command.get_subcommands().map(|it| it.get_name()).collect();
    let (last, others) = names.split_last().unwrap_or((&"", &[]));
    (name, format!("use {} or {last}", others.join(", ")))
}

/// The sentence about a flag that `command` lacks. clap has found `similar`, which may be empty.
fn unknown_flag(flag: &str, similar: &str, command: &str) -> String {
    let of_memcached = REFUSED.iter().find(|(refused, _)| *refused == flag).map(|(_, fix)| *fix);
    let is_server = matches!(command, "ringlane" | "ringlane serve" | "ringlane check");
    let of_redis = flag.strip_prefix("--").and_then(redis::advice).filter(|_| is_server);
    let shown = values::printable(flag);
    match of_memcached.or(of_redis) {
        Some(fix) => format!("{flag} is not supported: {fix}"),
        None if flag[1..].starts_with(|c: char| c.is_ascii_digit()) => {
            format!("there is no flag {shown}, and values below 0 are not allowed")
        }
        None if similar.is_empty() => {
            format!("there is no flag {shown}: `{command} --help` lists the flags")
        }
        None => format!("there is no flag {shown}: did you mean {similar}?"),
    }
}

/// Turns clap's report into one sentence, or into the text that was asked for.
fn refusal(error: &clap::Error, arguments: &[OsString]) -> Result<Command, CliError> {
    let (command, choices) = commands_of(arguments);
    let text = |kind| match error.get(kind) {
        Some(ContextValue::String(text)) => text.clone(),
        Some(ContextValue::Strings(texts)) => texts.join(", "),
        _ => String::new(),
    };
    let is_configuration = |word: &str| word.ends_with(".conf") || word.ends_with(".toml");
    let has_word = |word: &str| arguments.iter().any(|it| it == word);
    let argument = text(ContextKind::InvalidArg);
    let flag = argument.split([' ', '[', '=']).next().unwrap_or_default();
    let value = text(ContextKind::InvalidValue);
    Err(CliError(match error.kind() {
        ErrorKind::DisplayHelp if command == "ringlane" && has_word("-h") => {
            return Ok(Command::Print(short_help::TEXT.into()));
        }
        ErrorKind::DisplayHelp => return Ok(Command::Print(error.render().to_string())),
        ErrorKind::DisplayVersion => return Ok(Command::Version),
        ErrorKind::UnknownArgument if flag.starts_with('-') => {
            unknown_flag(flag, &text(ContextKind::SuggestedArg), &command)
        }
        // The stray word may be the rest of a password.
        ErrorKind::UnknownArgument | ErrorKind::InvalidSubcommand | ErrorKind::ArgumentConflict
            if arguments.iter().any(|it| it.as_encoded_bytes().starts_with(b"--requirepass")) =>
        {
            "a word is neither a flag nor a command: quote a password that has spaces".into()
        }
        ErrorKind::UnknownArgument | ErrorKind::InvalidSubcommand
            if is_configuration(&argument)
                || is_configuration(&text(ContextKind::InvalidSubcommand)) =>
        {
            "unexpected file argument: pass a configuration file with --config".into()
        }
        ErrorKind::UnknownArgument => format!(
            "{} is neither a flag nor a command: `{command} --help` lists both",
            values::printable(&argument)
        ),
        ErrorKind::InvalidSubcommand => {
            let unknown = values::printable(&text(ContextKind::InvalidSubcommand));
            format!("there is no command {unknown}: {choices}")
        }
        ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand if command == "ringlane init" => {
            format!("`{command}` needs a command: {choices}, or --from with a redis.conf")
        }
        ErrorKind::MissingSubcommand | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => {
            format!("`{command}` needs a command: {choices}")
        }
        ErrorKind::MissingRequiredArgument => {
            format!("{argument} is missing: `{command} --help` shows the usage")
        }
        ErrorKind::InvalidValue if value.is_empty() => {
            format!("{flag} needs a value: `{command} --help` shows which")
        }
        ErrorKind::InvalidValue if text(ContextKind::ValidValue) != "true, false" => {
            let known = text(ContextKind::ValidValue);
            format!("{} is not known: use one of {known}", values::printable(&value))
        }
        ErrorKind::ValueValidation | ErrorKind::InvalidValue => {
            let reason = std::error::Error::source(error)
                .map_or("is neither true nor false: use one of them".into(), |reason| {
                    reason.to_string()
                });
            values::complaint(flag, &value, &reason)
        }
        ErrorKind::ArgumentConflict if command == "ringlane" => {
            "flags follow the command: write `ringlane check --memory 1GiB`".into()
        }
        ErrorKind::InvalidUtf8 => "an argument is not valid UTF-8: encode it as UTF-8".into(),
        _ => error.to_string().lines().next().unwrap_or_default().replace("error: ", ""),
    }))
}

#[cfg(test)]
mod tests {
    use ringlane_config::settings::SettingValue;
    use ringlane_shard::Eviction;

    use super::*;

    fn parse(line: &str) -> Result<Settings, CliError> {
        let words = std::iter::once("ringlane").chain(line.split_whitespace());
        let words: Vec<OsString> = words.map(OsString::from).collect();
        match Cli::try_parse_from(&words) {
            Ok(cli) => merged(
                match cli.command {
                    Some(CliCommand::Serve(flags) | CliCommand::Check(flags)) => flags,
                    None => cli.flags,
                    Some(_) => panic!("a query has no settings"),
                },
                &|_| None,
            )
            .map(|(settings, ..)| settings),
            Err(error) => Err(refusal(&error, &words).expect_err("a refusal")),
        }
    }

    fn complaint(line: &str) -> String {
        let sentence = parse(line).expect_err(line).to_string();
        assert!(!sentence.contains('\n') && !sentence.is_empty(), "one sentence: {sentence}");
        sentence
    }

    #[test]
    fn the_definition_is_consistent() {
        Cli::command().debug_assert();
    }

    #[test]
    fn memcacheds_own_short_flags_work() {
        let line = "-l 127.0.0.1 -p 11299 -m 64 -c 500 -t 2 -I 2m -M -vv -U 0 -u nobody -C -F -A \
                    -X -W -b 512 -R 20 -f 1.08 -n 32 -B auto -o modern -s /tmp/r.sock -a 0770";
        let long = "--listen 127.0.0.1 --port 11299 --memory 64MiB --max-connections 500 --cores 2 \
                    --max-item-size 2MiB --eviction none -v -v --disable-cas --disable-flush-all \
                    --enable-shutdown --disable-dumping --disable-watch --backlog 512 \
                    --unix-socket /tmp/r.sock --unix-mode 770 --user nobody";
        let (short, long) = (parse(line), parse(long));
        let mut short = short.expect("the short flags");
        assert_eq!(short.take("disable-evictions"), [SettingValue::new(true)]);
        let mut long = long.expect("the long flags");
        assert_eq!(long.take("eviction"), [SettingValue::new(Eviction::None)]);
        assert_eq!(short, long);
    }

    #[test]
    fn short_flags_may_be_run_together_and_carry_their_value() {
        let settings = parse("-CFm64 -p11299").expect("valid");
        assert_eq!(settings.clone().take("disable-cas"), [SettingValue::new(true)]);
        assert_eq!(settings, parse("-C -F -m 64 -p 11299").expect("valid"));
    }

    #[test]
    fn of_a_flag_given_twice_the_last_counts_but_addresses_add_up() {
        assert_eq!(parse("-m 64 -m 128"), parse("-m 128"));
        assert_eq!(parse("-l 127.0.0.1 -l ::1"), parse("-l 127.0.0.1,::1"));
    }

    #[test]
    fn serve_is_the_default_command_and_takes_the_same_flags() {
        assert_eq!(parse("serve -m 64"), parse("-m 64"));
        assert_eq!(parse("check -m 64"), parse("-m 64"));
    }

    #[test]
    fn a_refused_value_is_named_with_its_flag_and_the_fix() {
        for (line, words) in [
            ("-m 12x", ["--memory 12x", "64MiB"]),
            ("--memory -5", ["--memory -5", "64MiB"]),
            ("-p 70000", ["--port 70000", "65535"]),
            ("-p http", ["--port http", "65535"]),
            ("-t 0", ["--cores 0", "1"]),
            ("-c -1", ["--max-connections -1", "1"]),
            ("--eviction mru", ["--eviction mru", "lru, none"]),
            ("--cpus 3-1", ["--cpus 3-1", "2-5,8"]),
            ("--log loud", ["--log loud", "warn"]),
            ("--unix-mode 999", ["--unix-mode 999", "700"]),
            ("--busy-poll soon", ["--busy-poll soon", "microseconds"]),
            ("--default-ttl 0", ["--default-ttl 0", "1"]),
            ("--admin 8080", ["--admin 8080", "127.0.0.1:8080"]),
            ("-U 11211", ["--udp-port 11211", "0"]),
            ("--listen 1.2.3.4.5", ["--listen 1.2.3.4.5", "127.0.0.1"]),
        ] {
            let sentence = complaint(line);
            assert!(words.iter().all(|word| sentence.contains(word)), "{line}: {sentence}");
        }
    }

    #[test]
    fn what_does_not_exist_is_named() {
        assert!(complaint("-d").contains("foreground"));
        assert!(complaint("--memry 64").contains("--memory"));
        assert!(complaint("--frobnicate").contains("--frobnicate"));
        assert!(complaint("start").contains("start"));
        assert!(complaint("-m").contains("--memory needs a value"));
        assert!(complaint("-m 64 check").contains("follow the command"));
        assert!(complaint("stop").contains("use serve, check, cluster, "));
        assert!(complaint("config").contains("`ringlane config` needs a command: use get or set"));
        assert!(complaint("get").contains("<KEY> is missing: `ringlane get --help`"));
        assert!(complaint("completions csh").contains("csh is not known: use one of bash, "));
        assert!(complaint("stats --admin a:1 --address a:2").contains("cannot be used with"));
        assert!(complaint("cluster").contains("use status, ring, "));
        assert!(complaint("cluster sttus").contains("no command sttus: use status, ring, "));
        assert!(complaint("cluster ring").contains("<KEY>... is missing"));
        assert!(complaint("--leave-timeout -1s").contains("values below 0 are not allowed"));
        assert!(complaint("--disable-cas=perhaps").contains("--disable-cas perhaps is neither"));
        assert!(complaint("--config /no/such.toml").contains("/no/such.toml"));
    }

    #[test]
    fn help_and_version_are_printed() {
        for (flag, word) in [("-h", "--memory"), ("--help", "--memory")] {
            let printed = read(["ringlane", flag].map(OsString::from)).expect(flag);
            assert!(matches!(printed, Command::Print(text) if text.contains(word)), "{flag}");
        }
        assert!(matches!(read(["ringlane", "-V"].map(OsString::from)), Ok(Command::Version)));
    }

    #[test]
    fn redis_flags_work_or_name_their_counterpart() {
        let redis = "--maxmemory 268435456 --maxmemory-policy allkeys-lru --bind ::1 --dir /x \
                     --maxclients 9 --appendfsync always";
        let own = "-m 256 --eviction lru -l ::1 --snapshot-dir /x -c 9 --fsync always";
        assert_eq!(parse(redis).expect(redis), parse(own).expect(own));
        assert!(complaint("--appendonly yes").contains("--log-dir"));
        assert!(complaint("--daemonize yes").contains("foreground"));
        assert!(complaint("--maxmemory 0").contains("always has a limit"));
        assert!(!complaint("--requirepass two words").contains("words"));
    }

    #[test]
    fn a_configuration_file_as_an_argument_names_the_flag() {
        for line in ["redis.conf", "check /etc/ringlane.toml"] {
            assert!(complaint(line).contains("with --config"), "{line}");
        }
    }
}
