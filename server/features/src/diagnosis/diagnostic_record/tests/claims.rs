//! A finding claims only what the records show, and its first line has the cause.

use server_base::admin_api::gravenpb::Finding;

use super::*;

/// The code, the short cause and the beginning in steps of each finding.
fn lines(plant: impl Fn(&mut Record, u64)) -> Vec<String> {
    let troubles = diagnose(healthy(), DEFAULT_SINCE, |record| {
        let id = record.0.id;
        plant(record, id);
    });
    troubles
        .iter()
        .map(Trouble::brief)
        .map(|one| format!("{} {} @{}", one.code, one.cause, one.since_ms / 5000))
        .collect()
}

fn miss_the_third(record: &mut Record) {
    record.set("peer_unreachable/3", PAST, |_| 1);
}

#[test]
fn a_partition_is_named_after_it_has_healed() {
    let found = lines(|record, id| match id {
        3 => {
            for series in ["peer_unreachable/1", "peer_unreachable/2", "no_leader", "errors/Put Unavailable"]
            {
                record.set(series, PAST, |_| 1);
            }
        }
        _ => miss_the_third(record),
    });
    assert_eq!(found, ["network-partition m1, m2: the link to the member 3 failed @68"]);
}

#[test]
fn a_leader_that_is_found_again_was_not_elected() {
    let found = |text: &str| lines(|record, _| record.event(100, "election", text)).concat();
    assert_eq!(found("m1 leads"), "");
    assert!(found("m2 leads").starts_with("election "));
    assert_eq!(found(""), "leader-lost m1, m2, m3: the leader was lost @100");
}

#[test]
fn a_frozen_member_is_neither_a_partition_nor_a_stalled_disk() {
    let found = lines(|record, id| match id {
        3 => ["paused", "disk_stall"].into_iter().for_each(|name| record.set(name, 80..81, |_| 60_000_000)),
        _ => miss_the_third(record),
    });
    assert_eq!(found, ["member-paused m3: the process was frozen or got no CPU time for 60 s @68"]);
}

#[test]
fn the_peers_tell_when_an_idle_member_crashed() {
    let found = lines(|record, id| match id {
        3 => {
            record.0.recorded_ms[40..80].fill(0);
            record.event(40, "crash", "");
            record.0.events.last_mut().unwrap().last_ms = 400_000;
            record.event(80, "start", "");
        }
        _ => miss_the_third(record),
    });
    assert!(
        matches!(&found[..], [one] if one.starts_with("member-crashed m3") && one.ends_with("@68")),
        "{found:?}"
    );
}

#[test]
fn an_end_during_a_start_is_no_crash() {
    let found = lines(|record, _| record.event(100, "end", "during its start")).concat();
    assert!(found.starts_with("member-restarted") && !found.contains("killed"), "{found}");
}

#[test]
fn a_restart_hides_no_trouble_that_outlasts_it() {
    let found = lines(|record, _| {
        ["stop", "start"].into_iter().for_each(|kind| record.event(100, kind, ""));
        record.set("cpu_wait", 101..130, |_| 1_000_000);
    });
    assert!(found[1].contains("waited for CPU time for at least 200 ms/s"), "{found:?}");
}

#[test]
fn a_slow_disk_hides_no_change_of_the_clients() {
    for (series, steps) in [("requests/Defragment", PAST), ("watchers", PAST), ("requests/Txn", 68..100)] {
        let found = lines(|record, _| {
            record.set("sync_latency", PAST, |_| 90_000);
            record.set(series, steps.clone(), |_| 1000);
        });
        assert_eq!(found.len(), 2, "{series}: {found:?}");
    }
}

#[test]
fn a_new_load_is_named_unless_it_has_only_moved() {
    for has_moved in [false, true] {
        let found = lines(|record, id| {
            record.set("write_latency", PAST, |_| 400_000);
            match id {
                1 if has_moved => record.writes(START..PAST.start, "ci", "/ci/", 500, 0),
                2 => record.writes(PAST, "ci", "/ci/", 500, 0),
                _ => {}
            }
        });
        assert_eq!(found[0].contains("; also new writes by the client ci"), !has_moved, "{found:?}");
    }
}

#[test]
fn the_start_of_the_record_is_not_that_of_a_trouble() {
    let troubles = diagnose(healthy(), DEFAULT_SINCE, |record| {
        record.0.recorded_ms.fill(5000);
        record.set("write_latency", 0..STEPS, |_| 400_000);
    });
    assert!(troubles[0].period.ends_with(" or earlier."), "{troubles:#?}");
}

