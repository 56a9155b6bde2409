//! `watch`, `watch-latency` and `watch-get`: the counts and the detected violations.

use serde_json::Value;

use crate::fake::watch::Fault as WatchFault;
use crate::fake::{Fake, Faults};
use crate::{counts, failures, in_parallel, interrupt_load, load, measured, text};

fn expect_counts(document: &Value, expected: &[(&str, u64)]) {
    let found = counts(document);
    let found: Vec<(&str, u64)> = found.iter().map(|(name, count)| (name.as_str(), *count)).collect();
    assert_eq!(found, expected);
}

fn faulty(fault: WatchFault, period: u64) -> Fake {
    Fake::start(Faults { watch: Some((fault, period)), ..Faults::default() })
}

#[test]
fn every_watch_sees_every_event_of_its_key() {
    let fake = Fake::start(Faults::default());
    let shape = ["--streams", "3", "--watchers", "24", "--watched-keys", "6", "--connections", "2"];
    let cases: &[&[&str]] = &[
        &["--clients", "8"],
        &["--clients", "8", "--prev-kv", "--distribution", "zipf"],
        &["--rate", "3000", "--keys", "kubernetes"],
        &["--clients", "8", "--threads", "2", "--value-size", "16-5000"],
    ];
    for case in cases {
        let arguments = [&["watch", "--total", "500"], &shape[..], case].concat();
        let (document, output) = measured(load(&fake, &arguments), 0);
        // Each key has four watches.
        expect_counts(&document, &[("put", 500), ("event", 2000), ("watch", 24)]);
        assert_eq!((failures(&document), &document["results"]["requests"]), (Vec::new(), &2000.into()));
        let stdout = text(&output.stdout);
        let fragment = "24 watchers on 3 streams, 6 watched keys";
        assert!(stdout.contains(fragment) && stdout.contains("| event"), "{fragment} is not in\n{stdout}");
    }
}

#[test]
fn detects_wrong_events() {
    let cases = [
        (WatchFault::Dropped, "a watch missed an event"),
        (WatchFault::Twice, "delivered an event twice"),
        (WatchFault::Late, "delivered an event out of order"),
        (WatchFault::OtherRevision, "is newer than the revision of its response"),
        (WatchFault::NoPrevKv, "has no prev_kv"),
    ];
    in_parallel(cases, |(fault, fragment)| {
        // Seven of the 1,000 events are faulty. None is among the last, where no later event would reveal it.
        let fake = faulty(fault, 130);
        let arguments = ["watch", "--total", "100", "--watchers", "10", "--watched-keys", "1", "--prev-kv"];
        let (document, output) = measured(load(&fake, &arguments), 1);
        let found = failures(&document);
        assert!(
            found.iter().any(|(what, count)| what.contains(fragment) && *count >= 7),
            "{fault:?}: {found:?}"
        );
        let wrong = document["results"]["wrong"].as_u64().unwrap();
        assert!((7..30).contains(&wrong), "{fault:?}: {found:?}");
        let message = text(&output.stderr);
        assert!(message.contains(&format!("{wrong} responses were wrong")), "{message}");
        assert_eq!(document["ending"], "complete");
    });
}

#[test]
fn a_canceled_watch_stops_the_load() {
    let cases = [
        (WatchFault::Canceled, "a watch was canceled: its remaining events were compacted at revision"),
        (WatchFault::StreamEnds, "the server ended a watch stream"),
    ];
    for (fault, fragment) in cases {
        for load_arguments in [&["watch", "--watchers", "20"][..], &["watch-latency", "--rate", "2000"]] {
            let fake = faulty(fault, 100);
            let arguments = [load_arguments, &["--duration", "60s"]].concat();
            let (document, output) = measured(load(&fake, &arguments), 2);
            let message = text(&output.stderr);
            assert!(message.contains("the load ended early: ") && message.contains(fragment), "{message}");
            assert!(document["ending"]["lost"].as_str().unwrap().contains(fragment));
            assert!(document["results"]["requests"].as_u64().unwrap() >= 90);
        }
    }
}

