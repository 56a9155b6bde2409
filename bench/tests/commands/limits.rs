//! What a result says about its limit and its compression, and `--find-rate`.

use harness::test_support::Server;

use crate::fake::{Fake, Faults};
use crate::{command, load_line, measured, text};

#[test]
fn reports_the_compression_of_a_real_member() {
    let member = Server::start(&[]).unwrap();
    for (values, expected) in [("pods", 2.0..100.0), ("8000", 0.9..1.1)] {
        // The member publishes the log's counters at its ticks, so the load must last for several.
        let put = [
            "put",
            "--total=50",
            "--rate=50",
            "--clients=1",
            "--warm-up=0",
            "--seed=1",
            "--value-size",
            values,
        ];
        let (document, output) =
            measured(command(&[&put[..], &["--endpoints", &member.endpoint()]].concat()), 0);
        let (activity, shown) = (&document["results"]["member"], text(&output.stdout));
        assert!(expected.contains(&activity["log_compression"].as_f64().unwrap()), "{shown}");
        assert!(activity["sync_seconds"].as_f64().unwrap() > 0.0, "{activity}");
        assert!(shown.contains(" to 1 in the log"), "{shown}");
        assert_eq!(document["server"]["name"], concat!("Graven ", env!("CARGO_PKG_VERSION")));
    }
}

#[test]
fn a_search_fails_if_no_rate_meets_the_bound() {
    let fake = Fake::start(Faults::default());
    let (document, output) = measured(load_line(&fake, "put --find-rate --p99 1ns --duration 50ms"), 1);
    assert!(text(&output.stderr).contains("no rate that was tried has a p99 within"), "{output:?}");
    let steps = document["search"]["steps"].as_array().unwrap();
    assert_eq!(Vec::from_iter(steps.iter().map(|step| &step["rate"])), [1000.0, 500.0]);
}
