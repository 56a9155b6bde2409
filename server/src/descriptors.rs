//! The file descriptor budget: raise the limit, and never spend all of it on connections.
//!
//! A member without free descriptors cannot create the next log segment. It then waits as on a full disk, and clients
//! must not be able to cause that.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Reserved for log segments, the database, the event loops, and connections that are being rejected.
const RESERVED: u64 = 64;

/// A peer needs a few connections, plus one for each lease renewal that it forwards.
const MAX_PEER_CONNECTIONS: usize = 1024;

/// Raises the soft limit to the hard limit, as Go's runtime does for etcd.
pub fn raise_limit() {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    if current != maximum
        && let Err(error) = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum })
    {
        tracing::warn!(%error, ?current, "could not raise the limit of file descriptors");
    }
}

/// The soft limit; `None` is unlimited.
pub(crate) fn limit() -> Option<u64> {
    getrlimit(Resource::Nofile).current
}

pub(crate) fn for_connections() -> usize {
    for_all() - for_peers()
}

/// The maximum number of peer connections. They have their own budget, so a flood of clients cannot isolate a member.
pub(crate) fn for_peers() -> usize {
    (for_all() / 8).min(MAX_PEER_CONNECTIONS)
}

fn for_all() -> usize {
    limit().map_or(usize::MAX, |limit| of_limit(limit, RESERVED))
}

/// With a low limit, half of it.
fn of_limit(limit: u64, reserved: u64) -> usize {
    usize::try_from(limit.saturating_sub(reserved).max(limit / 2)).unwrap_or(usize::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reserves_some_descriptors() {
        for (limit, connections) in [(20_000, 19_936), (1024, 960), (100, 50), (0, 0)] {
            assert_eq!(of_limit(limit, RESERVED), connections, "{limit}");
        }
    }
}
