//! One server of a comparison: the node, or a peer.

use std::hash::RandomState;
use std::io::{self, ErrorKind};
use std::time::Instant;

use super::digest::Reading;
use crate::client::resp::{self, Pipelined};
use crate::client::{Port, RedisReply, Wire};
use crate::transfer::survey::{Survey, is_unknown_database, select};
use crate::transfer::{Fate, peer, unreadable, wall_time};
use ringlane_types::key::{Database, KEY_BYTES_MAX, KeyBuf};

pub(super) struct Side<'a> {
    pub(super) port: Port<'a>,
    pub(super) survey: Survey,
    is_node: bool,
    /// The connection, and its database.
    wire: Option<(u64, Wire)>,
}

fn failure(port: Port<'_>, is_node: bool, error: &io::Error) -> String {
    if is_node { port.complaint(error).0 } else { unreadable(port, error) }
}

impl<'a> Side<'a> {
    pub(super) fn open(port: Port<'a>, is_node: bool) -> Result<Self, String> {
        let survey = Survey::of(port).map_err(|error| failure(port, is_node, &error))?;
        Ok(Self { port, survey, is_node, wire: None })
    }

    /// Asks over the kept connection, or over a new one if the server has closed that as idle. The inner
    /// error is the server's refusal of the database.
    fn with<T>(
        &mut self,
        database: u64,
        mut ask: impl FnMut(&mut Wire) -> io::Result<T>,
    ) -> Result<Result<T, String>, String> {
        if let Some((_, wire)) = self.wire.as_mut().filter(|it| it.0 == database)
            && let Ok(reply) = ask(wire)
        {
            return Ok(Ok(reply));
        }
        self.wire = None;
        let failed = |error| failure(self.port, self.is_node, &error);
        let mut wire = peer::open(self.port).map_err(failed)?;
        if let Err(why) = select(&mut wire, database).map_err(failed)? {
            return Ok(Err(why));
        }
        let reply = ask(&mut wire).map_err(failed)?;
        self.wire = Some((database, wire));
        Ok(Ok(reply))
    }

    /// Like `with`, for a database that the survey has found.
    fn demand<T>(
        &mut self,
        database: u64,
        ask: impl FnMut(&mut Wire) -> io::Result<T>,
    ) -> Result<T, String> {
        self.with(database, ask)?
            .map_err(|why| failure(self.port, self.is_node, &io::Error::other(why)))
    }

    /// Some keys of a database; `cursor` moves on.
    pub(super) fn scan(
        &mut self,
        database: u64,
        cursor: &mut Vec<u8>,
    ) -> Result<Vec<Vec<u8>>, String> {
        self.demand(database, |wire| peer::scan(wire, cursor))
    }

    /// The code of each function library. The inner error is the server's.
    pub(super) fn libraries(&self) -> Result<Result<Vec<Vec<u8>>, String>, String> {
        let libraries = peer::open(self.port).and_then(|mut it| self.survey.libraries(&mut it));
        libraries.map_err(|error| failure(self.port, self.is_node, &error))
    }

    /// Removes the keys that this server has.
    pub(super) fn remove_existing(
        &mut self,
        database: u64,
        keys: &mut Vec<Vec<u8>>,
    ) -> Result<(), String> {
        let are_served = Vec::from_iter(keys.iter().map(|key| self.survey.serves(key)));
        let replies = self.with(database, |wire| {
            let mut commands = Pipelined::default();
            let served = keys.iter().zip(&are_served).filter(|(_, is_served)| **is_served);
            served.for_each(|(key, _)| commands.push(&[b"EXISTS", key]));
            commands.ask(wire)
        })?;
        let (mut replies, mut are_served) = (replies.into_iter().flatten(), are_served.into_iter());
        keys.retain(|_| {
            are_served.next() == Some(false) || replies.next() != Some(RedisReply::Number(1))
        });
        Ok(())
    }

    /// Reads keys in one round trip, and holds one value at a time.
    pub(super) fn read(
        &mut self,
        database: u64,
        keys: &[&[u8]],
        hasher: &RandomState,
    ) -> Result<Vec<Reading>, String> {
        // A node may close the connection rather than look up a longer key.
        let bytes_max = if self.is_node { KEY_BYTES_MAX } else { usize::MAX };
        let possible = Vec::from_iter(keys.iter().copied().filter(|key| key.len() <= bytes_max));
        let mut readings = match self.with(database, |wire| read(wire, &possible, hasher))? {
            Ok(readings) => readings,
            Err(why) if is_unknown_database(&why) => vec![Reading::Absent; possible.len()],
            Err(why) => vec![Reading::Unreadable { why, is_known_to_exist: false }; possible.len()],
        }
        .into_iter();
        let reading = |key: &&[u8]| match key.len() <= bytes_max {
            true => readings.next().expect("each key has one"),
            false => Reading::Absent,
        };
        Ok(keys.iter().map(reading).collect())
    }
}

fn read(wire: &mut Wire, keys: &[&[u8]], hasher: &RandomState) -> io::Result<Vec<Reading>> {
    // The connection decides the database.
    let key = |name: &&[u8]| KeyBuf { database: Database::FIRST, bytes: name.to_vec() };
    let begun = Instant::now();
    let mut readings = peer::items(wire, keys.iter().map(key).collect(), |item| match item {
        Ok(item) if item.value.is_void() => Reading::Absent,
        Ok(item) => Reading::of(&item, hasher, wall_time(), begun.elapsed()),
        Err(Fate::LeftOut(why)) => Reading::Unreadable { why, is_known_to_exist: false },
        Err(_) => Reading::Absent,
    })?;
    for (key, reading) in keys.iter().zip(&mut readings) {
        if let Reading::Unreadable { is_known_to_exist, .. } = reading {
            match resp::ask(wire, &[b"EXISTS", key])? {
                RedisReply::Number(0) => *reading = Reading::Absent,
                RedisReply::Number(_) => *is_known_to_exist = true,
                RedisReply::Error(_) => {}
                _ => return Err(ErrorKind::InvalidData.into()),
            }
        }
    }
    Ok(readings)
}