#[test]
fn what_the_two_lines_omit_is_evidence() {
    let brief = |cause: &str| {
        let remedy = "Do this. Or that. Run `gravenctl limit set /a`.".to_owned();
        Trouble::from(Finding { cause: cause.to_owned(), remedy, ..Finding::default() }).brief()
    };
    let first = "m2: \"a. (b\" is down (dial 127.0.0.1:2380: Connection refused (os error 111)).";
    let found = brief(&format!("{first} It matters."));
    assert_eq!(found.cause, "m2: \"a. (b\" is down (Connection refused)");
    assert_eq!(found.remedy, "Do this. Run `gravenctl limit set /a`.");
    assert_eq!(found.evidence, [first, "It matters.", "Or that."]);
    let long = "(\u{e9}\"".repeat(500);
    assert!(brief(&long).cause.chars().count() < 210 && brief(&long).evidence[0] == long);
    assert_eq!(brief("").cause, "");
}

#[test]
fn another_trouble_hides_no_crash_and_no_change() {
    for (kind, text, expected) in
        [("crash", "", "the process was killed"), ("change", "members", "the cluster's members")]
    {
        let found = lines(|record, _| {
            record.set("keys", 100..STEPS, |_| 4);
            record.event(102, kind, text);
        });
        assert!(found[0].contains(&format!("; also {expected}")), "{found:?}");
    }
}

#[test]
fn one_lease_that_only_the_leader_saw_expire_is_named_with_its_keys() {
    for (step, is_named) in [(100, true), (96, false)] {
        let troubles = diagnose(healthy(), DEFAULT_SINCE, |record| {
            let expired = u64::from(record.0.id == 2);
            record.set("keys", 100..STEPS, |_| 4);
            record.set("leases_expired", step..step + 1, |_| expired);
        });
        let brief = troubles[0].brief();
        assert_eq!(brief.cause.contains("while leases expired"), is_named, "{brief:?}");
        assert_eq!(brief.remedy.contains("stopped renewing"), is_named, "{brief:?}");
    }
}

#[test]
fn rejections_name_the_load_that_began_with_them() {
    let found = lines(|record, _| {
        record.set("errors/Put NotFound", PAST, |_| 100);
        record.writes(PAST, "ci", "/ci/", 100, 0);
    });
    assert!(found[0].contains("NotFound; also new writes by the client ci"), "{found:?}");
}

#[test]
fn a_list_of_limits_is_not_cut_to_its_last() {
    let limits = "a3d7d2bad844: keys 5, ab9381badc62: writes 70000";
    let troubles = diagnose(healthy(), DEFAULT_SINCE, |record| {
        record.event(100, "change", "limits");
        record.0.events.last_mut().unwrap().detail = limits.into();
    });
    let brief = troubles[0].brief();
    assert!(brief.cause.contains("keys 5") && brief.cause.contains("70000"), "{brief:?}");
}

#[test]
fn a_short_remedy_keeps_its_precaution() {
    let mut members = healthy();
    let facts = members[0].facts.as_mut().unwrap();
    facts.quota_used_bytes = facts.quota_bytes;
    let details =
        vec![MemberDetails { member_id: 1, temporary_file_system: "tmpfs".into(), ..Default::default() }];
    let observations = Observations { details, ..Default::default() };
    let troubles = Cluster::new(members, Vec::new()).with_observations(observations).troubles(None, &[]);
    let remedies: String = troubles.iter().map(|one| one.brief().remedy).collect();
    assert!(remedies.contains("Save a snapshot") && remedies.contains("ends `undo`"), "{remedies}");
}

#[test]
fn only_the_first_start_explains_a_change_of_users() {
    for (step, is_reported) in [(START + 2, false), (102, true)] {
        let found = lines(|record, _| {
            ["stop", "start"].into_iter().for_each(|kind| record.event(100, kind, ""));
            record.event(step, "change", "auth");
        });
        assert_eq!(found.concat().contains("authentication changed"), is_reported, "{found:?}");
    }
}

fn call(record: &mut Record, steps: Range<usize>, source: &str, sender: &str) {
    record.event(steps.start, "call", "");
    let event = record.0.events.last_mut().unwrap();
    event.detail = sender.into();
    (event.source, event.last_ms) = (source.into(), steps.end as i64 * 5000);
}

