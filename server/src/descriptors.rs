//! The file descriptor budget: raise the limit, and never spend all of it on connections.
//!
//! A member without free descriptors cannot create the next log segment. It then waits as on a full disk, and clients
//! must not be able to cause that.

use base::threads::CoreCount;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Reserved for log segments, the database, outgoing connections, and connections that are being rejected.
const RESERVED: u64 = 64;

/// An event loop has two descriptors for epoll, one to wake it, and one for signals.
const PER_LOOP: u64 = 4;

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

/// The maximum number of client connections of a member with this many event loops and listeners.
pub(crate) fn for_connections(loops: usize, listeners: usize) -> usize {
    clients_within(limit().unwrap_or(u64::MAX), loops, listeners)
}

/// The maximum number of peer connections. They have their own budget, so a flood of clients cannot isolate a member.
pub(crate) fn for_peers() -> usize {
    peers_within(limit().unwrap_or(u64::MAX))
}

/// One event loop for each core, as long as they use at most a quarter of the hard limit.
pub fn default_loops(cores: CoreCount) -> usize {
    let limit = getrlimit(Resource::Nofile).maximum.unwrap_or(u64::MAX);
    usize::try_from(limit / 4 / PER_LOOP).unwrap_or(usize::MAX).clamp(1, cores.get())
}

fn clients_within(limit: u64, loops: usize, listeners: usize) -> usize {
    let open = PER_LOOP * loops as u64 + listeners as u64;
    of_limit(limit.saturating_sub(open), RESERVED).saturating_sub(peers_within(limit)).max(1)
}

fn peers_within(limit: u64) -> usize {
    (of_limit(limit, RESERVED) / 8).min(MAX_PEER_CONNECTIONS)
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

    #[test]
    fn loops_and_listeners_do_not_use_the_reserve() {
        for (limit, loops) in [(1024, 1), (1024, 64), (1024, 192), (65_536, 256)] {
            let connections = clients_within(limit, loops, 3) + peers_within(limit);
            assert_eq!(limit - (connections + 4 * loops + 3) as u64, RESERVED, "{limit}, {loops} loops");
        }
    }
}
