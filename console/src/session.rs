//! Signing in. The session is the viewer's own token, in a cookie that scripts cannot read.

use std::collections::HashMap;

use antidote::Mutex;
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};

use crate::call::Parameters;
use crate::error::Error;
use crate::guard::Site;
use crate::nodes::Nodes;

/// Browsers drop a cookie whose name and value exceed 4,096 bytes.
const COOKIE_TOKEN_SIZE_MAX: usize = 4_000;

/// The unused codes of login links, each with its token.
#[derive(Default)]
pub(crate) struct LoginCodes(Mutex<HashMap<String, String>>);

impl LoginCodes {
    pub(crate) fn issue(&self, token: &str) -> String {
        let code = uuid::Uuid::new_v4().simple().to_string();
        self.0.lock().insert(code.clone(), token.to_owned());
        code
    }

    fn redeem(&self, code: &str) -> Option<String> {
        self.0.lock().remove(code)
    }
}

/// Browsers share cookies among the ports of a host, so consoles on one host need different names.
fn cookie_name(site: &Site) -> String {
    format!("arqon_token_{}", site.port)
}

fn set_cookie(site: &Site, token: &str) -> Response {
    let secure = if site.is_secure { "; Secure" } else { "" };
    let expiry = if token.is_empty() { "; Max-Age=0" } else { "" };
    let cookie =
        format!("{}={token}; Path={}/; HttpOnly; SameSite=Strict{secure}{expiry}", cookie_name(site), site.prefix);
    (StatusCode::NO_CONTENT, [(header::SET_COOKIE, cookie)]).into_response()
}

/// The bearer token of a request. The cookie counts only if there is no `Authorization` header.
pub(crate) fn token<'a>(site: &Site, headers: &'a HeaderMap) -> Result<&'a str, Error> {
    let token = match headers.get(header::AUTHORIZATION) {
        Some(value) => {
            let parts = value.to_str().ok().and_then(|value| value.split_once(' '));
            parts.filter(|(scheme, _)| scheme.eq_ignore_ascii_case("bearer")).map(|(_, token)| token.trim())
        }
        None => {
            let name = cookie_name(site);
            // Another application on this host may have set a cookie that is not ASCII.
            let lines = headers.get_all(header::COOKIE).iter().filter_map(|line| str::from_utf8(line.as_bytes()).ok());
            let mut cookies = lines.flat_map(|line| line.split(';')).filter_map(|pair| pair.trim().split_once('='));
            cookies.find(|(other, _)| *other == name).map(|(_, token)| token)
        }
    };
    let message = "sign in, or send the header `Authorization: Bearer TOKEN`";
    token
        .filter(|token| !token.is_empty())
        .ok_or_else(|| Error::new(StatusCode::UNAUTHORIZED, "TOKEN_MISSING", message))
}

pub(crate) async fn sign_in(
    nodes: &Nodes,
    codes: &LoginCodes,
    site: &Site,
    parameters: &Parameters,
) -> Result<Response, Error> {
    if let Some(code) = parameters.get("code") {
        let message = "this login link has already been used, or is from an earlier run; paste a token instead";
        let token = codes.redeem(code).ok_or_else(|| Error::with_code("AUTHENTICATION_FAILED", message))?;
        return Ok(set_cookie(site, &token));
    }
    let token = parameters.required("token")?.trim();
    if token.len() > COOKIE_TOKEN_SIZE_MAX {
        let problem = format!("has {} bytes, but a cookie holds at most {COOKIE_TOKEN_SIZE_MAX}", token.len());
        return Err(Error::invalid("token", problem));
    }
    // Only a valid JWT gets past this, and that has no character that is special in a cookie.
    nodes.authenticate(token).await?;
    Ok(set_cookie(site, token))
}

pub(crate) fn sign_out(site: &Site) -> Response {
    set_cookie(site, "")
}