#[test]
fn reports_partial_results_if_the_server_dies() {
    for load_arguments in [
        &["watch"][..],
        &["watch-latency", "--rate", "2000", "--clients", "64"],
        &["watch-get", "--history", "20"],
    ] {
        let fake = Fake::start(Faults { die_after: Some(1000), ..Faults::default() });
        let (document, output) = measured(
            load(&fake, &[load_arguments, &["--duration", "60s", "--connections", "2"]].concat()),
            2,
        );
        assert!(document["ending"]["lost"].as_str().unwrap().starts_with("connection lost"));
        let message = text(&output.stderr);
        assert!(message.contains("the load ended early: connection lost"), "{message}");
        assert!(document["results"]["requests"].as_u64().unwrap() > 500, "{document}");
    }
}

#[test]
fn reports_a_failure_to_write_the_history() {
    let fake = Fake::start(Faults { die_after: Some(5), ..Faults::default() });
    let output = load(&fake, &["watch-get", "--history", "10"]).output().unwrap();
    assert_eq!(output.status.code(), Some(2));
    let message = text(&output.stderr);
    assert!(message.contains("--history: cannot write the events: connection lost"), "{message}");
}

#[test]
fn measures_latency_from_the_put_and_from_its_response() {
    let fake = Fake::start(Faults::default());
    let arguments = ["watch-latency", "--total", "60", "--watchers", "2", "--watched-keys", "2", "--fixed"];
    let arguments = [&arguments[..], &["--rate", "500", "--prev-kv"]].concat();
    let (document, output) = measured(load(&fake, &arguments), 0);
    expect_counts(&document, &[("put", 60), ("event", 60), ("event after answer", 60), ("watch", 2)]);
    assert!(text(&output.stdout).contains("event after answer"));
    let (document, _) = measured(load(&fake, &["watch-latency", "--total", "20"]), 0);
    assert_eq!(document["load"]["rate"], 100.0, "the default rate");
}

/// A one-second stall delays the events of all puts that are due during it.
#[test]
fn a_stall_shows_in_the_events() {
    let fake = Fake::start(Faults { stall_after: Some(10), ..Faults::default() });
    let (document, _) =
        measured(load(&fake, &["watch-latency", "--rate", "500", "--fixed", "--total", "100"]), 0);
    let p90 = document["results"]["latency"]["p90_us"].as_f64().unwrap();
    assert!(p90 > 500_000.0, "{p90}");
}

#[test]
fn reads_continue_while_watches_idle_or_catch_up() {
    let fake = Fake::start(Faults::default());
    let shared = ["watch-get", "--total", "400", "--watchers", "12", "--streams", "4"];
    let shared = [&shared[..], &["--clients", "4", "--connections", "2"]].concat();
    let reads = ["--serializable", "--fill", "--key-space", "50"];
    let (document, _) = measured(load(&fake, &[&shared[..], &reads].concat()), 0);
    expect_counts(&document, &[("range", 400), ("watch", 12)]);
    assert_eq!(document["results"]["requests"], 400);
    let (document, output) =
        measured(load(&fake, &[&shared[..], &["--history", "250", "--watched-keys", "3"]].concat()), 0);
    let found = counts(&document);
    assert_eq!((found[0].1, found[1].0.as_str(), found[2].1), (400, "catch up", 12));
    assert!(text(&output.stdout).contains("250 events behind"), "{}", text(&output.stdout));
    assert_eq!(failures(&document), []);
}

#[test]
fn detects_wrong_events_during_catch_up() {
    let cases = [
        (WatchFault::Dropped, "skipped an event"),
        (WatchFault::Twice, "delivered an event twice"),
        (WatchFault::Late, "or out of order while catching up"),
        (WatchFault::OtherRevision, "a put that this load did not send"),
    ];
    in_parallel(cases, |(fault, fragment)| {
        let fake = faulty(fault, 49);
        let arguments = ["watch-get", "--history", "120", "--watchers", "2", "--watched-keys", "2"];
        let (document, _) =
            measured(load(&fake, &[&arguments[..], &["--total", "200", "--streams", "2"]].concat()), 1);
        let found = failures(&document);
        assert!(found.iter().any(|(what, _)| what.contains(fragment)), "{fault:?}: {found:?}");
    });
}

#[test]
fn ctrl_c_prints_partial_results() {
    let fake = Fake::start(Faults::default());
    for load_arguments in ["watch", "watch-latency", "watch-get"] {
        let before = fake.request_count();
        let (stdout, _) = interrupt_load(&fake, &[load_arguments, "--duration", "10m"], || {
            fake.request_count() >= before + 20
        });
        assert!(stdout.contains("failures: none"), "{stdout}");
    }
}
