//! Binds the four ports before anything else starts.

use std::{
    io,
    net::{SocketAddr, TcpListener},
};

use arqon_spine_core::{config::ListenAddresses, error::StartError};

/// Pre-bound listeners, so that a cluster can be configured with ports assigned by the OS.
#[derive(Debug)]
pub struct Listeners {
    pub(super) client: TcpListener,
    pub(super) peer: TcpListener,
    pub(super) control: TcpListener,
    pub(super) admin: TcpListener,
}

impl Listeners {
    /// Binds all four ports.
    ///
    /// # Errors
    /// [`StartError::Listen`] naming key and address.
    pub fn bind(addresses: &ListenAddresses) -> Result<Self, StartError> {
        let bind = |key, address: SocketAddr| {
            let bound = std_listener(address);
            bound.map_err(|source| StartError::Listen { key, address, source })
        };
        Ok(Self {
            client: bind("client", addresses.client)?,
            peer: bind("peer", addresses.peer)?,
            control: bind("control", addresses.control)?,
            admin: bind("admin", addresses.admin)?,
        })
    }

    /// The bound addresses, with the actual ports.
    ///
    /// # Errors
    /// The OS cannot report a socket's local address.
    pub fn addresses(&self) -> io::Result<ListenAddresses> {
        Ok(ListenAddresses {
            client: self.client.local_addr()?,
            peer: self.peer.local_addr()?,
            control: self.control.local_addr()?,
            admin: self.admin.local_addr()?,
        })
    }
}

fn std_listener(address: SocketAddr) -> io::Result<TcpListener> {
    let listener = TcpListener::bind(address)?;
    listener.set_nonblocking(true)?;
    Ok(listener)
}
