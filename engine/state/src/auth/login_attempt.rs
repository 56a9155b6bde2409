//! A login, as the password cache and the rate limit see it.

use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;

/// Keeps the first 64 bits of an IPv6 address.
const IPV6_NETWORK_MASK: u128 = u128::MAX << 64;

/// A login's user, source address and password.
#[derive(Clone, Debug)]
pub struct LoginAttempt {
    /// The name that was given.
    pub user: Arc<str>,
    /// The client's address, if it has one.
    pub from: Option<IpAddr>,
    /// A keyed hash of the user and the password.
    pub fingerprint: [u8; 32],
}

impl LoginAttempt {
    /// The key of the rate limit for one user at one address.
    pub fn user_at_address(&self) -> (Arc<str>, Option<IpAddr>) {
        (Arc::clone(&self.user), self.source())
    }

    /// The address that limits apply to. For IPv6 it is the /64 network, because one host controls all of that.
    pub fn source(&self) -> Option<IpAddr> {
        self.from.map(|from| match from {
            IpAddr::V4(_) => from,
            IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() & IPV6_NETWORK_MASK).into(),
        })
    }
}
