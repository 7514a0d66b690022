//! Where the events of a backup are in a restored topic.
//!
//! An event's sequence number is its position in the backup. Its offset can be higher, because the broker appends a copy
//! of each delayed job or follow-up that comes due, also in the middle of a restore.

use std::collections::BTreeMap;

use arqon_proto::{Batch, decode_stamps, wire};
use arqon_sdk::Client;
use ring::digest::{SHA256, digest};

use crate::Error;
use crate::backup::{manifest::Manifest, topic::TopicClient};

/// A topic to which a backup is, or is being, restored.
pub(super) struct Restored<'a> {
    pub manifest: &'a Manifest,
    pub topic: wire::TopicDescription,
    pub producer_id: [u8; 16],
    partitions: Vec<Written>,
}

#[derive(Clone, Default)]
struct Written {
    count: u64,
    /// The offset up to which the partition is known.
    end: u64,
    /// From each of these sequence numbers on, by how much offsets are higher.
    shifts: BTreeMap<u64, u64>,
}

impl Written {
    fn add(&mut self, sequence: u64, offset: u64, count: u64) {
        if self.offset(sequence) != offset {
            self.shifts.insert(sequence, offset.saturating_sub(sequence));
        }
        (self.count, self.end) = (sequence + count, offset + count);
    }

    fn offset(&self, sequence: u64) -> u64 {
        sequence + self.shifts.range(..=sequence).next_back().map_or(0, |(_, shift)| *shift)
    }
}

impl<'a> Restored<'a> {
    pub(super) fn new(manifest: &'a Manifest, topic: wire::TopicDescription) -> Self {
        let mut id = [0; 16];
        id.copy_from_slice(&digest(&SHA256, format!("{}{}", manifest.id, topic.topic).as_bytes()).as_ref()[..16]);
        let producer_id = uuid::Builder::from_custom_bytes(id).into_uuid().into_bytes();
        Self { manifest, topic, producer_id, partitions: vec![Written::default(); manifest.partitions.len()] }
    }

    /// How many events of the backup the partition has.
    pub(super) fn count(&self, partition: u32) -> u64 {
        self.partitions[partition as usize].count
    }

    /// The sequence number of the event with this original partition and offset, if the backup has it.
    pub(super) fn sequence(&self, (partition, offset): (u32, u64)) -> Option<u64> {
        let saved = self.manifest.partitions.get(partition as usize)?;
        offset.checked_sub(saved.first_offset()).filter(|_| Some(offset) < saved.end_offset())
    }

    /// The new offset of that event, once it is written.
    pub(super) fn offset(&self, event: (u32, u64)) -> Option<u64> {
        let sequence = self.sequence(event).filter(|sequence| *sequence < self.count(event.0))?;
        Some(self.partitions[event.0 as usize].offset(sequence))
    }

    /// Catches up with a partition that is known to have `acknowledged` events of the backup. Returns `false` at the first
    /// event that neither the restore nor the broker has written.
    pub(super) async fn read(&mut self, client: &Client, partition: u32, acknowledged: u64) -> Result<bool, Error> {
        let topic = TopicClient::new(client, &self.topic);
        let written = &mut self.partitions[partition as usize];
        let end = topic.end(partition).await?;
        let added = acknowledged - written.count;
        if end == written.end + added {
            written.add(written.count, written.end, added);
            return Ok(true);
        }
        let is_ours = |batch: &Batch| batch.header.producer_id == self.producer_id;
        let last = topic.fetch(partition, end.saturating_sub(1), 1).await?;
        // If the last batch is not shifted, no earlier one is.
        written.end = match last.first() {
            Some(last) if is_ours(last) && last.header.base_sequence == last.header.base_offset.0 => end - 1,
            _ => written.end.max(topic.start(partition).await?),
        };
        while written.end < end {
            let batches = topic.fetch(partition, written.end, 0).await?;
            if batches.is_empty() {
                return Ok(false);
            }
            for batch in batches {
                let header = &batch.header;
                if is_ours(&batch) {
                    written.add(header.base_sequence, header.base_offset.0, header.record_count.into());
                } else if !has_only_copies(&batch) {
                    return Ok(false);
                }
                written.end = header.next_offset().0;
            }
        }
        Ok((1..=self.manifest.partitions[partition as usize].records()).contains(&written.count))
    }
}

fn has_only_copies(batch: &Batch) -> bool {
    let stamps = decode_stamps(&batch.stamps, batch.header.record_count).ok().flatten();
    stamps.is_some_and(|stamps| stamps.iter().all(|stamp| stamp.job.is_some_and(|job| job.origin.is_some())))
}
