//! The versions that a promotion retires.

use std::collections::BTreeSet;

use arqon_admin::{Control, Error, Progress, ProgressFn};
use arqon_proto::wire::{OperatorRegistration, OperatorStatus, Promotion, RetiredOperator};

use super::{last_promotion, list_promotions};
use crate::candidate::Candidate;
use crate::safety;

/// Sets what `promotion` retires, unless the caller has: the last promoted version, the `producers` of the original results
/// that still get jobs, and for an app the operators of the same type that have none. `earlier` has the topic's promotions.
pub(super) fn complete(
    promotion: &mut Promotion,
    candidate: &Candidate,
    producers: Option<&BTreeSet<(String, String)>>,
    earlier: &[Promotion],
) {
    if promotion.retires.is_empty() {
        let name = &promotion.operator_type;
        let active = producers.into_iter().flatten().filter(|(id, it)| Promotion::admit(earlier, name, id, it, true));
        let last = producers.and(last_promotion(earlier, promotion)).map(|last| &last.version);
        let unnamed = safety::running(&candidate.operators).filter(|it| it.app.is_empty() && it.operator_type == *name);
        let unnamed = unnamed.filter(|_| candidate.is_app()).map(|it| &it.version);
        let old = BTreeSet::from_iter(active.map(|(_, it)| it).filter(|it| !it.is_empty()).chain(last).chain(unnamed));
        promotion.retires = old.into_iter().filter(|it| **it != promotion.version).cloned().collect();
    }
    if let Some(producers) = producers.filter(|_| !candidate.is_app()) {
        let retirement = Retirement { promotion, producers, known: &candidate.operators, earlier };
        promotion.retired_operators = retirement.other_operators();
    }
}

/// Checks the versions that the promotion of an operator retires.
pub(super) async fn check(
    control: &mut Control,
    candidate: &Candidate,
    queues: &[Promotion],
    progress: ProgressFn<'_>,
) -> Result<(), Error> {
    let ([promotion], [diff]) = (queues, &candidate.compared[..]) else { return Ok(()) };
    let earlier = list_promotions(control, &promotion.topic).await?.promotions;
    let producers = diff.producers(&promotion.topic);
    let retirement = Retirement { promotion, producers, known: &candidate.operators, earlier: &earlier };
    retirement.check().map_err(Error::failed)?.into_iter().for_each(|warning| progress(Progress::Warning(warning)));
    Ok(())
}

/// What is known about the old versions before `promotion` is submitted.
pub(super) struct Retirement<'a> {
    pub promotion: &'a Promotion,
    /// The ID and version of each operator that produced original results. The ID is empty for a worker that is not
    /// registered, such as a share consumer. So is the version, unless its token names one.
    pub producers: &'a BTreeSet<(String, String)>,
    /// Empty if the token may not list operators.
    pub known: &'a [OperatorStatus],
    /// Earlier promotions on the topic, oldest first.
    pub earlier: &'a [Promotion],
}

