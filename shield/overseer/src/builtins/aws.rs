//! `providers.aws.sign_req`: AWS Signature Version 4.

use std::collections::BTreeMap;

use ring::{digest, hmac};

use super::time::iso_8601;
use super::url::Url;
use super::{Value, json};

/// The keys allowed in a request object, as for `http.send`.
const REQUEST_MEMBERS: [&str; 28] = [
    "method",
    "url",
    "body",
    "enable_redirect",
    "force_json_decode",
    "force_yaml_decode",
    "headers",
    "raw_body",
    "tls_use_system_certs",
    "tls_ca_cert",
    "tls_ca_cert_file",
    "tls_ca_cert_env_variable",
    "tls_client_cert",
    "tls_client_cert_file",
    "tls_client_cert_env_variable",
    "tls_client_key",
    "tls_client_key_file",
    "tls_client_key_env_variable",
    "tls_insecure_skip_verify",
    "tls_server_name",
    "timeout",
    "cache",
    "force_cache",
    "force_cache_duration_seconds",
    "raise_error",
    "caching_mode",
    "max_retry_attempts",
    "cache_ignored_headers",
];
/// Proxies may change these headers in transit.
const UNSIGNED_HEADERS: [&str; 3] = ["authorization", "user-agent", "x-amzn-trace-id"];

fn sign(key: &[u8], text: &str) -> Vec<u8> {
    hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), text.as_bytes()).as_ref().to_vec()
}

fn sha256(bytes: &[u8]) -> String {
    hex::encode(digest::digest(&digest::SHA256, bytes).as_ref())
}

pub(super) fn sign_req(operands: &[Value]) -> Option<Value> {
    let [Value::Object(request), config @ Value::Object(_), time] = operands else { return None };
    let setting = |name: &str| config.member(name)?.text();
    let service = setting("aws_service")?;
    let region = setting("aws_region")?;
    let access_key = setting("aws_access_key")?;
    let secret_key = setting("aws_secret_access_key")?;
    let token = setting("aws_session_token").unwrap_or("");
    let time = iso_8601(time.int()?);
    if !request.keys().all(|name| name.text().is_some_and(|name| REQUEST_MEMBERS.contains(&name))) {
        return None;
    }
    let member = |name: &str| request.get(&Value::from(name));
    let url = Url::parse(member("url")?.text()?)?;
    let method = member("method")?.text()?;
    let headers = match member("headers") {
        Some(headers) => headers.object()?.clone(),
        None => BTreeMap::new(),
    };
    let body = match (member("raw_body"), member("body")) {
        (Some(text), _) => text.text().unwrap_or("").to_owned(),
        (None, Some(body)) => json::marshal(&json::plain(body)),
        (None, None) => String::new(),
    };
    let is_unsigned = config.member("disable_payload_signing").map_or(Some(false), Value::bool)?;
    let body_hash = if is_unsigned { "UNSIGNED-PAYLOAD".to_owned() } else { sha256(body.as_bytes()) };

    let mut added = BTreeMap::from([("host", url.host.clone()), ("x-amz-date", time.clone())]);
    if matches!(service, "s3" | "glacier") {
        added.insert("x-amz-content-sha256", body_hash.clone());
    }
    if !token.is_empty() {
        added.insert("x-amz-security-token", token.to_owned());
    }
    let text = |value: &Value| value.text().unwrap_or("").to_owned();
    let mut signed: BTreeMap<String, String> =
        added.iter().map(|(name, value)| ((*name).to_owned(), value.clone())).collect();
    for (name, value) in &headers {
        let name = text(name).to_lowercase();
        if !UNSIGNED_HEADERS.contains(&name.as_str()) {
            signed.insert(name, text(value));
        }
    }
    let lines: String = signed.iter().map(|(name, value)| format!("{name}:{value}\n")).collect();
    let names = signed.keys().map(String::as_str).collect::<Vec<_>>().join(";");
    let canonical = format!("{method}\n{}\n{}\n{lines}\n{names}\n{body_hash}", url.escaped_path(), url.query);

    let day = &time[..8];
    let scope = format!("{day}/{region}/{service}/aws4_request");
    let string_to_sign = format!("AWS4-HMAC-SHA256\n{time}\n{scope}\n{}", sha256(canonical.as_bytes()));
    let parts = [day, region, service, "aws4_request"];
    let key = parts.into_iter().fold(format!("AWS4{secret_key}").into_bytes(), |key, part| sign(&key, part));
    let signature = hex::encode(sign(&key, &string_to_sign));
    let authorization =
        format!("AWS4-HMAC-SHA256 Credential={access_key}/{scope},SignedHeaders={names},Signature={signature}");

    let mut headers: BTreeMap<Value, Value> =
        headers.iter().map(|(name, value)| (text(name).into(), text(value).into())).collect();
    headers.insert("Authorization".into(), authorization.into());
    headers.extend(added.into_iter().map(|(name, value)| (name.into(), value.into())));
    let mut request = request.clone();
    request.insert("headers".into(), Value::Object(headers));
    Some(Value::Object(request))
}
