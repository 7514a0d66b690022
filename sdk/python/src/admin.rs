//! Runs an operation of `arqon_admin`. Requests and results cross as JSON.

mod request;
mod scorer;

use std::sync::Arc;

use antidote::Mutex;
use arqon_admin::{Connector, Control, Error, Progress, control_addresses};
use arqon_replay::ScorerError;
use futures_util::future::{BoxFuture, FutureExt, Shared};
use pyo3::prelude::*;

use self::request::Request;
use self::scorer::FunctionScorer;
use crate::{client::Client, error, pending, process::ProcessLocal};

struct Cluster {
    client: arqon_sdk::Client,
    target: Target,
    warnings: Arc<Mutex<Vec<String>>>,
}

/// How to reach the control plane.
#[derive(FromPyObject)]
#[pyo3(from_item_all)]
struct Target {
    servers: String,
    control: Option<String>,
    token: String,
    ca: Option<Vec<u8>>,
}

impl Cluster {
    fn report(&self, progress: Progress) {
        if let Progress::Warning(text) | Progress::Notice(text) = progress {
            self.warnings.lock().push(text);
        }
    }
}

impl Connector for Cluster {
    fn client(&self) -> BoxFuture<'_, Result<arqon_sdk::Client, Error>> {
        Box::pin(async { Ok(self.client.clone()) })
    }

    fn control(&self) -> BoxFuture<'_, Result<Control, Error>> {
        Box::pin(async {
            let Target { servers, control, token, ca } = &self.target;
            let addresses = control_addresses(servers, control.as_deref())?;
            Control::connect(&addresses, ca.as_deref(), token.trim(), &|progress| self.report(progress)).await
        })
    }
}

/// An operation that advances only while a thread waits for it, so an exception in that thread ends it.
#[pyclass(frozen, module = "arqonbus._core")]
pub struct AdminCall {
    work: ProcessLocal<Shared<BoxFuture<'static, Result<String, Error>>>>,
    scorer: Arc<FunctionScorer>,
    warnings: Arc<Mutex<Vec<String>>>,
}

#[pymethods]
impl AdminCall {
    #[new]
    fn new(client: &Client, target: Target, request: &str) -> PyResult<Self> {
        // By way of a value, so that an error has no position in a text that the caller never sees.
        let request = serde_json::from_str(request).and_then(serde_json::from_value::<Request>);
        let request = request.map_err(|problem| error::invalid("argument", &format!("is invalid: {problem}")))?;
        let cluster = Cluster { client: client.inner()?.clone(), target, warnings: Arc::default() };
        let warnings = cluster.warnings.clone();
        let scorer = Arc::<FunctionScorer>::default();
        let function = scorer.clone();
        let work =
            async move { Ok(request.run(&cluster, function, &|progress| cluster.report(progress)).await?.to_string()) };
        Ok(Self { work: ProcessLocal::new(work.boxed().shared()), scorer, warnings })
    }

    /// The result, or `None` if there is none after `seconds` or a sample waits for [`Self::score`].
    fn wait(&self, py: Python<'_>, seconds: f64) -> PyResult<Option<String>> {
        let work = self.work.get()?.clone();
        // The first poll holds the GIL, which a comparison would keep for long.
        let work = tokio::task::yield_now().then(|()| work);
        let work = async {
            tokio::select! {
                outcome = work => Some(outcome),
                () = self.scorer.asked.notified() => None,
            }
        };
        let outcome = pending::wait(py, work, Some(pending::seconds_of("seconds", seconds)?))?;
        outcome.flatten().transpose().map_err(|failed| error::admin_exception(py, &failed))
    }

    /// Passes the waiting sample, if any, to `function`, which returns a score, an error text, or `None` on a timeout.
    fn score(&self, function: &Bound<'_, PyAny>) -> PyResult<()> {
        let Some((sample, reply)) = self.scorer.question().take() else { return Ok(()) };
        let answer = function.call1((sample,))?;
        let failed = |_| answer.extract::<String>().map_or(ScorerError::TimedOut, ScorerError::Failed);
        let _may_have_ended = reply.send(answer.extract::<f64>().map_err(failed));
        Ok(())
    }

    fn take_warnings(&self) -> Vec<String> {
        std::mem::take(&mut self.warnings.lock())
    }
}
