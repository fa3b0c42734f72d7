//! The state that a client's callers share, and its tasks: one per connection, and one timer.

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use smallvec::SmallVec;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpStream, UnixStream};
use tokio::runtime::Handle;
use tokio::time::Instant;

use crate::config::Config;
use crate::driver::{self, READ_BYTES};
use crate::error::Result;
use crate::machine::{ConnectionId, Event, Machine, Target};
use crate::transport::Transport;

/// The timer never sleeps longer, which keeps its deadline in range.
const SLEEP_MAX: Duration = Duration::from_secs(86_400);

#[derive(Debug)]
pub(super) struct Shared {
    state: Mutex<State>,
    pub(super) config: Arc<Config>,
    origin: Instant,
    runtime: Handle,
}

#[derive(Debug)]
pub(super) struct State {
    pub(super) machine: Machine,
    pub(super) callers: Wakers,
    connections: Wakers,
    timer: Option<Waker>,
    is_closed: bool,
}

/// The tasks that wait, by the index of a ticket or connection.
#[derive(Debug, Default)]
pub(super) struct Wakers(Vec<Option<Waker>>);

impl Wakers {
    #[inline]
    pub(super) fn register(&mut self, index: usize, waker: &Waker) {
        if index >= self.0.len() {
            self.0.resize(index + 1, None);
        }
        match &mut self.0[index] {
            Some(known) => known.clone_from(waker),
            none => *none = Some(waker.clone()),
        }
    }

    #[inline]
    pub(super) fn take(&mut self, index: usize) -> Option<Waker> {
        self.0.get_mut(index)?.take()
    }
}

impl Shared {
    pub(super) fn start(machine: Machine) -> Arc<Self> {
        let config = machine.config().clone();
        let (callers, connections) = Default::default();
        let state =
            Mutex::new(State { machine, callers, connections, timer: None, is_closed: false });
        let shared =
            Arc::new(Self { state, config, origin: Instant::now(), runtime: Handle::current() });
        shared.runtime.spawn(Timer(shared.clone()).run());
        shared
    }

    #[inline]
    pub(super) fn now(&self) -> Duration {
        self.origin.elapsed()
    }

    #[inline]
    pub(super) fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no thread panics with the lock")
    }

    /// Handles the machine's events. Tasks are woken and spawned after the lock is released.
    pub(super) fn unlock(self: &Arc<Self>, mut state: MutexGuard<'_, State>) {
        let (mut wakers, mut jobs) = (SmallVec::<[Waker; 8]>::new(), Vec::new());
        while let Some(event) = state.machine.next_event() {
            let waker = match event {
                Event::Ready(ticket) => state.callers.take(ticket.index()),
                Event::Write(id) | Event::Close(id) => state.connections.take(id.index()),
                Event::Alarm(_) => state.timer.take(),
                Event::Connect(..) | Event::Resolve => {
                    jobs.push(event);
                    None
                }
            };
            if let Some(waker) = waker {
                wakers.push(waker);
            }
        }
        drop(state);
        wakers.into_iter().for_each(Waker::wake);
        for job in jobs {
            let shared = self.clone();
            match job {
                Event::Connect(id, target) => drop(self.runtime.spawn(shared.serve(id, target))),
                _ => drop(self.runtime.spawn_blocking(move || {
                    let seeds = driver::resolve(&shared.config).unwrap_or_default();
                    shared.lock().machine.set_seeds(seeds);
                })),
            }
        }
    }

    /// Fails all calls and ends all tasks.
    pub(super) fn close(self: &Arc<Self>) {
        let Ok(mut state) = self.state.lock() else { return };
        state.is_closed = true;
        state.machine.close();
        let timer = state.timer.take();
        self.unlock(state);
        timer.into_iter().for_each(Waker::wake);
    }

    async fn serve(self: Arc<Self>, id: ConnectionId, target: Box<Target>) {
        let mut connection = pin!(connect(&target));
        let mut is_open = true;
        let ended = poll_fn(|context| {
            let polled = connection.as_mut().poll(context);
            if polled.is_pending() {
                let mut state = self.lock();
                is_open = state.machine.is_open(id);
                if is_open {
                    state.connections.register(id.index(), context.waker());
                }
            }
            if is_open { polled.map_ok(Some) } else { Poll::Ready(Ok(None)) }
        });
        let result = match ended.await {
            Ok(Some(Stream::Tcp(stream))) => self.exchange(id, &target, stream).await,
            Ok(Some(Stream::Unix(stream))) => self.exchange(id, &target, stream).await,
            other => other.map(drop),
        };
        if let Err(error) = result {
            let (now, mut state) = (self.now(), self.lock());
            state.machine.lost(id, &error, now);
            self.unlock(state);
        }
    }

    async fn exchange(
        self: &Arc<Self>,
        id: ConnectionId,
        target: &Target,
        stream: impl AsyncRead + AsyncWrite + Unpin,
    ) -> Result<()> {
        let transport = Transport::new(self.config.tls.as_ref(), &target.name)?;
        let buffer = vec![0; READ_BYTES];
        let mut link = Link { shared: self, id, stream, transport, buffer, has_yielded: false };
        poll_fn(|context| link.poll(context)).await
    }
}

