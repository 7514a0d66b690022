//! Hot reloading of a node's TLS certificate, key and CA.
//!
//! If the new files are invalid, or peers would reject the new certificate, the node keeps the current ones. It logs
//! the problem and also reports it when asked whether it is safe to stop, because a restart would load the bad files.

use antidote::Mutex;
use arqon_proto::TlsValidity;
use arqon_raft::PeerTls;
use tokio_rustls::TlsAcceptor;

use super::{
    Config, ConfigError,
    tls::{Files, Ports, Tls},
    warn_if_public,
};
use crate::clock;

/// The TLS configuration in use, and its reload state.
pub struct Certificates {
    tls: Tls,
    /// This node's peer address; `None` in a single-node cluster.
    peer_address: Option<String>,
    state: Mutex<State>,
}

struct State {
    loaded: Loaded,
    /// Number of reloads.
    changes: u64,
    /// Why the current files were rejected, and whether that has been logged.
    problem: Option<(String, bool)>,
    /// The last expiry warning logged.
    warned: Option<String>,
}

/// The certificate files in use, and the TLS configurations built from them.
struct Loaded {
    files: Files,
    ports: Ports,
    validity: Option<TlsValidity>,
    /// Why other nodes may reject the certificate.
    peer_rejection: Option<String>,
}

impl Certificates {
    /// Loads the certificates named in `config`; `None` if TLS is not configured.
    ///
    /// # Errors
    /// Names the config key whose file is unreadable or invalid.
    pub(crate) fn open(config: &Config) -> Result<Option<Self>, ConfigError> {
        let Some(tls) = config.tls.clone() else { return Ok(None) };
        let own = config.peers.iter().find(|peer| peer.node == config.node).filter(|_| config.peers.len() > 1);
        let peer_address = own.map(|own| own.peer.clone());
        let loaded = Loaded::load(&tls, tls.read()?, peer_address.as_deref())?;
        let state = State { loaded, changes: 0, problem: None, warned: None };
        Ok(Some(Self { tls, peer_address, state: Mutex::new(state) }))
    }

    /// Logs startup warnings about the key file and certificate.
    pub fn warn(&self) {
        warn_if_public(&self.tls.key_file);
        if let Some(peer_rejection) = &self.state.lock().loaded.peer_rejection {
            tracing::warn!(peer_rejection, "other nodes may reject this node's certificate");
        }
    }

    /// For connections to the client port.
    pub fn client(&self) -> TlsAcceptor {
        self.state.lock().loaded.ports.client.clone()
    }

    /// For connections to the control port.
    pub fn control(&self) -> TlsAcceptor {
        self.state.lock().loaded.ports.control.clone()
    }

    /// For connections from and to other nodes.
    pub fn peer(&self) -> PeerTls {
        self.state.lock().loaded.ports.peer.clone()
    }

    /// Expiry time of the current certificate, in Unix seconds.
    pub fn expires_at(&self) -> Option<u64> {
        self.state.lock().loaded.validity.map(|validity| validity.ends)
    }

    /// Reloads the files if they are valid, and returns the peer port's TLS configuration if it changed. A problem is
    /// logged only if it persists until the next check, because certificate and key are replaced one after the other.
    pub fn reload(&self) -> Option<PeerTls> {
        let read = self.tls.read();
        let mut state = self.state.lock();
        if read.as_ref().is_ok_and(|files| *files == state.loaded.files) {
            state.problem = None;
            return None;
        }
        match read.and_then(|files| Loaded::load(&self.tls, files, self.peer_address.as_deref())) {
            Ok(next) if next.peer_rejection.is_none() || state.loaded.peer_rejection.is_some() => {
                state.changes += 1;
                // The counter makes each line unique: identical log lines are suppressed and only counted for a minute.
                tracing::info!(
                    file = %self.tls.certificate_file.display(),
                    change = state.changes,
                    "reloaded the TLS certificate, key and CA"
                );
                (state.loaded, state.problem) = (next, None);
                return Some(state.loaded.ports.peer.clone());
            }
            Ok(next) => state.record_problem(next.peer_rejection.unwrap_or_default()),
            Err(error) => state.record_problem(error.to_string()),
        }
        None
    }

    /// One line for each current or imminent certificate problem at `now` (Unix seconds).
    pub fn problems(&self, now: u64) -> Vec<String> {
        let state = self.state.lock();
        let warning = state.loaded.validity.and_then(|validity| validity.warning(now));
        let warning = warning.map(|warning| self.tls.reject("certificate", warning).to_string());
        let unused = state.problem.iter().map(|(problem, _)| format!("{problem}; the previous files remain in use"));
        warning.into_iter().chain(unused).collect()
    }

    /// Logs the certificate expiry warning whenever it changes.
    pub fn warn_of_expiry(&self, now: u64) {
        let mut state = self.state.lock();
        let warning = state.loaded.validity.and_then(|validity| validity.warning(now));
        if let Some(warning) = warning.as_ref().filter(|_| state.warned != warning) {
            tracing::warn!(file = %self.tls.certificate_file.display(), "the certificate of this node must be renewed: {warning}");
        }
        state.warned = warning;
    }

    /// Why a restart with these files would fail: the certificate is invalid at `now`, or peers would reject it although
    /// they accept the one in use, `running`.
    pub(crate) fn rejection(&self, now: u64, running: Option<&Self>) -> Option<String> {
        let loaded = &self.state.lock().loaded;
        let expired = loaded.validity.and_then(|validity| validity.refusal(now));
        let expired = expired.map(|reason| self.tls.reject("certificate", reason).to_string());
        let is_worse = || running.is_none_or(|running| running.state.lock().loaded.peer_rejection.is_none());
        expired.or_else(|| loaded.peer_rejection.clone().filter(|_| is_worse()))
    }
}

impl State {
    fn record_problem(&mut self, problem: String) {
        let is_old = self.problem.as_ref().is_some_and(|(known, _)| *known == problem);
        let is_logged = is_old && self.problem.as_ref().is_some_and(|(_, is_logged)| *is_logged);
        if is_old && !is_logged {
            tracing::warn!(problem, "the changed TLS files are unusable; the previous ones remain in use");
        }
        self.problem = Some((problem, is_old));
    }
}

impl Loaded {
    fn load(tls: &Tls, files: Files, peer_address: Option<&str>) -> Result<Self, ConfigError> {
        let ports = tls.ports(&files)?;
        let validity = TlsValidity::of(&files.certificate);
        let expired = validity.and_then(|validity| validity.refusal(clock::now_ms() / 1_000));
        let peer_rejection = match (expired, peer_address) {
            (Some(reason), _) => Some(tls.reject("certificate", reason).to_string()),
            (None, Some(address)) => tls.peer_rejection(&files, address)?,
            (None, None) => None,
        };
        Ok(Self { validity, files, ports, peer_rejection })
    }
}
