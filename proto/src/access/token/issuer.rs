//! Identity providers: which issuers are trusted, and how their claims map to tenants and permissions.

use std::{collections::BTreeMap, path::PathBuf};

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use tonic::codegen::http::Uri;

use super::{ADMIN_ROLE, Permission, Session, TokenError, shape, tenant_of};
use crate::check_tenant;

/// An entry of `auth.issuers`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Issuer {
    /// The exact `iss` of its tokens. They are verified only with this issuer's keys.
    pub issuer: String,
    /// The URL of its keys. Defaults to the one in its metadata document.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub jwks_url: Option<String>,
    /// The CA certificates (PEM) to trust for it. Defaults to the system's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ca_file: Option<PathBuf>,
    /// The `aud` of its tokens. Defaults to the audience in `auth`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub audience: Option<String>,
    /// A fixed tenant for all its tokens. The alternative to `tenant_claim`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tenant: Option<String>,
    /// The claim that names the tenant. The alternative to `tenant`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tenant_claim: Option<String>,
    /// A prefix added to the value of the tenant claim.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub tenant_prefix: String,
    /// The claim that identifies the subject.
    #[serde(default = "subject_claim_default")]
    pub subject_claim: String,
    /// The claim by which one token can be revoked.
    #[serde(default = "id_claim_default")]
    pub id_claim: String,
    /// Claims that hold permissions, roles, groups or scopes, as lists or space-separated strings.
    #[serde(default = "permission_claims_default")]
    pub permission_claims: Vec<String>,
    /// Maps the values of those claims to permissions, or to the role `admin`. A value without an entry grants nothing,
    /// unless its claim is named `permissions`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub grants: BTreeMap<String, Vec<String>>,
    /// Accept ID tokens too. Needed for Dex, whose access tokens cannot be told from its ID tokens.
    #[serde(default, skip_serializing_if = "is_default")]
    pub accept_id_tokens: bool,
    /// How far the provider sets `iat` into the past. A revocation by subject adds this to `iat`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub iat_backdated_seconds: u64,
}

// Shields of older versions refuse settings that they do not know, so unused ones are not sent.
fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

fn subject_claim_default() -> String {
    "sub".to_owned()
}

fn id_claim_default() -> String {
    "jti".to_owned()
}

fn permission_claims_default() -> Vec<String> {
    vec![PERMISSIONS_CLAIM.to_owned()]
}

const PERMISSIONS_CLAIM: &str = "permissions";
const TENANT_CLAIM: &str = "tenant_id";
/// Entra ID's name for `jti`.
const ENTRA_ID_CLAIM: &str = "uti";
/// A wrong value lets tokens survive their revocation, so it is kept small.
const BACKDATED_SECONDS_MAX: u64 = 600;

impl Issuer {
    /// Validates the configuration entry.
    ///
    /// # Errors
    /// The invalid key and the problem with it.
    pub fn check(&self) -> Result<(), (&'static str, String)> {
        let named = |key| move |problem| (key, problem);
        if self.issuer.is_empty() {
            return Err(("issuer", "it is empty".to_owned()));
        }
        match &self.jwks_url {
            Some(url) => check_provider_url(url).map_err(named("jwks_url"))?,
            None => check_provider_url(&self.issuer)
                .map_err(|problem| ("issuer", format!("{problem}; or set jwks_url as well")))?,
        }
        if self.audience.as_deref() == Some("") {
            return Err(("audience", "it is empty".to_owned()));
        }
        if self.iat_backdated_seconds > BACKDATED_SECONDS_MAX {
            let problem = format!("it is {}, the limit is {BACKDATED_SECONDS_MAX}", self.iat_backdated_seconds);
            return Err(("iat_backdated_seconds", problem));
        }
        let tenant = |key, name: &str| check_tenant(key, name).map_err(|error| (key, error.rule.to_owned()));
        if let Some(name) = &self.tenant {
            if self.tenant_claim.is_some() || !self.tenant_prefix.is_empty() {
                return Err((
                    "tenant",
                    "a fixed tenant cannot be combined with tenant_claim or tenant_prefix".to_owned(),
                ));
            }
            tenant("tenant", name)?;
            tenant_of("tenant", name.clone()).map_err(|error| ("tenant", error.to_string()))?;
        }
        tenant("tenant_prefix", &format!("{}x", self.tenant_prefix))?;
        for (value, grants) in &self.grants {
            if let Some(wrong) = grants.iter().find(|text| *text != ADMIN_ROLE && Permission::parse(text).is_none()) {
                let problem = format!("{value:?} grants {wrong:?}, which is neither \"admin\" nor VERB:NAME");
                return Err(("grants", problem));
            }
        }
        Ok(())
    }

