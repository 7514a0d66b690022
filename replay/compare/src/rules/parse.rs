//! Parses the TOML rules file. The parser is hand-written so that every error names its key, line and column.

use toml::{
    Spanned,
    de::{DeTable, DeValue},
};

use super::{ARTIFACTS_PATH, DTYPE_PATH, Entry, Rule, SCHEMA_PATH, SHAPE_PATH, Setting, Tolerance};
use crate::path::Pattern;

/// An error in a rules file, with its position.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{file}:{line}:{column}: {}{problem}", if key.is_empty() { String::new() } else { format!("{key}: ") })]
pub struct RulesError {
    pub file: String,
    /// Starts at 1.
    pub line: usize,
    /// In characters, starting at 1.
    pub column: usize,
    /// Such as `rule.tolerance.absolute`. Empty if the file is not valid TOML.
    pub key: String,
    pub problem: String,
}

type Value<'a> = Spanned<DeValue<'a>>;

#[derive(Clone, Copy)]
struct Source<'a> {
    text: &'a str,
    file: &'a str,
}

impl Source<'_> {
    /// `at` is in bytes.
    fn error(self, at: usize, key: &str, problem: impl ToString) -> RulesError {
        let before = self.text.get(..at).unwrap_or(self.text);
        let line_start = before.rfind('\n').map_or(0, |end| end + 1);
        RulesError {
            file: self.file.to_owned(),
            line: before.matches('\n').count() + 1,
            column: before[line_start..].chars().count() + 1,
            key: key.to_owned(),
            problem: problem.to_string(),
        }
    }
}

pub(super) fn parse(text: &str, file: &str, keys: &'static [&'static str]) -> Result<Vec<Rule>, RulesError> {
    let source = Source { text, file };
    let document = DeTable::parse(source.text).map_err(|error| {
        let at = error.span().map_or(0, |span| span.start);
        source.error(at, "", error.message())
    })?;
    let top = Table::new(source, "", 0, document.get_ref(), keys)?;
    let mut rules: Vec<Rule> = Vec::new();
    for table in top.tables("rule", &RULE_KEYS)? {
        let rule = rule(&table)?;
        if rules.iter().any(|earlier| earlier.schema == rule.schema) {
            return Err(table.error("schema", "an earlier rule has the same schema, and only the first match applies"));
        }
        rules.push(rule);
    }
    Ok(rules)
}

const RULE_KEYS: [&str; 8] = ["schema", "exact", "ignore", "unordered", "by_key", "tolerance", "cosine", "bits"];

fn rule(table: &Table<'_>) -> Result<Rule, RulesError> {
    let schema = table.text("schema", "use \"*\" to match every schema")?;
    let is_exact = table.get("exact").map_or(Some(false), |value| value.get_ref().as_bool());
    let is_exact = is_exact.ok_or_else(|| table.error("exact", "expected true or false"))?;
    if let (true, Some(key)) = (is_exact, RULE_KEYS[2..].iter().find(|key| table.get(key).is_some())) {
        return Err(table.error(key, "cannot be combined with `exact = true`"));
    }
    let mut rule = Rule { schema: schema.to_owned(), is_exact, ..Rule::default() };
    let mut add = |pattern, setting| rule.entries.push(Entry { pattern, setting });
    for (at, path) in table.texts("ignore")? {
        match path {
            SCHEMA_PATH => rule.ignores_schema = true,
            DTYPE_PATH => rule.ignores_dtype = true,
            SHAPE_PATH => rule.ignores_shape = true,
            ARTIFACTS_PATH => add(Pattern::root(), Setting::IgnoreArtifacts),
            path => add(table.pattern("ignore", at, path)?, Setting::Ignore),
        }
    }
    for (at, path) in table.texts("unordered")? {
        add(table.pattern("unordered", at, path)?, Setting::Unordered);
    }
    for entry in table.tables("by_key", &["path", "key"])? {
        let path = entry.path()?;
        let key = entry.text("key", "name the field that identifies an element")?;
        let names = Pattern::parse(key).map_err(|problem| entry.error("key", problem))?.names();
        let names = names.ok_or_else(|| entry.error("key", "expected one field of an element, such as id or a.id"))?;
        add(path, Setting::Keyed(names));
    }
    for entry in table.tables("tolerance", &["path", "absolute", "relative"])? {
        let (path, tolerance) = tolerance(&entry)?;
        add(path, Setting::Tolerance(tolerance));
    }
    let cosine: fn(f64) -> Setting = Setting::Cosine;
    for (key, limit, min, setting) in [("cosine", "at_least", -1.0, cosine), ("bits", "at_most", 0.0, Setting::Bits)] {
        for entry in table.tables(key, &["path", limit])? {
            let number = entry.number(limit, (min, 1.0))?.ok_or_else(|| entry.error(limit, "missing"))?;
            add(entry.path()?, setting(number));
        }
    }
    Ok(rule)
}

