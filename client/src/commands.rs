//! The typed commands, which both clients share. A driver adds only the way to execute them.

use std::collections::BTreeMap;
use std::time::Duration;

use ringlane_types::request::Consistency;

use crate::error::{BoxError, Error, ErrorKind, Result};
use crate::machine::{Delta, Operation, Outcome, Request, Response, Results};
use crate::value::{FromValue, Reply, ToValue};

/// The commands of a client with the driver `D`. Use it as `Client` or
/// [`blocking::Client`](crate::blocking::Client). Clones share their connections.
#[derive(Clone, Debug)]
pub struct Cache<D> {
    pub(crate) driver: D,
}

type Decode<T> = fn(Response) -> Result<T>;

/// A request that has not been sent yet: await it, or call `execute` on a blocking client.
#[must_use = "a command does nothing until it is awaited, executed or added to a pipeline"]
#[derive(Debug)]
pub struct Command<'c, D, T> {
    pub(crate) driver: &'c D,
    pub(crate) request: Result<Request>,
    pub(crate) decode: Decode<T>,
}

/// A command on many keys that has not been sent yet. Each key is a separate request.
#[must_use = "a batch does nothing until it is awaited or executed"]
#[derive(Debug)]
pub struct Batch<'c, D, T> {
    pub(crate) driver: &'c D,
    pub(crate) requests: Result<Vec<Request>>,
    pub(crate) decode: fn(Results) -> Result<T>,
}

/// Commands that are sent together. They are not atomic, and each has its own result.
#[must_use = "a pipeline does nothing until it is executed"]
#[derive(Debug)]
pub struct Pipeline<'c, D> {
    pub(crate) driver: &'c D,
    pub(crate) requests: Result<Vec<Request>>,
}

/// The place of a command's result in the [`Replies`] of its pipeline.
#[derive(Debug)]
pub struct Slot<T> {
    position: usize,
    decode: Decode<T>,
}

/// The results of a pipeline.
#[derive(Debug)]
pub struct Replies(Vec<Option<Result<Response>>>);

/// A value with its metadata.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Item<T> {
    /// The value.
    pub value: T,
    /// The version, for [`Cache::cas`].
    pub version: u64,
    /// The time left; `None` if the item never expires.
    pub ttl: Option<Duration>,
    /// The client flags.
    pub flags: u32,
    /// Whether it was read without a quorum, or from the near cache during an outage.
    pub is_stale: bool,
}

/// The expiry of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ttl {
    /// The key does not exist.
    Missing,
    /// The item never expires.
    Never,
    /// The item expires after this time.
    In(Duration),
}

/// A key: anything that is bytes or text.
pub trait Key: AsRef<[u8]> {}

impl<T: AsRef<[u8]>> Key for T {}

