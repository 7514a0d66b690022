//! The state of the in-memory broker.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    time::{Duration, Instant},
};

use arqon_proto::{
    Batch, FORMAT_NEWEST, JOB_ID_HEADER, Offset, TokenError, TopicClass, check_records, encode_stamps,
    results_topic_of, wire,
};
use bytes::{Bytes, BytesMut};
use wire::{ErrorCode, LeaseRef, frame::Body, list_offsets::At};

type Answer = Result<(Body, Vec<Bytes>), wire::Error>;

#[derive(Default)]
pub struct State {
    pub topics: BTreeMap<String, Topic>,
    pub addresses: Vec<String>,
    /// `NOT_LEADER` answers name the leader.
    pub names_leader: bool,
    /// Partitioned nodes, each with the node that it believes leads every partition, if any.
    pub partitioned: HashMap<usize, Option<usize>>,
    /// Nodes name their peers in the handshake, which makes clients check them.
    pub names_peers: bool,
    /// Nodes that keep their connections open, but ignore all requests.
    pub frozen: BTreeSet<usize>,
    /// Nodes that the others do not hear from. They consider themselves isolated.
    pub silent: BTreeSet<usize>,
    /// How many more descriptions have only the first partition, as from nodes that have missed a growth.
    pub stale_description_count: u32,
    /// Tokens that are rejected.
    pub expired_tokens: BTreeSet<String>,
    /// Nodes that reject every client, as if they lacked the token's signing key.
    pub rejecting: BTreeSet<usize>,
    /// The nodes that report every token as revoked.
    pub revoking: BTreeSet<usize>,
    /// The nodes' clocks are behind, so that no token is valid yet.
    pub clocks_behind: bool,
    /// The handshake is that of a server that clients must refuse.
    pub is_outdated: bool,
    /// The cluster format, if it is not the newest.
    pub format: Option<u32>,
    /// Requests seen, by the name of their body.
    pub seen: HashMap<&'static str, u32>,
    topic_count: u32,
}

pub struct Topic {
    pub partitions: Vec<Partition>,
    pub leaders: Vec<usize>,
    pub id: Bytes,
}

#[derive(Default)]
pub struct Partition {
    pub batches: Vec<Batch>,
    pub next: u64,
    pub log_start: u64,
    pub layouts: Vec<wire::Layout>,
    pub recoveries: u32,
    producers: HashMap<[u8; 16], ProducerState>,
    opened: HashMap<[u8; 16], u32>,
    pub results: HashMap<Bytes, u64>,
    /// The offset of the first job with each job id.
    ids: HashMap<String, u64>,
    pub queues: HashMap<String, Queue>,
}

#[derive(Default)]
struct ProducerState {
    epoch: u32,
    next: u64,
    recent: Vec<(u64, u32, u64)>,
}

#[derive(Default)]
pub struct Queue {
    pub next: u64,
    /// Leased jobs and their attempt.
    pub leased: BTreeMap<u64, u32>,
    /// When each lease expires.
    ends: HashMap<u64, Instant>,
    lease_time: Duration,
    /// Requeued jobs and their attempt counts.
    pub pending: BTreeMap<u64, u32>,
    pub settled: Vec<u64>,
    pub renewals: u32,
    /// Leased jobs that their workers reported as unstarted.
    pub waiting: BTreeSet<u64>,
    /// The offset and attempt of leases that were reported as started.
    started: BTreeSet<(u64, u32)>,
    /// How often each job was leased without being started.
    unstarted: HashMap<u64, u32>,
    /// Delay and reason of each failed attempt.
    pub failures: Vec<(u32, String)>,
}

impl Queue {
    fn end_leases(&mut self) {
        let now = Instant::now();
        let ended: Vec<u64> = self.leased.keys().copied().filter(|offset| self.ends[offset] <= now).collect();
        ended.into_iter().for_each(|offset| self.end_lease(offset));
    }

    /// Marks `unstarted` as unstarted, and the rest of `leases` as started. As in the Spine, a start is final.
    fn report_starts(&mut self, leases: &[LeaseRef], unstarted: &[LeaseRef]) {
        for lease in leases.iter().filter(|lease| self.leased.get(&lease.offset) == Some(&lease.attempt)) {
            if !unstarted.contains(lease) {
                self.started.insert((lease.offset, lease.attempt));
                self.waiting.remove(&lease.offset);
            } else if !self.started.contains(&(lease.offset, lease.attempt)) {
                self.waiting.insert(lease.offset);
            }
        }
    }

