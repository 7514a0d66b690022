//! Finds S3 credentials: in the configuration, a file or the environment, and only on request from the cloud.

use std::collections::HashMap;

use arqon_spine::Archive as Settings;
use object_store::aws::AmazonS3Builder;

use super::variable;

/// An access key's id and secret, and a session token.
type Keys = (String, String, Option<String>);

/// A client builder that has credentials. Without any, the library would ask the cloud's metadata address.
pub(super) fn builder(settings: &Settings) -> Result<AmazonS3Builder, String> {
    let keys = match (&settings.access_key_id, &settings.secret_access_key, &settings.credentials_file) {
        (Some(id), Some(secret), _) => Some((id.clone(), secret.0.clone(), None)),
        (_, _, Some(file)) => {
            let text = std::fs::read_to_string(file).map_err(|error| format!("{}: {error}", file.display()))?;
            let profile = variable("AWS_PROFILE").unwrap_or_else(|| "default".to_owned());
            let lacks = || {
                format!(
                    "{} has no aws_access_key_id and aws_secret_access_key for the profile {profile}",
                    file.display()
                )
            };
            Some(parse(&text, &profile).ok_or_else(lacks)?)
        }
        _ => keys_in(variable),
    };
    match keys {
        Some((id, secret, token)) => {
            let builder = AmazonS3Builder::new().with_access_key_id(id).with_secret_access_key(secret);
            Ok(token.into_iter().fold(builder, AmazonS3Builder::with_token))
        }
        None if settings.cloud_credentials => Ok(AmazonS3Builder::from_env()),
        None => Err(
            "there are no credentials; set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, give a credentials file, or \
                     allow cloud credentials"
                .to_owned(),
        ),
    }
}

fn keys_in(get: impl Fn(&str) -> Option<String>) -> Option<Keys> {
    Some((get("AWS_ACCESS_KEY_ID")?, get("AWS_SECRET_ACCESS_KEY")?, get("AWS_SESSION_TOKEN")))
}

/// Reads a file as `aws configure` writes it, or one of environment variables.
fn parse(text: &str, profile: &str) -> Option<Keys> {
    let (mut values, mut is_wanted) = (HashMap::new(), true);
    for line in text.trim_start_matches('\u{feff}').lines().map(str::trim) {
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
        let profiles = "\u{feff}[default]\r\naws_access_key_id = a\r\naws_secret_access_key = b=\r\n[lab]\r\n\
                        aws_access_key_id=c\r\n# aws_secret_access_key = d\r\n";
        assert_eq!(parse(profiles, "default"), Some(("a".into(), "b=".into(), None)));
        assert_eq!(parse(profiles, "lab"), None);
        let variables = "export AWS_ACCESS_KEY_ID='a'\nAWS_SECRET_ACCESS_KEY=\"b\"\nAWS_SESSION_TOKEN=t";
        assert_eq!(parse(variables, "default"), Some(("a".into(), "b".into(), Some("t".into()))));
    }
}
