//! A join whose id is already in use. The broker compares the follow-up first, so that a refused join runs no job.

use std::time::UNIX_EPOCH;

use arqon_proto::{
    JoinedJobs, is_derived_id,
    wire::{DescribeJob, ErrorCode, frame::Body},
};

use super::{Join, JoinWriter, earlier_members, id_of};
use crate::{
    client::Client,
    error::Error,
    event::NewEvent,
    jobs::{options::partition_key, queue::describe_queue, version_pin::VersionPin},
};

/// Whether a caller gave the id of `job`, and the partition that `job` goes to remembers it.
pub(super) async fn has_known_id(client: &Client, topic: &str, job: &NewEvent) -> Result<bool, Error> {
    let Some(id) = id_of(job).filter(|id| !is_derived_id(id)) else { return Ok(false) };
    let queue = describe_queue(client.router(), topic).await?;
    let key = partition_key(&job.key, job.headers.iter().map(|(name, value)| (&**name, &**value)));
    let partition = queue.partitioner().partition_of(key, queue.key_partition_count());
    let request = DescribeJob { topic: topic.to_owned(), partition, known_id: id.to_owned(), ..Default::default() };
    match client.router().dispatch(Body::DescribeJob(request), &[]).await {
        Ok((Body::JobDescription(answer), _)) => Ok(answer.is_id_known),
        Ok(_) => Err(Error::unexpected(topic)),
        // An older server describes the first job instead.
        Err(error) if error.code() == Some(ErrorCode::OffsetOutOfRange) => Ok(false),
        Err(error) => Err(error),
    }
}

impl JoinWriter {
    /// Returns the earlier join if it is the same as this one, of which nothing has been sent.
    pub(super) async fn repeat(mut self, members: Vec<NewEvent>) -> Result<Join, Error> {
        // Of the list, only its length is compared. The job has expired, so it cannot run with this list.
        let jobs = (0..members.len() as u64).map(|offset| (0, offset)).collect();
        let probe = self.follow_up_after(&JoinedJobs { jobs, ..self.joined.clone() }).expires(UNIX_EPOCH);
        let receipt = VersionPin::default().run(self.follow_up.0.publish(probe)).await?;
        let follow_up = self.client.job(&receipt);
        // A receipt that follows a lost response does not show a duplicate.
        if !receipt.is_duplicate() && follow_up.describe().await?.offset == receipt.offset {
            return Err(Error::invalid("join id", "expired while its join was being repeated; use another id"));
        }
        let earlier = earlier_members(&self.client, &follow_up, members.len()).await?;
        self.may_resume = false;
        for (index, member) in members.into_iter().enumerate() {
            // The broker compares no payloads for derived ids, and may have forgotten them before the join's id.
            match earlier.as_ref().filter(|_| id_of(&member).is_some_and(is_derived_id)) {
                Some(earlier) => {
                    self.await_all().await?;
                    let (partition, offset) = earlier.jobs[index];
                    self.jobs.push(self.client.job_at(&earlier.topic, partition, offset)?);
                }
                None => self.send(member).await?,
            }
        }
        self.await_all().await?;
        Ok(Join { jobs: self.jobs, follow_up })
    }
}
