//! A user's permissions, written as Redis ACL rules and applied to the commands of every protocol.
//!
//! One rule is stricter than in Redis: a command that lists, counts or removes all keys needs
//! access to all keys, so that users with separate key prefixes cannot see or harm each other.
//!
//! Rejected alternative: write-only keys (`%W~`), since too many writes return the data that they
//! found.

use std::fmt;
use std::num::NonZeroU32;

use crate::command::Categories;
use crate::glob::Pattern;
use crate::key::{Database, Databases};

/// Maximum rules per user, and bytes per rule: each request may be compared with all rules.
const RULES_MAX: usize = 64;
const RULE_BYTES_MAX: usize = 128;
/// Maximum patterns with several stars: each searches the whole name, however long it is.
const SEARCHES_MAX: usize = 4;

/// The rights of a user.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rights {
    /// The command rules. The last rule that matches a command decides whether it is allowed.
    commands: Vec<(Commands, bool)>,
    keys: Vec<(Names, KeyUse)>,
    channels: Vec<Names>,
    databases: Databases,
    /// Maximum connections to one node that are logged in as the user. Further logins are refused.
    pub connections_max: Option<NonZeroU32>,
    /// Maximum requests per second to one node, counting each key as one. Further requests wait.
    pub rate_max: Option<NonZeroU32>,
}

/// What is done with a key. The right to write includes the right to read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum KeyUse {
    /// The key is read.
    Read,
    /// The key may be changed.
    Write,
}

/// The permission that a user lacks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Denial {
    /// The command.
    Command,
    /// One of the command's keys.
    Key,
    /// One of the command's channels.
    Channel,
    /// The command's database.
    Database,
}

/// The commands that a rule concerns.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Commands {
    All,
    Category(Categories),
    /// One command, with its subcommands.
    Named(String),
}

/// A key or channel pattern, as written and compiled.
#[derive(Clone, Debug)]
struct Names(String, Pattern);

impl Rights {
    /// The permissions of a new user: no command, key or channel, in any database.
    pub const NONE: Self = Self {
        commands: Vec::new(),
        keys: Vec::new(),
        channels: Vec::new(),
        databases: Databases::ALL,
        connections_max: None,
        rate_max: None,
    };

    /// Returns unlimited permissions.
    pub fn all() -> Self {
        let mut rights = Self::NONE;
        for rule in ["+@all", "~*", "&*"] {
            rights.apply(rule, |_| false).expect("a valid rule");
        }
        rights
    }

    /// The rights that another node has displayed as `rules`; `None` if those are malformed.
    pub fn of_rules(rules: &str) -> Option<Self> {
        let mut rights = Self::NONE;
        rules.split_whitespace().try_for_each(|rule| rights.apply(rule, |_| true)).ok()?;
        Some(rights)
    }

    /// Whether these permissions have all the `former` rules for keys, channels and databases, or `*`.
    pub fn keep_names_of(&self, former: &Self) -> bool {
        let has_keys = |(names, wanted): &(Names, KeyUse)| {
            self.keys_for(*wanted).any(|given| given == names || given.0 == "*")
        };
        former.keys.iter().all(has_keys)
            && former.channels.iter().all(|it| self.check_channel_pattern(it.0.as_bytes()).is_ok())
            && self.check_databases(former.databases).is_ok()
    }

