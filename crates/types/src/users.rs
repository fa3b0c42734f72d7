//! A node's users, with their passwords and ACL permissions.
//!
//! A password is kept as a fast hash, and hashes are compared in constant time. A users file may
//! hold slow hashes instead, which protect guessable passwords from an attacker that has read the
//! file. Such a password is verified once, outside the cores, and is then recognised by its fast
//! hash, so a pool of a thousand connections costs no more to verify than one connection.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use sha2::{Digest, Sha256};

/// The user of a client that names none, as in Redis.
pub const DEFAULT_USER: &[u8] = b"default";
/// Stands for the default user in an AUTH that names no user, on a connection that has not had to
/// log in.
pub const IMPLIED_USER: &[u8] = b"";

/// Maximum name and password lengths in bytes: the sizes that every protocol accepts from an
/// unauthenticated client.
pub const NAME_BYTES_MAX: usize = 255;
/// See [`NAME_BYTES_MAX`].
pub const PASSWORD_BYTES_MAX: usize = 1024;

/// Maximum passwords per user, from rules or slow hashes.
const PASSWORDS_MAX: usize = 8;
/// Maximum users, beyond which no command creates another.
const USERS_MAX: usize = 1024;

/// The user name and password that a client logs in with.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Credentials<'b> {
    /// The name of a user.
    pub user: &'b [u8],
    /// The user's password.
    pub password: &'b [u8],
}

impl fmt::Debug for Credentials<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Credentials({}, ..)", self.user.escape_ascii())
    }
}

impl<'b> Credentials<'b> {
    /// Parses `USER:PASSWORD`, as in HTTP basic authentication, or the default user's password.
    pub fn of_login(login: &'b [u8]) -> Self {
        match login.iter().position(|&byte| byte == b':') {
            Some(colon) => Self { user: &login[..colon], password: &login[colon + 1..] },
            None => Self { user: DEFAULT_USER, password: login },
        }
    }

    /// Returns the form in which the credentials are kept while they await verification.
    pub fn attempt(&self) -> Attempt {
        let user = &self.user[..self.user.len().min(NAME_BYTES_MAX + 1)];
        Attempt { user: user.into(), hash: self.hash() }
    }

    fn hash(&self) -> blake3::Hash {
        fast_hash(self.user, &Sha256::digest(self.password).into())
    }
}

/// The fast hash of a password with this SHA-256 digest, by which Redis' ACL rules can name it.
fn fast_hash(user: &[u8], digest: &[u8; 32]) -> blake3::Hash {
    let mut hasher = blake3::Hasher::new_derive_key("ringlane login 2");
    hasher.update(digest);
    hasher.update(user);
    hasher.finalize()
}

/// Parses a SHA-256 digest from 64 lower-case hexadecimal digits.
fn parse_digest(digits: &[u8]) -> Option<[u8; 32]> {
    let value = |digit: &u8| b"0123456789abcdef".iter().position(|it| it == digit);
    let byte = |pair: &[u8]| Some((value(&pair[0])? << 4 | value(pair.get(1)?)?) as u8);
    digits.chunks(2).map(byte).collect::<Option<Vec<u8>>>()?.try_into().ok()
}

/// The SHA-256 digest of the password that a rule names. `None` if its digits are invalid.
fn digest_of_rule(rule: &[u8]) -> Option<[u8; 32]> {
    match rule {
        [b'#' | b'!', digits @ ..] => parse_digest(digits),
        _ => Some(Sha256::digest(rule.get(1..).unwrap_or_default()).into()),
    }
}

/// Credentials without the password itself.
#[derive(Clone, PartialEq, Eq)]
pub struct Attempt {
    /// The name that was given.
    pub user: Box<[u8]>,
    hash: blake3::Hash,
}

/// A user.
#[derive(Debug, PartialEq, Eq)]
pub struct User {
    /// The name.
    pub name: Box<[u8]>,
    rights: Arc<Rights>,
    is_limited: bool,
}

