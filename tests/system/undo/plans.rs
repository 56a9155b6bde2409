//! Undo from the cluster's history: conflicts, leases, limits, permissions and output.

use std::fs::File;
use std::io::Read as _;

use rustix::pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt};

use super::*;

#[test]
fn the_plan_changes_nothing_and_its_command_keeps_all_later_changes() {
    let cluster = Fixture::start(&[]);
    cluster.fill("/a/", 0..6, "good");
    cluster.fill("/a/", 6..7, "good");
    let (revision, mut expected) = (cluster.revision(), cluster.keys(0));
    cluster.ctl("del /a/000000 /a/000003");
    cluster.fill("/a/", [3, 4, 5, 7, 8].into_iter(), "bad");
    cluster.ctl("put /a0 outside");
    let undo = format!("undo /a/ --to-revision {revision}");
    let (as_of, parts) =
        (cluster.revision(), ["3 to create", "3 to revert", "2 to delete", "delete    /a/000007"]);
    let plan = cluster.expect(&undo, 0, &parts);
    assert_eq!(cluster.revision(), as_of);

    // Between the plan and its command, keys are created, created and deleted, updated, and deleted.
    cluster.fill("/a/", [0, 1, 3, 8].into_iter(), "later");
    cluster.ctl("del /a/000001");
    cluster.ctl("del /a/000004");
    let later = cluster.keys(0);
    for key in [0, 1, 3, 4, 8].map(|number| key("/a/", number)).into_iter().chain(["/a0".into()]) {
        expected.remove(&key);
        expected.extend(later.get(&key).map(|value| (key, value.clone())));
    }
    for _ in 0..2 {
        let (text, code) = paste(&plan);
        let conflicts: Vec<_> =
            text.lines().filter_map(|line| line.strip_prefix("conflict  /a/00000")).collect();
        assert_eq!((code, conflicts), (INCOMPLETE, vec!["0", "1", "3", "4", "8"]), "{text}");
        assert_eq!(cluster.keys(0), expected);
    }
    // A new plan covers those changes too. And an undo can be undone.
    cluster.expect(&format!("{undo} --yes"), 0, &["the prefix is as it was"]);
    cluster.ctl(&format!("undo /a/ --to-revision {as_of} --yes"));
    assert_eq!(cluster.keys(0), cluster.keys(as_of));
}

/// A Kubernetes informer resumes after the last revision that it has seen, even if that revision had more events.
#[test]
fn each_key_gets_a_revision_of_its_own() {
    let cluster = Fixture::start(&[]);
    cluster.fill("/a/", 0..200, "good");
    let revision = cluster.revision();
    cluster.ctl("del /a/ /a/000100");
    cluster.fill("/a/", 100..300, "bad");
    let before = cluster.revision();
    let parts = ["100 created", "100 reverted", "100 deleted"];
    cluster.expect(&format!("undo /a/ --to-revision {revision} --yes"), 0, &parts);
    assert_eq!(cluster.revision(), before + 300);
}

#[test]
fn says_what_becomes_of_leases() {
    let cluster = Fixture::start(&[]);
    let [alive, gone] = [cluster.grant(), cluster.grant()];
    cluster.ctl(&format!("put /a/alive 1 --lease {alive}"));
    cluster.ctl(&format!("put /a/gone 2 --lease {gone}"));
    let (revision, mut expected) = (cluster.revision(), cluster.keys(0));
    cluster.ctl("put /a/alive 1");
    cluster.ctl(&format!("put /a/new 3 --lease {alive}"));
    cluster.ctl(&format!("lease revoke {gone}"));
    let undo = format!("undo /a/ --to-revision {revision} --yes");
    cluster.expect(&undo, INCOMPLETE, &["expired   /a/gone", "1 of these: attached", "1 of these: taken"]);
    expected.remove(&b"/a/gone"[..]);
    assert_eq!(cluster.keys(0), expected);
    cluster.expect(&format!("{undo} --expired-leases detach"), 0, &["1 of these: without"]);
    expected.insert("/a/gone".into(), ("2".into(), 0));
    assert_eq!(cluster.keys(0), expected);
    cluster.expect(&format!("{undo} --expired-leases detach"), 0, &["nothing to write"]);
}