impl<D> Cache<D> {
    #[inline]
    fn make<T>(&self, request: Result<Request>, decode: Decode<T>) -> Command<'_, D, T> {
        Command { driver: &self.driver, request, decode }
    }

    #[inline]
    fn on<T>(&self, operation: Operation, key: impl Key, decode: Decode<T>) -> Command<'_, D, T> {
        self.make(Ok(Request::new(operation, key.as_ref())), decode)
    }

    /// Reads a value.
    #[inline]
    pub fn get<T: FromValue>(&self, key: impl Key) -> Command<'_, D, Option<T>> {
        self.on(Operation::Get, key, value)
    }

    /// Reads a value with its version and TTL. While no node responds, the near cache may return an
    /// item that is marked as stale.
    pub fn get_item<T: FromValue>(&self, key: impl Key) -> Command<'_, D, Option<Item<T>>> {
        self.on(Operation::Get, key, item).with(|it| it.wants_details = true).allow_stale()
    }

    /// Reads a value and sets its TTL.
    pub fn get_and_touch<T: FromValue>(
        &self,
        key: impl Key,
        ttl: Duration,
    ) -> Command<'_, D, Option<T>> {
        self.on(Operation::GetAndTouch, key, value).ttl(ttl)
    }

    /// Reads a value and deletes it.
    pub fn get_and_delete<T: FromValue>(&self, key: impl Key) -> Command<'_, D, Option<T>> {
        self.on(Operation::GetAndDelete, key, value)
    }

    /// Returns whether a key exists. A cached absence counts as missing.
    pub fn exists(&self, key: impl Key) -> Command<'_, D, bool> {
        self.on(Operation::Exists, key, is_ok)
    }

    /// Returns the time that an item has left.
    pub fn ttl(&self, key: impl Key) -> Command<'_, D, Ttl> {
        self.on(Operation::Ttl, key, |response| {
            Ok(if response.is_ok() {
                response.ttl.map_or(Ttl::Never, Ttl::In)
            } else {
                Ttl::Missing
            })
        })
    }

    /// Stores a value.
    pub fn set(&self, key: impl Key, value: impl ToValue) -> Command<'_, D, ()> {
        self.make(storing(Operation::Set, key, value), stored)
    }

    /// Stores a value if the key is missing, and returns whether it was.
    pub fn add(&self, key: impl Key, value: impl ToValue) -> Command<'_, D, bool> {
        self.make(storing(Operation::Add, key, value), is_ok)
    }

    /// Stores a value if the key exists, and returns whether it did.
    pub fn replace(&self, key: impl Key, value: impl ToValue) -> Command<'_, D, bool> {
        self.make(storing(Operation::Replace, key, value), is_ok)
    }

    /// Appends to a value, which must not be compressed. Returns false if the key is missing.
    pub fn append(&self, key: impl Key, value: impl ToValue) -> Command<'_, D, bool> {
        self.make(storing(Operation::Append, key, value), is_ok)
    }

    /// Prepends to a value, which must not be compressed. Returns false if the key is missing.
    pub fn prepend(&self, key: impl Key, value: impl ToValue) -> Command<'_, D, bool> {
        self.make(storing(Operation::Prepend, key, value), is_ok)
    }

    /// Stores a value if the item still has `version`.
    pub fn cas(&self, key: impl Key, value: impl ToValue, version: u64) -> Command<'_, D, Outcome> {
        self.make(storing(Operation::Set, key, value), |it| Ok(it.outcome)).if_version(version)
    }

    /// Deletes an item, and returns whether it existed.
    pub fn delete(&self, key: impl Key) -> Command<'_, D, bool> {
        self.on(Operation::Delete, key, is_ok)
    }

    /// Makes the next `get_or_load` reload an item, while other callers get its old value.
    pub fn mark_stale(&self, key: impl Key) -> Command<'_, D, bool> {
        self.on(Operation::MarkStale, key, is_ok)
    }

    /// Adds to an unsigned counter and returns the sum. A missing counter starts from 0, and only
    /// then gets the command's TTL.
    pub fn incr(&self, key: impl Key, amount: u64) -> Command<'_, D, u64> {
        self.on(Operation::Increment(Delta { amount, initial: Some(amount) }), key, counter)
    }

    /// Subtracts from a counter, down to 0. A missing counter is created as 0.
    pub fn decr(&self, key: impl Key, amount: u64) -> Command<'_, D, u64> {
        self.on(Operation::Decrement(Delta { amount, initial: Some(0) }), key, counter)
    }

    /// Sets a TTL and counts as a use of the item. Returns whether the key exists.
    pub fn touch(&self, key: impl Key, ttl: Duration) -> Command<'_, D, bool> {
        self.on(Operation::Touch, key, is_ok).ttl(ttl)
    }

    /// Sets a TTL; zero removes it. Returns whether the key exists.
    pub fn expire(&self, key: impl Key, ttl: Duration) -> Command<'_, D, bool> {
        self.on(Operation::Expire, key, is_ok).ttl(ttl)
    }

    /// Removes a TTL. Returns whether the key exists.
    pub fn persist(&self, key: impl Key) -> Command<'_, D, bool> {
        self.on(Operation::Persist, key, is_ok)
    }

    /// Deletes all items of the database.
    pub fn flush(&self) -> Command<'_, D, ()> {
        self.on(Operation::Flush, "", stored)
    }

    /// Checks that a node responds.
    pub fn ping(&self) -> Command<'_, D, ()> {
        self.on(Operation::Noop, "", stored)
    }

    /// Returns one node's statistics on a topic, such as `""` or `"settings"`.
    pub fn stats(&self, topic: &str) -> Command<'_, D, BTreeMap<String, String>> {
        self.on(Operation::Stats, topic, |response| {
            let mut texts = reply(response)?.parse_array::<String>()?.into_iter();
            Ok(std::iter::from_fn(|| texts.next().zip(texts.next())).collect())
        })
    }

    /// Executes a Redis command, such as `["HSET", "user:7", "name", "Ada"]`.
    ///
    /// Commands that change the state of their connection, such as MULTI and SUBSCRIBE, are refused.
    /// A blocking command gets a connection of its own, and may need a longer [`Command::timeout`].
    pub fn command(&self, words: &[impl AsRef<[u8]>]) -> Command<'_, D, Reply> {
        self.make(Request::command(words), reply)
    }

    /// Executes any request, and returns the whole response.
    pub fn request(&self, request: Request) -> Command<'_, D, Response> {
        self.make(Ok(request), Ok)
    }

    /// Reads many values, in the order of their keys. A key of another type is a miss.
    pub fn get_many<T: FromValue>(
        &self,
        keys: impl IntoIterator<Item: Key>,
    ) -> Batch<'_, D, Vec<Option<T>>> {
        let requests = keys.into_iter().map(|key| Request::new(Operation::Get, key.as_ref()));
        let decode = |results: Results| {
            let values = results.map(|result| match result {
                Err(error) if error.kind() == ErrorKind::WrongType => Ok(None),
                result => value(result?),
            });
            values.collect()
        };
        Batch { driver: &self.driver, requests: Ok(requests.collect()), decode }
    }

    /// Stores many values. After an error, some of them may be stored.
    pub fn set_many<K: Key, V: ToValue>(
        &self,
        items: impl IntoIterator<Item = (K, V)>,
    ) -> Batch<'_, D, ()> {
        let requests = items.into_iter().map(|(key, value)| storing(Operation::Set, key, value));
        let decode = |mut results: Results| results.try_for_each(|result| stored(result?));
        Batch { driver: &self.driver, requests: requests.collect(), decode }
    }

    /// Deletes many items, and returns how many existed.
    pub fn delete_many(&self, keys: impl IntoIterator<Item: Key>) -> Batch<'_, D, usize> {
        let requests = keys.into_iter().map(|key| Request::new(Operation::Delete, key.as_ref()));
        let decode =
            |results: Results| results.map(|result| Ok(usize::from(result?.is_ok()))).sum();
        Batch { driver: &self.driver, requests: Ok(requests.collect()), decode }
    }

    /// Begins a pipeline. Its commands on one key execute in order. Each change between
    /// [`Self::command`] and the other methods on a key costs a round trip.
    pub fn pipeline(&self) -> Pipeline<'_, D> {
        Pipeline { driver: &self.driver, requests: Ok(Vec::new()) }
    }
}

