//! The state machine and the non-blocking sockets of one event loop. `ringlane/_loop.py` connects
//! it to asyncio.
//!
//! No Python object is created while the state is borrowed: a garbage collection could finalize a
//! coroutine, which would cancel its call.

use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::time::{Duration, Instant};

use pyo3::prelude::*;
use pyo3::types::PyDict;
use ringlane_client::machine::{
    ConnectionId, Event, Machine, Progress, Results, Sharing, Target, Ticket,
};
use ringlane_client::transport::Transport;
use ringlane_client::{Error, ErrorKind, Result, driver};
use rustix::io::Errno;
use rustix::net::{RecvFlags, SendFlags, recv, send};

use crate::command::{self, Command};
use crate::convert::{self, Object, OrRaise};
use crate::settings::{self, Settings};

const READ_BYTES: usize = 256 << 10;

/// What the event loop must do, and for which socket.
type Action = (&'static str, RawFd);

#[pyclass(module = "ringlane._native")]
pub struct Multiplexer {
    machine: Machine,
    origin: Instant,
    process: u32,
    /// The calls and the futures that await them, by the index of their tickets.
    calls: Vec<Option<(Ticket, Option<Py<PyAny>>)>>,
    links: Vec<Link>,
    /// Sockets stay open until the loop has stopped watching them.
    closing: Vec<OwnedFd>,
    actions: Vec<Action>,
    buffer: Vec<u8>,
}

struct Link {
    id: ConnectionId,
    socket: OwnedFd,
    transport: Transport,
    has_output: bool,
    /// Whether the socket is connecting or full.
    is_blocked: bool,
}

impl Link {
    /// Writes until the socket is full or nothing is left.
    fn flush(&mut self, machine: &mut Machine) -> Result<()> {
        self.has_output = false;
        loop {
            if self.transport.unsent()?.is_empty() {
                machine.take_output(self.id, self.transport.requests());
            }
            let unsent = self.transport.unsent()?;
            self.is_blocked = !unsent.is_empty();
            if unsent.is_empty() {
                return Ok(());
            }
            match send(&self.socket, unsent, SendFlags::NOSIGNAL) {
                Ok(count) => self.transport.advance(count),
                Err(Errno::AGAIN | Errno::INTR) => return Ok(()),
                Err(error) => return Err(std::io::Error::from(error).into()),
            }
        }
    }
}

impl Multiplexer {
    fn now(&self) -> Duration {
        self.origin.elapsed()
    }

    fn register(&mut self, ticket: Ticket, future: Option<Py<PyAny>>) -> usize {
        let index = ticket.index();
        self.calls.resize_with(self.calls.len().max(index + 1), || None);
        self.calls[index] = Some((ticket, future));
        index
    }

    fn ticket(&self, call: usize) -> Result<Ticket> {
        let ticket = self.calls.get(call).and_then(|call| Some(call.as_ref()?.0));
        ticket.ok_or_else(|| Error::new(ErrorKind::Invalid, "the call has ended"))
    }

    fn finish(this: &Bound<'_, Self>, call: usize) -> PyResult<Results> {
        let results = Self::with(this, |this| {
            let results = this.machine.take(this.ticket(call)?);
            let results = results.ok_or_else(|| Error::new(ErrorKind::Invalid, "the call runs"))?;
            this.calls[call] = None;
            Ok(results)
        });
        results?.or_raise(this.py())
    }

    #[inline]
    fn with<T>(this: &Bound<'_, Self>, action: impl FnOnce(&mut Self) -> T) -> PyResult<T> {
        Ok(action(&mut *this.try_borrow_mut()?))
    }

    fn position(&self, socket: RawFd) -> Option<usize> {
        let at = self.links.iter().position(|link| link.socket.as_raw_fd() == socket);
        at.filter(|_| self.process == std::process::id())
    }

    fn open(&mut self, id: ConnectionId, target: &Target) -> Result<()> {
        let transport = Transport::new(self.machine.config().tls.as_ref(), &target.name)?;
        let socket = OwnedFd::from(driver::begin_connect(&target.address)?);
        self.actions.extend([("open", socket.as_raw_fd()), ("block", socket.as_raw_fd())]);
        self.links.push(Link { id, socket, transport, has_output: true, is_blocked: true });
        Ok(())
    }

    fn flush_link(&mut self, at: usize) {
        let (now, link) = (self.now(), &mut self.links[at]);
        let was_blocked = link.is_blocked;
        if let Err(error) = link.flush(&mut self.machine) {
            self.machine.lost(link.id, &error, now);
        } else if link.is_blocked != was_blocked {
            let action = if link.is_blocked { "block" } else { "unblock" };
            self.actions.push((action, link.socket.as_raw_fd()));
        }
    }

    fn handle_events(&mut self, woken: &mut Vec<Py<PyAny>>) {
        while let Some(event) = self.machine.next_event() {
            match event {
                Event::Ready(ticket) if self.machine.progress(ticket) == Progress::Pending => {}
                Event::Ready(ticket) => {
                    let call = self.calls.get_mut(ticket.index()).and_then(Option::as_mut);
                    woken.extend(call.and_then(|call| call.1.take()));
                }
                Event::Write(id) => {
                    self.links.iter_mut().for_each(|link| link.has_output |= link.id == id);
                }
                Event::Connect(id, target) => {
                    if let Err(error) = self.open(id, &target) {
                        self.machine.lost(id, &error, self.now());
                    }
                }
                Event::Close(id) => {
                    for link in self.links.extract_if(.., |link| link.id == id) {
                        self.actions.push(("close", link.socket.as_raw_fd()));
                        self.closing.push(link.socket);
                    }
                }
                Event::Alarm(_) => self.actions.push(("alarm", -1)),
                Event::Resolve => self.actions.push(("resolve", -1)),
            }
        }
    }

    fn next_writable(&self) -> Option<usize> {
        self.links.iter().position(|link| link.has_output && !link.is_blocked)
    }
}

#[pymethods]
impl Multiplexer {
    #[new]
    fn new(py: Python<'_>, settings: &Settings) -> PyResult<Self> {
        let machine = py.detach(|| driver::machine(settings.0.clone(), Sharing::Multiplexed));
        Ok(Self {
            machine: machine.or_raise(py)?,
            origin: Instant::now(),
            process: std::process::id(),
            calls: Vec::new(),
            links: Vec::new(),
            closing: Vec::new(),
            actions: Vec::new(),
            buffer: vec![0; READ_BYTES],
        })
    }

    /// Begins a call, whose `future` is woken when it is done. Returns its number.
    fn submit(
        slf: &Bound<'_, Self>,
        command: &Bound<'_, Command>,
        future: Py<PyAny>,
    ) -> PyResult<usize> {
        let request = command::take_request(command)?;
        let call = Self::with(slf, |this| {
            let ticket = this.machine.submit([request], this.now())?;
            Ok(this.register(ticket, Some(future)))
        });
        call?.or_raise(slf.py())
    }

    fn submit_many(
        slf: &Bound<'_, Self>,
        commands: Vec<Bound<'_, Command>>,
        future: Py<PyAny>,
    ) -> PyResult<usize> {
        let requests = command::take_requests(&commands)?;
        let call = Self::with(slf, |this| {
            let ticket = this.machine.submit(requests, this.now())?;
            Ok(this.register(ticket, Some(future)))
        });
        call?.or_raise(slf.py())
    }

    /// Begins a load, whose `future` is woken when it is done or needs its loader.
    fn load(
        slf: &Bound<'_, Self>,
        keys: Vec<Object<'_>>,
        ttl: &Object<'_>,
        options: &Bound<'_, PyDict>,
        future: Py<PyAny>,
    ) -> PyResult<usize> {
        let (keys, options) = (convert::keys(&keys)?, settings::load_options(ttl, options)?);
        let call = Self::with(slf, |this| {
            let ticket = this.machine.load(keys, options, this.now())?;
            Ok(this.register(ticket, Some(future)))
        });
        call?.or_raise(slf.py())
    }

    /// The positions of the keys that the loader must load, or none if the load is done.
    fn missing(slf: &Bound<'_, Self>, call: usize) -> PyResult<Vec<usize>> {
        let progress = Self::with(slf, |this| Ok(this.machine.progress(this.ticket(call)?)))?;
        Ok(match progress.or_raise(slf.py())? {
            Progress::Load(positions) => positions,
            _ => Vec::new(),
        })
    }

    /// Passes in the loader's values or its exception, and the next future to wake.
    fn loaded(
        slf: &Bound<'_, Self>,
        call: usize,
        values: Object<'_>,
        serializer: Option<Object<'_>>,
        future: Py<PyAny>,
    ) -> PyResult<()> {
        let values = match values.is_instance_of::<pyo3::exceptions::PyException>() {
            true => Err(PyErr::from_value(values)),
            false => convert::dump_loaded(&values, serializer.as_ref()),
        };
        let values = values.map_err(|raised| convert::wrap(ErrorKind::Loader, raised));
        // Dropping an exception may run finalizers.
        let _kept = values.as_ref().err().cloned();
        let done = Self::with(slf, |this| {
            let ticket = this.ticket(call)?;
            this.machine.loaded(ticket, values, this.now());
            this.register(ticket, Some(future));
            Ok(())
        });
        done?.or_raise(slf.py())
    }

    fn take<'py>(
        slf: &Bound<'py, Self>,
        call: usize,
        command: &Bound<'py, Command>,
    ) -> PyResult<Object<'py>> {
        command::result(command, &mut Self::finish(slf, call)?)
    }

    fn take_many<'py>(
        slf: &Bound<'py, Self>,
        call: usize,
        commands: Vec<Bound<'py, Command>>,
        raises: bool,
    ) -> PyResult<Vec<Object<'py>>> {
        command::results(&commands, Self::finish(slf, call)?, raises)
    }

    fn take_loaded<'py>(
        slf: &Bound<'py, Self>,
        call: usize,
        serializer: Option<Object<'py>>,
    ) -> PyResult<Vec<Option<Object<'py>>>> {
        convert::load_results(slf.py(), Self::finish(slf, call)?, serializer.as_ref())
    }

    fn cancel(slf: &Bound<'_, Self>, call: usize) -> PyResult<()> {
        let cancelled = Self::with(slf, |this| {
            let (ticket, future) = this.calls.get_mut(call)?.take()?;
            let results = this.machine.take(ticket);
            this.machine.cancel(ticket, this.now());
            Some((future, results))
        });
        cancelled.map(drop)
    }

    /// Handles the machine's events, and writes if `flushes`. Returns the futures to wake and the
    /// actions for the loop, which must then call `release` if there are any.
    fn advance(slf: &Bound<'_, Self>, flushes: bool) -> PyResult<(Vec<Py<PyAny>>, Vec<Action>)> {
        Self::with(slf, |this| {
            let mut woken = Vec::new();
            if this.process != std::process::id() {
                return (woken, Vec::new());
            }
            this.handle_events(&mut woken);
            while let Some(at) = this.next_writable().filter(|_| flushes) {
                this.flush_link(at);
                this.handle_events(&mut woken);
            }
            if this.next_writable().is_some() {
                this.actions.push(("flush", -1));
            }
            (woken, std::mem::take(&mut this.actions))
        })
    }

    /// Closes the sockets that the loop has stopped watching.
    fn release(&mut self) {
        self.closing.clear();
    }

    fn read(&mut self, socket: RawFd) {
        let Some(at) = self.position(socket) else { return };
        let (now, link) = (self.now(), &mut self.links[at]);
        let read = match recv(&link.socket, &mut self.buffer[..], RecvFlags::empty()) {
            Ok((count, _)) => link.transport.decode(&self.buffer[..count]),
            Err(Errno::AGAIN | Errno::INTR) => return,
            Err(error) => Err(std::io::Error::from(error).into()),
        };
        match read {
            Ok([]) => {}
            Ok(bytes) => self.machine.receive(link.id, bytes, now),
            Err(error) => self.machine.lost(link.id, &error, now),
        }
        // A TLS handshake has output of its own.
        link.has_output |= !link.transport.unsent().is_ok_and(<[u8]>::is_empty);
    }

    fn write(&mut self, socket: RawFd) {
        if let Some(at) = self.position(socket) {
            self.flush_link(at);
        }
    }

    /// Handles what is due.
    fn tick(&mut self) {
        self.machine.tick(self.now());
    }

    /// The seconds until `tick` is due.
    fn alarm(&self) -> Option<f64> {
        self.machine.alarm().map(|alarm| alarm.saturating_sub(self.now()).as_secs_f64())
    }

    /// Looks up the configured names again. Unlike the other methods, it may run on any thread.
    fn resolve(slf: &Bound<'_, Self>) -> PyResult<()> {
        let config = Self::with(slf, |this| this.machine.config().clone())?;
        let seeds = slf.py().detach(|| driver::resolve(&config)).unwrap_or_default();
        Self::with(slf, |this| this.machine.set_seeds(seeds))
    }

    fn counters<'py>(slf: &Bound<'py, Self>) -> PyResult<Object<'py>> {
        convert::counters(slf.py(), Self::with(slf, |this| this.machine.counters())?)
    }

    fn nodes<'py>(slf: &Bound<'py, Self>) -> PyResult<Object<'py>> {
        convert::nodes(slf.py(), Self::with(slf, |this| this.machine.nodes())?)
    }

    /// Fails all calls, now and later.
    fn close(&mut self) {
        self.machine.close();
    }

    /// Closes the sockets without involving the loop, which has ended or belongs to the parent.
    fn abandon(&mut self) {
        self.links.clear();
        self.closing.clear();
        self.process = 0;
    }
}
