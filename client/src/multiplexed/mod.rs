//! The Tokio client: all tasks share one connection per core.
//!
//! A caller encodes its request straight into the connection's buffer, and the connection's task
//! writes whatever has gathered there. A get takes the lock twice and allocates only its value.

mod tasks;

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use crate::commands::{self, Batch, Cache, Command, Key, Loaded, Pipeline, Replies};
use crate::config::{Config, IntoConfig};
use crate::driver;
use crate::error::{BoxError, Error, ErrorKind, Result};
use crate::machine::{
    Counters, LoadOptions, Machine, NodeInfo, Progress, Request, Response, Results, Sharing, Ticket,
};
use crate::value::{FromValue, ToValue};
use tasks::Shared;

/// A client for Tokio. Its commands are those of [`Cache`], and are awaited.
///
/// Dropping a future cancels its call, although a request that was sent may still execute.
pub type Client = Cache<Multiplexer>;

/// The driver of the Tokio [`Client`]. Dropping its last clone closes the connections.
#[derive(Clone, Debug)]
pub struct Multiplexer(Arc<Owner>);

#[derive(Debug)]
struct Owner(Arc<Shared>);

impl Drop for Owner {
    fn drop(&mut self) {
        self.0.close();
    }
}

/// A call of the machine, which is cancelled when dropped.
#[derive(Debug)]
struct Call<'c> {
    shared: &'c Arc<Shared>,
    ticket: Option<Ticket>,
}

/// Why a call needs its caller.
#[expect(clippy::large_enum_variant, reason = "a box would cost each request an allocation")]
enum Turn {
    Load(Vec<usize>),
    Done(Results),
}

impl Call<'_> {
    /// Begins the call with `begin` on the first poll.
    #[inline]
    fn poll(
        &mut self,
        context: &Context<'_>,
        begin: impl FnOnce(&mut Machine, Duration) -> Result<Ticket>,
    ) -> Poll<Result<Turn>> {
        let now = if self.ticket.is_none() { self.shared.now() } else { Duration::ZERO };
        let mut state = self.shared.lock();
        let ticket = match self.ticket {
            Some(ticket) => ticket,
            None => *self.ticket.insert(begin(&mut state.machine, now)?),
        };
        let polled = match state.machine.progress(ticket) {
            Progress::Pending => {
                state.callers.register(ticket.index(), context.waker());
                Poll::Pending
            }
            Progress::Load(positions) => Poll::Ready(Ok(Turn::Load(positions))),
            Progress::Done => {
                self.ticket = None;
                Poll::Ready(Ok(Turn::Done(state.machine.take(ticket).expect("the call is done"))))
            }
        };
        self.shared.unlock(state);
        polled
    }

    #[inline]
    fn poll_requests<R>(
        &mut self,
        context: &Context<'_>,
        unsent: &mut Option<Result<R>>,
    ) -> Poll<Result<Results>>
    where
        R: AsMut<[Request]> + IntoIterator<Item = Request>,
    {
        if let Some(Ok(requests)) = unsent {
            requests.as_mut().iter_mut().for_each(|request| request.compress(&self.shared.config));
        }
        let finished = || Error::new(ErrorKind::Invalid, "the future has finished");
        let begin =
            |machine: &mut Machine, now| machine.submit(unsent.take().ok_or_else(finished)??, now);
        match ready!(self.poll(context, begin))? {
            Turn::Done(results) => Poll::Ready(Ok(results)),
            Turn::Load(_) => unreachable!("only a load has a loader"),
        }
    }
}

impl Drop for Call<'_> {
    #[inline]
    fn drop(&mut self) {
        if let Some(ticket) = self.ticket {
            let (now, mut state) = (self.shared.now(), self.shared.lock());
            state.machine.cancel(ticket, now);
            let waker = state.callers.take(ticket.index());
            self.shared.unlock(state);
            drop(waker);
        }
    }
}

/// The future of a [`Command`].
#[must_use = "a future does nothing until it is awaited"]
#[derive(Debug)]
pub struct CommandFuture<'c, T> {
    call: Call<'c>,
    unsent: Option<Result<[Request; 1]>>,
    decode: fn(Response) -> Result<T>,
}

impl<T> Future for CommandFuture<'_, T> {
    type Output = Result<T>;

    #[inline]
    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Result<T>> {
        let Self { call, unsent, decode } = self.get_mut();
        call.poll_requests(context, unsent).map(|results| decode(commands::only(results?)?))
    }
}

impl<'c, T> IntoFuture for Command<'c, Multiplexer, T> {
    type Output = Result<T>;
    type IntoFuture = CommandFuture<'c, T>;

    #[inline]
    fn into_future(self) -> Self::IntoFuture {
        let unsent = Some(self.request.map(|request| [request]));
        CommandFuture { call: self.driver.call(), unsent, decode: self.decode }
    }
}

/// The future of a [`Batch`] or a [`Pipeline`].
#[must_use = "a future does nothing until it is awaited"]
#[derive(Debug)]
pub struct BatchFuture<'c, T> {
    call: Call<'c>,
    unsent: Option<Result<Vec<Request>>>,
    decode: fn(Results) -> Result<T>,
}

