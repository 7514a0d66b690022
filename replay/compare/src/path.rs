//! Paths in a payload, and path patterns. In reports, all elements of an array share one path.
//!
//! ```text
//! $                 the payload itself
//! a.b               field b of field a
//! a[*].b            field b of every element of a
//! a[3]              the fourth element of a
//! a.*               every field of a
//! **.b              field b at any depth, also at the top
//! a.**              a and everything below it
//! (artifacts)[0].a  field a of the first artifact
//! (options).key     an option of a call
//! "x.y"."[z]"       names with special characters, quoted as in JSON
//! ```

use crate::{
    calls::{OPTIONS_PATH, is_call_path},
    json::write_text,
    limits::PATH_SIZE_MAX,
    rules::ARTIFACTS_PATH,
    tagged::FRAME_FIELD,
};

/// The first step of the paths inside artifacts, which is written as [`ARTIFACTS_PATH`].
pub(crate) const ARTIFACTS_FIELD: &str = "\0artifacts";
/// The same for the options of a call, and [`OPTIONS_PATH`].
pub(crate) const OPTIONS_FIELD: &str = "\0options";

/// One step down from an object or array.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Step<'a> {
    Field(&'a str),
    /// An element whose position does not matter.
    Element,
    Index(usize),
    /// A field of a [tagged](crate::tagged) value that the plain path omits.
    Encoding(&'a str),
    /// A column of a DataFrame: its position in the encoded path, if that matters, and its name in the plain path.
    Column(Option<usize>, &'a str),
}

/// The plain path, if it differs from the encoded one.
fn plain<'a>(steps: &[Step<'a>]) -> Option<Vec<Step<'a>>> {
    let plain = steps.iter().filter_map(|step| match *step {
        Step::Encoding(_) => None,
        Step::Column(_, name) => Some(Step::Field(name)),
        step => Some(step),
    });
    steps.iter().any(|step| matches!(step, Step::Encoding(_))).then(|| plain.collect())
}

