//! The Kubernetes resources, with their keys and sizes.

use bytes::Bytes;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Resource {
    Pod,
    Node,
    Lease,
    Event,
}

const NAMESPACES: usize = 97;

impl Resource {
    pub(super) const ALL: [Resource; 4] = [Resource::Pod, Resource::Node, Resource::Lease, Resource::Event];

    /// The resource's name in keys. Nodes are still stored under their old name, "minions".
    fn key_segment(self) -> &'static str {
        match self {
            Resource::Pod => "pods",
            Resource::Node => "minions",
            Resource::Lease => "leases",
            Resource::Event => "events",
        }
    }

    /// The stored size of an object. Pods lie between the 4 KB that etcd's limits once assumed and today's 10 to 20 KB
    /// (etcd issue 22332). The other sizes are estimates for protobuf: a Node lists its images and conditions, a Lease
    /// has five fields, and an Event has a message and two references.
    pub(super) fn bytes(self) -> usize {
        match self {
            Resource::Pod => 8 << 10,
            Resource::Node => 12 << 10,
            Resource::Lease => 400,
            Resource::Event => 900,
        }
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
        }
        .into()
    }

    /// Prefixes that cover all objects, each small enough to delete in one request.
    pub(super) fn parts(self, root: &str) -> Vec<String> {
        let prefix = self.prefix(root);
        match self {
            Resource::Pod | Resource::Event => {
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

/// The range end of a prefix that ends with a slash.
pub(super) fn end_of(prefix: &str) -> Bytes {
    let mut end = prefix.as_bytes().to_vec();
    if let Some(last) = end.last_mut() {
        *last += 1;
    }
    end.into()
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
