//! Expressions that rate the result of a live job.

use crate::{
    CompileError, Event, Type, Value,
    compile::{Scope, compile},
    evaluate::Evaluator,
    node::Node,
    parse_json,
};

/// `event` and `data` are null, instead of an empty event.
const VARIABLES: [(&str, Type); 3] = [("result", Type::Dyn), ("event", Type::Null), ("data", Type::Null)];

/// An expression over `result`, which is a payload as JSON or else as text.
pub struct Score(Node);

impl Score {
    /// # Errors
    /// The source is invalid, cannot return a bool or a number, or does not use `result`.
    pub fn compile(source: &str) -> Result<Self, String> {
        let node = compile_with(source, &VARIABLES).map_err(|error| {
            error.to_string().replace("expressions can use event and data", "it can use only result")
        })?;
        if compile_with(source, &VARIABLES[1..]).is_ok() {
            return Err("the expression does not use result, so every version would score the same".to_owned());
        }
        Ok(Self(node))
    }

    /// `None` unless the expression returns a bool, or a number from 0 to 1.
    #[must_use]
    pub fn of(&self, payload: &[u8]) -> Option<f64> {
        let result = parse_json::parse(payload).ok().or_else(|| str::from_utf8(payload).ok().map(Value::from))?;
        let event = Event::default();
        let value = Evaluator::for_score(&event, vec![result, Value::Null, Value::Null]).value(&self.0).ok()?;
        let score: f64 = match &value {
            Value::Bool(is_true) => f64::from(*is_true),
            Value::Int(_) | Value::Uint(_) | Value::Double(_) | Value::Exact(_) => {
                str::from_utf8(&value.to_payload().ok()?).ok()?.parse().ok()?
            }
            _ => return None,
        };
        (0.0..=1.0).contains(&score).then_some(score)
    }
}

fn compile_with(source: &str, variables: &[(&str, Type)]) -> Result<Node, CompileError> {
    let variables = variables.iter().map(|(name, kind)| ((*name).to_owned(), *kind)).collect();
    let check = |kind: Type| match kind {
        Type::Dyn | Type::Bool | Type::Int | Type::Uint | Type::Double => Ok(()),
        _ => Err(format!("the expression returns {}, expected a bool or a number", kind.with_article())),
    };
    compile(source, Scope { variables, is_checked: true }, check).map(|(node, _)| node)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_bools_and_numbers_from_0_to_1_are_scores() {
        let score = Score::compile("result.p").unwrap();
        let of = |value: &str| score.of(format!(r#"{{"p": {value}}}"#).as_bytes());
        assert_eq!(["0.250", "1", "false"].map(of), [Some(0.25), Some(1.0), Some(0.0)]);
        assert_eq!(["1.5", "-1", "null", r#""1""#, "NaN"].map(of), [None; 5]);
        assert_eq!(Score::compile("result == 'ok'").unwrap().of(b"ok"), Some(1.0));
    }

    #[test]
    fn a_score_must_use_the_result_and_nothing_else() {
        for (source, text) in [("1", "does not use"), ("result == input", "only result"), ("[result]", "a number")] {
            assert!(Score::compile(source).err().unwrap().contains(text), "{source}");
        }
    }
}
