//! Reads the open dead letters of a queue.

use std::sync::Arc;

use arqon_proto::wire::{self, ErrorCode};

use crate::{
    consumer::payloads::{HeldEvent, PayloadLoader},
    error::Error,
    event::{Event, Events, Origin},
    transport::{fetch::fetch_raw, router::Router},
};

/// Fetch size for dead letters in bytes, unless a single one is larger.
const FETCH_SIZE: u32 = 1 << 20;

/// The dead letters that were open when [`crate::Client::dead_letters`] was called. Each has the job's payload, key and
/// headers, the job as its cause, and an `arqonbus-dead-reason` header.
#[derive(Debug)]
pub struct DeadLetters {
    router: Arc<Router>,
    topic: Arc<str>,
    /// The partitions that are not fully read, in reverse order. `log_start` is the next offset to read.
    partitions: Vec<wire::DeadLetters>,
    /// The fetched batches of the current partition, in reverse order.
    fetched: Vec<Events>,
    count: u64,
    loader: Arc<PayloadLoader>,
    held: Option<Box<HeldEvent>>,
}

impl DeadLetters {
    pub(crate) fn open(router: Arc<Router>, loader: Arc<PayloadLoader>, listed: wire::ListDeadLettersResponse) -> Self {
        let count = listed.partitions.iter().map(open_count).sum();
        let partitions = listed.partitions.into_iter().rev().collect();
        Self { router, topic: listed.topic.into(), partitions, fetched: Vec::new(), count, loader, held: None }
    }

    /// Like [`crate::Consumer::with_payload_references`]. Retrying or dropping a dead letter does not need its payload.
    #[must_use]
    pub fn with_payload_references(self) -> Self {
        self.loader.disable();
        self
    }

    /// Like [`crate::Consumer::with_references_if_denied`].
    #[must_use]
    pub fn with_references_if_denied(self) -> Self {
        self.loader.pass_denied();
        self
    }

    /// The total number of open dead letters, including those already read.
    #[must_use]
    pub fn count(&self) -> u64 {
        self.count
    }

    /// Whether the dead letter at this position is open and has not been read yet.
    #[must_use]
    pub fn is_open(&self, partition: u32, offset: u64) -> bool {
        let is_open = |at: &wire::DeadLetters| offset >= at.log_start && next_open(at, offset) == Some(offset);
        self.partitions.iter().any(|at| at.partition == partition && is_open(at))
    }

    /// Returns the next dead letter, oldest first within each partition, or `None` after the last. Skips those that
    /// retention has deleted. Cancel-safe.
    ///
    /// # Errors
    /// Missing read permission, a large payload that cannot be loaded, or a timeout. The next call tries again.
    pub async fn next(&mut self) -> Result<Option<Event>, Error> {
        let held = match &mut self.held {
            Some(held) => held,
            None => match self.next_stored().await? {
                Some(event) if event.payload_reference().is_some() => {
                    self.held.insert(HeldEvent::new(&self.loader, event))
                }
                other => return Ok(other),
            },
        };
        let dead_letter = held.load(false).await?;
        self.held = None;
        Ok(Some(dead_letter))
    }

    async fn next_stored(&mut self) -> Result<Option<Event>, Error> {
        let bad = |source| Error::BadData { server: self.topic.to_string(), source };
        while let Some(letters) = self.partitions.last_mut() {
            let Some(offset) = next_open(letters, letters.log_start) else {
                self.partitions.pop();
                self.fetched.clear();
                continue;
            };
            while let Some(events) = self.fetched.last_mut() {
                if let Some(dead_letter) = events.next(|at| at == offset).map_err(bad)? {
                    letters.log_start = offset + 1;
                    return Ok(Some(dead_letter));
                }
                self.fetched.pop();
            }
            let topic = self.topic.to_string();
            let partition = letters.partition;
            let fetch = wire::Fetch { topic, partition, offset, bytes_max: FETCH_SIZE, ..Default::default() };
            let batches = match fetch_raw(&self.router, fetch, None).await {
                Err(Error::Server { code: ErrorCode::OffsetOutOfRange, details, .. }) if details.log_start > offset => {
                    letters.log_start = details.log_start;
                    continue;
                }
                fetched => fetched?.batches,
            };
            if batches.is_empty() {
                letters.log_start = letters.end;
            }
            for batch in batches.iter().rev() {
                let origin = Origin { topic: self.topic.clone(), tenant: self.router.tenant(), partition };
                self.fetched.push(Events::new(origin, batch).map_err(bad)?);
            }
        }
        Ok(None)
    }
}

/// The first open dead letter at or after `offset`.
fn next_open(letters: &wire::DeadLetters, mut offset: u64) -> Option<u64> {
    // The ranges are sorted.
    let from = letters.handled.partition_point(|range| range.first + u64::from(range.count) <= offset);
    for range in &letters.handled[from..] {
        if offset < range.first {
            break;
        }
        offset = range.first + u64::from(range.count);
    }
    (offset < letters.end).then_some(offset)
}

fn open_count(letters: &wire::DeadLetters) -> u64 {
    let kept = |first: u64, end: u64| end.min(letters.end).saturating_sub(first.max(letters.log_start));
    let handled = letters.handled.iter().map(|range| kept(range.first, range.first + u64::from(range.count)));
    kept(letters.log_start, letters.end).saturating_sub(handled.sum())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn open_dead_letters_are_retained_and_unhandled() {
        let handled = [(0, 1), (2, 3), (7, 1), (8, 2)];
        let handled = handled.map(|(first, count)| wire::OffsetRange { first, count, attempt: 0 }).to_vec();
        let letters = wire::DeadLetters { partition: 0, log_start: 1, end: 12, handled };
        let open = std::iter::successors(next_open(&letters, 1), |offset| next_open(&letters, offset + 1));
        assert_eq!(open.collect::<Vec<_>>(), [1, 5, 6, 10, 11]);
        assert_eq!(open_count(&letters), 5);
    }
}
