//! Consumer groups: members share a topic's partitions, and the group stores committed offsets.

use std::{
    collections::{BTreeMap, VecDeque},
    fmt,
    future::poll_fn,
    ops::Bound::{Excluded, Included, Unbounded},
    pin::{Pin, pin},
    sync::Arc,
    task::{Context, Poll, ready},
    time::Duration,
};

use arqon_proto::{limits, wire};
use tokio::{
    sync::{mpsc, oneshot, watch},
    task::JoinHandle,
    time::sleep,
};
use wire::ErrorCode;

use super::{
    Consumer, ConsumerOptions,
    member::{Assignment, Command, Member, Progress, ProgressMap},
    offsets::{ExpectedTopic, From, list_offsets},
    payloads::PayloadLoader,
    position::{Cursor, Position},
};
use crate::{error::Error, event::Event, transport::router::Router};

/// Maximum consecutive events from one partition before moving to the next.
const RUN_LENGTH_MAX: u32 = 256;

/// Settings of a [`GroupConsumer`].
#[derive(Clone, Debug)]
pub struct GroupOptions {
    /// Where to start in partitions that have no committed offset.
    pub from: From,
    /// Session timeout. A consumer that is silent for this long is considered dead and its partitions are reassigned.
    /// Heartbeats are sent in the background, however long an event takes to process.
    pub session: Duration,
    /// Auto-commit interval. An event counts as processed once [`GroupConsumer::next`] is called again. `None` disables
    /// auto-commit; use [`GroupConsumer::commit`].
    pub commit_interval: Option<Duration>,
    /// Fetch size in bytes, as in [`ConsumerOptions::bytes_max`].
    pub bytes_max: u32,
    /// This consumer's display name in the group. If empty, the client name is used.
    pub name: String,
}

impl Default for GroupOptions {
    /// Starts at the earliest event, with a 15 s session, auto-commit every 5 s, 1 MiB fetches and the client's name.
    fn default() -> Self {
        Self {
            from: From::Earliest,
            session: Duration::from_secs(15),
            commit_interval: Some(Duration::from_secs(5)),
            bytes_max: super::fetch_size::SIZE_DEFAULT,
            name: String::new(),
        }
    }
}

/// An event or a rebalance notification from a [`GroupConsumer`].
#[derive(Clone, Debug, PartialEq)]
#[expect(clippy::large_enum_variant, reason = "nearly all are events")]
pub enum Next {
    /// An event, in the order of its partition.
    Event(Event),
    /// These partitions were assigned to this consumer.
    Assigned(Vec<u32>),
    /// These partitions are being reassigned and yield no more events. They are released on the next call, so their
    /// offsets can still be committed now.
    Revoked(Vec<u32>),
    /// These partitions were already reassigned because the session timed out. Uncommitted events are redelivered to
    /// their new owners.
    Lost(Vec<u32>),
}

/// A member of a consumer group. Each partition is assigned to one member at a time, and members may join and leave.
/// The group resumes from its last commit, so delivery is at least once: a crash redelivers uncommitted events.
///
/// ```no_run
/// # async fn example(client: arqon_sdk::Client) -> Result<(), arqon_sdk::Error> {
/// use arqon_sdk::{GroupOptions, Next};
/// let mut consumer = client.group_consumer("orders.events", "billing", GroupOptions::default()).await?;
/// loop {
///     match consumer.next().await? {
///         Next::Event(event) => println!("{}/{}", event.partition, event.offset),
///         other => println!("{other:?}"),
///     }
/// }
/// # }
/// ```
pub struct GroupConsumer {
    reader: Arc<PartitionReader>,
    auto_commit: bool,
    assignment_watch: watch::Receiver<Assignment>,
    commands: mpsc::UnboundedSender<Command>,
    progresses: ProgressMap,
    owned: BTreeMap<u32, Owned>,
    /// Revoked partitions, to be released on the next call.
    releasing: Vec<(Arc<Progress>, u64)>,
    /// Released locally, but still assigned to this consumer on the servers.
    returned: Vec<(u32, u64)>,
    notices: VecDeque<Next>,
    /// The item that [`GroupConsumer::ready`] has peeked.
    peeked: Option<Next>,
    /// The partition and next offset of the event that the application is processing.
    last: Option<(Arc<Progress>, u64)>,
    current: u32,
    run_length: u32,
    failed: Option<Error>,
    member: JoinHandle<Result<(), Error>>,
}

