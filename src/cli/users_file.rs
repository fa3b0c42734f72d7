//! The file with users and their passwords (`--auth-file`).

use std::io::{self, IsTerminal};
use std::path::Path;
use std::str::FromStr;

use ringlane::config::AuthFile;
use ringlane::server::users_file::{hash_password, read_users};
use ringlane_types::users::PASSWORD_BYTES_MAX;

use super::CliError;

/// The users in a file, read during parsing so that an error names the setting.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UsersFile(pub AuthFile);

impl FromStr for UsersFile {
    type Err = String;
    fn from_str(text: &str) -> Result<Self, String> {
        let path = Path::new(text).to_owned();
        let users = read_users(&path)?;
        Ok(Self(AuthFile { path, users }))
    }
}

/// `ringlane hash-password`: the hash of the first line of standard input. Arguments are visible to other users.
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
