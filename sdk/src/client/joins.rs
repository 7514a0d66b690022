//! Fan-out and join: a set of jobs, and a follow-up job that runs when all of them have ended.

mod repeat;
mod versions;

use std::{collections::VecDeque, fmt, time::Duration};

use arqon_proto::{
    AFTER_TIMEOUT_HEADER, APP_VERSION_HEADER, JOB_ID_HEADER, JoinedJobs, LARGE_PAYLOAD_HEADER, MEMBERS_HEADER,
    RETRY_OF_HEADER, is_derived_id, limits,
};

use self::{repeat::has_known_id, versions::Versions};
use super::Client;
use crate::{
    consumer::{ConsumerOptions, offsets::From as Start},
    error::Error,
    event::{Event, NewEvent},
    job_scope::JobScope,
    jobs::{
        handle::JobHandle, joined::JoinedOutcomes, queue::describe_queue, replayed_members, version_pin::VersionPin,
    },
    large_payload,
    producer::{Producer, ProducerOptions, delivery::Delivery},
};

/// Jobs that are sent but not yet acknowledged. The producer's buffer also limits their size.
const IN_FLIGHT_COUNT_MAX: usize = 32_768;

/// The job that runs once when all jobs of a set have ended, however they ended.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct FollowUp {
    /// Its jobs topic, which may be that of the set.
    pub topic: String,
    /// The job. It cannot have a delay.
    pub job: NewEvent,
    /// Makes the join idempotent: the follow-up gets this job id, and each job without its own gets `ID/index`. Repeating
    /// an interrupted submit then creates nothing twice. `None` means the job id of `job`, if it has one.
    pub id: Option<String>,
    /// Runs the follow-up after this time even if some jobs have not ended. `None` means a year.
    pub timeout: Option<Duration>,
}

/// A submitted join.
#[derive(Clone, Debug)]
pub struct Join {
    /// The jobs of the set, in the order in which they were added.
    pub jobs: Vec<JobHandle>,
    /// The follow-up job.
    pub follow_up: JobHandle,
}

/// Submits a join one job at a time. Created by [`Client::join_writer`]. If it is dropped before
/// [`JoinWriter::finish`], the added jobs still run, but there is no follow-up.
pub struct JoinWriter {
    client: Client,
    producer: Producer,
    follow_up: (Producer, NewEvent),
    follow_up_topic: String,
    id: Option<String>,
    /// The added jobs, if the id is in use. They are not sent until the join is known to be the same.
    held: Option<Vec<NewEvent>>,
    /// The digest of the members that have their own id or key, which the join's id alone does not deduplicate.
    own_members: Option<u128>,
    /// The acknowledged jobs, and their handles.
    joined: JoinedJobs,
    jobs: Vec<JobHandle>,
    in_flight: VecDeque<Delivery>,
    /// Why a job was not stored. The set is incomplete then, and gets no follow-up.
    failed: Option<Error>,
    member_versions: Versions,
    follow_up_versions: Versions,
    /// The app version of the whole join, chosen with its first job.
    pin: VersionPin,
    /// Whether an interrupted submit may have stored some of the jobs for another version.
    may_resume: bool,
}

impl fmt::Debug for JoinWriter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "JoinWriter({}, {} jobs)", self.joined.topic, self.added_count())
    }
}

impl Client {
    /// Submits up to 200,000 `jobs` to `topic` and then, once all are acknowledged, the follow-up job. Its worker gets
    /// their outcomes from [`Client::joined_outcomes`]. With no jobs, the follow-up runs at once. On the queues of a
    /// released app, all of them run on one version.
    ///
    /// ```no_run
    /// # async fn example(client: arqon_sdk::Client) -> Result<(), arqon_sdk::Error> {
    /// use arqon_sdk::{FollowUp, NewEvent};
    /// let shards = (0..100).map(|shard| NewEvent::new(format!("shard {shard}")));
    /// let topic = "merge.jobs".to_owned();
    /// let job = NewEvent::new("merge them");
    /// let follow_up = FollowUp { topic, job, id: Some("run-7".into()), timeout: None };
    /// let merged = client.submit_join("embed.jobs", shards, follow_up).await?.follow_up.result().await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// The errors of [`Client::join_writer`] and [`Producer::submit`]. Some jobs may have been submitted by then; see
    /// [`FollowUp::id`].
    pub async fn submit_join(
        &self,
        topic: &str,
        jobs: impl IntoIterator<Item = NewEvent>,
        follow_up: FollowUp,
    ) -> Result<Join, Error> {
        let jobs = jobs.into_iter();
        JoinWriter::check_count(jobs.size_hint().0)?;
        let mut writer = self.join_writer(topic, follow_up).await?;
        for job in jobs {
            writer.add(job).await?;
        }
        writer.finish().await
    }

