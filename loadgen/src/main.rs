//! `ringload` generates load for memcached-compatible servers and measures their cost.
//!
//! It runs one thread per CPU, each with its own io_uring. The load is open-loop by default, so
//! that stalls are not hidden. Values derive from keys, so that wrong replies are detected. The
//! modules are listed in dependency order.

#![deny(unreachable_pub)]

mod args;
mod compare;
mod connection;
mod error;
mod errors;
mod histogram;
mod host;
mod net;
mod objective;
mod phase;
mod plan;
mod random;
mod report;
mod results;
mod run;
mod saturate;
mod schedule;
mod server;
mod source;
mod sweep;
mod tls;
mod units;
mod wire;
mod workload;

use std::process::ExitCode;

use clap::Parser;

use error::Error;

fn main() -> ExitCode {
    let arguments = args::CommandLine::parse();
    let result = match &arguments.command {
        args::LoadCommand::Run(run) => run::run(&run.common),
        args::LoadCommand::Compare(compare) => compare::run(compare),
        args::LoadCommand::Sweep(sweep) => sweep::run(sweep),
        args::LoadCommand::Saturate(saturate) => saturate::run(saturate),
        args::LoadCommand::Populate(run) => run::populate(&run.common),
        args::LoadCommand::Verify(verification) => run::verify(verification),
        args::LoadCommand::Report(report) => report::run(report),
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            eprintln!("ringload: {failure}");
            ExitCode::from(if matches!(failure, Error::WrongReply(_)) { 3 } else { 1 })
        }
    }
}
