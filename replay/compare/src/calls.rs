//! What a job has asked the outside world to do. Calls are compared like results, at paths such as `(call mail).to`.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::{Outcome, input, store};

/// The paths below a call's prefix for a call that only the old or only the new version makes.
pub(crate) const MISSING_PATH: &str = "(missing)";
pub(crate) const EXTRA_PATH: &str = "(extra)";
/// The path for arguments of which only the digest is known.
pub(crate) const DIGEST_PATH: &str = "(digest)";
pub(crate) const OPTIONS_PATH: &str = "(options)";
const PREFIX_START: &str = "(call ";
/// Starts the `schema` of a rule for calls.
pub(crate) const SCHEMA_PREFIX: &str = "call:";

const UNRECORDED: &str = "the new version makes a side call, and the old worker did not record whether it did; run the \
                          live version on the current SDK, and replay newer jobs";
const NEWLY_GUARDED: &str = "the new version leaves out a side call, and has begun to test has_effects or records no \
                             calls; make the call in a replay too, which captures it";

/// The calls of one run of a job.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Calls {
    pub made: Vec<Call>,
    /// The callers that may make more side calls than are listed: they record none, or skip some in a replay.
    pub unlisted: Vec<String>,
    /// Why the run has side calls that cannot be compared.
    pub problem: Option<String>,
    /// The result follows from that of a step which was not run, and was recorded for other arguments.
    pub is_result_assumed: bool,
}

/// A job that was submitted or handed over to, or an event that was published.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Call {
    /// A task or a topic.
    pub target: String,
    /// For a side call: the step that made it.
    pub caller: Option<String>,
    /// That step has tested whether it has effects, so a replay of the same code may skip the call.
    pub is_guarded: bool,
    /// `None` if they are unknown. `due_ms` and `expires_ms` are also equal if they are as far from `time_ms`.
    #[serde(serialize_with = "store::write_json", deserialize_with = "store::read_json")]
    pub options: Option<BTreeMap<String, Value>>,
    /// When it was made, in Unix milliseconds.
    pub time_ms: u64,
    /// Of the payload.
    pub digest: String,
    /// With a `failure`, which says why they are unknown, the digest is compared instead.
    pub arguments: Outcome,
}

impl Calls {
    fn side_call_count(&self, target: Option<&str>) -> usize {
        let counts = |call: &&Call| call.caller.is_some() && target.is_none_or(|target| call.target == target);
        self.made.iter().filter(counts).count()
    }

    /// Why the recorded calls are no reference for those of `new`, if they are none.
    pub(crate) fn obstacle(&self, new: &Self) -> Option<&str> {
        if let Some(problem) = &self.problem {
            let skips_them = !new.unlisted.is_empty() && new.side_call_count(None) == 0;
            return (!skips_them).then_some(problem);
        }
        let mut surplus = BTreeMap::<&str, isize>::new();
        self.made.iter().for_each(|call| *surplus.entry(&call.target).or_default() -= 1);
        new.made.iter().for_each(|call| *surplus.entry(&call.target).or_default() += 1);
        let is_in_doubt = |call: &Call| !call.is_guarded && new.may_skip(call) && surplus[&*call.target] < 0;
        if self.made.iter().any(is_in_doubt) {
            return Some(NEWLY_GUARDED);
        }
        let has_more = surplus.iter().any(|(target, count)| *count > 0 && new.side_call_count(Some(target)) > 0);
        (has_more && !self.unlisted.is_empty()).then_some(UNRECORDED)
    }

    /// Whether this run may make the recorded `call` without listing it.
    pub(crate) fn may_skip(&self, call: &Call) -> bool {
        call.caller.as_ref().is_some_and(|caller| self.unlisted.contains(caller))
    }

    /// Whether a scorer would see the same calls in both.
    pub(crate) fn has_arguments_of(&self, other: &Self) -> bool {
        let [one, other] = [self, other].map(|calls| calls.made.iter().map(|call| (&call.target, &call.digest)));
        one.eq(other)
    }
}

impl Call {
    /// Its arguments, for a report.
    pub(crate) fn excerpt(&self) -> String {
        match &self.arguments.failure {
            Some(reason) => format!("sha256:{} ({reason})", self.digest),
            None => input::excerpt(&self.arguments),
        }
    }

    /// The options as a JSON object.
    pub(crate) fn options_text(&self) -> String {
        Value::from_iter(self.options.iter().flatten().map(|(name, value)| (name.clone(), value.clone()))).to_string()
    }
}

/// What starts the paths of the calls to `target`.
pub(crate) fn prefix(target: &str) -> String {
    format!("{PREFIX_START}{target})")
}

/// The schema by which a rule selects the calls to `target`. A rule for a result therefore never hides an argument.
pub(crate) fn schema(target: &str) -> String {
    format!("{SCHEMA_PREFIX}{target}")
}

pub(crate) fn is_call_path(path: &str) -> bool {
    path.starts_with(PREFIX_START)
}

/// The target in a call's path, and the path below it.
pub(crate) fn split_path(path: &str) -> Option<(&str, &str)> {
    let (target, below) = path.strip_prefix(PREFIX_START)?.split_once(')')?;
    Some((target, below.trim_start_matches('.')))
}
