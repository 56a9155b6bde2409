//! What a member remembers about a user's password until it changes.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use super::password_cache::PasswordCache;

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
