//! A request with the shape of its result.

use pyo3::IntoPyObjectExt;
use pyo3::exceptions::{PyException, PyOverflowError};
use pyo3::prelude::*;
use pyo3::sync::PyOnceLock;
use pyo3::types::{PyBytes, PyDict, PyList, PyTuple, PyType};
use ringlane_client::machine::{Delta, Operation, Request, Response, Results};
use ringlane_client::{Error, ErrorKind, Outcome, Reply};

use crate::convert::{self, Object, OrRaise, exception, invalid};

#[derive(Clone, Copy)]
enum Shape {
    Value,
    /// A tuple of the value or an empty one, since a value may be `None`.
    Found,
    Item,
    Bool,
    Nothing,
    Outcome,
    Counter,
    Ttl,
    Statistics,
    Reply,
}

/// A request that is ready to be sent once.
#[pyclass(module = "ringlane._native")]
pub struct Command {
    request: Option<Request>,
    shape: Shape,
    serializer: Option<Py<PyAny>>,
}

/// Encodes the command of the method `name`. `argument` is its value, amount, TTL or words.
#[pyfunction]
pub fn prepare(
    name: &str,
    key: &Object<'_>,
    argument: &Object<'_>,
    options: &Bound<'_, PyDict>,
    serializer: Option<Object<'_>>,
) -> PyResult<Command> {
    use Operation::*;
    let (py, delta) = (key.py(), |amount, initial| Delta { amount, initial: Some(initial) });
    let (operation, shape) = match name {
        "get" => (Get, Shape::Value),
        "set" => (Set, Shape::Nothing),
        "find" => (Get, Shape::Found),
        "get_item" => (Get, Shape::Item),
        "get_and_touch" => (GetAndTouch, Shape::Value),
        "get_and_delete" => (GetAndDelete, Shape::Value),
        "exists" => (Exists, Shape::Bool),
        "ttl" => (Ttl, Shape::Ttl),
        "add" => (Add, Shape::Bool),
        "replace" => (Replace, Shape::Bool),
        "append" => (Append, Shape::Bool),
        "prepend" => (Prepend, Shape::Bool),
        "cas" => (Set, Shape::Outcome),
        "delete" => (Delete, Shape::Bool),
        "mark_stale" => (MarkStale, Shape::Bool),
        "incr" => (Increment(delta(amount(argument)?, amount(argument)?)), Shape::Counter),
        "decr" => (Decrement(delta(amount(argument)?, 0)), Shape::Counter),
        "touch" => (Touch, Shape::Bool),
        "expire" => (Expire, Shape::Bool),
        "persist" => (Persist, Shape::Bool),
        "flush" => (Flush, Shape::Nothing),
        "ping" => (Noop, Shape::Nothing),
        "stats" => (Stats, Shape::Statistics),
        "command" => (Noop, Shape::Reply),
        _ => return Err(invalid(py, format!("there is no command {name}"))),
    };
    let mut request = Request::new(operation, convert::key(key)?);
    match (operation, shape) {
        (_, Shape::Item) => (request.wants_details, request.accepts_stale) = (true, true),
        (_, Shape::Reply) => {
            let words = argument.try_iter()?.map(|word| convert::bytes(&word?));
            request = Request::command(&words.collect::<PyResult<Vec<_>>>()?).or_raise(py)?;
        }
        (Set | Add | Replace | Append | Prepend, _) => {
            request.value = convert::dump(argument, serializer.as_ref())?;
        }
        (GetAndTouch | Touch | Expire, _) => request.ttl = Some(convert::ttl(argument)?),
        _ => {}
    }
    if !options.is_empty() {
        convert::each_option(options, |name, value| set_option(&mut request, name, value))?;
    }
    Ok(self::Command { request: Some(request), shape, serializer: serializer.map(Bound::unbind) })
}

fn amount(value: &Object<'_>) -> PyResult<u64> {
    value.extract().map_err(|error: PyErr| {
        if !error.is_instance_of::<PyOverflowError>(value.py()) {
            return error;
        }
        invalid(value.py(), "counters are unsigned: incr and decr take 0 to 2**64 - 1")
    })
}

fn set_option(request: &mut Request, name: &str, value: &Object<'_>) -> PyResult<()> {
    match (name, &mut request.operation) {
        ("ttl", _) => request.ttl = Some(convert::ttl(value)?),
        ("consistency", _) => request.consistency = Some(convert::consistency(value)?),
        ("timeout", _) => request.timeout = Some(convert::duration(value)?),
        ("allow_stale", _) => request.accepts_stale = value.extract()?,
        ("flags", _) => request.flags = value.extract()?,
        ("if_version", _) => request.version = Some(value.extract()?),
        ("create", Operation::Increment(delta) | Operation::Decrement(delta)) => {
            let creates = value.extract()?;
            delta.initial = delta.initial.filter(|_| creates);
        }
        _ => return Err(convert::unknown_option(name)),
    }
    Ok(())
}

