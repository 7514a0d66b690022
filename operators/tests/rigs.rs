//! Exclusive queues, pulses, budgets and stops, through the SDK against real in-process nodes.
#![expect(clippy::unwrap_used, reason = "tests may panic")]

use std::time::Duration;

use arqon_operators::{AttemptError, REGISTRATION_SCHEMA, Rig, RigJob, RunOptions, run_rig};
use arqon_proto::OPERATOR_TOPIC;
use arqon_sdk::{
    Client, Cost, Interruption, Job, JobHandle, NewEvent, Options, Outcome, ProducerOptions, QueueOptions,
    TopicOptions, Worker, WorkerOptions,
    wire::{self, ErrorCode, frame::Body},
};
use arqon_test_cluster::{Cluster, TIMEOUT, until};
use prost::Message;
use tokio::{sync::watch, time::timeout};

const JOBS: &str = "rig.jobs";
/// Never ends during a test.
const LONG_LEASE: Duration = Duration::from_secs(600);
const JOULE: Cost = Cost { runs: 1, joules: 1.0, time: Duration::ZERO };

struct Lab {
    cluster: Cluster,
    admin: Client,
}

impl Lab {
    async fn start(node_count: u64) -> Self {
        let cluster = Cluster::start(node_count).await;
        let admin = connect(&cluster).await;
        let queue = QueueOptions { exclusive: true, ..Default::default() };
        admin.create_queue(JOBS, TopicOptions::default(), queue).await.unwrap();
        Self { cluster, admin }
    }

    async fn submit(&self) -> JobHandle {
        let producer = self.admin.producer(JOBS, ProducerOptions::default()).await.unwrap();
        producer.submit(NewEvent::new("{}")).await.unwrap()
    }

    async fn register(&self, name: &str) {
        let operator_id = name.into();
        let instance = name.into();
        let operator_type = "rig".into();
        let registration = wire::OperatorRegistration {
            operator_id,
            instance,
            operator_type,
            version: "1".into(),
            ..Default::default()
        };
        let event = NewEvent::new(registration.encode_to_vec()).schema(REGISTRATION_SCHEMA);
        let producer = self.admin.producer(OPERATOR_TOPIC, ProducerOptions::default()).await.unwrap();
        producer.publish(event).await.unwrap();
    }

    /// A registered gateway with a client of its own. It sends no heartbeats, so a long test registers it again.
    async fn gateway(&self, name: &str, group: &str, lease: Duration) -> Worker {
        self.register(name).await;
        let group = group.into();
        let worker = name.into();
        let operator_id = Some(name.into());
        let options = WorkerOptions { group, worker, operator_id, lease, ..Default::default() };
        connect(&self.cluster).await.worker(JOBS, options).await.unwrap()
    }

    async fn rig(&self) -> wire::RigState {
        self.admin.budget(JOBS, None).await.unwrap()
    }

    /// Whether a worker of `group` that asks now gets a job.
    async fn has_job_for(&self, group: &str) -> bool {
        let work = wire::Work {
            topic: JOBS.into(),
            group: group.into(),
            worker: "probe".into(),
            jobs_max: 5,
            ..Default::default()
        };
        let Body::Leased(leased) = self.admin.request(Body::Work(work), Vec::new()).await.unwrap().0 else { panic!() };
        !leased.leases.is_empty()
    }
}

async fn connect(cluster: &Cluster) -> Client {
    let servers = cluster.addresses.iter().map(|node| node.client.to_string());
    Client::connect(Options::new(servers, cluster.admin())).await.unwrap()
}

async fn next(worker: &mut Worker) -> Job {
    timeout(TIMEOUT, worker.next()).await.unwrap().unwrap().unwrap()
}

async fn error_of(job: &JobHandle) -> String {
    let outcome = timeout(TIMEOUT, job.result()).await.unwrap().unwrap();
    assert_eq!(outcome.result().unwrap().outcome(), Outcome::Failed);
    outcome.result().unwrap().job_error().unwrap()
}

