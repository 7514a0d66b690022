//! token-accepted: an invalid token was accepted. token-refused: a valid token was rejected.

use super::Anomaly;
use crate::history::History;

/// The history's label for a valid token.
const GOOD: &str = "good";

pub(super) fn check(history: &History) -> Vec<Anomaly> {
    let wrong = history.accesses.iter().filter(|access| access.accepted != (access.token == GOOD));
    wrong
        .map(|access| {
            let (token, verb, process) = (&access.token, &access.verb, access.process);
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

    fn kinds(token: &str, kind: &str) -> Vec<&'static str> {
        let text = format!(
            r#"{{"process":1,"type":"invoke","f":"access","key":"t/0","token":"{token}","verb":"publish","time":1}}
{{"process":1,"type":"{kind}","f":"access","key":"t/0","token":"{token}","verb":"publish","time":2}}
"#
        );
        let history = History::read(text.as_bytes()).unwrap();
        check(&history).iter().map(|anomaly| anomaly.kind).collect()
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
