//! Finds the events derived from an event, in the topics that may contain them.
//!
//! Every derived event and result carries a provenance stamp with the position of its cause. The events that one edge
//! derives from one source partition appear in a target partition in source order, so the search can skip ahead. A
//! result precedes every stamp that reports its job as settled. Neither is ever written before its cause.

use std::collections::BTreeMap;

use arqon_proto::{Batch, Outcome, TopicClass, decode_stamps, wire, wire::StampSource};
use arqon_sdk::{Client, From, wire::ErrorCode};
use futures_util::future::try_join_all;

use super::event::{self, Event, from_batch};
use super::job::{DeadLetter, find_dead_letter, find_retry};
use crate::{CLOCK_SKEW_MS, Control, Error, Progress, ProgressFn};

/// The bytes per fetch.
const FETCH_SIZE: u32 = 512 << 10;

/// How events are derived from one topic into another.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Route {
    /// An edge of a circuit.
    Edge { circuit: String, edge: String },
    /// Workers, which turn jobs into results.
    Results,
}

/// The routes out of each topic.
#[derive(Debug, Default)]
pub(super) struct Routes {
    by_topic: BTreeMap<String, Vec<(Route, String)>>,
    topics: BTreeMap<String, wire::TopicDescription>,
}

impl Routes {
    /// Loads the current routes from the cluster's topics and circuits.
    ///
    /// # Errors
    /// The control plane rejects a request.
    pub(super) async fn load(client: &Client, control: &mut Control) -> Result<Self, Error> {
        let request = control.request(wire::ListTopicsRequest {});
        let topics = control.client().list_topics(request).await?.into_inner().topics;
        let request = control.request(wire::ListCircuitsRequest {});
        let circuits = control.client().list_circuits(request).await?.into_inner().circuits;
        let mut routes = Self::default();
        for topic in topics {
            if !topic.results_topic.is_empty() {
                routes.add(&topic.topic, Route::Results, &topic.results_topic);
            }
            routes.topics.insert(topic.topic.clone(), topic);
        }
        for circuit in circuits {
            for edge in circuit.edges.iter().filter(|edge| edge.operator.is_empty()) {
                let route = Route::Edge { circuit: circuit.name.clone(), edge: edge.name.clone() };
                routes.add(&edge.from, route.clone(), &edge.to);
                routes.add(&edge.from, route, &format!("{}.failed", circuit.name));
            }
        }
        // The token may be allowed to read topics that the listing did not include.
        for topic in routes.by_topic.values().flatten().map(|(_, to)| to).cloned().collect::<Vec<_>>() {
            if !routes.topics.contains_key(&topic)
                && let Ok(description) = client.describe_topic(&topic).await
            {
                routes.topics.insert(topic, description);
            }
        }
        Ok(routes)
    }

    /// The jobs topics that the token can see.
    pub(super) fn queues(&self) -> Vec<&wire::TopicDescription> {
        self.topics.values().filter(|topic| topic.class == TopicClass::Jobs.name()).collect()
    }

    fn add(&mut self, from: &str, route: Route, to: &str) {
        self.by_topic.entry(from.to_owned()).or_default().push((route, to.to_owned()));
    }

    /// Finds the events derived directly from `cause`.
    ///
    /// # Errors
    /// A topic cannot be read.
    pub(super) async fn effects(
        &self,
        client: &Client,
        cause: &Event,
        progress: ProgressFn<'_>,
    ) -> Result<Vec<Event>, Error> {
        let Some(from) = self.topics.get(&cause.position.topic) else { return Ok(Vec::new()) };
        let routes = self.by_topic.get(&cause.position.topic).into_iter().flatten();
        let searches = routes.flat_map(|(route, topic)| {
            let count = self.topics.get(topic).map_or(0, |topic| topic.partitions.len() as u32);
            (0..count).map(move |partition| Search { client, route, topic, partition, cause, from }.run())
        });
        let mut found: Vec<Event> = try_join_all(searches).await?.into_iter().flatten().collect();
        for (_, to) in self.by_topic.get(&cause.position.topic).into_iter().flatten() {
            let is_compacted = self.topics.get(to).is_some_and(|topic| topic.compaction.is_some());
            if is_compacted && found.iter().all(|event| event.position.topic != *to) {
                let warning = format!("compaction of {to} may have removed an event derived from {}", cause.position);
                progress(Progress::Warning(warning));
            }
        }
        match dead_letter_effect(client, cause, &found).await {
            Ok(effect) => found.extend(effect),
            // The token may cover the results but not the dead letters.
            Err(error) => {
                progress(Progress::Warning(format!(
                    "cannot follow {} through the dead letters: {error}",
                    cause.position
                )));
            }
        }
        Ok(found)
    }
}

/// The dead letter of a job with these results, or the retry of a dead letter.
async fn dead_letter_effect(client: &Client, cause: &Event, results: &[Event]) -> Result<Option<Event>, Error> {
    let is_dead = results.iter().any(|result| result.outcome == Some(Outcome::DeadLettered));
    let is_derived = cause.cause.as_ref().is_some_and(|cause| !cause.circuit.is_empty());
    let position = match cause.cause_position() {
        Some(job) if !is_derived && TopicClass::of(&cause.position.topic) == TopicClass::Dead => {
            find_retry(client, &DeadLetter { position: cause.position.clone(), time_ms: cause.time_ms }, &job).await?
        }
        _ if is_dead => find_dead_letter(client, &cause.position).await?.map(|dead_letter| dead_letter.position),
        _ => None,
    };
    match position {
        Some(position) => event::read(client, &position).await,
        None => Ok(None),
    }
}

