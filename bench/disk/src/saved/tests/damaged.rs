//! Results that are cut off, reworded or badly encoded.

use super::*;

const FAST_LINE: &str = "INFO: 99th percentile of fsync is 4000000 ns\n";
const ONLY_P99: &str = r#""sync" : { "lat_ns" : { "percentile" : { "99.000000" : 123456789 } } }"#;

/// The verdict for etcd on each prefix that has `start` and at most `more` further bytes, with what may follow a cut.
fn prefixes(text: &str, start: &str, more: usize) -> impl Iterator<Item = (Option<Fitness>, String)> {
    let first = text.rfind(start).unwrap() + start.len();
    let ends = first..=text.len().min(first + more);
    let cuts =
        ends.flat_map(move |end| ["", "...\n```\nThanks, Kim"].map(|after| text[..end].to_owned() + after));
    cuts.map(|cut| (judge_bytes(cut.as_bytes(), Program::Etcd).ok().map(|verdict| verdict.outcome), cut))
}

#[track_caller]
fn expect_no_fit_prefix(text: &str, start: &str) {
    assert_eq!(outcomes(text)[1], Unfit, "{}", summary(text));
    for (outcome, cut) in prefixes(text, start, 600) {
        assert_ne!(outcome, Some(Fit), "{cut}");
    }
}

#[test]
fn no_prefix_of_unfit_json_is_fit() {
    expect_no_fit_prefix(ONLY_P99, "sync");
    expect_no_fit_prefix(&ONLY_P99.replace("123456789", "\"123456789\""), "sync");
    expect_no_fit_prefix(&format!("{FAST_LINE}{ONLY_P99}"), ": 1");
    let syncs = &JSON[JSON.find("\"sync\" : {").unwrap()..];
    expect_no_fit_prefix(&String::from_iter(syncs.split(' ')), "sync");
    expect(ONLY_P99.trim_end_matches([' ', '}']), [Unfit; 2], "p99 123 ms");
    assert!(summary(ONLY_P99.replace("123456789", "123456,789")).contains("cut off or unreadable"));
}

#[test]
fn no_prefix_of_unfit_text_is_fit() {
    let stalled = TEXT.replace("max=23448", "max=4000.1k");
    expect_no_fit_prefix(&stalled[..stalled.find("sync percentiles").unwrap()], "sync_file_range");
    let uneven = "sync (usec): min=600, max=850000, avg=1650.00, stdev=9500.00\nsync percentiles (usec):\n\
                  | 50.00th=[1400], 99.00th=[4000], 99.90th=[15000], 99.99th=[400000]";
    expect_no_fit_prefix(uneven, "min=");
    expect_no_fit_prefix(&format!("{FAST}{uneven}"), "max=");
    expect_no_fit_prefix("sync percentiles (msec): 99.00th=[4], 99.90th=[2000]", "90th=[");
    expect_no_fit_prefix("write: IOPS=16, BW=1\nsync (nsec): min=90, max=20000, avg=300.00", "min=");
    expect_no_fit_prefix(&format!("{FAST_LINE}{}", FAST_LINE.replace('4', "84")), " is");
    let both = OLD.replace("--fdatasync=1", "--fdatasync=1 --sync=1").replace("iops=25", "iops=4000");
    expect(&both, [CouldNotTell; 2], "lacks the 99th percentile");
}

#[test]
fn no_prefix_of_unfit_metrics_is_fit() {
    let of = |slow, sum| {
        format!("{}{}_sum {sum}\n", scrape("", &[(4_000_000, 1.0), (slow, 40.0)]), metrics::SYNCS)
    };
    expect_no_fit_prefix(&(of(0, 2000) + &of(900, 2036)), "le=\"4.096");
    let commits = histogram("", 900, 200.0).replace(metrics::SYNCS, metrics::COMMITS);
    expect_no_fit_prefix(&(histogram("", 900, 1.0) + &commits), "le=\"0.064");
    expect(histogram("", 900, 100.0).trim_end_matches(['0', '\n']), [Unfit; 2], "900 syncs");
}

#[test]
fn a_cut_count_or_rate_does_not_count_against_the_disk() {
    for (outcome, cut) in prefixes(TEXT, "issued", 40) {
        assert_eq!(outcome, Some(Fit), "{cut}");
    }
    let text = format!("fio --fdatasync=1\n{TEXT}");
    for (outcome, cut) in prefixes(&text, "IOPS=", 60).chain(prefixes(SHORTENED, "iops", 60)) {
        assert_ne!(outcome, Some(Unfit), "{cut}");
    }
}