    /// Adds a rule. `is_command` recognises the names of commands.
    ///
    /// # Errors
    /// The reason why the rule is invalid. The permissions must then be discarded.
    pub fn apply(&mut self, rule: &str, is_command: fn(&str) -> bool) -> Result<(), &'static str> {
        if rule.len() > RULE_BYTES_MAX || rule.contains(char::is_whitespace) {
            return Err("a rule has at most 128 bytes and no spaces");
        }
        let sign = rule.find(['+', '-', '~', '&', '=']).map_or(rule.len(), |at| at + 1);
        match (rule[..sign].to_ascii_lowercase().as_str(), &rule[sign..]) {
            ("+", name) => self.decide(Commands::named(name, is_command)?, true),
            ("-", name) => self.decide(Commands::named(name, is_command)?, false),
            ("allcommands", _) => self.decide(Commands::All, true),
            ("nocommands", _) => self.decide(Commands::All, false),
            ("~" | "%rw~", text) => add_once(&mut self.keys, (Names::new(text)?, KeyUse::Write)),
            ("%r~", text) => add_once(&mut self.keys, (Names::new(text)?, KeyUse::Read)),
            ("%w~", _) => return Err("who may write a key may read it: use ~"),
            ("allkeys", _) => self.keys = vec![(Names::new("*")?, KeyUse::Write)],
            ("resetkeys", _) => self.keys.clear(),
            ("&", text) => add_once(&mut self.channels, Names::new(text)?),
            ("allchannels", _) => self.channels = vec![Names::new("*")?],
            ("resetchannels", _) => self.channels.clear(),
            ("db=", list) => self.databases = databases(list).ok_or("databases are 0 to 15")?,
            ("alldbs", _) => self.databases = Databases::ALL,
            ("connections=", count) => self.connections_max = limit(count)?,
            ("rate=", count) => self.rate_max = limit(count)?,
            _ => return Err("Syntax error"),
        }
        let patterns = self.keys.iter().map(|(names, _)| names).chain(&self.channels);
        if patterns.filter(|Names(text, _)| text.matches('*').count() > 1).count() > SEARCHES_MAX {
            return Err("a user has at most 4 patterns with several stars");
        }
        match self.commands.len() + self.keys.len() + self.channels.len() {
            ..=RULES_MAX => Ok(()),
            _ => Err("a user has at most 64 rules"),
        }
    }

    fn decide(&mut self, commands: Commands, is_allowed: bool) {
        self.commands.retain(|(earlier, _)| *earlier != commands && commands != Commands::All);
        self.commands.push((commands, is_allowed));
    }

    /// Whether nothing can be denied.
    pub fn are_unlimited(&self) -> bool {
        self.commands == [(Commands::All, true)]
            && self.databases == Databases::ALL
            && self.check_all_keys(KeyUse::Write).is_ok()
            && self.check_channel_pattern(b"*").is_ok()
    }

    /// Checks the command of this name and these categories.
    pub fn check_command(&self, name: &str, categories: Categories) -> Result<(), Denial> {
        let last = self.commands.iter().rfind(|(commands, _)| commands.include(name, categories));
        require(last.is_some_and(|(_, is_allowed)| *is_allowed), Denial::Command)
    }

    /// Checks the use of one key.
    pub fn check_key(&self, key: &[u8], wanted: KeyUse) -> Result<(), Denial> {
        require(self.keys_for(wanted).any(|Names(_, pattern)| pattern.matches(key)), Denial::Key)
    }

    /// Checks access to all keys.
    pub fn check_all_keys(&self, wanted: KeyUse) -> Result<(), Denial> {
        require(self.keys_for(wanted).any(|Names(text, _)| text == "*"), Denial::Key)
    }

    fn keys_for(&self, wanted: KeyUse) -> impl Iterator<Item = &Names> {
        self.keys.iter().filter(move |(_, given)| *given >= wanted).map(|(names, _)| names)
    }

    /// Checks publishing on a channel, or subscribing to it.
    pub fn check_channel(&self, name: &[u8]) -> Result<(), Denial> {
        require(
            self.channels.iter().any(|Names(_, pattern)| pattern.matches(name)),
            Denial::Channel,
        )
    }

    /// Checks subscribing to a pattern. As in Redis, it must be written exactly as in a rule.
    pub fn check_channel_pattern(&self, pattern: &[u8]) -> Result<(), Denial> {
        let covers = |Names(text, _): &Names| text == "*" || text.as_bytes() == pattern;
        require(self.channels.iter().any(covers), Denial::Channel)
    }

    /// Checks the use of all these databases.
    pub fn check_databases(&self, wanted: Databases) -> Result<(), Denial> {
        require(wanted.to_bits() & self.databases.others().to_bits() == 0, Denial::Database)
    }
}

/// Formats the ACL rules that give these permissions to a new user, each preceded by a space.
impl fmt::Display for Rights {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (Names(text, _), given) in &self.keys {
            write!(f, " {}~{text}", if *given == KeyUse::Read { "%R" } else { "" })?;
        }
        self.channels.iter().try_for_each(|Names(text, _)| write!(f, " &{text}"))?;
        if self.databases != Databases::ALL {
            let allowed = Database::all().filter(|database| self.databases.contains(*database));
            let numbers: Vec<_> = allowed.map(|database| database.number().to_string()).collect();
            write!(f, " db={}", numbers.join(","))?;
        }
        self.connections_max.iter().try_for_each(|count| write!(f, " connections={count}"))?;
        self.rate_max.iter().try_for_each(|count| write!(f, " rate={count}"))?;
        self.commands.iter().try_for_each(|(commands, is_allowed)| {
            let sign = if *is_allowed { '+' } else { '-' };
            match commands {
                Commands::All => write!(f, " {sign}@all"),
                Commands::Category(one) => one.names().try_for_each(|it| write!(f, " {sign}@{it}")),
                Commands::Named(name) => write!(f, " {sign}{name}"),
            }
        })
    }
}

