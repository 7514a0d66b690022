//! Audio from a range of a stream, in the format that `nvm-operator` writes.

use std::{collections::HashMap, time::Duration};

use arqon_audio::Sound;
use arqon_operators::{AttemptError, JobError};
use arqon_sdk::{Client, Error, StreamItem, StreamReaderOptions, wire::ErrorCode};
use serde::Deserialize;

use crate::limits;

/// Chunks are mono, 32-bit little-endian floats.
const CHUNK_SCHEMA: &str = "arqonbus.nvm.chunk.v1";
const RATE_HEADER: &str = "sample-rate";
const SIMULATED_HEADER: &str = "simulated";
const RETRY_DELAY: Duration = Duration::from_secs(2);

/// A half-open range of chunk numbers. Without `to`, it lasts until the stream ends.
#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "an object with topic and id")]
pub(crate) struct StreamRange {
    topic: String,
    id: String,
    #[serde(default)]
    from: u64,
    to: Option<u64>,
}

impl StreamRange {
    /// Returns the audio, and whether the stream is marked as simulated.
    ///
    /// # Errors
    /// The job fails unless every chunk of the range is there and valid. It is retried if the stream has yet to reach the
    /// end of the range, and waits during an outage.
    pub(crate) async fn read(&self, client: &Client, attempt: u32) -> Result<(Sound, bool), AttemptError> {
        let Self { topic, id, from, to } = self;
        if let Some(to) = to.filter(|to| to <= from) {
            return Err(JobError::failed(format!("stream.to: is {to}, it must be above from ({from})")).into());
        }
        let options = StreamReaderOptions { stream: Some(id.clone()), stop_at_end: true, ..Default::default() };
        let mut reader = client.stream_reader(topic, options).await.map_err(classify)?;
        let mut sound = None;
        let mut is_simulated = false;
        while let Some(item) = reader.next().await.map_err(classify)? {
            if let StreamItem::Start { headers, .. } = &item {
                is_simulated = headers.get(SIMULATED_HEADER).is_some_and(|value| value == "true");
            }
            let is_complete = self.collect(item, &mut sound).map_err(failed)?;
            if let Some(sound) = sound.take_if(|_| is_complete) {
                return Ok((sound, is_simulated));
            }
        }
        if sound.is_none() {
            return Err(failed(format!("{topic} has no stream {id:?}")));
        }
        let reason = format!("stream: {id:?} is still open and has not reached the end of the range");
        Err(JobError::retry_later(attempt, reason).into())
    }

    /// Adds `item` to `sound`, and returns whether the range is complete.
    fn collect(&self, item: StreamItem, sound: &mut Option<Sound>) -> Result<bool, String> {
        let end = self.to.unwrap_or(u64::MAX);
        match (item, sound) {
            (StreamItem::Start { schema, headers, .. }, sound) => *sound = Some(start(&schema, &headers)?),
            (StreamItem::Chunk { number, payload, .. }, Some(sound)) if number >= self.from => {
                append(sound, &payload).map_err(|problem| format!("chunk {number}: {problem}"))?;
                return Ok(number >= end - 1);
            }
            (StreamItem::Gap { from, to, .. }, _) if to > self.from => {
                return Err(format!("chunks {from} to {} are missing; choose a range without them", to - 1));
            }
            (StreamItem::End { count, error: Some(error), .. }, _) => {
                return Err(format!("was aborted after {count} chunks: {error}"));
            }
            (StreamItem::End { count, .. }, _) if self.to.is_some() || count <= self.from => {
                return Err(format!(
                    "has only {count} chunks, the range needs chunk {}",
                    self.to.map_or(self.from, |to| to - 1)
                ));
            }
            (StreamItem::End { .. }, _) => return Ok(true),
            _ => {}
        }
        Ok(false)
    }
}

fn start(schema: &str, headers: &HashMap<String, String>) -> Result<Sound, String> {
    if schema != CHUNK_SCHEMA {
        return Err(format!("its schema is {schema:?}, expected {CHUNK_SCHEMA} (mono, 32-bit little-endian floats)"));
    }
    let text = headers.get(RATE_HEADER).map_or("", String::as_str);
    let rate = text.parse().map_err(|_| format!("the header {RATE_HEADER} is {text:?}, expected a number of Hz"))?;
    limits::check(&format!("the header {RATE_HEADER}"), rate, Sound::RATES)?;
    Ok(Sound { rate, samples: Vec::new() })
}

fn append(sound: &mut Sound, chunk: &[u8]) -> Result<(), String> {
    let (samples, []) = chunk.as_chunks() else {
        return Err(format!("has {} bytes, which is not a multiple of 4", chunk.len()));
    };
    for &bytes in samples {
        let sample = f32::from_le_bytes(bytes);
        limits::check("a sample", sample, limits::STREAM_SAMPLE)?;
        sound.samples.push(sample);
    }
    limits::check_duration(sound, limits::AUDIO_SECONDS_MAX)
}

fn failed(problem: String) -> AttemptError {
    JobError::failed(format!("stream: {problem}")).into()
}

fn classify(error: Error) -> AttemptError {
    if error.is_transient() || error.code() == Some(ErrorCode::AuthorizationDenied) {
        tracing::warn!(%error, "cannot read a stream; the job waits");
        return AttemptError::postponed(RETRY_DELAY, format!("stream: {error}"));
    }
    failed(error.to_string())
}
