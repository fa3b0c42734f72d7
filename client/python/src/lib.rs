//! The native part of the Python package: converts arguments and results, and drives the state
//! machine of `ringlane-client`. `ringlane/_native.pyi` has its types.

mod command;
mod convert;
mod multiplexer;
mod pool;
mod settings;

use pyo3::prelude::*;

// The drivers rely on the GIL to keep `fork` away from their own state.
#[pymodule(gil_used = true)]
fn _native(module: &Bound<'_, PyModule>) -> PyResult<()> {
    module.add_class::<command::Command>()?;
    module.add_class::<multiplexer::Multiplexer>()?;
    module.add_class::<pool::Pool>()?;
    module.add_class::<settings::Settings>()?;
    module.add_function(wrap_pyfunction!(command::prepare, module)?)
}
