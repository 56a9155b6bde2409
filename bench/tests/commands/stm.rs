//! `stm`: conflicting transactions commit without lost updates, and a server that loses updates is detected.

use crate::fake::{Fake, Faults};
use crate::{failures, load, measured, text};

const ISOLATIONS: [&str; 3] = ["serializable-snapshots", "serializable", "repeatable-reads"];

fn count(document: &serde_json::Value, fragment: &str) -> u64 {
    let counts = document["results"]["counts"].as_array().unwrap();
    let found = counts.iter().find(|one| one["what"].as_str().unwrap().starts_with(fragment));
    found.map_or(0, |one| one["count"].as_u64().unwrap())
}

/// Without compares no transaction conflicts, so updates may be lost.
#[test]
fn read_committed_never_conflicts() {
    let fake = Fake::start(Faults::default());
    let arguments = ["stm", "--isolation", "c", "--txn-keyspace", "2", "--total", "300", "--clients", "10"];
    let (document, _) = measured(load(&fake, &[&arguments[..], &["--rate", "3000"]].concat()), 0);
    assert_eq!(document["results"]["requests"], 300);
    assert_eq!((count(&document, "conflicts"), count(&document, "transactions committed")), (0, 300));
    assert!(document["results"]["verified"].is_null());
}

#[test]
fn detects_lost_updates() {
    for isolation in ISOLATIONS {
        let fake = Fake::start(Faults { blind_txn_each: Some(5), ..Faults::default() });
        let arguments =
            ["stm", "--verify", "--isolation", isolation, "--txn-keyspace", "1", "--total", "500"];
        let (document, output) = measured(load(&fake, &[&arguments[..], &["--clients", "20"]].concat()), 1);
        let verified = &document["results"]["verified"];
        assert_eq!(verified["committed"], 500);
        assert!(verified["found"].as_u64().unwrap() < 500, "{verified}");
        let message = text(&output.stderr);
        assert!(
            message.contains("updates were lost") && message.contains("500 increments were committed"),
            "{message}"
        );
    }
}

#[test]
fn detects_false_conflicts() {
    let fake = Fake::start(Faults { false_conflict_each: Some(10), ..Faults::default() });
    let (document, _) = measured(load(&fake, &["stm", "--total", "200"]), 1);
    let found = failures(&document);
    assert!(found.len() == 1 && found[0].0.contains("none of its keys had changed"));
    assert!(document["results"]["wrong"].as_u64().unwrap() > 10);
}

/// A transaction with an unknown outcome does not count as a lost update.
#[test]
fn rejections_are_not_lost_updates() {
    let fake = Fake::start(Faults { reject_each: Some(13), ..Faults::default() });
    // The counter is set and read by single requests, too few to be rejected.
    let arguments = ["stm", "--verify", "--txn-keyspace", "1", "--total", "300", "--clients", "5"];
    let (document, _) = measured(load(&fake, &arguments), 1);
    let verified = &document["results"]["verified"];
    let number = |which: &str| verified[which].as_u64().unwrap();
    let (committed, unknown, found) = (number("committed"), number("unknown"), number("found"));
    assert!(unknown > 0 && (committed..=committed + unknown).contains(&found), "{verified}");
}

mod long {
    use super::*;

    #[test]
    #[ignore = "long: run by .ci/run long"]
    fn conflicting_transactions_lose_no_increment() {
        let fake = Fake::start(Faults::default());
        for isolation in ISOLATIONS {
            let arguments = ["stm", "--verify", "--isolation", isolation, "--total", "500"];
            let few = ["--keys-per-txn", "3", "--txn-keyspace", "6", "--clients", "10", "--connections", "2"];
            let (document, output) = measured(load(&fake, &[&arguments[..], &few].concat()), 0);
            assert_eq!(document["results"]["requests"], 500);
            assert_eq!(failures(&document), []);
            assert!(count(&document, "conflicts") > 50, "{isolation}");
            assert_eq!(count(&document, "transactions committed"), 500);
            let verified = &document["results"]["verified"];
            assert_eq!((&verified["committed"], &verified["found"]), (&1500.into(), &1500.into()));
            let stdout = text(&output.stdout);
            for fragment in
                [isolation, "3 keys each, verified", "the counters add up to 1,500", "of CPU per transaction"]
            {
                assert!(stdout.contains(fragment), "{fragment} is not in\n{stdout}");
            }
        }
    }
}
