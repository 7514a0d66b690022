//! Operations on single jobs: lease, settle, renew, describe, cancel and answer.

use arqon_proto::{LARGE_PAYLOAD_LABEL, Need, SCHEMA_LABEL_PREFIX, artifacts_topic_of, check_label, limits};
use arqon_spine_cluster::routing::Router;
use arqon_spine_core::{
    error::{Error, invalid, not_leader},
    operators::Operators,
    tenants::ClientQuota,
};
use arqon_spine_metadata::ExpectedTopic;
use arqon_spine_partition::{Operator, Partition, PollKind, StepValues, WorkReply};
use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use antidote::Mutex;
use arqon_proto::{BatchBuilder, Compression, GroupId, Header, Session, wire};

use super::{
    Credentials, access::WorkerAccess, approvals::Approvals, authorize, pipelines::PipelineReader,
    schemas::check_answer,
};

/// How often a watching worker is admitted again, since its operator may have expired or changed its labels.
const WATCH_RENEWAL_MS: u32 = 10_000;

/// Number of clients that have connected to this process.
static CONNECTION_COUNT: AtomicU64 = AtomicU64::new(0);

/// A client connection, as the queues know it.
pub struct WorkerConnection {
    /// Unique in this process, starting at 1.
    id: u64,
    /// Partitions to which this connection has reported jobs that workers hold but have not started.
    reported_to: Mutex<BTreeMap<GroupId, Partition>>,
}

impl WorkerConnection {
    pub fn open() -> Self {
        Self { id: CONNECTION_COUNT.fetch_add(1, Ordering::Relaxed) + 1, reported_to: Mutex::default() }
    }

    /// Notifies the queues that the client has disconnected.
    pub fn close(&self) {
        let partitions = std::mem::take(&mut *self.reported_to.lock());
        partitions.into_values().for_each(|partition| partition.disconnected(self.id));
    }
}

/// The operator that an unregistered worker acts as: the version that its token names, if that is exactly one.
fn named_operator(session: &Session) -> Option<Operator> {
    let named = session.named_versions().next()?;
    let operator_type = named.0.to_owned();
    let version = named.1.to_owned();
    let operator = Operator { id: String::new(), version, operator_type, is_approved: true, app: String::new() };
    session.named_versions().all(|other| other == named).then_some(operator)
}

/// Serves client requests for single jobs.
pub struct JobApi {
    pub(super) router: Arc<Router>,
    pub(super) operators: Arc<Operators>,
    pub(super) access: Arc<WorkerAccess>,
    pub(super) approvals: Arc<Approvals>,
}

impl JobApi {
    /// Serves a request for jobs that only checks the worker's permissions.
    pub fn check_worker(&self, session: &Session, request: &wire::Work) -> Result<(), Error> {
        self.access.check_worker(session, request)
    }

    /// Admits a request for jobs, and returns its partition and the operator that the worker acts as. The port leases
    /// the jobs once the client can receive them. What the operator registered is added to the request's labels.
    pub fn admit_worker(
        &self,
        session: &Session,
        request: &mut wire::Work,
    ) -> Result<(Partition, Option<Operator>), Error> {
        self.access.authorize_worker(session, request)?;
        let count = request.labels.len();
        let count_max = limits::WORKER_LABEL_COUNT_MAX;
        if count > count_max {
            return Err(invalid("labels", format_args!("labels has {count} entries, the limit is {count_max}")));
        }
        let checked = request.labels.iter().try_for_each(|label| check_label(label));
        checked.map_err(|problem| invalid("labels", format_args!("labels {problem}")))?;
        if request.schemas.len() > limits::SCHEMA_COUNT_MAX
            || request.schemas.iter().any(|name| name.len() > limits::SCHEMA_SIZE_MAX)
        {
            let limit = format!("{} schemas of {} bytes", limits::SCHEMA_COUNT_MAX, limits::SCHEMA_SIZE_MAX);
            return Err(invalid("schemas", format_args!("a worker may declare at most {limit}")));
        }

        // Look up the partition first: a starting node does not know the operators yet either.
        let expected =
            ExpectedTopic { topic_id: &request.topic_id, partition: request.partition, recoveries: request.recoveries };
        let partition = self.router.expected_partition(session, &request.topic, expected).map_err(Error::for_poll)?;
        partition.record_poll(request);
        // A worker can load only the large payloads whose artifacts it may read.
        if request.labels.extract_if(.., |label| label.starts_with(LARGE_PAYLOAD_LABEL)).count() > 0 {
            let may_read = |topic: &str| Need::Read(topic).is_met_by(session);
            let may_read_own =
                may_read(&artifacts_topic_of(&request.topic)) || may_read(&format!("{}.artifacts", request.topic));
            request.labels.extend(may_read_own.then(|| LARGE_PAYLOAD_LABEL.to_owned()));
            let others = partition.other_payload_topics().into_iter().filter(|topic| may_read(topic));
            request.labels.extend(others.map(|topic| format!("{LARGE_PAYLOAD_LABEL}:{topic}")));
        }
        let schema_label = |name: &String| format!("{SCHEMA_LABEL_PREFIX}{name}");
        request.labels.extend(request.schemas.iter().map(schema_label));
        if request.operator_id.is_empty() {
            return Ok((partition, named_operator(session)));
        }
        let registration = self.operators.admit(session, &request.operator_id, &request.worker)?;
        self.operators.note_worker(&session.tenant, &registration, request);
        if request.schemas.is_empty() {
            request.labels.extend(registration.supported_schemas.iter().map(schema_label));
        }
        let wire::OperatorRegistration {
            operator_id: id,
            version,
            operator_type,
            hardware_profile,
            capabilities,
            app,
            ..
        } = registration;
        request.labels.extend(capabilities.into_iter().chain([hardware_profile]));
        Ok((partition, Some(Operator { id, version, operator_type, is_approved: true, app })))
    }

