//! Parses the users file, in memcached's or Redis' format or as TOML, and creates and verifies
//! Argon2 password hashes (RFC 9106).

use std::collections::BTreeMap;
use std::path::Path;

use argon2::password_hash::SaltString;
use argon2::{Algorithm, Argon2, Params, PasswordHash, PasswordHasher, PasswordVerifier};
use serde::Deserialize;

use crate::secret_file;
use ringlane_protocol::is_command;
use ringlane_types::users::{Rights, Users};

/// Longest file in bytes.
const FILE_BYTES_MAX: usize = 1 << 20;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct File {
    #[serde(default)]
    users: BTreeMap<String, Entry>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Entry {
    /// Empty for a user who logs in only by certificate.
    #[serde(default)]
    passwords: Vec<String>,
    rules: String,
}

/// Reads users from a file: as TOML if its name ends in `.toml`.
///
/// # Errors
/// Why they cannot be read, as the end of a sentence that begins with the file's name.
pub fn read_users(path: &Path) -> Result<Users, String> {
    let bytes = secret_file::read(path, FILE_BYTES_MAX)?;
    if bytes.len() > FILE_BYTES_MAX {
        return Err(format!("is longer than {FILE_BYTES_MAX} bytes"));
    }
    let bytes = secret_file::as_text(&bytes)?;
    match path.extension().is_some_and(|extension| extension == "toml") {
        true => parse_toml(&bytes),
        false if is_redis_acl(&bytes) => parse_redis_acl(&bytes),
        false => Users::parse(&bytes).map_err(|error| error.to_string()),
    }
}

/// The words of each line that is neither empty nor a comment, with the line's number.
fn lines_of(bytes: &[u8]) -> impl Iterator<Item = (Vec<&[u8]>, usize)> {
    let lines = bytes.split(|&byte| byte == b'\n').map(|line| {
        Vec::from_iter(line.split(u8::is_ascii_whitespace).filter(|word| !word.is_empty()))
    });
    lines.zip(1..).filter(|(words, _)| words.first().is_some_and(|first| !first.starts_with(b"#")))
}

/// Whether a file begins like Redis' `aclfile`, and not with a `user:password` line.
fn is_redis_acl(bytes: &[u8]) -> bool {
    let first = lines_of(bytes).next().unwrap_or_default().0;
    matches!(first[..], [b"user", name, rule, ..] if !name.contains(&b':') && is_first_rule(rule))
}

/// Whether the third word of a line is an ACL rule, rather than the end of a name and a password.
fn is_first_rule(word: &[u8]) -> bool {
    !word.contains(&b':') || b"~%&>".contains(&word[0])
}

/// The users in the contents of Redis' `aclfile`: lines of `user NAME RULE...`.
fn parse_redis_acl(bytes: &[u8]) -> Result<Users, String> {
    let mut users = Users::default();
    for (words, number) in lines_of(bytes) {
        let [b"user", name, rules @ ..] = &words[..] else {
            return Err(format!("is wrong in line {number}: write user NAME RULE..."));
        };
        if users.describe(name).is_some() {
            return Err(format!("is wrong in line {number}: an earlier line has the same user"));
        }
        users.set(name, rules.iter().copied(), is_command).map_err(|why| {
            let why =
                why.replacen("ERR ", "", 1).replacen("Error in ACL SETUSER modifier", "rule", 1);
            format!("is wrong in line {number}: {why}")
        })?;
    }
    Ok(users)
}

/// The users in the contents of a TOML file.
pub fn parse_toml(bytes: &[u8]) -> Result<Users, String> {
    const FORM: &str = "write [users.NAME], then passwords = [\"HASH\"] and rules = \"RULES\"";
    // Not the parser's own message, which may quote a password.
    let file: File = toml::from_slice(bytes).map_err(|error| {
        let before = &bytes[..error.span().map_or(0, |span| span.start)];
        let index = before.iter().filter(|&&byte| byte == b'\n').count();
        let line =
            String::from_utf8_lossy(bytes.split(|&it| it == b'\n').nth(index).unwrap_or(b""));
        let cause = match error.message() {
            missing if missing.starts_with("missing field") => format!(" ({missing})"),
            _ if line.contains(['\u{a0}', '\u{202f}']) => " (it has a non-breaking space)".into(),
            _ if line.contains(['“', '”', '‘', '’']) => {
                " (it has typographic quotes)".into()
            }
            _ => String::new(),
        };
        format!("is wrong in line {}{cause}: {FORM}", index + 1)
    })?;
    if file.users.is_empty() {
        return Err(format!("names no user: {FORM}"));
    }
    let mut users = Users::default();
    for (name, Entry { passwords, rules }) in file.users {
        if !passwords.iter().all(|hash| is_hash(hash)) {
            let fix = "make one with `ringlane hash-password`";
            return Err(format!(
                "has a password of {name:?} that is no Argon2 hash of at most 1 GiB and 16 passes: {fix}"
            ));
        }
        if name.contains(':') {
            return Err(format!(
                "cannot have the user {name:?}: HTTP takes a colon for the end of the name"
            ));
        }
        let mut rights = Rights::NONE;
        for (rule, number) in rules.split_whitespace().zip(1..) {
            let wrong = |why| format!("is wrong in rule {number} of {name:?}: {why}");
            rights.apply(rule, is_command).map_err(wrong)?;
        }
        let added = users.add(name.as_bytes(), rights, passwords);
        added.map_err(|why| format!("cannot have the user {name:?}: {why}"))?;
    }
    Ok(users)
}

fn is_hash(text: &str) -> bool {
    PasswordHash::new(text).is_ok_and(|hash| {
        // Any unauthenticated client can make the node compute this hash.
        let is_affordable = |cost: Params| cost.m_cost() <= 1 << 20 && cost.t_cost() <= 16;
        let is_argon2 = Algorithm::try_from(hash.algorithm).is_ok();
        is_argon2 && hash.hash.is_some() && Params::try_from(&hash).is_ok_and(is_affordable)
    })
}

/// A hash of `password` for the file: Argon2id, 19 MiB, two passes.
///
/// # Errors
/// If the kernel gives no random numbers.
pub fn hash_password(password: &[u8]) -> std::io::Result<String> {
    let mut salt = [0; 16];
    // `getrandom` never returns a partial result for so few bytes.
    rustix::rand::getrandom(&mut salt[..], rustix::rand::GetRandomFlags::empty())?;
    let salt = SaltString::encode_b64(&salt).expect("the recommended length");
    let hash = Argon2::default().hash_password(password, &salt).expect("default parameters");
    Ok(hash.to_string())
}

/// Whether `password` matches `hash`. Takes tens of milliseconds, on purpose.
pub fn verifies(hash: &str, password: &[u8]) -> bool {
    let hash = PasswordHash::new(hash).expect("checked when the file was read");
    Argon2::default().verify_password(password, &hash).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hash_that_would_exhaust_the_node_and_a_name_with_a_colon_are_refused() {
        let parse = |name: &str, cost: &str| {
            let hash = format!("$argon2id$v=19${cost},p=1${0}${0}", "A".repeat(22));
            parse_toml(format!("[users.{name:?}]\npasswords = [{hash:?}]\nrules = \"\"").as_bytes())
        };
        assert!(parse("a", "m=19456,t=2").is_ok());
        for (name, cost) in
            [("a", "m=4000000000,t=2"), ("a", "m=19456,t=1000"), ("a:b", "m=19456,t=2")]
        {
            assert!(parse(name, cost).is_err(), "{name} {cost}");
        }
    }

    #[test]
    fn an_error_names_its_cause_and_no_password() {
        for (text, cause) in [
            ("", "names no user"),
            ("[users.a]\n", "missing field `rules`"),
            ("[users.a]\nrules\u{a0}= \"\"", "line 2 (it has a non-breaking space)"),
            ("[users.a]\nrules = \"\"\npasswords = \"secret\"", "line 3: write"),
        ] {
            let error = parse_toml(text.as_bytes()).expect_err(text);
            assert!(error.contains(cause) && !error.contains("secret"), "{error}");
        }
    }
}