/// A search in one partition.
struct Search<'a> {
    client: &'a Client,
    route: &'a Route,
    topic: &'a str,
    partition: u32,
    cause: &'a Event,
    /// The topic of the cause.
    from: &'a wire::TopicDescription,
}

/// What a range of batches shows about the position of the derived event.
#[derive(Debug, PartialEq)]
enum Probe {
    Found(Box<Event>),
    /// It is after these batches, if it exists.
    Later,
    /// It is before the end of these batches, if it exists.
    Earlier,
    NoMatch,
}

impl Search<'_> {
    async fn run(self) -> Result<Option<Event>, Error> {
        let since = From::Time(self.cause.time_ms.saturating_sub(CLOCK_SKEW_MS));
        let start = self.client.list_offsets(self.topic, self.partition, since).await?;
        let mut probe = self.search(start, u64::MAX).await?;
        // After the clocks were set back, a derived event can have an earlier time than its cause.
        if probe == Probe::NoMatch && *self.route != Route::Results {
            let oldest = self.client.list_offsets(self.topic, self.partition, From::Earliest).await?;
            probe = self.search(oldest, start).await?;
        }
        Ok(if let Probe::Found(event) = probe { Some(*event) } else { None })
    }

    /// Searches `begin..end`. Without the event, returns [`Probe::Later`] if it cannot be before `begin` either.
    async fn search(&self, mut begin: u64, mut end: u64) -> Result<Probe, Error> {
        let mut outcome = Probe::NoMatch;
        // How many offsets to skip ahead when probing.
        let mut stride = 0;
        while begin < end {
            let (batches, committed) = self.read(begin).await?;
            let Some(next) = batches.last().map(|batch| batch.header.next_offset().0) else { break };
            match self.inspect(&batches).await? {
                found @ Probe::Found(_) => return Ok(found),
                Probe::Earlier => break,
                Probe::Later => outcome = Probe::Later,
                Probe::NoMatch => {}
            }
            // Results are not in the order of their jobs, so they are scanned without skipping ahead.
            end = end.min(committed);
            stride = if stride == 0 { next - begin } else { stride };
            begin = next;
            if *self.route == Route::Results || begin.saturating_add(stride) >= end {
                stride = end.saturating_sub(begin) / 2;
                continue;
            }
            let (batches, _) = self.read(begin + stride).await?;
            let Some(next) = batches.last().map(|batch| batch.header.next_offset().0) else { continue };
            match self.inspect(&batches).await? {
                found @ Probe::Found(_) => return Ok(found),
                Probe::Later => {
                    outcome = Probe::Later;
                    (begin, stride) = (next, stride.saturating_mul(2));
                }
                Probe::Earlier => (end, stride) = (next, stride / 2),
                Probe::NoMatch => stride = stride.saturating_mul(2),
            }
        }
        Ok(outcome)
    }

    async fn read(&self, offset: u64) -> Result<(Vec<Batch>, u64), Error> {
        let fetch = wire::Fetch {
            topic: self.topic.to_owned(),
            partition: self.partition,
            offset,
            bytes_max: FETCH_SIZE,
            accepts_gaps: true,
            ..Default::default()
        };
        match self.client.fetch_raw(fetch).await {
            Ok(fetched) => Ok((fetched.batches, fetched.committed)),
            // The offset is no longer retained.
            Err(arqon_sdk::Error::Server { code: ErrorCode::OffsetOutOfRange, .. }) => Ok((Vec::new(), 0)),
            Err(error) => Err(error.into()),
        }
    }

    /// Whether stamps with this source belong to the route and to the cause's partition.
    fn matches(&self, source: &StampSource) -> bool {
        let is_on_route = match self.route {
            Route::Edge { circuit, edge } => (&source.circuit, &source.edge) == (circuit, edge),
            Route::Results => source.edge_id == 0,
        };
        is_on_route
            && self.from.is_named_by(&source.topic, &source.topic_id)
            && source.partition == self.cause.position.partition
    }

    async fn inspect(&self, batches: &[Batch]) -> Result<Probe, Error> {
        let wanted = self.cause.position.offset;
        let mut probe = Probe::NoMatch;
        for batch in batches {
            let stamps = decode_stamps(&batch.stamps, batch.header.record_count);
            let stamps =
                stamps.map_err(|cause| Error::failed(format!("{}/{}: {cause}", self.topic, self.partition)))?;
            let stamps = stamps.iter().flat_map(|stamps| stamps.iter());
            for (offset, stamp) in
                (batch.header.base_offset.0..).zip(stamps).filter(|(_, stamp)| self.matches(stamp.source))
            {
                if stamp.offset == wanted || stamp.first == Some(wanted) {
                    let event = from_batch(self.client, self.topic, self.partition, batch, offset).await?;
                    return Ok(event.map_or(Probe::NoMatch, |event| Probe::Found(Box::new(event))));
                }
                let is_past = match self.route {
                    Route::Edge { .. } => stamp.offset > wanted,
                    Route::Results => stamp.source.acked_floor > wanted && !self.cause.is_scheduled,
                };
                if is_past {
                    return Ok(Probe::Earlier);
                }
                probe = Probe::Later;
            }
        }
        Ok(probe)
    }
}
