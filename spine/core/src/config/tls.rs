//! A node's TLS certificates and how each port uses them.
//!
//! | port | with `[tls]` |
//! |---|---|
//! | client | server authentication |
//! | control | server authentication |
//! | peer | mutual TLS: both certificates must be signed by the CA |
//! | admin | server authentication, if `admin.tls` is on |

use std::{
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use arqon_proto::{TlsError, TlsIdentity, tls_client, tls_server};
use arqon_raft::PeerTls;
use serde::{Deserialize, Serialize};
use tokio_rustls::{
    TlsAcceptor,
    rustls::{
        CertificateError, Error, RootCertStore, ServerConfig,
        client::{WebPkiServerVerifier, danger::ServerCertVerifier},
        crypto::ring,
        pki_types::{CertificateDer, ServerName, UnixTime, pem::PemObject},
        server::WebPkiClientVerifier,
    },
};

use super::ConfigError;
use crate::clock;

/// ALPN protocol of the control port: HTTP/2.
const CONTROL_PROTOCOL: &[u8] = b"h2";

/// Paths of the TLS files, all in PEM format. They are reloaded without a restart when they change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Tls {
    /// Path of the node's certificate chain, leaf first. The leaf must cover the host of every advertised address and
    /// be valid for both server and client authentication. Required.
    pub certificate_file: PathBuf,
    /// Path of the certificate's private key. Required.
    pub key_file: PathBuf,
    /// Path of the CA certificates that the certificates of all nodes are verified against. Required.
    pub ca_file: PathBuf,
}

/// The contents of the files.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Files {
    pub(crate) certificate: Vec<u8>,
    key: Vec<u8>,
    ca: Vec<u8>,
}

/// The TLS configuration of each port.
#[derive(Clone)]
pub(crate) struct Ports {
    pub(crate) client: TlsAcceptor,
    pub(crate) peer: PeerTls,
    pub(crate) control: TlsAcceptor,
}

impl Tls {
    /// Resolves relative paths against `folder`.
    pub(crate) fn relative_to(self, folder: &Path) -> Self {
        Self {
            certificate_file: folder.join(self.certificate_file),
            key_file: folder.join(self.key_file),
            ca_file: folder.join(self.ca_file),
        }
    }

    /// Reads the files.
    ///
    /// # Errors
    /// Names the config key whose file is unreadable.
    pub(crate) fn read(&self) -> Result<Files, ConfigError> {
        let read = |field, path: &PathBuf| std::fs::read(path).map_err(|error| self.reject(field, error));
        Ok(Files {
            certificate: read("certificate", &self.certificate_file)?,
            key: read("key", &self.key_file)?,
            ca: read("ca", &self.ca_file)?,
        })
    }

    /// Builds the TLS configuration of each port.
    ///
    /// # Errors
    /// Names the config key whose file is invalid.
    pub(crate) fn ports(&self, files: &Files) -> Result<Ports, ConfigError> {
        let identity = TlsIdentity { certificate: &files.certificate, key: &files.key };
        let reject = |error: TlsError| self.reject(error.field, error.reason);
        let client = tls_server(identity, None).map_err(reject)?;
        let peer = PeerTls {
            server: tls_server(identity, Some(&files.ca)).map_err(reject)?,
            client: tls_client(&files.ca, Some(identity)).map_err(reject)?,
        };
        let mut control = ServerConfig::clone(&client);
        control.alpn_protocols = vec![CONTROL_PROTOCOL.to_vec()];
        Ok(Ports { client: client.into(), peer, control: Arc::new(control).into() })
    }

