//! Writes the result of a command such as SUNIONSTORE to its destination key in batches.
//!
//! The old value is deleted when the first batch arrives. If that value is still being read, the
//! batches are collected under a [staging key](ProgramCall::staging), in item memory, and copied at
//! the end. An incomplete result is removed.

use crate::reader::{self, Element, Reader, counter};
use crate::requester::{Requester, Step, Stop};
use ringlane_collections::write_score;
use ringlane_types::ValueType;
use ringlane_types::call::KeyCommand;
use ringlane_types::key_event::KeyEvent;
use ringlane_types::program::{EventOverride, ProgramCall};
use ringlane_types::request::{ReplyLimit, Response};

const STAGING_TAKEN: Stop =
    Stop::refused("ERR the key in which the result would wait has a value: nothing was stored");

/// Where a result is stored.
#[derive(Debug)]
pub(crate) struct Target {
    key: Vec<u8>,
    staging: Option<Vec<u8>>,
    value_type: ValueType,
    /// The keyspace event that is reported for the result.
    event: KeyEvent,
    /// The key that batches are added to, once it is ready for them.
    open: Option<Vec<u8>>,
    /// Whether the destination key had a value, so that it is not reported as new.
    replaces: bool,
    batches: usize,
    count: usize,
    /// The copy from the staging key to the destination key.
    copying: Option<Box<Copying>>,
}

impl Target {
    /// Returns the target of a command, if it has one.
    pub(crate) fn of(
        call: ProgramCall<'_>,
        value_type: ValueType,
        event: KeyEvent,
    ) -> Option<Self> {
        Some(Self { staging: call.staging(), ..Self::new(call.target()?, value_type, event) })
    }

    fn new(key: &[u8], value_type: ValueType, event: KeyEvent) -> Self {
        Self {
            key: key.to_vec(),
            staging: None,
            value_type,
            event,
            open: None,
            replaces: false,
            batches: 0,
            count: 0,
            copying: None,
        }
    }

    /// Whether batches wait under a staging key while the sources are being read.
    pub(crate) fn is_staged(&self) -> bool {
        self.staging.is_some()
    }

    /// Returns the target's scores for the members in `batch`; all `None` before the first batch.
    pub(crate) fn scores(
        &self,
        requester: &mut Requester,
        batch: &[Element],
    ) -> Step<Vec<Option<f64>>> {
        match &self.open {
            Some(key) => reader::scores(requester, (key, self.value_type), batch),
            None => Ok(vec![None; batch.len()]),
        }
    }

    /// Adds elements. `all_is_read` means that no source will be read again.
    pub(crate) fn add(
        &mut self,
        requester: &mut Requester,
        batch: &[Element],
        all_is_read: bool,
    ) -> Step {
        if batch.is_empty() {
            return Ok(());
        }
        if self.open.is_none() {
            let key = match self.staging.as_ref().filter(|_| !all_is_read) {
                Some(staging) if requester.exists(staging)? => return Err(STAGING_TAKEN),
                Some(staging) => staging,
                None => {
                    self.replaces = requester.delete(&self.key, EventOverride::Not)?;
                    &self.key
                }
            };
            requester.has_changed = true;
            requester.unfinished.push(key.clone());
            self.open = Some(key.clone());
        }
        let key = self.open.as_ref().expect("it was just opened");
        let function = match self.value_type {
            ValueType::List => KeyCommand::RPush,
            ValueType::Set => KeyCommand::SAdd,
            _ => KeyCommand::ZAdd,
        };
        let reported = match self.batches == 0 && *key == self.key {
            true if self.replaces => EventOverride::Replacing(self.event),
            true => EventOverride::As(self.event),
            false => EventOverride::Not,
        };
        let reply = requester.call_within(key, function, ReplyLimit::FULL, reported, |words| {
            for Element { name, score } in batch {
                if function == KeyCommand::ZAdd {
                    write_score(*score, |text| _ = words.push(text));
                }
                words.push(name);
            }
        });
        let added = reply?.count()?;
        self.count += if function == KeyCommand::RPush { batch.len() } else { added };
        self.batches += 1;
        requester.work += batch.len() / 4;
        Ok(())
    }

    /// Executes one finishing step. The last step stops with the number of elements as the reply.
    pub(crate) fn finish(&mut self, requester: &mut Requester) -> Step {
        let evicted = || Stop::failed(&Response::OutOfMemory);
        if let Some(copying) = &mut self.copying {
            // The old value may be gone, so the command cannot restart.
            return match copying.copy(requester) {
                Err(Stop::StartOver) => Err(evicted()),
                Ok(false) if copying.target.count != self.count => Err(evicted()),
                Ok(false) => copying.target.finish(requester),
                other => other.map(drop),
            };
        }
        let Some(open) = &self.open else {
            requester.delete(&self.key, EventOverride::AsUsual)?;
            return Err(Stop::count(0));
        };
        if self.batches > 1
            && requester.call(open, counter(self.value_type), &[])?.count()? != self.count
        {
            return Err(evicted());
        }
        if *open == self.key {
            requester.unfinished.retain(|key| key != open);
            return Err(Stop::count(self.count));
        }
        let reader = Reader::new(open, self.value_type, 0..self.count);
        let target = Self::new(&self.key, self.value_type, self.event);
        self.copying = Some(Box::new(Copying::new(reader, target)));
        Ok(())
    }
}

/// Stores what a reader reads.
#[derive(Debug)]
pub(crate) struct Copying {
    pub(crate) reader: Reader,
    pub(crate) target: Target,
    batch: Vec<Element>,
}

impl Copying {
    pub(crate) fn new(reader: Reader, target: Target) -> Self {
        Self { reader, target, batch: Vec::new() }
    }

    /// Reads a batch, or stores it. False if there was nothing left to do.
    pub(crate) fn copy(&mut self, requester: &mut Requester) -> Step<bool> {
        if !self.batch.is_empty() {
            self.target.add(requester, &self.batch, self.reader.is_done())?;
            self.batch.clear();
        } else if self.reader.is_done() {
            return Ok(false);
        } else {
            self.batch = self.reader.read(requester)?;
        }
        Ok(true)
    }
}
