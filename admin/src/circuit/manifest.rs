//! The circuit manifest format: YAML, with one or more documents per file.

use std::collections::BTreeMap;
use std::fmt;

use arqon_expressions::{Expression, ResultType};
use arqon_proto::{
    NameError, check_schema, check_tenant, check_topic,
    wire::{EdgeJobOptions, EdgeSpec},
};
use serde::de::{IgnoredAny, MapAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_saphyr::{Error as YamlError, Spanned};

use super::source::{Location, Source};
use crate::Error;

pub(crate) const API_VERSION: &str = "arqonbus/v1";
const KIND: &str = "Circuit";
/// The key of an edge or a queue that is paused when it is created.
pub(crate) const START_PAUSED_KEY: &str = "start_paused";

/// A string with its location in the file.
type Text = Spanned<String>;

/// The kind and version of a document, ignoring all other fields.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Head {
    api_version: Option<Text>,
    kind: Option<Text>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct Document {
    #[serde(rename = "apiVersion")]
    _api_version: Text,
    #[serde(rename = "kind")]
    _kind: Text,
    metadata: Metadata,
    spec: Spec,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Metadata {
    name: Text,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Spec {
    edges: Spanned<Vec<Spanned<Edge>>>,
}

/// The fields of an edge. An unknown field has no value.
#[derive(Debug)]
struct Edge(Vec<(Text, Option<Text>)>);

fn edge_keys() -> Vec<&'static str> {
    let fields = super::fields(&EdgeSpec::default()).into_iter().map(|(key, _)| key).collect::<Vec<_>>();
    [vec!["name"], fields, vec![START_PAUSED_KEY]].concat()
}

fn is_job_option(field: &str) -> bool {
    EdgeJobOptions::default().fields().any(|(known, ..)| known == field)
}

impl<'de> Deserialize<'de> for Edge {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(Self(Vec::new()))
    }
}

impl<'de> Visitor<'de> for Edge {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("fields")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut map: A) -> Result<Self, A::Error> {
        while let Some(key) = map.next_key::<Text>()? {
            let value = match edge_keys().contains(&&*key.value) {
                true => Some(next_text(&mut map, &key.value)?),
                false => map.next_value().map(|IgnoredAny| None)?,
            };
            self.0.push((key, value));
        }
        Ok(self)
    }
}

/// The key whose value may also be a list.
pub(crate) const LIST_KEY: &str = "needs";

/// The value of `key`. A list is joined by commas.
pub(crate) fn next_text<'de, A: MapAccess<'de>>(map: &mut A, key: &str) -> Result<Text, A::Error> {
    #[derive(Deserialize)]
    #[serde(
        untagged,
        expecting = "expected text or a list of labels; quote a label that looks like a number or a boolean"
    )]
    enum Labels {
        Text(String),
        List(Vec<String>),
    }
    if key != LIST_KEY {
        return map.next_value();
    }
    let labels: Spanned<Labels> = map.next_value()?;
    let value = match labels.value {
        Labels::Text(text) => text,
        Labels::List(list) if list.iter().any(|label| label.starts_with("data.") || label.starts_with("event.")) => {
            return Err(serde::de::Error::custom("a YAML list holds labels, not expressions"));
        }
        Labels::List(list) => list.join(","),
    };
    Ok(Spanned::new(value, labels.referenced, labels.defined))
}

/// A circuit as declared in a file.
#[derive(Clone, Debug)]
pub(crate) struct DeclaredCircuit {
    pub name: String,
    pub edges: Vec<EdgeSpec>,
    /// Names of edges.
    pub start_paused: Vec<String>,
    name_at: Location,
    edges_at: Location,
    /// Keyed by the server's path for the field, such as `edges.x.when`.
    fields_at: BTreeMap<String, Location>,
}

impl DeclaredCircuit {
    /// The location of `field`, given as the server's path for it.
    pub fn location(&self, field: &str) -> Location {
        match field {
            "edges" => self.edges_at,
            field => {
                // An omitted field is reported at its edge.
                let edge = field.rsplit_once('.').map(|(edge, _)| format!("{edge}.name"));
                let at = self.fields_at.get(field).or_else(|| self.fields_at.get(&edge?));
                at.copied().unwrap_or(self.name_at)
            }
        }
    }
}

