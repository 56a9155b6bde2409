//! A stored object of Kubernetes, and the few fields that an undo depends on.

use api::mvccpb::KeyValue;
use serde_json::Value;
use server_base::kubernetes;

pub(super) const ENCRYPTED: &[u8] = b"k8s:enc:";

#[derive(Default)]
pub(super) struct Object {
    /// As kubectl names it: `pods`, `widgets.example.com`.
    pub(super) resource: String,
    /// Of the resource's keys: `pods`, `example.com/widgets`.
    pub(super) path: String,
    /// Empty for a cluster-scoped object.
    pub(super) namespace: String,
    pub(super) name: String,
    pub(super) kv: KeyValue,
    /// `None` if the value is encrypted or cannot be decoded.
    pub(super) metadata: Option<Metadata>,
}

pub(super) struct Metadata {
    pub(super) uid: String,
    /// It has a `deletionTimestamp`.
    pub(super) is_terminating: bool,
    pub(super) owners: Vec<Owner>,
}

/// An entry of `ownerReferences`.
pub(super) struct Owner {
    pub(super) api_version: String,
    pub(super) kind: String,
    pub(super) name: String,
    pub(super) uid: String,
}

impl Object {
    /// All fields; null if they cannot be read. They are not kept, because they are many times as large as the value.
    pub(super) fn fields(&self) -> Value {
        decode(&self.kv.value)
    }

    /// A value that cannot be edited stays as it is.
    pub(super) fn edit(&mut self, edit: fn(&[u8]) -> Option<Vec<u8>>) {
        if let Some(value) = edit(&self.kv.value) {
            self.metadata = Metadata::of(&value);
            self.kv.value = value.into();
        }
    }

    /// Such as `pods/web-0`.
    pub(super) fn label(&self) -> String {
        format!("{}/{}", self.resource, self.name)
    }

    /// Such as `shop/web-0`.
    pub(super) fn full_name(&self) -> String {
        format!("{}/{}", self.namespace, self.name).trim_start_matches('/').to_owned()
    }

    /// Only two built-in groups appear in keys.
    pub(super) fn is_custom(&self) -> bool {
        let group = self.resource.split_once('.').map(|(_, group)| group);
        !matches!(group, None | Some("apiextensions.k8s.io" | "apiregistration.k8s.io"))
    }

    pub(super) fn uid(&self) -> Option<&str> {
        self.metadata.as_ref().map(|metadata| metadata.uid.as_str())
    }

    pub(super) fn owners(&self) -> &[Owner] {
        self.metadata.as_ref().map_or(&[], |metadata| &metadata.owners)
    }

    pub(super) fn is_terminating(&self) -> bool {
        self.metadata.as_ref().is_some_and(|metadata| metadata.is_terminating)
    }

    pub(super) fn has_uid_of(&self, value: &[u8]) -> bool {
        Metadata::of(value).is_some_and(|other| self.uid() == Some(&other.uid))
    }

    /// Whether `value` is a version of this object that is not being deleted.
    pub(super) fn is_present_as(&self, value: &[u8]) -> bool {
        if self.kv.value == value {
            return true;
        }
        // The API server creates the IPAddress of a restored Service itself, with a new UID.
        if self.resource == "ipaddresses" {
            return self.fields()["spec"] == decode(value)["spec"];
        }
        Metadata::of(value).is_some_and(|other| !other.is_terminating && self.uid() == Some(&other.uid))
    }
}

impl Metadata {
    pub(super) fn of(value: &[u8]) -> Option<Metadata> {
        let object = kubernetes::decode(value).ok()?;
        let metadata = &object.tree()["metadata"];
        let owner = |owner: &Value| {
            let [api_version, kind, name, uid] =
                ["apiVersion", "kind", "name", "uid"].map(|field| text(&owner[field]).to_owned());
            Owner { api_version, kind, name, uid }
        };
        Some(Metadata {
            uid: metadata["uid"].as_str()?.to_owned(),
            is_terminating: !metadata["deletionTimestamp"].is_null(),
            owners: items(&metadata["ownerReferences"]).iter().map(owner).collect(),
        })
    }
}

impl Owner {
    /// The group is empty for the core API.
    pub(super) fn group_and_version(&self) -> (&str, &str) {
        self.api_version.split_once('/').unwrap_or(("", &self.api_version))
    }

    /// An object whose UID cannot be read is recognized by its name, and by a resource that is the plural of the kind.
    pub(super) fn refers_to(&self, object: &Object) -> bool {
        match object.uid() {
            Some(uid) => uid == self.uid,
            None => {
                let (kind, plural) = (self.kind.to_lowercase(), object.resource.split('.').next());
                let ending = plural.and_then(|plural| plural.strip_prefix(kind.trim_end_matches('y')));
                object.name == self.name && matches!(ending, Some("" | "s" | "es" | "ys" | "ies"))
            }
        }
    }
}

/// The provider and the name of the key that a value is encrypted with, such as `aescbc:v1:key1`.
pub(super) fn encryption_key(value: &[u8]) -> String {
    let Some(rest) = value.strip_prefix(ENCRYPTED) else { return "identity".to_owned() };
    rest.split(|byte| *byte == b':').take(3).map(String::from_utf8_lossy).collect::<Vec<_>>().join(":")
}

/// Empty for a missing field.
pub(super) fn text(field: &Value) -> &str {
    field.as_str().unwrap_or_default()
}

/// Empty for a missing field.
pub(super) fn items(field: &Value) -> &[Value] {
    field.as_array().map_or(&[], Vec::as_slice)
}

fn decode(value: &[u8]) -> Value {
    kubernetes::decode(value).map(kubernetes::Object::into_tree).unwrap_or_default()
}
