//! Comparison rules, by schema.

mod parse;

use std::sync::LazyLock;

use strum::Display;

use crate::path::{Pattern, Step};
pub use parse::RulesError;

/// The pseudo-path of the schema. It cannot collide with a field, because names with parentheses are quoted.
pub(crate) const SCHEMA_PATH: &str = "(schema)";
/// The pseudo-path of a result's artifacts.
pub(crate) const ARTIFACTS_PATH: &str = "(artifacts)";
/// The paths of an array result's element type and shape.
pub(crate) const DTYPE_PATH: &str = "(dtype)";
pub(crate) const SHAPE_PATH: &str = "(shape)";

/// Comparison rules. Without a rule, two payloads that are both JSON objects or arrays are compared as JSON, and all
/// others byte by byte. See docs/guides/replay-compare.md for the file format.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Rules(Vec<Rule>);

/// The settings for results whose schema matches.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Rule {
    /// `*` is a wildcard.
    pub(crate) schema: String,
    /// Compare the raw bytes without parsing them.
    pub(crate) is_exact: bool,
    /// The new version may change the result schema.
    pub(crate) ignores_schema: bool,
    pub(crate) ignores_dtype: bool,
    pub(crate) ignores_shape: bool,
    pub(crate) entries: Vec<Entry>,
}

/// The settings used when no rule matches.
pub(crate) static NO_RULE: LazyLock<Rule> = LazyLock::new(Rule::default);

/// One setting of a rule, and the paths it applies to.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Entry {
    /// As the rules file spells it.
    pub(crate) path: String,
    pub(crate) pattern: Pattern,
    pub(crate) setting: Setting,
}

/// It is displayed as its key in the rules file.
#[derive(Clone, Debug, PartialEq, Display)]
#[strum(serialize_all = "snake_case")]
pub(crate) enum Setting {
    Ignore,
    #[strum(to_string = "ignore")]
    IgnoreArtifacts,
    Unordered,
    /// Elements are paired by the field at this path.
    #[strum(to_string = "by_key")]
    Keyed(Vec<String>),
    Tolerance(Tolerance),
    /// The minimum cosine similarity.
    Cosine(f64),
    /// The maximum bit-error rate.
    Bits(f64),
}

/// Two numbers are equal if they are within either limit.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Tolerance {
    pub(crate) absolute: f64,
    pub(crate) relative: f64,
}

impl Rules {
    /// Reads a TOML file. `file` is its name, for errors.
    ///
    /// # Errors
    /// The first error, with its line.
    pub fn parse(text: &str, file: &str) -> Result<Self, RulesError> {
        Self::parse_among(text, file, &["rule"])
    }

    /// As [`Self::parse`], for a file that has other settings too. `keys` are all that it may have at the top.
    ///
    /// # Errors
    /// As [`Self::parse`].
    pub fn parse_among(text: &str, file: &str, keys: &[&str]) -> Result<Self, RulesError> {
        parse::parse(text, file, keys).map(Self)
    }

    pub(crate) fn all(&self) -> &[Rule] {
        &self.0
    }

    /// The index of the first rule that matches `schema`.
    pub(crate) fn position(&self, schema: &str) -> Option<usize> {
        self.0.iter().position(|rule| matches_schema(&rule.schema, schema))
    }

    /// The first rule that matches `schema`.
    pub(crate) fn of(&self, schema: &str) -> Option<&Rule> {
        self.position(schema).map(|index| &self.0[index])
    }
}

