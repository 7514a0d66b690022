//! Converts Rust errors to the Python exceptions defined in `errors.py`.

use arqon_sdk::Error;
use pyo3::{prelude::*, sync::PyOnceLock};

use crate::finalization::call_python;

static ERROR_OF: PyOnceLock<Py<PyAny>> = PyOnceLock::new();

fn exception(py: Python<'_>, message: &str, code: &str, retryable: bool, field: &str, after: Option<f64>) -> PyErr {
    let created = call_python(|| {
        let error_of = ERROR_OF.import(py, "arqonbus.errors", "error_of")?;
        error_of.call1((message, code, retryable, field, after))
    });
    created.map_or_else(|error| error, PyErr::from_value)
}

/// The Python exception for `error`.
pub fn exception_for(py: Python<'_>, error: &Error) -> PyErr {
    let field = match error {
        Error::Server { field, .. } | Error::Invalid { field, .. } => field,
        _ => "",
    };
    let retry_after = error.retry_after().map(|time| time.as_secs_f64());
    let code = if error.is_quota_exceeded() { "QUOTA_EXCEEDED" } else { error.code_name() };
    exception(py, &error.to_string(), code, error.is_transient(), field, retry_after)
}

pub fn admin_exception(py: Python<'_>, error: &arqon_admin::Error) -> PyErr {
    exception(py, &error.to_string(), error.code(), matches!(error.code(), "UNREACHABLE" | "NOT_LEADER"), "", None)
}

/// The exception for an invalid argument.
pub fn invalid(field: &str, reason: &str) -> PyErr {
    Python::attach(|py| exception(py, &format!("{field} {reason}"), "INVALID", false, field, None))
}

#[pyfunction]
pub fn forked() -> PyErr {
    let message = "this client belongs to the parent of this process: a forked process must reconnect \
                   (call BusClient.connect() in the child, for example in the initializer of the pool)";
    Python::attach(|py| exception(py, message, "FORKED", false, "", None))
}

pub fn timed_out(py: Python<'_>, seconds: f64) -> PyErr {
    exception(py, &format!("timed out after {seconds} s"), "TIMED_OUT", true, "", None)
}

pub fn closed(py: Python<'_>) -> PyErr {
    exception_for(py, &Error::Closed)
}

pub fn denied(py: Python<'_>, message: &str) -> PyErr {
    exception(py, message, "AUTHORIZATION_DENIED", false, "", None)
}
