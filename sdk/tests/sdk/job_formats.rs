//! Newer job features fail on an older cluster, whose nodes would ignore them.

use arqon_sdk::{Client, FollowUp, JobFilter, NewEvent, Options, ProducerOptions, Schedule, wire::ErrorCode};
use arqon_test_support::fake::Bus;

#[tokio::test]
async fn newer_job_features_need_a_finished_upgrade() {
    let bus = Bus::start(1).await;
    bus.state().format = 9;
    bus.state().create_known("x.jobs", 1);
    let client = Client::connect(Options::new(bus.servers(), "token")).await.unwrap();
    let jobs = client.producer("x.jobs", ProducerOptions::default()).await.unwrap();
    let follow_up = FollowUp { topic: "x.jobs".into(), ..Default::default() };
    for error in [
        jobs.publish(NewEvent::new("x").needs(["gpu"])).await.unwrap_err(),
        jobs.publish(NewEvent::new("x").fairness_key("ada")).await.unwrap_err(),
        client.submit_join("x.jobs", [NewEvent::new("x")], follow_up).await.unwrap_err(),
        client.list_jobs("x.jobs", &JobFilter::default(), 10, None).await.unwrap_err(),
        client.job_by_id("x.jobs", "id").await.unwrap_err(),
        client.job_at("x.jobs", 0, 0).unwrap().log(false).await.unwrap_err(),
        client.configure_queue("x.jobs", Default::default()).await.unwrap_err(),
        client.set_schedule("s", Schedule { topic: "x.jobs".into(), ..Default::default() }).await.unwrap_err(),
    ] {
        assert_eq!(error.code(), Some(ErrorCode::UpgradeUnfinished), "{error}");
        assert!(error.to_string().contains("cluster format 10, but this cluster has format 9"), "{error}");
    }
    assert!(bus.state().payloads("x.jobs", 0).is_empty());
}

#[tokio::test]
async fn a_node_that_does_not_follow_pipelines_is_reported() {
    let bus = Bus::start(1).await;
    bus.state().create_known("x.jobs", 1);
    let client = Client::connect(Options::new(bus.servers(), "token")).await.unwrap();
    let job = client.job_at("x.jobs", 0, 0).unwrap();
    for error in [
        job.pipeline().await.unwrap_err(),
        job.cancel_pipeline("").await.unwrap_err(),
        client.failed_steps(&job).await.unwrap_err(),
    ] {
        assert_eq!(error.code(), Some(ErrorCode::UpgradeUnfinished), "{error}");
    }
}
