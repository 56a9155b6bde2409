//! Limits the time of a scan, and the CPU time of all scans together.
//!
//! Scans take turns. Each short turn includes pauses of three times its work, so all scans together use at most a quarter
//! of one core. While requests arrive, the pacer spreads these pauses over the turn. Otherwise one pause ends it.

use std::time::{Duration, Instant};

use net::front::Pacer;
use tokio::sync::{Mutex, MutexGuard};

const TURN: Duration = Duration::from_micros(400);
const PAUSE_FACTOR: u32 = 3;
/// A turn that waited for the disk took longer, but used no more CPU time.
const MAX_PAUSE: Duration = Duration::from_millis(20);
/// The clock is read after this much work, in bytes.
const CHECK_BYTES: usize = 4 << 10;
/// Finding a record costs about as much as searching this many bytes.
const RECORD_BYTES: usize = 256;

static TURNS: Mutex<()> = Mutex::const_new(());

pub(crate) struct Budget {
    deadline: Instant,
    turn: Option<MutexGuard<'static, ()>>,
    turn_start: Instant,
    pacer: Pacer,
    slept_before_turn: Duration,
    unchecked_bytes: usize,
    is_spent: bool,
}

impl Budget {
    /// Waits for the first turn. The wait counts towards `time`.
    pub(crate) async fn start(time: Duration, pacer: Pacer) -> Budget {
        let deadline = Instant::now() + time;
        let turn = Some(TURNS.lock().await);
        Budget {
            deadline,
            turn,
            turn_start: Instant::now(),
            pacer,
            slept_before_turn: Duration::ZERO,
            unchecked_bytes: 0,
            is_spent: false,
        }
    }

    /// Counts one record of which `bytes` were read, and pauses if the turn is over.
    pub(crate) async fn spend(&mut self, bytes: usize) {
        self.unchecked_bytes += RECORD_BYTES + bytes;
        if self.unchecked_bytes < CHECK_BYTES {
            return;
        }
        self.unchecked_bytes = 0;
        self.pacer.pause();
        let mut now = Instant::now();
        if now - self.turn_start >= TURN {
            let slept = self.pacer.slept() - self.slept_before_turn;
            let worked = (now - self.turn_start).saturating_sub(slept);
            match (worked * PAUSE_FACTOR).min(MAX_PAUSE).checked_sub(slept) {
                Some(pause) => tokio::time::sleep(pause).await,
                // The other reads of this thread get their slices.
                None => tokio::task::yield_now().await,
            }
            self.turn = None;
            self.turn = Some(TURNS.lock().await);
            now = Instant::now();
            (self.turn_start, self.slept_before_turn) = (now, self.pacer.slept());
        }
        self.is_spent = now >= self.deadline;
    }

    /// False until some work was done, so that every request makes progress.
    pub(crate) fn is_spent(&self) -> bool {
        self.is_spent
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;
    use crate::console::test_store::pacer;

    #[tokio::test]
    async fn two_scans_together_work_a_quarter_of_the_time_at_most() {
        const TURNS_EACH: u32 = 10;
        let finished_turns = Cell::new(0);
        let scan = async || {
            let mut budget = Budget::start(Duration::ZERO, pacer()).await;
            assert!(!budget.is_spent());
            for _ in 0..TURNS_EACH {
                std::thread::sleep(5 * TURN);
                finished_turns.set(finished_turns.get() + 1);
                budget.spend(CHECK_BYTES).await;
                assert!(budget.is_spent());
            }
            finished_turns.get()
        };
        let started = Instant::now();
        let (first, second) = tokio::join!(scan(), scan());
        assert!(first.min(second) >= 2 * TURNS_EACH - 1, "the scans did not take turns");
        // A busy machine only makes it longer.
        assert!(started.elapsed() >= 4 * (2 * TURNS_EACH * 5 * TURN));
    }
}
