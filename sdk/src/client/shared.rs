//! Connections shared by many clients, each with its own token. For Shields and other callers that servers allow.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering},
};

use super::Client;
use crate::{credentials::Credentials, error::Error, options::Options, transport::router::Router};

/// Shared connections per server.
const LINK_COUNT: usize = 4;

/// Connections that multiplex the requests of many clients. They are opened with a separate token that has the
/// `shield:cluster` permission. If a server does not accept them, each client opens its own connection instead.
#[derive(Clone)]
pub struct SharedConnections {
    routers: Arc<[Arc<Router>]>,
    next: Arc<AtomicUsize>,
}

impl SharedConnections {
    /// Connects when a client first needs it.
    ///
    /// # Errors
    /// [`Error::Invalid`] for wrong options, or a CA that cannot be read.
    pub fn new(options: &Options, credentials: &Credentials) -> Result<Self, Error> {
        let router = |_| Router::new(options.clone(), credentials.clone(), None);
        let routers = (0..LINK_COUNT).map(router).collect::<Result<_, _>>()?;
        Ok(Self { routers, next: Arc::default() })
    }

    /// Like [`Client::lazy_with`], using these connections.
    ///
    /// # Errors
    /// Same as [`Client::lazy_with`].
    pub fn client(&self, options: Options, credentials: Credentials) -> Result<Client, Error> {
        let index = self.next.fetch_add(1, Ordering::Relaxed) % self.routers.len();
        Ok(Client::with_router(Router::new(options, credentials, Some(self.routers[index].clone()))?))
    }
}