fn tolerance(entry: &Table<'_>) -> Result<(Pattern, Tolerance), RulesError> {
    let absolute = entry.number("absolute", (0.0, f64::MAX))?;
    let relative = entry.number("relative", (0.0, 2.0))?;
    if absolute.is_none() && relative.is_none() {
        return Err(entry.error("absolute", "missing; set `absolute`, `relative` or both"));
    }
    let tolerance = Tolerance { absolute: absolute.unwrap_or(0.0), relative: relative.unwrap_or(0.0) };
    Ok((entry.path()?, tolerance))
}

/// A table that has been checked for unknown keys.
struct Table<'a> {
    source: Source<'a>,
    /// The key prefix of this table, with a trailing dot.
    name: String,
    at: usize,
    fields: &'a DeTable<'a>,
}

impl<'a> Table<'a> {
    fn new(
        source: Source<'a>,
        name: &str,
        at: usize,
        fields: &'a DeTable<'a>,
        known: &[&str],
    ) -> Result<Self, RulesError> {
        if let Some(unknown) = fields.keys().find(|key| !known.contains(&&**key.get_ref())) {
            let key = format!("{name}{}", unknown.get_ref());
            let problem = format!("unknown key; expected one of: {}", known.join(", "));
            return Err(source.error(unknown.span().start, &key, problem));
        }
        Ok(Self { source, name: name.to_owned(), at, fields })
    }

    fn get(&self, key: &str) -> Option<&'a Value<'a>> {
        self.fields.iter().find(|(name, _)| name.get_ref() == key).map(|(_, value)| value)
    }

    /// An error positioned at the key's value, or at the table if the key is missing.
    fn error(&self, key: &str, problem: impl ToString) -> RulesError {
        let at = self.get(key).map_or(self.at, |value| value.span().start);
        self.source.error(at, &format!("{}{key}", self.name), problem)
    }

