//! The Kubernetes resources, with their keys and values.

use bytes::Bytes;

use super::super::manifests::{self, Manifests};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Resource {
    Pod,
    Node,
    Lease,
    Event,
    ConfigMap,
}

const NAMESPACES: usize = manifests::NAMESPACES as usize;

impl Resource {
    pub(super) const ALL: [Resource; 5] =
        [Resource::Pod, Resource::Node, Resource::Lease, Resource::Event, Resource::ConfigMap];

    /// The resource's name in keys. Nodes are still stored under their old name, "minions".
    fn key_segment(self) -> &'static str {
        match self {
            Resource::Pod => "pods",
            Resource::Node => "minions",
            Resource::Lease => "leases",
            Resource::Event => "events",
            Resource::ConfigMap => "configmaps",
        }
    }

    /// An object after `version` updates. Events and ConfigMaps are never updated.
    pub(super) fn value(self, manifests: &Manifests, number: usize, version: u64) -> Bytes {
        let (number, mut out) = (number as u64, Vec::new());
        match self {
            Resource::Pod => manifests.pod(number, version, &mut out),
            Resource::Node => manifests.node(number, version, &mut out),
            Resource::Lease => manifests.lease(number, version, &mut out),
            Resource::Event => manifests.event(number, &mut out),
            Resource::ConfigMap => manifests.config_map(number, &mut out),
        }
        out.into()
    }

    pub(super) fn prefix(self, root: &str) -> String {
        format!("{root}/{}/", self.key_segment())
    }

    pub(super) fn key(self, root: &str, number: usize) -> Bytes {
        let prefix = self.prefix(root);
        let namespace = number % NAMESPACES;
        match self {
            Resource::Pod => format!("{prefix}namespace-{namespace:02}/pod-{number:010}"),
            Resource::Node => format!("{prefix}node-{number:06}"),
            Resource::Lease => format!("{prefix}kube-node-lease/node-{number:06}"),
            Resource::Event => format!("{prefix}namespace-{namespace:02}/pod-{number:010}"),
            Resource::ConfigMap => format!("{prefix}namespace-{namespace:02}/config-{number:010}"),
        }
        .into()
    }

    /// Prefixes that cover all objects, each small enough to delete in one request.
    pub(super) fn parts(self, root: &str) -> Vec<String> {
        let prefix = self.prefix(root);
        match self {
            Resource::Pod | Resource::Event | Resource::ConfigMap => {
                (0..NAMESPACES).map(|namespace| format!("{prefix}namespace-{namespace:02}/")).collect()
            }
            Resource::Node | Resource::Lease => vec![prefix],
        }
    }

    pub(super) fn number(key: &[u8]) -> Option<usize> {
        let dash = key.iter().rposition(|byte| *byte == b'-')?;
        std::str::from_utf8(&key[dash + 1..]).ok()?.parse().ok()
    }
}

/// The range end of a prefix that ends with an ASCII character.
pub(super) fn end_of(prefix: &str) -> Bytes {
    crate::prefix::end_of(prefix.as_bytes()).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_have_their_prefix_and_number() {
        for resource in Resource::ALL {
            let prefix = resource.prefix("/registry");
            for number in [0, 7, 96, 97, 12_345] {
                let key = resource.key("/registry", number);
                assert!(key.starts_with(prefix.as_bytes()) && key < end_of(&prefix));
                assert_eq!(Resource::number(&key), Some(number));
                let within = |part: &&String| key.starts_with(part.as_bytes());
                assert_eq!(resource.parts("/registry").iter().filter(within).count(), 1);
            }
        }
        assert_eq!(Resource::number(b"/registry/pods/x"), None);
    }
}