impl User {
    /// A user with these rights.
    pub fn new(name: &[u8], rights: Arc<Rights>) -> Arc<Self> {
        Arc::new(Self { name: name.into(), is_limited: !rights.are_unlimited(), rights })
    }

    /// The user's permissions.
    pub fn rights(&self) -> &Rights {
        &self.rights
    }

    /// The user's permissions, unless they are unlimited.
    #[inline]
    pub fn limited_rights(&self) -> Option<&Rights> {
        self.is_limited.then_some(&self.rights)
    }
}

/// All users of a node.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Users {
    accounts: BTreeMap<Box<[u8]>, Account>,
    /// An arbitrary slow hash, verified when there is no other hash to verify, so that timing does
    /// not reveal which users exist.
    decoy: Option<Arc<str>>,
    /// Slow hashes whose passwords have been presented.
    learned: Vec<(Attempt, Arc<str>)>,
}

#[derive(Clone, PartialEq, Eq)]
struct Account {
    user: Arc<User>,
    is_enabled: bool,
    /// `nopass`: any password is accepted.
    is_open: bool,
    /// A user may have several passwords, so that clients can change theirs one by one.
    fast_hashes: Vec<blake3::Hash>,
    /// The SHA-256 digests of the passwords that rules have added, for `ACL SAVE`.
    digests: Vec<[u8; 32]>,
    /// The slow hashes of passwords that no client has presented yet, in the PHC string format.
    slow_hashes: Vec<Arc<str>>,
}

impl Account {
    fn new(name: &[u8], rights: Arc<Rights>, is_enabled: bool) -> Self {
        let user = User::new(name, rights);
        let (fast_hashes, digests, slow_hashes) = Default::default();
        Self { user, is_enabled, is_open: false, fast_hashes, digests, slow_hashes }
    }

    /// Applies a rule of `ACL SETUSER` to the account, or to its future `rights`.
    fn apply(
        &mut self,
        rule: &[u8],
        rights: &mut Rights,
        is_command: fn(&str) -> bool,
    ) -> Result<(), &'static str> {
        if rule.len() > PASSWORD_BYTES_MAX + 1 {
            return Err("it is too long");
        }
        let digest = digest_of_rule(rule)
            .ok_or("a password hash has exactly 64 lower-case hexadecimal digits")?;
        let password = fast_hash(&self.user.name, &digest);
        match &rule.to_ascii_lowercase()[..] {
            b"on" => self.is_enabled = true,
            b"off" => self.is_enabled = false,
            // RESTORE always validates its payload, and a user has no selectors.
            b"sanitize-payload" | b"skip-sanitize-payload" | b"clearselectors" => {}
            [b'>' | b'#', ..] if self.fast_hashes.contains(&password) => {}
            [b'>' | b'#', ..] if self.fast_hashes.len() >= PASSWORDS_MAX => {
                return Err("too many passwords");
            }
            [b'>' | b'#', _, ..] => {
                self.fast_hashes.push(password);
                self.digests.push(digest);
                self.is_open = false;
            }
            [b'<' | b'!', ..] if !self.slow_hashes.is_empty() => {
                return Err(
                    "a hash of the file may be of the same password: resetpass removes all",
                );
            }
            [b'<' | b'!', ..] if !self.fast_hashes.contains(&password) => {
                return Err("no such password has been used: resetpass removes all");
            }
            [b'<' | b'!', ..] => {
                self.fast_hashes.retain(|known| *known != password);
                self.digests.retain(|known| *known != digest);
            }
            word @ (b"resetpass" | b"nopass") => {
                (self.fast_hashes, self.digests, self.slow_hashes) = Default::default();
                self.is_open = word == b"nopass";
            }
            b"reset" => {
                *rights = Rights::NONE;
                *self = Self::new(&self.user.name, Arc::new(Rights::NONE), false);
            }
            _ => rights.apply(std::str::from_utf8(rule).or(Err("Syntax error"))?, is_command)?,
        }
        Ok(())
    }
}

