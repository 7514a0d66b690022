//! The operations of the client that drives a pipeline replay.

use arqon_proto::{
    AFTER_HEADER, ARTIFACTS_HEADER, ArtifactName, LARGE_PAYLOAD_HEADER, Need, Session, Verb,
    provenance::REPLAY_MEMBERS_HEADER,
    wire::{self, metadata_command::Command},
};
use arqon_spine_cluster::routing::{leader_requests::FeedReplay, placement};
use arqon_spine_core::{
    error::{Error, ErrorKind, error, invalid},
    replay_state::replay_spec,
    state::truncated,
};
use arqon_spine_metadata::may_drive;

use super::ReplayApi;
use crate::authorize;

const WAITS_FOR_SIZE_MAX: usize = 1 << 10;

impl ReplayApi {
    /// A child replay needs the permission that its parent does.
    pub(super) fn authorize_child(&self, session: &Session, spec: &wire::ReplaySpec) -> Result<(), Error> {
        let state = &self.router.metadata.published().state;
        if spec.is_child() {
            let parent = state.replay(&session.tenant, &spec.parent)?;
            authorize(session, &Need::Topic(Verb::Admin, &replay_spec(parent).source))?;
        }
        Ok(())
    }

    /// Claims or renews the lease of a pipeline replay. The response shows which driver has it.
    pub async fn drive(&self, session: &Session, request: wire::DriveReplayRequest) -> Result<wire::Replay, Error> {
        authorize(session, &request)?;
        self.require_current_metadata().await?;
        let wire::DriveReplayRequest { name, number, driver } = request;
        let before = self.router.metadata.published().state.replay(&session.tenant, &name)?.clone();
        authorize(session, &Need::Topic(Verb::Admin, &replay_spec(&before).source))?;
        if before.number != number {
            let message = format!("replay {name:?} was deleted and re-created in the meantime");
            return Err(error(ErrorKind::NotFound, message).about("name"));
        }
        let mut driver = driver.unwrap_or_default();
        driver.time_ms = self.health.clock.now_ms();
        driver.waits_for = truncated(&driver.waits_for, WAITS_FOR_SIZE_MAX).to_owned();
        // A client that waits for the lease writes nothing.
        if may_drive(&before, &driver) {
            let tenant = session.tenant.clone();
            let command = wire::DriveReplayCommand { tenant, name: name.clone(), number, driver: Some(driver) };
            self.router.metadata.submit(Command::DriveReplay(command)).await?;
            self.require_current_metadata().await?;
        }
        self.describe_replay(session, &name).await
    }

    async fn require_current_metadata(&self) -> Result<(), Error> {
        let is_current = self.router.metadata.refresh().await;
        if is_current {
            Ok(())
        } else {
            Err(error(ErrorKind::Overloaded, "this node cannot reach a quorum; retry later"))
        }
    }

    /// Passes jobs of a child replay to the leader of their partition.
    ///
    /// # Errors
    /// TARGET_NOT_FOUND once the child is removed; OVERLOADED while a node does not know it yet.
    pub async fn feed(
        &self,
        session: &Session,
        request: wire::FeedReplayRequest,
    ) -> Result<wire::FeedReplayResponse, Error> {
        authorize(session, &request)?;
        self.router.require_started()?;
        let published = self.router.metadata.published();
        if request.number >= published.state.next_replay() {
            return Err(error(ErrorKind::Overloaded, "this node does not know the replay yet; retry shortly"));
        }
        let spec = replay_spec(published.state.replay(&session.tenant, &request.name)?);
        authorize(session, &Need::Topic(Verb::Admin, &spec.source))?;
        if !spec.is_child() {
            return Err(invalid("name", format!("{:?} is not part of a pipeline replay", request.name)));
        }
        let own = published.state.artifacts_topic(&session.tenant, &spec.source).map_or("", |it| &it.config.name);
        request.jobs.iter().try_for_each(|job| authorize_references(session, job, own))?;
        let topic = self.router.current_topic(&session.tenant, &spec.source)?;
        let placement = placement(&topic, request.partition)?;
        let request = wire::FeedRequest { group: placement.group, feed: Some(request) };
        self.router.call_at_leader::<FeedReplay>(placement, &request).await
    }
}

/// As for a live job: a worker reads what the job refers to on behalf of its submitter.
fn authorize_references(session: &Session, job: &wire::Event, own_artifacts: &str) -> Result<(), Error> {
    let lists = [ARTIFACTS_HEADER, LARGE_PAYLOAD_HEADER, REPLAY_MEMBERS_HEADER].map(|header| job.headers.get(header));
    for text in lists.into_iter().flatten().flat_map(|list| list.split_ascii_whitespace()) {
        if let Ok(name) = text.parse::<ArtifactName>()
            && name.topic != own_artifacts
        {
            authorize(session, &Need::Read(&name.topic))?;
        }
    }
    job.headers.get(AFTER_HEADER).map_or(Ok(()), |topic| authorize(session, &Need::AnyOfTopic(topic)))
}
