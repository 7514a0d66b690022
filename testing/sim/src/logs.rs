//! Reads the logs on disk after all nodes have stopped.

use std::collections::BTreeMap;

use arqon_proto::{Batch, BatchKind, DecodeError, RaftIndex, limits};
use arqon_storage::Log;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::{cluster::Cluster, history::decode, invariants::ReplicaLog};

/// Logs by group.
type Logs = BTreeMap<u64, Vec<ReplicaLog>>;

/// Returns the logs of all members, and errors for stores that cannot be opened. With `wants_values`, the logs include
/// offsets and values.
pub fn read(cluster: &mut Cluster, wants_values: bool) -> (Logs, Vec<String>) {
    let mut out = Logs::new();
    let mut errors = Vec::new();
    for index in &cluster.members {
        let machine = &mut cluster.machines[*index];
        let node = u64::from(machine.number);
        let store = match machine.open_store() {
            Ok(store) => store,
            Err(error) => {
                errors.push(format!("cannot open the store of node {node} after the run: {error}"));
                continue;
            }
        };
        let logs = match store.logs() {
            Ok(logs) => logs,
            Err(error) => {
                errors.push(format!("cannot list the logs of node {node} after the run: {error}"));
                continue;
            }
        };
        for (group, replica) in logs {
            let log = match store.open_log(group, replica) {
                Ok((log, _)) => read_log(node, &log, wants_values),
                Err(error) => ReplicaLog { node, failed: Some(error.to_string()), ..ReplicaLog::default() },
            };
            out.entry(group.0).or_default().push(log);
        }
    }
    (out, errors)
}

fn read_log(node: u64, log: &Log, wants_values: bool) -> ReplicaLog {
    let first = log.purged().map_or(0, |purged| purged.index.0 + 1);
    let end = log.last().map_or(first, |last| last.index.0 + 1);
    let committed = log.committed().map_or(0, |committed| committed.index.0);
    let mut out = ReplicaLog { node, committed, ..ReplicaLog::default() };
    let mut next = first;
    while next < end {
        let range = RaftIndex(next)..RaftIndex(end);
        let batches = match log.entries(range, limits::FETCH_SIZE_MAX) {
            Ok(batches) if !batches.is_empty() => batches,
            Ok(_) => {
                out.failed = Some(format!("entry {next} is missing"));
                return out;
            }
            Err(error) => {
                out.failed = Some(error.to_string());
                return out;
            }
        };
        for batch in batches {
            let header = &batch.header;
            let hash = xxh3_64_with_seed(&batch.records, xxh3_64(&batch.stamps) ^ header.time_ms);
            out.entries.push((header.term.0, header.index.0, header.base_offset.0, hash));
            next = header.index.0 + 1;
            if wants_values && header.kind == BatchKind::Data {
                out.values.extend(values(&batch));
            }
        }
    }
    out
}

/// Returns the offsets and values of the batch's records that the workload's producers wrote.
fn values(batch: &Batch) -> Vec<(u64, u64)> {
    let mut out = Vec::new();
    let read = arqon_proto::records::<DecodeError>(batch, |index, record| {
        let offset = batch.header.base_offset.0 + u64::from(index);
        out.extend(decode(record.payload).map(|value| (offset, value)));
        Ok(())
    });
    // An undecodable batch counts as missing.
    if read.is_ok() { out } else { Vec::new() }
}
