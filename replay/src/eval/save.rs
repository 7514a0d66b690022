//! Saves a sample of history as a set.

use std::path::{Path, PathBuf};

use arqon_admin::{Connector, Error, Point, Progress, ProgressFn};
use arqon_sdk::Client;
use futures_util::TryStreamExt;
use serde::Serialize;
use serde_json::Value;

use super::artifacts::Artifacts;
use super::format::Header;
use super::writer::Writer;
use crate::pipeline::{Case, NotRun, Selection, Shape, history};
use crate::{Expected, ids_of};

/// The most omitted jobs that are reported one by one.
const WARNING_COUNT_MAX: u64 = 5;

/// What to save.
#[derive(Clone, Debug, Default)]
pub struct SaveOptions {
    /// The jobs, without ranges. An empty source means the circuit's only source.
    pub selection: Selection,
    /// The circuit whose edges are followed.
    pub circuit: Option<String>,
    /// The start of the range; by default the oldest retained event.
    pub from: Option<Point>,
    /// The end of the range; by default now.
    pub to: Option<Point>,
    /// The queues, tasks or operators that a run of the set never runs.
    pub recorded: Vec<String>,
    /// A CSV or JSON Lines file of expected values by job id.
    pub expected: Option<PathBuf>,
}

/// The contents of a new set.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub struct Saved {
    /// The jobs in the set.
    pub jobs: u64,
    /// Those with expected values.
    pub labelled: u64,
    /// The selected jobs that are not in the set, because their history is incomplete.
    pub omitted: u64,
    /// The artifacts in the set.
    pub artifacts: usize,
}

/// Writes the selected jobs, with all steps that followed from them, to a new directory. It only reads from the bus.
///
/// # Errors
/// The directory exists, a topic cannot be read, or no selected job has a complete history.
pub async fn save(
    connect: &dyn Connector,
    directory: &Path,
    options: SaveOptions,
    progress: ProgressFn<'_>,
) -> Result<Saved, Error> {
    let expected = options.expected.as_deref().map(Expected::read).transpose()?;
    let mut writer = Writer::create(directory)?;
    let client = connect.client().await?;
    let shape = Shape::describe(connect, &options.selection.source, options.circuit.as_deref()).await?;
    let selection = Selection { source: shape.source.clone(), ..options.selection };
    let selection = selection.within(&client, options.from, options.to).await?;
    let mut header = Header::new(shape.survey(connect, &selection).await?, Some(selection.clone()));
    options.recorded.iter().try_for_each(|name| mark_recorded(&mut header.shape, name))?;
    for topic in header.shape.queues.keys() {
        header.attempts_max.insert(topic.clone(), client.describe_topic(topic).await?.attempts_max);
    }
    header.attempts_max.retain(|_, attempts| *attempts > 0);

    let mut artifacts = Artifacts::new(writer.directory());
    let mut saved = Saved::default();
    let mut cases = history(client.clone(), header.shape.clone(), selection);
    while let Some(mut case) = cases.try_next().await? {
        case.complete(&client).await?;
        if case.recorded.unjudged.is_none() && !artifacts.download(&client, &case).await? {
            case.recorded.unjudged = Some("one of its artifacts is deleted or damaged".to_owned());
        }
        if let Some(reason) = &case.recorded.unjudged {
            saved.omitted += 1;
            if saved.omitted <= WARNING_COUNT_MAX {
                progress(Progress::Warning(format!("job {} is omitted: {reason}", case.job)));
            }
            continue;
        }
        if let Some(expected) = &expected {
            case.expected = expected_of(&client, &case, expected).await?;
        }
        writer.add(&case)?;
        saved.jobs += 1;
        saved.labelled += u64::from(case.expected.is_some());
    }
    if saved.jobs == 0 {
        return Err(Error::failed("no selected job has a complete history; choose another range with --from and --to"));
    }
    if let Some(path) = options.expected.filter(|_| saved.labelled == 0) {
        let problem = "no row has the id of a selected job; use its job id, or TOPIC/PARTITION/OFFSET";
        return Err(Error::invalid_argument(format!("--expected {}: {problem}", path.display())));
    }
    writer.finish(header)?;
    Ok(Saved { artifacts: artifacts.count(), ..saved })
}

fn mark_recorded(shape: &mut Shape, name: &str) -> Result<(), Error> {
    let mut is_known = false;
    for (topic, queue) in &mut shape.queues {
        if topic == name || topic.strip_suffix(".jobs") == Some(name) || queue.operator == name {
            queue.not_run.get_or_insert(NotRun::Named);
            is_known = true;
        }
    }
    if is_known {
        return Ok(());
    }
    let queues = shape.queues.keys().cloned().collect::<Vec<_>>().join(", ");
    Err(Error::invalid_argument(format!("--recorded {name:?} is not a task of the pipeline, which has {queues}")))
}

async fn expected_of(client: &Client, case: &Case, expected: &Expected) -> Result<Option<Value>, Error> {
    let event = client.resolve_payload(case.recorded.steps[0].input.clone()).await?;
    let input: Value = serde_json::from_slice(&event.payload).unwrap_or_default();
    Ok(ids_of(&event, &input, format!("{}/{}", event.topic, case.job)).iter().find_map(|id| expected.row(id)))
}
