//! Lets a read verify its pages anew, as long as its thread can afford that.
//!
//! Such a read fails instead of returning corrupt bytes, so no write rests on them, whichever thread or store makes it.
//! But it takes several times as long as one that accepts a verification of the last five seconds. So each thread has an
//! *allowance* of bytes, which grows with the time. A read that begins without any leaves the verification to the
//! thread's next write (`recent_reads.rs`).
//!
//! Verifying all reads later would be no cheaper. A write would wait for everything that any thread has read since the
//! write before it.

use std::cell::Cell;

use engine::Contents;

use crate::member::now_millis;

/// This takes 1 to 3 % of a core, and suffices for several thousand gets a second.
const BYTES_PER_MILLI: u64 = 256 << 10;
/// The allowance of a new or idle thread is that of this time.
const MAX_SAVED_MILLIS: u64 = 512;

thread_local! {
    /// The time up to which the allowance is spent, multiplied by [`BYTES_PER_MILLI`].
    static SPENT: Cell<u64> = const { Cell::new(0) };
}

/// The contents for one read or scan whose result the program gets.
#[inline]
pub(crate) fn contents(view: &engine::View) -> Contents<'_> {
    let contents = view.contents();
    if !view.is_verifying() && is_left(engine::take_repeated_bytes(), now_millis()) {
        contents.verifying_again()
    } else {
        contents
    }
}

#[inline]
fn is_left(spent_bytes: u64, now_millis: u64) -> bool {
    let spent =
        (SPENT.get() + spent_bytes).max(now_millis.saturating_sub(MAX_SAVED_MILLIS) * BYTES_PER_MILLI);
    SPENT.set(spent);
    spent < now_millis * BYTES_PER_MILLI
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_thread_has_128_mib_at_once_and_then_256_kib_for_each_millisecond() {
        let reads_at =
            |now| if is_left(0, now) { 1 + (0..).take_while(|_| is_left(64 << 10, now)).count() } else { 0 };
        assert_eq!([1000, 1000, 1001, 1011, 100_000].map(reads_at), [2048, 0, 4, 40, 2048]);
        // A long scan overdraws it.
        assert_eq!(
            [is_left(250 << 20, 100_001), is_left(0, 101_000), is_left(0, 101_001)],
            [false, false, true]
        );
    }
}