    /// Like [`Client::submit_join`], for jobs that become known one by one.
    ///
    /// # Errors
    /// [`Error::Invalid`] if a topic is not a jobs topic or the follow-up is invalid, or as
    /// [`Client::describe_topic`].
    pub async fn join_writer(&self, topic: &str, follow_up: FollowUp) -> Result<JoinWriter, Error> {
        let FollowUp { topic: follow_up_topic, mut job, id, timeout } = follow_up;
        let id = id.or_else(|| id_of(&job).map(str::to_owned));
        if let Some(id) = &id {
            job = job.job_id(id);
        }
        if let Some(timeout) = timeout {
            job = job.header(AFTER_TIMEOUT_HEADER, timeout.as_millis().to_string());
        }
        // A join that named an earlier topic of this name would fire at once.
        let (queue, follow_up_queue) =
            tokio::try_join!(describe_queue(self.router(), topic), describe_queue(self.router(), &follow_up_topic))?;
        let topic_id = queue.topic_id.clone();
        let member_versions = Versions::of(&queue);
        let follow_up_versions = match member_versions.is_empty() {
            true => Versions::default(),
            false => Versions::of(&follow_up_queue),
        };
        let may_resume = !member_versions.is_empty() && id.is_some() && header_of(&job, RETRY_OF_HEADER).is_none();
        let joined = JoinedJobs { topic: topic.to_owned(), topic_id, jobs: Vec::new() };
        let mut sample = NewEvent { payload: Default::default(), ..job.clone() };
        sample.headers.extend(joined.to_headers());
        sample.check_job_options()?;
        sample.checked(|_| ())?;
        let follow_up_producer = self.producer(&follow_up_topic, ProducerOptions::default()).await?;
        let job = follow_up_producer.with_payload_stored(job).await?;
        let held = has_known_id(self, &follow_up_topic, &job).await?.then(Vec::new);
        Ok(JoinWriter {
            client: self.clone(),
            producer: self.producer(topic, ProducerOptions::default()).await?,
            follow_up: (follow_up_producer, VersionPin::current().apply(job)),
            follow_up_topic,
            id,
            held,
            own_members: None,
            joined,
            jobs: Vec::new(),
            in_flight: VecDeque::new(),
            failed: None,
            member_versions,
            follow_up_versions,
            pin: VersionPin::default(),
            may_resume,
        })
    }

    /// Reads the outcomes of the jobs that `follow_up` has waited for. Requires a permission on their topic, and
    /// permission to subscribe to its results. In the [scope](JobScope) of a replay, see [`JoinedOutcomes::as_seen_by`].
    ///
    /// ```no_run
    /// # async fn example(client: arqon_sdk::Client, follow_up: arqon_sdk::Event) -> Result<(), arqon_sdk::Error> {
    /// let mut outcomes = client.joined_outcomes(&follow_up)?;
    /// while let Some(joined) = outcomes.next().await? {
    ///     println!("{:?}: {:?}", joined.job, joined.outcome);
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// [`Error::Invalid`] if the event is not a follow-up job.
    pub fn joined_outcomes(&self, follow_up: &Event) -> Result<JoinedOutcomes, Error> {
        let joined = follow_up.joined_jobs()?.ok_or_else(|| Error::invalid("job", "is not the follow-up of a join"))?;
        let outcomes = self.session.joined_outcomes(joined);
        Ok(if JobScope::current() == JobScope::Live { outcomes } else { outcomes.as_seen_by(follow_up) })
    }

    /// For a pipeline replay: makes `job` a follow-up whose worker gets `members` from [`Client::joined_outcomes`]. These
    /// are final results, with their queue as `topic`. If they do not fit in a header, they are stored as an artifact.
    #[doc(hidden)]
    pub async fn with_replayed_members(&self, job: Event, members: &[Event]) -> Result<Event, Error> {
        let encoded = replayed_members::encode(members);
        if let Some(header) = replayed_members::inline(&encoded) {
            return Ok(replayed_members::attach(job, members, header));
        }
        let stored =
            Box::pin(large_payload::store(self.session.clone(), job.topic.clone(), NewEvent::new(encoded))).await?;
        let artifact = header_of(&stored, LARGE_PAYLOAD_HEADER).unwrap_or_default();
        Ok(replayed_members::attach(job, members, artifact.to_owned()))
    }
}

