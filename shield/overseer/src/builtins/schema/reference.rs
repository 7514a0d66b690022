//! Resolves `$ref` within a schema, by JSON Pointer or by id.

use std::collections::HashMap;

use super::super::Value;

pub(super) enum Resolution {
    Found(Value),
    /// Holds the error message.
    Missing(String),
    Remote,
}

/// The schema and its subschemas that have an id, by URI. Their `$ref`s are resolved against the base URI.
pub(super) struct Documents(HashMap<String, Value>);

/// Resolves `reference` against `base`. A reference without a scheme is a path.
fn join(base: &str, reference: &str) -> String {
    let base = base.split('#').next().unwrap_or_default();
    let has_scheme = |address: &str| address.split('/').next().is_some_and(|first| first.contains(':'));
    let joined = if reference.is_empty() || reference.starts_with('#') {
        format!("{base}{reference}")
    } else if has_scheme(reference) {
        reference.to_owned()
    } else {
        let host = base
            .find("://")
            .map_or(0, |scheme| base[scheme + 3..].find('/').map_or(base.len(), |path| scheme + 3 + path));
        let folder = base[host..].rfind('/').map_or(&base[..host], |end| &base[..host + end]);
        match reference.strip_prefix('/') {
            Some(path) => format!("{}/{path}", &base[..host]),
            None if base.is_empty() => reference.to_owned(),
            None => format!("{folder}/{}", reference.trim_start_matches("./")),
        }
    };
    joined.strip_suffix('#').unwrap_or(&joined).to_owned()
}

impl Documents {
    /// # Errors
    /// Two subschemas have the same id.
    pub(super) fn new(document: &Value) -> Result<Documents, String> {
        let mut documents = Documents(HashMap::new());
        let root = documents.resolve(document, "")?;
        documents.0.insert(String::new(), root);
        Ok(documents)
    }

    pub(super) fn root(&self) -> &Value {
        self.0.get("").unwrap_or(&Value::Null)
    }

    fn resolve(&mut self, value: &Value, base: &str) -> Result<Value, String> {
        let members = match value {
            Value::Array(items) => {
                return items
                    .iter()
                    .map(|item| self.resolve(item, base))
                    .collect::<Result<Vec<_>, _>>()
                    .map(Value::Array);
            }
            Value::Object(members) => members,
            other => return Ok(other.clone()),
        };
        let id = value.member("id").or_else(|| value.member("$id")).and_then(Value::text);
        let base = id.map_or(base.to_owned(), |id| join(base, id));
        if id.is_some() && self.0.contains_key(&base) {
            return Err(format!("Reference already exists: \"{base}\""));
        }
        let mut resolved = members.clone();
        for (key, member) in &mut resolved {
            match (key.text().unwrap_or_default(), &*member) {
                ("$ref", Value::String(reference)) => *member = join(&base, reference).into(),
                // These hold literal values, not schemas.
                ("const" | "enum", _) => {}
                ("properties" | "dependencies" | "patternProperties", Value::Object(children)) => {
                    let mut children = children.clone();
                    for child in children.values_mut() {
                        *child = self.resolve(child, &base)?;
                    }
                    *member = Value::Object(children);
                }
                _ => *member = self.resolve(member, &base)?,
            }
        }
        let resolved = Value::Object(resolved);
        if id.is_some() {
            self.0.insert(base, resolved.clone());
        }
        Ok(resolved)
    }

    pub(super) fn find(&self, reference: &str) -> Resolution {
        if let Some(document) = self.0.get(reference) {
            return Resolution::Found(document.clone());
        }
        let (address, pointer) = reference.split_once('#').unwrap_or((reference, ""));
        let Some(mut value) = self.0.get(address) else {
            let is_absolute = address.contains("://");
            let reason = format!("Reference {reference} must be canonical");
            return if is_absolute { Resolution::Remote } else { Resolution::Missing(reason) };
        };
        // A fragment that is not a JSON Pointer refers to the whole document.
        for key in pointer.strip_prefix('/').map(|keys| keys.split('/')).into_iter().flatten() {
            let key = percent_decode(key).replace("~1", "/").replace("~0", "~");
            let found = match value {
                Value::Object(_) => value.member(&key).ok_or_else(|| format!("Object has no key '{key}'")),
                Value::Array(items) => match key.parse::<usize>() {
                    Ok(index) => {
                        items.get(index).ok_or_else(|| format!("Out of bound array[0,{}] index '{index}'", items.len()))
                    }
                    Err(_) => Err(format!("Invalid array index '{key}'")),
                },
                _ => Err(format!("Invalid token reference '{key}'")),
            };
            match found {
                Ok(found) => value = found,
                Err(reason) => return Resolution::Missing(reason),
            }
        }
        Resolution::Found(value.clone())
    }
}

/// Decodes percent escapes such as `%20`.
fn percent_decode(text: &str) -> String {
    let mut bytes = Vec::new();
    let mut rest = text.as_bytes();
    while let Some((first, tail)) = rest.split_first() {
        let byte = tail.get(..2).filter(|_| *first == b'%').and_then(|digits| hex::decode(digits).ok());
        rest = if byte.is_some() { &tail[2..] } else { tail };
        bytes.push(byte.map_or(*first, |byte| byte[0]));
    }
    String::from_utf8_lossy(&bytes).into_owned()
}
