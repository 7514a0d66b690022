//! One request to the API: its parameters, and the viewer's connections.

use std::fmt::Display;
use std::sync::Arc;

use antidote::Mutex;
use arqon_admin::{Connector, Control, Progress, trace::EventPosition};
use arqon_proto::{Need, wire};
use arqon_sdk::Client;
use axum::http::HeaderMap;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use serde_json::Value;
use tokio::sync::watch;

use crate::error::{Error, without_flags};
use crate::nodes::{Connection, Nodes};
use crate::openapi::Accepted;

/// The parameters of a request, from its path, its query and its JSON body. A list repeats its name.
#[derive(Default)]
pub(crate) struct Parameters(Vec<(String, String)>);

impl Parameters {
    pub(crate) fn push(&mut self, name: &str, value: impl Into<String>) {
        self.0.push((name.to_owned(), value.into()));
    }

    /// Adds a parameter that is one of `accepted`. Ignoring a filter that is misspelled, null or repeated would select the
    /// wrong jobs.
    pub(crate) fn add(&mut self, name: &str, value: Value, accepted: &[Accepted]) -> Result<(), Error> {
        let Some(known) = accepted.iter().find(|known| known.name == name) else {
            let names = Vec::from_iter(accepted.iter().map(|known| known.name)).join(", ");
            let expected = if names.is_empty() { "none" } else { &names };
            return Err(Error::invalid(
                &format!("{name:.100}"),
                format_args!("unknown parameter; expected {expected}"),
            ));
        };
        match value {
            _ if !known.is_list && self.get(known.name).is_some() => Err(Error::invalid(name, "takes only one value")),
            Value::Array(items) if !items.is_empty() => {
                items.into_iter().try_for_each(|it| self.add(name, it, accepted))
            }
            Value::Null | Value::Array(_) | Value::Object(_) => {
                Err(Error::invalid(name, "expected a value; omit it if it has none"))
            }
            scalar => {
                self.push(name, scalar.as_str().map_or_else(|| scalar.to_string(), str::to_owned));
                Ok(())
            }
        }
    }

    pub(crate) fn all(&self, name: &'static str) -> impl Iterator<Item = &str> {
        self.0.iter().filter(move |(other, _)| other == name).map(|(_, value)| value.as_str())
    }

    pub(crate) fn get(&self, name: &'static str) -> Option<&str> {
        self.all(name).next()
    }

    /// The empty string if it is absent.
    pub(crate) fn text(&self, name: &'static str) -> String {
        self.get(name).unwrap_or_default().to_owned()
    }

    pub(crate) fn required(&self, name: &'static str) -> Result<&str, Error> {
        self.get(name).filter(|value| !value.is_empty()).ok_or_else(|| Error::invalid(name, "is required"))
    }

    pub(crate) fn parse<T, E: Display>(
        &self,
        name: &'static str,
        parse: impl FnOnce(&str) -> Result<T, E>,
    ) -> Result<Option<T>, Error> {
        let failed = |value: &str, error: E| Error::invalid(name, format_args!("{value:.100?} is invalid: {error}"));
        self.get(name).map(|value| parse(value).map_err(|error| failed(value, error))).transpose()
    }

    /// A whole number in `range`.
    pub(crate) fn number(
        &self,
        name: &'static str,
        range: std::ops::RangeInclusive<u64>,
    ) -> Result<Option<u64>, Error> {
        let expected = || format!("expected a whole number from {} to {}", range.start(), range.end());
        self.parse(name, |text| text.trim().parse().ok().filter(|number| range.contains(number)).ok_or_else(expected))
    }

    pub(crate) fn flag(&self, name: &'static str) -> Result<bool, Error> {
        Ok(self.parse(name, str::parse)?.unwrap_or(false))
    }

    pub(crate) fn partition(&self) -> Result<Option<u32>, Error> {
        Ok(self.number("partition", 0..=u32::MAX.into())?.map(|partition| partition as u32))
    }

