//! `kubernetes`: the request mix, the detected violations and the cleanup.

use crate::fake::watch::Fault as WatchFault;
use crate::fake::{Fake, Faults};
use crate::{counts, failures, in_parallel, interrupt_load, load, measured, rejected, text};

/// A small cluster at high speed.
const CLUSTER: [&str; 7] = ["kubernetes", "--nodes", "20", "--pods-per-node", "3", "--speed", "150"];

#[test]
fn sends_every_kind_of_request_and_cleans_up() {
    let fake = Fake::start(Faults::default());
    let arguments = ["--duration", "2s", "--compact-every", "300ms", "--page", "7"];
    let (document, output) =
        measured(load(&fake, &[&CLUSTER[..], &arguments, &["--connections", "2"]].concat()), 0);
    assert_eq!(failures(&document), []);
    let found = counts(&document);
    let count = |name: &str| found.iter().find(|(kind, _)| kind == name).unwrap().1;
    for (name, _) in &found {
        assert!(count(name) > 0, "{name}: {found:?}");
    }
    // The 20 nodes renew 2 leases per second in total, times a speed of 150.
    assert!((400..=800).contains(&count("lease renewal")), "{found:?}");
    assert!(count("list page") > count("list") && count("compaction") <= 7, "{found:?}");
    // The watches receive one event for each write.
    let writes = ["lease renewal", "node status", "pod create", "pod update", "pod delete", "event create"];
    assert_eq!(count("watch event"), writes.iter().map(|name| count(name)).sum::<u64>());
    let requests = document["results"]["requests"].as_u64().unwrap();
    let secondary = count("list page") + count("lease grant") + count("watch event");
    assert_eq!(requests + secondary, found.iter().map(|(_, count)| count).sum::<u64>());
    let stdout = text(&output.stdout);
    assert!(stdout.contains("20 nodes, 60 pods, speed 150") && stdout.contains("| all"), "{stdout}");
    assert!(fake.keys().is_empty(), "{} keys are left", fake.keys().len());
    let (left, granted) = fake.leases();
    assert!(left == 0 && granted > 0 && fake.compacted() > 0);
}

/// A compaction is skipped while the previous one is in flight, which cannot happen with a single client.
#[test]
fn compacts_once_per_interval() {
    let fake = Fake::start(Faults::default());
    let arguments = ["--duration", "450ms", "--compact-every", "100ms", "--clients", "1"];
    let (document, _) = measured(load(&fake, &[&CLUSTER[..], &arguments].concat()), 0);
    assert!(counts(&document).contains(&("compaction".to_owned(), 4)), "{:?}", counts(&document));
}

#[test]
fn detects_wrong_responses_and_events() {
    let watch = |fault| Faults { watch: Some((fault, 60)), ..Faults::default() };
    let cases = [
        (watch(WatchFault::Dropped), "a watch missed an event"),
        (watch(WatchFault::Twice), "delivered an event twice"),
        (watch(WatchFault::Late), "or out of order"),
        (watch(WatchFault::OtherRevision), "is newer than the revision of its response"),
        (watch(WatchFault::NoPrevKv), "has the wrong prev_kv"),
        (Faults { hides_key: true, ..Faults::default() }, "found more or fewer objects than existed"),
        (Faults { false_conflict_each: Some(350), ..Faults::default() }, "found an unexpected mod_revision"),
        (Faults { old_revision_each: Some(300), ..Faults::default() }, "stale revision"),
    ];
    in_parallel(cases, |(faults, fragment)| {
        let fake = Fake::start(faults);
        let arguments = [&CLUSTER[..], &["--duration", "1s"]].concat();
        let (document, _) = measured(load(&fake, &arguments), 1);
        let found = failures(&document);
        assert!(found.iter().any(|(what, _)| what.contains(fragment)), "{faults:?}: {found:?}");
        assert!(document["results"]["wrong"].as_u64().unwrap() > 0);
        assert!(fake.keys().len() <= usize::from(faults.hides_key), "{:?}", fake.keys());
    });
}

