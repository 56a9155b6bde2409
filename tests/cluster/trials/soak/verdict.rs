//! Decides whether a series of samples is flat.

use anyhow::ensure;

/// In a run of an hour, this is less than one byte for every third request.
const MAX_RISE_BYTES: u64 = 1 << 20;
const MIN_SAMPLES: usize = 9;
pub(super) const MAX_GROWTH_PERCENT: f64 = 3.0;

/// The lower quartiles of the first, the middle and the last third. A leak raises them as it raises every sample. What
/// a member holds only briefly, or only as the leader, does not.
pub(super) fn quartiles(samples: &[u64]) -> anyhow::Result<[u64; 3]> {
    ensure!(samples.len() >= MIN_SAMPLES, "only {} samples follow the warm-up", samples.len());
    Ok([0, 1, 2].map(|n| {
        let mut third = samples[n * samples.len() / 3..(n + 1) * samples.len() / 3].to_vec();
        third.sort_unstable();
        third[third.len() / 4]
    }))
}

pub(super) fn is_flat([first, middle, last]: [u64; 3]) -> bool {
    last <= first.min(middle) + MAX_RISE_BYTES
}

/// By how much the mean of the last quarter exceeds that of the second.
pub(super) fn growth_percent(samples: &[u64]) -> f64 {
    let quarter = samples.len() / 4;
    let sum = |from: usize| samples[from..from + quarter].iter().sum::<u64>() as f64;
    100.0 * (sum(samples.len() - quarter) / sum(quarter) - 1.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// 50 minutes of samples around 20 MiB, with a sawtooth of 4 MiB and rare peaks.
    fn series(added: impl Fn(u64) -> u64) -> [u64; 3] {
        let noise = |n: u64| ((n % 5) << 20) + if n % 37 == 36 { 50 << 20 } else { 0 };
        quartiles(&(0..300).map(|n| (20 << 20) + noise(n) + added(n)).collect::<Vec<_>>()).unwrap()
    }

    #[test]
    fn growth_compares_the_last_quarter_with_the_second() {
        assert_eq!(growth_percent(&[1, 1, 3, 5, 9, 9, 9, 4, 6]), 25.0);
    }

    #[test]
    fn noise_is_flat() {
        assert!(is_flat(series(|_| 0)));
    }

    #[test]
    fn a_member_that_leads_more_often_near_the_end_is_flat() {
        let leads = |n: u64| n / 3 % 5 < if n < 200 { 1 } else { 3 };
        let samples: Vec<_> = (0..300).map(|n| (20 + 5 * u64::from(leads(n))) << 20).collect();
        assert!(is_flat(quartiles(&samples).unwrap()));
    }

    #[test]
    fn a_leak_of_one_byte_a_request_is_not_flat() {
        assert!(!is_flat(series(|n| n * 10 * 2000)));
    }

    #[test]
    fn a_late_step_is_not_flat() {
        assert!(!is_flat(series(|n| if n > 200 { 3 << 20 } else { 0 })));
    }

    #[test]
    fn too_few_samples_give_no_verdict() {
        assert!(quartiles(&[1; MIN_SAMPLES - 1]).is_err());
    }
}
