//! The circuit manifest format: YAML, with one or more documents per file.

use std::collections::BTreeMap;

use arqon_expressions::{Expression, ResultType};
use arqon_proto::{
    NameError, check_schema, check_tenant, check_topic,
    wire::{EdgeJobOptions, EdgeSpec},
};
use serde::{Deserialize, Deserializer};
use serde_saphyr::{Error, Spanned};

use super::source::{Location, Source};
use crate::Failure;

pub(crate) const API_VERSION: &str = "arqonbus/v1";
const KIND: &str = "Circuit";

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

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Edge {
    name: Text,
    from: Text,
    to: Text,
    #[serde(default, deserialize_with = "required_value")]
    when: Option<Text>,
    #[serde(default, deserialize_with = "required_value")]
    map: Option<Text>,
    #[serde(default, deserialize_with = "required_value")]
    key: Option<Text>,
    #[serde(default, deserialize_with = "required_value")]
    schema: Option<Text>,
    #[serde(default, deserialize_with = "required_value")]
    results: Option<Text>,
    #[serde(default, deserialize_with = "required_value")]
    start: Option<Text>,
    #[serde(default, deserialize_with = "required_value")]
    operator: Option<Text>,
    #[serde(default, deserialize_with = "required_value")]
    job_options: Option<Text>,
    #[serde(default, deserialize_with = "required_value")]
    order: Option<Text>,
    #[serde(default, deserialize_with = "required_value")]
    priority: Option<Text>,
    #[serde(default, deserialize_with = "required_value")]
    delay: Option<Text>,
    #[serde(default, deserialize_with = "required_value")]
    ttl: Option<Text>,
    #[serde(default, deserialize_with = "required_value")]
    job_id: Option<Text>,
    needs: Option<Text>,
    fairness_key: Option<Text>,
}

/// Deserializes an optional field, but treats a field without a value as an error rather than as omitted.
fn required_value<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Text>, D::Error> {
    Text::deserialize(deserializer).map(Some)
}