impl Rule {
    /// The first entry of a kind that matches the path, with its index.
    pub(crate) fn first(&self, kind: fn(&Setting) -> bool, steps: &[Step<'_>]) -> Option<(usize, &Entry)> {
        self.entries.iter().enumerate().find(|(_, entry)| kind(&entry.setting) && entry.pattern.matches(steps))
    }

    fn setting(&self, kind: fn(&Setting) -> bool, steps: &[Step<'_>]) -> Option<&Setting> {
        self.first(kind, steps).map(|(_, entry)| &entry.setting)
    }

    pub(crate) fn ignores(&self, steps: &[Step<'_>]) -> bool {
        self.first(|setting| *setting == Setting::Ignore, steps).is_some()
    }

    /// Whether any entry sets a tolerance, cosine or bit-error limit.
    pub(crate) fn has_limits(&self) -> bool {
        self.entries.iter().any(|Entry { setting, .. }| setting.is_tolerance() || setting.limit().is_some())
    }

    pub(crate) fn ignores_artifacts(&self) -> bool {
        self.entries.iter().any(|entry| entry.setting == Setting::IgnoreArtifacts)
    }

    /// How the elements of the array at this path are paired, if not by index.
    pub(crate) fn reordering(&self, steps: &[Step<'_>]) -> Option<&Setting> {
        self.setting(Setting::is_reordering, steps)
    }

    pub(crate) fn tolerance(&self, steps: &[Step<'_>]) -> Option<Tolerance> {
        self.setting(Setting::is_tolerance, steps)?.tolerance()
    }

    /// In an array with a dtype, the tolerance of a path also holds for all elements below it.
    pub(crate) fn array_tolerance_entry(&self, steps: &[Step<'_>]) -> Option<(usize, &Entry)> {
        let covers = |entry: &Entry| (0..=steps.len()).any(|depth| entry.pattern.matches(&steps[..depth]));
        self.entries.iter().enumerate().find(|(_, entry)| entry.setting.is_tolerance() && covers(entry))
    }

    pub(crate) fn array_tolerance(&self, steps: &[Step<'_>]) -> Option<Tolerance> {
        self.array_tolerance_entry(steps)?.1.setting.tolerance()
    }

    /// The minimum cosine similarity at this path.
    pub(crate) fn cosine(&self, steps: &[Step<'_>]) -> Option<f64> {
        self.setting(Setting::is_cosine, steps)?.limit()
    }

    /// The maximum bit-error rate for the base64 string at this path.
    pub(crate) fn bit_errors(&self, steps: &[Step<'_>]) -> Option<f64> {
        self.setting(Setting::is_bits, steps)?.limit()
    }

    /// The maximum bit-error rate for the raw payload.
    pub(crate) fn payload_bit_errors(&self) -> Option<f64> {
        self.entries.iter().find(|entry| entry.is_payload_bits())?.setting.limit()
    }
}

impl Entry {
    pub(crate) fn is_payload_bits(&self) -> bool {
        self.setting.is_bits() && self.pattern.is_root()
    }

    /// Whether it ignores the whole payload, or has a limit that no pair of values can exceed.
    pub(crate) fn accepts_everything(&self) -> bool {
        match self.setting {
            Setting::Ignore => self.pattern.matches(&[]),
            Setting::Tolerance(tolerance) => tolerance.accepts_everything(),
            Setting::Cosine(min) => min <= -1.0,
            Setting::Bits(max) => max >= 1.0,
            Setting::IgnoreArtifacts | Setting::Unordered | Setting::Keyed(_) => false,
        }
    }
}

impl Setting {
    pub(crate) fn is_reordering(&self) -> bool {
        matches!(self, Self::Unordered | Self::Keyed(_))
    }

    pub(crate) fn is_tolerance(&self) -> bool {
        matches!(self, Self::Tolerance(_))
    }

    pub(crate) fn is_cosine(&self) -> bool {
        matches!(self, Self::Cosine(_))
    }

    pub(crate) fn is_bits(&self) -> bool {
        matches!(self, Self::Bits(_))
    }

    fn tolerance(&self) -> Option<Tolerance> {
        if let Self::Tolerance(tolerance) = self { Some(*tolerance) } else { None }
    }

    fn limit(&self) -> Option<f64> {
        if let Self::Cosine(limit) | Self::Bits(limit) = self { Some(*limit) } else { None }
    }
}

impl Tolerance {
    /// No two numbers are further apart than twice the larger one.
    pub(crate) fn accepts_everything(self) -> bool {
        self.relative >= 2.0
    }
}

/// Matches `schema` against a pattern in which `*` is any sequence of characters.
pub(crate) fn matches_schema(pattern: &str, schema: &str) -> bool {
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
    fn a_star_matches_any_characters() {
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
            assert_eq!(matches_schema(pattern, schema), expected, "{pattern} and {schema:?}");
        }
    }
}
