//! The task that sends buffered spans to the collector, one request at a time.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use prometheus_client::metrics::counter::Counter;
use prost::Message;
use tokio::{
    sync::{mpsc, watch},
    task::JoinHandle,
    time::{Instant, sleep, timeout},
};

use super::otlp::{self, KeyValue};
use crate::{
    config::Config,
    extensions::{ExportError, SpanExporter},
};

/// Maximum number of spans per request.
const REQUEST_SPAN_COUNT_MAX: usize = 1_024;
/// How long a request that is not full waits for more spans.
const LINGER: Duration = Duration::from_millis(200);
/// The delays between the attempts of a request. Its spans are dropped after the last.
const RETRY_DELAYS_MS: [u64; 5] = [500, 1_000, 2_000, 4_000, 8_000];
/// The longest `Retry-After` that is honoured.
const THROTTLE_DELAY_MAX: Duration = Duration::from_secs(300);
/// How long a stopping node waits for the collector.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(3);
/// A problem is logged only if there was none for this long.
const QUIET_PERIOD: Duration = Duration::from_secs(300);

/// The state of the export task.
pub(super) struct Export {
    resource: otlp::Resource,
    spans: mpsc::Receiver<Vec<u8>>,
    exported: Counter,
    dropped: Counter,
    last_problem: Option<Instant>,
}

/// A handle to the export task. Dropping it also makes the task flush and end.
pub(super) struct Exporting {
    closing: watch::Sender<()>,
    task: JoinHandle<()>,
}

impl Exporting {
    pub(super) async fn finish(self) {
        let Self { closing, mut task } = self;
        drop(closing);
        if timeout(FLUSH_TIMEOUT, &mut task).await.is_err() {
            tracing::warn!("the trace collector did not accept the last spans in time");
            task.abort();
        }
    }
}

impl Export {
    pub(super) fn new(config: &Config, spans: mpsc::Receiver<Vec<u8>>, exported: Counter, dropped: Counter) -> Self {
        let attributes = vec![
            KeyValue::text("service.name", "arqonbus"),
            KeyValue::text("service.namespace", &config.cluster),
            KeyValue::text("service.instance.id", &config.node.to_string()),
            KeyValue::text("service.version", &config.program),
        ];
        Self { resource: otlp::Resource { attributes }, spans, exported, dropped, last_problem: None }
    }

    pub(super) fn start(self, exporter: Arc<dyn SpanExporter>) -> Exporting {
        let (closing, closed) = watch::channel(());
        Exporting { closing, task: tokio::spawn(self.run(exporter, closed)) }
    }

    async fn run(mut self, exporter: Arc<dyn SpanExporter>, mut closed: watch::Receiver<()>) {
        let mut dropped_count = 0;
        loop {
            if self.spans.len() < REQUEST_SPAN_COUNT_MAX {
                is_closed_within(&mut closed, LINGER).await;
            }
            let mut spans = Vec::new();
            tokio::select! {
                biased;
                _ = self.spans.recv_many(&mut spans, REQUEST_SPAN_COUNT_MAX) => {}
                _ = closed.changed() => {}
            }
            if spans.is_empty() {
                return;
            }
            self.send(&*exporter, spans, &mut closed).await;
            if std::mem::replace(&mut dropped_count, self.dropped.get()) < dropped_count {
                self.warn("spans are recorded faster than they are accepted; lower tracing.sample_ratio");
            }
        }
    }

    async fn send(&mut self, exporter: &dyn SpanExporter, spans: Vec<Vec<u8>>, closed: &mut watch::Receiver<()>) {
        let count = spans.len() as u64;
        let scope_spans = otlp::ScopeSpans { scope: otlp::Scope { name: "arqonbus".to_owned() }, spans };
        let resource_spans = otlp::ResourceSpans { resource: self.resource.clone(), scope_spans };
        let request = Bytes::from(otlp::ExportRequest { resource_spans }.encode_to_vec());
        let mut delays = RETRY_DELAYS_MS.into_iter().map(Duration::from_millis);
        let rejected_count = loop {
            let requested = match exporter.export(request.clone()).await {
                Ok(response) => break self.rejected_count(response).min(count),
                Err(ExportError::Rejected(problem)) => {
                    self.warn(&problem);
                    break count;
                }
                Err(ExportError::Unavailable(problem)) => {
                    self.warn(&problem);
                    Duration::ZERO
                }
                Err(ExportError::Throttled(problem, delay)) => {
                    self.warn(&problem);
                    delay.min(THROTTLE_DELAY_MAX)
                }
            };
            // After the last attempt, the collector's delay applies to the next request.
            let backoff = delays.next();
            if is_closed_within(closed, requested.max(backoff.unwrap_or_default())).await || backoff.is_none() {
                break count;
            }
        };
        self.exported.inc_by(count - rejected_count);
        self.dropped.inc_by(rejected_count);
    }

    /// The number of spans that a successful response rejects.
    fn rejected_count(&mut self, response: Bytes) -> u64 {
        let partial = otlp::ExportResponse::decode(response).ok().and_then(|response| response.partial_success);
        let Some(partial) = partial.filter(|partial| partial.rejected_spans > 0) else { return 0 };
        self.warn(&format!("the collector rejected some spans: {:.200}", partial.error_message));
        partial.rejected_spans.unsigned_abs()
    }

    fn warn(&mut self, problem: &str) {
        if self.last_problem.replace(Instant::now()).is_none_or(|last| last.elapsed() >= QUIET_PERIOD) {
            tracing::warn!(problem, "cannot export traces; arqon_trace_spans_dropped_total counts the lost spans");
        }
    }
}

async fn is_closed_within(closed: &mut watch::Receiver<()>, delay: Duration) -> bool {
    tokio::select! {
        _ = closed.changed() => true,
        () = sleep(delay) => false,
    }
}

#[cfg(test)]
mod tests {
    use futures_util::future::BoxFuture;

    use super::*;

    struct Throttling(Duration);

    impl SpanExporter for Throttling {
        fn export(&self, _: Bytes) -> BoxFuture<'static, Result<Bytes, ExportError>> {
            Box::pin(std::future::ready(Err(ExportError::Throttled("429".to_owned(), self.0))))
        }
    }

    #[tokio::test(start_paused = true)]
    async fn retry_after_is_honoured_between_the_backoff_and_the_limit() {
        for (requested, total) in [(0, 15), (30, 6 * 30), (u64::MAX, 6 * 300)] {
            let mut export = Export {
                resource: otlp::Resource { attributes: Vec::new() },
                spans: mpsc::channel(1).1,
                exported: Counter::default(),
                dropped: Counter::default(),
                last_problem: None,
            };
            let (_closing, mut closed) = watch::channel(());
            let start = Instant::now();
            export.send(&Throttling(Duration::from_secs(requested)), vec![Vec::new()], &mut closed).await;
            assert_eq!((start.elapsed().as_secs(), export.dropped.get()), (total, 1));
        }
    }
}
