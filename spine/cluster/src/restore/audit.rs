//! The audit records of a restore. They are part of the restored state, so no cluster starts without them.

use std::collections::BTreeSet;

use arqon_archive::{Archive, Encoded, extents};
use arqon_proto::{AUDIT_TOPIC, BatchBuilder, Compression, NodeId, Offset, RaftIndex, SYSTEM_TENANT, Term, wire};
use prost::Message;
use serde_json::json;

use super::{Plan, RestoreError, failed};
use crate::audit::restore_record;

impl Plan {
    /// Appends a record for each tenant to the audit topic. Only that of the system tenant names the source.
    pub(super) async fn audit(&mut self, own: &Archive, node: NodeId, now_ms: u64) -> Result<(), RestoreError> {
        let name = format!("{SYSTEM_TENANT}/{AUDIT_TOPIC}/0");
        let restored = self.manifest.restored.clone().unwrap_or_default();
        let mut partitions = self.manifest.partitions.iter_mut().zip(&mut self.checkpoints);
        let (partition, checkpoint) = partitions
            .find(|(partition, _)| partition.name == name)
            .ok_or_else(|| failed("the backup lacks the audit topic"))?;
        let mut state = wire::PartitionState::decode(checkpoint.state.clone()).map_err(failed)?;
        state.last_time_ms = state.last_time_ms.max(now_ms);

        let configs = self.metadata.topics.iter().filter_map(|topic| topic.config.as_ref());
        let tenants: BTreeSet<_> = configs.map(|config| config.tenant.as_str()).collect();
        let index = partition.index.get_or_insert_default();
        let mut entries = Vec::new();
        let term = checkpoint.applied.unwrap_or_default().term;
        for tenant in tenants {
            let mut parameters = json!({ "backup": restored.backup_number, "backup_time_ms": restored.backup_time_ms });
            if tenant == SYSTEM_TENANT {
                parameters["from"] = json!(self.manifest.sources.first());
                parameters["cluster"] = json!(self.manifest.cluster);
                parameters["tenant"] = json!(restored.tenant);
            }
            let mut builder = BatchBuilder::new();
            builder.push(&restore_record(tenant, &parameters, node, now_ms)).map_err(failed)?;
            let mut entry = builder.build(Compression::None, None);
            (entry.header.term, entry.header.index) = (Term(term), RaftIndex(index.next_index));
            (entry.header.base_offset, entry.header.time_ms) = (Offset(index.next_offset), state.last_time_ms);
            (index.next_index, index.next_offset) = (index.next_index + 1, index.next_offset + 1);
            entries.push(entry);
        }
        let object = Vec::from_iter(Encoded::new(partition.group, &entries));
        index.extents = own.append(partition.group, index.extents.clone(), &object).await?;
        index.local_start = index.extents.last().map(extents::start_after);

        state.archive.get_or_insert_default().index = Some(index.clone());
        partition.checkpoint_index = index.next_index - 1;
        checkpoint.applied = Some(wire::LogId { term, index: partition.checkpoint_index });
        (checkpoint.state, checkpoint.next_offset) = (state.encode_to_vec().into(), index.next_offset);
        Ok(())
    }
}
