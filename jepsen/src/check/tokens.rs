//! token-accepted: an invalid token was accepted. token-refused: a valid token was rejected.

use super::{Anomaly, liveness::NANOS};
use crate::history::{Access, History};

/// The history's label for a valid token.
const GOOD: &str = "good";
/// The tokens whose validity depends only on the time.
const TIMED: [&str; 3] = [GOOD, "expired", "outlived"];
/// After most clocks are corrected, nodes need a few seconds to compare them again, and a response may be delayed.
const SETTLE_NANOS: u64 = 5 * NANOS;

pub(super) fn check(history: &History) -> Vec<Anomaly> {
    let is_excused = |access: &Access| {
        // Most clocks define the cluster's time.
        let mut jumps = history
            .faults
            .iter()
            .filter(|fault| crate::fault::Fault::changes_time(&fault.f) && fault.time <= access.time);
        TIMED.contains(&access.token.as_str())
            && jumps.any(|fault| fault.ended.is_none_or(|ended| access.time < ended + SETTLE_NANOS))
    };
    let wrong = history.accesses.iter().filter(|access| access.accepted != (access.token == GOOD));
    wrong
        .filter(|access| !is_excused(access))
        .map(|access| {
            let token = &access.token;
            let verb = &access.verb;
            let process = access.process;
            let (kind, did) =
                if access.accepted { ("token-accepted", "was allowed") } else { ("token-refused", "was not allowed") };
            let detail = format!(
                "process {process} with token \"{token}\" {did} to {verb} {} at {} ns",
                access.key, access.time
            );
            Anomaly::new(kind, &access.key, detail)
        })
        .collect()
}

/// The reason why the token workload is inconclusive, if it is.
pub(super) fn inconclusive_reasons(history: &History) -> Option<String> {
    let tried = history.workloads.iter().any(|name| name == "tokens");
    let refused = history.accesses.iter().any(|access| !access.accepted);
    (tried && !refused).then(|| "no request with an invalid token was rejected".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::Fault;

    fn kinds(token: &str, kind: &str) -> Vec<&'static str> {
        kinds_during(Vec::new(), token, kind)
    }

    fn kinds_during(faults: Vec<Fault>, token: &str, kind: &str) -> Vec<&'static str> {
        let text = format!(
            r#"{{"process":1,"type":"invoke","f":"access","key":"t/0","token":"{token}","verb":"publish","time":1}}
{{"process":1,"type":"{kind}","f":"access","key":"t/0","token":"{token}","verb":"publish","time":2}}
"#
        );
        let history = History { faults, ..History::read(text.as_bytes()).unwrap() };
        check(&history).iter().map(|anomaly| anomaly.kind).collect()
    }

    #[test]
    fn a_jump_of_most_clocks_excuses_only_expiry() {
        let fault = |name: &str, time| vec![Fault { f: name.into(), time, ended: Some(9), ..Fault::default() }];
        assert_eq!(kinds_during(fault("clock-majority", 0), "expired", "ok"), [""; 0]);
        assert_eq!(kinds_during(fault("clock-majority", 0), "forged", "ok"), ["token-accepted"]);
        assert_eq!(kinds_during(fault("clock-majority", 3), "expired", "ok"), ["token-accepted"]);
        assert_eq!(kinds_during(fault("clock-jump", 0), "expired", "ok"), ["token-accepted"]);
    }

    #[test]
    fn only_valid_tokens_may_be_accepted() {
        assert_eq!(kinds("expired", "fail"), [""; 0]);
        assert_eq!(kinds("expired", "ok"), ["token-accepted"]);
        assert_eq!(kinds("good", "ok"), [""; 0]);
        assert_eq!(kinds("good", "fail"), ["token-refused"]);
        assert_eq!(kinds("expired", "info"), [""; 0], "the outcome is unknown");
    }
}
