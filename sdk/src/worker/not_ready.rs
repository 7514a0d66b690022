//! Reports why a worker takes no jobs, for `arqon job show`.

use std::{convert::Infallible, sync::Arc, time::Duration};

use arqon_proto::{
    RetryLayer, WorkRequestId,
    wire::{self, frame::Body},
};
use futures_util::future::join_all;
use tokio::time::{sleep, timeout};

use super::job::Job;
use crate::transport::router::{Router, Target};

const INTERVAL: Duration = Duration::from_secs(2);

/// Repeats `work`, which asks for no jobs, to the leader of each partition.
pub(crate) async fn report(router: Arc<Router>, mut work: wire::Work) -> Infallible {
    // Only a retry may ask for no jobs.
    work.request = WorkRequestId::new(rand::random()).next_retry(RetryLayer::Worker).0;
    work.wait_ms = 2 * INTERVAL.as_millis() as u32;
    let router = &router;
    let work = &work;
    let send = |partition| async move {
        let target = Target::Leader { topic: work.topic.clone(), partition };
        let body = Body::Work(wire::Work { partition, ..work.clone() });
        let _is_repeated = timeout(INTERVAL, router.request(&target, &body, &[], 0, "report readiness")).await;
    };
    loop {
        let count = router.describe_topic(&work.topic).await.map_or(0, |topic| topic.partitions.len() as u32);
        join_all((0..count).map(send)).await;
        sleep(INTERVAL).await;
    }
}

impl Job {
    /// [`crate::Client::report_not_ready`] for this job's worker.
    #[doc(hidden)]
    pub fn report_not_ready(&self, not_ready: String) -> impl Future<Output = Infallible> + use<> {
        report(self.shared().session.router.clone(), wire::Work { not_ready, ..self.shared().request() })
    }
}
