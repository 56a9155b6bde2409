//! The page of `graven-disk endure`, from saved reports.

use serde_json::{Value, json};

use super::saved::{read, shown};

/// Overwrites of 4 KiB at `peak` IOPS for 40 s, and then at 5,000 for 60 s, on a disk without a doubt.
fn overwrites(peak: u64) -> Value {
    let sample = |second: u64| {
        let writes = peak * second.min(40) + 5_000 * second.saturating_sub(40);
        json!({"seconds": second, "writes": writes, "latency_sum_us": writes * 100, "longest_us": 900})
    };
    let mut report = read("endure-fill-2");
    let load = &mut report["endurance"]["loads"][1];
    load["block_bytes"] = json!(4096);
    load["samples"] = (1..=100).map(sample).collect();
    load["level"] =
        json!({"writes_per_second": 5_000, "steady": true, "fall": sample(40), "rounds_from_seconds": 50});
    report["check"]["unknown_durability"] = Value::Null;
    report["check"]["neighbors"] = json!([]);
    report
}

fn between<'a>(page: &'a str, start: &str, end: &str) -> &'a str {
    let rest = &page[page.find(start).expect(start)..];
    &rest[..rest.find(end).expect(end)]
}

fn banner(page: &str) -> &str {
    between(page, "<section class=\"verdict", "</section>")
}

#[test]
fn leads_with_the_drive_and_the_steady_iops() {
    let mut report = overwrites(6_000);
    report["setup"]["drives"] = json!([{"name": "nvme0n1", "model": "<b>SSD"}]);
    report["endurance"]["drive_written_bytes"] = json!([1u64 << 40, 3u64 << 40]);
    report["endurance"]["loads"][0]["samples"][0]["celsius"] = json!(41);
    report["endurance"]["loads"][0]["samples"][9]["celsius"] = json!(70);
    let in_order = [
        "<h1>Sustained writes on &lt;b&gt;SSD",
        "class=\"headline\">5,000 steady IOPS: random 4 KiB, depth 8<",
        "<dd>19.5 MiB/s",
        "<dt>cache or credit",
        " years</dd>",
        "<dt>verdict for Graven, 1,000 nodes",
        ">IOPS</text>",
        ">MiB/s</text>",
        "<figcaption>Percentiles",
        "<figcaption>Latency over time",
        "<figcaption>Random reads",
        "counted 2 TiB",
        "41 degrees Celsius at the start, and at most 70",
        "temperature during the loads",
        "Fit for Graven, 1,000 nodes",
        ">kernel</th>",
    ];
    let (_, page) = shown(&report);
    assert!(in_order.map(|part| page.find(part).expect(part)).is_sorted());

    report["endurance"]["loads"][0]["cache_bytes"] = Value::Null;
    report["endurance"]["loads"][1]["level"]["steady"] = json!(false);
    let (_, page) = shown(&report);
    for part in ["verdict warn", "No steady state; 5,000 IOPS at the end", "<dd>not seen", "<dd>not reached"]
    {
        assert!(banner(&page).contains(part), "{part}");
    }
    assert!(!page.contains(">steady window<") && !page.contains("IOPS &plusmn;"));
}

#[test]
fn the_iops_have_their_own_chart_with_the_window_and_both_edges_of_the_band() {
    // Without a higher peak, the band's upper edge is above every value.
    for (peak, charts) in [(5_000, 1), (90_000, 2)] {
        let (_, page) = shown(&overwrites(peak));
        let section = between(&page, "<section id=\"iops\"", "</section>");
        assert_eq!(section.matches("<figure").count(), charts);
        assert!(section.contains("The steady window lasts 50 s"));
        let chart = between(section, "</figcaption>", "</svg>");
        for part in [">steady window<", ">5,000 IOPS &plusmn;10 %<", ">rounds<", ">seconds<"] {
            assert!(chart.contains(part), "{part} in {chart}");
        }
        assert_eq!(chart.matches("class=\"bound\"").count(), 2);
        assert!(!chart.replace("fill=", "").contains("fill"));
    }
    let mut older = overwrites(6_000);
    older["endurance"]["loads"][1]["level"].as_object_mut().unwrap().remove("rounds_from_seconds");
    assert!(shown(&older).1.contains("The steady window lasts 40 s"));
}

#[test]
fn a_doubt_about_syncs_stands_in_the_banner() {
    assert!(banner(&shown(&overwrites(6_000)).1).contains("verdict plain"));
    for (field, tone, text) in [
        ("unknown_durability", "verdict warn", "Cannot tell whether syncs reach a disk. It is &lt;NFS&gt;."),
        ("lost_writes", "verdict bad", "A power cut can lose acknowledged writes. It is &lt;NFS&gt;."),
    ] {
        let mut report = overwrites(6_000);
        report["check"][field] = json!("It is <NFS>.");
        let (_, page) = shown(&report);
        assert!(banner(&page).contains(tone) && banner(&page).contains(text), "{}", banner(&page));
    }
}

#[test]
fn the_years_are_rounded_and_say_what_they_leave_out() {
    let mut report = overwrites(6_000);
    report["endurance"]["wear"][0]["years"] = json!(62.7);
    let (text, page) = shown(&report);
    for shown in [&text, banner(&page)] {
        assert!(shown.contains("about 60 years") && shown.contains("own write amplification"), "{shown}");
    }
}

#[test]
fn an_older_report_shows_only_the_name_of_a_loop_devices_file() {
    let mut report = overwrites(6_000);
    report["setup"]["stack"] =
        json!("ext4 on loop0 (the file /home/ann (x)/a.img) on xfs on loop1 (the file /home/b) on fuse");
    let (text, page) = shown(&report);
    for shown in [text, page] {
        assert!(shown.contains("loop0 (the file a.img) on xfs on loop1 (the file b) on fuse"), "{shown}");
        assert!(!shown.contains("/home"), "{shown}");
    }
}

#[test]
fn the_banner_says_that_the_page_cache_may_have_taken_the_writes() {
    let mut report = overwrites(6_000);
    report["endurance"]["write_doubt"] = json!("The rates may be those of memory.");
    let (_, page) = shown(&report);
    assert!(banner(&page).contains("The rates may be those of memory."), "{}", banner(&page));
}