#[test]
fn bad_input_changes_nothing() {
    let cluster = Fixture::start(&[]);
    (0..3).for_each(|number| cluster.fill("/a/", number..number + 1, "value"));
    cluster.ctl("compaction 3");
    for (line, code, message) in [
        ("--to-revision 3", 128, "one prefix"),
        ("/a/", 128, "give one of"),
        ("/a/ --to-revision 3 --to-time 2020-01-01T00:00:00Z", 128, "give one of"),
        ("/a/ --to-revision 0", 128, "at least 1"),
        ("/a/ --to-time 14:05", 128, "--to-time"),
        ("--to-revision 3 ", 128, "all keys"),
        ("/a/ --to-revision 3 --expired-leases keep", 128, "skip or detach"),
        ("/a/ --to-revision 3 --history h", 128, "needs --backup-url"),
        ("/a/ --to-revision 3 --backup-url=", 128, "needs --backup-url"),
        ("/a/ --to-revision 3 -w table", 4, "not supported"),
        ("/a/ --to-revision 2", 1, "revision 2 is compacted"),
        ("/a/ --to-revision 5", 1, "after the plan's revision"),
        ("/a/ --to-revision 3 --as-of 5", 1, "only at revision 4"),
    ] {
        cluster.expect(&format!("undo --yes {line}"), code, &[message]);
    }
    cluster.expect("changes /a/", 128, &["--since"]);
    cluster.expect("changes /a/ --since 5", 1, &["only at revision 4"]);
    cluster.expect(
        "changes /a/ --since 1",
        INCOMPLETE,
        &["before revision 3 are compacted", "000001", "000002"],
    );
    assert_eq!(cluster.revision(), 4);
}

#[test]
fn changes_ends_at_the_current_revision_and_folds_large_ones() {
    let cluster = Fixture::start(&[]);
    cluster.fill("/a/", 0..30, "value");
    cluster.ctl("del /a/ --prefix");
    cluster.ctl("put /b outside");
    let text =
        cluster.expect("changes /a/ --since 2", 0, &["deleted  /a/000009", "deleted  ... and 20 more"]);
    assert_eq!(text.lines().count(), 12, "{text}");
    assert_eq!(cluster.ctl("changes /a/ --since 0 --all").lines().count(), 61);
    assert_eq!(cluster.ctl("changes /a/ --since 0 -w json").lines().count(), 60);
    assert_eq!(cluster.ctl("changes /a/ --since 3") + &cluster.ctl("changes /a/ --since 4"), "");
    if !harness::test_support::is_graven() {
        cluster.expect("changes /a/ --since 1m", 1, &["does not record the times"]);
        cluster.expect("undo /a/ --to-time 2020-01-01T00:00:00Z", 1, &["does not record the times"]);
    }
}

#[test]
fn draws_a_progress_bar_only_on_a_terminal() {
    let cluster = Fixture::start(&[]);
    cluster.fill("/a/", 0..3, "value");
    let terminal = openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC).unwrap();
    grantpt(&terminal).and_then(|()| unlockpt(&terminal)).unwrap();
    let side =
        File::options().write(true).open(ptsname(&terminal, Vec::new()).unwrap().to_str().unwrap()).unwrap();
    let mut child =
        cluster.command("undo /a/ --to-revision 1 --yes").stdout(Stdio::null()).stderr(side).spawn().unwrap();
    let mut shown = Vec::new();
    // This fails once the other side is closed.
    _ = File::from(terminal).read_to_end(&mut shown);
    let shown = String::from_utf8(shown).unwrap();
    assert!(
        child.wait().unwrap().success() && shown.contains("0 of 3 keys") && shown.ends_with("\r\x1b[K"),
        "{shown:?}"
    );
    assert!(!cluster.expect("undo /a/ --to-revision 2 --yes", 0, &["3 created"]).contains('\r'));
}

mod long {
    use super::*;

    #[test]
    #[ignore = "long: run by .ci/run long"]
    fn reports_changes_and_revoked_leases_that_come_between_its_plan_and_its_writes() {
        for expired_leases in ["skip", "detach"] {
            let (cluster, count) = (Fixture::start(&[]), 4000);
            let lease = cluster.grant();
            cluster.fill("/a/", 0..count, "good");
            cluster.ctl(&format!("put /a/leased value --lease {lease}"));
            let (revision, mut expected) = (cluster.revision(), cluster.keys(0));
            cluster.ctl("del /a/ --prefix");
            let running = cluster
                .begin(&format!("undo /a/ --to-revision {revision} --expired-leases={expired_leases}"));
            cluster.fill("/a/", [count - 1, count].into_iter(), "later");
            cluster.fill("/a/", count - 2..count - 1, "good");
            cluster.ctl(&format!("lease revoke {lease}"));
            let (lines, code) = running.finish();

            let conflicts = [count - 1, count].map(|number| key("/a/", number));
            assert_eq!((code, keys_with("conflict", &lines)), (INCOMPLETE, conflicts.to_vec()));
            expected.extend([count - 1, count].map(|n| (key("/a/", n), (format!("later {n}").into(), 0))));
            expected.remove(&b"/a/leased"[..]);
            match expired_leases {
                "skip" => assert_eq!(keys_with("expired", &lines), ["/a/leased"]),
                _ => _ = expected.insert("/a/leased".into(), ("value".into(), 0)),
            }
            assert!(cluster.keys(0) == expected);
        }
    }

