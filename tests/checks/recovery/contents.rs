//! Reads the contents of keys and libraries as comparable text, from recovered nodes and from the
//! reference server.

use std::collections::BTreeSet;

use ringlane_harness::Server;
use ringlane_protocol::resp::RedisReply;

use super::history::{Contents, History, Item, Origin};
use super::plan::{BALLAST_DATABASE, Place, Write, name};
use super::session::{Outcome, Session, requests};
use crate::commands::{Words, describe, error_of, words};

/// Reads the libraries, the `expected` keys, and any other key that the node has.
pub fn read_all<'i>(session: &mut Session, expected: impl Iterator<Item = &'i Item>) -> Contents {
    let mut items = BTreeSet::from_iter(expected.cloned().chain([Item::Libraries]));
    for database in 0..=BALLAST_DATABASE {
        session.call(&format!("SELECT {database}"));
        let names = session.call("KEYS *");
        items.extend(names.list().iter().map(|name| Item::Key { database, name: name.text() }));
    }
    read(session, Vec::new(), items)
}

/// Resets distant expiry times that have moved closer, so that the rest can be compared. Returns the
/// items that had one.
pub fn undo_expiry_shifts(contents: &mut Contents) -> Vec<Item> {
    let mut shifted = Vec::new();
    for (item, content) in contents {
        if let Some(text) = content.as_mut().filter(|text| text.contains("\"shifted\"")) {
            *text = text.replace("\"shifted\"", "4000000000000");
            shifted.push(item.clone());
        }
    }
    shifted
}

/// Sends `commands`, and reads `items` in the same pipeline.
fn read(session: &mut Session, mut commands: Vec<Words>, items: BTreeSet<Item>) -> Contents {
    let (mut positions, mut selected) = (Vec::new(), None);
    for item in &items {
        if let Item::Key { database, name } = item {
            if selected.replace(database) != Some(database) {
                commands.push(words(&format!("SELECT {database}")));
            }
            commands.push(describe(name));
        } else {
            commands.push(words("FUNCTION LIST WITHCODE"));
        }
        positions.push(commands.len() - 1);
    }
    let replies = session.call_all(&commands);
    let content = |(item, position): (Item, usize)| {
        let reply = &replies[position];
        assert_eq!(error_of(reply), None, "reading {item:?}");
        let code = |library: &RedisReply| library.list().last().map(RedisReply::text);
        let libraries = BTreeSet::from_iter(reply.list().iter().filter_map(code));
        let text = match item {
            Item::Libraries => Vec::from_iter(libraries).join("\n"),
            Item::Key { .. } => reply.bytes().escape_ascii().to_string().replace("\\\"", "\""),
        };
        (item, Some(text).filter(|text| !text.is_empty()))
    };
    items.into_iter().zip(positions).map(content).collect()
}

/// A server with one core and no persistence, whose contents are recorded after each write.
pub struct Reference {
    _server: Server,
    session: Session,
    history: History,
}

impl Reference {
    pub fn start() -> Self {
        let server = Server::start(&["-t", "1", "-m", "64", "--pin", "off", "--eviction", "none"]);
        Self {
            session: Session::new(server.connect()),
            _server: server,
            history: History::default(),
        }
    }

    /// Repeats a write. `outcome` is `None` for a part of the last pipeline.
    pub fn execute(&mut self, write: &Write, outcome: Option<&Outcome>) {
        let commands = match outcome {
            Some(outcome) => outcome.accepted(write).map(deterministic).collect(),
            None => write.commands.clone(),
        };
        let (requests, items) = (requests(&Write { commands, ..write.clone() }), self.scope(write));
        let origin = Origin {
            text: format!("{write:?}"),
            is_transaction: write.place != Place::Plain,
            is_pipelined: outcome.is_none(),
        };
        self.history.record(origin, read(&mut self.session, requests, items));
    }

    /// What a write can change.
    fn scope(&self, write: &Write) -> BTreeSet<Item> {
        let has = |names: &[&str]| write.commands.iter().any(|it| names.contains(&&*name(it)));
        if has(&["FUNCTION"]) {
            return [Item::Libraries].into();
        }
        let (mut names, mut databases) = (write.keys.clone(), write.database..=write.database);
        if has(&["MOVE", "COPY"]) {
            databases = 0..=1;
        } else if names.is_empty() {
            names.extend(self.history.items().filter_map(|item| item.key_name().map(String::from)));
            databases = 0..=BALLAST_DATABASE;
        }
        let key = |database, name: &String| Item::Key { database, name: name.clone() };
        databases.flat_map(|database| names.iter().map(move |name| key(database, name))).collect()
    }

    pub fn into_history(self) -> History {
        self.history
    }
}

/// A command with the same effect that makes no random choice.
fn deterministic((command, reply): (&Words, &RedisReply)) -> Words {
    if name(command) != "SPOP" {
        return command.clone();
    }
    // The reply is a member or a list. The other form adds an empty member, which no set has.
    let members = reply.list().iter().chain([reply]).map(|member| member.bytes().to_vec());
    ["SREM".into(), command[1].clone()].into_iter().chain(members).collect()
}