impl fmt::Debug for GroupConsumer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let partitions = self.owned.keys().collect::<Vec<_>>();
        f.debug_struct("GroupConsumer").field("topic", &self.reader.topic).field("partitions", &partitions).finish()
    }
}

/// A partition that is assigned to this consumer.
struct Owned {
    epoch: u64,
    state: PartitionState,
}

enum PartitionState {
    Opening(JoinHandle<Result<Opened, Error>>),
    Open(Opened),
}

/// A partition that is read.
struct Opened {
    progress: Arc<Progress>,
    consumer: Box<Consumer>,
    /// The log start at which a new group began, until its first event. Retention may move it before the first fetch.
    looked_up: Option<u64>,
}

impl Drop for Owned {
    fn drop(&mut self) {
        if let PartitionState::Opening(task) = &self.state {
            task.abort();
        }
    }
}

impl Owned {
    fn opened(&self) -> Option<&Opened> {
        match &self.state {
            PartitionState::Open(opened) => Some(opened),
            PartitionState::Opening(_) => None,
        }
    }

    fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Result<(Event, Arc<Progress>), Error>> {
        loop {
            match &mut self.state {
                PartitionState::Opening(task) => {
                    let opened = ready!(Pin::new(task).poll(cx)).map_err(|_| Error::Closed)?;
                    self.state = PartitionState::Open(opened?);
                }
                PartitionState::Open(Opened { progress, consumer, looked_up }) => {
                    let polled = pin!(consumer.next()).poll(cx)?;
                    if let Some(start) = looked_up {
                        let oldest = match &polled {
                            Poll::Ready(Some(event)) => event.offset,
                            _ => consumer.position().offset(progress.partition).unwrap_or(*start),
                        };
                        progress.skip(*start, oldest);
                        *looked_up = polled.is_pending().then_some(oldest);
                    }
                    let event = ready!(polled);
                    return Poll::Ready(event.map(|event| (event, progress.clone())).ok_or(Error::Closed));
                }
            }
        }
    }
}

/// Opens the consumer for an assigned partition.
struct PartitionReader {
    router: Arc<Router>,
    topic: Arc<str>,
    topic_id: bytes::Bytes,
    from: From,
    options: ConsumerOptions,
    loader: Arc<PayloadLoader>,
    progresses: ProgressMap,
}

impl PartitionReader {
    /// Starts reading at the committed offset, or at `seek`. An initial offset is committed before any event.
    async fn open(
        self: Arc<Self>,
        share: wire::ConsumerShare,
        seek: Option<u64>,
        commands: mpsc::WeakUnboundedSender<Command>,
    ) -> Result<Opened, Error> {
        let partition = share.partition;
        let epoch = share.epoch;
        let mut description = self.router.describe_with_retries(&self.topic).await?;
        if description.partitions.len() <= partition as usize || description.topic_id != self.topic_id {
            description = self.router.describe_fresh(&self.topic).await?;
        }
        let recoveries = description.partitions.get(partition as usize).map_or(0, |at| at.recoveries);
        let (cursor, is_committed) = match (seek, share.committed) {
            (Some(offset), _) => (Cursor { offset, recoveries }, false),
            (None, Some(position)) => (Cursor { offset: position.offset, recoveries: position.recoveries }, true),
            (None, None) if share.added => (Cursor { offset: 0, recoveries }, false),
            (None, None) => {
                let expected = ExpectedTopic { topic_id: self.topic_id.clone(), recoveries };
                let offset = list_offsets(&self.router, &self.topic, partition, self.from, None, expected).await?;
                (Cursor { offset, recoveries }, false)
            }
        };
        let progress = Arc::new(Progress::new(partition, epoch, cursor.recoveries, cursor.offset, is_committed));
        self.progresses.lock().insert(partition, progress.clone());
        while !is_committed && seek.is_none() {
            let (reply, outcome) = oneshot::channel();
            commands.upgrade().ok_or(Error::Closed)?.send(Command::Commit(reply)).map_err(|_| Error::Closed)?;
            match outcome.await {
                Ok(Ok(refused)) if !refused.contains(&partition) => break,
                Ok(Err(error)) if !error.is_transient() => return Err(error),
                // The partition has been reassigned; a notification will follow.
                _ => sleep(self.router.options.backoff_max).await,
            }
        }
        let is_at_oldest = !is_committed && seek.is_none() && !share.added && self.from.is_oldest();
        let consumer =
            Consumer::at(&self.router, &description, (partition, cursor), &self.options, is_at_oldest).await?;
        let looked_up = is_at_oldest.then_some(cursor.offset);
        Ok(Opened { progress, consumer: Box::new(consumer.with_loader(self.loader.clone())), looked_up })
    }
}