#[test]
fn counts_rejections_and_continues() {
    let fake = Fake::start(Faults { reject_each: Some(50), ..Faults::default() });
    // A rejection during the setup is fatal.
    let output = load(&fake, &[&CLUSTER[..], &["--duration", "1s"]].concat()).output().unwrap();
    assert_eq!(output.status.code(), Some(2));
    assert!(text(&output.stderr).contains("objects: ResourceExhausted"), "{}", text(&output.stderr));
    let arguments =
        ["kubernetes", "--nodes", "5", "--pods-per-node", "1", "--speed", "200", "--duration", "1s"];
    let (document, _) = measured(load(&fake, &arguments), 1);
    let found = failures(&document);
    assert!(found.len() == 1 && found[0].0.starts_with("ResourceExhausted"), "{found:?}");
    assert_eq!(document["results"]["wrong"], 0);
}

#[test]
fn does_not_touch_existing_keys() {
    let fake = Fake::start(Faults::default());
    measured(load(&fake, &["put", "--keys", "kubernetes", "--total", "50"]), 0);
    let keys = fake.keys();
    let output = load(&fake, &CLUSTER).output().unwrap();
    assert_eq!(output.status.code(), Some(2));
    let message = text(&output.stderr);
    assert!(message.contains("--prefix /registry: ") && message.contains("keys exist already"), "{message}");
    assert_eq!(fake.keys(), keys);
    let elsewhere = ["--prefix", "/elsewhere", "--duration", "300ms", "--allow-other-keys"];
    measured(load(&fake, &[&CLUSTER[..], &elsewhere].concat()), 0);
    assert_eq!(fake.keys(), keys);
}

#[test]
fn reports_a_lost_server() {
    let fake = Fake::start(Faults { die_after: Some(600), ..Faults::default() });
    let (document, output) =
        measured(load(&fake, &[&CLUSTER[..], &["--duration", "60s", "--clients", "256"]].concat()), 2);
    assert!(document["ending"]["lost"].as_str().unwrap().starts_with("connection lost"));
    assert!(text(&output.stderr).contains("the load ended early: connection lost"));
}

#[test]
fn rejects_conflicting_options() {
    let cases: &[(&[&str], &str)] = &[
        (&["kubernetes", "--rate", "5"], "give --speed"),
        (&["kubernetes", "--threads", "2", "--connections", "2"], "--threads cannot be used with kubernetes"),
        (&["kubernetes", "--key-space", "5"], "give --nodes"),
        (&["kubernetes", "--prefix", "registry/"], "must start with /"),
        (
            &["watch", "--streams", "5", "--watchers", "4", "--watched-keys", "1"],
            "some streams would have no watcher",
        ),
        (&["watch", "--watchers", "20", "--watched-keys", "30"], "some keys would have no watcher"),
        (
            &["watch", "--threads", "3", "--connections", "3", "--watched-keys", "2"],
            "each thread needs at least one",
        ),
        (&["watch", "--value-size", "8"], "too small to identify the put"),
        (&["watch-latency", "--key-space", "8"], "give --watched-keys"),
    ];
    for (arguments, fragment) in cases {
        let message = rejected(arguments);
        assert!(message.contains(fragment), "{arguments:?}: {message}");
    }
}

mod long {
    use super::*;

    #[test]
    #[ignore = "long: run by .ci/run long"]
    fn ctrl_c_deletes_all_keys_and_leases() {
        let fake = Fake::start(Faults::default());
        let (stdout, _) =
            interrupt_load(&fake, &[&CLUSTER[..], &["--duration", "10m"]].concat(), || fake.leases().0 > 0);
        assert!(fake.keys().is_empty() && fake.leases().0 == 0, "{:?} {:?}", fake.keys(), fake.leases());
        assert!(stdout.contains("lease renewal"));
    }
}
