//! Stub for `websocket.rs` in builds without the `websocket` feature. Its types are never instantiated.

use std::{
    convert::Infallible,
    sync::Arc,
    task::{Context, Poll},
};

use antidote::Mutex;
use bytes::Bytes;
use tokio::time::Instant;

use super::tls::TlsConnector;
use crate::error::Error;

pub(crate) struct Reader(Infallible);

pub(crate) struct Writer(Infallible);

impl Reader {
    pub(crate) fn last_read(&self) -> Arc<Mutex<Instant>> {
        match self.0 {}
    }

    pub(crate) async fn next(&mut self) -> Result<Bytes, String> {
        match self.0 {}
    }
}

impl Writer {
    pub(crate) fn push(&mut self, _frame: Vec<Bytes>) {
        match self.0 {}
    }

    pub(crate) fn poll_write(&mut self, _context: &mut Context<'_>) -> Poll<Result<(), String>> {
        match self.0 {}
    }

    pub(crate) async fn close(&mut self) -> Result<(), String> {
        match self.0 {}
    }
}

pub(crate) async fn open(_url: &str, _token: &str, _tls: Option<&TlsConnector>) -> Result<(Reader, Writer), Error> {
    Err(Error::invalid(
        "servers",
        "contains a Shield address, but arqon-sdk was built without the \"websocket\" feature",
    ))
}