#[tokio::test]
async fn a_cancelled_job_keeps_the_rig_until_its_pulse_has_ended() {
    let lab = Lab::start(1).await;
    let first = lab.submit().await;
    let _second = lab.submit().await;
    let mut gateway = lab.gateway("a", "g", LONG_LEASE).await;
    let job = next(&mut gateway).await;
    assert!(!lab.has_job_for("g").await && !lab.has_job_for("other").await);

    let pulse = job.fire(JOULE, false).await.unwrap();
    assert!(first.cancel("").await.unwrap());
    assert_eq!(pulse.signal().interrupted().await, Interruption::LeaseLost);
    job.put_back().await.unwrap_err();
    assert!(!lab.has_job_for("g").await && lab.rig().await.holder.unwrap().firing);

    pulse.confirm_silent();
    assert_eq!(next(&mut gateway).await.event.offset, 1);
    let rig = lab.rig().await;
    assert_eq!((rig.unreported, rig.spent.unwrap().microjoules), (1, 1_000_000));
}

#[tokio::test]
async fn only_a_repeatable_or_abandoned_pulse_lets_a_job_fire_again() {
    let lab = Lab::start(1).await;
    let handle = lab.submit().await;
    let mut gateway = lab.gateway("a", "g", LONG_LEASE).await;

    let job = next(&mut gateway).await;
    job.fire(JOULE, false).await.unwrap().abandon();
    job.put_back().await.unwrap();
    assert_eq!(lab.rig().await.spent.unwrap(), wire::Cost::default());

    let job = next(&mut gateway).await;
    job.fire(JOULE, true).await.unwrap().confirm_silent();
    job.retry(Duration::ZERO, "no signal").await.unwrap();

    let job = next(&mut gateway).await;
    job.fire(JOULE, false).await.unwrap().finish(JOULE);
    // Abandoning a later pulse does not undo the first.
    job.fire(JOULE, false).await.unwrap().abandon();
    job.retry(Duration::ZERO, "the cable came off").await.unwrap();
    let error = error_of(&handle).await;
    assert!(error.starts_with("EFFECT_UNKNOWN") && error.ends_with("the cable came off"), "{error}");

    let job = next(&mut lab.gateway("b", "a-second-group", LONG_LEASE).await).await;
    // The code depends on whether the first group has settled the job yet.
    let refusal = job.fire(JOULE, false).await.unwrap_err();
    assert!(matches!(refusal.error.code(), Some(ErrorCode::LeaseLost | ErrorCode::EffectUnknown)), "{refusal}");
    assert_eq!(lab.rig().await.spent.unwrap().runs, 2);
}

#[tokio::test]
async fn a_budget_reserves_the_worst_case_and_outlasts_its_leader() {
    let mut lab = Lab::start(3).await;
    let limits = Some(wire::Budget { microjoules: Some(10_000_000), ..Default::default() });
    lab.admin.budget(JOBS, Some(wire::BudgetChange { limits, reset: 0 })).await.unwrap();
    let joules = |joules| Cost { joules, ..JOULE };
    lab.submit().await;
    let mut gateway = lab.gateway("a", "g", LONG_LEASE).await;
    let job = next(&mut gateway).await;
    let pulse = job.fire(joules(8.0), false).await.unwrap();

    let leader = lab.cluster.leader_of(0, JOBS, 0).await;
    lab.cluster.stop(leader).await;
    assert_eq!(lab.rig().await.spent.unwrap().microjoules, 8_000_000);
    pulse.finish(joules(3.0));
    lab.register("a").await;
    let waits = job.fire(joules(7.5), false).await.unwrap_err();
    assert_eq!((waits.error.code(), waits.retry_in.is_some()), (Some(ErrorCode::BudgetExceeded), true));
    let fails = job.fire(joules(10.5), false).await.unwrap_err();
    assert_eq!((fails.error.code(), fails.retry_in), (Some(ErrorCode::BudgetExceeded), None));
    job.fire(joules(7.0), false).await.unwrap().confirm_silent();

    // A reset that is delivered twice forgets nothing that was spent in between.
    let reset = Some(wire::BudgetChange { limits: None, reset: 7 });
    job.fire(joules(0.5), false).await.unwrap_err();
    lab.admin.budget(JOBS, reset).await.unwrap();
    job.fire(joules(0.5), false).await.unwrap().confirm_silent();
    assert_eq!(lab.admin.budget(JOBS, reset).await.unwrap().spent.unwrap().microjoules, 500_000);
}

