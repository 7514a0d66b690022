//! The HTTP upgrade: authenticates clients and builds rejection responses.

use arqon_proto::{Session, TokenError, code_name, wire::ErrorCode};
use tokio_tungstenite::tungstenite::{
    handshake::{
        machine::TryParse,
        server::{ErrorResponse, Request, Response},
    },
    http::{HeaderValue, StatusCode, header},
};

use crate::{Auth, close::BrowserRejection, identity::Identity};

/// The only path that is served.
pub(crate) const PATH: &str = "/v1/ws";
/// The subprotocol that a client must offer.
pub(crate) const SUBPROTOCOL: &str = "arqonbus.v1";
/// Prefix of a subprotocol that carries the token. Browsers cannot set headers, and URLs end up in proxy logs.
const BEARER_PREFIX: &str = "arqonbus.bearer.";
/// Header with the error code of a rejected token, such as `TOKEN_EXPIRED`.
const CODE_HEADER: &str = "arqonbus-code";

/// An authenticated client.
pub(crate) struct Admitted {
    pub(crate) token: String,
    pub(crate) session: Session,
}

/// The reason a handshake is rejected.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Rejection {
    pub(crate) status: StatusCode,
    pub(crate) reason: &'static str,
    pub(crate) text: String,
    /// The specific token error code, if there is one.
    pub(crate) exact: ErrorCode,
    /// The close reason for a browser client, whose handshake is completed first so that it can see the reason.
    pub(crate) browser: Option<BrowserRejection>,
}

impl Rejection {
    fn new(status: StatusCode, reason: &'static str, text: String) -> Self {
        Self { status, reason, text, exact: ErrorCode::Unspecified, browser: None }
    }
}

/// Checks a client's upgrade request at `now` (Unix seconds).
///
/// | problem | HTTP status | close code, after the handshake |
/// |---|---|---|
/// | wrong path | 404 | |
/// | the subprotocol `arqonbus.v1` is not offered | 426 | |
/// | the origin is not allowed | | 4403 |
/// | missing or invalid token | 401 | |
/// | invalid token passed as a subprotocol | | 4401, or 4402 if revoked |
/// | no node has supplied the authentication settings yet | 503 | |
pub(crate) fn admit(auth: &Auth, verifier: &Identity, request: &Request, now: u64) -> Result<Admitted, Rejection> {
    if request.uri().path() != PATH {
        let text = format!("unknown path; use {PATH}");
        return Err(Rejection::new(StatusCode::NOT_FOUND, "path", text));
    }
    if !offered(request).any(|protocol| protocol == SUBPROTOCOL) {
        let text = format!("the client must offer the subprotocol {SUBPROTOCOL}");
        return Err(Rejection::new(StatusCode::UPGRADE_REQUIRED, "subprotocol", text));
    }
    if let Some(origin) = request.headers().get(header::ORIGIN)
        && !origin.to_str().is_ok_and(|origin| auth.allows(origin))
    {
        let text = format!("origin {} is not allowed", String::from_utf8_lossy(origin.as_bytes()));
        let rejection = Rejection::new(StatusCode::FORBIDDEN, "origin", text);
        return Err(Rejection { browser: Some(BrowserRejection::Origin), ..rejection });
    }
    let (token, browser) = token(request);
    match verifier.verify(token, now) {
        Ok(session) => Ok(Admitted { token: token.to_owned(), session }),
        Err(error @ TokenError::SettingsNotReceived) => {
            Err(Rejection::new(StatusCode::SERVICE_UNAVAILABLE, "starting", error.to_string()))
        }
        Err(error) => {
            let browser = browser
                .map(|browser| if error == TokenError::Revoked { BrowserRejection::RevokedToken } else { browser });
            let rejection = Rejection::new(StatusCode::UNAUTHORIZED, "token", error.to_string());
            Err(Rejection { exact: error.exact_code(), browser, ..rejection })
        }
    }
}

/// Waits for the token's signing key if `first` holds a complete request. Runs before [`admit`], which cannot wait.
pub(crate) async fn prepare(verifier: &Identity, first: &[u8]) {
    if let Ok(Some((_, request))) = Request::try_parse(first) {
        verifier.wait_for_key(token(&request).0).await;
    }
}

/// The rejection for a client whose tenant has reached its connection limit.
pub(crate) fn connection_limit_reached(request: &Request) -> Rejection {
    let text = "the tenant has reached its connection limit on this Shield".to_owned();
    let browser = request.headers().contains_key(header::ORIGIN).then_some(BrowserRejection::ConnectionLimit);
    Rejection { browser, ..Rejection::new(StatusCode::SERVICE_UNAVAILABLE, "tenant", text) }
}

/// The subprotocols that a client offers.
fn offered(request: &Request) -> impl Iterator<Item = &str> {
    let values = request.headers().get_all(header::SEC_WEBSOCKET_PROTOCOL).into_iter();
    values.filter_map(|value| value.to_str().ok()).flat_map(|value| value.split(',')).map(str::trim)
}

/// Extracts the bearer token from the `Authorization` header, a subprotocol or the query. Also returns how to report a
/// rejection to that client.
fn token(request: &Request) -> (&str, Option<BrowserRejection>) {
    // Other schemes belong to a proxy in front of the Shield: browsers repeat its Basic credentials on every request.
    let headers = request.headers().get_all(header::AUTHORIZATION).into_iter();
    let mut credentials = headers.filter_map(|header| header.to_str().ok()?.split_once(' '));
    if let Some((_, token)) = credentials.find(|(scheme, _)| scheme.eq_ignore_ascii_case("bearer")) {
        return (token.trim(), None);
    }
    if let Some(token) = offered(request).find_map(|protocol| protocol.strip_prefix(BEARER_PREFIX)) {
        return (token, Some(BrowserRejection::Token));
    }
    let mut pairs = request.uri().query().unwrap_or_default().split('&').filter_map(|pair| pair.split_once('='));
    (pairs.find(|(name, _)| *name == "access_token").map_or("", |(_, token)| token), None)
}

/// The response to an accepted handshake.
pub(crate) fn accepted(mut response: Response) -> Response {
    response.headers_mut().insert(header::SEC_WEBSOCKET_PROTOCOL, HeaderValue::from_static(SUBPROTOCOL));
    response
}

/// The response to a rejected handshake.
pub(crate) fn rejection_response(rejection: Rejection) -> ErrorResponse {
    let text = format!("{}\n", rejection.text);
    let mut response = ErrorResponse::new(None);
    *response.status_mut() = rejection.status;
    let headers = response.headers_mut();
    headers.insert(header::CONNECTION, HeaderValue::from_static("close"));
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("text/plain"));
    headers.insert(header::CONTENT_LENGTH, HeaderValue::from(text.len()));
    if rejection.exact != ErrorCode::Unspecified {
        headers.insert(CODE_HEADER, HeaderValue::from_static(code_name(rejection.exact)));
    }
    match rejection.status {
        StatusCode::UNAUTHORIZED => {
            headers.insert(header::WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
        }
        StatusCode::UPGRADE_REQUIRED => {
            headers.insert(header::UPGRADE, HeaderValue::from_static("websocket"));
        }
        _ => {}
    }
    *response.body_mut() = Some(text);
    response
}
