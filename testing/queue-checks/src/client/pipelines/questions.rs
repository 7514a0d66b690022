//! Questions as the members of joins. Several clients race to answer each, with the JSON text `"QUESTION CLIENT"`.

use arqon_sdk::{ConsumerOptions, Error, Start};
use tokio::time::sleep;

use super::{Actor, POLL_INTERVAL};
use crate::{
    Fact, StepEnd,
    client::{RETRY_DELAY, Shared},
};

pub(super) const ANSWERER_COUNT: u32 = 2;
pub(super) const ANSWER_SCHEMA: &str = r#"{"type": "string"}"#;
const PAGE_COUNT: u32 = 100;

pub(super) fn queue(shared: &Shared) -> String {
    format!("{}.questions.jobs", shared.setup.name)
}

impl Actor {
    /// Answers the open questions until the run is over. A question whose answer has failed is listed again.
    pub(super) async fn answer(self) {
        let topic = queue(&self.shared);
        while !self.shared.over.is_set() {
            sleep(POLL_INTERVAL).await;
            let Ok(open) = self.connection.open_questions(&topic, PAGE_COUNT, None).await else { continue };
            for (question, _) in open.questions {
                let Ok(job) = self.connection.job_at(&topic, question.partition, question.offset) else { continue };
                let step = question.job_id;
                self.note(Fact::StepEnds { step: step.clone(), end: StepEnd::Succeeded });
                if job.answer(format!(r#""{step} {}""#, self.client)).await.is_ok() {
                    self.note(Fact::Answered { step, by: self.client });
                }
            }
        }
    }

    /// Records all stored answers.
    pub(super) async fn read_answers(&self) {
        loop {
            match self.stored_answers().await {
                Ok(found) => return found.into_iter().for_each(|fact| self.note(fact)),
                Err(_) => sleep(RETRY_DELAY).await,
            }
        }
    }

    async fn stored_answers(&self) -> Result<Vec<Fact>, Error> {
        let topic = format!("{}.questions.results", self.shared.setup.name);
        let options = ConsumerOptions { from: Start::Earliest, stop_at_end: true, ..Default::default() };
        let mut results = self.connection.consumer(&topic, options).await?;
        let mut found = Vec::new();
        while let Some(result) = results.next().await? {
            let text = String::from_utf8_lossy(&result.payload);
            let (step, by) = text.trim_matches('"').split_once(' ').unwrap_or_default();
            found.push(Fact::AnswerFound { step: step.to_owned(), by: by.parse().ok() });
        }
        Ok(found)
    }
}