    fn end_lease(&mut self, offset: u64) {
        if let Some(attempt) = self.leased.remove(&offset) {
            self.pending.insert(offset, attempt);
            *self.unstarted.entry(offset).or_default() += u32::from(self.waiting.remove(&offset));
        }
    }
}

pub fn error(code: ErrorCode, message: &str, field: &str) -> wire::Error {
    wire::Error { code: code.into(), message: message.to_owned(), field: field.to_owned(), ..Default::default() }
}

impl State {
    /// Creates a topic, and replaces any topic with the same name.
    pub fn create(&mut self, topic: &str, partition_count: usize) {
        self.topic_count += 1;
        let id = u128::from(self.topic_count).to_be_bytes().to_vec().into();
        self.topics.insert(topic.to_owned(), Topic { partitions: Vec::new(), leaders: Vec::new(), id });
        self.grow(topic, partition_count);
    }

    /// Adds partitions to a topic.
    pub fn grow(&mut self, topic: &str, partition_count: usize) {
        let node_count = self.addresses.len();
        let found = self.topic(topic);
        found.partitions.resize_with(partition_count, Partition::default);
        found.leaders = (0..partition_count).map(|index| index % node_count).collect();
        for partition in &mut found.partitions {
            partition.layouts.push(wire::Layout { partition_count: partition_count as u32, offset: partition.next });
        }
    }

    fn check_topic_id(&self, name: &str, topic_id: &Bytes, partition: u32, recoveries: u32) -> Result<(), wire::Error> {
        let Some(topic) = self.topics.get(name).filter(|_| !topic_id.is_empty()) else { return Ok(()) };
        let known = topic.partitions.get(partition as usize).map_or(0, |partition| partition.recoveries);
        match topic.id == topic_id && known == recoveries {
            true => Ok(()),
            false => Err(error(ErrorCode::TopicRecreated, &format!("topic {name:?} was deleted and re-created"), name)),
        }
    }

    pub fn topic(&mut self, topic: &str) -> &mut Topic {
        self.topics.get_mut(topic).unwrap()
    }

    pub fn partition(&mut self, topic: &str, partition: u32) -> &mut Partition {
        &mut self.topic(topic).partitions[partition as usize]
    }

    /// Payloads in order of their offsets.
    pub fn payloads(&mut self, topic: &str, partition: u32) -> Vec<Bytes> {
        let mut out = Vec::new();
        for batch in &self.partition(topic, partition).batches {
            arqon_proto::records(batch, |_, record| {
                out.push(Bytes::copy_from_slice(record.payload));
                Ok::<_, arqon_proto::DecodeError>(())
            })
            .unwrap();
        }
        out
    }

    fn led(&mut self, node: Option<usize>, topic: &str, partition: u32) -> Result<&mut Partition, wire::Error> {
        let unknown = error(ErrorCode::TargetNotFound, &format!("topic {topic} does not exist"), "topic");
        let addresses = self.addresses.clone();
        let names_leader = self.names_leader;
        let found = self.topics.get_mut(topic).ok_or(unknown.clone())?;
        let leader = *found.leaders.get(partition as usize).ok_or(unknown)?;
        if node.is_some_and(|node| node != leader) {
            let mut rejected = error(ErrorCode::NotLeader, "another node is the leader", "");
            if names_leader {
                rejected.leader_address = addresses[leader].clone();
            }
            return Err(rejected);
        }
        Ok(&mut found.partitions[partition as usize])
    }

