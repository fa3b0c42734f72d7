//! Skips a test whose requirement is missing: a tool, a reference server or a privilege.
//!
//! Every skip is written to the process's stderr, bypassing the test runner's capture, and is
//! appended to `target/skipped-tests.txt`.

use std::fmt::{Arguments, Display};
use std::fs::{self, File};
use std::io::Write;
use std::panic::Location;
use std::process::Command;

use crate::paths::target;

/// The exit code with which a script reports a missing requirement.
const SCRIPT_SKIPPED: i32 = 77;

/// Evaluates to the value of a [`Requirement`] that is met. Otherwise fails the test if
/// `RINGLANE_REQUIRE=all` is set, or lists the skip and returns from the function with `()` or
/// `None`. The message names what is needed.
///
/// ```text
/// require!(has_tool("strace"), "strace");
/// let output = require!(Command::new("curl").arg(url).output(), "curl");
/// ```
#[macro_export]
macro_rules! require {
    ($requirement:expr, $($needed:tt)+) => {
        match $crate::requirements::check($requirement, true, format_args!($($needed)+)) {
            Some(value) => value,
            None => return Default::default(),
        }
    };
}

/// Like [`require!`], but the test never fails. Only for what CI cannot install or enable.
#[macro_export]
macro_rules! skip_unless {
    ($requirement:expr, $($needed:tt)+) => {
        match $crate::requirements::check($requirement, false, format_args!($($needed)+)) {
            Some(value) => value,
            None => return Default::default(),
        }
    };
}

/// A condition of [`require!`]: a `bool`, an `Option` or a `Result`.
pub trait Requirement {
    /// What the test continues with.
    type Value;

    /// The value, or the reason why there is none. The reason may be empty.
    fn into_result(self) -> Result<Self::Value, String>;
}

impl Requirement for bool {
    type Value = ();

    fn into_result(self) -> Result<(), String> {
        self.then_some(()).into_result()
    }
}

impl<T> Requirement for Option<T> {
    type Value = T;

    fn into_result(self) -> Result<T, String> {
        self.ok_or_else(String::new)
    }
}

impl<T, E: Display> Requirement for Result<T, E> {
    type Value = T;

    fn into_result(self) -> Result<T, String> {
        self.map_err(|error| format!(" ({})", error.to_string().trim().replace('\n', "; ")))
    }
}

/// The implementation of [`require!`] and [`skip_unless!`].
#[doc(hidden)]
#[track_caller]
pub fn check<R: Requirement>(
    requirement: R,
    is_required_in_ci: bool,
    needed: Arguments<'_>,
) -> Option<R::Value> {
    let reason = match requirement.into_result() {
        Ok(value) => return Some(value),
        Err(reason) => reason,
    };
    let fails = is_required_in_ci && std::env::var("RINGLANE_REQUIRE").as_deref() == Ok("all");
    assert!(!fails, "RINGLANE_REQUIRE=all is set, and the test needs {needed}{reason}");
    let (thread, place) = (std::thread::current(), Location::caller());
    let test = thread.name().filter(|name| *name != "main").map_or(place.to_string(), Into::into);
    let line = format!("SKIPPED: {test} needs {needed}{reason}\n");
    std::io::stderr().write_all(line.as_bytes()).expect("stderr is writable");
    fs::create_dir_all(target())
        .and_then(|()| {
            File::options().append(true).create(true).open(target().join("skipped-tests.txt"))
        })
        .and_then(|mut list| list.write_all(line.as_bytes()))
        .expect("the target directory is writable");
    None
}

/// Whether a directory of `PATH` contains the program.
pub fn has_tool(name: &str) -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&path).any(|directory| directory.join(name).is_file())
}

/// Runs a test script, which must succeed. Returns an error for [`require!`] if the interpreter is
/// missing, if the script exits with code 77, or if it prints a `SKIPPED: ` line for one of its
/// parts.
#[track_caller]
pub fn run_script(script: &mut Command) -> Result<(), String> {
    crate::cpu::take_slot();
    let interpreter = script.get_program().display().to_string();
    let output = script.output().map_err(|error| format!("{interpreter}: {error}"))?;
    let printed = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    let skipped: Vec<_> = printed.lines().filter_map(|it| it.strip_prefix("SKIPPED: ")).collect();
    let is_skipped = output.status.code() == Some(SCRIPT_SKIPPED);
    assert!(is_skipped || output.status.success(), "{script:?}: {}\n{printed}", output.status);
    print!("{printed}");
    if is_skipped || !skipped.is_empty() { Err(skipped.join("; ")) } else { Ok(()) }
}
