//! The `ringlane` binary: reads the command line, and runs the server or a tool.

use std::process::ExitCode;

use ringlane::config::{LogFormat, NodeConfig};
use ringlane::server::program;
use ringlane_cli::{Command, Resolution};

fn main() -> ExitCode {
    let outcome = match ringlane_cli::read(std::env::args_os()) {
        Ok(Command::Serve(Resolution { config, later, notes }, file)) => {
            let format = config.log_format;
            let mut config = NodeConfig::from(config);
            config.later = later;
            let outcome = program::serve(config, &notes, file.map(|file| file as _));
            return program::exit_code(outcome, format);
        }
        Ok(Command::Check(it, host)) => program::check(&it.config, &it.notes, &host),
        Ok(Command::Print(text)) => {
            program::print(&text);
            Ok(())
        }
        Ok(Command::Version) => {
            program::print(&ringlane_cli::version::text(ringlane_commit::commit_record!()));
            Ok(())
        }
        Ok(Command::Exit(code)) => return code,
        Err(error) => Err(error.into()),
    };
    program::exit_code(outcome, LogFormat::Text)
}
