//! A job that kills its worker, or is cancelled while it runs, must not harm other jobs.

use arqon_proto::{
    IN_ORDER_HEADER,
    wire::{self, Lease},
};
use tokio::time::timeout;

use super::{
    cluster::*,
    failover::move_leader,
    jobs::{job, put, take_one},
    queue::{ack, gone, nack, take, work},
};
use crate::{Operator, Partition};

async fn lease(jobs: &Partition, wait_ms: u32) -> Vec<Lease> {
    lease_with(jobs, wire::Work { isolates: true, ..work(9, wait_ms) }).await
}

async fn lease_with(jobs: &Partition, request: wire::Work) -> Vec<Lease> {
    let operator = Operator {
        id: "op".into(),
        version: "1".into(),
        operator_type: "t".into(),
        is_approved: true,
        app: String::new(),
    };
    timeout(TIMEOUT, jobs.work(request, Some(operator))).await.unwrap().unwrap().0.leases
}

fn summary(leases: &[Lease]) -> Vec<(u64, u32, bool)> {
    leases.iter().map(|lease| (lease.offset, lease.begun, lease.alone)).collect()
}

async fn cancel(jobs: &Partition, offset: u64) {
    let request = wire::CancelJob { offset, ..Default::default() };
    assert!(timeout(TIMEOUT, jobs.cancel_job(&request)).await.unwrap().unwrap().cancelled);
}

/// The topic allows two attempts. Job 1 is on its last one when job 0 kills the worker.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn after_a_crash_each_job_is_retried_alone_even_on_its_last_attempt_and_by_a_new_leader() {
    let cluster = Cluster::start(3).await;
    let jobs = cluster.leader(JOBS).await;
    // A job with an option is accepted only once the log has the newest format.
    put(&jobs, [job("killer", "a", &[(IN_ORDER_HEADER, "key")]), job("good", "", &[])]).await;
    let first = lease(&jobs, 20_000).await;
    jobs.nack(nack(&first[1..], 0)).await.unwrap();
    assert_eq!(summary(&lease(&jobs, 20_000).await), [(1, 2, false)], "an ordinary failure is no crash");
    jobs.expire_operator(&gone("op")).await;
    assert_eq!(summary(&lease(&jobs, 20_000).await), [(0, 2, true)]);
    jobs.expire_operator(&gone("op")).await;

    let good = lease(&jobs, 20_000).await;
    assert_eq!(summary(&good), [(1, 3, true)]);
    jobs.nack(wire::Nack { unstarted: true, ..nack(&good, 0) }).await.unwrap();
    put(&jobs, [job("fresh", "", &[])]).await;
    let next = move_leader(&cluster, JOBS).await;
    assert_eq!(summary(&lease(&next, 20_000).await), [(1, 3, true)]);
    assert_eq!(summary(&lease(&next, 20_000).await), [(2, 1, false)]);
}

/// Two requests get a suspect each. The first kills the worker before it has read the second response.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_suspect_that_never_started_keeps_its_attempt() {
    let cluster = Cluster::start(1).await;
    let jobs = cluster.leader(JOBS).await;
    put(&jobs, [job("killer", "a", &[(IN_ORDER_HEADER, "key")]), job("good", "", &[])]).await;
    assert_eq!(lease(&jobs, 20_000).await.len(), 2);
    jobs.expire_operator(&gone("op")).await;
    let request = wire::Work { isolates: true, reports_isolated_starts: true, ..work(9, 20_000) };
    let killer = ack(&lease_with(&jobs, request.clone()).await);
    assert_eq!(summary(&lease_with(&jobs, request.clone()).await), [(1, 2, true)]);
    let start = wire::Renew { group: killer.group, leases: killer.leases, only_tells: true, ..Default::default() };
    assert_eq!(jobs.renew(start, 0).await.unwrap().lost, []);

    jobs.expire_operator(&gone("op")).await;

    assert_eq!(summary(&lease_with(&jobs, request).await), [(1, 2, true)]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cancelled_job_keeps_its_key_until_its_worker_releases_it() {
    let cluster = Cluster::start(3).await;
    let jobs = cluster.leader(JOBS).await;
    put(&jobs, ["old", "new"].map(|name| job(name, "customer", &[(IN_ORDER_HEADER, "key")]))).await;
    let (leased, _) = jobs.work(wire::Work { lease_ms: 600_000, ..work(9, 20_000) }, None).await.unwrap();
    let held = ack(&leased.leases);
    let renew = wire::Renew { topic: held.topic, group: held.group, queue_id: leased.queue_id, ..Default::default() };
    let poll = jobs.renew(wire::Renew { worker: "w".into(), wait_ms: 20_000, ..renew.clone() }, 0);
    let (notice, ()) = tokio::join!(poll, cancel(&jobs, 0));
    assert_eq!(notice.unwrap().lost, held.leases);
    let listed = jobs.describe_job(&wire::DescribeJob { list_cancelled: true, ..Default::default() }).await.unwrap();
    assert_eq!(listed.cancelled_jobs.unwrap().offsets, [0], "a backup records it while it holds its key");

    let renewed = jobs.renew(wire::Renew { leases: held.leases.clone(), ..renew }, 0).await.unwrap();
    assert_eq!(renewed.lost, held.leases);
    assert_eq!(lease(&jobs, 200).await, []);
    let next = move_leader(&cluster, JOBS).await;
    // The response comes once the new leader has rewritten the result and could settle the job.
    cancel(&next, 0).await;
    assert_eq!(lease(&next, 200).await, []);
    next.nack(nack(&leased.leases, 0)).await.unwrap();
    assert_eq!(take_one(&next).await.0, "new");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cancelled_job_of_a_silent_worker_frees_its_key_when_the_lease_ends() {
    let cluster = Cluster::start(1).await;
    let jobs = cluster.leader(JOBS).await;
    put(&jobs, ["old", "new"].map(|name| job(name, "customer", &[(IN_ORDER_HEADER, "key")]))).await;
    jobs.work(wire::Work { lease_ms: 1_000, ..work(1, 20_000) }, None).await.unwrap();
    cancel(&jobs, 0).await;
    assert_eq!(take(&jobs, 1).await[0].offset, 1);
}
