//! Differences between the tokens of identity providers that need no configuration.

use serde_json::{Map, Value};

use super::TokenError;

type Claims = Map<String, Value>;

/// Claims by which administrators know a user. `sub` is opaque at most providers.
const ALIAS_CLAIMS: [&str; 8] =
    ["sub", "oid", "uid", "preferred_username", "upn", "email", "username", "cognito:username"];

fn is(claims: &Claims, name: &str, value: &str) -> bool {
    claims.get(name).is_some_and(|claim| claim == value)
}

/// Checks that the token was issued for `audience`.
pub(super) fn check_audience(claims: &Claims, audience: &str) -> Result<(), TokenError> {
    let is_ours = match claims.get("aud") {
        Some(Value::Array(audiences)) => audiences.iter().any(|one| one == audience),
        Some(one) => one == audience,
        // Cognito's access tokens name the app client instead.
        None if is(claims, "token_use", "access") => is(claims, "client_id", audience),
        None => return Err(TokenError::MissingClaim("aud".to_owned())),
    };
    if is_ours { Ok(()) } else { Err(TokenError::Audience) }
}

/// Whether it is an OpenID Connect ID token, which is meant for the application that the user signed in to.
pub(super) fn is_id_token(claims: &Claims) -> bool {
    let has = |name: &str| claims.contains_key(name);
    // Entra ID marks neither kind, but only its access tokens name the client or scopes.
    let is_entra_id_token = has("tid") && has("ver") && !["azp", "appid", "scp"].into_iter().any(has);
    // Keycloak sets `typ`, Cognito `token_use`.
    has("at_hash") || has("c_hash") || is(claims, "typ", "ID") || is(claims, "token_use", "id") || is_entra_id_token
}

/// Whether it is a refresh token of Keycloak.
pub(super) fn is_refresh_token(claims: &Claims) -> bool {
    is(claims, "typ", "Refresh") || is(claims, "typ", "Offline")
}

/// The names that the token gives its user besides `subject`.
pub(super) fn aliases(claims: &Claims, subject: &str) -> Vec<String> {
    let names = ALIAS_CLAIMS.iter().filter_map(|name| claims.get(*name)?.as_str());
    names.filter(|name| !name.is_empty() && *name != subject).map(str::to_owned).collect()
}
