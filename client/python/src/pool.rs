//! The driver of the blocking client: the Rust library's pool, used without the GIL.
//!
//! Each call holds a reference to its process' client. A forked child drops only the pool's own
//! reference. That closes its copies of the sockets if no call was running, and otherwise leaves the
//! state untouched, whose lock a thread of the parent may have held.

use std::sync::{Arc, Mutex, MutexGuard};

use pyo3::exceptions::PyException;
use pyo3::prelude::*;
use pyo3::types::PyDict;
use ringlane_client::blocking::Client;
use ringlane_client::{Config, Error, ErrorKind};

use crate::command::{self, Command};
use crate::convert::{self, Object, OrRaise};
use crate::settings::{self, Settings};

#[pyclass(frozen, weakref, module = "ringlane._native")]
pub struct Pool {
    config: Config,
    /// Locked only under the GIL, and so never during a fork.
    state: Mutex<State>,
}

enum State {
    Unused,
    Open { process: u32, client: Arc<Client> },
    Closed,
}

impl Pool {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no thread panics with the lock")
    }

    /// Compares the process id, because servers that fork in C do not run Python's hooks.
    #[inline]
    fn client(&self, py: Python<'_>) -> PyResult<Arc<Client>> {
        let (current, mut fresh) = (std::process::id(), None);
        loop {
            let mut state = self.state();
            match (&*state, fresh.take()) {
                (State::Open { process, client }, _) if *process == current => {
                    return Ok(client.clone());
                }
                (State::Closed, _) => break,
                (_, Some(client)) => *state = State::Open { process: current, client },
                (_, None) => {
                    drop(state);
                    let client = py.detach(|| Client::new(self.config.clone())).or_raise(py)?;
                    fresh = Some(Arc::new(client.with_interrupt(check_signals)));
                }
            }
        }
        Err(Error::new(ErrorKind::Closed, "the client is closed")).or_raise(py)
    }
}

fn check_signals() -> Result<(), Error> {
    let checked = Python::try_attach(|py| py.check_signals()).unwrap_or(Ok(()));
    checked.map_err(|raised| convert::wrap(ErrorKind::Closed, raised))
}

#[pymethods]
impl Pool {
    #[new]
    fn new(settings: &Settings) -> Self {
        Self { config: settings.0.clone(), state: Mutex::new(State::Unused) }
    }

    fn execute<'py>(&self, command: &Bound<'py, Command>) -> PyResult<Object<'py>> {
        let py = command.py();
        let (client, requests) = (self.client(py)?, vec![command::take_request(command)?]);
        let mut results = py.detach(|| client.execute_requests(requests)).or_raise(py)?;
        command::result(command, &mut results)
    }

    fn execute_many<'py>(
        &self,
        py: Python<'py>,
        commands: Vec<Bound<'py, Command>>,
        raises: bool,
    ) -> PyResult<Vec<Object<'py>>> {
        let (client, requests) = (self.client(py)?, command::take_requests(&commands)?);
        let results = py.detach(|| client.execute_requests(requests)).or_raise(py)?;
        command::results(&commands, results, raises)
    }

    /// `loader` gets positions in `keys`, and returns a value or `None` for each.
    fn load<'py>(
        &self,
        keys: Vec<Object<'py>>,
        loader: Py<PyAny>,
        ttl: &Object<'py>,
        options: &Bound<'py, PyDict>,
        serializer: Option<Py<PyAny>>,
    ) -> PyResult<Vec<Option<Object<'py>>>> {
        let (py, options) = (ttl.py(), settings::load_options(ttl, options)?);
        let (client, keys) = (self.client(py)?, convert::keys(&keys)?);
        // KeyboardInterrupt and the like reach no other caller, and no old value hides them.
        let mut exit: Option<Error> = None;
        let run = |positions: &[usize]| {
            exit.clone().map_or(Ok(()), Err)?;
            Python::attach(|py| {
                let serializer = serializer.as_ref().map(|it| it.bind(py));
                let values = loader.bind(py).call1((positions.to_vec(),));
                values.and_then(|it| convert::dump_loaded(&it, serializer)).map_err(|raised| {
                    match raised.is_instance_of::<PyException>(py) {
                        true => convert::wrap(ErrorKind::Loader, raised),
                        false => exit.insert(convert::wrap(ErrorKind::Closed, raised)).clone(),
                    }
                })
            })
        };
        let results = py.detach(|| client.load_responses(keys, options, run));
        let results = exit.map_or(results, Err).or_raise(py)?;
        convert::load_results(py, results, serializer.as_ref().map(|it| it.bind(py)))
    }

    fn counters<'py>(&self, py: Python<'py>) -> PyResult<Object<'py>> {
        convert::counters(py, self.client(py)?.counters())
    }

    fn nodes<'py>(&self, py: Python<'py>) -> PyResult<Object<'py>> {
        convert::nodes(py, self.client(py)?.nodes())
    }

    /// Drops the connections that a child has inherited.
    fn reset(&self) {
        let mut state = self.state();
        if !matches!(*state, State::Closed) {
            let inherited = std::mem::replace(&mut *state, State::Unused);
            drop((state, inherited));
        }
    }

    /// Closes the connections once the running calls have ended.
    fn close(&self) {
        let open = std::mem::replace(&mut *self.state(), State::Closed);
        drop(open);
    }
}