impl KeyUse {
    /// What a command of these categories does with its keys.
    pub fn of(categories: Categories) -> Self {
        if categories.contain(Categories::WRITE) { Self::Write } else { Self::Read }
    }
}

impl Denial {
    /// What is denied, in one word.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Command => "command",
            Self::Key => "key",
            Self::Channel => "channel",
            Self::Database => "database",
        }
    }
}

impl Commands {
    fn named(name: &str, is_command: fn(&str) -> bool) -> Result<Self, &'static str> {
        let name = name.to_ascii_lowercase();
        let commands = match name.strip_prefix('@') {
            Some("all") => Some(Self::All),
            Some(category) => Categories::named(category.as_bytes()).map(Self::Category),
            None => is_command(&name).then_some(Self::Named(name)),
        };
        commands.ok_or("Unknown command or category name in ACL")
    }

    fn include(&self, name: &str, categories: Categories) -> bool {
        match self {
            Self::All => true,
            Self::Category(category) => categories.contain(*category),
            Self::Named(own) => name.split_at_checked(own.len()).is_some_and(|(first, rest)| {
                first.eq_ignore_ascii_case(own) && (rest.is_empty() || rest.starts_with('|'))
            }),
        }
    }
}

impl Names {
    fn new(text: &str) -> Result<Self, &'static str> {
        let pattern = Pattern::new(text.as_bytes()).ok_or("too much stands between its stars")?;
        Ok(Self(text.into(), pattern))
    }
}

impl PartialEq for Names {
    fn eq(&self, other: &Self) -> bool {
        self.0 == other.0
    }
}

impl Eq for Names {}

fn limit(text: &str) -> Result<Option<NonZeroU32>, &'static str> {
    match text {
        "unlimited" => Ok(None),
        _ => text.parse().map(Some).or(Err("a limit is a number from 1, or unlimited")),
    }
}

fn databases(list: &str) -> Option<Databases> {
    let add = |all: Databases, number: &str| Some(all.with(Database::new(number.parse().ok()?)?));
    list.split(',').try_fold(Databases::NONE, add)
}

fn add_once<T: PartialEq>(all: &mut Vec<T>, one: T) {
    if !all.contains(&one) {
        all.push(one);
    }
}

fn require(holds: bool, otherwise: Denial) -> Result<(), Denial> {
    if holds { Ok(()) } else { Err(otherwise) }
}

#[cfg(test)]
mod tests {
    use ringlane_seeded::prelude::*;

    use super::*;

    fn rights(rules: &str) -> Result<Rights, &'static str> {
        let mut rights = Rights::NONE;
        let mut rules = rules.split_whitespace();
        rules.try_for_each(|rule| rights.apply(rule, |name| name != "typo")).map(|()| rights)
    }

    #[test]
    fn the_last_rule_about_a_command_decides() {
        for (rules, is_allowed) in [
            ("", false),
            ("+@all", true),
            ("+@all -@admin", false),
            ("+@all -@admin +Client", true),
            ("+client -client|kill", false),
            ("+client|kill -@all", false),
            ("+clien +client|list +@read", false),
        ] {
            let outcome = rights(rules).unwrap().check_command("CLIENT|KILL", Categories::ADMIN);
            assert_eq!(outcome.is_ok(), is_allowed, "{rules}");
        }
    }

    #[test]
    fn a_rule_that_would_not_do_what_it_says_is_refused() {
        let many: String = (0..=RULES_MAX).map(|number| format!("~{number} ")).collect();
        for rules in [
            "-typo",
            "-@typo",
            "%W~a",
            "db=16",
            "db=",
            "(~a)",
            "nopass",
            "~*a* ~*b* ~*c* &*d* &*e*",
            &many,
        ] {
            assert!(rights(rules).is_err(), "{rules}");
        }
    }

    proptest! {
        #[test]
        fn rights_are_shown_as_rules_that_give_them(
            rules in r"(([+-](@all|@read|get|é)|(%R~|~|&)[a*?\[\]\\é~]{0,5}|db=[0-9],1|resetkeys) ){0,9}",
            noise in ".{0,9}",
        ) {
            let _ = rights(&noise);
            let Ok(given) = rights(&rules) else { return Err(TestCaseError::reject("many stars")) };
            prop_assert_eq!(rights(&given.to_string()), Ok(given));
        }
    }
}
