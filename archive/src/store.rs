//! The operations that the archive needs from an object store.

use std::{collections::BTreeSet, fmt::Display, sync::Arc};

use bytes::Bytes;
use futures_util::future::BoxFuture;

/// An object store under one URL. Names are relative to it. An operation fails when it stops making progress, and
/// with [`ErrorKind::Missing`] only if the store itself says so.
pub trait ObjectStore: Send + Sync + 'static {
    /// The location, without a trailing slash or credentials.
    fn url(&self) -> &str;

    /// Stores an object atomically. It is durable on success; after an error it may or may not exist.
    fn put<'a>(&'a self, name: &'a str, bytes: Bytes, mode: PutMode) -> BoxFuture<'a, Result<(), Error>>;

    /// Reads a whole object.
    fn get<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Bytes, Error>>;

    /// The size of an object in bytes.
    fn size<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<u64, Error>> {
        Box::pin(async move { Ok(self.get(name).await?.len() as u64) })
    }

    /// All objects below the directory `prefix`, in any order.
    fn list<'a>(&'a self, prefix: &'a str) -> BoxFuture<'a, Result<Vec<Listed>, Error>>;

    /// The first `count_max` names below the directory `prefix` that sort after the name `after`, in order.
    fn names_after<'a>(
        &'a self,
        prefix: &'a str,
        after: &'a str,
        count_max: usize,
    ) -> BoxFuture<'a, Result<Vec<String>, Error>> {
        Box::pin(async move {
            let names: BTreeSet<_> = self.list(prefix).await?.into_iter().map(|object| object.name).collect();
            Ok(names.into_iter().filter(|name| name.as_str() > after).take(count_max).collect())
        })
    }

    /// Deletes an object, if it exists.
    fn delete<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<(), Error>>;

    /// Fails if the store may keep the objects that were deleted for ever, as a versioned bucket does.
    fn check_deletions(&self) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(std::future::ready(Ok(())))
    }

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

    /// Whether the store has shown that the object is missing or damaged.
    #[must_use]
    pub fn is_loss(&self) -> bool {
        matches!(self.kind, ErrorKind::Missing | ErrorKind::Damaged)
    }

    /// The object `name` does not exist.
    #[must_use]
    pub fn missing(url: &str, name: &str) -> Self {
        Self::of_object(ErrorKind::Missing, url, name, "is missing")
    }
}
