//! The samples are from fio 3.33 and etcd 3.7.

mod commands;
mod damaged;
mod reports;

use super::*;
use crate::document::Fitness;
use Fitness::{CouldNotTell, Fit, Unfit};

const TEXT: &str = include_str!("../../../samples/fio.txt");
/// Begins with a warning.
const JSON: &str = include_str!("../../../samples/fio.json");
/// Written in the format of fio 2.
const OLD: &str = include_str!("../../../samples/fio-2.txt");
const SHORTENED: &str = include_str!("../../../samples/etcd-perf.txt");
const METRICS: &str = include_str!("../../../samples/etcd-metrics.txt");

fn summary(bytes: impl AsRef<[u8]>) -> String {
    judge_bytes(bytes.as_ref(), Program::Graven).map_or_else(|why| why, |verdict| verdict.summary.join("\n"))
}

fn outcomes(text: &str) -> [Fitness; 2] {
    Program::ALL.map(|program| judge_bytes(text.as_bytes(), program).unwrap().outcome)
}

/// Groups of so many syncs of so many milliseconds, in etcd's buckets.
fn scrape(labels: &str, syncs: &[(u32, f64)]) -> String {
    let line = |le: f64| {
        let count: u32 = syncs.iter().filter(|group| group.1 <= le).map(|group| group.0).sum();
        format!("{}_bucket{{{labels}le=\"{}\"}} {count}\n", metrics::SYNCS, le / 1e3)
    };
    (0..14).map(|power| 2f64.powi(power)).chain([f64::INFINITY]).map(line).collect()
}

fn histogram(labels: &str, count: u32, ms: f64) -> String {
    scrape(labels, &[(count, ms)])
}

#[track_caller]
fn expect(text: &str, fitness: [Fitness; 2], words: &str) {
    let shown = summary(text);
    assert!(shown.contains(words), "{words} in {shown}");
    assert_eq!(outcomes(text), fitness, "{shown}");
}