/// Formats the path for display. The text is also a pattern that matches the path.
pub(crate) fn text(steps: &[Step<'_>]) -> String {
    let mut out = String::with_capacity(24);
    for step in steps {
        let length = out.len();
        match step {
            Step::Element | Step::Index(_) => out.push_str("[*]"),
            Step::Field(ARTIFACTS_FIELD) if out.is_empty() => out.push_str(ARTIFACTS_PATH),
            Step::Field(OPTIONS_FIELD) if out.is_empty() => out.push_str(OPTIONS_PATH),
            Step::Encoding(_) => {}
            Step::Field(name) | Step::Column(_, name) => {
                if !out.is_empty() {
                    out.push('.');
                }
                if is_bare(name) { out.push_str(name) } else { write_text(name, &mut out) }
            }
        }
        if out.len() > PATH_SIZE_MAX {
            out.truncate(length);
            break;
        }
    }
    if out.is_empty() { "$".to_owned() } else { out }
}

/// A path below the prefix of a call. A result has an empty prefix.
pub(crate) fn below(prefix: &str, path: impl Into<String>) -> String {
    let path = path.into();
    match &*path {
        _ if prefix.is_empty() => path,
        "$" => prefix.to_owned(),
        _ if path.starts_with('[') => format!("{prefix}{path}"),
        _ => format!("{prefix}.{path}"),
    }
}

fn is_bare(name: &str) -> bool {
    !name.is_empty() && name != "$" && name.chars().all(is_bare_character)
}

fn is_bare_character(character: char) -> bool {
    character.is_ascii_alphanumeric()
        || !matches!(character, '.' | '[' | ']' | '(' | ')' | '*' | '"' | '\'')
            && !character.is_whitespace()
            && !character.is_control()
}

#[derive(Clone, Debug, PartialEq)]
enum Part {
    Field(String),
    AnyField,
    Element,
    Index(usize),
    /// Zero or more steps.
    Any,
}

/// Selects the paths that a rule entry applies to. The default is `$`.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Pattern(Vec<Part>);

#[derive(Debug, PartialEq, thiserror::Error)]
pub(crate) enum PatternError {
    #[error("the path is empty; use `$` for the whole payload")]
    Empty,
    #[error("invalid index; use [*] for every element, or a zero-based number such as [3]")]
    Index,
    #[error("a field name is missing after {0:?}")]
    NameMissing(String),
    #[error("unexpected {0:?}; names with special characters must be quoted, as in \"a.b\".c")]
    Unexpected(String),
    #[error("a quoted name is not closed, or has an invalid escape")]
    Quotes,
    #[error("a call has a rule of its own; write schema = \"call:NAME\", and leave \"(call NAME)\" out of the path")]
    Call,
}

impl Pattern {
    /// # Errors
    /// The text does not follow the syntax in the module documentation.
    pub(crate) fn parse(text: &str) -> Result<Self, PatternError> {
        let mut parts = Vec::new();
        let mut rest = text;
        if let Some(below) = text.strip_prefix('$').filter(|below| below.is_empty() || below.starts_with(['.', '['])) {
            rest = below.strip_prefix('.').unwrap_or(below);
            if below == "." {
                return Err(PatternError::NameMissing(text.to_owned()));
            }
        } else if text.is_empty() {
            return Err(PatternError::Empty);
        } else if is_call_path(text) {
            return Err(PatternError::Call);
        }
        while !rest.is_empty() {
            let (part, remainder) = part(rest, &text[..text.len() - rest.len()])?;
            parts.push(part);
            rest = match remainder.strip_prefix('.') {
                Some("") => return Err(PatternError::NameMissing(text.to_owned())),
                Some(below) if below.starts_with('[') => return Err(PatternError::Unexpected("[".to_owned())),
                Some(below) => below,
                None if remainder.is_empty() || remainder.starts_with('[') => remainder,
                None => return Err(PatternError::Unexpected(remainder.chars().take(1).collect())),
            };
        }
        Ok(Self(parts))
    }

    pub(crate) fn is_root(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn is_outside_payload(&self) -> bool {
        matches!(self.0.first(), Some(Part::Field(name)) if name == ARTIFACTS_FIELD || name == OPTIONS_FIELD)
    }

    /// Whether it ends in `*` or `**`, and so matches values of any type.
    pub(crate) fn ends_in_wildcard(&self) -> bool {
        matches!(self.0.last(), Some(Part::Any | Part::AnyField))
    }

    /// The array indexes that appear in the pattern.
    pub(crate) fn indexes(&self) -> impl Iterator<Item = usize> {
        self.0.iter().filter_map(|part| if let Part::Index(index) = part { Some(*index) } else { None })
    }

    /// The field names, if the pattern consists of nothing else.
    pub(crate) fn names(self) -> Option<Vec<String>> {
        let names = self.0.into_iter().map(|part| if let Part::Field(name) = part { Some(name) } else { None });
        names.collect::<Option<Vec<_>>>().filter(|names| !names.is_empty())
    }

    /// False if it matches neither this path nor any below it.
    pub(crate) fn may_match_below(&self, steps: &[Step<'_>]) -> bool {
        self.may_continue(steps) || plain(steps).is_some_and(|plain| self.may_continue(&plain))
    }

    fn may_continue(&self, steps: &[Step<'_>]) -> bool {
        for (part, step) in self.0.iter().zip(steps) {
            match (part, step) {
                (Part::Any, _) => return true,
                (Part::Field(wanted), Step::Field(name)) if wanted != name => return false,
                _ => {}
            }
        }
        steps.len() <= self.0.len()
    }

    /// Whether it matches the encoded or the plain path. A DataFrame's list of columns has no plain path.
    pub(crate) fn matches(&self, steps: &[Step<'_>]) -> bool {
        self.matches_as_written(steps)
            || plain(steps).is_some_and(|plain| {
                steps.last() != Some(&Step::Encoding(FRAME_FIELD)) && self.matches_as_written(&plain)
            })
    }

    fn matches_as_written(&self, steps: &[Step<'_>]) -> bool {
        let mut part = 0;
        let mut step = 0;
        // For backtracking: the position of the last `**`, and the step it has consumed up to.
        let mut any = None;
        while step < steps.len() {
            let is_match = match (self.0.get(part), steps[step]) {
                (Some(Part::Any), _) => {
                    any = Some((part, step));
                    part += 1;
                    continue;
                }
                (Some(Part::Field(wanted)), Step::Field(name) | Step::Encoding(name)) => wanted == name,
                (Some(Part::Index(wanted)), Step::Index(index) | Step::Column(Some(index), _)) => *wanted == index,
                (Some(Part::AnyField), Step::Field(_) | Step::Encoding(_))
                | (Some(Part::Element), Step::Element | Step::Index(_) | Step::Column(..)) => true,
                _ => false,
            };
            match (is_match, &mut any) {
                (true, _) => (part, step) = (part + 1, step + 1),
                (false, None) => return false,
                (false, Some((any_part, reached))) => {
                    *reached += 1;
                    (part, step) = (*any_part + 1, *reached);
                }
            }
        }
        self.0[part..].iter().all(|part| *part == Part::Any)
    }
}

/// Parses the first part of `rest`, and returns it with the remainder. `before` is the text already parsed.
fn part<'a>(rest: &'a str, before: &str) -> Result<(Part, &'a str), PatternError> {
    for (path, field) in [(ARTIFACTS_PATH, ARTIFACTS_FIELD), (OPTIONS_PATH, OPTIONS_FIELD)] {
        if let Some(remainder) = rest.strip_prefix(path).filter(|_| before.is_empty()) {
            return Ok((Part::Field(field.to_owned()), remainder));
        }
    }
    if let Some(inner) = rest.strip_prefix('[') {
        return match inner.split_once(']').ok_or(PatternError::Index)? {
            ("*", remainder) => Ok((Part::Element, remainder)),
            (index, remainder) => Ok((Part::Index(index.parse().map_err(|_| PatternError::Index)?), remainder)),
        };
    }
    if let Some(remainder) = rest.strip_prefix("**") {
        return Ok((Part::Any, remainder));
    }
    if let Some(remainder) = rest.strip_prefix('*') {
        return Ok((Part::AnyField, remainder));
    }
    if rest.starts_with('"') {
        let mut names = serde_json::Deserializer::from_str(rest).into_iter::<String>();
        let name = names.next().and_then(Result::ok).ok_or(PatternError::Quotes)?;
        return Ok((Part::Field(name), &rest[names.byte_offset()..]));
    }
    let length = rest.find(|character| !is_bare_character(character)).unwrap_or(rest.len());
    match &rest[..length] {
        "" if rest.starts_with('.') => Err(PatternError::NameMissing(before.to_owned())),
        "" => Err(PatternError::Unexpected(rest.chars().take(1).collect())),
        name => Ok((Part::Field(name.to_owned()), &rest[length..])),
    }
}

#[cfg(test)]
mod tests {
    use proptest::{prelude::*, test_runner::RngSeed};

    use super::*;

    #[test]
    fn patterns_match_as_documented() {
        use Step::{Element, Field};
        let price = [Field("items"), Element, Field("price")];
        for (pattern, steps, is_match) in [
            ("$", &[] as &[Step<'_>], true),
            ("$", &price, false),
            ("items[*].price", &price, true),
            ("$.items[*].price", &price, true),
            ("items[*]", &price, false),
            ("items.*.price", &price, false),
            ("**.price", &price, true),
            ("**.price", &price[2..], true),
            ("**.items", &price, false),
            ("items.**", &price, true),
            ("items.**", &price[..1], true),
            ("**", &[], true),
            ("**.items.**.price", &price, true),
            ("**[*].**.price", &price, true),
            ("**.a.b", &[Field("a"), Field("a"), Field("b")], true),
            ("*", &price[..1], true),
            ("[*].id", &[Element, Field("id")], true),
            (r#""a.b".c"#, &[Field("a.b"), Field("c")], true),
            ("$[3]", &[Step::Index(3)], true),
            ("$[3]", &[Step::Index(2)], false),
            ("$[3]", &[Element], false),
            ("$[*]", &[Step::Index(2)], true),
            ("$ref", &[Field("$ref")], true),
        ] {
            assert_eq!(Pattern::parse(pattern).unwrap().matches(steps), is_match, "{pattern} on {}", text(steps));
        }
    }

    #[test]
    fn invalid_paths_are_rejected_with_a_hint() {
        for (path, problem) in [
            ("", "`$`"),
            ("a[-1].b", "[*]"),
            ("a..b", "missing"),
            ("a.", "missing"),
            ("$.", "missing"),
            (".a", "missing"),
            ("a.[*]", "\"[\""),
            ("a b", "quoted"),
            ("a*", "\"*\""),
            ("\"a", "closed"),
            ("a]", "\"]\""),
        ] {
            let error = Pattern::parse(path).unwrap_err().to_string();
            assert!(error.contains(problem), "{path}: {error}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 2000, rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn a_formatted_path_is_a_pattern_that_matches_it(names in proptest::collection::vec(proptest::option::of("[a$.*\\[\"\\\\ é\n-]{0,4}"), 0..6)) {
            let steps: Vec<_> = names.iter().map(|name| name.as_ref().map_or(Step::Element, |name| Step::Field(name))).collect();
            let text = text(&steps);
            let pattern = Pattern::parse(&text).unwrap();
            prop_assert!(pattern.matches(&steps), "{text}");
        }
    }
}
