//! The operations that the archive needs from an object store.

use std::{fmt::Display, sync::Arc};

use bytes::Bytes;
use futures_util::future::BoxFuture;

/// An object store under one URL. Names are relative to it. Every operation ends within a bounded time.
pub trait ObjectStore: Send + Sync + 'static {
    /// The location, without a trailing slash or credentials.
    fn url(&self) -> &str;

    /// Stores an object atomically. It is durable on success; after an error it may or may not exist.
    fn put<'a>(&'a self, name: &'a str, bytes: Bytes, mode: PutMode) -> BoxFuture<'a, Result<(), Error>>;

    /// Reads a whole object.
    fn get<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Bytes, Error>>;

    /// All objects below the directory `prefix`, in any order.
    fn list<'a>(&'a self, prefix: &'a str) -> BoxFuture<'a, Result<Vec<Listed>, Error>>;

    /// Deletes an object, if it exists.
    fn delete<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<(), Error>>;

    /// Deletes what interrupted writes left behind before `time_ms`, if that is not listed as objects.
    fn delete_partial_writes(&self, _time_ms: u64) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(std::future::ready(Ok(())))
    }
}

/// Opens stores with one set of credentials. It does not contact them.
pub trait Connector: Send + Sync + 'static {
    /// # Errors
    /// The URL is not supported, or the credentials for it are missing.
    fn open(&self, url: &str) -> Result<Arc<dyn ObjectStore>, Error>;
}

/// What a write does if the object exists.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PutMode {
    /// Replaces it.
    Overwrite,
    /// Fails with [`ErrorKind::Exists`].
    Create,
}

/// An object in a listing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listed {
    /// Its whole name, including the prefix.
    pub name: String,
    /// Its size in bytes.
    pub size: u64,
    /// When it was written, by the store's clock.
    pub modified_ms: u64,
}

/// A failure, in one line that names the object.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct Error {
    /// What callers may decide on.
    pub kind: ErrorKind,
    /// For people.
    pub message: String,
}

/// The kinds of [`Error`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ErrorKind {
    /// The store did not respond, or refused. A retry may succeed.
    Unavailable,
    /// The object does not exist.
    Missing,
    /// The object already exists.
    Exists,
    /// The object is not what was written.
    Damaged,
    /// A URL, key or version does not fit. A retry would fail too.
    Invalid,
}

impl Error {
    /// An error with any message.
    pub fn new(kind: ErrorKind, message: impl Display) -> Self {
        Self { kind, message: message.to_string() }
    }

    /// An error about the object `name`. `problem` continues a sentence that starts with the object.
    pub fn of_object(kind: ErrorKind, url: &str, name: &str, problem: impl Display) -> Self {
        Self::new(kind, format_args!("archive object {url}/{name} {problem}"))
    }

    /// The object `name` does not exist.
    #[must_use]
    pub fn missing(url: &str, name: &str) -> Self {
        Self::of_object(ErrorKind::Missing, url, name, "is missing")
    }
}
