//! Conversions between Python's objects and the types of the Rust client.

use std::error::Error as _;
use std::time::Duration;

use pyo3::exceptions::{PyException, PyTypeError};
use pyo3::prelude::*;
use pyo3::types::{PyByteArray, PyBytes, PyDict, PyFloat, PyInt, PyMemoryView, PyString};
use pyo3::{IntoPyObjectExt, intern};
use ringlane_client::machine::Results;
use ringlane_client::{Consistency, Counters, Error, ErrorKind, NodeInfo};

pub type Object<'py> = Bound<'py, PyAny>;

/// The exception of an error: the one that it wraps, or else the class named after its kind.
#[cold]
pub fn exception(py: Python<'_>, error: &Error) -> PyErr {
    if let Some(raised) = error.source().and_then(|source| source.downcast_ref::<Raised>()) {
        return raised.0.clone_ref(py);
    }
    let made = py.import("ringlane.errors").and_then(|errors| {
        let class = errors.getattr(format!("{:?}Error", error.kind()));
        class.or_else(|_| errors.getattr("Error"))?.call1((error.to_string(),))
    });
    made.map_or_else(|error| error, PyErr::from_value)
}

/// A Python exception on its way through the state machine. Formatting it needs no GIL.
#[derive(Debug)]
struct Raised(PyErr);

impl std::fmt::Display for Raised {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Python raised an exception")
    }
}

impl std::error::Error for Raised {}

pub fn wrap(kind: ErrorKind, raised: PyErr) -> Error {
    Error::caused_by(kind, Raised(raised))
}

pub trait OrRaise<T> {
    fn or_raise(self, py: Python<'_>) -> PyResult<T>;
}

impl<T> OrRaise<T> for Result<T, Error> {
    #[inline]
    fn or_raise(self, py: Python<'_>) -> PyResult<T> {
        self.map_err(|error| exception(py, &error))
    }
}

pub fn invalid(py: Python<'_>, message: impl Into<String>) -> PyErr {
    exception(py, &Error::new(ErrorKind::Invalid, message))
}

pub fn unknown_option(name: &str) -> PyErr {
    PyTypeError::new_err(format!("unexpected keyword argument '{name}'"))
}

/// Passes each option that is not `None` to `apply`.
#[inline]
pub fn each_option<'py>(
    options: &Bound<'py, PyDict>,
    mut apply: impl FnMut(&str, &Object<'py>) -> PyResult<()>,
) -> PyResult<()> {
    let mut given = options.iter().filter(|(_, value)| !value.is_none());
    given.try_for_each(|(name, value)| apply(name.cast::<PyString>()?.to_str()?, &value))
}

#[inline]
pub fn key<'a>(key: &'a Object<'_>) -> PyResult<&'a [u8]> {
    if let Ok(text) = key.cast::<PyString>() {
        Ok(text.to_str()?.as_bytes())
    } else if let Ok(bytes) = key.cast::<PyBytes>() {
        Ok(bytes.as_bytes())
    } else {
        Err(PyTypeError::new_err(format!("a key is str or bytes, not {}", key.get_type().name()?)))
    }
}

pub fn keys(keys: &[Object<'_>]) -> PyResult<Vec<Vec<u8>>> {
    keys.iter().map(|name| Ok(key(name)?.to_vec())).collect()
}

/// Bytes as they are, text as UTF-8, and numbers as decimal text.
pub fn bytes(value: &Object<'_>) -> PyResult<Vec<u8>> {
    if value.is_instance_of::<PyBytes>() || value.is_instance_of::<PyString>() {
        Ok(key(value)?.to_vec())
    } else if let Ok(array) = value.cast::<PyByteArray>() {
        Ok(array.to_vec())
    } else if value.is_instance_of::<PyMemoryView>() {
        bytes(&value.call_method0("tobytes")?)
    } else if value.is_exact_instance_of::<PyInt>() || value.is_exact_instance_of::<PyFloat>() {
        bytes(value.repr()?.as_any())
    } else {
        let name = value.get_type().name()?;
        Err(PyTypeError::new_err(format!("expected bytes, str or a number, not {name}")))
    }
}

pub fn dump(value: &Object<'_>, serializer: Option<&Object<'_>>) -> PyResult<Vec<u8>> {
    let py = value.py();
    let dumped = match serializer {
        Some(it) => it.call_method1(intern!(py, "dumps"), (value,)).and_then(|it| bytes(&it)),
        None => bytes(value),
    };
    dumped.map_err(|cause| conversion_failed(py, cause))
}

#[inline]
pub fn load<'py>(
    py: Python<'py>,
    value: &[u8],
    serializer: Option<&Object<'py>>,
) -> PyResult<Object<'py>> {
    let value = PyBytes::new(py, value).into_any();
    let Some(serializer) = serializer else { return Ok(value) };
    let loaded = serializer.call_method1(intern!(py, "loads"), (value,));
    loaded.map_err(|cause| conversion_failed(py, cause))
}