impl JoinWriter {
    /// Lets a caller that knows the number of its jobs refuse a join before any of them is sent.
    ///
    /// # Errors
    /// [`Error::Invalid`] if `count` exceeds the limit of 200,000.
    pub fn check_count(count: usize) -> Result<(), Error> {
        if count > limits::JOINED_COUNT_MAX {
            return Err(Error::invalid("jobs", format!("of one join are limited to {}", limits::JOINED_COUNT_MAX)));
        }
        Ok(())
    }

    /// Sends a job without waiting for its acknowledgement. If the join's id is in use, keeps it in memory until
    /// [`Self::finish`] has compared the joins.
    ///
    /// # Errors
    /// This job is invalid or exceeds the limit of 200,000, or an earlier one was not stored. All later calls then fail.
    pub async fn add(&mut self, job: NewEvent) -> Result<(), Error> {
        self.failed.clone().map_or(Ok(()), Err)?;
        self.try_add(job).await.inspect_err(|error| self.failed = Some(error.clone()))
    }

    fn added_count(&self) -> usize {
        self.held.as_ref().map_or(self.jobs.len() + self.in_flight.len(), Vec::len)
    }

    async fn try_add(&mut self, mut job: NewEvent) -> Result<(), Error> {
        let index = self.added_count();
        Self::check_count(index + 1)?;
        if let Some(id) = &self.id {
            let default_id = format!("{id}/{index}");
            let own_id = id_of(&job).filter(|own| *own != default_id);
            if own_id.is_some() || !job.key.is_empty() {
                let member = format!("{:?} {index} {own_id:?} ", self.own_members);
                self.own_members = Some(xxhash_rust::xxh3::xxh3_128(&[member.as_bytes(), &job.key[..]].concat()));
            }
            if own_id.is_none() {
                job = job.job_id(default_id);
            }
        }
        job = VersionPin::current().apply(job);
        match &mut self.held {
            Some(held) => held.push(job),
            None => self.send(job).await?,
        }
        Ok(())
    }

    async fn send(&mut self, mut job: NewEvent) -> Result<(), Error> {
        let index = self.added_count();
        if self.in_flight.len() == IN_FLIGHT_COUNT_MAX || (index == 1 && self.may_resume) {
            self.await_oldest().await?;
        }
        if index == 0 {
            self.pin = self.member_versions.choose(&job, &self.follow_up.1, &self.follow_up_versions);
        }
        job = self.member_versions.pin(&self.pin, job);
        // Otherwise the producer would replace the join's pin with the caller's.
        let delivery = VersionPin::default().run(self.producer.send(job)).await?;
        self.in_flight.push_back(delivery);
        Ok(())
    }

    async fn await_all(&mut self) -> Result<(), Error> {
        while !self.in_flight.is_empty() {
            self.await_oldest().await?;
        }
        Ok(())
    }

    async fn await_oldest(&mut self) -> Result<(), Error> {
        let Some(delivery) = self.in_flight.front_mut() else { return Ok(()) };
        let mut receipt = (&mut *delivery).await?;
        // The offset may be that of a duplicate, which counts as ended while the original job still runs.
        if delivery.lost_its_response() {
            receipt.offset = self.client.job(&receipt).describe().await?.offset;
        }
        self.in_flight.pop_front();
        self.joined.jobs.push((receipt.partition, receipt.offset));
        let job = self.client.job(&receipt);
        self.jobs.push(job.clone());
        if self.may_resume && receipt.is_duplicate() {
            self.may_resume = false;
            Box::pin(self.resume_on_version_of(job)).await;
        }
        Ok(())
    }

    /// Pins the rest of the join like a job that was stored before, unless another submitter may have stored that.
    async fn resume_on_version_of(&mut self, job: JobHandle) {
        let Some(stored) = stored_event(&self.client, &job).await else {
            tracing::warn!(?job, "cannot read this job of a repeated join, so the rest may run on another app version");
            return;
        };
        let id = stored.job_id().unwrap_or_default();
        let is_own = id.starts_with("child-") || id.rsplit_once('/').map(|(join, _)| join) == self.id.as_deref();
        if is_own && let Some(version) = stored.headers.get(APP_VERSION_HEADER) {
            self.pin = VersionPin::new(version);
        }
    }