macro_rules! options {
    () => {
        /// Sets the time to live. Zero means no expiry; the default is the server's.
        pub fn ttl(self, ttl: Duration) -> Self {
            self.with(|request| request.ttl = Some(ttl))
        }

        /// Sets how many replicas must agree. A read then bypasses the near cache.
        pub fn consistency(self, consistency: Consistency) -> Self {
            self.with(|request| request.consistency = Some(consistency))
        }

        /// Sets the client flags that are stored with the value.
        pub fn flags(self, flags: u32) -> Self {
            self.with(|request| request.flags = flags)
        }

        /// Replaces the client's timeout.
        pub fn timeout(self, timeout: Duration) -> Self {
            self.with(|request| request.timeout = Some(timeout))
        }

        /// Accepts an outdated value from the near cache while no node responds.
        pub fn allow_stale(self) -> Self {
            self.with(|request| request.accepts_stale = true)
        }
    };
}

impl<D, T> Command<'_, D, T> {
    options!();

    /// Executes the write only if the item has this version. The write can then be retried safely.
    pub fn if_version(self, version: u64) -> Self {
        self.with(|request| request.version = Some(version))
    }

    fn with(mut self, change: impl Fn(&mut Request)) -> Self {
        self.request.iter_mut().for_each(change);
        self
    }
}

impl<D, T> Batch<'_, D, T> {
    options!();

    fn with(mut self, change: impl Fn(&mut Request)) -> Self {
        self.requests.iter_mut().flatten().for_each(change);
        self
    }
}

impl<'c, D> Pipeline<'c, D> {
    /// Adds a command. If its value cannot be encoded, the whole pipeline fails unsent.
    pub fn push<T>(&mut self, command: Command<'_, D, T>) -> Slot<T> {
        let position = self.requests.as_ref().map_or(0, Vec::len);
        match (&mut self.requests, command.request) {
            (Ok(requests), Ok(request)) => requests.push(request),
            (Ok(_), Err(error)) => self.requests = Err(error),
            (Err(_), _) => {}
        }
        Slot { position, decode: command.decode }
    }

