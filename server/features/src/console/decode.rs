//! A stored object of Kubernetes as YAML.

use net::front::Pacer;
use server_base::admin_api::gravenpb::{DecodeRequest, DecodeResponse};
use server_base::kubernetes::{DecodeError, ManagedFields};

use crate::console::bounds::{MAX_YAML_BYTES, time_limit};
use crate::console::budget::Budget;

/// Never fails: the response says why a value is not decoded.
pub fn decode(request: &DecodeRequest) -> DecodeResponse {
    match describe(&request.value) {
        Ok(response) => response,
        Err(DecodeError::NotAnObject) => DecodeResponse::default(),
        Err(error) => DecodeResponse { error: error.to_string(), ..DecodeResponse::default() },
    }
}

/// For a member. Calls take turns with each other and with searches, so only one decoded tree is in memory.
pub async fn decode_paced(request: &DecodeRequest, pacer: Pacer) -> DecodeResponse {
    let mut budget = Budget::start(time_limit(0), pacer).await;
    let response = decode(request);
    budget.spend(request.value.len()).await;
    response
}

fn describe(value: &[u8]) -> Result<DecodeResponse, DecodeError> {
    let object = server_base::kubernetes::decode(value)?;
    let yaml = object.to_bounded_yaml(ManagedFields::Folded, MAX_YAML_BYTES)?;
    let full_yaml = match object.tree()["metadata"].get("managedFields") {
        Some(_) => object.to_bounded_yaml(ManagedFields::Shown, MAX_YAML_BYTES)?,
        None => String::new(),
    };
    Ok(DecodeResponse {
        api_version: object.api_version().to_owned(),
        kind: object.kind().to_owned(),
        namespace: object.namespace().to_owned(),
        name: object.name().to_owned(),
        yaml,
        full_yaml,
        error: String::new(),
    })
}
