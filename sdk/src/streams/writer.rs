//! Writes one stream.

use std::collections::VecDeque;

use arqon_proto::EventType;
use bytes::Bytes;
use futures_util::FutureExt;

use super::{
    ERROR_HEADER, NUMBER_HEADER, PREFIX, RESUMED_HEADER, candidate_partitions, check, producer_id,
    resume::{find_stream, last_of_stream, next_number},
};
use crate::{
    error::Error,
    event::NewEvent,
    producer::{Producer, ProducerOptions, delivery::Delivery},
    session::Session,
};

/// Metadata that applies to a whole stream.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StreamOptions {
    /// Schema of the chunks with a version, as in `lab.audio.v1`, or empty.
    pub schema: String,
    /// Metadata for readers, such as the sample rate. It is repeated in every chunk, so keep it short.
    pub headers: Vec<(String, String)>,
}

/// Writes the chunks of one stream, in order and without duplicates. Until [`StreamWriter::end`] is called, the stream
/// stays open, readers wait for more, and [`crate::Client::resume_stream`] can continue it.
///
/// ```no_run
/// # async fn example(client: arqon_sdk::Client, mut sound: impl Iterator<Item = Vec<u8>>) -> Result<(), arqon_sdk::Error> {
/// use arqon_sdk::StreamOptions;
/// let headers = vec![("sample-rate".to_owned(), "48000".to_owned())];
/// let options = StreamOptions { schema: "lab.audio.v1".to_owned(), headers };
/// let mut writer = client.begin_stream("lab.streams", "microphone-1", options).await?;
/// while let Some(samples) = sound.next() {
///     writer.write(samples).await?;
/// }
/// writer.end().await?;
/// # Ok(()) }
/// ```
#[derive(Debug)]
pub struct StreamWriter {
    id: String,
    options: StreamOptions,
    producer: Producer,
    next: u64,
    /// Chunks that are not known to be written, oldest first.
    in_flight: VecDeque<Delivery>,
    failed: Option<Error>,
}

impl StreamWriter {
    pub(crate) async fn begin(session: &Session, topic: &str, id: &str, options: StreamOptions) -> Result<Self, Error> {
        let description = session.router.describe_topic(topic).await?;
        check(&description, id)?;
        let mut writer = Self::open(session, topic, candidate_partitions(&description, id)[0], id, options).await?;
        writer.start(false).await?;
        Ok(writer)
    }

    pub(crate) async fn resume(
        session: &Session,
        topic: &str,
        id: &str,
        options: StreamOptions,
    ) -> Result<Self, Error> {
        let description = session.router.describe_topic(topic).await?;
        check(&description, id)?;
        let (partition, read_to, next) =
            find_stream(&session.router, topic, id, &candidate_partitions(&description, id)).await?;
        let mut writer = Self::open(session, topic, partition, id, options).await?;
        let start = writer.start(true).await?;
        // Account for chunks that the previous writer stored before it was fenced.
        let since = last_of_stream(&session.router, topic, partition, id, read_to..start, &mut { usize::MAX }).await?;
        writer.next = next_number(id, since.as_ref())?.unwrap_or(next);
        Ok(writer)
    }

    async fn open(
        session: &Session,
        topic: &str,
        partition: u32,
        id: &str,
        options: StreamOptions,
    ) -> Result<Self, Error> {
        if let Some((name, _)) = options.headers.iter().find(|(name, _)| name.starts_with(PREFIX)) {
            return Err(Error::invalid("headers", format!("contains {name:?}; the prefix {PREFIX} is reserved")));
        }
        let producer = ProducerOptions {
            partition: Some(partition),
            producer_id: Some(producer_id(id)),
            producer_epoch: 1,
            ..Default::default()
        };
        let producer = session.producer(topic, producer, true).await?;
        Ok(Self { id: id.to_owned(), options, producer, next: 0, in_flight: VecDeque::new(), failed: None })
    }

