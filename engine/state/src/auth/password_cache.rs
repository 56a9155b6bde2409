//! Recognizes a verified password without the slow hash, but without letting an attacker guess faster.
//!
//! A wrong password disables the cache briefly, so the right one is then rate-limited like any guess
//! (`server/src/auth/login_limiter.rs`). It is disabled separately for each address that the user has logged in from,
//! and for all other addresses together. So an attacker elsewhere cannot lock the user out.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use subtle::ConstantTimeEq;

/// How long a wrong password disables the cache.
const BYPASS_AFTER_FAILURE: Duration = Duration::from_millis(200);

/// With more addresses than this, the list is cleared.
const MAX_ADDRESSES: usize = 4096;

/// The verified password of one user.
#[derive(Debug, Default)]
pub struct PasswordCache {
    fingerprint: Option<[u8; 32]>,
    /// For each address that has logged in: when the cache is enabled again.
    known_addresses: HashMap<Option<IpAddr>, Option<Instant>>,
    /// When the cache is enabled again for all other addresses.
    other_addresses: Option<Instant>,
}

impl PasswordCache {
    /// Remembers a password that was verified.
    pub fn learn(&mut self, attempt: &LoginAttempt) {
        self.fingerprint = Some(attempt.fingerprint);
        if self.known_addresses.len() > MAX_ADDRESSES {
            self.known_addresses.clear();
        }
        self.known_addresses.entry(attempt.source()).or_default();
    }

    /// Whether the password is right and the cache is enabled for its address.
    pub fn accepts(&mut self, attempt: &LoginAttempt, now: Instant) -> bool {
        let Some(fingerprint) = self.fingerprint else { return false };
        let disabled_until =
            self.known_addresses.get_mut(&attempt.source()).unwrap_or(&mut self.other_addresses);
        let is_right = bool::from(fingerprint.ct_eq(&attempt.fingerprint));
        if !is_right {
            *disabled_until = Some(now + BYPASS_AFTER_FAILURE);
            return false;
        }
        if disabled_until.is_some_and(|until| now < until) {
            return false;
        }
        self.learn(attempt);
        true
    }
}

/// What a member remembers about a user's password until it changes.
#[derive(Debug)]
pub(super) struct PasswordState {
    /// Unique within the process.
    pub(super) number: u64,
    cache: Mutex<PasswordCache>,
}

impl Default for PasswordState {
    fn default() -> PasswordState {
        static NUMBERS: AtomicU64 = AtomicU64::new(1);
        PasswordState { number: NUMBERS.fetch_add(1, Ordering::Relaxed), cache: Mutex::default() }
    }
}

impl PasswordState {
    pub(super) fn cache(&self) -> MutexGuard<'_, PasswordCache> {
        self.cache.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Keeps the first 64 bits of an IPv6 address.
const IPV6_NETWORK_MASK: u128 = u128::MAX << 64;

/// A login's user, source address and password, as the password cache and the rate limit see them.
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

#[cfg(test)]
mod tests {
    use super::*;

    fn attempt(from: u8, password: u8) -> LoginAttempt {
        LoginAttempt {
            user: "alice".into(),
            from: Some([127, 0, 0, from].into()),
            fingerprint: [password; 32],
        }
    }

    #[test]
    fn s18_unknown_addresses_learn_nothing_and_lock_no_user_out() {
        let mut cache = PasswordCache::default();
        let now = Instant::now();
        cache.learn(&attempt(1, 7));
        assert!(!cache.accepts(&attempt(2, 0), now));
        assert!(!cache.accepts(&attempt(2, 7), now) && !cache.accepts(&attempt(3, 7), now));
        assert!(cache.accepts(&attempt(1, 7), now));
        assert!(cache.accepts(&attempt(3, 7), now + BYPASS_AFTER_FAILURE));
    }

    #[test]
    fn s18_a_wrong_password_disables_the_cache_for_its_address() {
        let mut cache = PasswordCache::default();
        let now = Instant::now();
        cache.learn(&attempt(1, 7));
        assert!(!cache.accepts(&attempt(1, 0), now) && !cache.accepts(&attempt(1, 7), now));
        assert!(cache.accepts(&attempt(2, 7), now));
    }
}