/// The circuits in a file.
///
/// # Errors
/// The first error, with its location.
pub(crate) fn parse(source: &Source) -> Result<Vec<DeclaredCircuit>, Error> {
    let parse_error = |error| parse_error(source, &error, "circuit");
    let heads: Vec<Head> = serde_saphyr::from_multiple_with_options(&source.text, options()).map_err(parse_error)?;
    heads.iter().try_for_each(|head| check_head(source, head))?;
    if heads.is_empty() {
        return Err(Error::failed("the file contains no circuit").at(&source.name));
    }
    let documents: Vec<Document> =
        serde_saphyr::from_multiple_with_options(&source.text, options()).map_err(parse_error)?;
    documents.into_iter().map(|document| declared(source, document)).collect()
}

pub(crate) fn options() -> serde_saphyr::Options {
    // No snippets, because an error is one line. An unknown tag is probably a `!` that was meant as "not".
    serde_saphyr::options! { with_snippet: false, reject_unsupported_tags: true }
}

fn check_head(source: &Source, head: &Head) -> Result<(), Error> {
    // Check the kind first: another kind has its own versions.
    for (field, found, wanted) in [("kind", &head.kind, KIND), ("apiVersion", &head.api_version, API_VERSION)] {
        let Some(found) = found else { continue };
        let advice = match &*found.value {
            found if found == wanted => continue,
            found if found.eq_ignore_ascii_case(wanted) => format!("spell it {wanted}"),
            found if found.eq_ignore_ascii_case("topic") => {
                "use `arqon apply` or `arqon topic create` for topics".to_owned()
            }
            _ => format!("expected {wanted}"),
        };
        return Err(source.failure(location(found), format!("{field}: {:?}: {advice}", found.value)));
    }
    Ok(())
}

pub(crate) fn location<T>(value: &Spanned<T>) -> Location {
    Location { line: value.referenced.line(), column: value.referenced.column() }
}

fn declared(source: &Source, document: Document) -> Result<DeclaredCircuit, Error> {
    let Document { metadata, spec, .. } = document;
    let mut declared = DeclaredCircuit {
        name_at: location(&metadata.name),
        edges_at: location(&spec.edges),
        name: metadata.name.value,
        edges: Vec::new(),
        start_paused: Vec::new(),
        fields_at: BTreeMap::new(),
    };
    check_tenant("name", &declared.name).map_err(|problem| source.failure(declared.name_at, problem))?;
    if spec.edges.value.is_empty() {
        return Err(source.failure(declared.edges_at, "edges: a circuit needs at least one edge"));
    }
    for edge in spec.edges.value {
        let edge_at = location(&edge);
        let edge = edge.value;
        if let Some((key, _)) = edge.0.iter().find(|(_, value)| value.is_none()) {
            return Err(source.failure(location(key), unknown(&key.value, &edge_keys())));
        }
        if let Some(field) = ["name", "from", "to"].into_iter().find(|field| edge.get(field).is_none()) {
            return Err(source.failure(edge_at, format!("{field:?} is missing here")));
        }
        let name = edge.text("name");
        if let Some(first) = declared.fields_at.get(&format!("edges.{name}.name")) {
            let problem =
                format!("edge {name:?}: the name is already used on line {}", source.lines_before + first.line);
            return Err(source.failure(edge.get("name").map_or(edge_at, location), problem));
        }
        check(source, &edge)?;
        for (field, value) in edge.fields() {
            declared.fields_at.insert(format!("edges.{name}.{field}"), location(value));
        }
        declared.edges.push(edge.spec());
        declared.start_paused.extend((edge.text(START_PAUSED_KEY) == "true").then_some(name));
    }
    Ok(declared)
}

impl Edge {
    /// The fields that are present.
    fn fields(&self) -> impl Iterator<Item = (&str, &Text)> {
        self.0.iter().filter_map(|(key, value)| Some((&*key.value, value.as_ref()?)))
    }

    fn get(&self, field: &str) -> Option<&Text> {
        self.fields().find(|(known, _)| *known == field).map(|(_, value)| value)
    }

    /// Empty if the field is omitted. The newline that ends a YAML block is not part of an expression.
    fn text(&self, field: &str) -> String {
        self.get(field).map_or_else(String::new, |text| text.value.trim_end().to_owned())
    }

    fn spec(&self) -> EdgeSpec {
        let job = EdgeJobOptions {
            others: self.text("job_options"),
            order: self.text("order"),
            priority: self.text("priority"),
            delay: self.text("delay"),
            ttl: self.text("ttl"),
            id: self.text("job_id"),
            needs: self.text("needs"),
            fairness_key: self.text("fairness_key"),
        };
        EdgeSpec {
            name: self.text("name"),
            from: self.text("from"),
            to: self.text("to"),
            when: self.text("when"),
            map: self.text("map"),
            key: self.text("key"),
            schema: self.text("schema"),
            results: self.text("results"),
            earliest: self.text("start") == "earliest",
            operator: self.text("operator"),
            job: (job != EdgeJobOptions::default()).then_some(job),
        }
    }
}

