//! The topic in which a pipeline replay stores its trials.
//!
//! A trial may exceed the size of an event, so it is written in parts, each with the header `DRIVER/WRITE/INDEX/COUNT`.
//! Drivers may overlap and repeat cases. A job's first complete trial counts.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet, VecDeque, btree_map::Entry};
use std::fs::File;
use std::io::{Read, Seek, SeekFrom, Write};
use std::time::Duration;

use antidote::Mutex;
use arqon_admin::Error;
use arqon_compare::Job;
use arqon_sdk::{Client, ConsumerOptions, Delivery, NewEvent, Producer, ProducerOptions, Start};
use bytes::Bytes;
use prost::Message;

use super::trial::Trial;
use crate::{Replay, StepUses};

const SCHEMA: &str = "arqonbus.replay.trial.v1";
const PART_HEADER: &str = "trial-part";
const PART_SIZE: usize = 512 << 10;
/// The parts whose acknowledgement has not been checked.
const PENDING_COUNT_MAX: usize = 1_024;

/// Appends the trials of one driver.
pub(super) struct Journal {
    producer: Producer,
    topic: String,
    driver: u64,
    write_count: u64,
    pending: VecDeque<Delivery>,
}

impl Journal {
    /// Also returns the jobs that have a trial.
    pub(super) async fn open(client: &Client, replay: &Replay, driver: u64) -> Result<(Self, HashSet<Job>), Error> {
        let mut jobs = HashSet::new();
        read(client, replay, |trial| {
            jobs.insert(trial.job());
            Ok(())
        })
        .await?;
        let options = ProducerOptions { partition: Some(0), linger: Duration::from_millis(5), ..Default::default() };
        let producer = client.producer(&replay.spec.results, options).await?;
        let topic = replay.spec.results.clone();
        Ok((Self { producer, topic, driver, write_count: 0, pending: VecDeque::new() }, jobs))
    }

    /// The trial is known to be stored only after [`Self::flush`].
    pub(super) async fn append(&mut self, trial: Trial) -> Result<(), Error> {
        self.confirm(PENDING_COUNT_MAX).await?;
        let trial = Bytes::from(trial.encode_to_vec());
        self.write_count += 1;
        let count = trial.len().div_ceil(PART_SIZE);
        for (index, part) in trial.chunks(PART_SIZE).enumerate() {
            let header = format!("{}/{}/{index}/{count}", self.driver, self.write_count);
            let event = NewEvent::new(trial.slice_ref(part)).schema(SCHEMA).header(PART_HEADER, header);
            self.pending.push_back(self.producer.send(event).await.map_err(arqon_sdk::Error::from)?);
        }
        Ok(())
    }

    pub(super) async fn flush(&mut self) -> Result<(), Error> {
        self.confirm(0).await
    }

    /// Waits until at most `count` parts are unconfirmed. After an outage, the next run repeats the cases that it lacks.
    async fn confirm(&mut self, count: usize) -> Result<(), Error> {
        for delivery in self.pending.drain(..self.pending.len().saturating_sub(count)) {
            delivery.await.map_err(|error| write_failed(error.into(), &self.topic))?;
        }
        Ok(())
    }
}

fn write_failed(error: Error, topic: &str) -> Error {
    let error = error.at("cannot write the replay's journal");
    if error.code() != "POLICY_BLOCKED" {
        return error;
    }
    let prefix = topic.trim_end_matches(|it: char| it.is_ascii_digit());
    error.with_advice(&format!(
        "a policy binding such as '*' also covers the journal {topic}, whose records are not JSON; narrow that \
         binding, or bind a policy that allows every event to '{prefix}*'"
    ))
}

/// A local copy of a journal, in a temporary file.
pub(crate) struct Trials {
    file: Mutex<File>,
    /// The position and size of each job's trial.
    spans: BTreeMap<Job, (u64, usize)>,
}

impl Trials {
    pub(super) async fn download(client: &Client, replay: &Replay) -> Result<Self, Error> {
        let mut file = tempfile::tempfile().map_err(file_failed)?;
        let mut spans = BTreeMap::new();
        let mut position = 0;
        read(client, replay, |trial| {
            if let Entry::Vacant(entry) = spans.entry(trial.job()) {
                let bytes = trial.encode_to_vec();
                file.write_all(&bytes).map_err(file_failed)?;
                entry.insert((position, bytes.len()));
                position += bytes.len() as u64;
            }
            Ok(())
        })
        .await?;
        Ok(Self { file: Mutex::new(file), spans })
    }