#[test]
fn a_change_of_members_just_after_a_start_is_reported_with_its_sender() {
    let found = lines(|record, _| {
        record.event(START + 2, "change", "members");
        call(record, START + 1..START + 1, "MemberRemove OK", "admin");
        call(record, START + 2..START + 2, "MemberRemove PermissionDenied", "guest");
    });
    assert!(found[0].contains("with MemberRemove from admin"), "{found:?}");
}

#[test]
fn a_sender_is_named_only_if_it_is_new_or_alone() {
    for (steps, expected) in [(PAST, "some from new @"), (30..STEPS, "/s) @"), (30..40, ", from old @")] {
        let found = lines(|record, _| {
            record.set("requests/LeaseGrant", PAST, |_| 100);
            call(record, START..STEPS, "LeaseGrant OK", "old");
            call(record, steps.clone(), "LeaseGrant OK", "new");
        });
        assert!(found[0].contains(expected), "{found:?}");
    }
}

#[test]
fn slow_requests_name_a_slow_network_that_ended_before_them() {
    let found = lines(|record, _| {
        record.set("write_latency", 170..STEPS, |_| 400_000);
        record.set("peer_round_trip/2", 170..180, |_| 300_000);
    });
    assert!(found[0].starts_with("slow-requests") && found[0].contains("a round trip to"), "{found:?}");
}

#[test]
fn ordinary_conflicts_and_lock_queues_are_no_finding() {
    for (series, value, findings) in [
        ("unsuccessful/Txn CompareFailed", 100, 0),
        ("unsuccessful/Txn CompareFailed", 400, 1),
        ("lock_waiters", 8, 0),
        ("lock_waiters", 40, 1),
    ] {
        let found = lines(|record, _| {
            record.set("requests/Txn", START..STEPS, |_| 500);
            record.set("requests/Unlock", START..STEPS, |_| 10);
            record.set(series, NOW, |_| value);
        });
        assert_eq!(found.len(), findings, "{series} {found:?}");
    }
}

#[test]
fn a_steady_client_is_not_named_for_what_others_may_have_done() {
    for series in ["deletes", "requests/Authenticate"] {
        let found = lines(|record, _| {
            record.set(series, PAST, |_| 500);
            call(record, START..STEPS, "DeleteRange OK", "steady");
            call(record, START..STEPS, "Authenticate OK", "steady");
            call(record, PAST, "Authenticate InvalidArgument", "other");
        });
        assert!(!found[0].contains("steady"), "{found:?}");
    }
}

#[test]
fn a_later_start_explains_no_change_of_users() {
    let found = lines(|record, _| {
        record.event(100, "change", "auth");
        ["stop", "start"].into_iter().for_each(|kind| record.event(102, kind, ""));
    });
    assert!(found.concat().contains("authentication changed (auth)"), "{found:?}");
}

#[test]
fn a_pause_explains_slow_round_trips() {
    let found = lines(|record, id| match id {
        2 => record.set("paused", NOW, |_| 700_000),
        _ => record.set("peer_round_trip/2", NOW, |_| 400_000),
    });
    assert!(matches!(&found[..], [one] if one.starts_with("member-paused m2")), "{found:?}");
}

#[test]
fn a_busy_host_explains_only_slightly_slower_round_trips() {
    for series in ["cpu_wait", "paused"] {
        for (micros, code) in
            [(30_000, "member-paused"), (120_000, "slow-network"), (400_000, "slow-network")]
        {
            let found = lines(|record, id| {
                record.set(series, NOW, |_| 600_000 + id * 100_000);
                record.set(if id == 2 { "peer_round_trip/1" } else { "peer_round_trip/2" }, NOW, |_| micros);
                record.set("write_latency", NOW, |_| micros);
            });
            assert!(found[0].starts_with(code), "{series} {micros}: {found:?}");
        }
    }
}

#[test]
fn a_limit_of_a_cgroup_is_the_cause_of_its_delays() {
    for (limit, effect, code, text) in [
        ("cpu_throttled/0.5", "paused", "cpu-throttled m2", "quota of 0.5 CPUs"),
        ("io_throttled/wiops=9 on device 8:0", "sync_latency", "io-throttled m2", "wiops=9 on device 8:0"),
    ] {
        let found = lines(|record, id| {
            if id == 2 {
                record.set(limit, PAST, |_| 2_000_000);
                record.set(effect, PAST, |_| 900_000);
            }
        });
        assert!(matches!(&found[..], [one] if one.starts_with(code) && one.contains(text)), "{found:?}");
    }
}

#[test]
fn waits_for_the_cpu_and_later_pauses_are_one_finding() {
    let found = lines(|record, _| {
        record.set("cpu_wait", 150..STEPS, |_| 800_000);
        record.set("paused", NOW, |_| 800_000);
    });
    assert_eq!(found.len(), 1, "{found:?}");
}