    #[test]
    #[ignore = "long: run by .ci/run long"]
    fn stays_within_the_limits_of_the_member() {
        for operations in [1, 9] {
            let cluster =
                Fixture::start(&[&format!("--max-txn-ops={operations}"), "--max-request-bytes=4000"]);
            for number in 0..20 {
                cluster.fill("/a/", number..number + 1, &"v".repeat(number * 150));
            }
            let expected = cluster.keys(0);
            // It fits a put, but not with the key two more times.
            let long = format!("/a/{}", "k".repeat(2000));
            cluster.ctl(&format!("put {long} v"));
            let revision = cluster.revision();
            cluster.ctl("del /a/ --prefix");
            let undo = format!("undo /a/ --to-revision {revision} --yes --max-recv-bytes 8000");
            cluster.expect(&undo, INCOMPLETE, &[&format!("too_large {long}"), "20 created"]);
            assert_eq!(cluster.keys(0), expected);
        }
    }

    #[test]
    #[ignore = "long: run by .ci/run long"]
    fn needs_the_permissions_for_the_whole_prefix_and_prints_no_password() {
        let cluster = Fixture::start(&["--bcrypt-cost=4"]);
        cluster.fill("/a/", 0..200, "good");
        let revision = cluster.revision();
        cluster.ctl("del /a/ --prefix");
        let setup = "user add root:r,user grant-role root root,user add ann:secret,role add app,user grant-role ann app,\
        role grant-permission app read /a/ --prefix,role grant-permission app readwrite /a/ /a/000150,auth enable";
        setup.split(',').for_each(|line| _ = cluster.ctl(line));
        let flags = format!("--to-revision {revision} --user ann:secret");
        assert!(
            !cluster.expect(&format!("undo /a/ {flags}"), 0, &["--user=ann ", "180 more"]).contains("secret")
        );
        cluster.expect(&format!("undo / {flags}"), 1, &["permission denied"]);
        cluster.expect("changes / --since 1 --user ann:secret", 1, &["permission denied"]);
        cluster.expect(&format!("undo /a/ {flags} --yes"), 1, &["permission denied"]);
        assert_eq!(cluster.ctl("get /a/ --prefix --user root:r"), "");
        cluster.ctl("role grant-permission app readwrite /a/ --prefix --user root:r");
        cluster.expect(&format!("undo /a/ {flags} --yes"), 0, &["200 created"]);
    }

    #[test]
    #[ignore = "long: run by .ci/run long"]
    fn odd_prefixes_survive_the_terminal_and_the_shell() {
        let cluster = Fixture::start(&[]);
        for prefix in ["-x", "it's$HOME;`id`", "\x1b[2J\u{9b}\n'\\", ""] {
            cluster.fill(prefix, 0..1, "good");
            let (revision, expected) = (cluster.revision(), cluster.keys(0));
            cluster.fill(prefix, 0..2, "bad");
            let plan = cluster.ctl(&format!("undo --to-revision {revision} -- {prefix}"));
            let changes = cluster.expect(
                &format!("changes --since {revision} -- {prefix}"),
                0,
                &["updated", "created"],
            );
            assert!(!(changes + &plan).contains(['\x1b', '\u{9b}']));
            assert_eq!((paste(&plan).1, cluster.keys(0)), (0, expected), "{plan}");
        }
    }

    #[test]
    #[ignore = "long: run by .ci/run long"]
    fn leaves_out_a_key_whose_lease_has_keys_of_another_user() {
        let cluster = Fixture::start(&["--bcrypt-cost=4"]);
        let [own, shared] = [cluster.grant(), cluster.grant()];
        cluster.fill("/a/", 0..3, "good");
        for (key, lease) in [("/a/000000-own", &own), ("/a/000001-shared", &shared), ("/b", &shared)] {
            cluster.ctl(&format!("put {key} good --lease {lease}"));
        }
        let revision = cluster.revision();
        cluster.ctl("del /a/ --prefix");
        let setup = "user add root:r,user grant-role root root,user add ann:a,role add app,user grant-role ann app,\
        role grant-permission app readwrite /a/ --prefix,auth enable";
        setup.split(',').for_each(|line| _ = cluster.ctl(line));
        let undo = format!("undo /a/ --to-revision {revision} --as-of {} --yes", revision + 1);
        cluster.expect(
            &format!("{undo} --user ann:a"),
            INCOMPLETE,
            &["denied    /a/000001-shared", "4 created"],
        );
        cluster.expect(&format!("{undo} --user root:r"), 0, &["1 created"]);
    }
}
