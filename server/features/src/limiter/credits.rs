//! Lets frequent requests pass a distant limit without the rule's lock.
//!
//! A thread takes a little more from a bucket than its request needs, and its next requests spend that credit. So each
//! request is counted before it passes. Once half of a rate is used or a read waits, all requests take the lock again.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};

use server_base::admin_api::gravenpb::limit_bound::Measure;

use crate::limiter::limit::RATES;

/// Further threads share an account. All accounts together hold less than 1 % of a rate.
const ACCOUNTS: usize = 32;
const RATE_DIVISOR: u64 = 4096;
const MAX_REQUESTS: u64 = 64;

#[derive(Default)]
pub(crate) struct Credits {
    pub(crate) is_limit_far: AtomicBool,
    accounts: [Account; ACCOUNTS],
}

#[derive(Default)]
#[repr(align(128))]
struct Account([AtomicU64; RATES]);

impl Credits {
    /// Fills this thread's credit for requests of this `amount`. Returns what the bucket must pay for that.
    pub(crate) fn refill(&self, measure: Measure, max: u64, amount: u64) -> u64 {
        let full = amount.saturating_mul(MAX_REQUESTS).min(max / RATE_DIVISOR);
        full.saturating_sub(self.own(measure).fetch_max(full, Relaxed))
    }

    /// Spends all of the amounts, or none.
    pub(crate) fn spend(&self, amounts: &mut impl Iterator<Item = (Measure, u64)>) -> bool {
        let Some((measure, amount)) = amounts.next() else { return true };
        let own = self.own(measure);
        if own.fetch_update(Relaxed, Relaxed, |left| left.checked_sub(amount)).is_err() {
            return false;
        }
        let is_spent = self.spend(amounts);
        if !is_spent {
            own.fetch_add(amount, Relaxed);
        }
        is_spent
    }

    fn own(&self, measure: Measure) -> &AtomicU64 {
        static THREADS: AtomicUsize = AtomicUsize::new(0);
        thread_local!(static ACCOUNT: usize = THREADS.fetch_add(1, Relaxed) % ACCOUNTS);
        &self.accounts[ACCOUNT.with(|account| *account)].0[measure as usize]
    }
}
