//! The viewer, the nodes, the tenants and the policies.

use arqon_proto::wire;
use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use serde_json::{Value, json};

use crate::call::{Call, control};
use crate::error::Error;
use crate::protobuf::to_json;

pub(super) async fn session(call: Call) -> Result<Value, Error> {
    let status = control!(call, cluster_status, wire::ClusterStatusRequest {}).await?;
    // A node has verified the token, and its subject is only displayed.
    let claims = call.token.split('.').nth(1).and_then(|claims| BASE64_URL_SAFE_NO_PAD.decode(claims).ok());
    let claims: Value = claims.and_then(|claims| serde_json::from_slice(&claims).ok()).unwrap_or_default();
    Ok(json!({
        "cluster": status.cluster,
        "subject": claims["email"].as_str().or(claims["sub"].as_str()).unwrap_or_default(),
        "caller": to_json(&status.caller.unwrap_or_default()),
    }))
}

pub(super) async fn status(call: Call) -> Result<Value, Error> {
    Ok(to_json(&control!(call, cluster_status, wire::ClusterStatusRequest {}).await?))
}

pub(super) async fn tenants(call: Call) -> Result<Value, Error> {
    let request = wire::ListTenantsRequest { all: call.flag("all")?, ..Default::default() };
    Ok(to_json(&control!(call, list_tenants, request).await?))
}

pub(super) async fn policies(call: Call) -> Result<Value, Error> {
    Ok(to_json(&control!(call, list_policies, wire::ListPoliciesRequest {}).await?))
}