    /// Leases jobs to an admitted worker, with long polling.
    pub async fn lease(
        &self,
        session: &Session,
        partition: &Partition,
        request: wire::Work,
        operator: Option<Operator>,
        kind: PollKind,
    ) -> WorkReply {
        // A node that is catching up cannot check approval, but it can still redirect the worker.
        if self.router.metadata.is_starting() && !partition.group().is_ready() {
            let leader = partition.group().leader().filter(|leader| *leader != self.router.node);
            return Err(not_leader(leader.and_then(|leader| self.router.client_address(leader))));
        }
        Box::pin(self.approvals.lease(session, partition, request, operator, kind)).await
    }

    /// Waits until `request` would get a job. Returns false if the worker should ask again for another reason.
    pub async fn watch(&self, session: &Session, request: wire::Work, partition_count: u32) -> Result<bool, Error> {
        let request = wire::Work { jobs_max: 1, wait_ms: WATCH_RENEWAL_MS, request: 0, ..request };
        self.access.authorize_worker(session, &request)?;
        let partition = self.router.partition(session, &request.topic, request.partition)?;
        let operator = self.admit_worker(session, &mut request.clone())?.1.unwrap_or_default();
        let ready = async {
            loop {
                let mut request = request.clone();
                let (partition, operator) = self.admit_worker(session, &mut request)?;
                let (leased, ..) = self.lease(session, &partition, request, operator, PollKind::Watch).await?;
                if !leased.can_watch {
                    return Ok(true);
                }
            }
        };
        tokio::select! {
            biased;
            () = partition.settings_changed(partition_count) => Ok(false),
            // The labels that the worker was admitted with depend on these.
            () = partition.payload_topics_changed() => Ok(false),
            () = partition.live_jobs_changed(&request, &operator) => Ok(false),
            ready = ready => ready,
        }
    }

    /// Settles the jobs of results that have committed.
    pub async fn ack_completed(
        &self,
        credentials: &Credentials,
        request: wire::Ack,
        may_linger: bool,
    ) -> Result<wire::Settled, Error> {
        let session = self.access.authorize_settlement(credentials, &request)?;
        self.router.partition(&session, &request.topic, request.partition)?.ack_completed(request, may_linger).await
    }

    pub async fn ack(&self, credentials: &Credentials, request: wire::Ack) -> Result<wire::Settled, Error> {
        let session = self.access.authorize_settlement(credentials, &request)?;
        self.router.partition(&session, &request.topic, request.partition)?.ack(request).await
    }

    pub async fn nack(&self, credentials: &Credentials, request: wire::Nack) -> Result<wire::Settled, Error> {
        let session = self.access.authorize_settlement(credentials, &request)?;
        self.router.partition(&session, &request.topic, request.partition)?.nack(request).await
    }

