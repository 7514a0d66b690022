//! Reads and decompresses request bodies into bounded memory.

use std::io::{self, Write};
use std::time::Duration;

use arqon_proto::{Need, RecordLimit, Verb, limits::PAYLOAD_SIZE_MAX};
use axum::body::Body;
use axum::http::{HeaderMap, StatusCode, header};
use bytes::Bytes;
use flate2::write::MultiGzDecoder;
use futures_util::TryStreamExt;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::task::yield_now;
use tokio::time::timeout;

use crate::call::Call;
use crate::error::Error;

const TIMEOUT: Duration = Duration::from_secs(60);
const LARGE_SIZE_MAX: usize = 64 << 20;
/// Gzip is decompressed in pieces of this size, each of which gives about 1 MiB at most.
const PIECE_SIZE: usize = 1 << 10;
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

impl Buffer {
    async fn add(&mut self, bytes: &[u8], publishing: Option<&Call>) -> Result<(), Error> {
        let size = self.bytes.len() + bytes.len();
        if size > PAYLOAD_SIZE_MAX && self.permit.is_none() {
            check_large_payloads(publishing.ok_or_else(|| too_large(PAYLOAD_SIZE_MAX, ""))?).await?;
            self.permit = LARGE_PERMITS.acquire().await.ok();
        }
        if size > LARGE_SIZE_MAX {
            return Err(too_large(LARGE_SIZE_MAX, ", or submit it with arqon publish"));
        }
        self.bytes.extend_from_slice(bytes);
        Ok(())
    }
}

/// Refuses any other encoding, which would be stored as if it were the payload.
fn is_gzip(headers: &HeaderMap) -> Result<bool, Error> {
    let values = headers.get_all(header::CONTENT_ENCODING).iter();
    let encoding = Vec::from_iter(values.map(|value| String::from_utf8_lossy(value.as_bytes()))).join(", ");
    match encoding.to_ascii_lowercase().as_str() {
        "" | "identity" => Ok(false),
        "gzip" | "x-gzip" => Ok(true),
        _ => {
            let message = format!("Content-Encoding: {encoding:.100} is not supported; use gzip, or none");
            Err(Error::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, "VALIDATION_ERROR", message))
        }
    }
}

/// The body may be large if it is the payload of a `publishing` call. It then holds a permit until it is dropped. The
/// limits apply to its decompressed size.
pub(crate) async fn read(headers: &HeaderMap, body: Body, publishing: Option<&Call>) -> Result<Bytes, Error> {
    let mut gzip = is_gzip(headers)?.then(|| MultiGzDecoder::new(Vec::<u8>::new()));
    let malformed = |error: io::Error| Error::invalid("body", format_args!("is not valid gzip: {error}"));
    let read = async move {
        let mut chunks = body.into_data_stream();
        let mut buffer = Buffer::default();
        while let Some(chunk) = chunks.try_next().await.map_err(|error| Error::invalid("body", error))? {
            let Some(decoder) = &mut gzip else {
                buffer.add(&chunk, publishing).await?;
                continue;
            };
            for piece in chunk.chunks(PIECE_SIZE) {
                decoder.write_all(piece).map_err(malformed)?;
                let decoded = std::mem::take(decoder.get_mut());
                buffer.add(&decoded, publishing).await?;
                yield_now().await;
            }
        }
        if let Some(decoder) = gzip {
            let rest = decoder.finish().map_err(malformed)?;
            buffer.add(&rest, publishing).await?;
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
