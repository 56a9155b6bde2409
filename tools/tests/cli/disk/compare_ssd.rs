//! `graven-disk compare` on reports of `graven-bench ssd`.

use std::fs;

use serde_json::{Value, json};
use tempfile::TempDir;

use super::compare::compared;
use super::saved::{file, written};
use super::{assert_rejected, disk};

/// A drive on which the store commits `mib` MiB a second, and reads a hundred times as many keys.
fn drive(model: &str, mib: u64) -> Value {
    json!({
        "format": "graven-bench", "version": 1, "kind": "ssd", "ending": "complete",
        "setup": {"drives": [{"name": "nvme0n1", "model": model}], "stack": "ext4 on nvme0n1"},
        "ceilings": [{"load": "durable_write", "block_bytes": 1 << 20, "depth": 1, "bytes_per_second": mib << 21,
                      "seconds": 2}],
        "rows": [
            {"load": "commit", "value_bytes": 65_536, "bytes_per_second": 1},
            {"load": "commit", "value_bytes": 65_536, "best": true, "bytes_per_second": mib << 20,
             "share_of_ceiling": 0.914, "limit": "device_bytes", "seconds": 9},
            {"load": "read", "value_bytes": 4_096, "best": true, "threads": 1, "keys_per_call": 16, "seconds": 9,
             "operations_per_second": mib * 100, "bytes_per_second": mib * 409_600, "limit": "device_reads"},
        ],
    })
}

#[test]
fn lays_drives_side_by_side() {
    let mut fast = drive("Fast", 300);
    let more = json!({"load": "commit", "value_bytes": 256, "best": true, "bytes_per_second": 1 << 20});
    fast["rows"].as_array_mut().unwrap().push(more);
    fast["remarks"] = json!(["A <remark>\u{1b}[2J."]);
    let (text, page) = compared(&drive("Slow <b>", 100), &fast);
    for row in [
        "| commits of 256 B | not measured | 1 MiB/s |",
        "| commits of 64 KiB | 100 MiB/s | 300 MiB/s * | | - share of the ceiling | 91 % | 91 % |",
        "| - limit | the device's bytes | the device's bytes |",
        "| reads of 4 KiB | 10,000 keys/s | 30,000 keys/s * |",
        "| device: durable writes of 1 MiB, depth 1 | 200 MiB/s | 600 MiB/s * |",
        "a: ext4 on nvme0n1, Slow <b>",
        r"b: A <remark>\u{1b}[2J.",
    ] {
        assert!(text.contains(row), "{row} in {text}");
    }
    for part in
        ["b has the fastest commits of 64", "a: Slow &lt;b&gt;, b: Fast", "b: A &lt;remark&gt;", "<svg"]
    {
        assert!(page.contains(part), "{part}");
    }
    assert!(!page.contains("<b>"));
}

#[test]
fn a_drive_gets_no_star_that_something_else_has_earned() {
    for (of_fast, field, value, reason) in [
        (
            true,
            "too_short_for_cache",
            json!(true),
            "b: The run may have been too short to leave the drive's cache",
        ),
        (true, "loses_writes", json!(true), "b can lose acknowledged writes, so it is not ranked"),
        (true, "ending", json!("failed"), "b failed, so it is not ranked"),
        (true, "settings", json!({"stores": 4}), "(a: no --stores or --threads; b: --stores 4)"),
        (
            false,
            "rows",
            json!([{"load": "commit", "value_bytes": 65_536, "best": true, "bytes_per_second": 9, "limit": "cpu",
                    "seconds": 9}]),
            "Where the CPU or a cgroup is the limit",
        ),
    ] {
        let mut drives = [drive("Slow", 100), drive("Fast", 300)];
        drives[usize::from(of_fast)][field] = value;
        let (text, page) = compared(&drives[0], &drives[1]);
        assert!(text.contains("| 300 MiB/s |") && text.contains(reason), "{field}: {text}");
        assert!(page.contains("No drive is clearly the fastest"), "{field}");
    }
}

#[test]
fn reads_from_a_cache_and_very_short_measurements_get_no_star() {
    let mut fast = drive("Fast", 300);
    fast["may_read_a_cache"] = json!(true);
    fast["ceilings"][0]["seconds"] = json!(0.01);
    let (text, _) = compared(&drive("Slow", 100), &fast);
    for cell in ["| 300 MiB/s * |", "| 30,000 keys/s |", "| 600 MiB/s |"] {
        assert!(text.contains(cell), "{cell} in {text}");
    }
}

#[test]
fn reads_files_as_people_save_them_and_rejects_others() {
    let dir = TempDir::new().unwrap();
    let good = written(&dir, "good.json", &drive("Good", 100));
    let other = dir.path().join("other.json");
    let compare = |bytes: &[u8]| {
        fs::write(&other, bytes).unwrap();
        disk(&["compare"]).args([&good, &other]).output().unwrap()
    };
    let text = serde_json::to_string_pretty(&drive("Disque \u{e9}", 100)).unwrap().replace('\n', "\r\n");
    let marked = format!("\u{feff}{text}");
    let utf16 = Vec::from_iter(marked.encode_utf16().flat_map(u16::to_le_bytes));
    for bytes in [marked.as_bytes(), &utf16] {
        let output = compare(bytes);
        assert!(String::from_utf8_lossy(&output.stdout).contains("Disque \u{e9}"), "{output:?}");
    }
    let with = |field: &str, value: Value| {
        let mut report = drive("Other", 100);
        report[field] = value;
        report.to_string().into_bytes()
    };
    for (bytes, expected) in [
        (
            fs::read(file("endure-2", "json")).unwrap(),
            "the first is a report of graven-bench ssd, and the second of",
        ),
        (text.as_bytes()[..text.len() - 9].to_vec(), "other.json is a corrupt report: EOF"),
        (with("rows", json!(7)), "other.json is a corrupt report"),
        (with("kind", json!("load")), "other.json is not a report of a disk"),
        (with("version", json!(99)), "use a newer"),
        (br#"{"format":"graven-bench","version":1,"kind":"ssd"}"#.to_vec(), "other.json has no measurement"),
        (Vec::new(), "other.json is not a report: give a file that graven-disk or graven-bench ssd wrote"),
    ] {
        assert_rejected(&compare(&bytes), expected);
    }
}
