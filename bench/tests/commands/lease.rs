//! `lease`: grants, keep-alives and revokes, the detected violations and the cleanup.

use crate::fake::lease::Fault as LeaseFault;
use crate::fake::{Fake, Faults};
use crate::{counts, failures, interrupt_load, load, measured, text};

#[test]
fn leases_are_granted_kept_alive_and_revoked() {
    let fake = Fake::start(Faults::default());
    let arguments =
        ["lease", "--keep-alives", "5", "--keys-per-lease", "2", "--clients", "20", "--connections", "3"];
    let arguments = [&arguments[..], &["--total", "2005"]].concat();
    let (document, output) = measured(load(&fake, &arguments), 0);
    assert_eq!(document["results"]["requests"], 2005);
    assert_eq!(failures(&document), []);
    // Each lease takes one grant, two puts, five keep-alives and one revoke.
    let (names, counts): (Vec<_>, Vec<_>) = counts(&document).into_iter().unzip();
    assert_eq!(names, ["grant", "keep-alive", "revoke", "put"]);
    let [grants, keep_alives, revokes, puts] = [0, 1, 2, 3].map(|at| counts[at]);
    assert_eq!(grants + keep_alives + revokes + puts, 2005);
    assert!((223..=243).contains(&grants) && (203..=223).contains(&revokes), "{grants} {revokes}");
    assert!(keep_alives.abs_diff(5 * grants) <= 100 && puts.abs_diff(2 * grants) <= 40);
    let stdout = text(&output.stdout);
    for fragment in
        ["TTL 60 s, kept alive 5 times, 2 keys per lease", "leases revoked at the end of the load"]
    {
        assert!(stdout.contains(fragment), "{fragment} is not in\n{stdout}");
    }
    let (left, granted) = fake.leases();
    assert!(left == 0 && granted >= grants, "{left} of {granted} leases are left");
    assert_eq!(fake.keys().len(), 0, "a revoke deletes the attached keys");
}

#[test]
fn runs_in_an_open_loop() {
    let fake = Fake::start(Faults::default());
    let arguments = ["lease", "--rate", "2000", "--total", "1000", "--connections", "2", "--ttl", "5"];
    let (document, _) = measured(load(&fake, &arguments), 0);
    assert_eq!((&document["results"]["requests"], failures(&document)), (&1000.into(), Vec::new()));
    assert_eq!(fake.leases().0, 0);
}

#[test]
fn detects_wrong_lease_responses() {
    let cases = [
        (LeaseFault::OtherId, "granted with a different ID"),
        (LeaseFault::ShortGrant, "granted with a shorter TTL"),
        (LeaseFault::OtherTtl, "a keep-alive returned a different TTL"),
        (LeaseFault::OtherLease, "is for a different lease"),
        (LeaseFault::Expired, "a lease expired before its TTL"),
    ];
    for (fault, fragment) in cases {
        // An odd period, so that the fault hits both grants and other requests.
        let fake = Fake::start(Faults { lease: Some((fault, 7)), ..Faults::default() });
        let arguments = ["lease", "--keep-alives", "3", "--clients", "8", "--connections", "2"];
        let arguments = [&arguments[..], &["--total", "1000"]].concat();
        let (document, output) = measured(load(&fake, &arguments), 1);
        let wrong = document["results"]["wrong"].as_u64().unwrap();
        let found = failures(&document);
        assert!(wrong >= 5 && found.len() == 1 && found[0].0.contains(fragment), "{fault:?}: {found:?}");
        assert_eq!(found[0].1, wrong);
        let message = text(&output.stderr);
        assert!(message.contains(&format!("{wrong} responses were wrong")), "{message}");
        assert_eq!(fake.leases().0, 0, "{fault:?}");
    }
}

#[test]
fn reopens_a_closed_keep_alive_stream() {
    let fake = Fake::start(Faults { lease: Some((LeaseFault::StreamEnds, 50)), ..Faults::default() });
    let arguments = ["lease", "--clients", "4", "--connections", "2", "--total", "1000"];
    let (document, _) = measured(load(&fake, &arguments), 1);
    let found = failures(&document);
    assert!(found.len() == 1 && found[0].0.contains("closed the keep-alive stream"), "{found:?}");
    let requests = document["results"]["requests"].as_u64().unwrap();
    assert!(requests + found[0].1 == 1000 && found[0].1 < 100, "{requests} and {found:?}");
    assert_eq!(fake.leases().0, 0);
}

#[test]
fn a_revocation_that_times_out_is_no_early_expiry() {
    let fake = Fake::start(Faults { lease: Some((LeaseFault::RevokeTimesOut, 5)), ..Faults::default() });
    let (document, _) =
        measured(load(&fake, &["lease", "--keep-alives", "1", "--clients", "4", "--total", "300"]), 1);
    let found = failures(&document);
    assert!(found.len() == 1 && found[0].0.contains("timed out"), "{found:?}");
    assert_eq!((document["results"]["wrong"].as_u64(), fake.leases().0), (Some(0), 0));
}

/// All granted leases are revoked even if the load is interrupted.
#[test]
fn ctrl_c_revokes_all_leases() {
    let fake = Fake::start(Faults::default());
    let arguments =
        ["lease", "--duration", "10m", "--clients", "60", "--connections", "3", "--keep-alives", "1000000"];
    let (stdout, last) = interrupt_load(&fake, &arguments, || fake.leases().0 >= 60);
    assert_eq!(fake.leases(), (0, 60), "{last}{stdout}");
    assert!(stdout.contains("counted: 60 leases revoked at the end of the load"), "{stdout}");
}