fn check(source: &Source, edge: &Edge) -> Result<(), Error> {
    edge.fields().try_for_each(|(field, value)| {
        let (location, problem) = match check_field(edge, field, value) {
            Ok(None) => return Ok(()),
            Ok(Some(wants)) => match check_expression(source, value, wants) {
                Ok(()) => return Ok(()),
                Err(rejected) => rejected,
            },
            Err(problem) => (location(value), problem),
        };
        Err(source.failure(location, format!("edge {:?}, {field}: {problem}", edge.text("name"))))
    })
}

/// Checks one field. If it is an expression, returns the type that it must evaluate to.
fn check_field(edge: &Edge, field: &str, value: &Text) -> Result<Option<ResultType>, String> {
    let value = &*value.value;
    if value.trim().is_empty() {
        return Err("the value is empty; provide one or remove the line".to_owned());
    }
    let named = |checked: Result<(), NameError>| checked.map(|()| None).map_err(|problem| problem.to_string());
    let one_of = |choices: &[&str]| match choices.contains(&value) {
        true => Ok(None),
        false => Err(format!("{value:?} must be one of {}", choices.join(", "))),
    };
    match field {
        "name" => named(check_tenant("name", value)),
        "from" | "to" => named(check_topic(value)),
        "operator" => Ok(None),
        _ if edge.get("operator").is_some() => {
            Err("an edge with an operator allows only name, from, to and operator, because workers produce its \
             events"
                .to_owned())
        }
        "schema" => named(check_schema(value)),
        "results" => one_of(&["good", "failed", "all"]),
        "start" => one_of(&["latest", "earliest"]),
        START_PAUSED_KEY => one_of(&["true", "false"]),
        // The server checks them, and names the field.
        _ if field == "job_options" || is_job_option(field) => Ok(None),
        "when" => Ok(Some(ResultType::Bool)),
        "key" => Ok(Some(ResultType::Key)),
        _ => Ok(Some(ResultType::Any)),
    }
}

/// Compiles an expression. An error is located at the offending character in the file, if that can be determined.
fn check_expression(source: &Source, value: &Text, wants: ResultType) -> Result<(), (Location, String)> {
    let Err(error) = Expression::compile(value.value.trim_end(), wants) else { return Ok(()) };
    let at = Location { line: error.line.into(), column: error.column.into() };
    let found = span(value).and_then(|span| source.location_within(span, &value.value, at));
    let (location, reason) = match found {
        Some(location) => (location, error.reason),
        None => (location(value), error.to_string()),
    };
    Err((location, format!("{reason}{}", comment_hint(source, value).unwrap_or_default())))
}

fn span(value: &Text) -> Option<std::ops::Range<usize>> {
    let span = value.defined.span();
    let start = span.byte_offset()?;
    let size = span.byte_len()?;
    Some(usize::try_from(start).ok()?..usize::try_from(start + size).ok()?)
}

/// A hint for a value that YAML cut off at a `#` after a space.
fn comment_hint(source: &Source, value: &Text) -> Option<&'static str> {
    let rest = source.text.get(span(value)?.end..)?.lines().next()?;
    let is_cut = rest.starts_with([' ', '\t']) && rest.trim_start().starts_with('#');
    is_cut.then_some("; YAML treats the text after `#` as a comment: write the expression as a `|` block")
}

