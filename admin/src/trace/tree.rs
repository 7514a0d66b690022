//! The lineage tree of an event: its causes above it, and everything derived from it below.

use std::collections::{BTreeMap, BTreeSet};

use arqon_proto::TopicClass;
use arqon_sdk::{Client, ListedStep};
use futures_util::future::try_join_all;

use super::children::Children;
use super::event::{self, Event, EventPosition};
use super::search::Routes;
use crate::{Control, Error, ProgressFn};

/// The longest chain of derivations that is followed. Only handlers that submit jobs can exceed it.
const DEPTH_MAX: usize = 64;

/// An event and the events derived from it.
#[derive(Debug)]
pub struct Tree {
    pub event: Event,
    /// Whether this is the event that the trace started from.
    pub is_requested: bool,
    pub effects: Vec<Tree>,
    /// The recorded steps of a job, without their values. See [`Tree::add_steps`].
    pub steps: Vec<ListedStep>,
    /// Explanations of what is missing from the tree.
    notes: Vec<String>,
}

impl Tree {
    /// A tree with only the requested event.
    pub fn new(event: Event) -> Self {
        Self { event, is_requested: true, effects: Vec::new(), steps: Vec::new(), notes: Vec::new() }
    }

    fn of(event: Event) -> Self {
        Self { is_requested: false, ..Self::new(event) }
    }

    /// Reads the event at `position`, as a tree without causes or effects.
    ///
    /// # Errors
    /// The event does not exist or cannot be read.
    pub async fn read(client: &Client, position: &EventPosition) -> Result<Self, Error> {
        if let Some(event) = event::read(client, position).await? {
            return Ok(Self::new(event));
        }
        let reason = position.why_missing(client, "does not exist: it is not written yet, or no longer retained").await;
        Err(Error::failed(format!("event {position} {reason}")))
    }

    /// Adds the derived events, level by level, until the tree has `limit` events. Call it before
    /// [`Tree::with_causes`]. It follows the current circuit definitions.
    ///
    /// # Errors
    /// The topics or circuits cannot be listed, or a topic cannot be read.
    pub async fn add_effects(
        &mut self,
        client: &Client,
        control: &mut Control,
        limit: usize,
        progress: ProgressFn<'_>,
    ) -> Result<(), Error> {
        let routes = Routes::load(client, control).await?;
        let queues = routes.queues();
        let mut children = Children::new(client, &queues, self.event.time_ms, progress);
        let mut count = 1;
        // The events of the current level, each as a path of child indexes from the root.
        let mut level = vec![Vec::new()];
        for _ in 0..DEPTH_MAX {
            let searches = level.iter().map(|path: &Vec<usize>| routes.effects(client, &self.at(path).event, progress));
            let found = try_join_all(searches).await?;
            let mut next = Vec::new();
            for (path, mut effects) in level.iter().zip(found) {
                let cause = &self.at(path).event;
                if queues.iter().any(|queue| queue.topic == cause.position.topic) {
                    effects.append(&mut children.of(cause, &effects, limit - count + 1).await?);
                }
                effects.sort_by_key(|event| event.time_ms);
                for event in effects {
                    if count == limit {
                        self.notes.push(format!("stopped after {limit} events; raise --limit to see more"));
                        return Ok(());
                    }
                    count += 1;
                    let parent = self.at_mut(path);
                    next.push([&path[..], &[parent.effects.len()]].concat());
                    parent.effects.push(Self::of(event));
                }
            }
            if next.is_empty() {
                return Ok(());
            }
            level = next;
        }
        self.notes.push(format!("stopped after {DEPTH_MAX} levels; trace one of the last events to see more"));
        Ok(())
    }

    fn at(&self, path: &[usize]) -> &Self {
        path.iter().fold(self, |tree, index| &tree.effects[*index])
    }

    fn at_mut(&mut self, path: &[usize]) -> &mut Self {
        path.iter().fold(self, |tree, index| &mut tree.effects[*index])
    }

    /// Adds the chain of causes above the tree, up to the earliest one that can be read. [`Tree::notes`] explains a
    /// chain that is cut off.
    pub async fn with_causes(self, client: &Client) -> Self {
        let mut tree = self;
        for _ in 0..DEPTH_MAX {
            let Some(position) = tree.event.cause_position() else { return tree };
            let missing = match event::read_cause(client, &tree.event).await {
                Ok(Some(cause)) => {
                    tree = Self { effects: vec![tree], ..Self::of(cause) };
                    continue;
                }
                Ok(None) => {
                    let reason = position.why_missing(client, "is no longer retained").await;
                    format!("{position}, the cause of {}, {reason}", tree.event.position)
                }
                Err(failure) => format!("{position}, the cause of {}, cannot be read: {failure}", tree.event.position),
            };
            tree.notes.push(missing);
            return tree;
        }
        let more = tree.event.cause_position();
        tree.notes.extend(more.map(|cause| format!("stopped after {DEPTH_MAX} levels; trace {cause} to see more")));
        tree
    }

    /// Adds the recorded steps of the tree's jobs. [`Tree::notes`] names the queues whose steps cannot be read.
    pub async fn add_steps(&mut self, client: &Client) {
        let mut queues = BTreeMap::<_, BTreeMap<_, _>>::new();
        let mut unvisited = vec![&mut *self];
        while let Some(Self { event, effects, steps, .. }) = unvisited.pop() {
            let EventPosition { topic, partition, offset } = &event.position;
            if TopicClass::of(topic) == TopicClass::Jobs {
                let job = event.original_offset.unwrap_or(*offset);
                queues.entry((topic.clone(), *partition)).or_default().insert(job, steps);
            }
            unvisited.extend(effects);
        }
        let mut notes = Vec::new();
        for ((topic, partition), mut jobs) in queues {
            let offsets = BTreeSet::from_iter(jobs.keys().copied());
            match client.list_steps((&topic, partition), &offsets, false).await {
                Ok(mut lists) => {
                    for (offset, steps) in &mut jobs {
                        **steps = lists.remove(offset).unwrap_or_default().calls;
                    }
                }
                Err(error) => notes.push(format!("the recorded steps in {topic}/{partition} cannot be read: {error}")),
            }
        }
        self.notes.extend(notes);
    }

    /// What is missing from the tree, and why.
    pub fn notes(&self) -> Vec<&str> {
        let below = self.effects.iter().flat_map(Self::notes);
        self.notes.iter().map(String::as_str).chain(below).collect()
    }
}
