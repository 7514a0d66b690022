//! A new worker group gets only the jobs that have not ended, and waits beside a group that has workers.

use arqon_proto::{PRIORITY_HEADER, wire};
use tokio::time::timeout;

use super::{
    cluster::*,
    jobs::{job, put},
    queue::{ack, put_jobs, result_of, take, work},
};
use crate::Partition;

async fn ask(jobs: &Partition, group: &str, wait_ms: u32) -> wire::Leased {
    jobs.work(wire::Work { group: group.to_owned(), ..work(100, wait_ms) }, None).await.unwrap().0
}

/// Polls until `group` has started, and returns the offsets of its first jobs.
async fn first_jobs(jobs: &Partition, group: &str) -> Vec<u64> {
    let started = async {
        loop {
            let leased = ask(jobs, group, 20_000).await;
            if leased.group_wait.is_empty() {
                return Vec::from_iter(leased.leases.iter().map(|lease| lease.offset));
            }
        }
    };
    let mut offsets = timeout(TIMEOUT, started).await.unwrap();
    offsets.sort_unstable();
    offsets
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_renamed_group_waits_for_the_old_workers_and_then_gets_only_open_jobs() {
    let cluster = Cluster::start(1).await;
    let jobs = cluster.leader(JOBS).await;
    put(&jobs, ["0", "0", "5", "0", "-5", "0"].map(|priority| job("job", "", &[(PRIORITY_HEADER, priority)]))).await;
    let mut leases = take(&jobs, 6).await;
    leases.sort_by_key(|lease| lease.offset);
    let refused = ask(&jobs, "new", 0).await;
    assert!(refused.leases.is_empty() && !refused.can_watch);
    assert!(refused.group_wait.contains("`arqon group create a.jobs new`"), "{refused:?}");
    assert_eq!(jobs.status().queues.len(), 1, "a group that waits does not hold retention");

    jobs.ack(ack(&[0, 2, 3].map(|offset| leases[offset].clone()))).await.unwrap();
    // The worker dies between this result and its ack.
    result_of(&cluster.leader(RESULTS).await, &leases[5]).await.unwrap();
    jobs.nack(super::queue::nack(&[1, 4, 5].map(|offset| leases[offset].clone()), 0)).await.unwrap();
    assert_eq!(first_jobs(&jobs, "new").await, [1, 4]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_group_without_a_job_yet_makes_another_one_wait() {
    let cluster = Cluster::start(1).await;
    let jobs = cluster.leader(JOBS).await;
    let (first, ()) = tokio::join!(ask(&jobs, "first", 30_000), async {
        assert!(ask(&jobs, "second", 0).await.group_wait.contains("the group first has workers"));
        put_jobs(&jobs, 1).await;
    });
    assert_eq!(first.leases.len(), 1);
    assert!(jobs.add_group("second", false).await.unwrap());
    assert!(!jobs.add_group("second", false).await.unwrap());
    assert_eq!(first_jobs(&jobs, "second").await, [0]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_leader_does_not_start_a_group_before_the_other_workers_could_arrive() {
    let mut cluster = Cluster::start(1).await;
    let jobs = cluster.leader(JOBS).await;
    put_jobs(&jobs, 2).await;
    jobs.ack(ack(&take(&jobs, 1).await)).await.unwrap();
    drop(jobs);
    cluster.restart().await;
    let jobs = cluster.leader(JOBS).await;
    assert!(!ask(&jobs, "new", 0).await.group_wait.is_empty());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_jobs_of_a_deleted_group_stay_ended_unless_all_jobs_are_asked_for() {
    let mut cluster = Cluster::start(1).await;
    let jobs = cluster.leader(JOBS).await;
    put_jobs(&jobs, 3).await;
    jobs.ack(ack(&take(&jobs, 3).await[1..])).await.unwrap();
    jobs.delete_group("g", true, false).await.unwrap();
    drop(jobs);
    cluster.restart().await;
    let jobs = cluster.leader(JOBS).await;
    cluster.leader(RESULTS).await;
    assert_eq!(jobs.backlog().await.queues[0].ready_count, 1);
    assert_eq!(first_jobs(&jobs, "g").await, [0]);
    jobs.add_group("all", true).await.unwrap();
    assert_eq!(first_jobs(&jobs, "all").await, [0, 1, 2]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_that_only_one_of_two_groups_has_acknowledged_goes_to_a_new_group() {
    let cluster = Cluster::start(1).await;
    let jobs = cluster.leader(JOBS).await;
    put_jobs(&jobs, 2).await;
    let leases = take(&jobs, 2).await;
    jobs.add_group("slow", false).await.unwrap();
    result_of(&cluster.leader(RESULTS).await, &leases[0]).await.unwrap();
    jobs.ack(ack(&leases)).await.unwrap();
    jobs.add_group("new", false).await.unwrap();
    assert_eq!(first_jobs(&jobs, "new").await, [1]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replaced_group_returns_as_a_new_one() {
    let cluster = Cluster::start(1).await;
    let jobs = cluster.leader(JOBS).await;
    cluster.leader(RESULTS).await;
    put_jobs(&jobs, 1).await;
    jobs.ack(ack(&take(&jobs, 1).await)).await.unwrap();
    put_jobs(&jobs, 2).await;
    assert_eq!(first_jobs(&jobs, "new").await, [1, 2]);
    assert!(ask(&jobs, "g", 0).await.group_wait.contains("the group new has workers"));

    let leases = [1, 2].map(|offset| wire::LeaseRef { offset, attempt: 1 }).to_vec();
    jobs.ack(wire::Ack { group: "new".to_owned(), leases, ..ack(&[]) }).await.unwrap();
    put_jobs(&jobs, 1).await;
    assert_eq!(first_jobs(&jobs, "g").await, [3]);
    assert_eq!(jobs.status().queues.len(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_group_that_was_created_by_name_is_not_replaced() {
    let cluster = Cluster::start(1).await;
    let jobs = cluster.leader(JOBS).await;
    cluster.leader(RESULTS).await;
    put_jobs(&jobs, 1).await;
    jobs.ack(ack(&take(&jobs, 1).await)).await.unwrap();
    assert!(!jobs.add_group("g", false).await.unwrap());
    put_jobs(&jobs, 1).await;
    assert_eq!(first_jobs(&jobs, "new").await, [1]);
    assert_eq!(take(&jobs, 1).await[0].offset, 1);
}