impl GroupConsumer {
    pub(crate) async fn open(
        router: Arc<Router>,
        topic: &str,
        group: &str,
        options: GroupOptions,
        loader: Arc<PayloadLoader>,
    ) -> Result<Self, Error> {
        let min = limits::CONSUMER_SESSION_MS_MIN;
        let max = limits::CONSUMER_SESSION_MS_MAX;
        if !(u128::from(min)..=u128::from(max)).contains(&options.session.as_millis()) {
            return Err(Error::invalid(
                "session",
                format!("must be {} to {} s, not {:?}", min / 1_000, max / 1_000, options.session),
            ));
        }
        if options.name.len() > limits::NAME_SIZE_MAX {
            return Err(Error::invalid(
                "name",
                format!("has {} bytes, the limit is {}", options.name.len(), limits::NAME_SIZE_MAX),
            ));
        }
        let description = router.describe_fresh(topic).await?;
        let topic: Arc<str> = description.topic.as_str().into();
        let topic_id = description.topic_id.clone();
        let (sender, assignment_watch) = watch::channel(Assignment::default());
        let (commands, command_queue) = mpsc::unbounded_channel();
        let progresses = ProgressMap::default();
        let member = Member {
            router: router.clone(),
            topic: topic.clone(),
            topic_id: topic_id.clone(),
            group: group.to_owned(),
            name: if options.name.is_empty() { router.options.client_name.clone() } else { options.name },
            session: options.session,
            commit_interval: options.commit_interval,
            progresses: progresses.clone(),
            assignment_watch: sender,
            commands: command_queue,
        };
        let reader = PartitionReader {
            router,
            topic,
            topic_id,
            loader,
            from: options.from,
            options: ConsumerOptions { bytes_max: options.bytes_max, ..Default::default() },
            progresses: progresses.clone(),
        };
        Ok(Self {
            reader: Arc::new(reader),
            auto_commit: options.commit_interval.is_some(),
            assignment_watch,
            commands,
            progresses,
            owned: BTreeMap::new(),
            releasing: Vec::new(),
            returned: Vec::new(),
            notices: VecDeque::new(),
            peeked: None,
            last: None,
            current: 0,
            run_length: 0,
            failed: None,
            member: tokio::spawn(member.run()),
        })
    }

    /// Like [`Consumer::with_payload_references`].
    #[must_use]
    pub fn with_payload_references(self) -> Self {
        self.reader.loader.disable();
        self
    }

    /// Like [`Consumer::with_references_if_denied`].
    #[must_use]
    pub fn with_references_if_denied(self) -> Self {
        self.reader.loader.pass_denied();
        self
    }

    /// Returns the next event or assignment change. Cancel-safe: dropping the future loses no event. With auto-commit,
    /// this call marks the previous event as processed; otherwise use [`Self::commit`].
    ///
    /// Waits through outages of any length.
    ///
    /// # Errors
    /// These errors are fatal, and later calls repeat them: those of [`Consumer::next`], for example if events were
    /// deleted before the group read them.
    ///
    /// An event whose large payload cannot be loaded is not committed. Later calls try again, unless you
    /// [`seek`](Self::seek) past it.
    pub async fn next(&mut self) -> Result<Next, Error> {
        if let Some(peeked) = self.peeked.take() {
            return Ok(peeked);
        }
        if let Some((progress, next)) = self.last.take()
            && self.auto_commit
        {
            progress.set(next);
        }
        self.release_revoked();
        loop {
            if let Some(error) = &self.failed {
                return Err(error.clone());
            }
            if self.assignment_watch.has_changed().unwrap_or(false) {
                self.apply_assignment();
                continue;
            }
            if let Some(notice) = self.notices.pop_front() {
                return Ok(notice);
            }
            tokio::select! {
                biased;
                taken = next_event(&mut self.owned, &mut self.current, &mut self.run_length) => match taken {
                    Ok((event, progress)) => {
                        self.last = Some((progress, event.offset + 1));
                        return Ok(Next::Event(event));
                    }
                    Err(error) if self.is_loading(self.current) => return Err(error),
                    Err(error) => self.failed = Some(error),
                },
                changed = self.assignment_watch.changed() => match changed {
                    Ok(()) => self.apply_assignment(),
                    Err(_) => self.failed = Some(Error::Closed),
                },
            }
        }
    }