#[inline]
pub fn take_request(command: &Bound<'_, Command>) -> PyResult<Request> {
    let request = command.try_borrow_mut()?.request.take();
    request.ok_or_else(|| invalid(command.py(), "the command has been sent already"))
}

pub fn take_requests(commands: &[Bound<'_, Command>]) -> PyResult<Vec<Request>> {
    commands.iter().map(take_request).collect()
}

#[inline]
pub fn result<'py>(command: &Bound<'py, Command>, results: &mut Results) -> PyResult<Object<'py>> {
    let py = command.py();
    let result = results.next().expect("each request has a result");
    let command = command.try_borrow()?;
    let response = match (result, command.shape) {
        (Err(error), Shape::Found) if error.kind() == ErrorKind::WrongType => {
            return Ok(PyTuple::empty(py).into_any());
        }
        (result, _) => result.or_raise(py)?,
    };
    decode(py, command.shape, response, command.serializer.as_ref().map(|it| it.bind(py)))
}

/// The results of a pipeline. Unless it `raises`, an exception takes the place of its result.
pub fn results<'py>(
    commands: &[Bound<'py, Command>],
    mut results: Results,
    raises: bool,
) -> PyResult<Vec<Object<'py>>> {
    let each = commands.iter().enumerate().map(|(at, command)| {
        let py = command.py();
        match result(command, &mut results) {
            Err(error) if error.is_instance_of::<PyException>(py) => {
                if !raises {
                    return error.into_bound_py_any(py);
                }
                let message = format!("{} (command at index {at})", error.value(py));
                error.value(py).setattr("args", (message,))?;
                Err(error)
            }
            result => result,
        }
    });
    each.collect()
}

#[inline]
fn decode<'py>(
    py: Python<'py>,
    shape: Shape,
    response: Response,
    serializer: Option<&Object<'py>>,
) -> PyResult<Object<'py>> {
    static ITEM: PyOnceLock<Py<PyType>> = PyOnceLock::new();
    let value = || convert::load(py, &response.value, serializer);
    let ttl = || response.ttl.map_or(f64::INFINITY, |ttl| ttl.as_secs_f64());
    let failed = |kind, message| Err(exception(py, &Error::new(kind, message)));
    match (shape, response.is_ok()) {
        (Shape::Value, true) => value(),
        (Shape::Found, true) => (value()?,).into_bound_py_any(py),
        (Shape::Found, false) => Ok(PyTuple::empty(py).into_any()),
        (Shape::Item, true) => {
            let version = response.version.unwrap_or(0);
            let fields = (value()?, version, ttl(), response.flags, response.is_stale);
            ITEM.import(py, "ringlane._types", "Item")?.call1(fields)
        }
        (Shape::Ttl, true) => ttl().into_bound_py_any(py),
        (Shape::Value | Shape::Item | Shape::Ttl, false) | (Shape::Nothing, true) => {
            Ok(py.None().into_bound(py))
        }
        (Shape::Bool, is_ok) => is_ok.into_bound_py_any(py),
        (Shape::Outcome, _) if response.outcome == Outcome::NotFound => {
            Ok(py.None().into_bound(py))
        }
        (Shape::Outcome, is_ok) => is_ok.into_bound_py_any(py),
        (Shape::Nothing | Shape::Counter, false) => {
            failed(ErrorKind::Conflict, "the item is missing or has another version")
        }
        (Shape::Counter, true) => match response.number() {
            Some(number) => number.into_bound_py_any(py),
            None => failed(ErrorKind::Protocol, "the counter's reply is no number"),
        },
        (Shape::Statistics, _) => {
            let texts = response.reply.map_or(Reply::Nil, |it| *it).parse_array::<String>();
            let (texts, statistics) = (texts.or_raise(py)?, PyDict::new(py));
            texts
                .as_chunks::<2>()
                .0
                .iter()
                .try_for_each(|pair| statistics.set_item(&pair[0], &pair[1]))?;
            Ok(statistics.into_any())
        }
        (Shape::Reply, _) => reply(py, response.reply.map_or(Reply::Nil, |it| *it)),
    }
}

fn reply(py: Python<'_>, value: Reply) -> PyResult<Object<'_>> {
    match value {
        Reply::Nil => Ok(py.None().into_bound(py)),
        Reply::Integer(number) => number.into_bound_py_any(py),
        Reply::Bytes(bytes) => Ok(PyBytes::new(py, &bytes).into_any()),
        Reply::Array(elements) => {
            let elements = elements.into_iter().map(|element| reply(py, element));
            Ok(PyList::new(py, elements.collect::<PyResult<Vec<_>>>()?)?.into_any())
        }
        Reply::Error(message) => {
            exception(py, &Error::new(ErrorKind::Command, message)).into_bound_py_any(py)
        }
    }
}