    /// Builds a session from the verified `claims`, except for its times.
    pub(super) fn session(&self, claims: &Map<String, Value>) -> Result<Session, TokenError> {
        let text = |name: &str| match find(claims, name) {
            Some(Value::String(text)) if !text.is_empty() => Ok(text.clone()),
            Some(_) => Err(TokenError::Claim { claim: name.to_owned(), rule: "it is not a name".to_owned() }),
            None => Err(TokenError::MissingClaim(name.to_owned())),
        };
        let tenant = match &self.tenant {
            Some(tenant) => tenant.clone(),
            None => {
                let claim = self.tenant_claim.as_deref().unwrap_or(TENANT_CLAIM);
                tenant_of(claim, format!("{}{}", self.tenant_prefix, text(claim)?))?
            }
        };
        let mut session = Session { tenant, subject: text(&self.subject_claim)?, ..Session::default() };
        session.id = text(&self.id_claim).or_else(|_| text(ENTRA_ID_CLAIM)).unwrap_or_default();
        session.aliases = shape::aliases(claims, &session.subject);
        for name in &self.permission_claims {
            // Users can often name groups and request scopes themselves.
            let holds_permissions = name.rsplit(['.', '/', ':']).next() == Some(PERMISSIONS_CLAIM);
            for value in find(claims, name).map(values).unwrap_or_default() {
                if let Some(grants) = self.grants.get(value) {
                    session.admin |= grants.iter().any(|text| text == ADMIN_ROLE);
                    session.permissions.extend(grants.iter().filter_map(|text| Permission::parse(text)));
                } else if holds_permissions {
                    // A tenant's identity provider must not grant cluster permissions; only the configuration may.
                    session.permissions.extend(Permission::parse(value).filter(|held| !held.is_for_cluster()));
                } else {
                    session.has_unmapped_permission |= Permission::parse(value).is_some();
                }
            }
        }
        Ok(session)
    }
}

/// The claim `name`: `realm_access.roles` is the `roles` within `realm_access`, unless a claim has the whole name.
fn find<'a>(claims: &'a Map<String, Value>, name: &str) -> Option<&'a Value> {
    let within = |(dot, _)| find(claims.get(&name[..dot])?.as_object()?, &name[dot + 1..]);
    claims.get(name).or_else(|| name.match_indices('.').find_map(within))
}

fn values(claim: &Value) -> Vec<&str> {
    match claim {
        Value::String(text) => text.split_whitespace().collect(),
        Value::Array(values) => values.iter().filter_map(Value::as_str).collect(),
        _ => Vec::new(),
    }
}

/// Checks that `url` is safe for fetching from an identity provider, whose responses decide who is authenticated.
///
/// # Errors
/// Why the URL is rejected.
pub fn check_provider_url(url: &str) -> Result<(), String> {
    let Ok(read) = url.parse::<Uri>() else { return Err(format!("{url:?} is not a URL")) };
    let is_local = crate::is_loopback_host(read.host().unwrap_or_default());
    let has_user = read.authority().is_some_and(|authority| authority.as_str().contains('@'));
    match read.scheme_str() {
        _ if has_user => Err(format!("{url:?} must not contain a user name")),
        Some("https") => Ok(()),
        Some("http") if is_local => Ok(()),
        _ => Err(format!("{url:?} is not an https:// URL")),
    }
}
