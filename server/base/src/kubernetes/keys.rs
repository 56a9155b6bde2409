//! The layout of the API server's keys, below the root that its `--etcd-prefix` sets.
//!
//! ```text
//!   ROOT/pods/NAMESPACE/NAME    ROOT/services/specs/NAMESPACE/NAME    ROOT/example.com/widgets/NAMESPACE/NAME
//!   ROOT/minions/NAME
//! ```

/// The root without `--etcd-prefix`.
pub const DEFAULT_ROOT: &[u8] = b"/registry/";
/// A result of [`risk_of_limit`].
pub const SEVERAL_NAMESPACES: &str = "it covers Kubernetes' keys and is not confined to one namespace or key";

/// The heartbeats of nodes, the elections of controllers, and the addresses of API servers.
const LEASES: [&[u8]; 2] = [b"leases/", b"masterleases/"];

/// The keys of a limit.
#[derive(Clone, Copy)]
pub enum Keys<'k> {
    /// One key.
    One(&'k [u8]),
    /// All keys with this prefix.
    Prefix(&'k [u8]),
}

/// The parts of an object's key. A group always has a dot, and a name never has a slash.
#[derive(Clone, Copy)]
pub struct ObjectKey<'k> {
    /// Of the resource, such as `pods` or `example.com/widgets`.
    pub path: &'k str,
    /// Empty for a cluster-scoped object.
    pub namespace: &'k str,
    /// The object's name.
    pub name: &'k str,
}

impl<'k> ObjectKey<'k> {
    /// `None` if this is not the key of an object below `root`.
    pub fn parse(root: &[u8], key: &'k [u8]) -> Option<ObjectKey<'k>> {
        let key = str::from_utf8(key.strip_prefix(root)?).ok()?;
        let (first, mut rest) = key.split_once('/')?;
        if first == "services" || first.contains('.') {
            rest = rest.split_once('/')?.1;
        }
        let (namespace, name) = rest.split_once('/').unwrap_or(("", rest));
        Some(ObjectKey { path: &key[..key.len() - rest.len() - 1], namespace, name })
    }

    /// As kubectl names it: `pods`, `widgets.example.com`.
    pub fn resource(&self) -> String {
        match (self.path, self.path.split_once('/')) {
            ("services/specs", _) => "services".to_owned(),
            ("services/endpoints", _) => "endpoints".to_owned(),
            ("controllers", _) => "replicationcontrollers".to_owned(),
            ("ingress", _) => "ingresses".to_owned(),
            ("minions", _) => "nodes".to_owned(),
            (_, Some((group, plural))) => format!("{plural}.{group}"),
            (path, None) => path.to_owned(),
        }
    }

    /// The release's name and version, if Helm records a release in this object.
    pub fn helm_release(&self) -> Option<(&'k str, u64)> {
        let (name, version) = self.name.strip_prefix("sh.helm.release.v1.")?.rsplit_once(".v")?;
        Some((name, version.parse().ok()?))
    }
}

/// Why a limit on these keys can stop the Kubernetes below `root`, which ends with a slash.
pub fn risk_of_limit(root: &[u8], keys: Keys<'_>) -> Option<&'static str> {
    let (path, is_prefix) = match keys {
        Keys::One(key) => (key.strip_prefix(root)?, false),
        Keys::Prefix(prefix) if root.starts_with(prefix) => (&[][..], true),
        Keys::Prefix(prefix) => (prefix.strip_prefix(root)?, true),
    };
    if LEASES.iter().any(|leases| path.starts_with(leases) || (is_prefix && leases.starts_with(path))) {
        return Some("it includes the leases of nodes, controllers or API servers");
    }
    let mut levels = path.split(|byte| *byte == b'/');
    let has_group = levels.next().is_some_and(|first| first == b"services" || first.contains(&b'.'));
    (is_prefix && levels.count() < 2 + usize::from(has_group)).then_some(SEVERAL_NAMESPACES)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_namespace_or_a_key_is_without_risk() {
        let is_risky = |prefix: &str| risk_of_limit(b"/r/", Keys::Prefix(prefix.as_bytes())).is_some();
        for prefix in ["", "/r", "/r/", "/r/po", "/r/pods/", "/r/pods/ci", "/r/minions/n", "/r/leases/ci/"] {
            assert!(is_risky(prefix), "{prefix}");
        }
        assert!(is_risky("/r/services/specs/") && is_risky("/r/a.io/widgets/"));
        for prefix in
            ["/s", "/r2/", "/r/pods/ci/", "/r/pods/ci/a", "/r/services/specs/ci/", "/r/a.io/widgets/ci/"]
        {
            assert!(!is_risky(prefix), "{prefix}");
        }
        let keys = ["/r", "/r/minions/n", "/r/masterleases/ip"].map(|key| Keys::One(key.as_bytes()));
        assert_eq!(keys.map(|key| risk_of_limit(b"/r/", key).is_some()), [false, false, true]);
    }
}
