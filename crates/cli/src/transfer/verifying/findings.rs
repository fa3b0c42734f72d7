//! Counts the results of a comparison, and names on standard output what is not equal.

use std::collections::BTreeMap;
use std::fmt;
use std::io::{self, Write};
use std::process::ExitCode;

use super::digest::Outcome;
use crate::transfer::tally::NAMED_MAX;
use ringlane_config::values::printable;

/// The exit code if nothing is known to differ, but something could not be compared.
const INCOMPLETE: u8 = 2;
const NOT_COMPARED: &str = "not compared";

/// The results so far. Its text is the summary.
#[derive(Default)]
pub(super) struct Findings {
    pub(super) equal_keys: u64,
    pub(super) equal_libraries: u64,
    /// Keys that have expired or were deleted between their listing and their comparison.
    pub(super) gone_keys: u64,
    /// The number of each kind of difference.
    differences: BTreeMap<&'static str, u64>,
    not_compared: u64,
}

impl Findings {
    /// Records the final outcome for the key or library `name`, unless it is equal.
    pub(super) fn record(&mut self, name: impl fmt::Display, outcome: Outcome) {
        let (count, text) = match outcome {
            Outcome::Equal => return,
            Outcome::Different(kind, details) => {
                (self.differences.entry(kind).or_default(), format!("{kind}{details}"))
            }
            Outcome::Unknown(why) => {
                (&mut self.not_compared, format!("{NOT_COMPARED}: {}", printable(&why)))
            }
        };
        *count += 1;
        if *count <= NAMED_MAX {
            let rest = if *count == NAMED_MAX { " (more of these are only counted)" } else { "" };
            say(format_args!("{name}: {text}{rest}"));
        }
    }

    /// Records a reason for which the comparison may have missed keys.
    pub(super) fn record_gap(&mut self, gap: &str) {
        self.not_compared += 1;
        say(format_args!("{NOT_COMPARED}: {gap}"));
    }

    /// Prints the verdict and the summary.
    pub(super) fn conclude(&self) -> ExitCode {
        let (verdict, code) = match (self.differences.is_empty(), self.not_compared) {
            (false, _) => ("the node differs from the source", ExitCode::FAILURE),
            (true, 0) => ("the node equals the source", ExitCode::SUCCESS),
            (true, _) => ("the comparison is incomplete", INCOMPLETE.into()),
        };
        say(format_args!("{verdict}: {self}"));
        code
    }
}

/// Prints a line. If its reader has gone, the exit code still has the result.
fn say(line: fmt::Arguments<'_>) {
    let _ = writeln!(io::stdout(), "{line}");
}

impl fmt::Display for Findings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} keys and {} libraries equal", self.equal_keys, self.equal_libraries)?;
        let others = [(NOT_COMPARED, self.not_compared), ("gone meanwhile", self.gone_keys)];
        let all = self.differences.iter().map(|(kind, count)| (*kind, *count)).chain(others);
        all.filter(|(_, count)| *count > 0).try_for_each(|(kind, n)| write!(f, ", {n} {kind}"))
    }
}
