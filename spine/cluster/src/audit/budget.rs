//! Limits the records that clients without administrative permissions can cause, so that they cannot push the history out
//! of the topic. Attempts beyond a budget are counted, and recorded as sums.

use std::{collections::BTreeMap, time::Duration};

use arqon_proto::Session;
use tokio::time::Instant;

use super::{
    change::Class,
    record::{Outcome, short_name},
};

/// Budgets are refilled this often.
const PERIOD: Duration = Duration::from_secs(3_600);
/// Records per subject and period: of denied attempts, and separately of failed ones.
const REJECTED_COUNT_MAX: u32 = 20;
/// The same for cancellations, which every publisher may request.
const CANCEL_COUNT_MAX: u32 = 500;
/// A tenant's budget is that of this many subjects.
const TENANT_FACTOR: u32 = 10;
/// Maximum number of budgets. The attempts of further tenants are summed under an empty name.
const BUDGET_COUNT_MAX: usize = 3_000;

/// A number of attempts that got no record of their own.
#[derive(Debug, PartialEq)]
pub(super) struct Summary {
    pub tenant: String,
    /// Empty if the budget of the whole tenant was used up.
    pub subject: String,
    pub outcome: Outcome,
    pub count: u64,
}

/// What one tenant has used, for one outcome.
#[derive(Default)]
struct Used {
    total: u32,
    by_subject: BTreeMap<String, u32>,
}

#[derive(Default)]
pub(super) struct Budgets {
    period_end: Option<Instant>,
    used: BTreeMap<(String, Outcome), Used>,
    /// By tenant, subject and outcome. It names only subjects that have used up their own budget.
    omitted: BTreeMap<(String, String, Outcome), u64>,
}

impl Budgets {
    /// Whether an attempt gets its own record. If not, it is counted.
    pub(super) fn admit(&mut self, session: &Session, class: Class, outcome: Outcome, now: Instant) -> bool {
        let limit = match outcome {
            Outcome::Denied | Outcome::Failed => REJECTED_COUNT_MAX,
            Outcome::Succeeded | Outcome::Unknown if class == Class::Cancel => CANCEL_COUNT_MAX,
            Outcome::Succeeded | Outcome::Unknown => return true,
        };
        if self.period_end.is_none_or(|end| end <= now) {
            self.period_end = Some(now + PERIOD);
            self.used.clear();
        }
        let key = (session.tenant.clone(), outcome);
        let subject = short_name(&session.subject);
        let (tenant, subject) = if self.used.len() >= BUDGET_COUNT_MAX && !self.used.contains_key(&key) {
            ("", "")
        } else {
            let used = self.used.entry(key).or_default();
            if used.by_subject.get(subject).is_some_and(|count| *count >= limit) {
                (&*session.tenant, subject)
            } else if used.total >= TENANT_FACTOR * limit {
                (&*session.tenant, "")
            } else {
                used.total += 1;
                *used.by_subject.entry(subject.to_owned()).or_default() += 1;
                return true;
            }
        };
        *self.omitted.entry((tenant.to_owned(), subject.to_owned(), outcome)).or_default() += 1;
        false
    }

    /// The attempts that were only counted since the last call.
    pub(super) fn take_summaries(&mut self) -> Vec<Summary> {
        let summary = |((tenant, subject, outcome), count)| Summary { tenant, subject, outcome, count };
        std::mem::take(&mut self.omitted).into_iter().map(summary).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn admitted(budgets: &mut Budgets, (tenant, subject): (&str, &str), outcome: Outcome, now: Instant) -> usize {
        let session = Session { tenant: tenant.into(), subject: subject.into(), ..Session::default() };
        (0..1_000).filter(|_| budgets.admit(&session, Class::Ordinary, outcome, now)).count()
    }

    #[test]
    fn denials_are_limited_per_subject_and_tenant_and_changes_are_not() {
        let mut budgets = Budgets::default();
        let now = Instant::now();
        let counts: Vec<_> =
            (0..12).map(|number| admitted(&mut budgets, ("acme", &number.to_string()), Outcome::Denied, now)).collect();
        assert_eq!(counts, [&[20; 10][..], &[0, 0]].concat());
        assert_eq!(admitted(&mut budgets, ("acme", "0"), Outcome::Succeeded, now), 1_000);
        assert_eq!(admitted(&mut budgets, ("other", "0"), Outcome::Denied, now), 20);

        let summaries = budgets.take_summaries();
        assert_eq!(summaries.iter().map(|summary| summary.count).sum::<u64>(), 13_000 - 220);
        let rest = Summary { tenant: "acme".into(), subject: String::new(), outcome: Outcome::Denied, count: 2_000 };
        assert_eq!((summaries.len(), &summaries[0]), (12, &rest));
        assert_eq!(budgets.take_summaries(), []);
        assert_eq!(admitted(&mut budgets, ("acme", "0"), Outcome::Denied, now + PERIOD), 20);
    }
}
