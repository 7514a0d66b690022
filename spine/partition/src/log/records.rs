//! Reads of single applied records.

use arqon_proto::{Batch, DecodeError, Offset, RaftIndex, Record, records};
use arqon_spine_core::error::{Error, ErrorKind, error};
use arqon_storage::ReadError;
use futures_util::FutureExt;

use crate::Replica;

/// The batch that holds `offset`, which must be applied.
pub(crate) async fn read_batch_containing(replica: &Replica, offset: u64) -> Result<Batch, Error> {
    let log_start = replica.log_start();
    if offset < log_start.0 {
        return Err(replica.read_error(ReadError::OutOfRange { log_start }));
    }
    let batches = if replica.is_remote(Offset(offset)) {
        replica.read_remote(Offset(offset), 1).await?
    } else {
        // The state machine sees an offset shortly before it becomes readable.
        replica
            .group
            .log()
            .read_data(Offset(offset), RaftIndex(u64::MAX), 1)
            .map_err(|cause| replica.read_error(cause))?
    };
    let holds = |batch: &Batch| batch.header.base_offset.0 <= offset && offset < batch.header.next_offset().0;
    let missing = || error(ErrorKind::Internal, format_args!("job {offset} is not in the log"));
    batches.into_iter().find(holds).ok_or_else(missing)
}

/// Reads the record at `offset`.
pub(crate) async fn read_record(replica: &Replica, offset: u64) -> Result<Record, Error> {
    let batch = read_batch_containing(replica, offset).await?;
    let wanted = offset - batch.header.base_offset.0;
    let mut found = None;
    records(&batch, |index, record| {
        if u64::from(index) == wanted {
            found = Some(record.to_record());
        }
        Ok::<_, DecodeError>(())
    })
    .map_err(|cause| error(ErrorKind::Internal, cause))?;
    found.ok_or_else(|| error(ErrorKind::Internal, format_args!("job {offset} is not in the log")))
}

/// Runs one of these reads without waiting for the archive. A download that it has started continues.
pub(crate) fn without_waiting<T>(replica: &Replica, read: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
    tokio::task::unconstrained(read).now_or_never().unwrap_or_else(|| Err(replica.moved_error()))
}
