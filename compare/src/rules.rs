//! What counts as a difference, for each schema.

mod source;

use crate::path::{Pattern, Step};
pub use source::Refusal;

/// The path of the schema itself. Names of fields with brackets are quoted.
pub(crate) const SCHEMA_PATH: &str = "(schema)";
/// The path of the files that belong to a result.
pub(crate) const ARTIFACTS_PATH: &str = "(artifacts)";

/// How results are compared. Without rules, payloads that both are objects or arrays of JSON are compared as JSON, all
/// others byte by byte. docs/replay-compare.md has the file format.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Rules(Vec<Rule>);

/// What holds for the results of some schemas.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Rule {
    /// `*` stands for any characters.
    schema: String,
    /// Bytes count, not what they mean.
    pub(crate) is_exact: bool,
    /// A new version may give its results another schema.
    pub(crate) ignores_schema: bool,
    pub(crate) ignores_artifacts: bool,
    ignored: Vec<Pattern>,
    arrays: Vec<(Pattern, Elements)>,
    tolerances: Vec<(Pattern, Tolerance)>,
    cosines: Vec<(Pattern, f64)>,
    bit_errors: Vec<(Pattern, f64)>,
}

/// What holds where no rule is given.
pub(crate) static NO_RULE: Rule = Rule {
    schema: String::new(),
    is_exact: false,
    ignores_schema: false,
    ignores_artifacts: false,
    ignored: Vec::new(),
    arrays: Vec::new(),
    tolerances: Vec::new(),
    cosines: Vec::new(),
    bit_errors: Vec::new(),
};

/// How the elements of an array find each other.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Elements {
    Unordered,
    /// By the field that these names lead to.
    Keyed(Vec<String>),
}

/// Numbers within one of both are equal.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Tolerance {
    pub(crate) absolute: f64,
    pub(crate) relative: f64,
}

impl Rules {
    /// Reads a TOML file. `file` is its name, for errors.
    ///
    /// # Errors
    /// The first thing that is wrong, with its place.
    pub fn parse(text: &str, file: &str) -> Result<Self, Refusal> {
        source::parse(text, file).map(Self)
    }

    /// The first rule that fits.
    pub(crate) fn of(&self, schema: &str) -> Option<&Rule> {
        self.0.iter().find(|rule| fits(&rule.schema, schema))
    }
}

impl Rule {
    pub(crate) fn ignores(&self, steps: &[Step<'_>]) -> bool {
        self.ignored.iter().any(|pattern| pattern.matches(steps))
    }

    pub(crate) fn elements(&self, steps: &[Step<'_>]) -> Option<&Elements> {
        first(&self.arrays, steps)
    }

    pub(crate) fn tolerance(&self, steps: &[Step<'_>]) -> Option<Tolerance> {
        first(&self.tolerances, steps).copied()
    }

    /// The least similarity that will do.
    pub(crate) fn cosine(&self, steps: &[Step<'_>]) -> Option<f64> {
        first(&self.cosines, steps).copied()
    }

    /// The highest bit-error rate that will do for the text in base64 at this path.
    pub(crate) fn bit_errors(&self, steps: &[Step<'_>]) -> Option<f64> {
        first(&self.bit_errors, steps).copied()
    }

    /// The same for the bytes of the payload.
    pub(crate) fn payload_bit_errors(&self) -> Option<f64> {
        self.bit_errors.iter().find(|(pattern, _)| pattern.is_root()).map(|(_, most)| *most)
    }
}

fn first<'a, T>(settings: &'a [(Pattern, T)], steps: &[Step<'_>]) -> Option<&'a T> {
    settings.iter().find(|(pattern, _)| pattern.matches(steps)).map(|(_, setting)| setting)
}

/// Whether `*` in the pattern can be filled so that it is the schema.
fn fits(pattern: &str, schema: &str) -> bool {
    let Some((start, rest)) = pattern.split_once('*') else { return pattern == schema };
    let Some(mut schema) = schema.strip_prefix(start) else { return false };
    let (middle, end) = rest.rsplit_once('*').unwrap_or(("", rest));
    for piece in middle.split('*') {
        let Some(at) = schema.find(piece) else { return false };
        schema = &schema[at + piece.len()..];
    }
    schema.ends_with(end)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_star_stands_for_any_characters() {
        for (pattern, schema, expected) in [
            ("order.v1", "order.v1", true),
            ("order.v1", "order.v12", false),
            ("*", "", true),
            ("order.*", "order.v1", true),
            ("order.*", "orders", false),
            ("*.v1", "order.v1", true),
            ("a*a", "a", false),
            ("a*b*c", "aXbXbXc", true),
            ("a*b*c", "aXc", false),
            ("a**c", "ac", true),
        ] {
            assert_eq!(fits(pattern, schema), expected, "{pattern} and {schema:?}");
        }
    }
}
