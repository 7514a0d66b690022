//! Attaches broker metadata (stamps) to a batch.

use std::sync::Arc;

use arqon_proto::{Batch, decode_stamps, limits, wire::Stamps};
use arqon_spine_core::error::{Error, bad_batch, invalid};
use bytes::Bytes;

/// Attaches encoded stamps to a batch.
///
/// # Errors
/// VALIDATION_ERROR: the stamps make the batch too large.
pub(crate) fn add_stamps(batch: &mut Batch, encoded: Bytes) -> Result<(), Error> {
    let size = batch.header.batch_size() + encoded.len();
    let limit = limits::BATCH_SIZE_MAX;
    if size > limit {
        let message =
            format!("batch has {size} bytes with its stamps, the limit is {limit}; send fewer records at a time");
        return Err(invalid("batch", message));
    }
    batch.set_stamps(encoded);
    Ok(())
}

/// Like [`add_stamps`], and returns the decoded stamps, which the proposer needs for admission.
pub(crate) fn put_stamps(batch: &mut Batch, encoded: Bytes) -> Result<Option<Arc<Stamps>>, Error> {
    add_stamps(batch, encoded)?;
    let stamps = decode_stamps(&batch.stamps, batch.header.record_count).map_err(|cause| bad_batch(&cause))?;
    Ok(stamps.map(Arc::new))
}