    /// Waits until all jobs are acknowledged, and submits the follow-up.
    ///
    /// # Errors
    /// A job or the follow-up was not stored, for example because the join's id was used before for other jobs.
    pub async fn finish(self) -> Result<Join, Error> {
        Ok(self.finish_or_find().await?.0)
    }

    /// As [`Self::finish`], and also returns whether the join's id already existed.
    ///
    /// # Errors
    /// As [`Self::finish`].
    pub async fn finish_or_find(mut self) -> Result<(Join, bool), Error> {
        self.failed.take().map_or(Ok(()), Err)?;
        if let Some(held) = self.held.take() {
            // The id may have expired while the jobs were added.
            if has_known_id(&self.client, &self.follow_up_topic, &self.follow_up.1).await? {
                return Ok((Box::pin(self.repeat(held)).await?, true));
            }
            for job in held {
                self.send(job).await?;
            }
        }
        self.await_all().await?;
        let job = self.follow_up_versions.pin(&self.pin, self.follow_up_after(&self.joined));
        let receipt = VersionPin::default().run(self.follow_up.0.publish(job)).await?;
        let follow_up = self.client.job(&receipt);
        if receipt.is_duplicate() {
            earlier_members(&self.client, &follow_up, self.jobs.len()).await?;
        }
        Ok((Join { jobs: self.jobs, follow_up }, receipt.is_duplicate()))
    }

    fn follow_up_after(&self, joined: &JoinedJobs) -> NewEvent {
        let mut job = self.follow_up.1.clone();
        job.headers.extend(joined.to_headers());
        if let Some(digest) = self.own_members
            && id_of(&job).is_some_and(|id| !is_derived_id(id))
            && header_of(&job, MEMBERS_HEADER).is_none()
        {
            job = job.header(MEMBERS_HEADER, format!("{digest:032x}"));
        }
        job
    }
}

/// The jobs of the earlier join with this id, if its follow-up can be read. Fails unless there are `count`.
async fn earlier_members(client: &Client, follow_up: &JobHandle, count: usize) -> Result<Option<JoinedJobs>, Error> {
    let Some(stored) = stored_event(client, follow_up).await else { return Ok(None) };
    let Ok(Some(earlier)) = stored.joined_jobs() else { return Ok(None) };
    if earlier.jobs.len() != count {
        let id = stored.job_id().unwrap_or_default();
        let earlier = earlier.jobs.len();
        let reason = format!(
            "{id:?} already names a join of {earlier} jobs, whose follow-up does not wait for these {count}; use another id"
        );
        return Err(Error::invalid("join id", reason));
    }
    Ok(Some(earlier))
}

/// A job as it was stored, if it is still retained and the client may read it.
async fn stored_event(client: &Client, job: &JobHandle) -> Option<Event> {
    let (topic, partition, offset) = job.location();
    let from = Start::Offset(offset);
    let partitions = Some(vec![partition]);
    let options = ConsumerOptions { from, partitions, stop_at_end: true, ..Default::default() };
    let event = client.consumer(topic, options).await.ok()?.with_payload_references().next().await.ok()?;
    event.filter(|event| event.offset == offset)
}

fn id_of(job: &NewEvent) -> Option<&str> {
    header_of(job, JOB_ID_HEADER)
}

fn header_of<'a>(job: &'a NewEvent, header: &str) -> Option<&'a str> {
    job.headers.iter().find(|(name, _)| name == header).map(|(_, value)| value.as_str())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Bindings spawn these futures, and the compiler cannot always prove that a stream of borrows is `Send`.
    #[expect(dead_code, clippy::manual_async_fn, reason = "it only has to compile")]
    fn futures_are_send(client: Client, event: Event) -> impl Future<Output = Result<(), Error>> + Send {
        async move {
            client
                .submit_join("a.jobs", Vec::new(), FollowUp::default())
                .await?
                .follow_up
                .log(true)
                .await?
                .next()
                .await?;
            client.joined_outcomes(&event)?.next().await?;
            client.failed_jobs("a.jobs", &Default::default()).await?.retry().await?;
            client.job_by_id("a.jobs", "id").await.map(drop)
        }
    }
}
