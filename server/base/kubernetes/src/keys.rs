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
