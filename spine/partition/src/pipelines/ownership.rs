//! Which jobs belong to one pipeline alone.
//!
//! A second caller gets an existing job by submitting its id, and could do so at any moment. A job therefore counts as
//! shared unless the pipeline submitted it, without an id or with one that is derived from the pipeline's own jobs.

use arqon_proto::wire::PipelineStep;

/// The rule for one job, by how it was reached.
#[derive(Clone, Debug, Default)]
pub enum Ownership {
    /// The caller has named it.
    #[default]
    Root,
    /// A job of this queue has handed over to it.
    Step { parent_topic: String },
    /// A follow-up with this parent and id lists it.
    Member { parent_topic: String, join_id: String },
    /// It comes after a shared job, or its join's submitter could not have submitted it.
    Shared,
}

impl Ownership {
    /// `parent` is the queue in the job's parent header.
    pub(super) fn is_shared(&self, step: &PipelineStep, parent: &str) -> bool {
        let id = step.job_id.as_str();
        let is_digest = |text: &str| text.len() == 32 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
        let is_derived = |prefix: &str| id.strip_prefix(prefix).is_some_and(is_digest);
        let is_retained = step.time_ms > 0;
        let is_own = match self {
            Self::Root => true,
            Self::Step { .. } if !is_retained => is_derived("step-"),
            Self::Step { parent_topic } => parent == parent_topic && (id.is_empty() || is_derived("step-")),
            Self::Member { parent_topic, join_id } => {
                let is_numbered =
                    id.rsplit_once('/').is_some_and(|(join, index)| join == join_id && index.parse::<u32>().is_ok());
                is_retained && parent == parent_topic && (id.is_empty() || is_derived("child-") || is_numbered)
            }
            Self::Shared => false,
        };
        !is_own
    }
}