    pub fn handle(&mut self, node: Option<usize>, body: &Body, payload: &Bytes) -> Answer {
        match body {
            Body::Hello(hello) if hello.token == "wrong" || self.expired_tokens.contains(&hello.token) => {
                Err(error(ErrorCode::AuthenticationFailed, "token is wrong", "token"))
            }
            Body::Hello(_) if node.is_some_and(|node| self.rejecting.contains(&node)) => {
                *self.seen.entry("refused").or_default() += 1;
                Err(error(ErrorCode::AuthenticationFailed, "the token has a wrong signature", ""))
            }
            Body::Hello(_) if node.is_some_and(|node| self.revoking.contains(&node)) => {
                let refusal = error(ErrorCode::AuthenticationFailed, "the token is revoked", "");
                Err(wire::Error { exact: ErrorCode::TokenRevoked.into(), ..refusal })
            }
            Body::Hello(_) if self.clocks_behind => {
                *self.seen.entry("refused").or_default() += 1;
                Err(TokenError::NotYetValid.into())
            }
            Body::Hello(_) => {
                let mut welcome = wire::Welcome {
                    version: 1,
                    tenant: "acme".into(),
                    token_ms: 3_600_000,
                    completes_and_watches: !self.is_outdated,
                    ..Default::default()
                };
                if let Some(node) = node.filter(|_| self.names_peers) {
                    (welcome.node, welcome.isolated) = (node as u64 + 1, self.silent.contains(&node));
                    welcome.peer_addresses.clone_from(&self.addresses);
                    welcome.peer_addresses.remove(node);
                }
                Ok((Body::Welcome(welcome), Vec::new()))
            }
            Body::CheckNode(check) => {
                *self.seen.entry("inquiry").or_default() += u32::from(check.node > 0);
                let isolated = node.is_some_and(|node| self.silent.contains(&node));
                let silent = self.silent.iter().any(|node| *node as u64 + 1 == check.node);
                Ok((Body::NodeChecked(wire::NodeChecked { isolated, silent, led_count: 0 }), Vec::new()))
            }
            Body::Ping(_) => Ok((Body::Pong(wire::Pong {}), Vec::new())),
            Body::DescribeTopic(asked) => self.describe(node, &asked.topic),
            Body::Produce(produce) => {
                let kind = if payload.is_empty() { "open" } else { "produce" };
                *self.seen.entry(kind).or_default() += 1;
                self.produce(node, produce, payload)
            }
            Body::DescribeJob(job) => {
                self.check_topic_id(&job.topic, &job.topic_id, job.partition, job.recoveries)?;
                self.led(node, &job.topic, job.partition)?.describe_job(job)
            }
            Body::Fetch(fetch) => {
                *self.seen.entry("fetch").or_default() += 1;
                self.check_topic_id(&fetch.topic, &fetch.topic_id, fetch.partition, fetch.recoveries)?;
                let node = node.filter(|_| !fetch.any_replica);
                self.led(node, &fetch.topic, fetch.partition)?.fetch(fetch)
            }
            Body::ListOffsets(list) => {
                self.check_topic_id(&list.topic, &list.topic_id, list.partition, list.recoveries)?;
                let node = node.filter(|_| !list.any_replica);
                let partition = self.led(node, &list.topic, list.partition)?;
                let offset = match list.at {
                    Some(At::Earliest(_)) => partition.log_start,
                    Some(At::TimeMs(time)) => {
                        let after = partition.batches.iter().find(|batch| batch.header.time_ms >= time);
                        after.map_or(partition.next, |batch| batch.header.base_offset.0)
                    }
                    _ => partition.next,
                };
                Ok((Body::OffsetsListed(wire::OffsetsListed { offset }), Vec::new()))
            }
            Body::Work(work) => self.led(node, &work.topic, work.partition)?.work(work),
            Body::Ack(ack) => self.led(node, &ack.topic, ack.partition)?.settle(&ack.group, &ack.leases, "ack"),
            Body::Nack(nack) => {
                let partition = self.led(node, &nack.topic, nack.partition)?;
                let queue = partition.queues.entry(nack.group.clone()).or_default();
                // A nack has the last word on whether its jobs were started.
                nack.leases.iter().for_each(|lease| _ = queue.started.remove(&(lease.offset, lease.attempt)));
                queue.report_starts(&nack.leases, if nack.unstarted { &nack.leases } else { &[] });
                if !nack.unstarted {
                    queue.failures.push((nack.delay_ms, nack.reason.clone()));
                }
                partition.settle(&nack.group, &nack.leases, "nack")
            }
            Body::Renew(renew) => {
                let partition = self.led(node, &renew.topic, renew.partition)?;
                let queue = partition.queues.entry(renew.group.clone()).or_default();
                queue.report_starts(&renew.leases, &renew.unstarted);
                let how = if renew.only_tells { "report" } else { "renew" };
                partition.settle(&renew.group, &renew.leases, how)
            }
            _ => Err(error(ErrorCode::ValidationError, "not a request", "body")),
        }
    }

