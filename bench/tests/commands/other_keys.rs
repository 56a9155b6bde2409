//! No load writes among the keys of an application or compacts their history, unless it is told to.

use crate::fake::{Fake, Faults};
use crate::presets::{assert_fails, check};
use crate::{assert_error, command, load_line, measured};

#[test]
fn every_load_that_writes_rejects_the_store_of_kubernetes() {
    let fake = Fake::start(Faults::default());
    fake.put("/registry/namespaces/default");
    for line in [
        "put",
        "txn-put",
        "txn-mixed",
        "mixed",
        "range --fill",
        "lease --keys-per-lease 1",
        "stm --verify",
        "snapshot --puts 10",
        "watch",
        "watch-latency",
        "watch-get --fill",
    ] {
        let output = load_line(&fake, &format!("{line} --keys kubernetes")).output().unwrap();
        assert_error(&output, "the key \"/registry/namespaces/default\" is not from graven-bench");
        assert_eq!(fake.request_count(), 0, "{line}");
    }
    for line in ["range --keys kubernetes", "lease --keys kubernetes", "put", "put --key-size 8"] {
        measured(load_line(&fake, &format!("{line} --total 5")), 0);
    }
    measured(load_line(&fake, "put --keys kubernetes --total 5 --allow-other-keys"), 0);
    assert!(fake.keys().iter().any(|key| key.starts_with(b"/registry/pods/")));
}

#[test]
fn one_other_key_is_found_among_those_of_earlier_loads() {
    for (flags, other) in [
        ("--keys kubernetes", "/registry/pods/namespace-50/pod-0123456789abcdef"),
        ("--key-size 16", "key-7"),
        ("--key-size 8", "00000050/name"),
    ] {
        let fake = Fake::start(Faults::default());
        let line = format!("put {flags} --total 100");
        measured(load_line(&fake, &line), 0);
        measured(load_line(&fake, &format!("{line} --key-space 9")), 0);
        fake.put(other);
        assert_error(&load_line(&fake, &line).output().unwrap(), other);
    }
}

#[test]
fn the_check_reads_beyond_its_first_page() {
    let fake = Fake::start(Faults::default());
    (0..50_001).for_each(|number| fake.put(&format!("key-{number:012}")));
    fake.put("key-of-an-application");
    assert_error(&load_line(&fake, "put --total 1").output().unwrap(), "key-of-an-application");
}

#[test]
fn a_load_that_compacts_or_defragments_rejects_any_other_key() {
    // Before and after the prefixes.
    for other in ["/app/mode", "/registry0"] {
        let fake = Fake::start(Faults::default());
        fake.put(other);
        let output = command(&["kubernetes", "--endpoints", &fake.address.to_string()]).output().unwrap();
        let expected = format!("which has the key \"{other}\"");
        assert_error(&output, &expected);
        for line in ["perf --auto-compact", "datascale --auto-defrag"] {
            assert_fails(&check(&fake.address.to_string(), line), &expected);
        }
        assert_eq!(fake.keys(), [other]);
    }
}
