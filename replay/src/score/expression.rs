//! A scorer that is a CEL expression.

use arqon_admin::Error;
use arqon_expressions::{CompileError, Expression, Key, Map, Type, Value};
use futures_util::future::BoxFuture;
use serde_json::Value as Json;

use super::{Scorer, ScorerError};

const VARIABLES: [&str; 6] = ["id", "input", "result", "artifacts", "calls", "expected"];
/// The names that other expressions have. Here they are null, instead of an empty event.
const SHADOWED: [&str; 2] = ["event", "data"];

#[derive(Debug)]
pub(super) struct ExpressionScorer(Expression);

impl ExpressionScorer {
    pub(super) fn compile(source: &str, has_expected: bool) -> Result<Self, Error> {
        let invalid = |problem: &str| Error::invalid_argument(format!("--score: {problem}"));
        let expression = compile_without(source, &[]).map_err(|error| {
            let problem = error.to_string().replace("; expressions can use event and data", "");
            invalid(&format!("{problem}; a score can use {}", VARIABLES.join(", ")))
        })?;
        if compile_without(source, &["result", "artifacts", "calls"]).is_ok() {
            return Err(invalid(
                "the expression does not use result, artifacts or calls, so every version would score the same",
            ));
        }
        if !has_expected && compile_without(source, &["expected"]).is_err() {
            return Err(invalid("the expression uses expected; pass the file of expected values with --expected"));
        }
        Ok(Self(expression))
    }

    pub(super) fn uses_calls(source: &str) -> bool {
        compile_without(source, &["calls"]).is_err()
    }

    fn evaluate(&self, sample: &Json) -> Result<f64, String> {
        let variables = VARIABLES.iter().chain(&SHADOWED).map(|name| to_value(&sample[*name])).collect();
        match self.0.run_with(variables).map_err(|error| error.to_string())? {
            Value::Bool(score) => Ok(score.into()),
            Value::Int(score) => Ok(score as f64),
            Value::Uint(score) => Ok(score as f64),
            Value::Double(score) => Ok(score),
            other => Err(format!("the score has the type {}, expected a number or a bool", other.type_of().name())),
        }
    }
}

impl Scorer for ExpressionScorer {
    fn score<'a>(&'a self, sample: &'a Json) -> BoxFuture<'a, Result<f64, ScorerError>> {
        Box::pin(async { self.evaluate(sample).map_err(ScorerError::Failed) })
    }
}

fn compile_without(source: &str, omitted: &[&str]) -> Result<Expression, CompileError> {
    let variables = VARIABLES.into_iter().filter(|name| !omitted.contains(name)).map(|name| (name, Type::Dyn));
    let variables: Vec<_> = variables.chain(SHADOWED.map(|name| (name, Type::Null))).collect();
    Expression::compile_with(source, &variables, true)
}

fn to_value(json: &Json) -> Value {
    match json {
        Json::Null => Value::Null,
        Json::Bool(value) => Value::Bool(*value),
        Json::Number(number) => {
            let integer = number.as_i64().map(Value::Int).or_else(|| number.as_u64().map(Value::Uint));
            integer.unwrap_or_else(|| Value::Double(number.as_f64().unwrap_or(f64::NAN)))
        }
        Json::String(text) => text.as_str().into(),
        Json::Array(elements) => Value::List(elements.iter().map(to_value).collect::<Vec<_>>().into()),
        Json::Object(fields) => {
            let fields = fields.iter().map(|(name, value)| (Key::String(name.as_str().into()), to_value(value)));
            Value::Map(fields.collect::<Map>().into())
        }
    }
}
