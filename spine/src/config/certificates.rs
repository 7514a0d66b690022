//! Hot reloading of a node's TLS certificate, key and CA.
//!
//! If the new files are invalid, or peers would reject the new certificate, the node keeps the current ones. It logs
//! the problem and also reports it when asked whether it is safe to stop, because a restart would load the bad files.

use std::sync::{Mutex, MutexGuard, PoisonError};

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
pub(crate) struct Certificates {
    tls: Tls,
    /// This node's peer address; `None` in a single-node cluster.
    peer_address: Option<String>,
    held: Mutex<Held>,
}

struct Held {
    used: Used,
    /// Number of reloads.
    changes: u64,
    /// Why the current files were rejected, and whether that has been logged.
    problem: Option<(String, bool)>,
    /// The last expiry warning logged.
    warned: Option<String>,
}

struct Used {
    files: Files,
    ports: Ports,
    validity: Option<TlsValidity>,
    /// Why other nodes may refuse the certificate.
    doubt: Option<String>,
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
        let used = Used::take(&tls, tls.read()?, peer_address.as_deref())?;
        let held = Held { used, changes: 0, problem: None, warned: None };
        Ok(Some(Self { tls, peer_address, held: held.into() }))
    }

    fn lock(&self) -> MutexGuard<'_, Held> {
        self.held.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Logs startup warnings about the key file and certificate.
    pub(crate) fn warn(&self) {
        warn_if_public(&self.tls.key_file);
        if let Some(doubt) = &self.lock().used.doubt {
            tracing::warn!(doubt, "other nodes may refuse the certificate of this node");
        }
    }

    /// For connections to the client port.
    pub(crate) fn client(&self) -> TlsAcceptor {
        self.lock().used.ports.client.clone()
    }

    /// For connections to the control port.
    pub(crate) fn control(&self) -> TlsAcceptor {
        self.lock().used.ports.control.clone()
    }

    /// For connections from and to other nodes.
    pub(crate) fn peer(&self) -> PeerTls {
        self.lock().used.ports.peer.clone()
    }

    /// Expiry time of the current certificate, in Unix seconds.
    pub(crate) fn ends(&self) -> Option<u64> {
        self.lock().used.validity.map(|validity| validity.ends)
    }

    /// Reloads the files if they are valid, and returns the peer port's TLS configuration if it changed. A problem is
    /// logged only if it persists until the next check, because certificate and key are replaced one after the other.
    pub(crate) fn look(&self) -> Option<PeerTls> {
        let read = self.tls.read();
        let mut held = self.lock();
        if read.as_ref().is_ok_and(|files| *files == held.used.files) {
            held.problem = None;
            return None;
        }
        match read.and_then(|files| Used::take(&self.tls, files, self.peer_address.as_deref())) {
            Ok(next) if next.doubt.is_none() || held.used.doubt.is_some() => {
                held.changes += 1;
                // The counter makes each line unique: identical log lines are suppressed and only counted for a minute.
                tracing::info!(
                    file = %self.tls.certificate_file.display(),
                    change = held.changes,
                    "certificate, key and CA were read anew"
                );
                (held.used, held.problem) = (next, None);
                return Some(held.used.ports.peer.clone());
            }
            Ok(next) => held.meet(next.doubt.unwrap_or_default()),
            Err(error) => held.meet(error.to_string()),
        }
        None
    }

    /// One line for each current or imminent certificate problem at `now` (Unix seconds).
    pub(crate) fn problems(&self, now: u64) -> Vec<String> {
        let held = self.lock();
        let warning = held.used.validity.and_then(|validity| validity.warning(now));
        let warning = warning.map(|warning| self.tls.refuse("certificate", warning).to_string());
        let unused = held.problem.iter().map(|(problem, _)| format!("{problem}; the files of before are in use"));
        warning.into_iter().chain(unused).collect()
    }

    /// Logs the certificate expiry warning whenever it changes.
    pub(crate) fn warn_of_end(&self, now: u64) {
        let mut held = self.lock();
        let warning = held.used.validity.and_then(|validity| validity.warning(now));
        if let Some(warning) = warning.as_ref().filter(|_| held.warned != warning) {
            tracing::warn!(file = %self.tls.certificate_file.display(), "the certificate of this node must be renewed: {warning}");
        }
        held.warned = warning;
    }

    /// Why peers would reject a node started at `now` with these certificates, although they accept `running`.
    pub(crate) fn refusal(&self, now: u64, running: Option<&Self>) -> Option<String> {
        let used = &self.lock().used;
        let ended = used.validity.and_then(|validity| validity.refusal(now));
        let ended = ended.map(|reason| self.tls.refuse("certificate", reason).to_string());
        let is_worse = || running.is_none_or(|running| running.lock().used.doubt.is_none());
        ended.or_else(|| used.doubt.clone().filter(|_| is_worse()))
    }
}

impl Held {
    fn meet(&mut self, problem: String) {
        let is_old = self.problem.as_ref().is_some_and(|(known, _)| *known == problem);
        let is_told = is_old && self.problem.as_ref().is_some_and(|(_, is_told)| *is_told);
        if is_old && !is_told {
            tracing::warn!(
                problem,
                "the files of the certificate have changed and cannot be used: those of before stay in use"
            );
        }
        self.problem = Some((problem, is_old));
    }
}

impl Used {
    fn take(tls: &Tls, files: Files, peer_address: Option<&str>) -> Result<Self, ConfigError> {
        let ports = tls.ports(&files)?;
        let validity = TlsValidity::of(&files.certificate);
        let ended = validity.and_then(|validity| validity.refusal(clock::now_ms() / 1_000));
        let doubt = match (ended, peer_address) {
            (Some(reason), _) => Some(tls.refuse("certificate", reason).to_string()),
            (None, Some(address)) => tls.doubt(&files, address)?,
            (None, None) => None,
        };
        Ok(Self { validity, files, ports, doubt })
    }
}
