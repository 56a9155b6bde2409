use std::time::{Duration, Instant};

use engine::KeyRange;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

use super::*;

fn record(traffic: &Traffic, (key, end): (&str, &str), client: u32, sums: Sums) {
    let client = Arc::new(pb::ClientName { address: client.to_string(), user: String::new() });
    traffic.record(Sample { key: Arc::new(RequestKey::new(key.as_bytes(), end.as_bytes())), client, sums });
}

fn reads(row: &pb::TrafficRow) -> (&str, u64) {
    (std::str::from_utf8(&row.prefix).unwrap(), row.sums.unwrap().reads)
}

#[test]
fn finds_heavy_hitters_among_a_million_prefixes_and_20000_clients() {
    const RATE: u64 = 200_000;
    let (rng, traffic, sampler) = (&mut ChaCha8Rng::seed_from_u64(1), Traffic::default(), Sampler::new());
    let (start, mut sampled) = (Instant::now(), 0);
    for number in 0..20 * RATE {
        let now_ms = number * 1000 / RATE;
        if let Some(weight) = sampler.sample(start + Duration::from_millis(now_ms)) {
            // The heavy hitters come at regular intervals.
            let (key, client) = match number % 32 {
                0..4 => (format!("/tenant/777/{}/object", rng.random::<u32>()), 7),
                4..6 => ("/tenant/12/lock".to_owned(), 8),
                _ => (
                    format!("/tenant/{}/object", rng.random_range(0..1_000_000)),
                    rng.random_range(0..20_000),
                ),
            };
            record(&traffic, (&key, ""), client, Sums::of_requests(weight, false, 100));
            traffic.collect(now_ms);
            sampled += 1;
        }
    }
    assert!(sampled < 20 * RATE / 200);
    for seconds in [20, 3600] {
        let request = pb::TrafficRequest { seconds, ..pb::TrafficRequest::default() };
        let rows = traffic.report(&request, &Scope::ROOT, 19_999).rows;
        let expected = [("/tenant/", 26), ("/tenant/777/", 4), ("/tenant/12/lock", 2)];
        assert_eq!(rows.len(), expected.len(), "{rows:?}");
        for (row, (prefix, share)) in rows.iter().zip(expected) {
            let ratio = reads(row).1 as f64 / (20 * RATE * share / 32) as f64;
            assert!(reads(row).0 == prefix && (0.8..1.2).contains(&ratio), "{row:?}: {ratio}");
        }
        assert_eq!(rows[1].top_client.as_ref().unwrap().address, "7");
    }
}

#[test]
fn a_sampler_is_exact_up_to_128_requests_a_second_and_unbiased_above() {
    let (sampler, start) = (Sampler::new(), Instant::now());
    let estimate = |second: u64, requests: u32| -> u32 {
        let now = start + Duration::from_secs(second);
        (0..requests).filter_map(|_| sampler.sample(now)).sum()
    };
    let mut busy = 0;
    for second in 0..200 {
        busy += estimate(2 * second, 10_000);
        assert_eq!(estimate(2 * second + 1, 128), 128);
    }
    assert!(busy.abs_diff(2_000_000) < 40_000, "{busy}");
}

#[test]
fn memory_is_bounded_and_sums_are_kept() {
    let traffic = Traffic::default();
    for second in 0..3800 {
        for number in 0..if second < 3670 { 20 } else { 300 } {
            record(&traffic, (&format!("/{second}/{number}"), ""), 0, Sums::of_requests(1, false, 0));
        }
        traffic.collect(second * 1000);
    }
    let kept = lock(&traffic.intervals).each_ref().map(|intervals| intervals.since(0).count());
    assert!(kept[0] <= 64 * SHORT_STEP_SAMPLES && kept[1] <= 12 * LONG_STEP_SAMPLES, "{kept:?}");
    let request = pb::TrafficRequest { seconds: 3600, with_steps: true, ..pb::TrafficRequest::default() };
    let response = traffic.report(&request, &Scope::ROOT, 3_799_000);
    let steps = response.total.unwrap().steps;
    assert_eq!((response.step_ms, response.duration_ms, steps.len()), (60_000, 3_619_000, 61));
    assert!(steps[0].reads.abs_diff(1200) <= 20 && steps[59].reads.abs_diff(18_000) <= 500, "{steps:?}");
}

#[test]
fn a_caller_sees_only_requests_that_lie_within_its_rights() {
    let traffic = Traffic::default();
    for request in [("/a/1", ""), ("/a/", "/a0"), ("/b/1", ""), ("/", "0"), ("/c", ""), ("/c", "/d")] {
        record(&traffic, request, 1, Sums::of_requests(1, false, 0));
    }
    let scope = Scope::new(Some(vec![KeyRange::prefix(b"/a/"), crate::usage::only(b"/c")]));
    let request = pb::TrafficRequest { prefix: "/".into(), depth: 1, ..pb::TrafficRequest::default() };
    let response = traffic.report(&request, &scope, 0);
    assert_eq!(response.rows.iter().map(reads).collect::<Vec<_>>(), [("/a/", 2), ("/c", 1)]);
    let total = response.total.unwrap();
    assert_eq!((reads(&total).1, &total.top_client, &response.rows[0].top_client), (3, &None, &None));
}

mod long {
    use super::*;

    #[test]
    #[ignore = "long: run by .ci/run long"]
    fn memory_is_flat_after_ten_minutes_and_old_steps_still_show_a_prefix() {
        let (traffic, mut kept) = (Traffic::default(), Vec::new());
        for minute in 0..60 {
            for number in 0..2000 {
                let key = format!("/{}/{minute}/{number}", if number % 4 == 0 { "quarter" } else { "rest" });
                record(&traffic, (&key, ""), 0, Sums::of_requests(1, false, 0));
            }
            traffic.collect(minute * 60_000);
            kept.push(lock(&traffic.intervals)[1].since(0).count());
        }
        assert!(kept[10..].iter().all(|count| count.abs_diff(kept[10]) <= LONG_STEP_SAMPLES / 2), "{kept:?}");
        let request = pb::TrafficRequest {
            prefix: "/quarter/".into(),
            seconds: 3600,
            with_steps: true,
            ..Default::default()
        };
        let steps = traffic.report(&request, &Scope::ROOT, 3_599_000).total.unwrap().steps;
        assert!(steps.len() == 60 && steps.iter().all(|step| step.reads.abs_diff(500) <= 40), "{steps:?}");
    }
}
