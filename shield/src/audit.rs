//! Reports the changes that this Shield has denied, so that they reach the audit log like those that a node denies.

use std::time::Duration;

use arqon_proto::wire::{self, ErrorCode, frame::Body};
use arqon_sdk::Client;
use tokio::time::timeout;

/// How long a denial may be delayed by its report.
const REPORT_TIMEOUT: Duration = Duration::from_secs(1);

/// Reports `request` in the client's own session, if it was denied and would have changed something.
pub(crate) async fn report_refusal(client: &Client, request: Body, rejection: &wire::Error) {
    let is_change = matches!(
        request,
        Body::CreateTopic(_)
            | Body::PauseQueue(_)
            | Body::ConfigureQueue(_)
            | Body::ChangeSchedule(_)
            | Body::HandleDeadLetters(_)
            | Body::CancelJob(_)
            | Body::AnswerJob(_)
            | Body::ChangeBudget(wire::ChangeBudget { change: Some(_), .. })
            | Body::AcknowledgePulses(_)
            | Body::StopOperator(_)
    );
    if is_change
        && rejection.code() == ErrorCode::AuthorizationDenied
        && let Ok(frame) = (wire::Frame { request_id: 0, body: Some(request) }).to_wire(0, 0)
    {
        let report = Body::ReportRefusal(wire::ReportRefusal { frame });
        // The answer is always an error, and the client is denied whether or not a node is reachable.
        let _ = timeout(REPORT_TIMEOUT, client.request(report, Vec::new())).await;
    }
}
