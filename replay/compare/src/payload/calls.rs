//! Pairs the calls of two runs by their target, and compares each pair under the rule for that target.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::mem::take;

use super::{Compared, Walk};
use crate::{
    Call, Calls, ChangedCall, Rules,
    calls::{DIGEST_PATH, EXTRA_PATH, MISSING_PATH, prefix, schema},
    differences::{Kinds, Location},
    json,
    limits::CALL_COUNT_MAX,
    parsed::Parsed,
    path::{self, OPTIONS_FIELD, Step},
    rules::{NO_RULE, Rule},
    summary::Example,
};

/// Up to this many changed calls to one target are paired by similarity, and more in their order.
const SIMILAR_COUNT_MAX: usize = 32;
/// How much the time from a call until it is due may differ. It includes the time that the task and its handover take.
const TIME_TOLERANCE_MS: u64 = 10_000;

type Pair<'a> = (Option<&'a Call>, Option<&'a Call>);

impl<'r> Walk<'r, '_> {
    pub(super) fn calls(&mut self, rules: &'r Rules, old: &Calls, new: &Calls) {
        let mut by_target = BTreeMap::<&str, [Vec<&Call>; 2]>::new();
        for (side, calls) in [old, new].into_iter().enumerate() {
            calls.made.iter().for_each(|call| by_target.entry(&call.target).or_default()[side].push(call));
        }
        let is_unlisted = |call: &Call| new.may_skip(call);
        for (target, [old, new]) in by_target {
            let rule = rules.of(&schema(target));
            if rule.is_some_and(|rule| rule.ignores(&[])) {
                continue;
            }
            for pair in self.pairs(rule, &old, &new) {
                let add_count = self.found.differences.add_count;
                match pair {
                    (Some(call), None) if is_unlisted(call) => self.found.has_unlisted_calls = true,
                    pair => self.call(rule, target, pair),
                }
                if self.found.differences.add_count > add_count && self.found.changed_calls.len() < CALL_COUNT_MAX {
                    self.found.changed_calls.push(ChangedCall::new(target, pair));
                }
            }
        }
    }

    /// Identical calls first, so that their order does not matter.
    fn pairs<'a>(&self, rule: Option<&'r Rule>, old: &[&'a Call], new: &[&'a Call]) -> Vec<Pair<'a>> {
        if let ([old], [new]) = (old, new) {
            return vec![(Some(old), Some(new))];
        }
        let mut new: Vec<_> = new.iter().copied().map(Some).collect();
        let mut identical = HashMap::<_, VecDeque<usize>>::new();
        for (index, call) in new.iter().flatten().enumerate() {
            identical.entry((call.digest.clone(), call.options_text())).or_default().push_back(index);
        }
        let mut pairs = Vec::new();
        let mut changed = Vec::new();
        for call in old {
            match identical.get_mut(&(call.digest.clone(), call.options_text())).and_then(VecDeque::pop_front) {
                Some(index) => pairs.push((Some(*call), new[index].take())),
                None => changed.push(Some(*call)),
            }
        }
        new.retain(Option::is_some);
        for (one, other) in self.by_similarity(rule, &changed, &new) {
            if changed[one].is_some() && new[other].is_some() {
                pairs.push((changed[one].take(), new[other].take()));
            }
        }
        pairs.extend(changed.into_iter().flatten().map(|call| (Some(call), None)));
        pairs.extend(new.into_iter().flatten().map(|call| (None, Some(call))));
        pairs
    }

    /// The indexes of the possible pairs, the best first.
    fn by_similarity(
        &self,
        rule: Option<&'r Rule>,
        old: &[Option<&Call>],
        new: &[Option<&Call>],
    ) -> Vec<(usize, usize)> {
        if old.len().max(new.len()) > SIMILAR_COUNT_MAX {
            return (0..old.len().min(new.len())).map(|index| (index, index)).collect();
        }
        let mut pairs: Vec<_> = (0..old.len()).flat_map(|one| (0..new.len()).map(move |other| (one, other))).collect();
        pairs.sort_by_cached_key(|&(one, other)| {
            let mut trial = Walk::new(&NO_RULE, self.job, self.schema.clone());
            trial.call(rule, "", (old[one], new[other]));
            (trial.found.differences.iter().count(), one.abs_diff(other))
        });
        pairs
    }

    /// Compares in a walk of its own, which has the call's rule and prefix, and adds to the findings of this one.
    fn call(&mut self, rule: Option<&'r Rule>, target: &str, pair: Pair<'_>) {
        let both = pair.0.zip(pair.1);
        let arguments = both.map(|(old, new)| Parsed::pair(&old.arguments, &new.arguments));
        let texts = both.and_then(|(old, new)| differing_options(old, new));
        let options = texts.as_ref().map(|texts| texts.each_ref().map(|text| json::read(text.as_bytes())));
        // Its entries are those of the rule for the results.
        let rescaled = take(&mut self.found.rescaled);
        let mut walk = Walk {
            prefix: prefix(target),
            found: take(&mut self.found),
            observer: self.observer.take(),
            ..Walk::new(rule.unwrap_or(&NO_RULE), self.job, self.schema.clone())
        };
        walk.observer.iter_mut().for_each(|observer| observer.enter_call(&walk.prefix));
        match (pair, &arguments) {
            ((Some(old), Some(new)), Some(arguments)) => {
                if old.arguments.failure.is_none() && new.arguments.failure.is_none() {
                    walk.outcomes(arguments, rule.is_some());
                } else if old.digest != new.digest {
                    walk.metadata(DIGEST_PATH, false, &old.excerpt(), &new.excerpt());
                }
            }
            _ => walk.unpaired(pair),
        }
        if let Some([Ok(old), Ok(new)]) = &options {
            walk.steps = vec![Step::Field(OPTIONS_FIELD)];
            // Equal options do not make up for arguments that a rule ignores.
            let is_confirmed = walk.found.is_confirmed;
            walk.values(old, new);
            walk.found.is_confirmed = is_confirmed;
        }
        self.found = Compared { rescaled, ..walk.found };
        self.observer = walk.observer;
    }

    fn unpaired(&mut self, (old, new): Pair<'_>) {
        let path = if old.is_some() { MISSING_PATH } else { EXTRA_PATH };
        let [one, other] = [old, new].map(|call| if call.is_some() { "call" } else { "" });
        let key = self.observer.as_mut().map(|observer| observer.add_metadata(path, one, other));
        let location = Location::metadata(&path::below(&self.prefix, path), &self.schema);
        let job = self.job;
        let example = || Example { job, old: old.map(Call::excerpt), new: new.map(Call::excerpt), note: None };
        self.found.differences.add(location, Kinds::STRUCTURE.into(), key, example);
    }
}

/// The options of both as JSON, unless they are equal or unknown.
fn differing_options(old: &Call, new: &Call) -> Option<[String; 2]> {
    let recorded = old.options.as_ref().filter(|options| new.options.as_ref().is_some_and(|new| new != *options))?;
    let mut options = new.options.clone()?;
    for name in ["due_ms", "expires_ms"] {
        let offset =
            |call: &Call| Some(call.options.as_ref()?.get(name)?.as_i64()?.saturating_sub_unsigned(call.time_ms));
        if offset(old).zip(offset(new)).is_some_and(|(old, new)| old.abs_diff(new) <= TIME_TOLERANCE_MS) {
            options.insert(name.to_owned(), recorded[name].clone());
        }
    }
    Some([old.options_text(), Call { options: Some(options), ..Call::default() }.options_text()])
}
