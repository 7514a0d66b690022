//! Fetches signing keys from identity providers for the nodes that this binary runs.

use std::sync::Arc;
use std::time::Duration;

use arqon_proto::{Issuer, check_provider_url, limits::ISSUER_RESPONSE_SIZE_MAX};
use arqon_spine::Providers;
use futures_util::future::BoxFuture;
use reqwest::{Certificate, Client, redirect::Policy};
use serde::Deserialize;

use crate::connect::root_cause;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const TIMEOUT: Duration = Duration::from_secs(10);

/// Fetches keys over HTTP. Each fetch opens a new connection, because fetches are minutes apart.
pub(crate) struct HttpProviders;

impl Providers for HttpProviders {
    fn keys(&self, issuer: Arc<Issuer>) -> BoxFuture<'static, Result<Vec<u8>, String>> {
        Box::pin(async move {
            if let Some(url) = &issuer.jwks_url {
                return get(&issuer, url).await;
            }
            get(&issuer, &keys_url(&issuer).await?).await
        })
    }
}

/// A provider's OpenID Connect Discovery document.
#[derive(Deserialize)]
struct Metadata {
    issuer: String,
    jwks_uri: String,
}

async fn keys_url(issuer: &Issuer) -> Result<String, String> {
    let url = format!("{}/.well-known/openid-configuration", issuer.issuer.trim_end_matches('/'));
    let body = get(issuer, &url).await?;
    let metadata: Metadata =
        serde_json::from_slice(&body).map_err(|_| format!("{url}: the response has no issuer or no jwks_uri"))?;
    if metadata.issuer != issuer.issuer {
        return Err(format!(
            "{url}: the provider reports the issuer {:?}; use that value in auth.issuers",
            metadata.issuer
        ));
    }
    check_provider_url(&metadata.jwks_uri).map_err(|problem| format!("{url}: jwks_uri: {problem}"))?;
    Ok(metadata.jwks_uri)
}

async fn get(issuer: &Issuer, url: &str) -> Result<Vec<u8>, String> {
    let failed = |error: reqwest::Error| format!("{url}: {}", root_cause(&error));
    let mut response = client(issuer, url)?.get(url).send().await.map_err(failed)?;
    if response.status().is_redirection() {
        return Err(format!("{url}: redirects are not followed; put the new URL in auth.issuers"));
    }
    if !response.status().is_success() {
        return Err(format!("{url}: {}", response.status()));
    }
    let mut body = Vec::new();
    while let Some(part) = response.chunk().await.map_err(failed)? {
        if body.len() + part.len() > ISSUER_RESPONSE_SIZE_MAX {
            return Err(format!("{url}: the response exceeds the limit of {ISSUER_RESPONSE_SIZE_MAX} bytes"));
        }
        body.extend_from_slice(&part);
    }
    Ok(body)
}

fn client(issuer: &Issuer, url: &str) -> Result<Client, String> {
    // Another part of the process may have chosen the same provider before.
    let _ = rustls::crypto::ring::default_provider().install_default();
    let builder = Client::builder()
        .user_agent(concat!("arqon/", env!("CARGO_PKG_VERSION")))
        .no_proxy()
        .redirect(Policy::none())
        .connect_timeout(CONNECT_TIMEOUT)
        .timeout(TIMEOUT);
    let builder = match &issuer.ca_file {
        Some(file) => {
            let invalid = |problem: String| format!("ca_file {}: {problem}", file.display());
            let pem = std::fs::read(file).map_err(|error| invalid(error.to_string()))?;
            let trusted = Certificate::from_pem_bundle(&pem).map_err(|error| invalid(root_cause(&error)))?;
            if trusted.is_empty() {
                return Err(invalid("the file contains no PEM certificate".to_owned()));
            }
            builder.tls_certs_only(trusted)
        }
        // Without this, a machine without root certificates could not even use plain HTTP.
        None if url.starts_with("http://") => builder.tls_certs_only([]),
        None => builder,
    };
    builder.build().map_err(|error| root_cause(&error))
}
