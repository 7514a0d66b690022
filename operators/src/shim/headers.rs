//! Builds the request headers (gRPC metadata) that are sent to a worker with each job.

use std::{fs, path::PathBuf, time::Duration};

use arqon_sdk::{Event, Replay, VersionPin};
use reqwest::header::{HeaderMap, HeaderName, HeaderValue};

use super::config::ShimConfig;
use crate::config::invalid;
use crate::{AttemptError, ConfigError, JobError};

const HEADER_COUNT_MAX: usize = 32;
/// Headers that a shim itself sets, or that belong to the connection.
const RESERVED: [&str; 8] =
    ["connection", "content-length", "content-type", "expect", "host", "te", "traceparent", "transfer-encoding"];
/// Prefix of the headers that carry job metadata.
const JOB_PREFIX: &str = "x-arqon-";
/// Marks a replay job and identifies the replay.
const REPLAY: HeaderName = HeaderName::from_static("x-arqon-replay");
/// `APP@VERSION` of the shim, to which the worker pins the jobs that it submits.
const APP_VERSION: HeaderName = HeaderName::from_static("x-arqon-app-version");
/// Maximum size of a forwarded event header, in bytes.
const PASSED_SIZE_MAX: usize = 8 << 10;
/// Jobs are postponed by this long when a header file cannot be read.
const FILE_PAUSE: Duration = Duration::from_secs(5);

/// Headers as configured.
#[derive(Debug)]
pub(crate) struct Headers {
    fixed: HeaderMap,
    files: Vec<(HeaderName, PathBuf)>,
    /// Event headers to forward, with their request header names.
    passed: Vec<(String, HeaderName)>,
}

impl Headers {
    /// Opens no file.
    pub(crate) fn new(config: &ShimConfig) -> Result<Self, ConfigError> {
        let ShimConfig { headers, header_files, pass_headers, .. } = config;
        let counts =
            [("headers", headers.len()), ("header_files", header_files.len()), ("pass_headers", pass_headers.len())];
        if let Some((key, count)) = counts.into_iter().find(|(_, count)| *count > HEADER_COUNT_MAX) {
            return invalid(key, format!("has {count} names, the limit is {HEADER_COUNT_MAX}"));
        }
        let mut fixed = HeaderMap::new();
        for (name, text) in headers {
            let key = format!("headers.{name}");
            let name = checked(&key, name)?;
            fixed.insert(name, secret(&key, &text.0)?);
        }
        let is_fixed = |name: &str| headers.keys().any(|own| own.eq_ignore_ascii_case(name));
        let is_in_file = |name: &str| header_files.keys().any(|own| own.eq_ignore_ascii_case(name));
        let mut files = Vec::new();
        for (name, file) in header_files {
            let key = format!("header_files.{name}");
            if is_fixed(name) {
                return invalid(key, "is also set in headers");
            }
            files.push((checked(&key, name)?, file.clone()));
        }
        let mut passed = Vec::new();
        for name in pass_headers {
            if is_fixed(name) || is_in_file(name) {
                return invalid("pass_headers", format!("{name:?} is also set in headers"));
            }
            passed.push((name.clone(), checked("pass_headers", name)?));
        }
        Ok(Self { fixed, files, passed })
    }

    /// The headers common to all requests.
    ///
    /// # Errors
    /// A header file cannot be read or has no valid value.
    pub(crate) fn fixed(&self) -> Result<HeaderMap, ConfigError> {
        let mut out = self.fixed.clone();
        for (name, file) in &self.files {
            let key = format!("header_files.{name}");
            let text = fs::read_to_string(file)
                .map_err(|error| ConfigError::new(&key, format!("{}: {error}", file.display())))?;
            out.insert(name, secret(&key, text.trim())?);
        }
        Ok(out)
    }

    /// The request headers for `job`.
    pub(crate) fn of_job(&self, job: &Event, attempt: u32, replay: Option<&Replay>) -> Result<HeaderMap, AttemptError> {
        let mut out = self.fixed().map_err(|error| {
            tracing::warn!(%error, "cannot read a header file; postponing the job");
            AttemptError::postponed(FILE_PAUSE, error.to_string())
        })?;
        for (name, header) in &self.passed {
            let Some(value) = job.headers.get(name) else { continue };
            let usable = HeaderValue::from_bytes(value.as_bytes()).ok().filter(|_| value.len() <= PASSED_SIZE_MAX);
            let Some(value) = usable else {
                return Err(JobError::failed(format!(
                    "the job's header {name} cannot be forwarded: it must be a valid HTTP header value of at \
                 most {PASSED_SIZE_MAX} bytes"
                ))
                .into());
            };
            out.insert(header, value);
        }
        if let Ok(value) = HeaderValue::from_str(&job.traceparent)
            && !value.is_empty()
        {
            out.insert("traceparent", value);
            // An invalid `tracestate` is omitted: the trace is complete without it.
            let state = job.headers.get("tracestate").and_then(|state| HeaderValue::from_str(state).ok());
            out.extend(state.map(|state| (HeaderName::from_static("tracestate"), state)));
        }
        // Topic names contain only letters, digits, dots, dashes and underscores.
        if let Ok(topic) = HeaderValue::from_str(&job.topic) {
            out.insert("x-arqon-job-topic", topic);
        }
        out.insert("x-arqon-job-partition", job.partition.into());
        out.insert("x-arqon-job-offset", job.offset.into());
        out.insert("x-arqon-job-attempt", attempt.into());
        let replay = replay.and_then(|replay| HeaderValue::from_str(&replay.id).ok());
        out.extend(replay.map(|id| (REPLAY, id)));
        let app_version = VersionPin::current().app_version().and_then(|name| HeaderValue::from_str(name).ok());
        out.extend(app_version.map(|name| (APP_VERSION, name)));
        Ok(out)
    }
}

fn checked(key: &str, name: &str) -> Result<HeaderName, ConfigError> {
    let Ok(parsed) = name.parse::<HeaderName>() else {
        return invalid(key, format!("{name:?} is not a valid HTTP header name"));
    };
    if RESERVED.contains(&parsed.as_str()) || parsed.as_str().starts_with(JOB_PREFIX) {
        return invalid(key, format!("{name:?} is set by the shim itself"));
    }
    Ok(parsed)
}

/// A value that is never printed.
fn secret(key: &str, text: &str) -> Result<HeaderValue, ConfigError> {
    let Ok(mut value) = HeaderValue::from_str(text) else {
        return invalid(key, "the value must be one line of ASCII");
    };
    value.set_sensitive(true);
    Ok(value)
}