    /// Verifies the certificate as a peer with the same CA would when connecting to `peer_address`, and returns why it
    /// would be rejected. This is only a prediction, because peers may have different files.
    ///
    /// # Errors
    /// The certificate is not valid for both client and server authentication; a node acts as both.
    pub(crate) fn peer_rejection(&self, files: &Files, peer_address: &str) -> Result<Option<String>, ConfigError> {
        // `ports` has already rejected files that cannot be parsed.
        let read = |pem| CertificateDer::pem_slice_iter(pem).flatten().collect::<Vec<_>>();
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(read(&files.ca));
        let roots = Arc::new(roots);
        let provider = Arc::new(ring::default_provider());
        let chain = read(&files.certificate);
        let Some((own, intermediates)) = chain.split_first() else { return Ok(None) };
        let now = UnixTime::since_unix_epoch(Duration::from_millis(clock::now_ms()));
        let host = peer_address.rsplit_once(':').map_or(peer_address, |(host, _)| host).trim_matches(['[', ']']);
        let as_client = WebPkiClientVerifier::builder_with_provider(roots.clone(), provider.clone()).build();
        let as_client = as_client.map(|verifier| verifier.verify_client_cert(own, intermediates, now).map(drop));
        let as_server = WebPkiServerVerifier::builder_with_provider(roots, provider).build();
        let as_server = as_server.ok().zip(ServerName::try_from(host).ok());
        let as_server = as_server
            .map(|(verifier, name)| verifier.verify_server_cert(own, intermediates, &name, &[], now).map(drop));
        for (side, verified) in [("client", as_client.ok()), ("server", as_server)] {
            match verified {
                Some(Err(Error::InvalidCertificate(
                    CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. },
                ))) => {
                    let problem = format!(
                        "the certificate is not valid for {side}s, but a node is both client and server to its \
                         peers; issue it with both extended key usages, clientAuth and serverAuth"
                    );
                    return Err(self.reject("certificate", problem));
                }
                Some(Err(error)) => {
                    let problem = format!("nodes that trust the CA in {} will reject it", self.ca_file.display());
                    let error =
                        self.reject("certificate", format!("{problem} as a {side} certificate for {host}: {error}"));
                    return Ok(Some(error.to_string()));
                }
                Some(Ok(())) | None => {}
            }
        }
        Ok(None)
    }

    pub(crate) fn reject(&self, field: &str, problem: impl ToString) -> ConfigError {
        let path = match field {
            "key" => &self.key_file,
            "ca" => &self.ca_file,
            _ => &self.certificate_file,
        };
        let problem = format!("{}: {}", path.display(), problem.to_string());
        ConfigError { key: format!("tls.{field}_file"), problem }
    }
}

#[cfg(test)]
mod tests {
    use rcgen::{BasicConstraints, CertificateParams, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair};

    use super::*;

    /// The startup error, if any, for a certificate with these extended key usages.
    fn rejection(uses: &[ExtendedKeyUsagePurpose]) -> Option<String> {
        let folder = tempfile::tempdir().unwrap();
        let write = |name: &str, text: String| {
            let path = folder.path().join(name);
            std::fs::write(&path, text).unwrap();
            path
        };
        let ca_key = KeyPair::generate().unwrap();
        let key = KeyPair::generate().unwrap();
        let mut ca = CertificateParams::new(Vec::new()).unwrap();
        ca.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let ca_file = write("ca.pem", ca.self_signed(&ca_key).unwrap().pem());
        let mut own = CertificateParams::new(vec!["a.example".to_owned()]).unwrap();
        own.extended_key_usages = uses.to_vec();
        let certificate = own.signed_by(&key, &Issuer::new(ca, ca_key)).unwrap().pem();
        let certificate_file = write("node.pem", certificate);
        let tls = Tls { certificate_file, key_file: write("node.key.pem", key.serialize_pem()), ca_file };
        tls.peer_rejection(&tls.read().unwrap(), "a.example:7701").err().map(|error| error.to_string())
    }

    #[test]
    fn a_client_only_or_server_only_certificate_is_rejected() {
        use ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
        assert_eq!(rejection(&[]), None);
        assert_eq!(rejection(&[ClientAuth, ServerAuth]), None);
        for (uses, side) in [([ServerAuth], "clients"), ([ClientAuth], "servers")] {
            let message = rejection(&uses).unwrap();
            assert!(
                message.starts_with("tls.certificate_file: ") && message.contains(&format!("is not valid for {side}")),
                "{message}"
            );
        }
    }
}
