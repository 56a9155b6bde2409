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

/// This takes about 1 % of a core, and suffices for a few thousand gets a second.
const BYTES_PER_MILLI: u64 = 64 << 10;
/// The allowance of a new or idle thread is that of this time.
const MAX_SAVED_MILLIS: u64 = 1024;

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
    fn a_thread_has_64_mib_at_once_and_then_64_kib_for_each_millisecond() {
        let reads_at =
            |now| if is_left(0, now) { 1 + (0..).take_while(|_| is_left(64 << 10, now)).count() } else { 0 };
        assert_eq!([2000, 2000, 2001, 2011, 100_000].map(reads_at), [1024, 0, 1, 10, 1024]);
        // A long scan overdraws it.
        assert_eq!(
            [is_left(250 << 20, 100_001), is_left(0, 104_000), is_left(0, 104_001)],
            [false, false, true]
        );
    }
}
