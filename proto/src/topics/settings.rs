//! The control calls that change settings, which each node enforces from its own copy of the metadata.

/// The response header of such a call. It lists the nodes that have not confirmed the change, separated by commas.
pub const UNCONFIRMED_HEADER: &str = "arqonbus-unconfirmed";

const METHODS: &[&str] = &[
    "AddPolicy",
    "AlterTopic",
    "ApplyCircuit",
    "BindPolicy",
    "ChangeApp",
    "ChangeCanary",
    "ChangeOperatorVersion",
    "ChangeReplay",
    "DeleteCircuit",
    "DeleteTopic",
    "DisableArchive",
    "FinishUpgrade",
    "PauseCircuit",
    "PromoteOperator",
    "RecordVerdict",
    "ReleaseRetention",
    "RemovePolicy",
    "RestoreTokens",
    "ResumeCircuit",
    "RevokeTokens",
    "SetQuota",
    "UnbindPolicy",
];

/// Whether the response to the control call `method` waits until the reachable nodes enforce the change.
#[must_use]
pub fn changes_settings(method: &str) -> bool {
    METHODS.contains(&method)
}
