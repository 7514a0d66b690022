//! The OpenAPI description. It also defines the routes and the parameters that each accepts, so it cannot fall behind.

use std::sync::LazyLock;

use serde_json::{Value, json};

use crate::protobuf;

/// `openapi.yaml`, with the schemas of the protobuf messages that it refers to.
#[must_use]
pub fn openapi() -> &'static Value {
    static DOCUMENT: LazyLock<Value> = LazyLock::new(|| {
        let text = include_str!("../openapi.yaml");
        let mut document: Value = serde_saphyr::from_str(text).expect("openapi.yaml is valid YAML");
        document["info"]["version"] = json!(env!("CARGO_PKG_VERSION"));
        let schemas = document["components"]["schemas"].as_object_mut().expect("openapi.yaml has schemas");
        for rest in text.split("\"#/components/schemas/").skip(1) {
            protobuf::add_schema(rest.split('"').next().unwrap_or_default(), schemas);
        }
        document
    });
    &DOCUMENT
}

/// One method of one path.
pub(crate) struct Operation {
    pub id: &'static str,
    pub method: &'static str,
    pub path: &'static str,
    pub query: Vec<Accepted>,
    /// The members of its JSON body, if it has one.
    pub members: Option<Vec<Accepted>>,
}

/// A parameter of an operation.
pub(crate) struct Accepted {
    pub name: &'static str,
    pub is_list: bool,
}

impl Accepted {
    fn new((name, schema): (&'static str, &Value)) -> Self {
        Self { name, is_list: schema["type"] == "array" }
    }
}

fn entries(object: &'static Value) -> impl Iterator<Item = (&'static str, &'static Value)> {
    object.as_object().into_iter().flatten().map(|(name, value)| (name.as_str(), value))
}

fn resolve(value: &'static Value) -> &'static Value {
    value["$ref"].as_str().and_then(|pointer| openapi().pointer(&pointer[1..])).unwrap_or(value)
}

pub(crate) fn operations() -> impl Iterator<Item = Operation> {
    entries(&openapi()["paths"]).flat_map(|(path, methods)| {
        entries(methods).filter_map(move |(method, operation)| {
            let parameters = operation["parameters"].as_array().into_iter().flatten().map(resolve);
            let query = parameters.filter(|it| it["in"] == "query");
            let body = resolve(&operation["requestBody"]).pointer("/content/application~1json/schema").map(resolve);
            Some(Operation {
                id: operation["operationId"].as_str()?,
                method,
                path,
                query: query.filter_map(|it| Some(Accepted::new((it["name"].as_str()?, &it["schema"])))).collect(),
                members: body.map(|schema| entries(&schema["properties"]).map(Accepted::new).collect()),
            })
        })
    })
}
