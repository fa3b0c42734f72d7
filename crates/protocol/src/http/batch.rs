//! `POST /cache/batch`: reads, stores and deletions in one HTTP request.
//!
//! The whole body is validated before anything executes. Each operation then becomes an ordinary
//! request, with its own permissions, core and replicas, whose result is one piece of the HTTP
//! response. A batch is therefore interleaved with other connections, and its values stay in their
//! shards until the client can take them. Rejected alternative: a transaction, which in a cluster
//! would need all keys on the same nodes.

use std::collections::VecDeque;
use std::fmt;

use serde::Deserialize;
use serde::de::{Deserializer, Error, SeqAccess, Visitor};
use serde_json::value::RawValue;

use super::json_body::{Content, Item, Seconds, object};
use super::{Framing, HttpForm, Place};
use crate::numbers::digits;
use crate::{Context, MemcachedCommand, ReplyContext, ReplyForm, Step};
use ringlane_types::key::KEY_BYTES_MAX;
use ringlane_types::request::{Consistency, Delete, Get, Operation, Store};

/// Maximum operations in a batch; a longer batch is refused.
const OPERATIONS_MAX: usize = 1000;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct BatchBody<'b> {
    #[serde(borrow, default, deserialize_with = "few")]
    operations: Option<Vec<&'b RawValue>>,
    /// Short for a `get` of each key.
    #[serde(borrow, default, deserialize_with = "few")]
    keys: Option<Vec<&'b RawValue>>,
}

/// An operation as a client describes it.
#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct Described<'b> {
    op: String,
    key: String,
    #[serde(borrow)]
    value: Option<&'b RawValue>,
    value_base64: Option<String>,
    ttl: Option<Seconds>,
    version: Option<String>,
}

/// A validated operation.
#[derive(Debug)]
struct Entry {
    command: MemcachedCommand,
    key: String,
    content: Content,
    compare: Option<u64>,
}

/// The operations of a batch that have not been issued yet.
#[derive(Debug)]
pub(super) struct Batch {
    entries: VecDeque<Entry>,
    /// The request's unconsumed bytes in the connection's input. They are consumed entry by entry,
    /// so that connection memory is charged about as much as the entries hold.
    input_bytes: usize,
    has_begun: bool,
    consistency: Consistency,
    framing: Framing,
}

impl Batch {
    /// Parses the `body` of a request that is `input_bytes` long in total.
    ///
    /// # Errors
    /// A message for the client if the batch is invalid.
    pub(super) fn read(
        body: &[u8],
        input_bytes: usize,
        consistency: Consistency,
        framing: Framing,
    ) -> Result<Self, String> {
        let (name, list, parse): (_, _, fn(&RawValue) -> _) = match object(body)? {
            BatchBody { operations: Some(list), keys: None } => ("operations", list, Entry::read),
            BatchBody { operations: None, keys: Some(list) } => ("keys", list, Entry::of_key),
            _ => return Err("a batch has either `operations` or `keys`".into()),
        };
        let entry = |(number, text)| parse(text).map_err(|why| format!("{name}[{number}]: {why}"));
        let entries = list.into_iter().enumerate().map(entry).collect::<Result<_, _>>()?;
        Ok(Self { entries, input_bytes, has_begun: false, consistency, framing })
    }

    /// Whether no operation is left.
    pub(super) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Returns the request for the next operation. The batch must not be empty.
    pub(super) fn next<'b>(&mut self, context: &Context<'b>) -> Step<'b> {
        let Entry { command, key, content, compare } = self.entries.pop_front().expect("one more");
        let place = Place { is_first: !self.has_begun, is_last: self.is_empty() };
        // An entry's JSON is longer than its key and value, so input remains for the last entry.
        let consumed =
            if place.is_last { self.input_bytes } else { key.len() + content.value.len() };
        (self.input_bytes, self.has_begun) = (self.input_bytes - consumed, true);
        let operation = match command {
            MemcachedCommand::Get => Operation::Get(Get::default()),
            MemcachedCommand::Delete => Operation::Delete(Delete { compare, ..Delete::default() }),
            _ => {
                let refusal_removes = compare.is_none();
                let mut store = Store { compare, refusal_removes, ..Store::set(b"") };
                content.fill(&mut store, key.len(), context);
                Operation::Store(store)
            }
        };
        let key = &*context.scratch.alloc_slice_copy(key.as_bytes());
        let request = context.request(key, operation);
        let form = HttpForm::new(command, self.consistency, self.framing, context.limits);
        let form = ReplyForm::Http(HttpForm { place: Some(place), ..form });
        // The key goes in `tail`, because `ReplyContext::key` is limited to 255 bytes.
        Step::request(consumed, request, ReplyContext { form, key: b"", tail: key })
    }
}

impl Entry {
    /// Parses an element of `keys`.
    fn of_key(text: &RawValue) -> Result<Self, String> {
        let key = checked(serde_json::from_str(text.get()).map_err(|_| "a key is a string")?)?;
        Ok(Self { command: MemcachedCommand::Get, key, content: Content::default(), compare: None })
    }

    /// Parses an element of `operations`.
    fn read(text: &RawValue) -> Result<Self, String> {
        let Described { op, key, value, value_base64, ttl, version } =
            object(text.get().as_bytes())?;
        let key = checked(key)?;
        let token = |text: String| digits(text.as_bytes()).filter(|token| *token != 0);
        let compare = version.map(|text| token(text).ok_or("no item has had this version"));
        let compare = compare.transpose()?;
        let is_bare = value.is_none() && value_base64.is_none() && ttl.is_none();
        let content = || Content::of(Item { value, value_base64, ttl });
        let (command, content) = match (&*op, compare) {
            ("set", None) => (MemcachedCommand::Set, content()?),
            ("set", Some(_)) => (MemcachedCommand::Cas, content()?),
            ("get", None) if is_bare => (MemcachedCommand::Get, Content::default()),
            ("delete", _) if is_bare => (MemcachedCommand::Delete, Content::default()),
            ("get", _) => return Err("get takes only a key".into()),
            ("delete", _) => return Err("delete takes only a key and a version".into()),
            _ => return Err("op is get, set or delete".into()),
        };
        Ok(Self { command, key, content, compare })
    }
}

fn checked(key: String) -> Result<String, String> {
    match key.len() {
        1..=KEY_BYTES_MAX => Ok(key),
        _ => Err(format!("a key has 1 to {KEY_BYTES_MAX} bytes")),
    }
}

/// Deserializes a list, and fails as soon as it is too long.
fn few<'b, D: Deserializer<'b>>(deserializer: D) -> Result<Option<Vec<&'b RawValue>>, D::Error> {
    struct Few;

    impl<'b> Visitor<'b> for Few {
        type Value = Vec<&'b RawValue>;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            write!(f, "a list of at most {OPERATIONS_MAX} operations")
        }

        fn visit_seq<A: SeqAccess<'b>>(self, mut list: A) -> Result<Self::Value, A::Error> {
            let mut texts = Vec::new();
            while let Some(text) = list.next_element()? {
                texts.push(text);
                if texts.len() > OPERATIONS_MAX {
                    return Err(A::Error::invalid_length(texts.len(), &self));
                }
            }
            Ok(texts)
        }
    }

    deserializer.deserialize_seq(Few).map(Some)
}
