//! What one deleted object tells about the deletion that it belongs to.

use chrono::DateTime;
use serde_json::Value;

use super::Previous;
use crate::kubernetes::keys::ObjectKey;
use crate::kubernetes::object::{Object, decode};
use crate::kubernetes::references::scaled_down_set;

pub(super) const NAMESPACES: &str = "namespaces";
pub(super) const DEFINITIONS: &str = "customresourcedefinitions.apiextensions.k8s.io";

/// Kubernetes itself deletes these all the time.
const ROUTINE: [&str; 9] = [
    "certificatesigningrequests",
    "csinodes",
    "endpoints",
    "endpointslices",
    "events",
    "ipaddresses",
    "leases",
    "masterleases",
    "volumeattachments",
];
/// These nearly always have an owner, which an encrypted value does not show.
const USUALLY_OWNED: [&str; 3] = ["controllerrevisions", "pods", "replicasets"];

pub(super) struct Deleted<'a> {
    pub(super) key: ObjectKey<'a>,
    pub(super) resource: String,
    pub(super) mod_revision: i64,
    /// The last state before its deletion. Null if that is encrypted.
    fields: Value,
}

impl<'a> Deleted<'a> {
    pub(super) fn new(key: ObjectKey<'a>, previous: Previous<'_>) -> Deleted<'a> {
        let fields = decode(previous.value).map(Object::into_tree).unwrap_or_default();
        Deleted { key, resource: key.resource(), mod_revision: previous.mod_revision, fields }
    }

    pub(super) fn is_readable(&self) -> bool {
        !self.fields.is_null()
    }

    /// A Namespace counts as part of itself.
    pub(super) fn namespace(&self) -> &'a str {
        if self.resource == NAMESPACES { self.key.name } else { self.key.namespace }
    }

    /// In seconds since 1970.
    pub(super) fn created(&self) -> Option<i64> {
        Some(DateTime::parse_from_rfc3339(self.text("/metadata/creationTimestamp")?).ok()?.timestamp())
    }

    /// The names by which its dependents refer to it.
    pub(super) fn identities(&self) -> Vec<String> {
        let ObjectKey { namespace, name, .. } = self.key;
        let own = self.text("/metadata/uid").map_or_else(|| format!("{namespace}/{name}"), str::to_owned);
        let service = (self.resource == "services").then(|| format!("service {namespace}/{name}"));
        let node = (self.resource == "nodes").then(|| format!("node {name}"));
        [own].into_iter().chain(service).chain(node).collect()
    }

    /// The possible identities of the objects with which Kubernetes deletes it.
    pub(super) fn parents(&self) -> Vec<String> {
        let (ObjectKey { namespace, name, .. }, text) =
            (self.key, |path| self.text(path).unwrap_or_default());
        let mut parents = Vec::new();
        for owner in self.owners() {
            parents.extend(owner["uid"].as_str().map(str::to_owned));
            parents.extend(owner["name"].as_str().map(|name| format!("{namespace}/{name}")));
        }
        parents.extend(match &self.resource[..] {
            "endpoints" => Some(format!("service {namespace}/{name}")),
            "ipaddresses" => Some(format!(
                "service {}/{}",
                text("/spec/parentRef/namespace"),
                text("/spec/parentRef/name")
            )),
            "persistentvolumes" => self.text("/spec/claimRef/uid").map(str::to_owned),
            // A controller replaces the other pods of a deleted node.
            "pods" if !self.has_controller() => Some(format!("node {}", text("/spec/nodeName"))),
            _ => None,
        });
        parents
    }

    /// The Helm release that it belongs to or records, as `namespace/name`.
    pub(super) fn release(&self) -> Option<String> {
        if let Some((release, _)) = self.key.helm_release() {
            return Some(format!("{}/{release}", self.key.namespace));
        }
        let annotation = |name: &str| self.fields["metadata"]["annotations"][name].as_str();
        let namespace = annotation("meta.helm.sh/release-namespace")?;
        Some(format!("{namespace}/{}", annotation("meta.helm.sh/release-name")?))
    }

    /// Whether a controller has probably deleted it in its normal work.
    pub(super) fn is_routine(&self) -> bool {
        if self.key.helm_release().is_some() {
            // Helm limits the length of a release's history.
            return !matches!(self.text("/metadata/labels/status"), Some("deployed" | "uninstalling"));
        }
        match &self.resource[..] {
            // A person writes the endpoints of a Service without a selector.
            "endpointslices" if self.is_readable() => !self.owners().is_empty(),
            "endpoints" if self.is_readable() => {
                self.text("/metadata/labels/endpoints.kubernetes.io~1managed-by").is_some()
                    || self.fields["subsets"].is_null()
            }
            resource if ROUTINE.contains(&resource) => true,
            resource if !self.is_readable() => USUALLY_OWNED.contains(&resource),
            NAMESPACES => false,
            // The API server registers the group of a definition itself.
            "apiservices.apiregistration.k8s.io" => {
                !self.fields["metadata"]["labels"]["kube-aggregator.kubernetes.io/automanaged"].is_null()
            }
            // Only an ephemeral volume has no data to keep.
            "persistentvolumeclaims" => self.owners().iter().any(|owner| {
                owner["kind"] == "Pod"
                    && owner["name"].as_str().and_then(|pod| scaled_down_set(self.key.name, pod)).is_none()
            }),
            _ if self.has_controller() => true,
            "jobs" => {
                !self.fields["spec"]["ttlSecondsAfterFinished"].is_null()
                    && self.fields["status"]["conditions"].is_array()
            }
            "pods" => matches!(self.text("/status/phase"), Some("Succeeded" | "Failed")),
            "persistentvolumes" => {
                self.text("/status/phase") == Some("Released")
                    && self.text("/spec/persistentVolumeReclaimPolicy") == Some("Delete")
            }
            _ => false,
        }
    }

    fn has_controller(&self) -> bool {
        self.owners().iter().any(|owner| owner["controller"] == true)
    }

    fn owners(&self) -> &[Value] {
        self.fields["metadata"]["ownerReferences"].as_array().map_or(&[], Vec::as_slice)
    }

    fn text(&self, path: &str) -> Option<&str> {
        self.fields.pointer(path)?.as_str()
    }
}
