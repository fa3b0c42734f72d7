//! `ringlane hash-password`: prints a salted hash of a password read from standard input.

use std::io::{self, IsTerminal};

use ringlane_sys::users_file::hash_password;
use ringlane_types::users::PASSWORD_BYTES_MAX;

use super::CliError;

/// The hash of the first line of standard input. An argument would be visible to other users.
pub fn hash_of_input() -> Result<String, CliError> {
    if io::stdin().is_terminal() {
        eprint!("password (shown as it is typed): ");
    }
    let line = io::stdin().lines().next().and_then(Result::ok);
    let Some(password) = line.filter(|line| (1..=PASSWORD_BYTES_MAX).contains(&line.len())) else {
        return Err(CliError(format!(
            "give a line of 1 to {PASSWORD_BYTES_MAX} bytes on standard input"
        )));
    };
    let hash = hash_password(password.as_bytes());
    Ok(hash.map_err(|error| CliError(format!("cannot get a random salt: {error}")))? + "\n")
}
