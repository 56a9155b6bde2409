//! A rate limit for log lines, because rejected clients retry without pause.

use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

const PERIOD: Duration = Duration::from_secs(10);
const MAX_LINES_PER_PERIOD: u32 = 20;

/// Limits one kind of log line to 20 per 10 seconds.
#[derive(Debug, Default)]
pub struct LogRateLimiter(Mutex<Period>);

#[derive(Debug, Default)]
struct Period {
    started_at: Option<Instant>,
    lines: u32,
    suppressed: u32,
}

impl LogRateLimiter {
    /// Returns `None` if the line must be suppressed, and otherwise the number of lines suppressed since the last one.
    pub fn allow_line(&self, now: Instant) -> Option<u32> {
        let period = &mut *self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if period.started_at.is_none_or(|started_at| now.duration_since(started_at) >= PERIOD) {
            period.started_at = Some(now);
            period.lines = 0;
        }
        if period.lines == MAX_LINES_PER_PERIOD {
            period.suppressed += 1;
            return None;
        }
        period.lines += 1;
        Some(std::mem::take(&mut period.suppressed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn suppresses_and_counts_excess_lines() {
        let limit = LogRateLimiter::default();
        let begin = Instant::now();
        let logged = (0..100).filter_map(|_| limit.allow_line(begin)).collect::<Vec<_>>();
        assert_eq!(logged, [0; MAX_LINES_PER_PERIOD as usize]);
        assert_eq!(limit.allow_line(begin + PERIOD), Some(100 - MAX_LINES_PER_PERIOD));
        assert_eq!(limit.allow_line(begin + PERIOD), Some(0));
    }
}
