//! The delay before an endpoint is tried again.

use std::time::Duration;

const FIRST: Duration = Duration::from_millis(25);
/// The delay doubles up to this length, so that a command with the default timeout still finds a restarted member.
const SHORT: Duration = Duration::from_secs(1);
/// After `SHORT`, the delay grows by a tenth up to this length.
const MAX: Duration = Duration::from_secs(10);

/// Exponential backoff.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Backoff {
    last: Duration,
}

impl Backoff {
    /// The delay after one more failure. It is up to a fifth shorter at random, so that clients spread out.
    pub(crate) fn next_delay(&mut self) -> Duration {
        self.last = match self.last < SHORT {
            true => (self.last * 2).clamp(FIRST, SHORT),
            false => (self.last + self.last / 10).min(MAX),
        };
        self.last.mul_f64(rand::random_range(0.8..=1.0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retries_quickly_at_first_and_rarely_later() {
        let mut backoff = Backoff::default();
        let delays: Vec<Duration> = (0..100).map(|_| backoff.next_delay()).collect();
        let took = |failures: usize| delays[..failures].iter().sum::<Duration>();
        assert!(took(4) < Duration::from_millis(400) && took(10) > Duration::from_secs(4), "{delays:?}");
        assert!(delays[50..].iter().all(|delay| (MAX * 3 / 4..=MAX).contains(delay)), "{delays:?}");
    }
}
