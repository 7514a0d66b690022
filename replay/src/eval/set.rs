//! A verified set, and its replay.

use std::collections::HashSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use arqon_admin::{Connector, Error, ProgressFn};
use arqon_proto::wire::{QueueSettingsChange, ReplaySpec};
use arqon_sdk::{Client, QueueOptions, TopicOptions};
use futures_util::{StreamExt, stream};

use super::artifacts::{Artifacts, Uploader};
use super::format::{HEADER_FILE, Header};
use super::reader::{Reader, read_header};
use crate::Replay;
use crate::pipeline::{self, Case, Edges, NotRun, Plan, Shape};

/// An evaluation set on disk.
#[derive(Debug)]
pub struct Set {
    directory: PathBuf,
    header: Arc<Header>,
}

impl Set {
    /// Reads and checks all files of the set. It blocks.
    ///
    /// # Errors
    /// A file is missing, damaged or ambiguous. The error names its line.
    pub fn open(directory: &Path) -> Result<Self, Error> {
        let header = Arc::new(read_header(directory)?);
        Edges::compile(&header.shape).map_err(|error| error.at(directory.join(HEADER_FILE).display()))?;
        let mut reader = Reader::open(directory, header.clone())?;
        let mut artifacts = Artifacts::new(directory);
        let mut jobs = HashSet::new();
        while let Some(case) = reader.next_case()? {
            if !jobs.insert(case.job) {
                return Err(reader.error(format!("job {} is listed twice; remove one line", case.job)));
            }
            artifacts.verify(&case).map_err(|error| reader.error(error))?;
        }
        Ok(Self { directory: directory.to_owned(), header })
    }

    /// The pipeline as it was recorded.
    #[must_use]
    pub fn shape(&self) -> &Shape {
        &self.header.shape
    }

    /// Whether it has only inputs and expected values, and no recorded results.
    #[must_use]
    pub fn is_imported(&self) -> bool {
        self.header.selection.is_none()
    }

    /// Creates the source and the queues, unless they exist, and allows large payloads.
    ///
    /// # Errors
    /// The bus refuses a topic.
    pub async fn create_topics(&self, client: &Client) -> Result<(), Error> {
        for (topic, queue) in &self.shape().queues {
            let attempts_max = self.header.attempts_max.get(topic).copied();
            let results_topic = Some(queue.results_topic.clone()).filter(|name| !name.is_empty());
            let options = QueueOptions { results_topic, ..Default::default() };
            let common = TopicOptions { attempts_max, ..Default::default() };
            match client.describe_topic(topic).await {
                Ok(known) => known,
                // The answers are in the set, so any schema will do.
                Err(_) if queue.not_run == Some(NotRun::Question) => {
                    client.create_question_queue(topic, common, "{}").await?
                }
                Err(_) => client.create_queue(topic, common, options).await?,
            };
            // A task does this only for a queue that it creates itself.
            let change = QueueSettingsChange { large_payloads: Some(true), ..Default::default() };
            client.configure_queue(topic, change).await?;
        }
        client.create_topic(&self.shape().source, TopicOptions::default()).await?;
        Ok(())
    }

    /// Replays all jobs according to `plan`, and returns the replay once it has ended.
    ///
    /// # Errors
    /// The bus refuses the replay, or the files have changed since they were checked.
    pub async fn run(
        &self,
        connect: &dyn Connector,
        plan: &Plan,
        allow_effects: bool,
        progress: ProgressFn<'_>,
    ) -> Result<Replay, Error> {
        let queue = plan.shape.queues.keys().next().cloned().unwrap_or_default();
        let uploader = Uploader::new(&self.directory, connect.client().await?, queue);
        let reader = Reader::open(&self.directory, self.header.clone())?;
        let cases = stream::try_unfold((reader, uploader), next_case).boxed();
        // Unlike a replay of history it may have effects: no other client has its cases, so none can repeat them.
        let spec = ReplaySpec { effects: allow_effects, ..Default::default() };
        let replay = pipeline::start(connect, plan, spec, progress).await?;
        pipeline::drive(connect, &replay, Some(cases), progress).await
    }
}

type Source = (Reader, Uploader);

async fn next_case((mut reader, mut uploader): Source) -> Result<Option<(Case, Source)>, Error> {
    let Some(mut case) = reader.next_case()? else { return Ok(None) };
    uploader.upload(&mut case).await?;
    Ok(Some((case, (reader, uploader))))
}