    /// A required string. `hint` says what to write if it is missing.
    fn text(&self, key: &str, hint: &str) -> Result<&'a str, RulesError> {
        let value = self.get(key).ok_or_else(|| self.error(key, format!("missing; {hint}")))?;
        value.get_ref().as_str().ok_or_else(|| self.error(key, "expected a string"))
    }

    fn elements(&self, key: &str, example: &str) -> Result<&'a [Value<'a>], RulesError> {
        let Some(value) = self.get(key) else { return Ok(&[]) };
        let elements = value.get_ref().as_array().map(|array| &**array);
        elements.ok_or_else(|| self.error(key, format!("expected an array, such as {example}")))
    }

    /// Returns each string with its byte offset.
    fn texts(&self, key: &str) -> Result<Vec<(usize, &'a str)>, RulesError> {
        let example = format!("{key} = [\"a.b\"]");
        let texts = self.elements(key, &example)?.iter().map(|value| {
            let at = value.span().start;
            let text = value.get_ref().as_str().map(|text| (at, text));
            text.ok_or_else(|| self.source.error(at, &format!("{}{key}", self.name), "expected a path in quotes"))
        });
        texts.collect()
    }

    fn tables(&self, key: &str, known: &[&str]) -> Result<Vec<Table<'a>>, RulesError> {
        let name = format!("{}{key}", self.name);
        let example = format!("[[{name}]]");
        let tables = self.elements(key, &example)?.iter().map(|value| {
            let at = value.span().start;
            let problem = || format!("expected a table with the keys {}", known.join(", "));
            let fields = value.get_ref().as_table().ok_or_else(|| self.source.error(at, &name, problem()))?;
            Table::new(self.source, &format!("{name}."), at, fields, known)
        });
        tables.collect()
    }

    fn pattern(&self, key: &str, at: usize, path: &str) -> Result<Pattern, RulesError> {
        let key = format!("{}{key}", self.name);
        Pattern::parse(path).map_err(|problem| self.source.error(at, &key, format!("{path:?}: {problem}")))
    }

    fn path(&self) -> Result<Pattern, RulesError> {
        let path = self.text("path", "use \"$\" for the whole payload")?;
        self.pattern("path", self.get("path").map_or(self.at, |value| value.span().start), path)
    }

    fn number(&self, key: &str, (min, max): (f64, f64)) -> Result<Option<f64>, RulesError> {
        let number = match self.get(key).map(|value| value.get_ref()) {
            None => return Ok(None),
            Some(DeValue::Integer(number)) => {
                i64::from_str_radix(number.as_str(), number.radix()).ok().map(|number| number as f64)
            }
            Some(DeValue::Float(number)) => number.as_str().parse().ok(),
            Some(_) => None,
        };
        match number.filter(|number| (min..=max).contains(number)) {
            Some(number) => Ok(Some(number)),
            None if max == f64::MAX => Err(self.error(key, format!("expected a number of at least {min}"))),
            None => Err(self.error(key, format!("expected a number from {min} to {max}"))),
        }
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
    fn errors_name_the_key_and_position() {
        let rule = |rest: &str| format!("[[rule]]\nschema = \"a\"\n{rest}\n");
        for (text, parts) in [
            ("[[rule]\n".to_owned(), &["r.toml:1:"] as &[&str]),
            ("[[rules]]\n".to_owned(), &["r.toml:1:3: rules: ", "one of: rule"]),
            ("[rule]\nschema = \"a\"\n".to_owned(), &["r.toml:1:", "rule: ", "[[rule]]"]),
            ("[[rule]]\nexact = true\n".to_owned(), &["r.toml:1:", "rule.schema: ", "missing"]),
            (rule("ignored = []"), &["r.toml:3:1: rule.ignored: ", "unordered"]),
            (rule("schema = \"b\""), &["r.toml:3:1: ", "duplicate"]),
            (rule("[[rule]]\nschema = \"a\""), &["r.toml:4:10: rule.schema: ", "earlier"]),
            (rule("exact = 1"), &["r.toml:3:9: rule.exact: ", "true or false"]),
            (rule("ignore = \"a\""), &["r.toml:3:10: rule.ignore: ", "[\"a.b\"]"]),
            (rule("ignore = [\n  \"é\", \"a[x]\"]"), &["r.toml:4:8: rule.ignore: ", "a[x]", "[*]"]),
            (rule("ignore = [1]"), &["r.toml:3:11: rule.ignore: ", "quotes"]),
            (rule("exact = true\nignore = [\"a\"]"), &["r.toml:4:10: rule.ignore: ", "exact"]),
            (rule("by_key = [{ path = \"a\" }]"), &["r.toml:3:11: rule.by_key.key: ", "missing"]),
            (rule("by_key = [{ path = \"a\", key = \"**\" }]"), &["r.toml:3:31: rule.by_key.key: "]),
            (rule("tolerance = [{ path = \"a\" }]"), &["r.toml:3:14: rule.tolerance.absolute: ", "relative"]),
            (rule("tolerance = [{ absolute = 1 }]"), &["r.toml:3:14: rule.tolerance.path: ", "missing"]),
            (rule("[[rule.tolerance]]\npath = \"a\"\nabsolute = -1"), &["r.toml:5:12: rule.tolerance.absolute: "]),
            (rule("[[rule.tolerance]]\npath = \"a\"\nabsolute = inf"), &["r.toml:5:12: ", "number of at least 0"]),
            (rule("[[rule.tolerance]]\npath = \"a\"\nrelative = nan"), &["r.toml:5:12: ", "from 0 to 2"]),
            (rule("cosine = [{ path = \"a\", at_least = \"1\" }]"), &["r.toml:3:36: rule.cosine.at_least: "]),
            (rule("bits = [{ path = \"a\", at_most = 1.5 }]"), &["r.toml:3:33: rule.bits.at_most: ", "0 to 1"]),
            (rule("bits = [{ path = \"a\", most = 1 }]"), &["r.toml:3:23: rule.bits.most: ", "at_most"]),
        ] {
            let error = parse(&text, "r.toml", &["rule"]).unwrap_err().to_string();
            assert!(parts.iter().all(|part| error.contains(part)), "{error} should have {parts:?}");
        }
    }
}