async fn connect(target: &Target) -> Result<Stream> {
    let socket = driver::begin_connect(&target.address)?;
    if target.address.socket().is_unix() {
        return Ok(Stream::Unix(UnixStream::from_std(socket.into())?));
    }
    let stream = TcpStream::from_std(socket.into())?;
    stream.writable().await?;
    stream.take_error()?.map_or(Ok(Stream::Tcp(stream)), |error| Err(error.into()))
}

enum Stream {
    Tcp(TcpStream),
    Unix(UnixStream),
}

struct Link<'s, S> {
    shared: &'s Arc<Shared>,
    id: ConnectionId,
    stream: S,
    transport: Transport,
    buffer: Vec<u8>,
    has_yielded: bool,
}

impl<S: AsyncRead + AsyncWrite + Unpin> Link<'_, S> {
    /// Is ready when the connection has failed, or the machine has closed it.
    fn poll(&mut self, context: &mut Context<'_>) -> Poll<Result<()>> {
        while self.poll_read(context)?.is_ready() {}
        loop {
            let is_flushed = self.poll_flush(context)?.is_ready();
            let mut state = self.shared.lock();
            if !state.machine.is_open(self.id) {
                return Poll::Ready(Ok(()));
            }
            // Tokio runs a woken task next. Going to the back of the queue once lets the other
            // callers add their requests to the same write.
            let has_output = is_flushed && state.machine.has_output(self.id);
            if has_output && state.machine.calls() > 1 && !self.has_yielded {
                drop(state);
                self.has_yielded = true;
                context.waker().wake_by_ref();
                return Poll::Pending;
            } else if !has_output {
                state.connections.register(self.id.index(), context.waker());
                return Poll::Pending;
            }
            self.has_yielded = false;
            state.machine.take_output(self.id, self.transport.requests());
        }
    }

    fn poll_read(&mut self, context: &mut Context<'_>) -> Poll<Result<()>> {
        let mut buffer = ReadBuf::new(&mut self.buffer);
        ready!(Pin::new(&mut self.stream).poll_read(context, &mut buffer))?;
        let bytes = self.transport.decode(buffer.filled())?;
        let (now, mut state) = (self.shared.now(), self.shared.lock());
        state.machine.receive(self.id, bytes, now);
        self.shared.unlock(state);
        Poll::Ready(Ok(()))
    }

    fn poll_flush(&mut self, context: &mut Context<'_>) -> Poll<Result<()>> {
        loop {
            let unsent = self.transport.unsent()?;
            if unsent.is_empty() {
                return Poll::Ready(Ok(()));
            }
            let count = ready!(Pin::new(&mut self.stream).poll_write(context, unsent))?;
            self.transport.advance(count);
        }
    }
}

/// Serves the machine's alarms. It closes the client when the runtime drops it, so that no caller on
/// another runtime waits forever.
struct Timer(Arc<Shared>);

impl Timer {
    async fn run(self) {
        let (shared, mut sleep) = (&self.0, pin!(tokio::time::sleep(SLEEP_MAX)));
        poll_fn(|context| {
            loop {
                let (now, mut state) = (shared.now(), shared.lock());
                if state.is_closed {
                    return Poll::Ready(());
                }
                state.machine.tick(now);
                let alarm = state.machine.alarm().unwrap_or(Duration::MAX);
                state.timer = Some(context.waker().clone());
                shared.unlock(state);
                sleep.as_mut().reset(shared.origin + alarm.min(now + SLEEP_MAX));
                ready!(sleep.as_mut().poll(context));
            }
        })
        .await;
    }
}

impl Drop for Timer {
    fn drop(&mut self) {
        self.0.close();
    }
}
