//! The default that keeps each key's order when a topic gets more partitions.

use crate::{
    TopicClass,
    wire::{AlterTopicRequest, TopicConfig},
};

impl AlterTopicRequest {
    /// Turns `keep_key_order` on if the request moves the keys of `topic` and does not choose.
    pub fn keep_key_order_by_default(&mut self, topic: &TopicConfig) {
        let grows = self.partitions.is_some_and(|count| count > topic.partitions);
        // The keys of a queue move only when its administrator spreads them.
        let keys_move = topic.class == TopicClass::Events.name() || topic.class == TopicClass::Streams.name();
        if grows && keys_move {
            self.keep_key_order.get_or_insert(true);
        }
    }
}