/// A circuit as declared in a file.
#[derive(Clone, Debug)]
pub(crate) struct DeclaredCircuit {
    pub name: String,
    pub edges: Vec<EdgeSpec>,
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
pub(crate) fn parse(source: &Source) -> Result<Vec<DeclaredCircuit>, Failure> {
    let parse_error = |error| parse_error(source, &error, "circuit");
    let heads: Vec<Head> = serde_saphyr::from_multiple_with_options(&source.text, options()).map_err(parse_error)?;
    heads.iter().try_for_each(|head| check_head(source, head))?;
    if heads.is_empty() {
        return Err(Failure::failed("the file contains no circuit").at(&source.name));
    }
    let documents: Vec<Document> =
        serde_saphyr::from_multiple_with_options(&source.text, options()).map_err(parse_error)?;
    documents.into_iter().map(|document| declared(source, document)).collect()
}

pub(crate) fn options() -> serde_saphyr::Options {
    // No snippets, because an error is one line. An unknown tag is probably a `!` that was meant as "not".
    serde_saphyr::options! { with_snippet: false, reject_unsupported_tags: true }
}

fn check_head(source: &Source, head: &Head) -> Result<(), Failure> {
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

fn declared(source: &Source, document: Document) -> Result<DeclaredCircuit, Failure> {
    let Document { metadata, spec, .. } = document;
    let mut declared = DeclaredCircuit {
        name_at: location(&metadata.name),
        edges_at: location(&spec.edges),
        name: metadata.name.value,
        edges: Vec::new(),
        fields_at: BTreeMap::new(),
    };
    check_tenant("name", &declared.name).map_err(|problem| source.failure(declared.name_at, problem))?;
    if spec.edges.value.is_empty() {
        return Err(source.failure(declared.edges_at, "edges: a circuit needs at least one edge"));
    }
    for edge in spec.edges.value {
        let edge = edge.value;
        let name = edge.name.value.clone();
        if let Some(first) = declared.fields_at.get(&format!("edges.{name}.name")) {
            let problem =
                format!("edge {name:?}: the name is already used on line {}", source.lines_before + first.line);
            return Err(source.failure(location(&edge.name), problem));
        }
        check(source, &edge)?;
        for (field, value) in edge.fields() {
            declared.fields_at.insert(format!("edges.{name}.{field}"), location(value));
        }
        declared.edges.push(edge.spec());
    }
    Ok(declared)
}

impl Edge {
    /// The fields that are present.
    fn fields(&self) -> impl Iterator<Item = (&'static str, &Text)> {
        let options = [
            ("when", &self.when),
            ("map", &self.map),
            ("key", &self.key),
            ("schema", &self.schema),
            ("results", &self.results),
            ("start", &self.start),
            ("operator", &self.operator),
            ("job_options", &self.job_options),
            ("order", &self.order),
            ("priority", &self.priority),
            ("delay", &self.delay),
            ("ttl", &self.ttl),
            ("job_id", &self.job_id),
            ("needs", &self.needs),
            ("fairness_key", &self.fairness_key),
        ];
        let options = options.into_iter().filter_map(|(field, value)| Some((field, value.as_ref()?)));
        [("name", &self.name), ("from", &self.from), ("to", &self.to)].into_iter().chain(options)
    }

    fn spec(self) -> EdgeSpec {
        // The newline that ends a YAML block is not part of the expression.
        let text = |value: Option<Text>| value.map_or_else(String::new, |text| text.value.trim_end().to_owned());
        let job = EdgeJobOptions {
            others: text(self.job_options),
            order: text(self.order),
            priority: text(self.priority),
            delay: text(self.delay),
            ttl: text(self.ttl),
            id: text(self.job_id),
            needs: text(self.needs),
            fairness_key: text(self.fairness_key),
        };
        EdgeSpec {
            name: self.name.value,
            from: self.from.value,
            to: self.to.value,
            when: text(self.when),
            map: text(self.map),
            key: text(self.key),
            schema: text(self.schema),
            results: text(self.results),
            earliest: self.start.is_some_and(|start| start.value == "earliest"),
            operator: text(self.operator),
            job: (job != EdgeJobOptions::default()).then_some(job),
        }
    }
}

fn check(source: &Source, edge: &Edge) -> Result<(), Failure> {
    edge.fields().try_for_each(|(field, value)| {
        let (location, problem) = match check_field(edge, field, value) {
            Ok(None) => return Ok(()),
            Ok(Some(wants)) => match check_expression(source, value, wants) {
                Ok(()) => return Ok(()),
                Err(rejected) => rejected,
            },
            Err(problem) => (location(value), problem),
        };
        Err(source.failure(location, format!("edge {:?}, {field}: {problem}", edge.name.value)))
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
        _ if edge.operator.is_some() => {
            Err("an edge with an operator allows only name, from, to and operator, because workers produce its \
             events"
                .to_owned())
        }
        "schema" => named(check_schema(value)),
        "results" => one_of(&["good", "failed", "all"]),
        "start" => one_of(&["latest", "earliest"]),
        // The server checks them, and names the field.
        "job_options" | "order" | "priority" | "delay" | "ttl" | "job_id" | "needs" | "fairness_key" => Ok(None),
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
    let (start, size) = (span.byte_offset()?, span.byte_len()?);
    Some(usize::try_from(start).ok()?..usize::try_from(start + size).ok()?)
}

/// A hint for a value that YAML cut off at a `#` after a space.
fn comment_hint(source: &Source, value: &Text) -> Option<&'static str> {
    let rest = source.text.get(span(value)?.end..)?.lines().next()?;
    let is_cut = rest.starts_with([' ', '\t']) && rest.trim_start().starts_with('#');
    is_cut.then_some("; YAML treats the text after `#` as a comment: write the expression as a `|` block")
}

/// Rewords a YAML parser error in terms of the manifest. `noun` is what the document should be.
pub(crate) fn parse_error(source: &Source, error: &Error, noun: &str) -> Failure {
    let error = error.without_snippet();
    let Some(at) = error.location().filter(|at| at.line() > 0) else {
        return Failure::failed(error).at(&source.name);
    };
    let at = Location { line: at.line(), column: at.column() };
    // The parser may stop at the end of the line before.
    let indents_with_tab = |line: &str| line[..line.len() - line.trim_start().len()].contains('\t');
    let lines = source.text.lines().enumerate().skip(at.line as usize - 1).take(2);
    let tab = lines.filter(|(_, line)| indents_with_tab(line)).map(|(index, _)| index as u64 + 1).next();
    // Tabs are allowed in JSON.
    let is_json = source.text.trim_start().starts_with('{');
    if let (Some(line), Error::ExternalMessage { .. }, false) = (tab, error, is_json) {
        return source.failure(Location { line, column: 1 }, "this line is indented with a tab; YAML requires spaces");
    }
    // Text that is copied from a web page often has these.
    let line = source.text.lines().nth(at.line as usize - 1).unwrap_or_default();
    if line.contains(":\u{a0}") || line.trim_start_matches([' ', '-']).starts_with('\u{a0}') {
        return source.failure(at, "this line has a no-break space (U+00A0); replace it with an ordinary space");
    }
    let problem = match error {
        Error::SerdeUnknownField { field, expected, .. } => unknown(field, expected),
        Error::SerdeMissingField { field, .. } => format!("{field:?} is missing here"),
        Error::DuplicateMappingKey { key: Some(key), .. } => format!("duplicate field {key:?}"),
        Error::NullIntoString { .. } => "the field has no value; provide one or remove the line".to_owned(),
        Error::Unexpected { expected: "mapping start", .. } if at.line == 1 => {
            format!("not a {noun}; a {noun} starts with `apiVersion: {API_VERSION}`")
        }
        Error::Unexpected { expected: "mapping start", .. } => "expected fields, such as `name: x`".to_owned(),
        Error::Unexpected { expected: "sequence start", .. } => "expected a list, such as `- name: x`".to_owned(),
        Error::Unexpected { expected: "string scalar", .. } => "expected a string".to_owned(),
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
    let is_of_expression = ["when", "map", "key", "priority", "delay", "ttl", "job_id"].contains(&field.trim())
        && !matches!(error, Error::SerdeUnknownField { .. } | Error::DuplicateMappingKey { .. });
    let advice = match is_of_expression {
        true => {
            format!("; some characters are special in YAML: write `{field}: |` and put the expression on the next line")
        }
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
