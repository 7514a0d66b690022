//! When the leader refuses and forgets job ids.

use std::{sync::atomic::Ordering::Relaxed, time::Duration};

use arqon_proto::{JOB_ID_HEADER, Record, job_id_stamp, limits, provenance::PARENT_HEADER, wire};
use arqon_spine_core::error::Error;
use tokio::time::{sleep, timeout};

use super::{
    cluster::*,
    jobs::{batch, job, put, take_one},
    queue::ack,
};
use crate::Partition;

async fn submit(jobs: &Partition, request: wire::Produce, job: Record) -> Result<wire::Produced, Error> {
    jobs.submit(None, request, batch([job]))?.outcome().await
}

fn is_known(jobs: &Partition, id: &str) -> bool {
    jobs.replica().machine.lock().state.jobs().offset_of_id(&job_id_stamp(id)).is_some()
}

async fn forgotten(jobs: &Partition, id: &str) {
    let forgotten = async {
        while is_known(jobs, id) {
            sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(TIMEOUT, forgotten).await.expect("the id is forgotten in time");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_idle_partition_forgets_ids_after_a_day_except_those_of_an_open_parent() {
    let cluster = Cluster::start(1).await;
    let jobs = cluster.leader(JOBS).await;
    put(&jobs, [job("parent", "", &[])]).await;
    let child = format!("child-{:032x}", 1);
    let parent = format!("{JOBS}/0/0/00");
    for id in [&*child, "given"] {
        submit(&jobs, produce_to(JOBS), job("", "", &[(JOB_ID_HEADER, id), (PARENT_HEADER, &parent)])).await.unwrap();
    }
    cluster.shared.now_ms.fetch_add(2 * limits::JOB_ID_EXPIRY_MS, Relaxed);
    forgotten(&jobs, "given").await;
    assert!(is_known(&jobs, &child));
    let (_, lease) = take_one(&jobs).await;
    jobs.ack(ack(&[lease])).await.unwrap();
    forgotten(&jobs, &child).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_the_id_of_a_caller_is_refused_for_another_payload() {
    let cluster = Cluster::start(1).await;
    let jobs = cluster.leader(JOBS).await;
    put(&jobs, [job("", "", &[])]).await;
    let derived = format!("step-{:032x}", 1);
    for (id, restores, is_refused) in [("given", false, true), (&*derived, false, false), ("restored", true, false)] {
        let request = wire::Produce { restores, ..produce_to(JOBS) };
        let submit = async |payload| submit(&jobs, request.clone(), job(payload, "", &[(JOB_ID_HEADER, id)])).await;
        let first = submit("one").await.unwrap().base_offset;
        assert_eq!(submit("one").await.unwrap().known[0].first, first);
        match submit("other").await {
            Ok(produced) => assert!(!is_refused && produced.known[0].first == first, "{id}"),
            Err(error) => assert!(is_refused && error.message.contains(&format!("{JOBS}/0/{first}")), "{error:?}"),
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_at_format_19_logs_nothing_new_about_ids() {
    let cluster = Cluster::start_with(1, |topic| crate::PartitionSpec { format: 19, ..facts(topic) }).await;
    let jobs = cluster.leader(JOBS).await;
    put(&jobs, [job("", "", &[])]).await;
    for payload in ["one", "other"] {
        submit(&jobs, produce_to(JOBS), job(payload, "", &[(JOB_ID_HEADER, "id")])).await.unwrap();
    }
    let state = &jobs.replica().machine.lock().state;
    assert_eq!((state.jobs().ids().secret(), state.jobs().ids().given_count()), (None, 0));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_node_refuses_only_the_new_ids_of_callers() {
    let cluster = Cluster::start(1).await;
    let jobs = cluster.leader(JOBS).await;
    put(&jobs, [job("", "", &[])]).await;
    let with_id = |id: &str| job("", "", &[(JOB_ID_HEADER, id)]);
    submit(&jobs, produce_to(JOBS), with_id("old")).await.unwrap();
    cluster.shared.is_job_id_memory_full.store(true, Relaxed);
    let records = [with_id("old"), with_id("new"), with_id(&format!("child-{:032x}", 1)), job("", "", &[])];
    let error = jobs.submit(None, produce_to(JOBS), batch(records)).unwrap().outcome().await.unwrap_err();
    assert_eq!(
        Vec::from_iter(error.blocked().iter().map(|job| (job.record, job.code().as_str_name()))),
        [(1, "ERROR_CODE_TOPIC_FULL")]
    );
    cluster.shared.is_job_id_memory_full.store(false, Relaxed);
    submit(&jobs, produce_to(JOBS), with_id("new")).await.unwrap();
}
