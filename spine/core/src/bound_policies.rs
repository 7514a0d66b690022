//! The policies that the metadata binds to a topic.

use std::sync::Arc;

use arqon_proto::wire::PolicyState;

/// The policies of one topic.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct BoundPolicies {
    /// The policy whose verdict is enforced.
    pub enforcing: Option<Arc<PolicyState>>,
    /// The policy whose verdict is only reported.
    pub shadowing: Option<Arc<PolicyState>>,
}
