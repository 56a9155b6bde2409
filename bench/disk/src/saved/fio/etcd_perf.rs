//! Reads the lines that OpenShift's etcd-perf prints after its run of fio, such as
//! `INFO: 99th percentile of fsync is 5406720 ns`.

use super::job::Job;
use crate::saved::results::MAX_RESULTS;

/// The phrases before a latency, without white space, and its percentile.
const PHRASES: [(&str, f64); 4] = [
    ("99thpercentileoffsyncis", 0.99),
    ("99thpercentileofthefsyncis", 0.99),
    (WARNING, 0.99),
    ("99.9thpercentileoffsyncis", 0.999),
];
const WARNING: &str = "99thpercentileofthefsyncisgreaterthantherecommendedvaluewhichis";

pub(super) fn jobs(text: &str) -> Vec<Job> {
    let text: String = text.split_whitespace().collect();
    let found = text.match_indices('9').filter_map(|(at, _)| {
        PHRASES.iter().find_map(|&(phrase, share)| {
            let (us, unit) = latency(text[at..].strip_prefix(phrase)?)?;
            // Some versions have the recommended value in the warning, in milliseconds.
            (phrase != WARNING || unit == "ns").then_some((phrase, share, us))
        })
    });
    let mut jobs = Vec::<Job>::new();
    for (phrase, share, us) in found {
        match jobs.last_mut().map(|job| &mut job.syncs.percentiles) {
            Some(last) if phrase == WARNING && last[0] == (share, us) => {}
            Some(last) if last.len() == 1 && last[0].0 < share => last.push((share, us)),
            _ => {
                let mut job = Job { name: "etcd-perf".to_owned(), ..Job::default() };
                job.syncs.percentiles.push((share, us));
                jobs.push(job);
            }
        }
        if jobs.len() > MAX_RESULTS {
            break;
        }
    }
    jobs
}

/// The microseconds at the start of `text`, and the unit that they had.
fn latency(text: &str) -> Option<(f64, &'static str)> {
    let rest = text.trim_start_matches(|letter: char| letter.is_ascii_digit() || ".,".contains(letter));
    let (unit, nanos) =
        [("ns", 1.0), ("us", 1e3), ("ms", 1e6)].into_iter().find(|unit| rest.starts_with(unit.0))?;
    // Nanoseconds have no fraction, so their commas separate thousands.
    let digits = text[..text.len() - rest.len()].replace(',', if unit == "ns" { "" } else { "," });
    let value: f64 = digits.parse().ok().filter(|value| *value < 1e15)?;
    Some((value * nanos / 1e3, unit))
}