/// Checks that a user can have this name.
///
/// # Errors
/// What a name is like.
pub fn check_name(name: &[u8]) -> Result<(), &'static str> {
    let is_odd = |byte: &u8| *byte == b' ' || byte.is_ascii_control();
    match (1..=NAME_BYTES_MAX).contains(&name.len()) && !name.iter().any(is_odd) {
        true => Ok(()),
        false => Err("a name has 1 to 255 bytes and no spaces"),
    }
}

impl fmt::Debug for Users {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Users({})", self.count())
    }
}

/// Why a list of users cannot be used. The line counts from 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UsersError {
    /// There is no user in it.
    Empty,
    /// No colon, or nothing before or after it.
    Malformed(usize),
    /// A name or password that is too long.
    TooLong(usize),
}

impl fmt::Display for UsersError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Empty => write!(f, "names no user: write lines of the form user:password"),
            Self::Malformed(line) => write!(f, "line {line} is not of the form user:password"),
            Self::TooLong(line) => write!(
                f,
                "line {line} is too long: a name has at most {NAME_BYTES_MAX} bytes, a password \
                 {PASSWORD_BYTES_MAX}"
            ),
        }
    }
}

impl Users {
    /// Parses a file in the format of memcached's `--auth-file`: lines of `user:password`. Empty
    /// lines and lines that begin with `#` are ignored. The users get all permissions.
    ///
    /// Trailing blanks may or may not be part of the password, so both forms are accepted.
    ///
    /// # Errors
    /// The first invalid line.
    pub fn parse(file: &[u8]) -> Result<Self, UsersError> {
        let (mut users, everything) = (Self::default(), Arc::new(Rights::all()));
        for (line, number) in file.split(|&byte| byte == b'\n').zip(1..) {
            let line = line.strip_suffix(b"\r").unwrap_or(line).trim_ascii_start();
            if line.is_empty() || line.starts_with(b"#") {
                continue;
            }
            let colon = memchr::memchr(b':', line).ok_or(UsersError::Malformed(number))?;
            let (user, password) = (&line[..colon], &line[colon + 1..]);
            if user.is_empty() || password.trim_ascii_end().is_empty() {
                return Err(UsersError::Malformed(number));
            }
            if user.len() > NAME_BYTES_MAX || password.len() > PASSWORD_BYTES_MAX {
                return Err(UsersError::TooLong(number));
            }
            users.add_password(Credentials { user, password }, &everything);
            if password.trim_ascii_end() != password {
                let password = password.trim_ascii_end();
                users.add_password(Credentials { user, password }, &everything);
            }
        }
        if users.accounts.is_empty() { Err(UsersError::Empty) } else { Ok(users) }
    }

    /// Only the default user, with exactly this password. `None` if it is empty or too long.
    pub fn with_default(password: &[u8]) -> Option<Self> {
        let mut users = Self::default();
        users.add_password(Credentials { user: DEFAULT_USER, password }, &Arc::new(Rights::all()));
        users.accounts.get_mut(DEFAULT_USER)?.digests.push(Sha256::digest(password).into());
        (1..=PASSWORD_BYTES_MAX).contains(&password.len()).then_some(users)
    }

    /// Only the default user, with all permissions and no password.
    pub fn open() -> Self {
        let account = Account::new(DEFAULT_USER, Arc::new(Rights::all()), true);
        let mut users = Self::default();
        users.accounts.insert(DEFAULT_USER.into(), Account { is_open: true, ..account });
        users
    }

    /// The default user, if it is enabled and needs no password.
    pub fn open_default(&self) -> Option<&Arc<User>> {
        self.accounts.get(DEFAULT_USER).filter(|it| it.is_enabled && it.is_open).map(|it| &it.user)
    }

    fn add_password(&mut self, login: Credentials<'_>, rights: &Arc<Rights>) {
        let new = || Account::new(login.user, Arc::clone(rights), true);
        self.accounts.entry(login.user.into()).or_insert_with(new).fast_hashes.push(login.hash());
    }