#[tokio::test]
async fn a_gateway_that_is_cut_off_is_interrupted_by_its_own_clock() {
    let mut lab = Lab::start(1).await;
    let handle = lab.submit().await;
    let job = next(&mut lab.gateway("a", "g", Duration::from_secs(4)).await).await;
    let pulse = job.fire(JOULE, false).await.unwrap();
    lab.cluster.stop(0).await;
    assert_eq!(timeout(TIMEOUT, pulse.signal().interrupted()).await.unwrap(), Interruption::LeaseLost);

    // The lease is still in the log, but a renewal must not bring the pulse back.
    lab.cluster.restart(0).await;
    assert!(lab.rig().await.holder.unwrap().firing);
    assert_eq!(pulse.interruption(), Some(Interruption::LeaseLost));
    drop((pulse, job));
    assert!(error_of(&handle).await.starts_with("EFFECT_UNKNOWN"));
}

#[tokio::test]
async fn an_emergency_stop_names_silent_gateways_and_holds_over_a_restart() {
    let mut lab = Lab::start(1).await;
    let _first = lab.submit().await;
    let _second = lab.submit().await;
    let mut gateway = lab.gateway("a", "g", LONG_LEASE).await;
    let job = next(&mut gateway).await;
    let pulse = job.fire(JOULE, false).await.unwrap();
    let names = |gateways: &[wire::Gateway]| gateways.iter().map(|it| it.instance.clone()).collect::<Vec<_>>();

    // The hardware is still running, and the other gateway does not watch for stops.
    lab.register("deaf").await;
    let status = lab.admin.stop_operator("rig", true, "smoke").await.unwrap();
    assert_eq!(names(&status.unconfirmed), ["a", "deaf"]);
    assert_eq!(pulse.signal().interrupted().await, Interruption::Stopped);
    pulse.confirm_silent();
    until("the gateway confirms", async || {
        names(&lab.admin.stop_operator("rig", true, "smoke").await.unwrap().confirmed) == ["a"]
    })
    .await;

    lab.cluster.stop(0).await;
    lab.cluster.restart(0).await;
    lab.cluster.wait_ready().await;
    lab.register("a").await;
    until("the pulse is refused", async || {
        job.fire(JOULE, false).await.unwrap_err().error.code() == Some(ErrorCode::OperatorStopped)
    })
    .await;
    job.finish(NewEvent::new("{}")).await.unwrap();

    assert_eq!(lab.admin.resume_operator("rig").await.unwrap().unwrap().reason, "smoke");
    assert_eq!(lab.admin.resume_operator("rig").await.unwrap(), None);
    let job = next(&mut gateway).await;
    until("the gateway hears of the lift", async || job.fire(JOULE, false).await.is_ok()).await;
}

#[tokio::test]
async fn an_emergency_stop_interrupts_a_pulse_without_a_quorum() {
    let mut lab = Lab::start(3).await;
    lab.submit().await;
    let job = next(&mut lab.gateway("a", "g", LONG_LEASE).await).await;
    let pulse = job.fire(JOULE, false).await.unwrap();
    let leader = lab.cluster.leader_of(0, JOBS, 0).await;
    lab.cluster.stop((leader + 1) % 3).await;
    lab.cluster.stop(leader).await;
    tokio::select! {
        interruption = pulse.signal().interrupted() => assert_eq!(interruption, Interruption::Stopped),
        status = lab.admin.stop_operator("rig", true, "") => panic!("the pulse was not interrupted: {status:?}"),
    }
}

#[tokio::test]
async fn an_open_pulse_holds_the_queue_and_the_stop_until_it_is_acknowledged() {
    let lab = Lab::start(1).await;
    lab.admin
        .configure_queue(JOBS, wire::QueueSettingsChange { require_silence: Some(true), ..Default::default() })
        .await
        .unwrap();
    let _first = lab.submit().await;
    let _second = lab.submit().await;
    let job = next(&mut lab.gateway("a", "g", LONG_LEASE).await).await;
    drop(job.fire(JOULE, false).await.unwrap());
    job.fire(JOULE, false).await.unwrap_err();
    job.finish(NewEvent::new("{}")).await.unwrap();
    until("the rig is released", async || lab.rig().await.holder.is_none()).await;
    assert!(!lab.has_job_for("g").await);
    let status = lab.admin.stop_operator("rig", true, "").await.unwrap();
    assert_eq!((status.silent, status.open.len()), (false, 1));

    // An acknowledgement from before the pulse was opened does not close it.
    let rig = lab.admin.acknowledge_pulses(JOBS, 0, "stale").await.unwrap();
    lab.admin.acknowledge_pulses(JOBS, rig.open[0].id, "unplugged").await.unwrap();
    assert!(lab.admin.stop_operator("rig", true, "").await.unwrap().silent);
    assert!(!lab.has_job_for("g").await, "the stop holds the rig for every worker");
    lab.admin.resume_operator("rig").await.unwrap();
    until("the queue continues", async || lab.has_job_for("g").await).await;
}

