//! The client of one S3 bucket.

use std::{sync::Arc, time::Duration};

use arqon_spine::Archive as Settings;
use bytes::Bytes;
use object_store::{
    HeaderMap, RetryConfig,
    aws::{AmazonS3, AmazonS3ConfigKey},
    path::Path as Key,
    signer::{SignedUrlOptions, Signer},
};
use reqwest::{Certificate, Method, Url};

use super::{
    credentials, element,
    link::{Link, Retries},
    reason, variable,
};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const SIGNATURE_LIFETIME: Duration = Duration::from_secs(900);

pub(super) struct Bucket {
    pub client: AmazonS3,
    link: Link,
    prefix: String,
    keeps_versions: bool,
}

impl Bucket {
    /// Does not contact the service.
    pub(super) fn open(settings: &Settings, name: &str, prefix: &Key, retries: Retries) -> Result<Self, String> {
        // Another part of the process may have chosen the same provider before.
        let _ = rustls::crypto::ring::default_provider().install_default();
        let endpoint = endpoint(settings, name)?;
        let is_plain = endpoint.as_ref().is_some_and(|endpoint| endpoint.scheme() == "http");
        let agent = concat!("arqonbus/", env!("CARGO_PKG_VERSION"));
        let mut http = reqwest::Client::builder()
            .user_agent(agent)
            .http1_only()
            .https_only(!is_plain)
            .connect_timeout(CONNECT_TIMEOUT);
        let mut ca_pem = Vec::new();
        if let Some(file) = &settings.ca_file {
            ca_pem = std::fs::read(file).map_err(|error| format!("{}: {error}", file.display()))?;
            let certificates = Certificate::from_pem_bundle(&ca_pem).ok().filter(|all| !all.is_empty());
            http = http
                .tls_certs_only(certificates.ok_or_else(|| format!("{}: it has no PEM certificate", file.display()))?);
        } else if is_plain {
            // A machine without root certificates can still use plain HTTP.
            http = http.tls_certs_only([]);
        }
        let region =
            settings.region.clone().or_else(|| variable("AWS_REGION")).or_else(|| variable("AWS_DEFAULT_REGION"));
        let mut builder = credentials::builder(settings, name, region.as_deref().unwrap_or("us-east-1"), &ca_pem)?;
        if let Some(endpoint) = endpoint {
            builder = builder.with_config(AmazonS3ConfigKey::S3Endpoint, endpoint.as_str().trim_end_matches('/'));
        }
        if settings.virtual_hosted {
            builder = builder.with_virtual_hosted_style_request(true);
        }
        if let Some(key) = &settings.kms_key_id {
            if key.is_empty() || !key.bytes().all(|byte| byte.is_ascii_graphic()) {
                return Err(format!("kms_key_id: {key:?} is not the id, alias or ARN of a key"));
            }
            builder = builder.with_sse_kms_encryption(key);
        }
        let link = Link::new(http.build().map_err(|error| reason(&error))?, retries);
        let builder =
            builder.with_http_connector(link.clone()).with_retry(RetryConfig { max_retries: 0, ..Default::default() });
        // Not every service has DeleteObjects.
        let client = builder.with_disable_bulk_delete(true).build().map_err(|error| error.to_string())?;
        Ok(Self { client, link, prefix: format!("{prefix}/"), keeps_versions: settings.keep_versions })
    }

    /// Fails if the bucket is versioned, unless a lifecycle rule is known to expire what was deleted.
    pub(super) async fn check_versions(self: Arc<Self>) -> Result<(), String> {
        if self.keeps_versions || !self.link.has_delete_markers() {
            return Ok(());
        }
        let problem = match self.lifecycle().await {
            Ok(rules) if rules.split("<Rule>").any(|rule| expires_versions(rule, &self.prefix)) => return Ok(()),
            Ok(_) => "keeps deleted objects; add a lifecycle rule with NoncurrentVersionExpiration".to_owned(),
            Err(cause) => format!(
                "may keep deleted objects: its lifecycle rules cannot be read ({cause}); allow s3:GetLifecycleConfiguration"
            ),
        };
        Err(format!("the bucket is versioned and {problem}, or set archive.keep_versions"))
    }

    /// The bucket's lifecycle rules as XML.
    async fn lifecycle(&self) -> Result<String, String> {
        let options = SignedUrlOptions::new().with_query([("lifecycle", "")]);
        let url = self.client.signed_url_opts(Method::GET, &Key::default(), SIGNATURE_LIFETIME, &options).await;
        let url = url.map_err(|error| reason(&error))?;
        let response = self.link.send(Method::GET, url.as_str(), HeaderMap::new(), Bytes::new()).await?;
        let text = String::from_utf8_lossy(&response.body).into_owned();
        if response.status.is_success() || element(&text, "Code") == Some("NoSuchLifecycleConfiguration") {
            return Ok(text);
        }
        Err(format!("HTTP {}", response.status))
    }
}

/// Whether a lifecycle rule expires all noncurrent versions under `prefix`.
fn expires_versions(rule: &str, prefix: &str) -> bool {
    let Some((_, expiration)) = rule.split_once("<NoncurrentVersionExpiration>") else { return false };
    let exceptions = ["Tag", "ObjectSizeGreaterThan", "ObjectSizeLessThan", "NewerNoncurrentVersions"];
    element(rule, "Status") == Some("Enabled")
        && element(expiration, "NoncurrentDays").is_some()
        && prefix.starts_with(element(rule, "Prefix").unwrap_or_default())
        && exceptions.iter().all(|name| element(rule, name).is_none_or(|value| value == "0"))
}

/// The service's address, which with virtual-hosted addressing includes the bucket. `None` is AWS.
fn endpoint(settings: &Settings, bucket: &str) -> Result<Option<Url>, String> {
    let given =
        settings.endpoint.clone().or_else(|| variable("AWS_ENDPOINT_URL_S3")).or_else(|| variable("AWS_ENDPOINT_URL"));
    let Some(given) = given else { return Ok(None) };
    let url =
        Url::parse(&given).ok().filter(|url| matches!(url.scheme(), "http" | "https") && url.password().is_none());
    let mut url = url.ok_or("the endpoint must be an http:// or https:// address, without credentials")?;
    if settings.virtual_hosted {
        let host = url.domain().ok_or("virtual_hosted: the endpoint must have a host name, not an IP address")?;
        let host = format!("{bucket}.{host}");
        url.set_host(Some(&host)).map_err(|error| format!("virtual_hosted: {host}: {error}"))?;
    }
    Ok(Some(url))
}
