//! Clients that are refused try again and again; the log tells of a few and counts the rest.

use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

const PERIOD: Duration = Duration::from_secs(10);
const LINES_A_PERIOD: u32 = 20;

/// Bounds the lines of one kind.
#[derive(Debug, Default)]
pub struct LogRateLimiter(Mutex<Period>);

#[derive(Debug, Default)]
struct Period {
    began: Option<Instant>,
    lines: u32,
    untold: u32,
}

impl LogRateLimiter {
    /// Whether there may be another line; then also how many there were not since the last one.
    pub fn allow_line(&self, now: Instant) -> Option<u32> {
        let period = &mut *self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if period.began.is_none_or(|began| now.duration_since(began) >= PERIOD) {
            (period.began, period.lines) = (Some(now), 0);
        }
        if period.lines == LINES_A_PERIOD {
            period.untold += 1;
            return None;
        }
        period.lines += 1;
        Some(std::mem::take(&mut period.untold))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_is_counted_and_not_told() {
        let (limit, begin) = (LogRateLimiter::default(), Instant::now());
        let told = (0..100).filter_map(|_| limit.allow_line(begin)).collect::<Vec<_>>();
        assert_eq!(told, [0; LINES_A_PERIOD as usize]);
        assert_eq!(limit.allow_line(begin + PERIOD), Some(100 - LINES_A_PERIOD));
        assert_eq!(limit.allow_line(begin + PERIOD), Some(0));
    }
}