    pub async fn renew(
        &self,
        credentials: &Credentials,
        connection: &WorkerConnection,
        request: wire::Renew,
    ) -> Result<wire::Settled, Error> {
        let session = self.access.authorize_settlement(credentials, &request)?;
        let partition = self.router.partition(&session, &request.topic, request.partition)?;
        if !request.unstarted.is_empty() {
            let mut reported_to = connection.reported_to.lock();
            reported_to.entry(partition.group_id()).or_insert_with(|| partition.clone());
        }
        partition.renew(request, connection.id).await
    }

    pub async fn report(
        &self,
        credentials: &Credentials,
        quota: &ClientQuota,
        request: Box<wire::ReportJob>,
    ) -> Result<wire::JobReported, Error> {
        let session = self.access.authorize_settlement(credentials, &*request)?;
        let partition = self.router.partition(&session, &request.topic, request.partition)?;
        let Some(items) = &request.items else { return partition.report_job(request).await };
        // Unlike a log, items have no small limit.
        let size = items.lines.len() as u32;
        let empty = BatchBuilder::new().build(Compression::None, None).header;
        let header = Header { records_size: size, records_size_plain: size, ..empty };
        let charge = quota.admit(&header, || true, || false)?;
        let reported = partition.report_job(request).await;
        quota.settle(Some(charge), &mut reported.clone().map(|_| wire::Produced::default())).await;
        reported
    }

    /// Stores recorded steps. Quotas treat them as a job's output: they are throttled, but never keep it from finishing.
    pub async fn store_steps(
        &self,
        credentials: &Credentials,
        quota: &ClientQuota,
        mut request: wire::StoreSteps,
    ) -> Result<wire::StepsStored, Error> {
        let session = self.access.authorize_settlement(credentials, &request)?;
        let partition = self.router.partition(&session, &request.topic, request.partition)?;
        let values = StepValues::new(std::mem::take(&mut request.steps))?;
        let charge = quota.admit(values.header(), || request.lease.is_some(), || false)?;
        let mut outcome = partition.store_steps(&session, request, values).await.map(|()| wire::Produced::default());
        quota.settle(Some(charge), &mut outcome).await;
        outcome.map(|_| wire::StepsStored {})
    }

    pub async fn describe(&self, session: &Session, request: wire::DescribeJob) -> Result<wire::JobDescription, Error> {
        authorize(session, &request)?;
        let expected =
            ExpectedTopic { topic_id: &request.topic_id, partition: request.partition, recoveries: request.recoveries };
        let partition = self.router.expected_partition(session, &request.topic, expected)?;
        if let Some(query) = &request.pipeline {
            let reader = PipelineReader::new(&self.router, session);
            let pipelines = Box::pin(reader.describe(&partition, &request, query)).await?;
            return Ok(wire::JobDescription { pipelines: Some(pipelines), ..Default::default() });
        }
        let mut job = partition.describe_job(&request).await?;
        if let Some(submitter) = partition.limited_to(session)
            && partition.is_foreign_job(job.offset, submitter).await?
        {
            // Its state stays, because the client may have submitted the same id or be following a pipeline.
            job.job_id.clear();
            job.groups.clear();
        }
        Ok(job)
    }

    pub async fn cancel(&self, session: &Session, request: wire::CancelJob) -> Result<wire::JobDescription, Error> {
        authorize(session, &request)?;
        let expected =
            ExpectedTopic { topic_id: &request.topic_id, partition: request.partition, recoveries: request.recoveries };
        let partition = self.router.expected_partition(session, &request.topic, expected)?;
        if let Some(submitter) = partition.limited_to(session) {
            let job =
                partition.describe_job(&wire::DescribeJob { offset: request.offset, ..Default::default() }).await?;
            if partition.is_foreign_job(job.offset, submitter).await? {
                return Err(super::access::foreign_job(partition.topic()));
            }
        }
        partition.cancel_job(&request).await
    }

    pub async fn answer(&self, session: &Session, request: wire::AnswerJob) -> Result<wire::JobAnswered, Error> {
        authorize(session, &request)?;
        let expected =
            ExpectedTopic { topic_id: &request.topic_id, partition: request.partition, recoveries: request.recoveries };
        let partition = self.router.expected_partition(session, &request.topic, expected)?;
        check_answer(&self.router.topic(session, &request.topic)?.config, &request.answer)?;
        partition.answer_job(request, &session.subject).await?;
        Ok(wire::JobAnswered { subject: session.subject.clone() })
    }
}