impl Retirement<'_> {
    fn registrations(&self, id: &str, version: &str) -> impl Iterator<Item = (&OperatorRegistration, bool)> {
        let known = self.known.iter().filter_map(|status| Some((status.registration.as_ref()?, status.live)));
        known.filter(move |(known, _)| known.operator_id == id && known.version == version)
    }

    /// An unlisted operator is assumed to have the promotion's type, unless the promotion may name an ID.
    fn type_of(&self, id: &str, version: &str) -> String {
        let unlisted = if self.promotion.matches_id { "" } else { &self.promotion.operator_type };
        self.registrations(id, version).next().map_or(unlisted, |(known, _)| &known.operator_type).to_owned()
    }

    /// Producers with a retired version that the promotion's name does not match, as when each version has its own ID.
    fn other_operators(&self) -> Vec<RetiredOperator> {
        let retired =
            self.producers.iter().filter(|(id, version)| !id.is_empty() && self.promotion.retires.contains(version));
        let others = retired.filter(|(id, version)| !self.promotion.names(&self.type_of(id, version), id));
        others.map(|(id, version)| RetiredOperator { operator_id: id.clone(), version: version.clone() }).collect()
    }

    /// Returns a warning if an old version may keep receiving jobs after the promotion.
    ///
    /// # Errors
    /// A version to retire is unknown, and a version that produced original results would keep receiving jobs.
    fn check(&self) -> Result<Option<String>, String> {
        let Promotion { retires, topic, operator_type, .. } = self.promotion;
        let exists = |version: &String| {
            let mut known = self.known.iter().filter_map(|status| status.registration.as_ref());
            self.producers.iter().any(|(_, produced)| produced == version)
                || known
                    .any(|one| one.version == *version && self.promotion.names(&one.operator_type, &one.operator_id))
        };
        let keeps_running = |(id, version): &&(String, String)| {
            let liveness: Vec<_> = self.registrations(id, version).map(|(_, live)| live).collect();
            let is_active = Promotion::admit(self.earlier, &self.type_of(id, version), id, version, true);
            !version.is_empty()
                && !retires.contains(version)
                && is_active
                && (liveness.is_empty() || liveness.contains(&true))
        };
        if let Some((_, active)) = self.producers.iter().rfind(keeps_running) {
            let warning = format!("version {active:?} is not retired and can still receive jobs from {topic}");
            return match retires.iter().find(|version| !exists(version)) {
                Some(unknown) => Err(format!("{unknown:?} is not a known version to retire, and {warning}")),
                None => Ok(Some(warning)),
            };
        }
        // A dead letter has no producer either.
        let has_unregistered = self.producers.iter().all(|(id, _)| id.is_empty())
            || self.producers.iter().any(|(id, version)| id.is_empty() && retires.contains(version));
        Ok(has_unregistered.then(|| {
            format!("workers that are not registered stop only if their token has execute:{operator_type}@VERSION")
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::operator::tests::status;

    fn promotion(name: &str, version: &str, retires: &[&str]) -> Promotion {
        let retires = retires.iter().map(|version| (*version).to_owned()).collect();
        let operator_type = name.to_owned();
        let version = version.to_owned();
        Promotion { operator_type, version, retires, matches_id: name != "generic", ..Default::default() }
    }

    #[test]
    fn an_unknown_version_is_rejected_if_an_old_one_keeps_running() {
        let producers = ["1.0", "1.1"].map(|version| ("model".to_owned(), version.to_owned())).into();
        let check = |retires: &[&str], known: &[OperatorStatus], earlier: &[Promotion]| {
            Retirement { promotion: &promotion("generic", "2", retires), producers: &producers, known, earlier }.check()
        };
        let known = [status("model", "generic", "1.0", false), status("model", "generic", "1.1", true)];
        assert!(check(&["v1.1"], &known, &[]).unwrap_err().contains(r#"version "1.1""#));
        assert!(check(&["v1.1"], &[], &[]).is_err(), "without the operator list, an old version may be running");
        assert!(check(&["1.0"], &known, &[]).unwrap().unwrap().contains(r#""1.1" is not retired"#));
        assert_eq!(check(&["1.1"], &known, &[]), Ok(None));
        assert_eq!(check(&["1.1"], &[], &[promotion("generic", "1.1", &["1.0"])]), Ok(None));
    }

    #[test]
    fn a_version_that_only_a_token_names_counts() {
        let producers = [(String::new(), "1".to_owned())].into();
        let check = |retires: &[&str]| {
            Retirement {
                promotion: &promotion("generic", "2", retires),
                producers: &producers,
                known: &[],
                earlier: &[],
            }
            .check()
        };
        assert!(check(&[]).unwrap().unwrap().contains(r#""1" is not retired"#));
        assert!(check(&["1"]).unwrap().unwrap().contains("execute:generic@"));
    }

    #[test]
    fn an_old_version_with_another_id_is_retired_too() {
        let producers = [("model-1".to_owned(), "1".to_owned())].into();
        let known = [status("model-1", "generic", "1", true)];
        let others = |name| {
            Retirement { promotion: &promotion(name, "2", &["1"]), producers: &producers, known: &known, earlier: &[] }
                .other_operators()
        };
        assert_eq!(others("model-2"), [RetiredOperator { operator_id: "model-1".into(), version: "1".into() }]);
        assert_eq!((others("model-1"), others("generic")), (vec![], vec![]));
    }
}
