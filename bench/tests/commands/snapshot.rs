//! `snapshot`: counts valid snapshots, detects corrupt ones, and runs puts concurrently.

use crate::fake::snapshot::{Fault as SnapshotFault, SNAPSHOT_BYTES};
use crate::fake::{Fake, Faults};
use crate::{counts, failures, golden, load, measured, rejected, text};

#[test]
fn snapshots_are_read_to_the_end_and_counted() {
    let fake = Fake::start(Faults::default());
    let arguments = ["snapshot", "--streams", "3", "--total", "20"];
    let (document, output) = measured(load(&fake, &arguments), 0);
    assert_eq!((&document["results"]["requests"], failures(&document)), (&20.into(), Vec::new()));
    let bytes = 20 * (SNAPSHOT_BYTES as u64 + 32);
    assert_eq!(document["results"]["streamed"]["bytes"], bytes);
    let stdout = text(&output.stdout);
    for fragment in
        ["| snapshot", "| first byte of one", "streamed: ", "of CPU per snapshot", "failures: none"]
    {
        assert!(stdout.contains(fragment), "{fragment} is not in\n{stdout}");
    }
}

#[test]
fn detects_corrupt_snapshots() {
    for (fault, fragment) in [
        (SnapshotFault::Flip, "its SHA-256 does not match the received bytes"),
        (SnapshotFault::Gap, "remaining_bytes does not match the received bytes"),
        (SnapshotFault::NoHash, "it ended without the SHA-256"),
    ] {
        let fake = Fake::start(Faults { snapshot: Some(fault), ..Faults::default() });
        let (document, output) = measured(load(&fake, &["snapshot", "--total", "10"]), 1);
        let found = failures(&document);
        assert!(found.len() == 1 && found[0].0.contains(fragment), "{fault:?}: {found:?}");
        assert_eq!((&document["results"]["wrong"], &document["results"]["requests"]), (&5.into(), &5.into()));
        assert!(text(&output.stderr).contains("5 responses were wrong"));
    }
}

#[test]
fn rejects_a_server_without_snapshots() {
    let fake = Fake::start(Faults { snapshot: Some(SnapshotFault::Unknown), ..Faults::default() });
    let message = rejected(&["snapshot", "--endpoints", &fake.address.to_string()]);
    assert!(message.contains("does not support snapshots"), "{message}");
}

mod timed {
    use super::*;

    /// The load must be running in both phases, which the clock ends.
    #[test]
    #[ignore = "timed: run by .ci/run timed"]
    fn reports_puts_before_and_during_snapshots() {
        let fake = Fake::start(Faults::default());
        let pid = std::process::id().to_string();
        let arguments = ["snapshot", "--puts", "500", "--alone", "1s", "--duration", "2s", "--pid", &pid];
        let (document, _) = measured(load(&fake, &arguments), 0);
        assert_eq!(golden::fields(&document), golden::expected("snapshot-1"));
        let (names, counts): (Vec<_>, Vec<_>) = counts(&document).into_iter().unzip();
        assert_eq!(names, ["snapshot", "first byte of one", "put alone", "put beside snapshots"]);
        // About 500 puts are due in each phase.
        assert!(
            (850..1150).contains(&(counts[2] + counts[3])) && counts[2].min(counts[3]) >= 100,
            "{counts:?}"
        );
        assert_eq!(document["results"]["requests"], counts[0], "throughput counts only the snapshots");
    }
}
