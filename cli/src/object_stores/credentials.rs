//! Finds S3 credentials: in the configuration, a file or the environment, and only on request from the cloud.

use std::{
    collections::HashMap,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use antidote::Mutex;
use arqon_spine::Archive as Settings;
use object_store::{
    Certificate, ClientOptions, CredentialProvider, RetryConfig,
    aws::{AmazonS3Builder, AwsCredential, AwsCredentialProvider},
};

use super::variable;

/// An access key's id and secret, and a session token.
type Keys = (String, String, Option<String>);

/// A client builder that has credentials. Without any, the library would ask the cloud's metadata address.
pub(super) fn builder(
    settings: &Settings,
    bucket: &str,
    region: &str,
    ca_pem: &[u8],
) -> Result<AmazonS3Builder, String> {
    let builder = AmazonS3Builder::new().with_bucket_name(bucket).with_region(region);
    let keys = match (&settings.access_key_id, &settings.secret_access_key, &settings.credentials_file) {
        (Some(id), Some(secret), _) => Some((id.clone(), secret.0.clone(), None)),
        (_, _, Some(file)) => {
            let keys = KeyFile { path: file.clone(), last: Mutex::new(read(file)?) };
            return Ok(builder.with_credentials(Arc::new(keys)));
        }
        _ => keys_in(variable),
    };
    match keys {
        Some((id, secret, token)) => {
            let builder = builder.with_access_key_id(id).with_secret_access_key(secret);
            Ok(token.into_iter().fold(builder, AmazonS3Builder::with_token))
        }
        None if settings.cloud_credentials => {
            let builder = AmazonS3Builder::from_env().with_bucket_name(bucket).with_region(region);
            let role = role(builder.clone(), ca_pem).map_err(|error| format!("cloud_credentials: {error}"))?;
            Ok(builder.with_credentials(role))
        }
        None => Err(
            "there are no credentials; set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, give a credentials file, or \
                     allow cloud credentials"
                .to_owned(),
        ),
    }
}

/// Temporary credentials, which the library renews: of web identity, an ECS task, EKS Pod Identity or else the instance.
/// They have their own HTTP client, because a token service need not have the store's CA.
fn role(builder: AmazonS3Builder, ca_pem: &[u8]) -> object_store::Result<AwsCredentialProvider> {
    let uses_tls = variable("AWS_WEB_IDENTITY_TOKEN_FILE").is_some()
        || variable("AWS_CONTAINER_CREDENTIALS_FULL_URI").is_some_and(|url| url.starts_with("https:"));
    let options = ClientOptions::new().with_no_system_certificates(!uses_tls);
    let options = Certificate::from_pem_bundle(ca_pem)?.into_iter().fold(options, ClientOptions::with_root_certificate);
    let retry = RetryConfig { max_retries: 4, retry_timeout: Duration::from_secs(10), ..Default::default() };
    Ok(builder.with_client_options(options).with_retry(retry).build()?.credentials().clone())
}

/// A credentials file, which is read for every request.
#[derive(Debug)]
struct KeyFile {
    path: PathBuf,
    /// Used while the file is absent or incomplete, as it is during a rewrite.
    last: Mutex<Arc<AwsCredential>>,
}

#[tonic::async_trait]
impl CredentialProvider for KeyFile {
    type Credential = AwsCredential;

    async fn get_credential(&self) -> object_store::Result<Arc<AwsCredential>> {
        let mut last = self.last.lock();
        if let Ok(current) = read(&self.path) {
            *last = current;
        }
        Ok(last.clone())
    }
}

fn read(file: &Path) -> Result<Arc<AwsCredential>, String> {
    let text = arqon_admin::read_text(file).map_err(|error| error.to_string())?;
    let profile = variable("AWS_PROFILE").unwrap_or_else(|| "default".to_owned());
    let (key_id, secret_key, token) = parse(&text, &profile).ok_or_else(|| {
        format!("{} has no aws_access_key_id and aws_secret_access_key for the profile {profile}", file.display())
    })?;
    Ok(Arc::new(AwsCredential { key_id, secret_key, token }))
}

fn keys_in(get: impl Fn(&str) -> Option<String>) -> Option<Keys> {
    Some((get("AWS_ACCESS_KEY_ID")?, get("AWS_SECRET_ACCESS_KEY")?, get("AWS_SESSION_TOKEN")))
}

/// Reads a file as `aws configure` writes it, or one of environment variables.
fn parse(text: &str, profile: &str) -> Option<Keys> {
    let mut values = HashMap::new();
    let mut is_wanted = true;
    for line in text.lines().map(str::trim) {
        if let Some(section) = line.strip_prefix('[') {
            is_wanted = section.trim_end_matches(']').trim() == profile;
        } else if is_wanted && let Some((name, value)) = line.trim_start_matches("export ").split_once('=') {
            values.insert(name.trim().to_uppercase(), value.trim().trim_matches(['"', '\'']).to_owned());
        }
    }
    keys_in(|name| values.get(name).cloned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn profiles_and_environment_files_are_read() {
        let profiles = "[default]\r\naws_access_key_id = a\r\naws_secret_access_key = b=\r\n[lab]\r\n\
                        aws_access_key_id=c\r\n# aws_secret_access_key = d\r\n";
        assert_eq!(parse(profiles, "default"), Some(("a".into(), "b=".into(), None)));
        assert_eq!(parse(profiles, "lab"), None);
        let variables = "export AWS_ACCESS_KEY_ID='a'\nAWS_SECRET_ACCESS_KEY=\"b\"\nAWS_SESSION_TOKEN=t";
        assert_eq!(parse(variables, "default"), Some(("a".into(), "b".into(), Some("t".into()))));
    }
}
