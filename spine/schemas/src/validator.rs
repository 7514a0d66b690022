//! A compiled schema, which reads payloads in place.

use jsonschema::{
    PatternOptions,
    json::{Array, JsonText, JsonTextNode, Node, Object},
};
use serde_json::Value;

use crate::cost::Cost;

/// Limits the memory of one compiled regular expression, in bytes.
const PATTERN_SIZE_MAX: usize = 256 << 10;
/// Limits the time for one event: its JSON values, times the checks that its schema may make of each.
const CHECK_COUNT_MAX: usize = 32_000_000;
/// Above this, the failure of an alternative is not located, because that keeps the errors of all alternatives in memory.
const EXPLAINED_CHECK_COUNT_MAX: usize = 500_000;

/// A compiled JSON Schema.
#[derive(Debug)]
pub struct Validator {
    inner: jsonschema::Validator<JsonText>,
    cost: Cost,
}

impl Validator {
    /// Compiles a schema.
    ///
    /// # Errors
    /// It is invalid, or the time of its checks has no bound.
    pub fn new(definition: &str) -> Result<Self, String> {
        let schema: Value = serde_json::from_str(definition).map_err(|error| error.to_string())?;
        let cost = Cost::of(&schema)?;
        // This engine does not backtrack.
        let patterns = PatternOptions::regex().size_limit(PATTERN_SIZE_MAX).dfa_size_limit(PATTERN_SIZE_MAX);
        let options = jsonschema::options_for::<JsonText>().offline().with_pattern_options(patterns);
        let inner = options.should_validate_formats(false).build(&schema).map_err(|error| {
            let is_pattern = error.to_string().contains("regex");
            let hint =
                if is_pattern { "; look-around, back-references and large repetitions are not supported" } else { "" };
            format!("invalid at #{}: {error}{hint}", error.instance_path().as_str())
        })?;
        Ok(Self { inner, cost })
    }

    /// An upper bound on the checks for `size` bytes of payloads.
    #[must_use]
    pub fn check_count_max(&self, size: usize) -> usize {
        self.cost.width * size
    }

    /// Checks one payload.
    ///
    /// # Errors
    /// Why it does not fit, with the path of the field. The text has no values from the payload.
    pub fn check(&self, payload: &[u8]) -> Result<(), String> {
        let document = JsonText::parse(payload).map_err(|error| format!("the payload is not JSON: {error}"))?;
        let mut counts = Counts::default();
        counts.add(document.root());
        // Parsers differ in which of the two values they keep.
        if has_more_members(payload, counts.members) {
            return Err("an object of the payload has the same key twice".to_owned());
        }
        let check_count = counts.values * self.cost.width;
        if check_count > CHECK_COUNT_MAX {
            let limit = CHECK_COUNT_MAX / self.cost.width;
            return Err(format!("the payload has {} values, the limit for this schema is {limit}", counts.values));
        }
        if self.inner.is_valid(document.root()) {
            return Ok(());
        }
        if self.cost.has_alternatives && check_count > EXPLAINED_CHECK_COUNT_MAX {
            return Err("the payload does not fit, and has too many values to locate the field".to_owned());
        }
        self.inner.validate(document.root()).map_err(|error| match error.instance_path().as_str() {
            "" => error.masked_with("the payload").to_string(),
            path => format!("{path}: {}", error.masked_with("the value")),
        })
    }
}

/// The size of a parsed document. A repeated key counts once.
#[derive(Default)]
struct Counts {
    values: usize,
    members: usize,
}

impl Counts {
    /// The parser limits the depth to 128.
    fn add(&mut self, node: JsonTextNode<'_>) {
        self.values += 1;
        if let Some(array) = node.as_array() {
            array.elements().for_each(|item| self.add(item));
        } else if let Some(object) = node.as_object() {
            self.members += object.len();
            object.members().for_each(|(_, value)| self.add(value));
        }
    }
}

/// Whether `json` has more than `count` object members. Outside strings, it has one colon for each.
fn has_more_members(json: &[u8], count: usize) -> bool {
    if memchr::memchr_iter(b':', json).count() == count {
        return false;
    }
    let mut colon_count = 0;
    let mut is_in_string = false;
    let mut rest = json;
    while let Some(index) = memchr::memchr3(b':', b'"', b'\\', rest) {
        colon_count += usize::from(rest[index] == b':' && !is_in_string);
        is_in_string ^= rest[index] == b'"';
        rest = rest.get(index + 1 + usize::from(rest[index] == b'\\')..).unwrap_or_default();
    }
    colon_count > count
}