#[test]
fn repeated_losses_of_connections_are_counted() {
    let lose = |steps: Range<usize>| {
        lines(|record, id| {
            for peer in if id == 3 { 1..3 } else { 3..4 } {
                record.set(&format!("peer_disconnects/{peer}"), steps.clone(), |_| 1);
            }
        })
    };
    assert_eq!(lose(NOW), ["connections-lost m1, m2: the connection to the member 3 was lost 12 times @188"]);
    assert!(lose(100..102).is_empty());
}

#[test]
fn a_sender_is_named_once() {
    let found = lines(|record, _| {
        record.set("requests/Watch", NOW, |_| 50);
        record.set("watchers", NOW, |n| 50 + n * 50);
        call(record, NOW, "Watch OK", "the client app");
    });
    assert!(found[0].contains("watchers rose") && found[0].matches("client app").count() == 1, "{found:?}");
}

#[test]
fn no_client_is_named_for_keys_that_expired() {
    let found = lines(|record, _| {
        record.set("keys", 100..STEPS, |_| 10);
        record.set("leases_expired", 100..101, |_| 1);
        call(record, 100..100, "DeleteRange OK", "bystander");
    });
    assert!(found[0].contains("expired") && !found[0].contains("bystander"), "{found:?}");
}

#[test]
fn a_client_is_named_for_deletions_only_if_nothing_else_has_deleted() {
    type Plant = fn(&mut Record);
    let cases: [(bool, Plant); 4] = [
        (true, |_| {}),
        (false, |r| r.set("deletes", 100..101, |_| 2)),
        (false, |r| r.set("leases_expired", 101..102, |_| 1)),
        (false, |r| call(r, START..STEPS, "LeaseRevoke OK", "other")),
    ];
    for (is_named, plant) in cases {
        let found = lines(|record, id| {
            record.set("keys", 100..STEPS, |_| 10);
            record.set("requests/Txn", START..STEPS, |_| 5);
            record.set("deletes", 100..101, |_| 1);
            if id == 1 {
                record.set("requests/DeleteRange", 100..101, |_| 1);
                record.writes(100..101, "admin", "/tmp/", 1, 30);
                call(record, 100..100, "DeleteRange OK", "admin");
            }
            plant(record);
        });
        assert_eq!(found.concat().contains("admin"), is_named, "{found:?}");
    }
}

#[test]
fn a_slow_disk_names_only_heavy_new_writes() {
    for (steps, micros, reads, writes, is_named) in [
        (PAST, 90_000, 0, 500, true),
        (PAST, 90_000, 500, 0, false),
        (PAST, 90_000, 0, 20, false),
        (PAST, 12_000, 0, 500, false),
        (START..START + 12, 90_000, 0, 500, false),
    ] {
        let found = lines(|record, _| {
            record.set("sync_latency", steps.clone(), |_| micros);
            record.0.loads.clear();
            record.writes(steps.clone(), "ci", "/ci/", writes, 0);
            record.0.loads.iter_mut().for_each(|load| load.sums.as_mut().unwrap().reads = reads);
        });
        assert_eq!(found[0].contains("client ci"), is_named, "{found:?}");
    }
}

#[test]
fn the_whole_cause_has_one_limit_and_keeps_a_crash() {
    for (words, code, end) in [
        (20, "load-changed", "word; also it happened"),
        (35, "load-changed", "word word"),
        (60, "member-crashed", "word...; also it happened"),
    ] {
        let cause = format!("m1:{}.", " word".repeat(words));
        let mut trouble =
            Trouble::from(Finding { code: "slow-requests".into(), cause, ..Finding::default() });
        let related = format!("m1: it happened, from the client {}", "x".repeat(150));
        trouble.related.push((code.into(), related.clone()));
        let brief = trouble.brief();
        assert!(brief.cause.len() <= 180 && brief.cause.ends_with(end), "{brief:?}");
        assert!(brief.evidence.contains(&related));
    }
}

#[test]
fn a_member_that_sends_its_record_is_not_down() {
    let mut members = healthy();
    (members[2].facts, members[2].error) = (None, "timeout".into());
    let seen = &mut members[0].facts.as_mut().unwrap().peers[1];
    (seen.is_active, seen.url_error) = (false, "timeout".into());
    assert_eq!(summary(&diagnose(members, DEFAULT_SINCE, |_| {})), "Note not-examined");
}

