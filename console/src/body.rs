//! Reads request bodies into bounded memory.

use std::time::Duration;

use arqon_proto::{Need, RecordLimit, Verb, limits::PAYLOAD_SIZE_MAX};
use axum::body::Body;
use axum::http::StatusCode;
use bytes::Bytes;
use futures_util::TryStreamExt;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::timeout;

use crate::call::Call;
use crate::error::Error;

const TIMEOUT: Duration = Duration::from_secs(60);
const LARGE_SIZE_MAX: usize = 64 << 20;
/// One for each large payload in memory.
static LARGE_PERMITS: Semaphore = Semaphore::const_new(4);

#[derive(Default)]
struct Buffer {
    bytes: Vec<u8>,
    permit: Option<SemaphorePermit<'static>>,
}

impl AsRef<[u8]> for Buffer {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// The body may be large if it is the payload of a `publishing` call. It then holds a permit until it is dropped.
pub(crate) async fn read(body: Body, publishing: Option<&Call>) -> Result<Bytes, Error> {
    let read = async {
        let mut chunks = body.into_data_stream();
        let mut buffer = Buffer::default();
        while let Some(chunk) = chunks.try_next().await.map_err(|error| Error::invalid("body", error))? {
            let size = buffer.bytes.len() + chunk.len();
            if size > PAYLOAD_SIZE_MAX && buffer.permit.is_none() {
                check_large_payloads(publishing.ok_or_else(|| too_large(PAYLOAD_SIZE_MAX, ""))?).await?;
                buffer.permit = LARGE_PERMITS.acquire().await.ok();
            }
            if size > LARGE_SIZE_MAX {
                return Err(too_large(LARGE_SIZE_MAX, ", or submit it with arqon publish"));
            }
            buffer.bytes.extend_from_slice(&chunk);
        }
        Ok(Bytes::from_owner(buffer))
    };
    let late = |_| Error::new(StatusCode::REQUEST_TIMEOUT, "TIMED_OUT", "the body did not arrive in time");
    timeout(TIMEOUT, read).await.map_err(late)?
}

async fn check_large_payloads(call: &Call) -> Result<(), Error> {
    let topic = call.required("topic")?;
    let description = call.client().describe_topic(topic).await?;
    let has_large_records = RecordLimit::of(description.message_size_max) > RecordLimit::DEFAULT;
    if !has_large_records && !description.queue.as_ref().is_some_and(|queue| queue.large_payloads) {
        return Err(too_large(PAYLOAD_SIZE_MAX, ", or allow it on a queue (arqon queue set --large-payloads)"));
    }
    call.require(Need::Topic(Verb::Publish, topic)).await
}

fn too_large(limit: usize, alternative: &str) -> Error {
    let advice = "store larger data as an artifact (arqon artifact put)";
    let message = format!("body: the limit is {} MiB; {advice}{alternative}", limit >> 20);
    Error::new(StatusCode::PAYLOAD_TOO_LARGE, "VALIDATION_ERROR", message)
}