    fn describe(&mut self, node: Option<usize>, topic: &str) -> Answer {
        *self.seen.entry("describe").or_default() += 1;
        let unknown = error(ErrorCode::TargetNotFound, &format!("topic {topic} does not exist"), "topic");
        let found = self.topics.get(topic).ok_or(unknown)?;
        let nodes: Vec<u64> = (1..=self.addresses.len() as u64).collect();
        let believed = node.and_then(|node| self.partitioned.get(&node));
        let known_count = if self.stale_description_count > 0 { 1 } else { found.leaders.len() };
        self.stale_description_count = self.stale_description_count.saturating_sub(1);
        let partitions = found.leaders.iter().take(known_count).enumerate().map(|(partition, leader)| {
            let leader = believed.copied().unwrap_or(Some(*leader));
            wire::PartitionDescription {
                partition: partition as u32,
                leader_node: leader.map_or(0, |leader| leader as u64 + 1),
                leader_address: leader.map_or_else(String::new, |leader| self.addresses[leader].clone()),
                replica_nodes: nodes.clone(),
                replica_addresses: self.addresses.clone(),
                recoveries: found.partitions[partition].recoveries,
            }
        });
        let class = TopicClass::of(topic);
        let description = wire::TopicDescription {
            topic: topic.to_owned(),
            partitions: partitions.collect(),
            topic_id: found.id.clone(),
            class: class.name().to_owned(),
            results_topic: if class == TopicClass::Jobs { results_topic_of(topic) } else { String::new() },
            format: self.format.unwrap_or(FORMAT_NEWEST),
            ..Default::default()
        };
        Ok((Body::TopicDescription(description), Vec::new()))
    }

    fn produce(&mut self, node: Option<usize>, produce: &wire::Produce, payload: &Bytes) -> Answer {
        let partition = self.led(node, &produce.topic, produce.partition)?;
        if payload.is_empty() {
            let producer_epoch = partition.open_producer(&produce.producer_id);
            return Ok((Body::Produced(wire::Produced { producer_epoch, ..Default::default() }), Vec::new()));
        }
        let bad =
            |rejected: arqon_proto::DecodeError| error(ErrorCode::ValidationError, &rejected.to_string(), "batch");
        let mut bytes = payload.clone();
        let mut batch = Batch::split_from(&mut bytes).map_err(bad)?;
        check_records(&batch).map_err(bad)?;
        let mut rejected = Ok(());
        let mut blocked = Vec::new();
        arqon_proto::records(&batch, |index, record| {
            if record.payload == b"blocked" {
                let reasons = vec!["it says so".to_owned()];
                blocked.push(wire::BlockedRecord { record: index, reasons, ..Default::default() });
            }
            if record.payload == b"over the limit" {
                rejected = Err(error(ErrorCode::TopicFull, "too many scheduled jobs", ""));
            }
            if record.payload == b"poison" {
                rejected = Err(error(ErrorCode::PolicyBlocked, "poison is not allowed", "payload"));
            }
            Ok::<_, arqon_proto::DecodeError>(())
        })
        .map_err(bad)?;
        rejected?;
        if !blocked.is_empty() {
            return Err(wire::Error { blocked, ..error(ErrorCode::PolicyBlocked, "some are blocked", "payload") });
        }
        partition.check_repeat(&batch, produce.partition_count)?;
        partition.check_sequence(&batch)?;
        partition.check_tokens(&produce.lease_tokens, &mut batch)?;
        let known = partition.known_jobs(&batch);
        let produced = partition.append(batch, produce.durability);
        Ok((Body::Produced(wire::Produced { known, ..produced }), Vec::new()))
    }
}

impl Partition {
    fn known_jobs(&mut self, batch: &Batch) -> Vec<wire::KnownJob> {
        let mut known = Vec::new();
        arqon_proto::records(batch, |index, record| {
            let offset = self.next + u64::from(index);
            if let Some((_, id)) = record.headers().find(|(name, _)| *name == JOB_ID_HEADER) {
                let first = *self.ids.entry(id.to_owned()).or_insert(offset);
                known.extend((first != offset).then_some(wire::KnownJob { offset, first }));
            }
            Ok::<_, arqon_proto::DecodeError>(())
        })
        .unwrap();
        known
    }

    fn describe_job(&self, job: &wire::DescribeJob) -> Answer {
        let is_done = self.queues.values().any(|queue| queue.settled.contains(&job.offset));
        let state = if is_done { wire::JobState::Done } else { wire::JobState::Waiting };
        let wire::DescribeJob { topic, partition, offset, .. } = job.clone();
        let known = wire::JobDescription { topic, partition, offset, state: state.into(), ..Default::default() };
        Ok((Body::JobDescription(known), Vec::new()))
    }

