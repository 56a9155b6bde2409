//! `snapshot`: counts valid snapshots, detects corrupt ones, and runs puts concurrently.

use crate::fake::snapshot::{Fault as SnapshotFault, SNAPSHOT_BYTES};
use crate::fake::{Fake, Faults};
use crate::{
    counts, failures, load, measured, measured_unless, rejected, retry_if_delayed, sent_nothing, text,
};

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
fn reports_puts_before_and_during_snapshots() {
    retry_if_delayed(|| {
        let fake = Fake::start(Faults::default());
        let arguments = ["snapshot", "--puts", "2000", "--alone", "300ms", "--duration", "700ms"];
        let (document, _) = measured_unless(load(&fake, &arguments), 0, sent_nothing)?;
        let (names, counts): (Vec<_>, Vec<_>) = counts(&document).into_iter().unzip();
        assert_eq!(names, ["snapshot", "first byte of one", "put alone", "put beside snapshots"]);
        // About 600 puts are due before the first snapshot, and 800 after it.
        assert!((1200..1600).contains(&(counts[2] + counts[3])));
        assert_eq!(document["results"]["requests"], counts[0], "throughput counts only the snapshots");
        if counts[2] >= 300 && counts[3] >= 300 { Ok(()) } else { Err(format!("{counts:?}")) }
    });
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