    /// Adds a user whose passwords are known by slow hashes.
    ///
    /// # Errors
    /// The name is invalid, or there are too many passwords.
    pub fn add(
        &mut self,
        name: &[u8],
        rights: Rights,
        slow_hashes: Vec<String>,
    ) -> Result<(), &'static str> {
        check_name(name)?;
        if slow_hashes.len() > PASSWORDS_MAX {
            return Err("a user has at most 8 passwords");
        }
        let mut account = Account::new(name, rights.into(), true);
        account.slow_hashes = slow_hashes.into_iter().map(Arc::from).collect();
        self.decoy = self.decoy.take().or(account.slow_hashes.first().cloned());
        self.accounts.insert(name.into(), account);
        Ok(())
    }

    /// Applies all rules of `ACL SETUSER` to a user, or none. A new one is disabled and may do nothing.
    ///
    /// # Errors
    /// An error for the client. It gives the number of a wrong rule, since the rule may be a password.
    pub fn set<'r>(
        &mut self,
        name: &[u8],
        rules: impl Iterator<Item = &'r [u8]>,
        is_command: fn(&str) -> bool,
    ) -> Result<(), String> {
        check_name(name).map_err(|why| format!("ERR {why}"))?;
        let mut account = match self.accounts.get(name) {
            Some(account) => account.clone(),
            None if self.count() < USERS_MAX => Account::new(name, Arc::new(Rights::NONE), false),
            None => return Err(format!("ERR users beyond {USERS_MAX} come from the file only")),
        };
        let mut rights = account.user.rights().clone();
        for (rule, number) in rules.zip(1..) {
            let wrong = |why| format!("ERR Error in ACL SETUSER modifier {number}: {why}");
            account.apply(rule, &mut rights, is_command).map_err(wrong)?;
        }
        account.user = User::new(name, rights.into());
        self.accounts.insert(name.into(), account);
        Ok(())
    }

    /// Removes a user; false if there is none of this name.
    pub fn remove(&mut self, name: &[u8]) -> bool {
        self.accounts.remove(name).is_some()
    }

    /// Number of users.
    pub fn count(&self) -> usize {
        self.accounts.len()
    }

    /// Returns the user names, in order.
    pub fn names(&self) -> impl ExactSizeIterator<Item = &[u8]> {
        self.accounts.keys().map(|name| &**name)
    }

    /// A user, with the flags that `ACL GETUSER` shows.
    pub fn describe(&self, name: &[u8]) -> Option<(&User, Vec<&'static str>)> {
        let Account { user, is_enabled, is_open, .. } = self.accounts.get(name)?;
        let state = if *is_enabled { "on" } else { "off" };
        Some((user, [state].into_iter().chain(is_open.then_some("nopass")).collect()))
    }

    /// The SHA-256 digests of the passwords that rules or `--requirepass` have given a user, in hexadecimal.
    pub fn password_digests(&self, name: &[u8]) -> Vec<String> {
        let digests = self.accounts.get(name).into_iter().flat_map(|account| &account.digests);
        digests.map(|digest| digest.map(|byte| format!("{byte:02x}")).concat()).collect()
    }

    /// Returns each user as a line of `ACL LIST`. It lacks the passwords that no rule has added.
    pub fn descriptions(&self) -> impl ExactSizeIterator<Item = String> {
        self.accounts.values().map(|it| String::from_utf8_lossy(&self.line_of(it)).into())
    }

    /// The users as Redis' `aclfile`. It lacks the passwords that no rule has added.
    pub fn to_redis_acl(&self) -> Vec<u8> {
        self.accounts.values().flat_map(|it| [self.line_of(it), b"\n".into()]).flatten().collect()
    }

    fn line_of(&self, Account { user, is_enabled, is_open, .. }: &Account) -> Vec<u8> {
        let mut rules = String::from(if *is_enabled { " on" } else { " off" });
        rules.extend(is_open.then_some(" nopass"));
        rules.extend(self.password_digests(&user.name).iter().flat_map(|digest| [" #", digest]));
        [b"user ", &*user.name, rules.as_bytes(), user.rights.to_string().as_bytes()].concat()
    }

    /// Returns the enabled user with this name, for a client that has authenticated by other means.
    pub fn named(&self, name: &[u8]) -> Option<&Arc<User>> {
        self.enabled(name).map(|account| &account.user)
    }

    /// Returns the user if the attempt matches one of its fast hashes.
    fn find(&self, attempt: &Attempt) -> Option<&Arc<User>> {
        let account = self.enabled(&attempt.user)?;
        (account.is_open || account.fast_hashes.contains(&attempt.hash)).then_some(&account.user)
    }

    /// The slow hashes with which an unknown password is compared.
    fn slow_hashes(&self, name: &[u8]) -> Vec<Arc<str>> {
        let own = self.enabled(name).map(|account| account.slow_hashes.clone());
        own.filter(|own| !own.is_empty()).unwrap_or_else(|| self.decoy.iter().cloned().collect())
    }

    /// Records that an attempt matches `slow_hash`. Returns false if its user lacks that hash.
    fn learn(&mut self, attempt: &Attempt, slow_hash: &str) -> bool {
        let Some(account) = self.accounts.get_mut(&attempt.user) else { return false };
        let Some(at) = account.slow_hashes.iter().position(|own| **own == *slow_hash) else {
            return false;
        };
        self.learned.push((attempt.clone(), account.slow_hashes.remove(at)));
        account.fast_hashes.push(attempt.hash);
        true
    }

    fn enabled(&self, name: &[u8]) -> Option<&Account> {
        self.accounts.get(name).filter(|account| account.is_enabled)
    }
}