    fn open_producer(&mut self, id: &Bytes) -> u32 {
        let id = <[u8; 16]>::try_from(&id[..]).unwrap();
        let written = self.producers.get(&id).map_or(0, |producer| producer.epoch);
        let given = self.opened.entry(id).or_default();
        *given = written.max(*given) + 1;
        *given
    }

    /// A batch is a duplicate only if the log holds the same records under the same sequence.
    fn check_repeat(&self, batch: &Batch, partition_count: u32) -> Result<(), wire::Error> {
        let header = &batch.header;
        let place = |header: &arqon_proto::Header| (header.producer_id, header.producer_epoch, header.base_sequence);
        let known = self.batches.iter().find(|known| header.has_producer() && place(&known.header) == place(header));
        if let Some(known) = known.filter(|known| known.records == batch.records) {
            let duplicate = |index| wire::Duplicate {
                sequence: header.base_sequence + index,
                offset: Some(known.header.base_offset.0 + index),
                ..Default::default()
            };
            let duplicates = (0..u64::from(header.record_count)).map(duplicate).collect();
            return Err(wire::Error {
                duplicates,
                ..error(ErrorCode::Duplicate, "the batch is a duplicate", "sequence")
            });
        }
        if partition_count > 0 && self.layouts.last().is_some_and(|layout| partition_count < layout.partition_count) {
            return Err(error(ErrorCode::PartitionsAdded, "partitions were added to the topic", "partition_count"));
        }
        let is_present = self.producers.get(&header.producer_id).is_some_and(|now| now.epoch == header.producer_epoch);
        match is_present && known.is_some() {
            true => Err(error(ErrorCode::UnknownProducer, "other events have these sequences", "sequence")),
            false => Ok(()),
        }
    }

    fn check_sequence(&mut self, batch: &Batch) -> Result<(), wire::Error> {
        let header = &batch.header;
        if !header.has_producer() {
            return Ok(());
        }
        let sequence = header.base_sequence;
        let count = header.record_count;
        let known = self.producers.contains_key(&header.producer_id);
        if !known && sequence > 0 {
            return Err(error(ErrorCode::UnknownProducer, "producer is not known", "producer_id"));
        }
        let next = self.next;
        let state = self.producers.entry(header.producer_id).or_default();
        if header.producer_epoch < state.epoch {
            return Err(error(ErrorCode::ProducerFenced, "a newer epoch exists", "producer_epoch"));
        }
        if header.producer_epoch > state.epoch {
            *state = ProducerState { epoch: header.producer_epoch, ..Default::default() };
        }
        if sequence > state.next {
            return Err(error(ErrorCode::OutOfOrder, "a sequence is missing", "sequence"));
        }
        if sequence < state.next {
            let offset = state.recent.iter().find(|known| known.0 == sequence).map(|known| known.2);
            let mut rejected = error(ErrorCode::Duplicate, "the batch is a duplicate", "sequence");
            rejected.duplicates = (0..u64::from(count))
                .map(|index| wire::Duplicate {
                    sequence: sequence + index,
                    offset: offset.map(|offset| offset + index),
                    ..Default::default()
                })
                .collect();
            return Err(rejected);
        }
        state.next += u64::from(count);
        state.recent.push((sequence, count, next));
        if state.recent.len() > arqon_proto::limits::PRODUCER_BATCH_COUNT {
            state.recent.remove(0);
        }
        Ok(())
    }

    fn check_tokens(&mut self, tokens: &[Bytes], batch: &mut Batch) -> Result<(), wire::Error> {
        if tokens.is_empty() {
            return Ok(());
        }
        let mut rejected = error(ErrorCode::Duplicate, "a result is already stored", "lease_tokens");
        let mut stamps = Vec::new();
        let mut answered = Vec::new();
        for (result, token) in (self.next..).zip(tokens) {
            let text = String::from_utf8_lossy(token).into_owned();
            let (job, attempt) = text.rsplit_once('#').unwrap();
            let (topic, offset) = job.rsplit_once('@').unwrap();
            let job = Bytes::from(job.to_owned());
            let source = wire::StampSource { topic: topic.to_owned(), ..Default::default() };
            stamps.push((source, offset.parse().unwrap(), attempt.parse().unwrap()));
            if let Some(known) = self.results.get(&job) {
                let sequence = offset.parse().unwrap();
                rejected.duplicates.push(wire::Duplicate { sequence, offset: Some(*known), ..Default::default() });
            }
            answered.push((job, result));
        }
        if !rejected.duplicates.is_empty() {
            return Err(rejected);
        }
        self.results.extend(answered);
        batch.set_stamps(encode_stamps(stamps));
        Ok(())
    }

