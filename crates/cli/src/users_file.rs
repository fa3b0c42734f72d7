//! The file with users and their passwords (`--auth-file`), or a single password in its place (`--requirepass`).

use std::io::{self, IsTerminal};
use std::path::Path;
use std::str::FromStr;

use ringlane_config::AuthFile;
use ringlane_sys::users_file::{hash_password, read_users};
use ringlane_types::users::{PASSWORD_BYTES_MAX, Users};

use super::CliError;

/// The users in a file, read during parsing so that an error names the setting.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UsersFile(pub AuthFile);

impl FromStr for UsersFile {
    type Err = String;
    fn from_str(text: &str) -> Result<Self, String> {
        let path = Path::new(text).to_owned();
        let users = read_users(&path)?;
        Ok(Self(AuthFile { path: Some(path), users }))
    }
}

/// The user `default`, who may do everything, with the hash of its password. Anything is read as one, since a refusal
/// would repeat it: it is `None` if it cannot be used.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OnlyPassword(Option<Users>);

impl FromStr for OnlyPassword {
    type Err = String;
    fn from_str(text: &str) -> Result<Self, String> {
        let users = Users::parse(format!("default:{text}").as_bytes());
        Ok(Self(users.ok().filter(|_| !text.contains(['\r', '\n']))))
    }
}

/// Who may log in; `None` if nobody has to.
pub(super) fn resolve(
    file: Option<&UsersFile>,
    password: Option<&OnlyPassword>,
) -> Result<Option<AuthFile>, CliError> {
    match (file, password) {
        (file, None) => Ok(file.map(|file| file.0.clone())),
        (None, Some(OnlyPassword(Some(users)))) => {
            Ok(Some(AuthFile { path: None, users: users.clone() }))
        }
        (None, Some(OnlyPassword(None))) => Err(CliError(format!(
            "give --requirepass one line of 1 to {PASSWORD_BYTES_MAX} bytes, or leave it out"
        ))),
        (Some(_), Some(_)) => Err(CliError(
            "leave out --requirepass, and give the user default its password in --auth-file".into(),
        )),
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