#[cold]
fn conversion_failed(py: Python<'_>, cause: PyErr) -> PyErr {
    if !cause.is_instance_of::<PyException>(py) {
        return cause;
    }
    let error = exception(py, &Error::new(ErrorKind::Conversion, cause.to_string()));
    error.set_cause(py, Some(cause));
    error
}

/// Serializes a loader's values, of which `None` is an absence.
pub fn dump_loaded(
    values: &Object<'_>,
    serializer: Option<&Object<'_>>,
) -> PyResult<Vec<Option<Vec<u8>>>> {
    let each = |value: Object<'_>| (!value.is_none()).then(|| dump(&value, serializer)).transpose();
    values.try_iter()?.map(|value| each(value?)).collect()
}

/// The results of a load, with `None` for an absence.
pub fn load_results<'py>(
    py: Python<'py>,
    results: Results,
    serializer: Option<&Object<'py>>,
) -> PyResult<Vec<Option<Object<'py>>>> {
    let values = results.map(|result| {
        let response = result.or_raise(py)?;
        response.is_ok().then(|| load(py, &response.value, serializer)).transpose()
    });
    values.collect()
}

fn seconds(value: &Object<'_>) -> PyResult<f64> {
    value.extract().or_else(|error: PyErr| match value.getattr_opt("total_seconds")? {
        Some(method) => method.call0()?.extract(),
        None => Err(error),
    })
}

/// Seconds or a `timedelta`. Anything above a century counts as one, so that sums cannot overflow.
pub fn duration(value: &Object<'_>) -> PyResult<Duration> {
    const CENTURY: f64 = 100.0 * 365.0 * 86_400.0;
    Duration::try_from_secs_f64(seconds(value)?.clamp(-1.0, CENTURY))
        .map_err(|_| invalid(value.py(), format!("a duration must be 0 or more, not {value}")))
}

/// A time to live, of which 0 and infinity both mean no expiry.
pub fn ttl(value: &Object<'_>) -> PyResult<Duration> {
    if seconds(value)? == f64::INFINITY { Ok(Duration::ZERO) } else { duration(value) }
}

pub fn consistency(value: &Object<'_>) -> PyResult<Consistency> {
    Ok(match value.cast::<PyString>()?.to_str()? {
        "configured" => Consistency::Configured,
        "one" => Consistency::One,
        "quorum" => Consistency::Quorum,
        "all" => Consistency::All,
        "stale" => Consistency::Stale,
        _ => {
            return Err(invalid(
                value.py(),
                "consistency is configured, one, quorum, all or stale",
            ));
        }
    })
}

pub fn counters(py: Python<'_>, counters: Counters) -> PyResult<Object<'_>> {
    let fields = PyDict::new(py);
    macro_rules! copy {
        ($($name:ident)*) => {$(fields.set_item(stringify!($name), counters.$name)?;)*};
    }
    copy!(requests hits misses errors retries timeouts pool_exhausted connections_opened);
    copy!(connections_failed breakers_opened topology_changes near_hits stale_hits invalidations);
    copy!(loads loads_joined bytes_sent bytes_received);
    py.import("ringlane._types")?.getattr("Counters")?.call((), Some(&fields))
}

pub fn nodes(py: Python<'_>, nodes: Vec<NodeInfo>) -> PyResult<Object<'_>> {
    let class = py.import("ringlane._types")?.getattr("Node")?;
    let nodes = nodes.into_iter().map(|it| {
        let address = it.address.map(|address| address.to_string());
        class.call1((it.id, address, it.zone, it.cores, it.connections, it.is_breaker_open))
    });
    nodes.collect::<PyResult<Vec<_>>>()?.into_bound_py_any(py)
}