mod logins;
mod parts;
mod rights;

pub use logins::{
    LoginRefusal, Logins, Verification, WRONG_LOGINS_MAX, WRONG_LOGINS_SPAN, network,
};
pub use parts::UserPart;
pub use rights::{Denial, KeyUse, Rights};

#[cfg(test)]
mod tests {
    use super::*;

    fn find(users: &Users, user: &str, password: &str) -> bool {
        let credentials = Credentials { user: user.as_bytes(), password: password.as_bytes() };
        let found = users.find(&credentials.attempt());
        assert!(found.is_none_or(|found| *found.name == *user.as_bytes()));
        found.is_some()
    }

    #[test]
    fn who_is_in_the_file_is_found_by_name_and_whole_password() {
        let users = Users::parse(b"alice:secret\r\nbob:pa ss\n\ncarol:x:y\nbob:new").unwrap();
        for (user, password) in
            [("alice", "secret"), ("bob", "pa ss"), ("carol", "x:y"), ("bob", "new")]
        {
            assert!(find(&users, user, password), "{user}");
        }
        for (user, password) in [
            ("alice", "secre"),
            ("alice", "secret\r"),
            ("alice", ""),
            ("alic", "esecret"),
            ("carol", "x"),
            ("bob", "secret"),
            ("nobody", "secret"),
            ("", ""),
        ] {
            assert!(!find(&users, user, password), "{user}:{password}");
        }
    }

    #[test]
    fn a_wrong_file_is_refused_with_its_first_wrong_line() {
        let long = format!("a:b\n{}:c", "a".repeat(NAME_BYTES_MAX + 1));
        for (file, error) in [
            ("", UsersError::Empty),
            ("\n\r\n", UsersError::Empty),
            ("a:b\nc", UsersError::Malformed(2)),
            (":b", UsersError::Malformed(1)),
            ("a:", UsersError::Malformed(1)),
            (&long, UsersError::TooLong(2)),
        ] {
            assert_eq!(Users::parse(file.as_bytes()), Err(error), "{file}");
        }
    }

    #[test]
    fn nothing_prints_a_password() {
        let users = Users::parse(b"alice:secret").unwrap();
        let credentials = Credentials { user: b"alice", password: b"secret" };
        let shown = format!("{users:?} {credentials:?} {:?}", users.find(&credentials.attempt()));
        assert!(shown.contains("alice") && !shown.contains("secret"), "{shown}");
    }
}
