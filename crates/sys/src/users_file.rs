//! Parses the users file, in memcached's or Redis' format or as TOML, and writes it in Redis'
//! format. Also creates and verifies Argon2 password hashes (RFC 9106).

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, Write};
use std::path::Path;

use argon2::{Algorithm, Argon2, Params, PasswordHash, PasswordHasher, PasswordVerifier};
use serde::Deserialize;

use crate::{secret_file, snapshot_directory};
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
    parse_users(path, &secret_file::read(path, FILE_BYTES_MAX)?)
}

/// The users that the file at `path` has with these contents.
fn parse_users(path: &Path, bytes: &[u8]) -> Result<Users, String> {
    if bytes.len() > FILE_BYTES_MAX {
        return Err(format!("is longer than {FILE_BYTES_MAX} bytes"));
    }
    let bytes = secret_file::as_text(bytes)?;
    match is_toml(path) {
        true => parse_toml(&bytes),
        false if is_redis_acl(&bytes) => parse_redis_acl(&bytes),
        false => Users::parse(&bytes).map_err(|error| error.to_string()),
    }
}

fn is_toml(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == "toml")
}

/// Replaces a file in Redis' format, or a missing one, by `users`. A crash leaves the old or the
/// new file.
///
/// # Errors
/// Why they cannot be saved, as the end of a sentence that begins with the file's name.
pub fn save_users(path: &Path, users: &Users) -> Result<(), String> {
    // The other formats cannot hold a password that is known only by its SHA-256 digest.
    let old = secret_file::read_public(path, FILE_BYTES_MAX).unwrap_or_default();
    let old = secret_file::as_text(&old).unwrap_or_default();
    if is_toml(path) || lines_of(&old).next().is_some() && !is_redis_acl(&old) {
        return Err("is not an ACL file with lines of `user NAME RULE...`: edit it instead".into());
    }
    let contents = users.to_redis_acl();
    if parse_users(path, &contents).as_ref() != Ok(users) {
        return Err("could not be read again with these users: it needs at least one, at most \
            1 MiB, no passwords from another format, and no colon in the first name"
            .into());
    }
    // A symbolic link stays, and its target is replaced.
    let target = fs::canonicalize(path).or_else(|_| std::path::absolute(path));
    let outcome = target.and_then(|target| replace(&target, &contents));
    outcome.map_err(|error| format!("cannot be written ({error})"))
}

/// Writes and syncs a file that only this user can read, in place of another.
fn replace(path: &Path, contents: &[u8]) -> io::Result<()> {
    let mut unfinished = path.as_os_str().to_owned();
    unfinished.push(format!(".{}.saving", std::process::id()));
    let _ = fs::remove_file(&unfinished);
    let mut file = snapshot_directory::create(unfinished.as_ref())?;
    let written = file.write_all(contents).and_then(|()| file.sync_all());
    written.and_then(|()| fs::rename(&unfinished, path)).inspect_err(|_| {
        let _ = fs::remove_file(&unfinished);
    })?;
    path.parent().map_or(Ok(()), |directory| fs::File::open(directory)?.sync_all())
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
        let is_argon2 = Algorithm::new(hash.algorithm).is_ok();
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
    let hash =
        Argon2::default().hash_password_with_salt(password, &salt).expect("default parameters");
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

    /// An empty directory for one test.
    fn directory(name: &str) -> std::path::PathBuf {
        let path = std::env::temp_dir().join(format!("ringlane-{name}-{}", std::process::id()));
        let _ = fs::remove_dir_all(&path);
        fs::create_dir(&path).unwrap();
        path
    }

    #[test]
    fn saved_users_are_read_again_through_their_link_and_show_no_password() {
        let directory = directory("saved-users");
        let (link, target) = (directory.join("link"), directory.join("users.acl"));
        fs::write(&target, "user old on nopass\n").unwrap();
        std::os::unix::fs::symlink(&target, &link).unwrap();
        let users = parse_redis_acl(
            b"user app on >gone >abc <gone ~app:* %R~prices &news db=0,3 rate=9 +@all -@admin\n\
              user default off >secret nopass\nuser new\n",
        );
        let users = users.unwrap();
        assert_eq!(save_users(&link, &users), Ok(()));
        assert_eq!(
            fs::read_to_string(&target).unwrap(),
            "user app on #ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad ~app:* \
             %R~prices &news db=0,3 rate=9 +@all -@admin\nuser default off nopass\nuser new off\n"
        );
        assert_eq!(read_users(&link), Ok(users));
        assert_eq!(fs::read_dir(&directory).unwrap().count(), 2);
        fs::remove_dir_all(directory).unwrap();
    }

    #[test]
    fn a_save_that_would_change_the_format_or_the_users_leaves_the_file() {
        let directory = directory("unsaved-users");
        let acl = |text: &str| parse_redis_acl(text.as_bytes()).unwrap();
        for (name, contents, users, why) in [
            ("users.toml", "", acl("user a on"), "is not an ACL file"),
            ("plain", "a:secret\n", acl("user a on"), "is not an ACL file"),
            ("acl", "user a on\n", Users::default(), "could not be read again"),
            ("acl", "user a on\n", Users::parse(b"a:secret").unwrap(), "could not be read again"),
            // The file would give all permissions to a user named `user a`.
            ("acl", "user a on\n", acl("user a:b on"), "could not be read again"),
        ] {
            let path = directory.join(name);
            fs::write(&path, contents).unwrap();
            assert!(save_users(&path, &users).is_err_and(|it| it.starts_with(why)), "{contents}");
            assert_eq!(fs::read_to_string(&path).unwrap(), contents);
        }
        let missing = save_users(&directory.join("missing/acl"), &acl("user a on"));
        assert!(missing.is_err_and(|it| it.starts_with("cannot be written")));
        fs::remove_dir_all(directory).unwrap();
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
