//! Refuses nodes and Shields that are too old for this client. They would ignore parts of its requests.

use arqon_proto::{FORMAT_MIN, wire};

use crate::error::Error;

/// # Errors
/// `UNSUPPORTED_VERSION` if the handshake shows that the server is too old.
pub(super) fn check_welcome(welcome: &wire::Welcome) -> Result<(), Error> {
    if welcome.completes_and_watches {
        return Ok(());
    }
    Err(too_old("the server is too old for this client"))
}

/// # Errors
/// `UNSUPPORTED_VERSION` if the topic's cluster has a format below [`FORMAT_MIN`].
pub(super) fn check_format(description: &wire::TopicDescription) -> Result<(), Error> {
    let format = description.format;
    if format >= FORMAT_MIN {
        return Ok(());
    }
    Err(too_old(&format!("the cluster has format {format}, and this client needs {FORMAT_MIN} or later")))
}

/// Workers and callers that retry other errors stop at this code.
fn too_old(problem: &str) -> Error {
    let remedy = "upgrade the nodes and Shields to 0.6.0 or later, then run `arqon cluster finish-upgrade`";
    Error::server(wire::ErrorCode::UnsupportedVersion, format!("{problem}; {remedy}"))
}
