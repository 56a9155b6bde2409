//! `graven-disk check --find-nodes`, and its saved reports.

use std::fs;

use harness::test_support::memory_dir;
use serde_json::{Value, json};

use super::compare::compared;
use super::saved::{read, shown};
use super::{assert_rejected, disk, entries};

#[test]
fn memory_carries_no_cluster() {
    let dir = memory_dir();
    let run = |line: &str| disk(&[]).args(line.split(' ')).current_dir(dir.path()).output().unwrap();
    let output = run("check . --allow-tmpfs --find-nodes --seed 17 --duration 1s --json a.json");
    assert_eq!((output.status.code(), entries(dir.path()).len()), (Some(1), 1), "{output:?}");
    for part in ["a margin: none with Graven, none with etcd", "Search 1, seed 17: none with Graven"] {
        assert!(String::from_utf8_lossy(&output.stdout).contains(part), "{part}");
    }
    for part in ["writes up to", "search 1 of 1, etcd, step 1: confirming 50 nodes"] {
        assert!(String::from_utf8_lossy(&output.stderr).contains(part), "{part}");
    }
    assert_eq!(run("report a.json").stdout, output.stdout);
    let report: Value = serde_json::from_slice(&fs::read(dir.path().join("a.json")).unwrap()).unwrap();
    let etcd = &report["node_search"]["etcd"];
    assert_eq!((&etcd["searches"][0]["seed"], &etcd["searches"][0]["steps"]), (&json!(17), &etcd["steps"]));
    for line in ["check . --seed 17", "check . --find-nodes --seed -1"] {
        assert_rejected(&run(line), "--");
    }
}

/// The last step gives the result.
fn search(steps: &[(u32, &str)]) -> Value {
    let step = |(nodes, fitness): &(u32, &str)| {
        json!({"nodes": nodes, "seconds": 8, "confirms": true, "fitness": fitness, "p99_us": 4e4, "longest_us": 9e4,
               "cause": "", "remedy": ""})
    };
    let nodes = steps.last().unwrap().0;
    json!({"seed": 1, "nodes": nodes, "at_least": false, "steps": Vec::from_iter(steps.iter().map(step))})
}

#[test]
fn a_table_that_contradicts_itself_gets_a_remark_also_in_an_older_report() {
    let mut report = read("check-nodes-2");
    report["node_search"]["etcd"] = search(&[(200, "unfit"), (140, "fit"), (70, "fit")]);
    report["node_search"]["graven"] = search(&[(2_400, "fit"), (1_800, "unfit"), (1_200, "fit")]);
    let (text, page) = shown(&report);
    for shown in [&text, &page] {
        assert!(shown.contains("Graven contradict each other: 1,800 nodes were unfit, but 2,400 were fit"));
        assert!(!shown.contains("etcd contradict"));
    }
    assert!(page.contains("<dd>about 1,200 nodes"));
}

#[test]
fn the_page_and_a_comparison_show_the_range_of_the_searches() {
    let searches = [search(&[(260, "fit"), (140, "fit")]), search(&[(120, "unfit"), (50, "fit")])];
    let mut report = read("check-nodes-2");
    report["node_search"]["etcd"] = searches[1].clone();
    report["node_search"]["etcd"]["searches"] = json!(searches);
    let (text, page) = shown(&report);
    assert!(page.contains("<dd>50 to 140 nodes") && page.contains(">search 2<"));
    assert!(text.contains("etcd contradict each other: 120 nodes were unfit, but 260 were fit"), "{text}");
    assert!(compared(&report, &report).0.contains("| nodes, etcd | 50 to 140 nodes |"));
}
