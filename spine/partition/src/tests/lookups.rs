//! Finding the results of given jobs, and the jobs of a named sweep.

use arqon_proto::wire;
use futures_util::FutureExt;
use tokio::time::timeout;

use super::{
    cluster::*,
    jobs::{job, put},
    queue::{put_jobs, result_of, take},
};
use crate::Partition;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_long_poll_gets_only_its_result_while_others_end_or_are_dropped() {
    let cluster = Cluster::start(1).await;
    let jobs = cluster.leader(JOBS).await;
    let results = cluster.leader(RESULTS).await;
    put_jobs(&jobs, 9).await;
    let leases = take(&jobs, 9).await;
    let request = |job, wait_ms| wire::Fetch { jobs: vec![job], wait_ms, ..Default::default() };
    let mut polls = Vec::new();
    for lease in &leases {
        let results = results.clone();
        let request = request(lease.offset, 30_000);
        let mut poll = Box::pin(async move { results.fetch(request).await });
        assert!(poll.as_mut().now_or_never().is_none());
        polls.push(tokio::spawn(poll));
    }
    // The first poll scans for the others.
    polls[0].abort();
    for (offset, index) in (0_u64..).zip([5_usize, 1, 8, 2, 3, 7, 6, 4]) {
        result_of(&results, &leases[index]).await.unwrap();
        let (fetched, batches) = timeout(TIMEOUT, &mut polls[index]).await.unwrap().unwrap().unwrap();
        assert_eq!(payloads(&batches), [(offset, format!("result of {}", leases[index].offset))]);
        assert_eq!(fetched.next, offset + 1);
    }
    let (fetched, batches) = results.fetch(request(leases[0].offset, 1)).await.unwrap();
    assert_eq!((fetched.next, batches.len()), (8, 0));
}

async fn jobs_of_sweep(jobs: &Partition, name: &str) -> Vec<u64> {
    let filter = format!(r#""arqonbus-sweep" in event.headers && event.headers["arqonbus-sweep"] == "{name}""#);
    let mut request = wire::ListJobs { filter, limit: 2, cursor: Some(u64::MAX), ..Default::default() };
    let mut offsets = Vec::new();
    while request.cursor.is_some() {
        let page = jobs.query_jobs(&request).unwrap().page().await.unwrap();
        offsets.extend(page.jobs.iter().map(|job| job.offset));
        request.cursor = page.cursor;
    }
    offsets
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_listing_by_sweep_finds_jobs_from_before_and_after_the_previous_one() {
    let mut cluster = Cluster::start(1).await;
    let jobs = cluster.leader(JOBS).await;
    let named = |name: &str| job("", "", &[("arqonbus-sweep", name)]);
    let append = async |names: &[&str]| {
        let last = put(&jobs, names.iter().copied().map(named)).await.base_offset;
        jobs.group().readable().wait_for(|now| now.next_offset.0 > last).await.map(drop).unwrap();
    };
    append(&["a", "b", "a"]).await;
    assert_eq!(jobs_of_sweep(&jobs, "a").await, [2, 0]);
    assert!(jobs_of_sweep(&jobs, "c").await.is_empty());
    append(&["c"]).await;
    for _ in 0..9 {
        put_jobs(&jobs, 1_000).await;
    }
    append(&["a", "c"]).await;
    assert_eq!(jobs_of_sweep(&jobs, "a").await, [9_004, 2, 0]);
    assert_eq!(jobs_of_sweep(&jobs, "c").await, [9_005, 3]);
    drop(jobs);
    cluster.restart().await;
    assert_eq!(jobs_of_sweep(&cluster.leader(JOBS).await, "a").await, [9_004, 2, 0]);
}
