//! The samples are from fio 3.33 and etcd 3.7.

use super::*;
use Fitness::{CouldNotTell, Fit, Unfit};

const TEXT: &str = include_str!("../../samples/fio.txt");
/// Begins with a warning.
const JSON: &str = include_str!("../../samples/fio.json");
const METRICS: &str = include_str!("../../samples/etcd-metrics.txt");

fn summary(bytes: impl AsRef<[u8]>) -> String {
    judge_bytes(bytes.as_ref(), Program::Graven).map_or_else(|why| why, |verdict| verdict.summary.join("\n"))
}

fn outcomes(text: &str) -> [Fitness; 2] {
    Program::ALL.map(|program| judge_bytes(text.as_bytes(), program).unwrap().outcome)
}

/// `count` syncs of `ms` each, in etcd's buckets.
fn histogram(labels: &str, count: u32, ms: f64) -> String {
    let bounds = (0..14).map(|power| 2f64.powi(power)).chain([f64::INFINITY]);
    bounds
        .map(|le| {
            format!(
                "{}{{{labels}le=\"{}\"}} {}\n",
                metrics::SYNCS,
                le / 1e3,
                if ms <= le { count } else { 0 }
            )
        })
        .collect()
}

#[test]
fn reads_each_format_however_it_was_saved() {
    for (sample, figures) in [
        (TEXT, "911 syncs, p50 4.42 ms, p99 14.1 ms"),
        (JSON, "911 syncs, p50 5.73 ms, p99 14.1 ms"),
        (METRICS, "7,224 syncs, p50 up to 1 ms, p99 4 ms to 8 ms"),
    ] {
        let expected = summary(sample);
        assert!(expected.contains(figures) && expected.contains("This file cannot tell"), "{expected}");
        assert_eq!(outcomes(sample), [Fit, Unfit]);
        for line_end in
            ["\r\n", "\r", "\n\n", " ", "\n> ", "\n\t", "\x1b[0m\n", "\n2025-01-02T03:04:05.678Z "]
        {
            assert_eq!(summary(sample.replace('\n', line_end)), expected, "{line_end:?}");
        }
        assert_eq!(summary(format!("\u{feff}Mine:\n```\n$ run ${{DIR}}\n{sample}```\nThanks")), expected);
        assert_eq!(summary(sample.replace(' ', "\u{a0}")), expected);
        assert_eq!(summary([b"caf\xe9\n", sample.as_bytes()].concat()), expected);
        let utf16: Vec<u8> = format!("\u{feff}{sample}").encode_utf16().flat_map(u16::to_le_bytes).collect();
        assert_eq!(summary(utf16), expected);
        assert!(summary(sample.repeat(2)).contains(", 2 "));
    }
}

#[test]
fn reads_an_excerpt_in_any_unit() {
    let excerpt = &TEXT[TEXT.find("sync percentiles").unwrap()..TEXT.find("cpu ").unwrap()];
    assert!(summary(excerpt).contains("an unknown number of syncs, p50 4.42 ms"));
    assert_eq!(outcomes(&excerpt.replace("usec", "msec")), [Unfit; 2]);
    assert!(summary(excerpt.replace("usec", "nsec")).contains("too fast to have reached a disk"));
}

#[test]
fn stalls_count_although_the_percentiles_hide_them() {
    let fast = |max: &str, mean, deviation| {
        outcomes(&format!(
            "sync (usec): min=90, max={max}, avg={mean}, stdev={deviation} sync percentiles (usec): \
                           | 1.00th=[ 95], 50.00th=[ 100], 99.00th=[ 120], 99.99th=[ 150]"
        ))
    };
    // Among 600,000 syncs: one stall of 400 ms, ten of them, and one of 4 s.
    assert_eq!(
        [fast("400000", 101, 516), fast("400000", 107, 1633), fast("4000.1k", 107, 5164)],
        [[Fit; 2], [Unfit; 2], [Unfit; 2]]
    );
}

