//! The policies that the metadata binds to a topic.

use std::sync::Arc;

use arqon_proto::wire::PolicyState;

/// The policies of one topic.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct BoundPolicies {
    /// The policies whose verdicts are enforced, in the order of their evaluation.
    pub enforcing: Vec<Arc<PolicyState>>,
    /// The policies whose verdicts are only reported.
    pub shadowing: Vec<Arc<PolicyState>>,
}
