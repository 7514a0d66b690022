//! What a stop applies to. Its name is an operator type, an exclusive queue or [`ALL_RIGS`].

use crate::{NameError, check_tenant, wire::OperatorStop};

/// The name of the stop that holds all exclusive queues of a tenant, including future ones.
pub const ALL_RIGS: &str = "*";

/// Checks the name of a stop.
///
/// # Errors
/// It is neither [`ALL_RIGS`] nor a valid name.
pub fn check_stop_name(name: &str) -> Result<(), NameError> {
    if name == ALL_RIGS { Ok(()) } else { check_tenant("operator_type", name) }
}

impl OperatorStop {
    /// Whether the stop's name selects this exclusive queue.
    #[must_use]
    pub fn names(&self, queue: &str) -> bool {
        self.operator_type == ALL_RIGS || self.operator_type == queue
    }

    /// Whether the stop applies to every worker of this exclusive queue.
    #[must_use]
    pub fn holds(&self, queue: &str) -> bool {
        let is_namesake = self.now && queue.strip_suffix(".jobs") == Some(&self.operator_type);
        self.names(queue) || is_namesake || self.queues.iter().any(|held| held == queue)
    }

    /// Makes the stop hold these queues too.
    pub fn hold(&mut self, queues: impl IntoIterator<Item = String>) {
        self.queues.extend(queues);
        self.queues.sort_unstable();
        self.queues.dedup();
    }

    /// The command that lifts the stop with this name.
    #[must_use]
    pub fn resume_command(name: &str) -> String {
        format!("arqon operator resume {}", if name == ALL_RIGS { "--all-rigs" } else { name })
    }
}
