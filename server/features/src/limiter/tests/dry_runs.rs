//! The estimate of `--dry-run`.

use std::time::Duration;

use server_base::admin_api::gravenpb::LoadFacts;

use super::Cluster;
use crate::limiter::{StoredLimit, dry_run};

fn writes(key: &'static str, writes: u64, bytes_each: u64) -> LoadFacts {
    let client = "app at ::1".to_owned();
    LoadFacts { prefix: key.into(), client, writes, write_bytes: writes * bytes_each, ..LoadFacts::default() }
}

/// For steps of one second.
fn affected(limit: &str, steps: &[Vec<LoadFacts>]) -> Vec<String> {
    let stored = StoredLimit::parse(&format!("graven-limit:{limit},version=1")).unwrap();
    let rows = dry_run(&stored.limit, steps, 1).into_iter();
    rows.map(|row| format!("{} {} of {}", row.prefix.escape_ascii(), row.affected, row.requests)).collect()
}

#[test]
fn a_shared_rate_hits_bystanders_and_a_rate_for_each_child_does_not() {
    let steps = [vec![writes("/c/ci/a", 95, 1000), writes("/c/system/dns", 5, 10), writes("/d/x", 500, 1)]];
    assert_eq!(affected("prefix=/c/,writes=20", &steps), ["/c/ci/ 76 of 95", "/c/system/ 4 of 5"]);
    assert_eq!(affected("each-child=/c/,depth=1,separator=/,writes=20", &steps), ["/c/ci/ 75 of 95"]);
    assert_eq!(affected("each-key=/c/,bytes=100", &steps), ["/c/ci/a 95 of 95"]);
    assert_eq!(affected("client=app,writes=0", &steps).len(), 3);
    for limit in
        ["prefix=/c/,writes=100", "key=/c/ci/,writes=0", "client=other,writes=0", "prefix=/,read-bytes=0"]
    {
        assert!(affected(limit, &steps).is_empty(), "{limit}");
    }
}

#[test]
fn a_large_request_passes_and_its_debt_rejects_the_next_ones() {
    let step = |bytes| vec![writes("/k", 1, bytes)];
    let steps = [step(3500), step(1), Vec::new(), step(1)];
    assert_eq!(affected("key=/k,write-bytes=1000", &steps), ["/k 1 of 3"]);
}

#[test]
fn reads_are_delayed_but_probes_are_not() {
    let read = |key: &'static str| LoadFacts {
        prefix: key.into(),
        reads: 10,
        read_bytes: 1000,
        ..Default::default()
    };
    let steps = [vec![read("/registry/health"), read("/registry/pods/")]];
    assert_eq!(affected("prefix=/registry/,read-bytes=300", &steps), ["/registry/pods/ 7 of 10"]);
}

#[test]
fn the_estimate_is_close_to_what_the_limit_rejects() {
    let limit = "prefix=/a/,write-bytes=30000";
    let (mut cluster, mut rejected) = (Cluster::new(1, &[limit]), 0_u64);
    for _ in 0..1000 {
        rejected += u64::from(cluster.admit(0, &[(b"/a/1", &[0; 996])]).is_err());
        cluster.now += Duration::from_millis(10);
    }
    assert_eq!(affected(limit, &vec![vec![writes("/a/1", 100, 1000)]; 10]), ["/a/1 700 of 1000"]);
    assert!(rejected.abs_diff(700) <= 40, "{rejected}");
}

#[test]
fn many_keys_with_one_write_each_are_one_row() {
    let key = |number| LoadFacts { prefix: format!("/q/{number}").into(), ..writes("", 1, 10) };
    let step = Vec::from_iter((0..39).map(key).chain([writes("/q/system/dns", 1, 10)]));
    assert_eq!(affected("prefix=/q/,writes=10", &[step]), ["/q/ 29 of 39", "/q/system/ 1 of 1"]);
}

#[test]
fn a_steady_load_below_the_rate_passes_although_its_steps_are_uneven() {
    let steps = [40, 30, 50, 35, 45].map(|count| vec![writes("/q/a", count, 10)]);
    assert!(affected("prefix=/q/,writes=45", &steps).is_empty());
    assert!(!affected("prefix=/q/,writes=38", &steps).is_empty());
}
