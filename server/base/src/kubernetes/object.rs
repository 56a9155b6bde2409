//! A decoded object, and the detection of a value's format.

use serde_json::Value;

use crate::kubernetes::budget::{Budget, DecodeError};
use crate::kubernetes::yaml::{self, ManagedFields};
use crate::kubernetes::{cbor, protobuf};

pub(crate) const PROTOBUF_PREFIX: &[u8] = b"k8s\0";
/// The provider's name and a colon follow.
const ENCRYPTED_PREFIX: &[u8] = b"k8s:enc:";
const MAX_PROVIDER_BYTES: usize = 32;

/// An object of Kubernetes. Its strings come from users: escape them for a terminal. Absent strings are empty.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Object {
    tree: Value,
}

/// Decodes a stored value. A protobuf field that the schema lacks is named by its number, such as `#41`.
pub fn decode(value: &[u8]) -> Result<Object, DecodeError> {
    if let Some(rest) = value.strip_prefix(ENCRYPTED_PREFIX) {
        let name = rest.iter().take(MAX_PROVIDER_BYTES).take_while(|byte| byte.is_ascii_alphanumeric());
        return Err(DecodeError::Encrypted { provider: name.copied().map(char::from).collect() });
    }
    let tree = match value.strip_prefix(PROTOBUF_PREFIX) {
        Some(envelope) => protobuf::decode(envelope)?,
        None if value.trim_ascii_start().starts_with(b"{") => {
            Budget::new().parse_json(value)?.unwrap_or_default()
        }
        None if value.starts_with(cbor::PREFIX) => cbor::decode(value)?,
        None => Value::Null,
    };
    let object = Object { tree };
    if object.api_version().is_empty() || object.kind().is_empty() {
        return Err(DecodeError::NotAnObject);
    }
    Ok(object)
}

impl Object {
    /// All fields, as in Kubernetes' JSON. An absent field reads as null: `tree()["spec"]["clusterIP"].as_str()`.
    pub fn tree(&self) -> &Value {
        &self.tree
    }

    /// Like [`Object::tree`].
    pub fn into_tree(self) -> Value {
        self.tree
    }

    /// The group and the stored version, such as `apps/v1`.
    pub fn api_version(&self) -> &str {
        self.tree["apiVersion"].as_str().unwrap_or_default()
    }

    /// Such as `Deployment`.
    pub fn kind(&self) -> &str {
        self.tree["kind"].as_str().unwrap_or_default()
    }

    /// `metadata.name`.
    pub fn name(&self) -> &str {
        self.tree["metadata"]["name"].as_str().unwrap_or_default()
    }

    /// `metadata.namespace`.
    pub fn namespace(&self) -> &str {
        self.tree["metadata"]["namespace"].as_str().unwrap_or_default()
    }

    /// The program that changed the object last, by the times in `managedFields`, which have whole seconds.
    pub fn last_manager(&self) -> Option<&str> {
        let entries = self.tree["metadata"]["managedFields"].as_array()?;
        entries.iter().max_by_key(|entry| entry["time"].as_str())?["manager"].as_str()
    }

    /// The YAML of `kubectl get -o yaml`, but long lines are not wrapped. Control characters are escaped.
    pub fn to_yaml(&self, managed_fields: ManagedFields) -> String {
        yaml::document(&self.tree, managed_fields, usize::MAX)
    }

    /// Like [`Object::to_yaml`], but fails if the text would be longer than `max_bytes`.
    pub fn to_bounded_yaml(
        &self,
        managed_fields: ManagedFields,
        max_bytes: usize,
    ) -> Result<String, DecodeError> {
        let yaml = yaml::document(&self.tree, managed_fields, max_bytes);
        if yaml.len() > max_bytes { Err(DecodeError::TooComplex) } else { Ok(yaml) }
    }
}