    /// Writes the start event and returns its offset.
    async fn start(&mut self, resumes: bool) -> Result<u64, Error> {
        let event = self.event(EventType::StreamStart);
        let event = if resumes { event.header(RESUMED_HEADER, "1") } else { event };
        Ok(self.producer.publish(event).await?.offset)
    }

    fn event(&self, event_type: EventType) -> NewEvent {
        let StreamOptions { schema, headers } = self.options.clone();
        NewEvent { schema, headers, key: self.id.clone().into(), event_type, ..Default::default() }
    }

    /// The id of the stream.
    #[must_use]
    pub fn id(&self) -> &str {
        &self.id
    }

    /// The number of the next chunk.
    #[must_use]
    pub fn next_number(&self) -> u64 {
        self.next
    }

    /// Queues a chunk of at most 1 MiB and returns its number. It is sent in the background; this call waits only
    /// under backpressure.
    ///
    /// # Errors
    /// [`Error::Invalid`] if the chunk is too large; the writer stays usable. Otherwise the error of an earlier chunk,
    /// such as `PRODUCER_FENCED` if another writer took over; the writer then accepts no more chunks.
    pub async fn write(&mut self, chunk: impl Into<Bytes>) -> Result<u64, Error> {
        self.check_deliveries()?;
        let number = self.next;
        let event = self.event(EventType::StreamChunk).header(NUMBER_HEADER, number.to_string());
        let delivery = self.producer.send(NewEvent { payload: chunk.into(), ..event }).await?;
        self.in_flight.push_back(delivery);
        self.next += 1;
        Ok(number)
    }

    /// Sets the next chunk's number. Readers see the skipped numbers as a gap.
    ///
    /// # Errors
    /// [`Error::Invalid`] if the number was already used.
    pub fn skip_to(&mut self, number: u64) -> Result<(), Error> {
        if number < self.next {
            return Err(Error::invalid(
                "number",
                format!("is {number}, the minimum is {} (the next chunk number)", self.next),
            ));
        }
        self.next = number;
        Ok(())
    }

    /// Waits until all chunks are written.
    ///
    /// # Errors
    /// As [`StreamWriter::write`].
    pub async fn flush(&mut self) -> Result<(), Error> {
        self.check_deliveries()?;
        self.producer.drain(false).await?;
        while let Some(delivery) = self.in_flight.pop_front() {
            if let Err(error) = delivery.await {
                self.failed = Some(error);
            }
            self.check_deliveries()?;
        }
        Ok(())
    }

    /// Ends the stream once all chunks are written.
    ///
    /// # Errors
    /// Same as [`StreamWriter::write`]. The stream then stays open.
    pub async fn end(&mut self) -> Result<(), Error> {
        self.finish(None).await
    }

    /// Aborts the stream. Readers receive `reason`.
    ///
    /// # Errors
    /// Same as [`StreamWriter::end`].
    pub async fn abort(&mut self, reason: &str) -> Result<(), Error> {
        self.finish(Some(reason)).await
    }

    async fn finish(&mut self, reason: Option<&str>) -> Result<(), Error> {
        self.flush().await?;
        let event = self.event(EventType::StreamEnd).header(NUMBER_HEADER, self.next.to_string());
        let event = match reason {
            Some(reason) => event.header(ERROR_HEADER, reason),
            None => event,
        };
        self.producer.publish(event).await?;
        self.failed = Some(Error::Closed);
        Ok(())
    }

    /// Checks the outcomes of earlier chunks that are already known.
    fn check_deliveries(&mut self) -> Result<(), Error> {
        while self.failed.is_none()
            && let Some(known) = self.in_flight.front_mut().and_then(FutureExt::now_or_never)
        {
            self.in_flight.pop_front();
            self.failed = known.err();
        }
        self.failed.clone().map_or(Ok(()), Err)
    }
}