#[test]
fn bursts_and_rare_failures_are_stated_as_such() {
    for (series, count, text) in [
        ("requests/Range", 500, "at 100/s at times"),
        ("requests/Snapshot", 1, ": 4 Snapshot requests arrived @"),
        ("leases_expired", 1, "leases expired at 0.2/s at times"),
        ("unsuccessful/Watch Compacted", 2, "compacted revision at 0.4/s at times"),
        ("puts", 5000, "keys were written at 1,000/s at times"),
    ] {
        let found = lines(|record, _| record.set(series, NOW, |n| if n % 3 == 0 { count } else { 0 }));
        assert!(matches!(&found[..], [one] if one.contains(text)), "{found:?}");
    }
}

#[test]
fn failures_name_the_call_that_can_have_led_to_them() {
    for (step, source, is_named) in
        [(188, "LeaseRevoke OK", true), (100, "LeaseRevoke OK", false), (188, "Compact OK", false)]
    {
        let found = lines(|record, _| {
            record.set("errors/Put NotFound", NOW, |_| 10);
            call(record, NOW, "Put NotFound", "app (requested lease not found)");
            call(record, step..190, source, "admin");
        });
        assert_eq!(found[0].contains("was called, from admin"), is_named, "{found:?}");
    }
    let found = lines(|record, _| {
        record.set("errors/Range OutOfRange", START..STEPS, |_| 10);
        call(record, START..STEPS, "Range OutOfRange", "app (a future revision)");
    });
    assert!(found[0].contains("also a member started"), "{found:?}");
}

#[test]
fn refusals_below_grpc_are_reported_unless_they_are_few() {
    for (source, min, code) in [
        ("Connection Closed", 4, "clients-disconnected"),
        ("Connection Full", 1, "stream-limit"),
        ("HTTP NotFound", 10, "unknown-path"),
    ] {
        let found = |count| {
            lines(|record, _| {
                call(record, NOW, source, "app (why)");
                record.0.events.last_mut().unwrap().count = count;
            })
            .concat()
        };
        assert!(found(min).starts_with(code) && found(min).matches("app (why)").count() == 1);
        assert_eq!(found(min - 1), "");
    }
}

#[test]
fn slow_ranges_are_named_if_they_have_one_sender() {
    for other in ["panel", "app"] {
        let found = lines(|record, _| {
            record.set("read_latency", NOW, |_| 200_000);
            call(record, NOW, "Range Slow", "panel");
            call(record, NOW, "Range Slow", other);
        });
        assert_eq!(found[0].contains("from"), other == "panel", "{found:?}");
    }
}

#[test]
fn late_watchers_name_the_traffic_and_the_larger_values() {
    let found = lines(|record, _| {
        record.set("slow_watchers", NOW, |_| 70);
        record.set("sent_bytes", NOW, |_| 130_000_000);
        record.writes(START..NOW.start, "ci", "/mesh/", 2, 400);
        record.writes(NOW, "ci", "/mesh/", 2, 400_000);
    });
    assert!(["26 MB/s", "heavier writes", "/mesh/"].iter().all(|text| found[0].contains(text)), "{found:?}");
}

#[test]
fn deadlines_point_at_the_client_only_without_slowness() {
    for micros in [2000, 60_000] {
        let troubles = diagnose(healthy(), DEFAULT_SINCE, |record| {
            record.set("errors/Range DeadlineExceeded", NOW, |_| 10);
            record.set("write_latency", NOW, |_| micros);
        });
        assert_eq!(troubles[0].finding.remedy.contains("client's timeout"), micros == 2000);
    }
}

#[test]
fn a_long_line_keeps_the_error_rather_than_its_code() {
    let cause = "m1: the cluster's members changed: the members are m1, m2 (learner), with MemberAdd from the client 127.0.0.1.";
    let mut trouble =
        Trouble::from(Finding { code: "cluster-changed".into(), cause: cause.into(), ..Finding::default() });
    let text =
        "m2: 300 Put requests failed with FailedPrecondition, from app (rpc not supported for learner)";
    trouble.related.push(("requests-rejected".into(), text.into()));
    assert!(trouble.brief().cause.ends_with("failed (rpc not supported for learner)"));
}

#[test]
fn a_load_just_below_its_floor_has_not_ended() {
    let troubles = diagnose(healthy(), DEFAULT_SINCE, |record| {
        record.set("requests/Watch", 180..STEPS, |n| if n < 10 { 16 } else { 13 });
    });
    assert_eq!(troubles[0].until_ms, None);
}
