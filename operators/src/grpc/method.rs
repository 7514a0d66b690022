//! The configured gRPC method, and conversion between JSON and its protobuf messages.

use std::collections::BTreeSet;

use arqon_sdk::{Event, NewEvent, Outcome};
use bytes::Bytes;
use prost::Message;
use prost_reflect::{DescriptorPool, DynamicMessage, MessageDescriptor, MethodDescriptor, SerializeOptions};
use serde_json::Value;

use super::{
    any::{unwrap_json, with_opaque_type, wrap_unknown},
    config::{GrpcPayload, MethodName},
    reflection::no_service,
};
use crate::{
    JobError,
    shim::message::{json_result, members},
};

/// Include default values, so that consumers need not guess what a missing field means.
const JSON: SerializeOptions = SerializeOptions::new().skip_default_fields(false);

/// A unary method.
#[derive(Debug)]
pub(crate) struct Method {
    descriptor: MethodDescriptor,
    payload: GrpcPayload,
    /// Types in an `Any` that were looked for and not found.
    pub(crate) missing_types: BTreeSet<String>,
}

impl Method {
    /// Looks for `name` in `pool`.
    pub(crate) fn find(pool: &DescriptorPool, name: &MethodName, payload: GrpcPayload) -> Result<Self, String> {
        let pool = with_opaque_type(pool)?;
        let Some(service) = pool.get_service_by_name(&name.service) else {
            let known: Vec<_> = pool.services().map(|service| service.full_name().to_owned()).collect();
            return Err(no_service(&name.service, &known));
        };
        let Some(descriptor) = service.methods().find(|method| method.name() == name.method) else {
            let known: Vec<_> = service.methods().map(|method| method.name().to_owned()).collect();
            return Err(format!(
                "{} has no method {}; its methods are {}",
                name.service,
                name.method,
                known.join(", ")
            ));
        };
        if descriptor.is_client_streaming() || descriptor.is_server_streaming() {
            return Err(format!("{name} is a streaming method; only unary methods are supported"));
        }
        Ok(Self { descriptor, payload, missing_types: BTreeSet::new() })
    }

    pub(crate) fn pool(&self) -> &DescriptorPool {
        self.descriptor.parent_pool()
    }

    /// Encodes `job` as the request message.
    pub(crate) fn encode(&self, job: &Event) -> Result<Bytes, JobError> {
        let input = self.descriptor.input();
        let to_error = |error: String| {
            JobError::failed(format!("the job's payload is not a valid {}: {error}", input.full_name()))
        };
        if self.payload == GrpcPayload::Protobuf {
            DynamicMessage::decode(input.clone(), job.payload.clone()).map_err(|error| to_error(error.to_string()))?;
            return Ok(job.payload.clone());
        }
        let mut members = members(job)?;
        // `job_id` is a bus convention. Drop it unless the request type has that field.
        members.retain(|(name, _)| name != "job_id" || has_field(&input, name));
        let members: Vec<_> = members.into_iter().map(|(name, raw)| format!("{}:{raw}", Value::from(name))).collect();
        let text = format!("{{{}}}", members.join(","));
        let message = DynamicMessage::deserialize(input.clone(), &mut serde_json::Deserializer::from_str(&text));
        // The JSON was rebuilt above, so an error position would not match the original payload.
        let message = message.map_err(|error| to_error(without_position(&error)))?;
        Ok(message.encode_to_vec().into())
    }

    /// Converts the response message to the result of `job`. Types in an `Any` that are not loaded are added to
    /// `unknown`.
    pub(crate) fn decode(
        &self,
        job: &Event,
        field: &str,
        response: Bytes,
        unknown: &mut BTreeSet<String>,
    ) -> Result<NewEvent, JobError> {
        if self.payload == GrpcPayload::Protobuf {
            return Ok(NewEvent::new(response).outcome(Outcome::Succeeded));
        }
        json_result(job, field, self.response_json(response, unknown)?.as_bytes())
    }

    /// The response message as JSON. `unknown` is as in [`Method::decode`].
    pub(crate) fn response_json(&self, response: Bytes, unknown: &mut BTreeSet<String>) -> Result<String, JobError> {
        let output = self.descriptor.output();
        let to_error = |error: String| {
            JobError::failed(format!(
                "the worker's response is not a valid {}: {error}",
                self.descriptor.output().full_name()
            ))
        };
        let mut message = DynamicMessage::decode(output, response).map_err(|error| to_error(error.to_string()))?;
        wrap_unknown(&mut message, unknown).map_err(to_error)?;
        let mut json = serde_json::Serializer::new(Vec::new());
        message.serialize_with_options(&mut json, &JSON).map_err(|error| to_error(error.to_string()))?;
        Ok(unwrap_json(&String::from_utf8_lossy(&json.into_inner())))
    }
}

/// Whether a JSON object for `message` may have the member `name`.
fn has_field(message: &MessageDescriptor, name: &str) -> bool {
    message.full_name() == "google.protobuf.Struct"
        || message.fields().any(|field| field.name() == name || field.json_name() == name)
}

fn without_position(error: &serde_json::Error) -> String {
    let text = error.to_string();
    text.split(" at line ").next().unwrap_or_default().to_owned()
}
