//! Per-request authorization in the gateway. The Spine repeats the same checks.

use arqon_proto::{Need, Session, wire};
use wire::{ErrorCode, frame::Body};

/// Checks that `session` may send `request`. A result with lease tokens is allowed: a lease token authorizes writing
/// its job's result, and only the Spine can verify it.
///
/// # Errors
/// `AUTHORIZATION_DENIED` with the verb and topic, or `VALIDATION_ERROR` if the frame is not a request.
pub(crate) fn check(session: &Session, request: &Body) -> Result<(), wire::Error> {
    let is_claim = matches!(request, Body::ConfigureQueue(configure) if configure.is_claim());
    if let Body::CreateTopic(_)
    | Body::PauseQueue(_)
    | Body::ConfigureQueue(_)
    | Body::ChangeSchedule(_)
    | Body::ListSchedules(_)
    | Body::ListDeadLetters(_)
    | Body::HandleDeadLetters(_)
    | Body::ChangeBudget(wire::ChangeBudget { change: Some(_), .. })
    | Body::AcknowledgePulses(_) = request
        && !is_claim
    {
        return Err(wire::Error {
            code: ErrorCode::AuthorizationDenied.into(),
            message: "topic and queue administration is not available through a Shield; connect to a node".to_owned(),
            ..Default::default()
        });
    }
    let Some(need) = Need::of(request) else {
        return Err(wire::Error {
            code: ErrorCode::ValidationError.into(),
            message: "this frame type is not a client request".to_owned(),
            field: "body".to_owned(),
            ..Default::default()
        });
    };
    if need.is_met_by(session) {
        return Ok(());
    }
    Err(wire::Error {
        code: ErrorCode::AuthorizationDenied.into(),
        message: need.refusal(need.topic()) + session.denial_advice(),
        field: need.topic().to_owned(),
        ..Default::default()
    })
}

#[cfg(test)]
mod tests {
    use arqon_proto::Permission;

    use super::*;

    fn session(permissions: &[&str]) -> Session {
        Session {
            tenant: "acme".into(),
            subject: "ada".into(),
            expires_at: u64::MAX,
            admin: false,
            permissions: permissions.iter().filter_map(|text| Permission::parse(text)).collect(),
            ..Session::default()
        }
    }

    #[test]
    fn each_permission_allows_only_its_own_requests() {
        let topic = || "x.jobs".to_owned();
        let produce = Body::Produce(wire::Produce { topic: topic(), ..Default::default() });
        let token = wire::Produce { topic: topic(), lease_tokens: vec!["t".into()], ..Default::default() };
        let fetch = Body::Fetch(wire::Fetch { topic: topic(), ..Default::default() });
        let describe = Body::DescribeTopic(wire::DescribeTopic { topic: topic() });
        let allowed = |permissions: &[&str], request: &Body| check(&session(permissions), request).is_ok();
        assert!(allowed(&["publish:x.*"], &produce) && !allowed(&["subscribe:x.*"], &produce));
        assert!(allowed(&["subscribe:x.jobs"], &fetch) && !allowed(&["publish:*"], &fetch));
        assert!(allowed(&[], &Body::Produce(token)));
        assert!(allowed(&["execute:x"], &describe) && allowed(&["publish:x.jobs"], &describe));
        let error = check(&session(&[]), &describe).unwrap_err();
        assert!(error.message.contains("subscribe:x.jobs or read:x.jobs (to read), or publish:x.jobs (to publish)"));
        assert!(check(&session(&["subscribe:*"]), &Body::Welcome(wire::Welcome::default())).is_err());
        for request in [Body::CreateTopic(Default::default()), Body::PauseQueue(Default::default())] {
            assert_eq!(check(&session(&["admin:*"]), &request).unwrap_err().code(), ErrorCode::AuthorizationDenied);
        }
    }
}
