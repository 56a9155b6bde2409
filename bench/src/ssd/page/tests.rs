//! What the page says first.

use super::page;
use crate::measure::Tone;
use crate::ssd::report::{Ceiling, Ending, Limit, Load, Report, Row, Traffic};

fn report() -> Report {
    let mib = |count: u32| f64::from(count << 20);
    let commits = |value_bytes, values, best| Row {
        value_bytes,
        best,
        bytes_per_second: mib(values),
        device: Some(Traffic { written_bytes_per_second: mib(135), ..Traffic::default() }),
        share_of_ceiling: Some(0.9),
        limit: Limit::DeviceBytes,
        ..Row::default()
    };
    let reads =
        Row { load: Load::Read, operations_per_second: 52e3, limit: Limit::Cpu, ..commits(4096, 200, true) };
    Report {
        ending: Ending::Complete,
        ceilings: [4, 150].map(|rate| Ceiling { bytes_per_second: mib(rate), ..Ceiling::default() }).into(),
        rows: vec![commits(256, 20, true), commits(65_536, 105, true), commits(65_536, 110, false), reads],
        ..Report::default()
    }
}

#[test]
fn leads_with_the_rate_the_ceiling_the_share_and_the_limit() {
    let banner = page(&report()).verdict.unwrap();
    assert_eq!(banner.headline, "The store commits 105 MiB/s with values of 64 KiB");
    let figures = Vec::from_iter(banner.figures.iter().map(|figure| figure.value.as_str()));
    assert_eq!(figures, ["135 MiB/s", "150 MiB/s", "90 %", "the device's bytes"]);
    assert!(banner.reasons[0].contains("52,000 uncached values of 4 KiB a second"), "{banner:?}");
    assert_eq!(banner.tone, Tone::Plain);
    assert_eq!(page(&Report { loses_writes: true, ..report() }).verdict.unwrap().tone, Tone::Bad);
}

#[test]
fn the_headline_says_if_several_stores_share_the_rate() {
    let mut report = report();
    report.rows[1].stores = 8;
    assert_eq!(page(&report).verdict.unwrap().headline, "8 stores commit 105 MiB/s with values of 64 KiB");
}

#[test]
fn a_run_within_the_cache_says_so_once_in_the_banner() {
    for remarks in [Vec::new(), vec!["It stayed in the drive's cache.".to_owned()]] {
        let banner = page(&Report { too_short_for_cache: true, remarks, ..report() }).verdict.unwrap();
        assert_eq!(banner.tone, Tone::Warn);
        assert_eq!(banner.reasons.concat().matches("drive's cache").count(), 1);
    }
}

#[test]
fn a_failed_run_leads_with_its_error_and_no_rate() {
    let failed =
        page(&Report { ending: Ending::Failed, error: Some("a <stale> value".to_owned()), ..report() });
    let banner = failed.verdict.as_ref().unwrap();
    assert_eq!(
        (banner.tone, banner.headline.as_str(), banner.figures.len()),
        (Tone::Bad, "The run failed", 0)
    );
    assert!(failed.html().contains("<li>Error: a &lt;stale&gt; value"));
    assert_eq!(page(&Report::default()).sections.len(), 1);
}
