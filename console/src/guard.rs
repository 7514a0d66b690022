//! The checks and headers that apply to every request.
//!
//! | Threat | Defence |
//! |---|---|
//! | DNS rebinding | `Host` must be the configured name, `localhost`, or an IP address of this console |
//! | Cross-site commands | `Origin` must be the console's; only a request with a bearer token may omit it. For the one exception, see [`Guard::is_shared`] |
//! | Markup in users' data | Scripts come only from the console, and Trusted Types forbid assigning HTML |
//! | Embedding by other pages, also on other ports of this host | `frame-ancestors` and the resource policy |

use std::net::IpAddr;

use axum::extract::Request;
use axum::http::{HeaderValue, Method, StatusCode, header};
use axum::response::{IntoResponse, Redirect, Response};
use url::{Host, Url};

use crate::config::{PublicUrl, is_loopback};
use crate::error::Error;
use crate::routes::API_PREFIX;

const HEADERS: [(&str, &str); 5] = [
    (
        "content-security-policy",
        "default-src 'none'; script-src 'self'; style-src 'self'; font-src 'self'; img-src 'self' blob:; \
         media-src blob:; connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; \
         require-trusted-types-for 'script'; trusted-types 'none'",
    ),
    ("x-content-type-options", "nosniff"),
    ("referrer-policy", "same-origin"),
    ("cross-origin-resource-policy", "same-origin"),
    ("cross-origin-opener-policy", "same-origin"),
];

/// The response to a CORS preflight request. `GET` and `POST` need no permission.
const PREFLIGHT_HEADERS: [(&str, &str); 2] = [
    (
        "access-control-allow-headers",
        "authorization, content-encoding, content-type, idempotency-key, last-event-id, traceparent, tracestate",
    ),
    ("access-control-max-age", "7200"),
];

pub(crate) struct Guard {
    pub url: Option<PublicUrl>,
    /// What the port itself serves: `http` or `https`.
    pub scheme: &'static str,
}

/// How the browser sees the console. Admitted requests carry it as an extension.
#[derive(Clone, Debug)]
pub(crate) struct Site {
    /// The port in `Host`, or 0.
    pub port: u16,
    /// Where the console's paths start. Only known for a request with `Origin`.
    pub prefix: String,
    /// Whether `Origin` uses HTTPS.
    pub is_secure: bool,
}

impl Guard {
    /// Whether a page of any origin may send this request (CORS): one that submits, follows or answers jobs with a token
    /// of its own. It must have no cookie, which a proxy might have exchanged for that token.
    pub(crate) fn is_shared(&self, request: &Request) -> bool {
        let headers = request.headers();
        let method = match *request.method() {
            Method::OPTIONS => headers.get(header::ACCESS_CONTROL_REQUEST_METHOD).and_then(|it| it.to_str().ok()),
            ref method => headers.contains_key(header::AUTHORIZATION).then_some(method.as_str()),
        };
        let path = request.uri().path();
        let path = path.strip_prefix(self.prefix()).filter(|rest| rest.starts_with('/')).unwrap_or(path);
        let segments = Vec::from_iter(path.strip_prefix(API_PREFIX).unwrap_or_default().split('/'));
        let ["", "queues", _, ref operation @ ..] = segments[..] else { return false };
        !headers.contains_key(header::COOKIE)
            && matches!(
                (method, operation),
                (Some("POST"), ["jobs"] | ["jobs", _, _, "answer"])
                    | (Some("GET"), ["questions"] | ["jobs", _, _, "events"])
            )
    }

    fn prefix(&self) -> &str {
        self.url.as_ref().map_or("", PublicUrl::prefix)
    }

    /// Checks a request that arrived on `local_ip`, and removes the configured prefix from its path. The error is the
    /// response to a request that needs no handler.
    pub(crate) fn admit(&self, mut request: Request, local_ip: IpAddr) -> Result<Request, Box<Response>> {
        let site = self.site(&request, local_ip).map_err(IntoResponse::into_response)?;
        if request.method() == Method::OPTIONS && self.is_shared(&request) {
            return Err((StatusCode::NO_CONTENT, PREFLIGHT_HEADERS).into_response().into());
        }
        request.extensions_mut().insert(site);
        let prefix = self.prefix();
        // A proxy may have removed the prefix already.
        let rest = request.uri().path_and_query().and_then(|target| target.as_str().strip_prefix(prefix));
        match rest {
            // The page's links are relative, so its address must end with a slash.
            Some("") => return Err(Redirect::temporary(&format!("{prefix}/")).into_response().into()),
            Some(rest) if rest.starts_with('/') => *request.uri_mut() = rest.parse().unwrap_or_default(),
            _ => {}
        }
        Ok(request)
    }

    fn site(&self, request: &Request, local_ip: IpAddr) -> Result<Site, Error> {
        let text = |name| request.headers().get(name).map(|value| value.to_str().unwrap_or_default());
        let host = text(header::HOST).unwrap_or_default();
        let is_own = |host: Host<&str>| match host {
            host if self.url.as_ref().is_some_and(|url| url.0.host().as_ref() == Some(&host)) => true,
            Host::Ipv4(ip) if ip == local_ip => true,
            Host::Ipv6(ip) if ip == local_ip => true,
            host => is_loopback(host),
        };
        let direct = Url::parse(&format!("{}://{host}", self.scheme)).ok().filter(|_| !host.contains(['@', '/']));
        let Some(direct) = direct.filter(|url| url.host().is_some_and(is_own)) else {
            let message = format!("the console does not serve the host {host:?}; start it with that address as --url");
            return Err(Error::new(StatusCode::MISDIRECTED_REQUEST, "WRONG_HOST", message));
        };
        let origin = text(header::ORIGIN);
        let public = self.url.as_ref().filter(|url| origin == Some(&url.origin()));
        let is_allowed = match origin {
            Some(origin) => public.is_some() || origin == direct.origin().ascii_serialization(),
            None => {
                request.method().is_safe() || text(header::COOKIE).is_none() || text(header::AUTHORIZATION).is_some()
            }
        };
        if !is_allowed && !self.is_shared(request) {
            let message = format!(
                "the request comes from {}, which is not the console's address; behind a proxy, set --url",
                origin.unwrap_or("an unknown origin")
            );
            return Err(Error::new(StatusCode::FORBIDDEN, "WRONG_ORIGIN", message));
        }
        Ok(Site {
            port: direct.port().unwrap_or(0),
            prefix: public.map_or("", PublicUrl::prefix).to_owned(),
            is_secure: origin.is_some_and(|origin| origin.starts_with("https:")),
        })
    }

    /// Adds the security headers. Browsers do not show a response with the wildcard origin to a request with credentials.
    pub(crate) fn protect(mut response: Response, is_shared: bool) -> Response {
        let headers = response.headers_mut();
        if is_shared {
            headers.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, HeaderValue::from_static("*"));
        }
        for (name, value) in HEADERS {
            headers.insert(name, HeaderValue::from_static(value));
        }
        headers.entry(header::CACHE_CONTROL).or_insert(HeaderValue::from_static("no-store"));
        response
    }
}