#[test]
fn says_that_a_raw_device_has_no_file_system() {
    let line = "raw device /dev/sdb1: no file system was measured";
    let in_json =
        |option: &str| JSON.replacen("\"job options\" : {", &format!("\"job options\" : {{ {option},"), 1);
    for text in [
        format!("$ fio --filename=/dev/sdb1 --fsync=1\n{TEXT}"),
        format!("fio --filename '/dev/sdb1'\n{OLD}"),
        format!("[global]\nfilename = /data/a:/dev/sdb1\n{SHORTENED}"),
        format!("/dev/sdb1: (g=0): rw=write\n{TEXT}"),
        in_json(r#""filename" : "/dev/sdb1""#),
        in_json(r#""filename":"\/dev\/sdb1""#),
    ] {
        assert!(summary(&text).contains(line), "{text}");
    }
    for other in
        ["--filename=/dev/shm/a", "--filename=/mnt/dev/a", ";filename=/dev/sdb1", "logical name: /dev/sdb1"]
    {
        assert_eq!(summary(format!("{other}\n{TEXT}")), summary(TEXT));
    }
    assert_eq!(summary(format!("--filename=/dev/sdb1\n{METRICS}")), summary(METRICS));
}

#[test]
fn reads_each_format_however_it_was_saved() {
    for (sample, etcd, figures) in [
        (TEXT, Fit, "911 syncs, p50 4.42 ms, p99 14.1 ms"),
        (JSON, Unfit, "911 syncs, p50 5.73 ms, p99 14.1 ms"),
        (METRICS, CouldNotTell, "7,224 syncs, p50 up to 1 ms, p99 4 ms to 8 ms"),
    ] {
        let expected = summary(sample);
        assert!(expected.contains(figures) && expected.contains("This file cannot tell"), "{expected}");
        assert_eq!(outcomes(sample), [Fit, etcd]);
        for line_end in [
            "\r\n",
            "\r",
            "\n\n",
            " ",
            "\n> ",
            "\n\t",
            "\x1b[0m\n",
            "\n2025-01-02T03:04:05.678Z ",
            "\n[pod/disk-1/fio] ",
            "\nMar  4 10:00:00 node1 sh[77]: ",
            "\n# ",
            "<br>\n",
        ] {
            assert_eq!(summary(sample.replace('\n', line_end)), expected, "{line_end:?}");
        }
        assert_eq!(summary(format!("\u{feff}Mine:\n```\n$ run ${{DIR}}\n{sample}```\nThanks")), expected);
        assert_eq!(summary(sample.replace(' ', "\u{a0}")), expected);
        assert_eq!(summary([b"caf\xe9\n", sample.as_bytes()].concat()), expected);
        let utf16: Vec<u8> = format!("\u{feff}{sample}").encode_utf16().flat_map(u16::to_le_bytes).collect();
        assert_eq!(summary(utf16), expected);
        assert!(summary(sample.repeat(2)).contains(if sample == METRICS { "1 member" } else { "2 jobs" }));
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
    assert!(summary(&direct).contains("p50 4.42 ms, p99 14.1 ms"), "{}", summary(&direct));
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
    assert!(summary(histogram("", 900, 7.0) + &no_commits).contains("backend commits are estimated"));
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
        (before(TEXT, "clat (usec)"), "has no latencies of syncs"),
        (before(JSON, "\"read\""), "cut off"),
        (&"a: (groupid=0) ".repeat(MAX_RESULTS), "10,000 results or more"),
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

#[test]
fn a_job_that_did_not_time_its_syncs_is_judged_by_its_rate() {
    let libaio = TEXT
        .replace("sync (usec)", "sync (nsec)")
        .replace("sync percentiles (usec)", "sync percentiles (nsec)");
    expect(&libaio, [CouldNotTell; 2], "184 writes a second give a mean of 5.43 ms");
    expect(&libaio.replace("IOPS=184", "IOPS=16"), [Unfit; 2], "--ioengine=sync");
    expect(OLD, [Unfit; 2], "25 writes a second give a mean of 40 ms");
    expect(&OLD.replace("iops=25", "iops=500"), [CouldNotTell; 2], "a mean of 2 ms");
    let without_command = OLD.split_once('\n').unwrap().1;
    expect(without_command, [CouldNotTell; 2], "took 40 ms for each write");
    expect(&without_command.replace("1=100.0%", "1=200.0%"), [Unfit; 2], "a mean of 40 ms");
    let json = r#"{"jobs": [{"job options": {"fsync": "1"}, "write": {"iops": 20, "clat": {"max": 90, "mean": 9}}}]}"#;
    expect(json, [Unfit; 2], "a mean of 50 ms");
}

#[test]
fn the_latencies_must_explain_the_rate() {
    let slow = TEXT.replace("IOPS=184", "IOPS=20");
    expect(&slow, [CouldNotTell; 2], "took 50 ms for each sync by its rate, but 5.42 ms by its latencies");
    expect(&format!("$ fio --name=mytest --rate_iops=20\n{slow}"), [Fit; 2], "");
    expect(&TEXT.replace("IOPS=184", "IOPS=18.4k"), [CouldNotTell; 2], "by its rate");
    expect(&TEXT.replace("IOPS=184", "IOPS=736").replace("jobs=1", "jobs=4"), [Fit; 2], "");
    expect(&TEXT.replace("max=23448", "max=9000k"), [CouldNotTell; 2], "longer than its run");
    expect(&JSON.replace("168.298541", "20"), [CouldNotTell, Unfit], "by its rate");
    expect(&METRICS.replace("_sum 9.15", "_sum 915.0"), [CouldNotTell; 2], "its buckets do not explain");
}

#[test]
fn a_command_line_counts_only_for_its_own_job() {
    let synchronous = OLD.replace("--fdatasync=1", "--sync=1").replace("iops=25", "iops=4000");
    expect(&synchronous, [Fit; 2], "p99 450 us");
    expect(&synchronous.replace("usec", "nsec"), [CouldNotTell; 2], "too fast to have reached a disk");
    assert!(summary(synchronous.replace("--name=log", "--name=other")).contains("no latencies of syncs"));
    expect(
        &format!("{synchronous}{}", synchronous.split_once('\n').unwrap().1),
        [Fit; 2],
        "Left out: job 2 (log)",
    );
}

#[test]
fn reads_the_lines_of_etcd_perf() {
    let line = |nanos: u32| format!("INFO: 99th percentile of fsync is {nanos} ns\n");
    expect(&line(4_000_000), [Fit; 2], "cannot tell: stalls");
    expect(&line(16_000_000), [Fit, CouldNotTell], "guidance is missed");
    expect(&(line(4_000_000) + &line(84_000_000)), [Unfit; 2], "in job 2 (etcd-perf)");
    expect(&(line(4_000_000) + "99.9th percentile of fsync is 2000000000 ns"), [Unfit; 2], "1 job");
    let warning = "99th percentile of the fsync is greater than the recommended value which is";
    expect(&format!("{warning} 84000000 ns > 10 ms"), [Unfit; 2], "p99 84 ms");
    expect(&format!("{}{warning} 20 ms", line(84_000_000)), [Unfit; 2], "1 job");
    assert_eq!(summary(format!("{JSON}{}", line(14_090_240))), summary(JSON));
}

#[test]
fn judges_what_is_left_of_a_shortened_result() {
    expect(SHORTENED, [Fit; 2], "1 job: 9,000 syncs, p50 1.4 ms to 2.6 ms, p99 5.2 ms");
    expect(&SHORTENED.replace("480.5", "12.5"), [CouldNotTell; 2], "by its rate");
    assert_eq!(summary(&JSON[..JSON.find("usr_cpu").unwrap()]), summary(JSON));
    assert_eq!(summary(serde_json::to_string(JSON).unwrap()), summary(JSON));
    expect("sync percentiles (usec):\n|...,\n| 99.00th=[ 6000], 99.50th=[ 9000]", [Fit; 2], "p99 6 ms");
    expect("sync percentiles (usec): | 50.00th=[ 600], ...", [CouldNotTell; 2], "lacks the 99th percentile");
    expect("sync percentiles (msec): | 50.00th=[ 60], ...", [Unfit; 2], "p99 over 60 ms");
    expect("sync (usec): min=100, max=9000, avg=300.00, stdev=150.00", [Fit; 2], "");
    expect("sync (usec): min=100, max=900000, avg=3000.00, stdev=15000.00", [CouldNotTell; 2], "too coarse");
    let lines = |text: String, count| String::from_iter(text.split_inclusive('\n').take(count));
    let cut = lines(histogram("", 900, 1.0), 5);
    expect(&cut, [CouldNotTell; 2], "has only a part");
    expect(&format!("{cut}{}_count 900", metrics::SYNCS), [Fit; 2], "");
    expect(&format!("{cut}{}_count 901", metrics::SYNCS), [CouldNotTell; 2], "lacks the buckets above 16 ms");
    expect(&lines(histogram("", 900, 100.0), 9), [Unfit; 2], "");
}

#[test]
fn no_cut_makes_a_slow_disk_fit() {
    let slow = TEXT
        .replace("sync (usec)", "sync (msec)")
        .replace("sync percentiles (usec)", "sync percentiles (msec)");
    let lines = Vec::from_iter(slow.lines().take(28).skip(5));
    for (from, to) in (0..lines.len()).flat_map(|from| (from..=lines.len()).map(move |to| (from, to))) {
        let text = [&lines[..from], &["..."], &lines[to..]].concat().join("\n");
        assert!(!summary(&text).contains(": fit"), "{text}");
    }
}

#[test]
fn names_what_it_leaves_out_and_does_not_ignore_a_bad_part() {
    let fit = histogram("", 900, 1.0);
    let job = "seq: (groupid=0, jobs=1): err= 0:\nwrite: IOPS=400, BW=400MiB/s (419MB/s)(4000MiB/10000msec)\n\
               clat (usec): min=2000, max=9000, avg=2490.00, stdev=300.00\n";
    expect(&format!("{fit}{job}"), [Fit; 2], "Left out: the job (seq) has no latencies of syncs");
    for bad in [job.replace("9000", "9000k"), job.replace("err= 0", "err= 5"), "| 99.00th=[90000]".to_owned()]
    {
        expect(&format!("{fit}{bad}"), [CouldNotTell; 2], "is left out, and may show a problem");
    }
    expect(
        &format!("{TEXT}{}", OLD.replace("iops=25", "iops=500")),
        [Fit; 2],
        "Left out: job 2 (log) did not time",
    );
    assert_eq!(summary(format!("Is 99.00th=[14091] too much?\n{TEXT}")), summary(TEXT));
    expect(&format!("{JSON}{OLD}"), [Unfit; 2], "in job 2 (log)");
    expect(&format!("{TEXT}sync percentiles (msec): 99.00th=[90]"), [Unfit; 2], "in job 2");
    expect(&format!("{TEXT}{}", METRICS.replace("} 6056", "} 6")), [CouldNotTell; 2], "Left out: a scrape");
}

#[test]
fn stalls_since_the_start_decide_only_if_they_are_frequent() {
    let of = |stalls| scrape("", &[(40_000_000, 1.0), (stalls, 1500.0)]);
    expect(&of(1), [CouldNotTell; 2], "1 of 40,000,001 syncs took over 1 s");
    expect(&of(1000), [Unfit; 2], "1,000 of 40,001,000 syncs took over 1 s");
}

#[test]
fn two_scrapes_of_one_process_give_the_time_between_them() {
    let of = |fast, stalls| scrape("", &[(fast, 1.0), (stalls, 1500.0)]);
    let (first, later) = (of(4_000_000, 1), of(4_200_000, 1));
    expect(&format!("{first}{later}"), [Fit; 2], "1 member: 200,000 syncs");
    expect(&format!("{first}{}", of(4_200_000, 2)), [Unfit; 2], "1 of 200,001 syncs");
    expect(&format!("{first}{}", of(900, 0)), [CouldNotTell; 2], "with a restart between them");
    for mark in [
        "process_start_time_seconds N",
        "etcd_server_id{server_id=\"N\"} 1",
        "$ curl mN:2381/metrics",
        "root@mN:~# curl $A/metrics",
    ] {
        let [one, other] = ["1", "2"].map(|number| mark.replace('N', number));
        expect(&format!("{one}\n{first}{other}\n{later}"), [CouldNotTell; 2], "2 members");
        expect(
            &format!("{one}\n{first}{other}\n{first}{one}\n{later}{other}\n{later}"),
            [Fit; 2],
            "2 members: 400,000",
        );
    }
    let members = scrape("", &[(900, 1.0), (90, 100.0)]) + &scrape("", &[(900_000, 1.0), (95, 100.0)]);
    expect(&members, [CouldNotTell; 2], "may be of another member");
}

#[test]
fn a_fast_disk_with_stalls_gets_the_remedy_for_stalls() {
    let text = "sync (usec): min=600, max=850000, avg=1650.00, stdev=9500.00 sync percentiles (usec): \
                | 1.00th=[700], 50.00th=[1400], 99.00th=[4000], 99.90th=[15000], 99.99th=[400000]";
    expect(text, [Unfit; 2], "the disk stalls for 850 ms");
    assert!(!summary(text).contains("faster syncs"));
    expect(&histogram("", 900, 40.0), [Unfit; 2], "faster syncs");
}

#[test]
fn the_guidance_of_etcd_does_not_decide() {
    expect(TEXT, [Fit; 2], "etcd's guidance is missed");
    expect("sync percentiles (msec): 50.00th=[11], 99.00th=[14]", [Fit; 2], "47 ms)\n  close: ");
    let with_commits =
        |commits| histogram("", 9000, 2.0) + &scrape("", commits).replace(metrics::SYNCS, metrics::COMMITS);
    expect(&with_commits(&[(980, 7.0), (20, 40.0)]), [Fit; 2], "etcd's guidance is missed");
    expect(&with_commits(&[(1000, 100.0)]), [Fit, Unfit], "the p99 of a backend commit is 64 ms to 128 ms");
}

const FAST: &str = "sync percentiles (usec): | 50.00th=[ 800], 99.00th=[ 2400]\n";

#[test]
fn names_the_parts_in_other_formats() {
    for (part, fitness, name) in [
        (
            r#"{"msg":"slow fdatasync","took":"3.2s","expected-duration":"1s"}"#,
            CouldNotTell,
            "a member's log",
        ),
        ("wal: sync duration of 2.5s, expected less than 1s", CouldNotTell, "a member's log"),
        ("fio: io_u error on file a: Input/output error", CouldNotTell, "a message of fio"),
        ("99th percentile of the fsync is greater than the recommended value", CouldNotTell, "a warning"),
        ("3;fio-3.33;job;0;0", Fit, "fio's terse output"),
        (r#"{"__name__":"etcd_disk_wal_fsync_duration_seconds_bucket"}"#, Fit, "a response of Prometheus"),
    ] {
        expect(&format!("{FAST}{part}"), [fitness; 2], &format!("Left out: {name}"));
    }
}

#[test]
fn a_sum_and_a_count_without_buckets_give_a_mean() {
    let totals = |seconds: f64| format!("{0}_sum {seconds}\n{0}_count 1000\n", metrics::SYNCS);
    for fit in [FAST.to_owned(), histogram("", 1000, 1.0) + &totals(0.5)] {
        expect(&format!("{fit}{}", totals(80.0)), [CouldNotTell; 2], "only a mean of 80 ms");
        expect(&format!("{fit}{}", totals(2.0)), [Fit; 2], "only a mean of 2 ms");
    }
}

#[test]
fn reads_the_metric_of_etcd_2() {
    let old = histogram("", 900, 40.0).replace(metrics::SYNCS, "etcd_wal_fsync_durations_seconds");
    expect(&old, [Unfit; 2], "900 syncs");
}

#[test]
fn a_requirement_is_no_result() {
    assert!(summary("Make sure that the 99th percentile of fsync is 10 ms or less.").contains("is neither"));
}

#[test]
fn two_runs_of_the_same_name_and_length_both_count() {
    let json = r#"{"jobs": [{"jobname": "mytest", "write": {"runtime": 4947, "total_ios": 5000},
                  "sync": {"lat_ns": {"percentile": {"99.000000": 2000000}}}}]}"#;
    expect(&format!("{json}{}", TEXT.replace("max=23448", "max=3000k")), [Unfit; 2], "2 jobs");
    expect(&format!("{}{TEXT}", json.replace("5000", "911")), [Fit; 2], "1 job");
}

#[test]
fn an_edited_excerpt_keeps_its_signs_of_a_slow_disk() {
    expect("sync percentiles (usec): | 50.00th=[ 40,100], 99.00th=[ 95,000]", [Unfit; 2], "p99 95 ms");
    let writes = "clat percentiles (usec): | 50.00th=[ 10], 99.00th=[ 300000]";
    expect(&format!("{writes}\n{FAST}"), [Unfit; 2], "estimated p99 of a write 303 ms");
    let end = &TEXT[TEXT.find("sync (usec)").unwrap()..];
    expect(end, [Fit; 2], "911 syncs");
    expect(&end.replace("4947", "91100"), [CouldNotTell; 2], "took 100 ms for each sync by its rate");
}