    pub(crate) fn into_batch(self) -> Batch<'c, D, Replies> {
        let decode = |results: Results| Ok(Replies(results.map(Some).collect()));
        Batch { driver: self.driver, requests: self.requests, decode }
    }
}

impl Replies {
    /// Returns the result of one command.
    pub fn take<T>(&mut self, slot: Slot<T>) -> Result<T> {
        let result = self.0.get_mut(slot.position).and_then(Option::take);
        let foreign = || Error::new(ErrorKind::Invalid, "the slot belongs to another pipeline");
        (slot.decode)(result.ok_or_else(foreign)??)
    }

    /// Returns the first error among the results that have not been taken, with its position.
    pub fn check(&self) -> Result<()> {
        self.0.iter().enumerate().try_for_each(|(at, result)| match result {
            Some(Err(error)) => {
                Err(Error::new(error.kind(), format!("{error} (command at index {at})")))
            }
            _ => Ok(()),
        })
    }
}

fn storing(operation: Operation, key: impl Key, value: impl ToValue) -> Result<Request> {
    Ok(Request::new(operation, key.as_ref()).with_value(value.to_value()?))
}

#[inline]
fn value<T: FromValue>(response: Response) -> Result<Option<T>> {
    response.is_ok().then(|| T::from_value(response.value)).transpose()
}

pub(crate) fn values<T: FromValue>(results: Results) -> Result<Vec<Option<T>>> {
    results.map(|result| value(result?)).collect()
}

fn item<T: FromValue>(response: Response) -> Result<Option<Item<T>>> {
    let Response { version, ttl, flags, is_stale, .. } = response;
    let version = version.unwrap_or(0);
    Ok(value(response)?.map(|value| Item { value, version, ttl, flags, is_stale }))
}

fn is_ok(response: Response) -> Result<bool> {
    Ok(response.is_ok())
}

fn stored(response: Response) -> Result<()> {
    let message = "the item is missing or has another version";
    response.is_ok().then_some(()).ok_or_else(|| Error::new(ErrorKind::Conflict, message))
}

fn counter(response: Response) -> Result<u64> {
    let number = response.number();
    stored(response)?;
    number.ok_or_else(|| Error::new(ErrorKind::Protocol, "the counter's reply is no number"))
}

fn reply(response: Response) -> Result<Reply> {
    Ok(response.reply.map_or(Reply::Nil, |reply| *reply))
}

/// The only result of a single request.
#[inline]
pub(crate) fn only(mut results: Results) -> Result<Response> {
    results.next().expect("each request has a result")
}

/// What a loader returns to the state machine.
pub(crate) type Loaded = Result<Vec<Option<Vec<u8>>>>;

pub(crate) fn loaded_one<T: ToValue>(result: Result<Option<T>, impl Into<BoxError>>) -> Loaded {
    let value = result.map_err(|error| Error::caused_by(ErrorKind::Loader, error))?;
    Ok(vec![value.map(|value| value.to_value()).transpose()?])
}

/// Orders the pairs that a bulk loader has found as its keys were.
pub(crate) fn loaded_many<K: Key, T: ToValue>(
    keys: &[K],
    positions: &[usize],
    result: Result<impl IntoIterator<Item = (K, T)>, impl Into<BoxError>>,
) -> Loaded {
    let pairs = result.map_err(|error| Error::caused_by(ErrorKind::Loader, error))?;
    let found: BTreeMap<_, _> =
        pairs.into_iter().map(|(key, it)| (key.as_ref().to_vec(), it)).collect();
    let encoded = |&at: &usize| found.get(keys[at].as_ref()).map(T::to_value).transpose();
    positions.iter().map(encoded).collect()
}

/// The result of `get_or_load`, which has no way to return an absence.
pub(crate) fn present<T>(value: Option<T>) -> Result<T> {
    let message = "the key is cached as absent: use get_or_load_optional";
    value.ok_or_else(|| Error::new(ErrorKind::Conversion, message))
}

/// Treats a ping that the user may not send as proof of a connection.
pub(crate) fn connected(ping: Result<()>) -> Result<()> {
    ping.or_else(|error| if error.kind() == ErrorKind::NotAllowed { Ok(()) } else { Err(error) })
}
