//! Reads the TOML rules file.

use std::collections::BTreeMap;

use serde::{Deserialize, de::IgnoredAny};
use toml::Spanned;

use super::{ARTIFACTS_PATH, DTYPE_PATH, Entry, Rule, SCHEMA_PATH, SHAPE_PATH, Setting, Tolerance};
use crate::path::Pattern;

/// An error in a rules file. It names the file, and quotes the line.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct RulesError(String);

#[derive(Deserialize)]
struct File {
    #[serde(default)]
    rule: Vec<Spanned<RuleTable>>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, expecting = "a [[rule]] table")]
struct RuleTable {
    schema: Option<String>,
    exact: bool,
    ignore: Vec<String>,
    unordered: Vec<String>,
    by_key: Vec<KeyTable>,
    tolerance: Vec<ToleranceTable>,
    cosine: Vec<CosineTable>,
    bits: Vec<BitsTable>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "a table with path and key")]
struct KeyTable {
    path: String,
    key: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "a table with path, and absolute or relative")]
struct ToleranceTable {
    path: String,
    absolute: Option<f64>,
    relative: Option<f64>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "a table with path and at_least")]
struct CosineTable {
    path: String,
    at_least: f64,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "a table with path and at_most")]
struct BitsTable {
    path: String,
    at_most: f64,
}

pub(super) fn parse(text: &str, file: &str, keys: &[&str]) -> Result<Vec<Rule>, RulesError> {
    let error = |offset: usize, problem: &str| {
        let index = text.bytes().take(offset).filter(|byte| *byte == b'\n').count();
        RulesError(format!("{file}:{}: {}: {problem}", index + 1, text.lines().nth(index).unwrap_or_default().trim()))
    };
    let invalid = |cause: toml::de::Error| error(cause.span().unwrap_or_default().start, cause.message());
    let top: BTreeMap<Spanned<String>, IgnoredAny> = toml::from_str(text).map_err(invalid)?;
    if let Some(key) = top.keys().find(|key| !keys.contains(&key.get_ref().as_str())) {
        return Err(error(key.span().start, &format!("unknown field `{key}`, expected one of: {}", keys.join(", "))));
    }
    let mut rules: Vec<Rule> = Vec::new();
    for table in toml::from_str::<File>(text).map_err(invalid)?.rule {
        let start = table.span().start;
        let rule = rule(table.into_inner()).map_err(|problem| error(start, &problem))?;
        if rules.iter().any(|earlier| earlier.schema == rule.schema) {
            return Err(error(start, "an earlier rule has the same schema, and only the first match applies"));
        }
        rules.push(rule);
    }
    Ok(rules)
}

fn rule(table: RuleTable) -> Result<Rule, String> {
    let schema = table.schema.ok_or("schema is missing; use \"*\" to match every schema")?;
    let mut rule = Rule { schema, is_exact: table.exact, ..Rule::default() };
    let unchanged = rule.clone();
    for path in table.ignore {
        match &*path {
            SCHEMA_PATH => rule.ignores_schema = true,
            DTYPE_PATH => rule.ignores_dtype = true,
            SHAPE_PATH => rule.ignores_shape = true,
            ARTIFACTS_PATH => {
                rule.entries.push(Entry { path, pattern: Pattern::default(), setting: Setting::IgnoreArtifacts })
            }
            _ => rule.add(path, Setting::Ignore)?,
        }
    }
    for path in table.unordered {
        rule.add(path, Setting::Unordered)?;
    }
    for KeyTable { path, key } in table.by_key {
        let invalid = || format!("by_key: the key {key:?} must be one field of an element, such as id or a.id");
        rule.add(path, Setting::Keyed(Pattern::parse(&key).ok().and_then(Pattern::names).ok_or_else(invalid)?))?;
    }
    for ToleranceTable { path, absolute, relative } in table.tolerance {
        absolute.or(relative).ok_or_else(|| format!("tolerance {path:?}: set `absolute`, `relative` or both"))?;
        let absolute = within("tolerance.absolute", absolute.unwrap_or(0.0), 0.0, f64::MAX)?;
        let relative = within("tolerance.relative", relative.unwrap_or(0.0), 0.0, 2.0)?;
        rule.add(path, Setting::Tolerance(Tolerance { absolute, relative }))?;
    }
    for CosineTable { path, at_least } in table.cosine {
        rule.add(path, Setting::Cosine(within("cosine.at_least", at_least, -1.0, 1.0)?))?;
    }
    for BitsTable { path, at_most } in table.bits {
        rule.add(path, Setting::Bits(within("bits.at_most", at_most, 0.0, 1.0)?))?;
    }
    if rule.is_exact && rule != unchanged {
        return Err("`exact = true` cannot be combined with any key but schema".to_owned());
    }
    Ok(rule)
}