/// Rewords a YAML parser error in terms of the manifest. `noun` is what the document should be.
pub(crate) fn parse_error(source: &Source, error: &YamlError, noun: &str) -> Error {
    let error = error.without_snippet();
    let Some(at) = error.location().filter(|at| at.line() > 0) else {
        return Error::failed(error).at(&source.name);
    };
    let at = Location { line: at.line(), column: at.column() };
    // The parser may stop at the end of the line before.
    let indents_with_tab = |line: &str| line[..line.len() - line.trim_start().len()].contains('\t');
    let lines = source.text.lines().enumerate().skip(at.line as usize - 1).take(2);
    let tab = lines.filter(|(_, line)| indents_with_tab(line)).map(|(index, _)| index as u64 + 1).next();
    // Tabs are allowed in JSON.
    let is_json = source.text.trim_start().starts_with('{');
    if let (Some(line), YamlError::ExternalMessage { .. }, false) = (tab, error, is_json) {
        return source.failure(Location { line, column: 1 }, "this line is indented with a tab; YAML requires spaces");
    }
    // Text that is copied from a web page often has these.
    let line = source.text.lines().nth(at.line as usize - 1).unwrap_or_default();
    if line.contains(":\u{a0}") || line.trim_start_matches([' ', '-']).starts_with('\u{a0}') {
        return source.failure(at, "this line has a no-break space (U+00A0); replace it with an ordinary space");
    }
    let problem = match error {
        YamlError::SerdeUnknownField { field, expected, .. } => unknown(field, expected),
        YamlError::SerdeMissingField { field, .. } => format!("{field:?} is missing here"),
        YamlError::DuplicateMappingKey { key: Some(key), .. } => format!("duplicate field {key:?}"),
        YamlError::NullIntoString { .. } => "the field has no value; provide one or remove the line".to_owned(),
        YamlError::Unexpected { expected: "mapping start", .. } if at.line == 1 => {
            format!("not a {noun}; a {noun} starts with `apiVersion: {API_VERSION}`")
        }
        YamlError::Unexpected { expected: "mapping start", .. } => "expected fields, such as `name: x`".to_owned(),
        YamlError::Unexpected { expected: "sequence start", .. } => "expected a list, such as `- name: x`".to_owned(),
        YamlError::Unexpected { expected: "string scalar", .. } => "expected a string".to_owned(),
        other => {
            let text = other.to_string();
            let location = format!(" at line {}, column {}", at.line, at.column);
            match text.strip_suffix(&location).unwrap_or(&text) {
                text if text.ends_with("did not find expected key") => {
                    "expected a field; check that the line is indented like those above it".to_owned()
                }
                "simple key expected ':'" => "a `:` is missing on this line".to_owned(),
                text => text.to_owned(),
            }
        }
    };
    let field = line.trim_start().trim_start_matches("- ").split(':').next().unwrap_or_default();
    let is_of_expression = (["when", "map", "key"].contains(&field.trim()) || is_job_option(field.trim()))
        && !matches!(error, YamlError::SerdeUnknownField { .. } | YamlError::DuplicateMappingKey { .. });
    let advice = match is_of_expression {
        true => {
            format!("; some characters are special in YAML: write `{field}: |` and put the expression on the next line")
        }
        false if ["cron", "payload"].contains(&field) => "; put the value in single quotes".to_owned(),
        false => String::new(),
    };
    source.failure(at, format!("{problem}{advice}"))
}

