//! The description of a queue that got partitions while it was in use.

use crate::wire::TopicDescription;

/// Whether a fence of [`crate::wire::QueueGrowth`] is closed.
#[must_use]
pub fn is_fence_closed(fence: u64) -> bool {
    fence % 2 == 1
}

/// Says so if a queue's keys cannot spread from `key_count` to `count` partitions. Unless the count is multiplied, some
/// would move to a lower partition, where a later group's jobs cannot wait for the earlier ones.
#[must_use]
pub fn spread_count_blocker(key_count: u32, count: u32) -> Option<String> {
    let multiple = count.checked_next_multiple_of(key_count).filter(|multiple| *multiple != count)?;
    Some(format!(
        "keys keep their order only if their {key_count} partitions are multiplied; grow the queue from {count} to \
         {multiple} partitions first"
    ))
}

impl TopicDescription {
    /// The number of partitions that keys and job ids are hashed to.
    #[must_use]
    pub fn key_partition_count(&self) -> u32 {
        self.growth.as_ref().map_or(self.partitions.len() as u32, |growth| growth.key_partitions)
    }

    /// The form that answers a DescribeTopic frame: `partitions` has only those that keys are hashed to.
    #[must_use]
    pub fn split_added(mut self) -> Self {
        if let Some(growth) = &mut self.growth {
            let kept = self.partitions.len().min(growth.key_partitions as usize);
            growth.added.extend(self.partitions.drain(kept..));
        }
        self
    }

    /// The inverse of [`Self::split_added`].
    #[must_use]
    pub fn join_added(mut self) -> Self {
        if let Some(growth) = &mut self.growth {
            self.partitions.append(&mut growth.added);
        }
        self
    }
}