    /// The `topic`, `partition` and `offset` of the path.
    pub(crate) fn position(&self) -> Result<EventPosition, Error> {
        let partition = self.partition()?;
        let offset = self.number("offset", 0..=u64::MAX)?;
        Ok(EventPosition { topic: self.text("topic"), partition: partition.unwrap_or(0), offset: offset.unwrap_or(0) })
    }
}

/// An authenticated request.
pub(crate) struct Call {
    pub parameters: Parameters,
    pub headers: HeaderMap,
    /// Empty if the body is a JSON object of parameters.
    pub body: Bytes,
    pub token: String,
    pub control: Control,
    pub connection: Arc<Connection>,
    pub nodes: Arc<Nodes>,
    pub warnings: Warnings,
    pub stopping: watch::Receiver<bool>,
}

impl std::ops::Deref for Call {
    type Target = Parameters;

    fn deref(&self) -> &Parameters {
        &self.parameters
    }
}

/// What a response lacks, or what its reader should know. They are added to it as `warnings`.
#[derive(Clone, Default)]
pub(crate) struct Warnings(Arc<Mutex<Vec<String>>>);

impl Warnings {
    pub(crate) fn add(&self, warning: impl Display) {
        let warning = without_flags(&warning.to_string());
        let mut all = self.0.lock();
        if !all.contains(&warning) {
            all.push(warning);
        }
    }

    /// The value of an optional part of the response, or a warning that `what` is missing.
    pub(crate) fn ok<T>(&self, what: &str, result: Result<T, impl Into<Error>>) -> Option<T> {
        result.map_err(|error| self.add(format_args!("cannot read {what}: {}", error.into()))).ok()
    }

    pub(crate) fn take(&self) -> Vec<String> {
        std::mem::take(&mut self.0.lock())
    }
}

/// Calls a method of the control plane, and returns its response.
macro_rules! control {
    ($call:expr, $method:ident, $request:expr) => {
        async {
            let mut control = $call.control.clone();
            let request = control.request($request);
            Ok::<_, $crate::error::Error>($call.unwrap_response(control.client().$method(request).await?))
        }
    };
}
pub(crate) use control;

impl Connector for Call {
    fn client(&self) -> BoxFuture<'_, Result<Client, arqon_admin::Error>> {
        Box::pin(async { Ok(self.connection.client.clone()) })
    }

    fn control(&self) -> BoxFuture<'_, Result<Control, arqon_admin::Error>> {
        Box::pin(async { Ok(self.control.clone()) })
    }
}

impl Call {
    pub(crate) fn client(&self) -> &Client {
        &self.connection.client
    }

    /// Returns when the console begins to stop.
    pub(crate) async fn stopped(&self) {
        _ = self.stopping.clone().wait_for(|is_stopping| *is_stopping).await;
    }

    /// The progress callback for operations of `arqon_admin`.
    pub(crate) fn progress(&self) -> impl Fn(Progress) + Sync + use<> {
        let warnings = self.warnings.clone();
        move |progress| {
            if let Progress::Warning(warning) = progress {
                warnings.add(warning);
            }
        }
    }

    pub(crate) fn unwrap_response<T>(&self, response: tonic::Response<T>) -> T {
        let stale = arqon_admin::is_stale(&response).then(|| arqon_admin::STALE_WARNING.to_owned());
        let warnings = [stale, arqon_admin::warning_of(&response), arqon_admin::unconfirmed_warning(&response)];
        warnings.into_iter().flatten().for_each(|warning| self.warnings.add(warning));
        response.into_inner()
    }

    /// The Spine authorizes every change. A command that reads first, or may find nothing to change, calls this to be
    /// refused at once.
    pub(crate) async fn require(&self, need: Need<'_>) -> Result<(), Error> {
        let status = control!(self, cluster_status, wire::ClusterStatusRequest {}).await?;
        if need.is_met_by(&arqon_admin::caller_session(&status)) {
            return Ok(());
        }
        Err(Error::with_code("AUTHORIZATION_DENIED", need.refusal(need.topic())))
    }
}