pub(crate) fn unknown(field: &str, expected: &[&str]) -> String {
    let similarity =
        |known: &&&str| (strsim::jaro_winkler(&field.to_lowercase(), &known.to_lowercase()) * 1000.0) as u32;
    match expected.iter().max_by_key(similarity).filter(|known| similarity(known) >= 800) {
        Some(near) => format!("unknown field {field:?}; did you mean {near:?}?"),
        None => format!("unknown field {field:?}; expected one of {}", expected.join(", ")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEAD: &str = "apiVersion: arqonbus/v1\nkind: Circuit\nmetadata:\n  name: x\nspec:\n  edges:\n";
    const EDGE: &str = "  - name: one\n    from: a\n    to: b\n";

    fn source(text: &str) -> Source {
        Source { name: "x.yaml".into(), text: text.into(), lines_before: 0 }
    }

    fn error(text: &str) -> String {
        parse(&source(text)).unwrap_err().to_string()
    }

    #[test]
    fn a_circuit_is_parsed_with_the_locations_of_its_fields() {
        let text = format!("{HEAD}{EDGE}    when: |\n      data.ok\n    start: earliest\n---\n{HEAD}{EDGE}");
        let circuits = parse(&source(&text)).unwrap();
        assert_eq!(circuits.len(), 2);
        let expected = EdgeSpec {
            name: "one".into(),
            from: "a".into(),
            to: "b".into(),
            when: "data.ok".into(),
            earliest: true,
            ..Default::default()
        };
        assert_eq!((&*circuits[0].name, &circuits[0].edges), ("x", &vec![expected]));
        let location = |line, column| Location { line, column };
        assert_eq!(circuits[0].location("edges.one.to"), location(9, 9));
        assert_eq!(circuits[0].location("edges.one.when"), location(11, 7));
        assert_eq!(circuits[0].location("edges.one.key"), location(7, 11), "an omitted field is located at its edge");
        assert_eq!(circuits[1].location("name"), location(17, 9));
        let json = r#"{"apiVersion":"arqonbus/v1","kind":"Circuit","metadata":{"name":"x"},
            "spec":{"edges":[{"name":"one","from":"a","to":"b"}]}}"#;
        assert_eq!(parse(&source(json)).unwrap()[0].edges[0].to, "b");
        let windows = format!("{HEAD}{EDGE}").replace('\n', "\r\n");
        assert_eq!(parse(&source(&windows)).unwrap()[0].edges[0].to, "b");
    }

    #[test]
    fn every_job_option_is_read_into_its_own_field_and_needs_may_be_a_list() {
        let job = |line: &str| parse(&source(&format!("{HEAD}{EDGE}    {line}\n"))).unwrap()[0].edges[0].job.clone();
        for (field, ..) in EdgeJobOptions::default().fields() {
            let job = job(&format!("{field}: keep")).unwrap();
            assert!(job.fields().all(|(other, _, text)| (other == field) == (text == "keep")), "{field}");
        }
        assert_eq!(job("needs: [gpu, '1.10']").unwrap().needs, "gpu,1.10");
        assert!(error(&format!("{HEAD}{EDGE}    needs: [1.10]\n")).contains("quote"));
    }

    #[test]
    fn every_error_has_a_location() {
        let with = |rest: &str| format!("{HEAD}{EDGE}{rest}");
        for (text, parts) in [
            (with("    whem: data.ok\n"), &["x.yaml:10:5: ", "\"whem\"", "\"when\""] as &[&str]),
            (with("    colour: red\n"), &["x.yaml:10:5: ", "\"colour\"", "operator"]),
            (with("    to: c\n"), &["x.yaml:10:5: ", "\"to\"", "duplicate"]),
            (with("    when:\n"), &["x.yaml:10:", "no value"]),
            (with("    when: ''\n"), &["x.yaml:10:11: ", "edge \"one\", when", "empty"]),
            (with("    when: !data.ok\n"), &["x.yaml:10:", "when: |"]),
            (with("    map: {\"id\": event.id}\n"), &["x.yaml:10:10: ", "map: |"]),
            (with("    when: data.a ? data.b : data.c\n"), &["x.yaml:10:", "when: |"]),
            (with("    schema: order\n"), &["x.yaml:10:13: ", "edge \"one\", schema", "version"]),
            (with("").replace("name: x", "name: a b"), &["x.yaml:4:9: ", "a b"]),
            (with("    start: first\n"), &["x.yaml:10:12: ", "\"first\"", "earliest"]),
            (with("    results: bad\n"), &["x.yaml:10:14: ", "\"bad\"", "failed"]),
            (with("    operator: nvm\n    when: data.ok\n"), &["x.yaml:11:11: ", "edge \"one\", when", "workers"]),
            (with("\twhen: data.ok\n"), &["x.yaml:10:1: ", "tab", "spaces"]),
            (with("   when: data.ok\n"), &["x.yaml:10:4: ", "indented"]),
            (with("    when data.ok\n"), &["x.yaml:10:5: ", "`:`"]),
            ("{\"kind\": \"Circuit\",\n\t\"spec\" [}".into(), &["x.yaml:2:9: "]),
            (with(EDGE), &["x.yaml:10:11: ", "edge \"one\"", "line 7"]),
            (with("  - name: two\n    from: a\n"), &["x.yaml:10:5: ", "\"to\" is missing"]),
            (format!("{HEAD}  - one\n"), &["x.yaml:7:5: ", "name: x"]),
            (HEAD.replace("edges:", "edges: []"), &["x.yaml:6:10: ", "at least one edge"]),
            (with("").replace("kind: Circuit", "kind: circuit"), &["x.yaml:2:7: ", "spell it Circuit"]),
            (with("").replace("kind: Circuit", "Kind: Circuit"), &["x.yaml:2:1: ", "\"Kind\"", "\"kind\""]),
            (with("").replace("arqonbus/v1", "v1"), &["x.yaml:1:13: ", "arqonbus/v1"]),
            (with("").replace("  name: x\n", "  name: x\n  labels: {}\n"), &["x.yaml:5:3: ", "\"labels\"", "name"]),
            ("kind: Topic\nname: a\n".into(), &["x.yaml:1:7: ", "\"Topic\"", "arqon topic create"]),
            ("hello\n".into(), &["x.yaml:1:1: ", "not a circuit", "apiVersion: arqonbus/v1"]),
            ("# nothing\n".into(), &["x.yaml: ", "no circuit"]),
        ] {
            let error = error(&text);
            assert!(parts.iter().all(|part| error.contains(part)), "{error} should have {parts:?}");
        }
    }
}