#[tokio::test]
async fn a_dropped_pulse_stays_open() {
    let lab = Lab::start(1).await;
    lab.submit().await;
    let mut gateway = lab.gateway("a", "g", LONG_LEASE).await;
    let job = next(&mut gateway).await;
    drop(job.fire(JOULE, false).await.unwrap());
    job.finish(NewEvent::new("{}")).await.unwrap();
    until("the gateway reports", async || lab.rig().await.holder.is_none_or(|holder| !holder.firing)).await;
    assert_eq!(lab.rig().await.open.len(), 1);
}

#[tokio::test]
async fn a_spent_budget_refuses_a_pulse_that_declares_no_cost() {
    let lab = Lab::start(1).await;
    lab.submit().await;
    let job = next(&mut lab.gateway("a", "g", LONG_LEASE).await).await;
    let energy = wire::Budget { microjoules: Some(10), ..Default::default() };
    let time = wire::Budget { microjoules: Some(u64::MAX), microseconds: Some(1), runs: None };
    for limits in [energy, time] {
        lab.admin.budget(JOBS, Some(wire::BudgetChange { limits: Some(limits), reset: 0 })).await.unwrap();
        job.fire(Cost::default(), false).await.unwrap().finish(JOULE);
        assert_eq!(job.fire(Cost::default(), false).await.unwrap_err().error.code(), Some(ErrorCode::BudgetExceeded));
    }
}

#[tokio::test]
async fn a_group_that_never_fires_gets_every_job_and_takes_none_away() {
    let lab = Lab::start(1).await;
    lab.submit().await;
    let mut logger = lab.gateway("early", "early", LONG_LEASE).await;
    next(&mut logger).await.ack().await.unwrap();
    let mut gateway = lab.gateway("a", "g", LONG_LEASE).await;
    let job = next(&mut gateway).await;
    job.fire(JOULE, false).await.unwrap().abandon();
    job.put_back().await.unwrap();
    drop(job);
    let job = next(&mut gateway).await;
    job.fire(JOULE, false).await.unwrap().finish(JOULE);
    job.finish(NewEvent::new("{}")).await.unwrap();
    assert_eq!(next(&mut lab.gateway("late", "late", LONG_LEASE).await).await.event.offset, 0);
}

/// Available while it is plugged in.
struct Lamp(watch::Receiver<bool>);

impl Rig for Lamp {
    async fn run(&self, job: RigJob<'_>) -> Result<NewEvent, AttemptError> {
        job.fire(JOULE).await?.finish(JOULE);
        Ok(NewEvent::new("{}"))
    }

    async fn ready(&self) {
        self.0.clone().wait_for(|is_plugged_in| *is_plugged_in).await.unwrap();
    }
}

#[tokio::test]
async fn a_waiting_job_names_a_missing_device_and_a_spent_budget() {
    let lab = Lab::start(1).await;
    let limits = Some(wire::Budget { microjoules: Some(1_000_000), ..Default::default() });
    lab.admin.budget(JOBS, Some(wire::BudgetChange { limits, reset: 0 })).await.unwrap();
    let _first = lab.submit().await;
    let second = lab.submit().await;
    let waits_because = async |reason: &str| {
        until(reason, async || format!("{:?}", second.describe().await.unwrap().wait).contains(reason)).await;
    };
    waits_because("no worker").await;
    let registration = wire::OperatorRegistration {
        operator_id: "lamp".into(),
        operator_type: "rig".into(),
        version: "1".into(),
        hardware_profile: "optical".into(),
        stage: "staging".into(),
        ..Default::default()
    };
    let (plug, is_plugged_in) = watch::channel(false);
    let checks = async {
        waits_because("is not ready: its device").await;
        plug.send_replace(true);
        waits_because("the budget is spent").await;
    };
    run_rig(&lab.admin, registration, RunOptions::new(JOBS, "g"), Lamp(is_plugged_in), checks).await.unwrap();
}