#[test]
fn the_writes_before_the_syncs_count() {
    let direct = TEXT.replace("clat (usec): min=3, max=2757", "clat (msec): min=3, max=60");
    let direct = direct.replace("clat percentiles (usec)", "clat percentiles (msec)");
    assert!(summary(&direct).contains("p50 25.4 ms, p99 62.1 ms"), "{}", summary(&direct));
    for slow in [direct, TEXT.replace("max=2757", "max=4000.1k"), JSON.replace("112791", "4000000000")] {
        assert_eq!(outcomes(&slow), [Unfit; 2]);
    }
}

#[test]
fn a_stall_in_the_submission_of_a_write_counts() {
    let text = TEXT.replace("clat (usec)", "slat (usec): min=1, max=3000.0k, avg=9, stdev=9\nclat (usec)");
    let (reads, writes) = JSON.split_at(JSON.find("\"write\" : {").unwrap());
    let json = format!("{reads}{}", writes.replacen("\"max\" : 0", "\"max\" : 3000000000", 1));
    for frozen in [text, json] {
        assert!(summary(&frozen).contains("Graven: unfit (longest known sync 3 s"), "{}", summary(&frozen));
    }
}

#[test]
fn reads_numbers_that_were_saved_as_strings() {
    let quoted = JSON.split([' ', '\n']).map(|word| match word.trim_end_matches(',') {
        number if number.parse::<f64>().is_ok() && number.len() > 2 => {
            word.replace(number, &format!("{number:?}"))
        }
        _ => word.to_owned(),
    });
    assert_eq!(summary(Vec::from_iter(quoted).join(" ")), summary(JSON));
}

#[test]
fn a_histogram_decides_only_what_its_buckets_show() {
    let of = |count, ms| outcomes(&histogram("", count, ms));
    assert_eq!([of(900, 7.0), of(900, 9.0), of(900, 40.0)], [[Fit; 2], [Fit, CouldNotTell], [Unfit; 2]]);
    assert_eq!([of(1, 1.0), of(99, 1.0), of(900, 9e3)], [[CouldNotTell; 2], [CouldNotTell; 2], [Unfit; 2]]);
    let no_commits = histogram("", 0, 1.0).replace(metrics::SYNCS, metrics::COMMITS);
    assert!(summary(histogram("", 900, 7.0) + &no_commits).contains("backend commits are not judged"));
    let one_slow = histogram("", 5, 1.0).replacen("} 5", "} 4", 8);
    assert_eq!([outcomes(&one_slow), of(5, 40.0)], [[CouldNotTell; 2], [Unfit; 2]]);
    let members = histogram("pod=\"a\",", 900_000, 1.0) + &histogram("pod=\"b\",", 900, 40.0);
    assert_eq!(outcomes(&members), [Unfit; 2]);
    assert_eq!(outcomes(&format!("{METRICS}graven_wal_compressed_bytes_total 1")), [Fit, CouldNotTell]);
}

#[test]
fn each_program_shows_a_shared_cause() {
    assert_eq!(summary(histogram("", 900, 9e3)).matches("cause: the longest known sync").count(), 2);
}

#[test]
fn rejects_what_it_cannot_judge_with_the_cause() {
    let before = |sample: &'static str, part| &sample[..sample.rfind(part).unwrap()];
    for (text, cause) in [
        (" \n", "is empty"),
        ("hello", "is neither output of fio"),
        ("3;fio-3.33;job;0;0", "terse"),
        ("# TYPE up gauge\nup 1", "has no lines of etcd_disk_wal_fsync"),
        (r#"{"format": "graven-disk"}"#, "graven-disk report"),
        (before(TEXT, "fsync/"), "has no latencies of syncs"),
        (before(TEXT, "091]"), "lacks the 99th percentile"),
        (before(JSON, "job_runtime"), "cut off"),
        (before(METRICS, "le=\"+Inf"), "has only a part"),
        (&histogram("", 0, 1.0), "counts no sync"),
        (&METRICS.replace("} 6056", "} 6"), "counts that do not fall"),
        (&METRICS.replace("} 6056", "} NaN"), "invalid line"),
        (&JSON.replace("\"fdatasync\"", "\"sync_file_range\""), "makes nothing durable"),
        (&TEXT.replace("err= 0", "err=28"), "ended with an error"),
        (&JSON.replace("\"error\" : 0", "\"error\" : 5"), "ended with an error"),
    ] {
        assert!(summary(text).contains(cause), "{cause} in {}", summary(text));
    }
}