    /// Waits until [`GroupConsumer::next`] can return immediately. Behaves like `next` but consumes nothing, for
    /// callers that may cancel the wait just as it completes.
    ///
    /// # Errors
    /// Same as [`GroupConsumer::next`].
    pub async fn ready(&mut self) -> Result<(), Error> {
        self.peeked = Some(self.next().await?);
        Ok(())
    }

    fn is_loading(&self, partition: u32) -> bool {
        self.owned.get(&partition).and_then(Owned::opened).is_some_and(|opened| opened.consumer.held.is_some())
    }

    /// The offset after the last event that was returned to the application.
    fn taken(&self, opened: &Opened) -> u64 {
        match &self.peeked {
            Some(Next::Event(event)) if event.partition == opened.progress.partition => event.offset,
            _ => next_offset(opened),
        }
    }

    /// Releases the partitions that were reported as revoked.
    fn release_revoked(&mut self) {
        for (progress, taken) in self.releasing.drain(..) {
            if self.auto_commit {
                progress.set(taken);
            }
            self.returned.push((progress.partition, progress.epoch));
            self.progresses.lock().remove(&progress.partition);
            // The send fails only if the member task has ended, and then nothing can be released.
            let _ = self.commands.send(Command::Release(progress));
        }
    }

    /// Applies the latest assignment.
    fn apply_assignment(&mut self) {
        let Assignment { shares, failed } = self.assignment_watch.borrow_and_update().clone();
        self.failed = self.failed.take().or(failed);
        let assignment_watch = |partition: u32, epoch: u64| {
            shares.iter().find(|share| share.partition == partition && share.epoch == epoch)
        };
        self.returned.retain(|(partition, epoch)| assignment_watch(*partition, *epoch).is_some());
        self.releasing.retain(|(progress, _)| assignment_watch(progress.partition, progress.epoch).is_some());
        let mut lost = Vec::new();
        let mut revoked = Vec::new();
        let has_ended =
            |partition: u32, owned: &Owned| assignment_watch(partition, owned.epoch).is_none_or(|share| share.ends);
        let ended = self.owned.iter().filter(|(partition, owned)| has_ended(**partition, owned));
        let ended: Vec<u32> = ended.map(|(partition, _)| *partition).collect();
        for partition in ended {
            let Some(owned) = self.owned.remove(&partition) else { continue };
            let progress = owned.opened().map(|opened| (opened.progress.clone(), next_offset(opened)));
            match (assignment_watch(partition, owned.epoch), progress) {
                (Some(_), Some(progress)) => {
                    self.releasing.push(progress);
                    revoked.push(partition);
                }
                (Some(share), None) => {
                    // The partition was still being opened, so there is nothing to commit.
                    self.progresses.lock().remove(&partition);
                    self.returned.push((partition, share.epoch));
                    let _ = self
                        .commands
                        .send(Command::ReleaseUnread(wire::ConsumerPartition { partition, epoch: share.epoch }));
                    revoked.push(partition);
                }
                (None, _) => {
                    self.progresses.lock().remove(&partition);
                    lost.push(partition);
                }
            }
        }
        let mut assigned = Vec::new();
        for share in &shares {
            let partition = share.partition;
            let epoch = share.epoch;
            if self.owned.contains_key(&partition) {
                continue;
            }
            if !share.ends {
                let opening = self.reader.clone().open(share.clone(), None, self.commands.downgrade());
                self.owned.insert(partition, Owned { epoch, state: PartitionState::Opening(tokio::spawn(opening)) });
                assigned.push(partition);
            } else if !self.returned.contains(&(partition, epoch))
                && self.releasing.iter().all(|(progress, _)| progress.partition != partition)
            {
                // It was revoked before we saw the assignment.
                self.returned.push((partition, epoch));
                let _ = self.commands.send(Command::ReleaseUnread(wire::ConsumerPartition { partition, epoch }));
            }
        }
        let notices = [(lost, Next::Lost as fn(_) -> _), (revoked, Next::Revoked), (assigned, Next::Assigned)];
        self.notices.extend(notices.into_iter().filter(|(all, _)| !all.is_empty()).map(|(all, notice)| notice(all)));
    }

