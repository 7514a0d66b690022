//! Client-side TLS, in builds that include it.

#[cfg(not(feature = "tls"))]
pub(crate) use absent::{TlsConnector, connector, secure};
#[cfg(feature = "tls")]
pub(crate) use present::{TlsConnector, connector, secure};

#[cfg(feature = "tls")]
mod present {
    use arqon_proto::tls_client;
    use tokio::net::TcpStream;
    pub(crate) use tokio_rustls::TlsConnector;
    use tokio_rustls::{client::TlsStream, rustls::pki_types::ServerName};

    use crate::error::Error;

    /// Builds a connector that trusts `ca`.
    ///
    /// # Errors
    /// [`Error::Invalid`] if `ca` is not a PEM certificate.
    pub(crate) fn connector(ca: &[u8]) -> Result<TlsConnector, Error> {
        let config = tls_client(ca, None).map_err(|error| Error::invalid(error.field, error.reason))?;
        Ok(TlsConnector::from(config))
    }

    pub(crate) async fn secure(
        host: &str,
        stream: TcpStream,
        tls: &TlsConnector,
    ) -> Result<TlsStream<TcpStream>, String> {
        let name = host.rsplit_once(':').map_or(host, |(name, _)| name).trim_matches(['[', ']']);
        let name = ServerName::try_from(name.to_owned()).map_err(|error| format!("TLS handshake: {error}"))?;
        tls.connect(name, stream).await.map_err(|error| format!("TLS handshake: {error}"))
    }
}

#[cfg(not(feature = "tls"))]
mod absent {
    use tokio::net::TcpStream;

    use crate::error::Error;

    /// Never instantiated.
    #[derive(Clone)]
    pub(crate) enum TlsConnector {}

    pub(crate) fn connector(_ca: &[u8]) -> Result<TlsConnector, Error> {
        Err(Error::invalid("ca", "requires TLS, but arqon-sdk was built without the \"tls\" feature"))
    }

    pub(crate) async fn secure(_host: &str, _stream: TcpStream, tls: &TlsConnector) -> Result<TcpStream, String> {
        match *tls {}
    }
}

#[cfg(all(test, feature = "tls"))]
mod tests {
    #[test]
    fn ca_without_a_certificate_is_rejected() {
        let error = super::connector(b"x").map(|_| ()).unwrap_err();
        assert_eq!(error.to_string(), "ca holds no certificate in PEM");
    }
}