fn within(key: &str, number: f64, min: f64, max: f64) -> Result<f64, String> {
    let end = if max < f64::MAX { format!(" to {max}") } else { String::new() };
    let invalid = || format!("{key} is {number}, expected a number from {min}{end}");
    (min..=max).contains(&number).then_some(number).ok_or_else(invalid)
}

impl Rule {
    fn add(&mut self, path: String, setting: Setting) -> Result<(), String> {
        let pattern = Pattern::parse(&path).map_err(|problem| format!("{setting} {path:?}: {problem}"))?;
        self.entries.push(Entry { path, pattern, setting });
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FULL_EXAMPLE: &str = r#"
[[rule]]
schema = "order.*"
ignore = ["(schema)", "meta.created_at", "**.trace"]
unordered = ["tags"]
by_key = [{ path = "items", key = "product.id" }]
tolerance = [{ path = "items[*].price", absolute = 0.01 }, { path = "**", relative = 1e-9 }]

[[rule.cosine]]
path = "vector"
at_least = 0.99

[[rule.bits]]
path = "$"
at_most = 0

[[rule]]
schema = "*"
exact = true
"#;

    #[test]
    fn parses_files_with_any_line_ending_or_a_bom() {
        let rules = parse(FULL_EXAMPLE, "rules.toml", &["rule"]).unwrap();
        assert_eq!(rules.len(), 2);
        assert!(rules[0].ignores_schema && rules[1].is_exact);
        assert_eq!(rules[0].entries[3].setting, Setting::Keyed(vec!["product".into(), "id".into()]));
        assert_eq!(rules[0].entries[5].setting, Setting::Tolerance(Tolerance { absolute: 0.0, relative: 1e-9 }));
        assert_eq!(parse(&format!("\u{feff}{}", FULL_EXAMPLE.replace('\n', "\r\n")), "", &["rule"]).unwrap(), rules);
        assert_eq!(parse("", "", &["rule"]).unwrap(), []);
    }

    #[test]
    fn errors_name_the_key_and_line() {
        let rule = |rest: &str| format!("[[rule]]\nschema = \"a\"\n{rest}\n");
        for (text, parts) in [
            ("[[rule]\n".to_owned(), &["r.toml:1:"] as &[&str]),
            ("[[rules]]\n".to_owned(), &["r.toml:1: ", "`rules`", "one of: rule"]),
            ("[rule]\nschema = \"a\"\n".to_owned(), &["r.toml:1: [rule]: ", "sequence"]),
            ("[[rule]]\nexact = true\n".to_owned(), &["r.toml:1: ", "schema is missing"]),
            (rule("ignored = []"), &["r.toml:3: ", "`ignored`", "unordered"]),
            (rule("schema = \"b\""), &["r.toml:3: schema", "duplicate"]),
            (rule("[[rule]]\nschema = \"a\""), &["r.toml:3: ", "earlier rule has the same schema"]),
            (rule("exact = 1"), &["r.toml:3: exact", "boolean"]),
            (rule("ignore = \"a\""), &["r.toml:3: ignore", "sequence"]),
            (rule("ignore = [\n  \"é\", \"a[x]\"]"), &["r.toml:1: ", "ignore \"a[x]\"", "[*]"]),
            (rule("ignore = [1]"), &["r.toml:3: ignore", "string"]),
            (rule("exact = true\nignore = [\"(schema)\"]"), &["r.toml:1: ", "exact"]),
            (rule("by_key = [{ path = \"a\" }]"), &["r.toml:3: by_key", "missing field `key`"]),
            (rule("by_key = [{ path = \"a\", key = \"**\" }]"), &["r.toml:1: ", "by_key", "\"**\""]),
            (rule("tolerance = [{ path = \"a\" }]"), &["r.toml:1: ", "tolerance \"a\"", "relative"]),
            (rule("tolerance = [{ absolute = 1 }]"), &["r.toml:3: tolerance", "missing field `path`"]),
            (rule("[[rule.tolerance]]\npath = \"a\"\nabsolute = -1"), &["r.toml:1: ", "tolerance.absolute is -1"]),
            (rule("[[rule.tolerance]]\npath = \"a\"\nabsolute = inf"), &["is inf, expected a number from 0"]),
            (rule("[[rule.tolerance]]\npath = \"a\"\nrelative = nan"), &["tolerance.relative", "from 0 to 2"]),
            (rule("cosine = [{ path = \"a\", at_least = \"1\" }]"), &["r.toml:3: cosine", "string \"1\""]),
            (rule("bits = [{ path = \"a\", at_most = 1.5 }]"), &["bits.at_most", "0 to 1"]),
            (rule("bits = [{ path = \"a\", most = 1 }]"), &["r.toml:3: bits", "`most`", "at_most"]),
        ] {
            let error = parse(&text, "r.toml", &["rule"]).unwrap_err().to_string();
            assert!(parts.iter().all(|part| error.contains(part)), "{error} should have {parts:?}");
        }
    }
}
