//! The server certificate. Its files are compared for each connection, which costs less than the handshake.

use std::fs;

use antidote::Mutex;
use arqon_proto::{TlsIdentity, TlsValidity, tls_server};
use tokio_rustls::{TlsAcceptor, rustls::pki_types::UnixTime};

use crate::settings::{File, FileError, Identity};

/// The certificate in use. Invalid or expired replacements are ignored.
pub struct Certificate {
    identity: Identity,
    state: Mutex<State>,
}

struct State {
    /// The contents from which `acceptor` was built.
    pems: Pems,
    acceptor: TlsAcceptor,
    /// The last problem logged.
    problem: Option<FileError>,
}

#[derive(PartialEq, Eq)]
struct Pems {
    certificate: Vec<u8>,
    key: Vec<u8>,
}

impl Certificate {
    /// Reads the files.
    ///
    /// # Errors
    /// A file is unreadable or invalid.
    pub fn open(identity: Identity) -> Result<Self, FileError> {
        let pems = Pems::read(&identity)?;
        let state = State { acceptor: pems.acceptor(&identity)?, pems, problem: None };
        Ok(Self { identity, state: Mutex::new(state) })
    }

    /// The acceptor for a new connection.
    pub fn acceptor(&self) -> TlsAcceptor {
        let mut state = self.state.lock();
        let problem = state.reload(&self.identity).err();
        if let Some(FileError { problem, .. }) = problem.as_ref().filter(|_| problem != state.problem) {
            tracing::warn!(problem, "the HTTPS port keeps its previous certificate");
        }
        state.problem = problem;
        state.acceptor.clone()
    }
}

impl State {
    fn reload(&mut self, identity: &Identity) -> Result<(), FileError> {
        let pems = Pems::read(identity)?;
        if pems == self.pems {
            return Ok(());
        }
        let now = UnixTime::now().as_secs();
        if let Some(reason) = TlsValidity::of(&pems.certificate).and_then(|validity| validity.refusal(now)) {
            return Err(File::Certificate.error(&identity.certificate_file, reason));
        }
        self.acceptor = pems.acceptor(identity)?;
        self.pems = pems;
        Ok(())
    }
}

impl Pems {
    fn read(identity: &Identity) -> Result<Self, FileError> {
        let read = |file: File, path| fs::read(path).map_err(|error| file.error(path, error));
        let certificate = read(File::Certificate, identity.certificate_file.as_path())?;
        Ok(Self { certificate, key: read(File::Key, identity.key_file.as_path())? })
    }

    fn acceptor(&self, identity: &Identity) -> Result<TlsAcceptor, FileError> {
        match tls_server(TlsIdentity { certificate: &self.certificate, key: &self.key }, None) {
            Ok(config) => Ok(config.into()),
            Err(error) if error.field == "key" => Err(File::Key.error(&identity.key_file, error.reason)),
            Err(error) => Err(File::Certificate.error(&identity.certificate_file, error.reason)),
        }
    }
}