impl<T> Future for BatchFuture<'_, T> {
    type Output = Result<T>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Result<T>> {
        let Self { call, unsent, decode } = self.get_mut();
        call.poll_requests(context, unsent).map(|results| decode(results?))
    }
}

impl<'c, T> IntoFuture for Batch<'c, Multiplexer, T> {
    type Output = Result<T>;
    type IntoFuture = BatchFuture<'c, T>;

    fn into_future(self) -> Self::IntoFuture {
        BatchFuture { call: self.driver.call(), unsent: Some(self.requests), decode: self.decode }
    }
}

impl<'c> Pipeline<'c, Multiplexer> {
    /// Sends the commands and waits for their results.
    pub fn execute(self) -> BatchFuture<'c, Replies> {
        self.into_batch().into_future()
    }
}

impl Multiplexer {
    #[inline]
    fn call(&self) -> Call<'_> {
        Call { shared: &self.0.0, ticket: None }
    }

    async fn load<F: Future<Output = Loaded>>(
        &self,
        mut keys: Vec<Vec<u8>>,
        options: LoadOptions,
        mut loader: impl FnMut(Vec<usize>) -> F,
    ) -> Result<Results> {
        let mut call = self.call();
        loop {
            let turn = poll_fn(|context| {
                call.poll(context, |machine, now| {
                    machine.load(std::mem::take(&mut keys), options, now)
                })
            });
            let values = match turn.await? {
                Turn::Done(results) => return Ok(results),
                Turn::Load(positions) => loader(positions).await,
            };
            let (now, mut state) = (call.shared.now(), call.shared.lock());
            state.machine.loaded(call.ticket.expect("the load has begun"), values, now);
            call.shared.unlock(state);
        }
    }
}

impl Cache<Multiplexer> {
    /// Connects to the first node that responds, and learns the cluster from it.
    ///
    /// # Panics
    /// Outside a Tokio runtime. The runtime must have I/O and time enabled.
    pub async fn connect(config: impl IntoConfig) -> Result<Self> {
        let client = Self::new(config).await?;
        commands::connected(client.ping().await).map(|()| client)
    }

    /// Resolves the addresses, and leaves connecting to the first request.
    pub async fn new(config: impl IntoConfig) -> Result<Self> {
        let config = config.into_config()?;
        let made = tokio::task::spawn_blocking(|| driver::machine(config, Sharing::Multiplexed));
        let machine = made.await.map_err(|error| Error::caused_by(ErrorKind::Closed, error))??;
        Ok(Self { driver: Multiplexer(Arc::new(Owner(Shared::start(machine)))) })
    }

    /// The settings.
    pub fn config(&self) -> &Config {
        &self.driver.0.0.config
    }

    /// The client's statistics.
    pub fn counters(&self) -> Counters {
        self.driver.0.0.lock().machine.counters()
    }

    /// The nodes that the client knows.
    pub fn nodes(&self) -> Vec<NodeInfo> {
        self.driver.0.0.lock().machine.nodes()
    }

    /// Returns a cached value, or loads and stores it. One caller in all processes runs its loader,
    /// and the others wait for that value. If that caller is cancelled, another one takes over.
    pub async fn get_or_load<T, E, F>(
        &self,
        key: impl Key,
        options: impl Into<LoadOptions>,
        loader: impl FnOnce() -> F,
    ) -> Result<T>
    where
        T: ToValue + FromValue,
        E: Into<BoxError>,
        F: Future<Output = Result<T, E>>,
    {
        let loader = || async { loader().await.map(Some) };
        commands::present(self.get_or_load_optional(key, options, loader).await?)
    }

    /// Like [`Self::get_or_load`], for a loader that may find nothing.
    pub async fn get_or_load_optional<T, E, F>(
        &self,
        key: impl Key,
        options: impl Into<LoadOptions>,
        loader: impl FnOnce() -> F,
    ) -> Result<Option<T>>
    where
        T: ToValue + FromValue,
        E: Into<BoxError>,
        F: Future<Output = Result<Option<T>, E>>,
    {
        let mut loader = Some(loader);
        let once = |_| {
            let loading = loader.take().expect("a key loads once")();
            async { commands::loaded_one(loading.await) }
        };
        let results = self.driver.load(vec![key.as_ref().to_vec()], options.into(), once).await?;
        Ok(commands::values(results)?.pop().flatten())
    }

    /// Like [`Self::get_or_load`], for many keys. The loader gets the missing keys and returns the
    /// pairs that it finds. It runs again if another caller gives up a key.
    pub async fn get_or_load_many<K, T, I, E, F>(
        &self,
        keys: &[K],
        options: impl Into<LoadOptions>,
        mut loader: impl FnMut(Vec<K>) -> F,
    ) -> Result<Vec<Option<T>>>
    where
        K: Key + Clone,
        T: ToValue + FromValue,
        I: IntoIterator<Item = (K, T)>,
        E: Into<BoxError>,
        F: Future<Output = Result<I, E>>,
    {
        let names = keys.iter().map(|key| key.as_ref().to_vec()).collect();
        let each = |positions: Vec<usize>| {
            let loading = loader(positions.iter().map(|&at| keys[at].clone()).collect());
            async move { commands::loaded_many(keys, &positions, loading.await) }
        };
        commands::values(self.driver.load(names, options.into(), each).await?)
    }
}
