//! Synchronous reads of single applied records.

use arqon_proto::{Batch, DecodeError, Offset, RaftIndex, Record, decode_stamps, records, wire::JobStamp};

use crate::{
    error::{Error, ErrorKind, error},
    partition::Replica,
};

/// The batch that holds `offset`, which must be applied.
pub(crate) fn read_batch_containing(replica: &Replica, offset: u64) -> Result<Batch, Error> {
    // The state machine sees an offset shortly before it becomes readable.
    let read = replica.group.log().read_data(Offset(offset), RaftIndex(u64::MAX), 1);
    let batches = read.map_err(|cause| replica.read_error(cause))?;
    let holds = |batch: &Batch| batch.header.base_offset.0 <= offset && offset < batch.header.next_offset().0;
    let missing = || error(ErrorKind::Internal, format_args!("job {offset} is not in the log"));
    batches.into_iter().find(holds).ok_or_else(missing)
}

/// Reads the record at `offset`.
pub(crate) fn read_record(replica: &Replica, offset: u64) -> Result<Record, Error> {
    let batch = read_batch_containing(replica, offset)?;
    let (wanted, mut found) = (offset - batch.header.base_offset.0, None);
    records(&batch, |index, record| {
        if u64::from(index) == wanted {
            found = Some(record.to_record());
        }
        Ok::<_, DecodeError>(())
    })
    .map_err(|cause| error(ErrorKind::Internal, cause))?;
    found.ok_or_else(|| error(ErrorKind::Internal, format_args!("job {offset} is not in the log")))
}

/// Reads the options of the job at `offset` from the log.
pub(crate) fn read_job_stamp(replica: &Replica, offset: u64) -> Option<JobStamp> {
    let batch = read_batch_containing(replica, offset).ok()?;
    let stamps = decode_stamps(&batch.stamps, batch.header.record_count).ok()??;
    stamps.at(offset - batch.header.base_offset.0)?.job.cloned()
}