    fn append(&mut self, mut batch: Batch, durability: i32) -> wire::Produced {
        batch.header.base_offset = Offset(self.next);
        batch.header.time_ms = 1_000 + self.next;
        let produced =
            wire::Produced { base_offset: self.next, time_ms: batch.header.time_ms, durability, ..Default::default() };
        self.next = batch.header.next_offset().0;
        self.batches.push(batch);
        produced
    }

    fn fetch(&mut self, fetch: &wire::Fetch) -> Answer {
        if fetch.offset < self.log_start || fetch.offset > self.next {
            let mut rejected = error(ErrorCode::OffsetOutOfRange, "offset is out of range", "offset");
            rejected.log_start = self.log_start;
            return Err(rejected);
        }
        let topic = if fetch.offset == self.next { "(nothing)".to_owned() } else { fetch.topic.clone() };
        let fetched = wire::Fetched {
            compacted_end: 0,
            committed: self.next,
            log_start: self.log_start,
            topic,
            partition: fetch.partition,
            layouts: self.layouts.clone(),
            next: 0,
        };
        Ok((Body::Fetched(fetched), self.encoded(|batch| batch.header.next_offset().0 > fetch.offset, fetch.bytes_max)))
    }

    fn encoded(&self, wanted: impl Fn(&Batch) -> bool, bytes_max: u32) -> Vec<Bytes> {
        let mut out = Vec::new();
        let mut size = 0;
        for batch in self.batches.iter().filter(|batch| wanted(batch)) {
            if size > 0 && bytes_max > 0 && size + batch.header.batch_size() > bytes_max as usize {
                break;
            }
            size += batch.header.batch_size();
            let mut bytes = BytesMut::new();
            batch.encode_into(&mut bytes);
            out.push(bytes.freeze());
        }
        out
    }

    fn work(&mut self, work: &wire::Work) -> Answer {
        let queue = self.queues.entry(work.group.clone()).or_default();
        queue.lease_time = Duration::from_millis(u64::from(work.lease_ms));
        queue.end_leases();
        let mut leases = Vec::new();
        while leases.len() < work.jobs_max as usize {
            let (offset, attempt) = match queue.pending.pop_first() {
                Some((offset, attempts)) => (offset, attempts + 1),
                None if queue.next < self.next => {
                    queue.next += 1;
                    (queue.next - 1, 1)
                }
                None => break,
            };
            queue.leased.insert(offset, attempt);
            queue.ends.insert(offset, Instant::now() + queue.lease_time);
            let token = format!("{}@{offset}#{attempt}", work.topic).into();
            let begun = attempt - queue.unstarted.get(&offset).copied().unwrap_or_default();
            leases.push(wire::Lease { offset, attempt, lease_ms: work.lease_ms, token, begun, ..Default::default() });
        }
        let granted: Vec<u64> = leases.iter().map(|lease| lease.offset).collect();
        let holds = |batch: &Batch| {
            let header = &batch.header;
            granted.iter().any(|offset| (header.base_offset.0..header.next_offset().0).contains(offset))
        };
        let leased =
            wire::Leased { leases, topic: work.topic.clone(), partition: work.partition, ..Default::default() };
        Ok((Body::Leased(leased), self.encoded(holds, 0)))
    }

    fn settle(&mut self, group: &str, leases: &[LeaseRef], how: &str) -> Answer {
        let queue = self.queues.entry(group.to_owned()).or_default();
        let mut settled = wire::Settled::default();
        for lease in leases {
            if queue.leased.get(&lease.offset) != Some(&lease.attempt) {
                settled.lost.push(*lease);
                continue;
            }
            match how {
                "ack" => {
                    queue.leased.remove(&lease.offset);
                    queue.waiting.remove(&lease.offset);
                    queue.settled.push(lease.offset);
                }
                "nack" => queue.end_lease(lease.offset),
                "report" => {}
                _ => {
                    queue.renewals += 1;
                    queue.ends.insert(lease.offset, Instant::now() + queue.lease_time);
                }
            }
        }
        Ok((Body::Settled(settled), Vec::new()))
    }

    /// Expires a lease immediately.
    pub fn expire(&mut self, group: &str, offset: u64) {
        let queue = self.queues.get_mut(group).unwrap();
        assert!(queue.leased.contains_key(&offset));
        queue.end_lease(offset);
    }
}
