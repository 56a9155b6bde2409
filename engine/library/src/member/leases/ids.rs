//! The ids of new leases: a prefix of 16 bits, and a counter that starts at the time of the opening.

use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use state::lease::{KEY_LEASE_IDS, Lessor};

const COUNTER_BITS: u32 = 48;
const MAX_COUNTER: i64 = (1 << COUNTER_BITS) - 1;
/// As in a server's ids, each millisecond has 256 of them.
const BITS_PER_MILLISECOND: u32 = 8;

const KEY_LEASE_PREFIX: i64 = *KEY_LEASE_IDS.start();

pub(in crate::member) struct LeaseIds {
    /// Of the other leases.
    prefix: i64,
    last_counter: AtomicI64,
}

impl LeaseIds {
    pub(super) fn new(member_id: u64, since_epoch: Duration, lessor: &Lessor) -> LeaseIds {
        let mut prefix = (member_id << COUNTER_BITS).cast_signed() & i64::MAX;
        if prefix == KEY_LEASE_PREFIX {
            prefix += 1 << COUNTER_BITS;
        }

        // The wall clock may have been set back, so the counter also starts after those of the existing leases.
        let mut counter = (since_epoch.as_millis() << BITS_PER_MILLISECOND) as i64 & MAX_COUNTER;
        for ids in [prefix..=prefix | MAX_COUNTER, KEY_LEASE_IDS] {
            let last_id = lessor.last_id(ids).unwrap_or(0);
            counter = counter.max(last_id & MAX_COUNTER);
        }
        LeaseIds { prefix, last_counter: AtomicI64::new(counter) }
    }

    pub(super) fn next(&self) -> i64 {
        // The id 0 means "no lease".
        (self.prefix | self.next_counter()).max(1)
    }

    pub(in crate::member) fn next_for_key(&self) -> i64 {
        KEY_LEASE_PREFIX | self.next_counter()
    }

    fn next_counter(&self) -> i64 {
        (self.last_counter.fetch_add(1, Ordering::Relaxed) + 1) & MAX_COUNTER
    }
}
