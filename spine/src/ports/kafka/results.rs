//! The results of share consumers. They are deduplicated by job, not by the producer's sequence.

use arqon_kafka::headers::{LEASE, decode_lease};
use arqon_proto::{Batch, BatchBuilder, Compression, OUTCOME_HEADER, Outcome, Record, RecordCursor, wire};
use arqon_spine_core::error::{Error, ErrorKind, bad_batch, invalid};
use futures_util::{StreamExt, stream};

use super::client::Client;

/// Results of one batch that are submitted at a time.
const CONCURRENT_COUNT: usize = 64;

fn take_header(record: &mut Record, name: &str) -> Option<String> {
    record.headers.extract_if(.., |(known, _)| known == name).last().map(|(_, value)| value)
}

impl Client {
    /// Writes each result on its own, so that a duplicate does not affect the others. The proposer merges them again.
    /// Returns the base offset if all were stored by this call, one after the other.
    pub(super) async fn write_results(
        &self,
        request: &wire::Produce,
        batch: &Batch,
        compression: Compression,
    ) -> Result<Option<u64>, Error> {
        let mut cursor = RecordCursor::new(batch).map_err(|cause| bad_batch(&cause))?;
        let results = std::iter::from_fn(|| Some(cursor.read().expect("the port built the batch")?.0.to_record()));
        let writes = results.map(|result| self.write_result(request.clone(), result, compression));
        let outcomes: Vec<_> = stream::iter(writes).buffered(CONCURRENT_COUNT).collect().await;
        let offsets = outcomes.into_iter().collect::<Result<Vec<_>, _>>()?;
        Ok(offsets[0].filter(|first| (*first..).zip(&offsets).all(|(expected, offset)| *offset == Some(expected))))
    }

    async fn write_result(
        &self,
        mut request: wire::Produce,
        mut result: Record,
        compression: Compression,
    ) -> Result<Option<u64>, Error> {
        let Some(token) = take_header(&mut result, LEASE).as_deref().and_then(decode_lease) else {
            return Err(invalid(
                LEASE,
                format_args!("{} takes only results; copy the job's header {LEASE}", request.topic),
            ));
        };
        request.lease_tokens.push(token);
        if let Some(name) = take_header(&mut result, OUTCOME_HEADER) {
            let unknown = || invalid(OUTCOME_HEADER, format_args!("{OUTCOME_HEADER} must be succeeded or failed"));
            request.outcomes.push(wire::Outcome::from(Outcome::from_name(&name).ok_or_else(unknown)?).into());
        }
        let mut builder = BatchBuilder::new();
        builder.push(&result).map_err(|cause| bad_batch(&cause))?;
        let batch = builder.build(compression, None);
        let (submitted, _no_charge) =
            self.api.records.produce_batch(&self.session(), &self.quota, request, batch, None)?;
        match submitted.outcome().await {
            Err(Error { kind: ErrorKind::Duplicate(_), .. }) => Ok(None),
            outcome => Ok(Some(outcome?.base_offset)),
        }
    }
}