#[test]
fn a_slow_line_counts_in_any_words() {
    for (line, fitness) in [
        ("99th Percentile of fdatasync was 84000000 ns", Unfit),
        ("99th percentile fsync\nlatency: 84 ms", Unfit),
        ("99th percentile of fsync is 84000 \u{b5}s", Unfit),
        ("99th percentile of the fsync is greater than the suggested value which is 84000000 ns", Unfit),
        ("99th percentile of fsync is 84,5 ms", CouldNotTell),
        ("99th percentile of fsync is null ns", CouldNotTell),
        ("99th percentile of fsync on node 2 is about 0.084 s", CouldNotTell),
        ("fsync p99 (ms): 84", CouldNotTell),
        ("node 2 has 84.000.000 ns as its p99", CouldNotTell),
        ("WARN: 99th percentile of the fsync exceeds the limit", CouldNotTell),
        ("99th percentile of the fsync is within the recommended threshold: - 20 ms", Fit),
        ("The 99th percentile of fsync is below 10 ms, and that of commits should be below 25ms", Fit),
        ("fsync_duration_seconds:histogram_quantile{quantile=\"0.99\"} 0.25", CouldNotTell),
        ("node2 fsync 99.00th: 184 ms", CouldNotTell),
        ("10:42:01,fsync_p99,184ms", CouldNotTell),
        ("at p99, fsync blocks for 184 ms", CouldNotTell),
        ("fsync p99 -->184ms", CouldNotTell),
        ("Is this fsync p99 good enough for k3s on Standard_D4s_v3?", Fit),
        ("I ran fio for 60 seconds to get the p99 with --fdatasync=1", Fit),
        ("Sync p99 pasted at 10:42", Fit),
        ("Disk p99 looks fine, heartbeat is 100ms", Fit),
        ("So my fsync p99 is 4.", Fit),
        ("The network has a p99 of 84 ms", Fit),
    ] {
        for text in [format!("{FAST_LINE}{line}"), format!("{line}\n{FAST_LINE}")] {
            assert_eq!(outcomes(&text), [fitness; 2], "{text}");
        }
    }
}

#[test]
fn a_warning_needs_a_result_that_explains_it() {
    let warning =
        "the fsync is greater than the recommended value which is 20 ms, faster disks are recommended";
    for results in [FAST_LINE.replace('4', "12"), OLD.replace("iops=25", "iops=500") + FAST_LINE] {
        expect(&(results + warning), [CouldNotTell; 2], "Left out: a warning");
    }
}

#[test]
fn percentiles_after_a_job_must_be_its_own() {
    expect(&format!("{TEXT}Is 99.00th=[14091] too much?"), [Fit; 2], "");
    expect(&format!("{TEXT}Node 2 has 99.00th=[90000]"), [CouldNotTell; 2], "do not belong together");
}

#[test]
fn a_shortened_copy_does_not_replace_a_result() {
    let short = ONLY_P99.replace("123456789", "4000000");
    let json = format!(r#""jobname": "mytest", "write": {{"runtime": 4947, "total_ios": 911}}, {short}"#);
    expect(&format!("{json}\n{}", TEXT.replace("max=23448", "max=3000k")), [Unfit; 2], "1 job");
    expect(&format!("{short}\n{FAST_LINE}99.9th percentile of fsync is 2000000000 ns"), [Unfit; 2], "2 s");
}

#[test]
fn reads_cut_text_and_rejects_unmarked_or_mixed_utf16() {
    let utf16 =
        |text: &str| Vec::from_iter(format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes));
    assert_eq!(summary(utf16(TEXT).split_last().unwrap().1), summary(TEXT));
    for unmarked in [utf16(TEXT)[2..].to_vec(), [TEXT.as_bytes(), &utf16(OLD)].concat()] {
        let why = judge_bytes(&unmarked, Program::Graven).err().unwrap();
        assert!(why.contains("UTF-16 without a byte order mark"), "{why}");
    }
    let appended = [&utf16(TEXT)[..], OLD.as_bytes()].concat();
    let why = judge_bytes(&appended, Program::Graven).err().unwrap();
    let line = 1 + TEXT.matches('\n').count();
    assert!(why.contains(&format!("line {line}: the text changes from UTF-16 to UTF-8")), "{why}");
    let latin1 = TEXT.bytes().map(|byte| if byte == b' ' { 0xa0 } else { byte });
    assert_eq!(summary(Vec::from_iter(latin1)), summary(TEXT));
    assert_eq!(summary(TEXT.replace('=', "=3D").replace("14091", "14=\r\n091")), summary(TEXT));
}

#[test]
fn reads_the_micro_sign_of_latin1() {
    let latin1 = b"99th percentile of fsync is 350\xb5s\n";
    assert_eq!(summary(latin1), summary("99th percentile of fsync is 350us\n"));
    assert_ne!(summary(latin1), summary("99th percentile of fsync is 350 s\n"));
}

#[test]
fn reads_metrics_from_a_list_of_lines() {
    let list = serde_json::to_string_pretty(&Vec::from_iter(METRICS.lines())).unwrap();
    assert_eq!(summary(list), summary(METRICS));
}
