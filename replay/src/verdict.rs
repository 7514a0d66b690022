//! The verdicts that the cluster keeps on versions.

use arqon_admin::{Control, Error, Progress, ProgressFn};
use arqon_proto::wire::{RecordVerdictRequest, VersionVerdict};
use serde_json::{Value, json};

/// Stores a verdict without a promotion. A cluster that cannot keep verdicts yet causes only a warning.
///
/// # Errors
/// The control plane is unreachable or rejects the request.
pub async fn record(control: &mut Control, verdict: VersionVerdict, progress: ProgressFn<'_>) -> Result<(), Error> {
    let warning = not_kept(&verdict);
    let request = control.request(RecordVerdictRequest { verdict: Some(verdict) });
    match control.client().record_verdict(request).await {
        Ok(_) => {}
        Err(status) if status.code() == tonic::Code::Unimplemented => progress(warning),
        Err(status) => match Error::from(status) {
            error if error.code() == "UPGRADE_UNFINISHED" => progress(warning),
            error => return Err(error),
        },
    }
    Ok(())
}

pub(crate) fn not_kept(verdict: &VersionVerdict) -> Progress {
    Progress::Warning(format!(
        "the cluster does not keep the verdict on {} until its upgrade is finished",
        verdict.name()
    ))
}

/// A verdict as JSON.
#[must_use]
pub fn document(verdict: &VersionVerdict) -> Value {
    json!({
        "version": verdict.version,
        "outcome": verdict.outcome().name(),
        "source": verdict.source().name(),
        "reason": Some(&verdict.reason).filter(|reason| !reason.is_empty()),
        "accepted": verdict.accepted,
        "jobs": verdict.job_count,
        "by": verdict.subject,
        "time_ms": verdict.time_ms,
    })
}
