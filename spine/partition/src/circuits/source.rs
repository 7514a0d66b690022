//! The source partition of circuit edges, and the view of its events that edges get.

use arqon_edges::SourceEvent;
use arqon_expressions::Event;
use arqon_proto::{
    RecordRef, TopicClass,
    wire::{Outcome, StampSource},
};
use bytes::Bytes;

use crate::Replica;

/// What the events of one partition share.
pub(crate) struct Source {
    stamp: StampSource,
    /// Input for derived event ids: the topic, the partition and its count of quorum losses.
    identity: Vec<u8>,
    /// The events before `restored_end` keep the identity that they had in the original cluster.
    restored_identity: Vec<u8>,
    restored_end: u64,
    is_results_topic: bool,
}

impl Source {
    pub(crate) fn new(replica: &Replica) -> Self {
        let recoveries = replica.settings().recoveries;
        let stamp = StampSource {
            topic: replica.topic.name.clone(),
            partition: replica.partition.0,
            topic_id: replica.topic_id.clone(),
            recoveries,
            ..Default::default()
        };
        let partition = replica.partition.0.to_le_bytes();
        // Topics created before ids existed have an empty id. No later topic with the same name has that provenance.
        let name = [replica.topic.tenant.as_bytes(), &[0], replica.topic.name.as_bytes(), &[0]].concat();
        let identity = |recoveries: u32| [&name[..], &replica.topic_id, &partition, &recoveries.to_le_bytes()].concat();
        Self {
            stamp,
            identity: identity(recoveries),
            restored_identity: identity(recoveries.saturating_sub(1)),
            restored_end: replica.settings().restored_end,
            is_results_topic: replica.class == TopicClass::Results,
        }
    }

    /// The provenance stamp for derived events.
    pub(crate) fn stamp(&self) -> &StampSource {
        &self.stamp
    }

    /// The event at `offset`, whose record is stored in `section`.
    pub(crate) fn event<'a>(
        &'a self,
        offset: u64,
        time_ms: u64,
        hops: u32,
        record: RecordRef<'a>,
        section: &'a Bytes,
    ) -> SourceEvent<'a> {
        let input = Event {
            id: record.id,
            topic: &self.stamp.topic,
            partition: self.stamp.partition,
            offset,
            time_ms,
            schema: record.schema,
            key: record.key,
            headers: record.headers().collect(),
            excess_headers: record.excess_headers(),
            payload: record.payload,
            is_tombstone: record.is_tombstone(),
            ..Default::default()
        };
        let payload = section.slice_ref(record.payload);
        SourceEvent {
            identity: if offset < self.restored_end { &self.restored_identity } else { &self.identity },
            offset,
            hops,
            is_result: self.is_results_topic,
            stated_outcome: Outcome::Unspecified,
            record,
            payload,
            input,
        }
    }
}