    /// Commits all returned events, including the last one, and waits until the offsets are stored.
    ///
    /// # Errors
    /// `LEASE_LOST` if a partition was reassigned; its uncommitted events are redelivered to the new owner. Also fails
    /// on timeout.
    pub async fn commit(&mut self) -> Result<(), Error> {
        // Keep `last` if it refers to a peeked event, which the application has not received yet.
        self.last.take_if(|_| !matches!(self.peeked, Some(Next::Event(_))));
        self.owned.values().filter_map(Owned::opened).for_each(|opened| opened.progress.set(self.taken(opened)));
        self.releasing.iter().for_each(|(progress, taken)| progress.set(*taken));
        let (reply, outcome) = oneshot::channel();
        self.commands.send(Command::Commit(reply)).map_err(|_| self.ended())?;
        let lost = |partitions: &str| {
            let message = format!("{partitions} of {} were reassigned to other consumers", self.reader.topic);
            Error::server(ErrorCode::LeaseLost, message)
        };
        match outcome.await {
            Ok(Ok(refused)) if refused.is_empty() => Ok(()),
            Ok(Ok(refused)) => Err(lost(&format!("partitions {refused:?}"))),
            Ok(Err(error)) => Err(error),
            Err(_) => Err(lost("the partitions")),
        }
    }

    fn ended(&self) -> Error {
        self.failed.clone().or_else(|| self.assignment_watch.borrow().failed.clone()).unwrap_or(Error::Closed)
    }

    /// Seeks forward or back to `offset` in an assigned partition. The group's offset follows at the next commit.
    ///
    /// # Errors
    /// [`Error::Invalid`] if the partition is not assigned to this consumer.
    pub fn seek(&mut self, partition: u32, offset: u64) -> Result<(), Error> {
        let Some(owned) = self.owned.get_mut(&partition) else {
            return Err(Error::invalid("partition", format!("{partition} is not assigned to this consumer")));
        };
        self.last.take_if(|(progress, _)| progress.partition == partition);
        self.peeked.take_if(|peeked| matches!(peeked, Next::Event(event) if event.partition == partition));
        let share = wire::ConsumerShare { partition, epoch: owned.epoch, ..Default::default() };
        let opening = self.reader.clone().open(share, Some(offset), self.commands.downgrade());
        *owned = Owned { epoch: owned.epoch, state: PartitionState::Opening(tokio::spawn(opening)) };
        Ok(())
    }

    /// The offsets in the assigned partitions, just after the last returned event.
    #[must_use]
    pub fn position(&self) -> Position {
        let mut position = Position::new(self.reader.topic.clone(), self.reader.topic_id.clone());
        for (partition, opened) in
            self.owned.iter().filter_map(|(partition, owned)| Some((*partition, owned.opened()?)))
        {
            position.set(partition, Cursor { offset: self.taken(opened), recoveries: opened.progress.recoveries });
        }
        position
    }

    /// Commits processed events and releases the partitions for immediate reassignment. Dropping the consumer does the
    /// same in the background.
    ///
    /// # Errors
    /// On timeout, events processed since the last commit are redelivered.
    pub async fn close(mut self) -> Result<(), Error> {
        self.release_revoked();
        let Self { owned, commands, member, .. } = self;
        drop((owned, commands));
        member.await.unwrap_or(Err(Error::Closed))
    }
}

/// The offset after the last event that was read.
fn next_offset(opened: &Opened) -> u64 {
    opened.consumer.position().offset(opened.progress.partition).unwrap_or_default()
}

/// The next event of any partition, round-robin. A partition with ready events yields a bounded run of them.
async fn next_event(
    owned: &mut BTreeMap<u32, Owned>,
    current: &mut u32,
    run_length: &mut u32,
) -> Result<(Event, Arc<Progress>), Error> {
    if *run_length >= RUN_LENGTH_MAX {
        (*current, *run_length) = (current.wrapping_add(1), 0);
    }
    poll_fn(|cx| {
        let first = *current;
        for half in [(Included(first), Unbounded), (Unbounded, Excluded(first))] {
            for (partition, owned) in owned.range_mut(half) {
                if let Poll::Ready(event) = owned.poll_next(cx) {
                    *run_length = if *partition == first { *run_length + 1 } else { 0 };
                    *current = *partition;
                    return Poll::Ready(event);
                }
            }
        }
        Poll::Pending
    })
    .await
}
