//! GEOSEARCHSTORE, and GEORADIUS with STORE: searches the source key, and stores the returned
//! members and scores in the target.

use crate::options::{SYNTAX, word};
use crate::reader::{Element, elements};
use crate::requester::{BATCH, Requester, Step, Work};
use crate::target::Target;
use ringlane_types::ValueType;
use ringlane_types::call::{Arguments, KeyCommand};
use ringlane_types::data::EncodedResp;
use ringlane_types::key_event::KeyEvent;
use ringlane_types::program::{ProgramCall, ProgramKind};

/// A search whose result is stored.
#[derive(Debug)]
pub(crate) struct SearchStore {
    source: Vec<u8>,
    search: KeyCommand,
    arguments: Vec<u8>,
    target: Target,
    /// The search result, and how many of its bytes are still to be stored.
    found: Option<(Vec<u8>, usize)>,
    batch: Vec<Element>,
}

impl SearchStore {
    pub(crate) fn new(call: ProgramCall<'_>) -> Step<Self> {
        let mut rest = call.arguments;
        let (search, event) = match call.kind {
            ProgramKind::GeoRadius => (KeyCommand::GeoRadiusScored, KeyEvent::GeoRadiusStore),
            ProgramKind::GeoSearchStore => {
                word(&mut rest)?;
                (KeyCommand::GeoSearchScored, KeyEvent::GeoSearchStore)
            }
            _ => (KeyCommand::GeoRadiusByMemberScored, KeyEvent::GeoRadiusStore),
        };
        let target = Target::of(call, ValueType::SortedSet, event).ok_or(SYNTAX)?;
        let (source, arguments) = (word(&mut rest)?.to_vec(), rest.0.to_vec());
        Ok(Self { source, search, arguments, target, found: None, batch: Vec::new() })
    }
}

impl Work for SearchStore {
    fn step(&mut self, requester: &mut Requester) -> Step {
        match &mut self.found {
            None => {
                let reply = requester.call_with(&self.source, self.search, |words| {
                    Arguments(&self.arguments).for_each(|word| _ = words.push(word));
                });
                let found = reply?.data()?;
                let bytes = found.len();
                self.found = Some((found, bytes));
            }
            Some(_) if !self.batch.is_empty() => {
                self.target.add(requester, &self.batch, true)?;
                self.batch.clear();
            }
            Some((_, 0)) => self.target.finish(requester)?,
            Some((found, left)) => {
                let mut rest = EncodedResp(&found[found.len() - *left..]);
                self.batch = elements(&mut rest, BATCH)?;
                *left = if self.batch.is_empty() { 0 } else { rest.0.len() };
                requester.work += self.batch.len();
            }
        }
        Ok(())
    }
}
