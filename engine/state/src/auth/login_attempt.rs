//! A login, as the password cache and the rate limit see it.

use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;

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

    /// An IPv6 host controls its whole /64 network.
    pub fn source(&self) -> Option<IpAddr> {
        self.from.map(|from| match from {
            IpAddr::V4(_) => from,
            IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
        })
    }
}
