//! Queues of questions, whose jobs are answered instead of leased.

use crate::wire::{TopicConfig, TopicDescription};

impl TopicConfig {
    /// Whether its jobs are questions.
    #[must_use]
    pub fn has_questions(&self) -> bool {
        !self.answer_schema.is_empty()
    }

    /// # Errors
    /// Why no worker, group or replay may take its jobs.
    pub fn require_workers(&self) -> Result<(), String> {
        match self.has_questions() {
            true => {
                Err(format!("the jobs of {} are questions, which no worker runs; use `arqon job answer`", self.name))
            }
            false => Ok(()),
        }
    }
}

impl TopicDescription {
    /// Whether its jobs are questions.
    #[must_use]
    pub fn has_questions(&self) -> bool {
        !self.answer_schema.is_empty()
    }
}
