//! The ids of *key leases*. The library grants one for each TTL of a write, and it ends when it has no key.
//!
//! Until such a put is committed, it has a *provisional* id that holds only its TTL. So batches, transactions and
//! loaders keep it like any put with a lease. `member/commit/key_leases.rs` replaces that id, so it is never stored.

use std::ops::RangeInclusive;
use std::time::Duration;

use super::{MAX_TTL_SECONDS, seconds_rounded_up};

/// The prefix shows, also after the next opening, that a lease was granted for its keys. It is "tt" in ASCII.
pub const KEY_LEASE_IDS: RangeInclusive<i64> = 0x7474_0000_0000_0000..=0x7474_ffff_ffff_ffff;

/// The provisional id of the TTL 0. Its encoding is as long as that of a key lease's id.
const FIRST_PROVISIONAL_ID: i64 = 0x7475_746c_0000_0000;

/// The id with which a put asks for a key lease. The TTL must be whole milliseconds, and at most [`MAX_TTL_SECONDS`].
pub fn provisional_lease(ttl: Duration) -> i64 {
    assert!(seconds_rounded_up(ttl) <= MAX_TTL_SECONDS, "the caller has checked the TTL");
    FIRST_PROVISIONAL_ID + ttl.as_millis() as i64
}

/// The TTL, if the id is provisional.
#[inline]
pub fn provisional_ttl(id: i64) -> Option<Duration> {
    let is_provisional = (FIRST_PROVISIONAL_ID..=FIRST_PROVISIONAL_ID + 1000 * MAX_TTL_SECONDS).contains(&id);
    is_provisional.then(|| Duration::from_millis(id.abs_diff(FIRST_PROVISIONAL_ID)))
}
