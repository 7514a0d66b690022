//! Changes and responses in the order in which they were decided. No client sees a state that a new leader could lack.

use std::collections::VecDeque;

use arqon_kafka::Code;
use arqon_proto::wire::{self, kafka_group_change::Change};
use prost::Message;
use tokio::sync::oneshot;

use crate::consumers::ENTRY_SIZE_MAX;

pub(super) type Reply<T> = oneshot::Sender<Result<T, Code>>;
/// A group's tenant and name.
pub(super) type Name = (String, String);

enum Step {
    /// The response to a change, and its code if the state refuses the change.
    Change(Option<(Reply<()>, Code)>),
    Respond(Box<dyn FnOnce() + Send>),
}

#[derive(Default)]
pub(super) struct Outbox {
    unproposed: VecDeque<wire::KafkaGroupChange>,
    /// Starts with the oldest change that is not applied.
    steps: VecDeque<Step>,
}

impl Outbox {
    /// Without a `reply`, the coordinator relies on the change, and must restart if it is refused.
    pub(super) fn change(&mut self, (tenant, name): Name, change: Change, reply: Option<(Reply<()>, Code)>) {
        self.unproposed.push_back(wire::KafkaGroupChange { tenant, name, change: Some(change) });
        self.steps.push_back(Step::Change(reply));
    }

    pub(super) fn respond<T: Send + 'static>(&mut self, reply: Reply<T>, response: Result<T, Code>) {
        let send = move || drop(reply.send(response));
        if self.steps.is_empty() { send() } else { self.steps.push_back(Step::Respond(Box::new(send))) }
    }

    pub(super) fn len(&self) -> usize {
        self.steps.len()
    }

    /// The changes for the next entry.
    pub(super) fn take_changes(&mut self) -> Vec<wire::KafkaGroupChange> {
        let mut size = 0;
        let mut changes = Vec::new();
        while size < ENTRY_SIZE_MAX
            && let Some(change) = self.unproposed.pop_front()
        {
            size += change.encoded_len();
            changes.push(change);
        }
        changes
    }

    /// Sends the responses that waited for the oldest change. Returns `false` if the coordinator must restart.
    pub(super) fn applied(&mut self, is_accepted: bool) -> bool {
        match self.steps.pop_front() {
            Some(Step::Change(Some((reply, code)))) => drop(reply.send(if is_accepted { Ok(()) } else { Err(code) })),
            _ if !is_accepted => return false,
            _ => {}
        }
        while let Some(Step::Respond(send)) = self.steps.pop_front_if(|step| matches!(step, Step::Respond(_))) {
            send();
        }
        true
    }
}