    /// In ascending order.
    pub(crate) fn jobs(&self) -> Vec<Job> {
        self.spans.keys().copied().collect()
    }

    pub(super) fn get(&self, job: Job) -> Result<Trial, Error> {
        let (position, size) = *self.spans.get(&job).ok_or_else(|| Error::failed(format!("job {job} has no trial")))?;
        let mut bytes = vec![0_u8; size];
        let mut file = self.file.lock();
        file.seek(SeekFrom::Start(position)).map_err(file_failed)?;
        file.read_exact(&mut bytes).map_err(file_failed)?;
        Trial::decode(Bytes::from(bytes)).map_err(Error::failed)
    }
}

fn file_failed(error: std::io::Error) -> Error {
    Error::failed(format!("cannot use the comparison's temporary file: {error}"))
}

/// The queues that cases have reached, and that the replay's plan lacks.
pub(crate) async fn unplanned_queues(client: &Client, replay: &Replay) -> Result<BTreeSet<String>, Error> {
    let mut queues = BTreeSet::new();
    read(client, replay, |trial| {
        queues.extend(trial.unplanned);
        Ok(())
    })
    .await?;
    Ok(queues)
}

/// What the finished cases have done with their recorded steps.
pub(crate) async fn step_uses(client: &Client, replay: &Replay) -> Result<StepUses, Error> {
    let mut uses = StepUses::default();
    read(client, replay, |trial| {
        uses.add(&trial.step_uses.unwrap_or_default());
        Ok(())
    })
    .await?;
    Ok(uses)
}

/// Calls `visit` with each complete trial.
pub(super) async fn read(
    client: &Client,
    replay: &Replay,
    mut visit: impl FnMut(Trial) -> Result<(), Error>,
) -> Result<(), Error> {
    let topic = &replay.spec.results;
    let options = ConsumerOptions { from: Start::Earliest, stop_at_end: true, ..Default::default() };
    let mut consumer = client.consumer(topic, options).await?;
    let mut parts = Parts::default();
    while let Some(event) = consumer.next().await? {
        let header = event.headers.get(PART_HEADER).filter(|_| &*event.schema == SCHEMA);
        if let Some(bytes) = header.and_then(|header| parts.add(header, &event.payload)) {
            visit(
                Trial::decode(bytes).map_err(|error| Error::failed(error).at(format!("{topic}/0/{}", event.offset)))?,
            )?;
        }
    }
    Ok(())
}

/// By driver: the write and index of the part that continues its trial, and the bytes so far.
#[derive(Default)]
struct Parts(HashMap<u64, ([u64; 2], Vec<u8>)>);

impl Parts {
    /// Returns the trial that this part completes.
    fn add(&mut self, header: &str, part: &[u8]) -> Option<Bytes> {
        let numbers = header.split('/').map(|number| number.parse().ok()).collect::<Option<Vec<u64>>>()?;
        let [driver, write, index, count] = numbers[..] else { return None };
        let begun = self.0.remove(&driver).filter(|(next, _)| *next == [write, index]);
        let mut bytes = if index == 0 { Vec::new() } else { begun?.1 };
        bytes.extend_from_slice(part);
        if index + 1 == count {
            return Some(bytes.into());
        }
        self.0.insert(driver, ([write, index + 1], bytes));
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_policy_that_blocks_the_journal_is_named_with_the_remedy() {
        let message = |code: &str| write_failed(Error::failed("no").with_code(code), "a.replays.17").to_string();
        assert!(message("POLICY_BLOCKED").ends_with("bind a policy that allows every event to 'a.replays.*'"));
        assert!(!message("QUOTA_EXCEEDED").contains("policy"));
    }

    #[test]
    fn only_the_consecutive_parts_of_one_write_form_a_trial() {
        let mut parts = Parts::default();
        let written = [
            ("1/1/0/2", "a"),
            ("2/1/0/1", "x"),
            ("1/1/1/2", "b"),
            ("1/2/0/2", "c"),
            ("1/3/1/2", "d"),
            ("1", "e"),
            ("1/4/0/1", "f"),
        ];
        let trials: Vec<_> = written.iter().filter_map(|(header, part)| parts.add(header, part.as_bytes())).collect();
        assert_eq!(trials, ["x", "ab", "f"].map(Bytes::from));
    }
}
