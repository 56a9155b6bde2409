//! Troubles in the records of three members that have run for a quarter of an hour.

mod claims;

use std::ops::Range;
use std::time::Duration;

use server_base::admin_api::gravenpb::finding::Severity;
use server_base::admin_api::gravenpb::recorded_series::Kind;
use server_base::admin_api::gravenpb::{
    ClientName, FailedRequests, MemberDetails, MemberReport, RecordedEvent, RecordedLoad, RecordedMember,
    RecordedSeries, ReplicaFacts, StartCheck, TrafficSums,
};

use crate::diagnosis::rules::tests::healthy;
use crate::diagnosis::{Cluster, DEFAULT_SINCE, Observations, Trouble};

/// Steps of 5 s since midnight. The members start in step 20, and the last step ends at 00:16:40.
const STEPS: usize = 200;
const START: usize = 20;
/// A minute that ended ten minutes ago, and the last minute.
const PAST: Range<usize> = 68..80;
const NOW: Range<usize> = 188..200;

struct Record(RecordedMember);

impl Record {
    /// Counts are per step.
    fn set(&mut self, series: &str, steps: Range<usize>, value: impl Fn(u64) -> u64) {
        let (name, label) = series.split_once('/').unwrap_or((series, ""));
        self.0.series.sort_by_key(|known| known.name == name && known.label == label);
        if self.0.series.last().is_none_or(|last| last.name != name || last.label != label) {
            let (kind, unit) = match name {
                _ if name.ends_with("latency") || name == "peer_round_trip" => (Kind::Latency, "us"),
                "keys" | "leases" | "watchers" | "connections" => (Kind::Level, ""),
                "peer_unreachable" | "no_leader" | "lock_waiters" | "slow_watchers" => (Kind::Peak, ""),
                "disk_stall" => (Kind::Peak, "us"),
                "paused" | "cpu_wait" | "cpu_throttled" | "io_throttled" => (Kind::Count, "us"),
                "data_bytes" | "disk_free_bytes" => (Kind::Level, "bytes"),
                _ => (Kind::Count, if name.ends_with("bytes") { "bytes" } else { "" }),
            };
            self.0.series.push(RecordedSeries {
                name: name.into(),
                label: label.into(),
                kind: kind.into(),
                unit: unit.into(),
                values: vec![0; STEPS],
                counts: vec![50; STEPS],
                ..RecordedSeries::default()
            });
        }
        let values = &mut self.0.series.last_mut().unwrap().values;
        steps.enumerate().for_each(|(n, step)| values[step] = value(n as u64));
    }

    fn event(&mut self, step: usize, kind: &str, text: &str) {
        let (time_ms, kind, text) = (step as i64 * 5000, kind.into(), String::from(text));
        let source = text.clone();
        self.0.events.push(RecordedEvent {
            time_ms,
            last_ms: time_ms,
            count: 1,
            kind,
            source,
            text,
            ..Default::default()
        });
    }

    fn writes(&mut self, steps: Range<usize>, client: &str, prefix: &str, writes: u64, write_bytes: u64) {
        self.0.loads.extend(steps.map(|step| RecordedLoad {
            step: step as u32,
            prefix: prefix.to_owned().into(),
            client: Some(ClientName { address: client.into(), user: String::new() }),
            sums: Some(TrafficSums { writes, write_bytes, ..TrafficSums::default() }),
        }));
    }

    /// Kills the second member every ten seconds.
    fn crash_loop(&mut self, steps: Range<usize>) {
        let id = self.0.id;
        for step in steps.step_by(2) {
            match id {
                2 => ["crash", "start"].into_iter().for_each(|kind| self.event(step, kind, "")),
                _ => self.event(step, "warning", "peer became inactive"),
            }
        }
    }
}

fn diagnose(members: Vec<MemberReport>, since: Duration, change: impl Fn(&mut Record)) -> Vec<Trouble> {
    Cluster::new(members, Vec::new()).with_observations(recorded(since, change)).troubles(None, &[])
}

fn recorded(since: Duration, change: impl Fn(&mut Record)) -> Observations {
    let record = |id| {
        let recorded_ms = (0..STEPS).map(|step| if step < START { 0 } else { 5000 }).collect();
        let now_ms = STEPS as i64 * 5000;
        let mut record =
            Record(RecordedMember { id, now_ms, step_ms: 5000, recorded_ms, ..Default::default() });
        record.event(START, "start", "");
        record.event(START, "warning", "failed to reach the peer URL");
        record.event(START + 1, "election", "m1 leads");
        for (series, value) in
            [("write_latency", 2000), ("sync_latency", 1000), ("requests/Put", 50), ("keys", 3000)]
        {
            record.set(series, START..STEPS, |n| value + n % 3);
        }
        record.writes(START..STEPS, "app", "/app/", 50, 5000);
        change(&mut record);
        record.0
    };
    Observations { records: (1..=3).map(record).collect(), since, ..Observations::default() }
}

fn summary(troubles: &[Trouble]) -> String {
    troubles
        .iter()
        .map(|one| format!("{:?} {}", one.finding.severity(), one.finding.code))
        .collect::<Vec<_>>()
        .join(", ")
}

/// A member that is frozen again and again may report its facts, and be frozen when its record is requested.
#[test]
fn a_frozen_member_explains_only_its_own_slow_round_trips() {
    for (frozen, expected) in
        [(2, "Warning member-paused"), (3, "Warning member-paused, Warning slow-network")]
    {
        let mut observations = recorded(DEFAULT_SINCE, |record| match record.0.id {
            1 => record.set("peer_round_trip/2", NOW, |_| 400_000),
            id if id == frozen => record.0.error = "timeout".into(),
            _ => {}
        });
        observations.details =
            vec![MemberDetails { member_id: frozen, paused_ms: 20_000, ..Default::default() }];
        let cluster = Cluster::new(healthy(), Vec::new()).with_observations(observations);
        assert_eq!(summary(&cluster.troubles(None, &["no-record".into()])), expected);
    }
}

#[test]
fn each_trouble_is_one_finding_now_and_ten_minutes_later() {
    type Plant = fn(&mut Record, Range<usize>);
    let cases: &[(&str, &str, &str, Plant)] = &[
        ("", "", "", |_, _| {}),
        ("", "", "", |r, _| r.set("requests/Txn", START..START + 3, |_| 15)),
        ("Warning slow-requests", "Note slow-requests", "writes took 400 ms (before: 2.0 ms)", |r, steps| {
            r.set("write_latency", steps, |_| 400_000)
        }),
        ("Note slow-requests", "Note slow-requests", "writes took 30 ms", |r, steps| {
            r.set("write_latency", steps, |_| 30_000)
        }),
        ("Warning slow-network", "Note slow-network", "writes took 400 ms", |r, steps| {
            r.set("peer_round_trip/2", steps.clone(), |_| 400_000);
            r.set("write_latency", steps, |_| 400_000)
        }),
        ("Note slow-requests", "Note slow-requests", "the slowest reads took up to 512 ms", |r, steps| {
            r.set("read_latency", START..STEPS, |_| 5000);
            let p99 = (0..STEPS).map(|step| if steps.contains(&step) { 512_000 } else { 8000 });
            r.0.series.last_mut().unwrap().p99_us = p99.collect();
        }),
        ("Warning member-crashed", "Note member-crashed", "m2: the process was killed", Record::crash_loop),
        (
            "Warning requests-failed",
            "Note requests-failed",
            "120 Txn requests failed with Unavailable",
            |r, steps| r.set("errors/Txn Unavailable", steps, |_| 10),
        ),
        ("Note requests-rejected", "Note requests-rejected", "OutOfRange", |r, steps| {
            r.set("errors/Range OutOfRange", steps, |_| 10)
        }),
        (
            "Warning keys-deleted",
            "Warning keys-deleted",
            "writes by the client admin under \"/registry/\"",
            |r, steps| {
                r.set("keys", steps.start..STEPS, |_| 4);
                r.writes(steps.start..steps.start + 1, "admin", "/registry/", 1, 30);
            },
        ),
        ("Warning resource-leak", "Warning resource-leak", "leases rose from 0 to 30,000", |r, steps| {
            r.set("leases", steps.start..STEPS, |n| 2500 * (n + 1).min(12))
        }),
        (
            "Note load-changed",
            "Note load-changed",
            "writes by the client ci under \"/jobs/\\x60/\"",
            |r, steps| {
                r.set("requests/Put", steps.clone(), |_| 5000);
                r.writes(steps, "ci", "/jobs/`/", 4950, 50_000);
            },
        ),
        ("Note load-changed", "Note load-changed", "24 Defragment requests arrived.", |r, steps| {
            r.set("requests/Defragment", steps, |_| 2)
        }),
        ("Note load-changed", "Note load-changed", "Authenticate requests arrived at 8/s", |r, steps| {
            r.set("requests/Authenticate", steps, |_| 40)
        }),
        ("Note lock-contended", "Note lock-contended", "9 Lock calls waited", |r, steps| {
            r.set("lock_waiters", steps, |_| 9)
        }),
        ("Note requests-unsuccessful", "Note requests-unsuccessful", "revision at 2/s", |r, steps| {
            r.set("unsuccessful/Watch Compacted", steps, |_| 10)
        }),
        ("Warning audit-failing", "Note audit-failing", "120 lines of the audit log", |r, steps| {
            r.set("audit_dropped", steps, |_| 10)
        }),
        ("Note leader-changes", "Note leader-changes", "changed or was lost 12 times", |r, steps| {
            r.set("leader_changes", steps.clone(), |_| 1);
            r.set("write_latency", steps, |_| 30_000)
        }),
        ("", "", "", |r, steps| {
            r.set("leader_changes", steps.start..steps.start + 3, |_| 1);
            r.set("requests/Compact", steps.start..steps.start + 1, |_| 1)
        }),
        ("Note load-changed", "Note load-changed", "Put requests nearly stopped", |r, steps| {
            r.set("requests/Put", steps, |_| 0)
        }),
        ("Note disk-full", "Note disk-full", "Put requests failed with ResourceExhausted", |r, steps| {
            r.set("disk_free_bytes", START..STEPS, |_| 9_000_000_000);
            r.set("disk_free_bytes", steps.clone(), |_| 1);
            r.set("errors/Put ResourceExhausted", steps, |_| 10)
        }),
        ("Note usage-changed", "Note usage-changed", "disk fell from 9.0 GB to 2.0 GB", |r, steps| {
            r.set("disk_free_bytes", START..STEPS, |_| 9_000_000_000);
            r.set("disk_free_bytes", steps, |_| 2_000_000_000)
        }),
        (
            "Note member-complains",
            "Note member-complains",
            "m1, m2, m3: the log has \"a 'new' line\"",
            |r, steps| r.event(steps.start, "warning", "a `new` line"),
        ),
        ("Note setting-changed", "Note setting-changed", "changed --max-txn-ops", |r, steps| {
            r.event(steps.start, "setting", "max-txn-ops");
            r.set("errors/Txn InvalidArgument", steps, |_| 10)
        }),
    ];
    for (now, later, text, plant) in cases {
        for (steps, expected, start) in [(NOW, now, "00:15:40"), (PAST, later, "00:05:40")] {
            let troubles = diagnose(healthy(), DEFAULT_SINCE, |record| plant(record, steps.clone()));
            assert_eq!(summary(&troubles), *expected, "{troubles:#?}");
            let is_stated =
                |one: &Trouble| one.finding.cause.contains(text) && one.finding.cause.contains(start);
            assert!(troubles.iter().all(is_stated), "{text}: {troubles:#?}");
        }
    }
}

#[test]
fn a_trouble_has_its_period_and_leaves_a_shorter_one() {
    let slow = |record: &mut Record| record.set("write_latency", PAST, |_| 400_000);
    let [found] = &diagnose(healthy(), DEFAULT_SINCE, slow)[..] else { panic!("not one finding") };
    assert_eq!((found.since_ms, found.until_ms), (Some(340_000), Some(400_000)));
    assert!(found.finding.cause.ends_with("From 00:05:40 until 00:06:40 UTC (10 min ago)."), "{found:?}");
    assert_eq!(summary(&diagnose(healthy(), Duration::from_secs(540), slow)), "");
}

#[test]
fn a_longer_period_adds_earlier_troubles_and_keeps_the_verdict() {
    let record = |step_ms: u64, slow: Range<usize>| {
        let (now_ms, recorded_ms) = (STEPS as i64 * 60_000, vec![step_ms; STEPS]);
        let start_ms = now_ms - STEPS as i64 * step_ms as i64;
        let mut record =
            Record(RecordedMember { id: 1, now_ms, start_ms, step_ms, recorded_ms, ..Default::default() });
        record.set("write_latency", 0..STEPS, |_| 2000);
        record.set("write_latency", slow, |_| 400_000);
        vec![record.0]
    };
    // The last 25 s are too short to show in the mean of a minute.
    let observations = Observations {
        records: record(5000, 195..STEPS),
        long_records: record(60_000, 100..101),
        since: Duration::from_secs(3 * 3600),
        ..Observations::default()
    };
    let diagnose = |observations| {
        Cluster::new(healthy(), Vec::new()).with_observations(observations).troubles(None, &[])
    };
    let mut unread = observations.clone();
    unread.long_records[0].error = "timeout".into();
    assert!(diagnose(unread).iter().any(|one| one.finding.cause.contains("only the last half hour")));
    let (records, long_records) = (record(5000, 0..190), record(60_000, 100..STEPS));
    let ended = diagnose(Observations { records, long_records, ..observations.clone() });
    assert_eq!(summary(&ended), "Note no-record, Note slow-requests");
    let troubles = diagnose(observations);
    assert_eq!(summary(&troubles), "Warning slow-requests, Note no-record, Note slow-requests");
    assert_eq!(troubles[2].since_ms, Some(6_000_000));
}

#[test]
fn a_rise_within_the_first_load_has_its_own_start() {
    let troubles = diagnose(healthy(), DEFAULT_SINCE, |record| {
        record.set("requests/Range", START + 4..STEPS, |_| 200);
        record.set("requests/Range", NOW, |_| 20_000);
    });
    assert_eq!(troubles.iter().map(|one| one.since_ms).collect::<Vec<_>>(), [Some(940_000), Some(120_000)]);
}

#[test]
fn a_rule_adds_the_cause_to_the_symptoms() {
    let mut members = healthy();
    for member in &mut members {
        member.facts.as_mut().unwrap().recent.as_mut().unwrap().sync_p50_us = 200_000 + member.id * 1000;
    }
    let troubles = diagnose(members, DEFAULT_SINCE, |record| {
        ["sync_latency", "write_latency"].into_iter().for_each(|series| record.set(series, NOW, |_| 200_000));
    });
    assert_eq!(summary(&troubles), "Warning disk-slow");
    let Trouble { finding, since_ms, until_ms, .. } = &troubles[0];
    assert_eq!((&finding.members[..], *since_ms, *until_ms), (&[1, 2, 3][..], Some(940_000), None));
    assert!(
        finding.cause.contains("writes took 200 ms") && finding.remedy.contains("graven-disk"),
        "{finding:?}"
    );
}

#[test]
fn the_distance_of_a_replica_is_no_trouble() {
    let far = |record: &mut Record| {
        let own = ["peer_round_trip/1", "write_latency"];
        for series in if record.0.id == 3 { &own[..] } else { &["peer_round_trip/3"][..] } {
            record.set(series, START..STEPS, |_| 300_000);
        }
    };
    let mut members = healthy();
    assert!(summary(&diagnose(members.clone(), DEFAULT_SINCE, far)).contains("Warning slow-network"));
    members[2].is_learner = true;
    members[2].facts.as_mut().unwrap().replica =
        Some(ReplicaFacts { lag_ms: Some(800), ..Default::default() });
    assert_eq!(summary(&diagnose(members, DEFAULT_SINCE, far)), "Note even-voters");
}

#[test]
fn the_peers_tell_since_when_a_member_is_down() {
    let mut members = healthy();
    (members[2].facts, members[2].error) = (None, "timeout".into());
    for facts in members.iter_mut().filter_map(|member| member.facts.as_mut()) {
        (facts.peers[1].is_connected, facts.peers[1].is_active) = (false, false);
    }
    let troubles = diagnose(members, DEFAULT_SINCE, |record| {
        record.event(188, "clock", "the clock jumped");
        record.event(198, "warning", "failed to reach a peer");
        match record.0.id {
            3 => record.0.error = "timeout".into(),
            // It was back for a moment after an earlier outage.
            _ => record.set("peer_unreachable/3", 140..STEPS, |n| u64::from(!(8..10).contains(&n))),
        }
    });
    assert_eq!(summary(&troubles), "Warning member-down, Note clock-jumped, Note peer-unreachable");
    assert_eq!(troubles[0].since_ms, Some(750_000));
}

#[test]
fn a_steady_load_on_a_young_cluster_is_not_blamed() {
    let troubles = diagnose(healthy(), DEFAULT_SINCE, |record| record.set("keys", START + 6..STEPS, |_| 4));
    assert_eq!(summary(&troubles), "Warning keys-deleted");
    assert!(!troubles[0].finding.cause.contains("/app/"), "{troubles:#?}");
}

#[test]
fn no_client_is_blamed_for_keys_whose_leases_expired() {
    let troubles = diagnose(healthy(), DEFAULT_SINCE, |record| {
        record.set("keys", 100..STEPS, |_| 4);
        record.set("leases_expired", 100..101, |_| 40);
        record.writes(100..101, "bystander", "/pods/", 1, 30);
    });
    assert_eq!(summary(&troubles), "Warning keys-deleted");
    let cause = &troubles[0].finding.cause;
    assert!(cause.contains("leases expired") && !cause.contains("bystander"), "{cause}");
    assert!(troubles[0].finding.remedy.contains("stopped renewing"));
}

#[test]
fn rejections_and_the_change_before_them_are_one_finding() {
    let failed = FailedRequests { method: "Put".into(), code: "PermissionDenied".into(), count: 100 };
    let details = vec![MemberDetails { member_id: 1, failed_requests: vec![failed], ..Default::default() }];
    let mut record = Record(RecordedMember { id: 1, now_ms: 1_000_000, step_ms: 5000, ..Default::default() });
    record.event(195, "change", "auth");
    let observations =
        Observations { details, records: vec![record.0], since: DEFAULT_SINCE, ..Default::default() };
    let troubles = Cluster::new(healthy(), Vec::new()).with_observations(observations).troubles(None, &[]);
    assert_eq!(summary(&troubles), "Warning requests-rejected");
    assert!(troubles[0].brief().cause.contains("; also users, roles or authentication changed"));
}

#[test]
fn a_change_of_users_is_reported_beside_one_of_limits() {
    let troubles = diagnose(healthy(), DEFAULT_SINCE, |record| {
        ["limits", "auth"].into_iter().for_each(|source| record.event(150, "change", source));
    });
    assert_eq!(summary(&troubles), "Note cluster-changed");
    assert!(["limits", "auth"].iter().all(|word| troubles[0].finding.cause.contains(word)), "{troubles:#?}");
}

#[test]
fn a_crash_comes_before_the_setting_that_its_restart_changed() {
    let troubles = diagnose(healthy(), DEFAULT_SINCE, |record| {
        record.event(100, "crash", "");
        record.event(101, "start", "");
        record.event(101, "setting", "quota-backend-bytes");
    });
    assert_eq!(summary(&troubles), "Note member-crashed");
    assert!(troubles[0].finding.cause.contains("changed --quota-backend-bytes"), "{troubles:#?}");
}

#[test]
fn a_crash_quotes_few_log_lines_and_only_their_errors() {
    let troubles = diagnose(healthy(), DEFAULT_SINCE, |record| {
        record.crash_loop(NOW);
        for line in 0..8 {
            record.event(190, "warning", &format!("lost (stream {line})"));
            let event = record.0.events.last_mut().unwrap();
            (event.count, event.last_ms) = (2, event.time_ms + 3000);
            event.detail = "local-member-id=\"2\" peer-id=\"7\" error=\"EOF\" is-active=false".into();
        }
    });
    let Trouble { finding, evidence, .. } = &troubles[0];
    assert_eq!(summary(&troubles), "Warning member-crashed");
    assert!(
        finding.cause.contains(")\" 2 times in 3.0 s (EOF); ") && finding.cause.ends_with("; and 3 more."),
        "{finding:?}"
    );
    assert!(!finding.cause.contains('=') && evidence.iter().any(|text| text.contains(" peer-id=")));
}

#[test]
fn mild_latencies_hide_no_trouble() {
    let noise = |record: &mut Record| {
        for steps in [60..80, 120..126, 150..156] {
            let is_first = steps.start == 60;
            record.set("sync_latency", steps.clone(), |_| if is_first { 11_000 } else { 8000 });
            record.set("write_latency", steps, |_| 20_000);
        }
    };
    type Plant = fn(&mut Record);
    let cases: [(&str, &str, Plant); 4] = [
        ("handshakes-failed", "m1, m2, m3: 24 TLS", |r| r.set("failed_handshakes", PAST, |_| 2)),
        ("slow-network", "took 130 ms (before: 1.0 ms). From 00:05:40", |r| {
            r.set("peer_round_trip/2", START..STEPS, |_| 1000);
            r.set("peer_round_trip/2", 60..68, |_| 25_000);
            r.set("peer_round_trip/2", PAST, |_| 130_000)
        }),
        ("quota-exceeded", "NOSPACE", |r| {
            r.event(68, "change", "NOSPACE on 1");
            let event = r.0.events.last_mut().unwrap();
            (event.source, event.detail) = ("alarms".into(), "active=NOSPACE".into());
        }),
        ("usage-changed", "connections rose from 0 to 830", |r| r.set("connections", 100..110, |_| 830)),
    ];
    for (code, text, plant) in cases {
        let troubles = diagnose(healthy(), DEFAULT_SINCE, |record| {
            noise(record);
            plant(record);
        });
        assert_eq!(summary(&troubles), format!("Note {code}, Note disk-slow"));
        assert!(troubles[0].finding.cause.contains(text), "{troubles:#?}");
    }
}

#[test]
fn a_figure_is_attributed_only_to_the_members_that_had_it() {
    let troubles = diagnose(healthy(), DEFAULT_SINCE, |record| {
        let micros = if record.0.id == 2 { 90_000 } else { 15_000 };
        record.set("sync_latency", PAST, |_| micros);
    });
    assert_eq!((summary(&troubles).as_str(), &troubles[0].finding.members[..]), ("Note disk-slow", &[2][..]));
    let troubles = diagnose(healthy(), DEFAULT_SINCE, |record| {
        let id = record.0.id;
        record.set(&format!("peer_round_trip/{}", id % 3 + 1), PAST, |_| 300_000 + id);
    });
    assert!(troubles[0].finding.cause.starts_with("m3: a round trip to the member 1 "), "{troubles:#?}");
}

#[test]
fn the_ordinary_work_of_a_control_plane_causes_no_warning() {
    let troubles = diagnose(healthy(), DEFAULT_SINCE, |record| {
        // History between compactions.
        record.set("data_bytes", START..STEPS, |n| 10_000_000 + n % 60 * 1_000_000);
        // An installation, and its removal.
        record.set("keys", 100..STEPS, |n| 3000 + 2000 * n.min(10).min(30_u64.saturating_sub(n)));
        record.set("requests/Txn", 100..130, |_| 2000);
        // A restart of the API server.
        record.set("watchers", START..STEPS, |_| 300);
        record.set("watchers", 194..197, |_| 0);
        record.set("errors/Watch Unavailable", 194..195, |_| 300);
        record.set("read_latency", 197..STEPS, |_| 300_000);
        record.event(198, "warning", "apply request took too long");
        record.0.events.last_mut().unwrap().source =
            crate::diagnosis::LogCode::source("a.rs:1", "slow-request");
    });
    assert!(
        !troubles.is_empty() && troubles.iter().all(|one| one.finding.severity() == Severity::Note),
        "{troubles:#?}"
    );
}

#[test]
fn the_next_start_and_a_missing_record_are_reported() {
    let troubles = diagnose(healthy(), Duration::ZERO, |record| {
        record.0.start_checks =
            vec![StartCheck { name: "peer-tls".into(), failed: true, error: "no key".into() }];
    });
    assert_eq!(summary(&troubles), "Warning next-start-fails");
    let late = vec![StartCheck { name: "timeout".into(), ..StartCheck::default() }];
    let troubles = diagnose(healthy(), Duration::ZERO, |record| record.0.start_checks.clone_from(&late));
    assert_eq!(summary(&troubles), "Note not-examined");
    for (version, expected) in [("0.7.0", "Note no-record"), ("", "")] {
        let mut members = healthy();
        members.iter_mut().for_each(|one| one.facts.as_mut().unwrap().graven_version = version.into());
        let unread = |record: &mut Record| {
            record.0 = RecordedMember { id: record.0.id, error: "any".into(), ..RecordedMember::default() };
        };
        assert_eq!(summary(&diagnose(members, DEFAULT_SINCE, unread)), expected);
    }
    let without_record = |record: &mut Record| record.0 = RecordedMember::default();
    assert_eq!(summary(&diagnose(healthy(), Duration::from_secs(3600), without_record)), "Note no-record");
}

/// The remedy for a client that writes 3 MB/s in 30 requests below `prefix`.
fn advice(prefix: &'static str, change: impl Fn(&mut Record)) -> String {
    let mut members = healthy();
    let facts = members[0].facts.as_mut().unwrap();
    facts.recent.as_mut().unwrap().growth_bytes = 90 << 20;
    let load = &mut facts.loads[0];
    (load.prefix, load.client, load.writes, load.write_bytes) = (prefix.into(), "ci".into(), 30, 3_000_000);
    let found = diagnose(members, DEFAULT_SINCE, change).remove(0).finding;
    assert_eq!(found.code, "runaway-writer");
    let command = found.remedy.split('`').find_map(|part| part.strip_prefix("gravenctl limit set "));
    command.unwrap_or("none").to_owned()
}

#[test]
fn a_read_limit_is_advised_unless_it_delays_small_reads_or_other_clients() {
    for (client, reads, bytes_each, is_advised) in
        [("ci", 10, 100, true), ("app", 10, 100, true), ("app", 1, 50_000, false), ("ci", 5000, 1000, false)]
    {
        let mut members = healthy();
        let load = &mut members[0].facts.as_mut().unwrap().loads[0];
        (load.prefix, load.client, load.reads, load.read_bytes) = ("/ci/".into(), "ci".into(), 5, 10_000_000);
        let troubles = diagnose(members, DEFAULT_SINCE, |record| {
            record.writes(160..161, client, "/ci/other/", 0, 0);
            let sums = record.0.loads.last_mut().unwrap().sums.as_mut().unwrap();
            (sums.reads, sums.read_bytes) = (reads, reads * bytes_each);
        });
        let remedy =
            &troubles.iter().find(|one| one.finding.code == "hammering-reader").unwrap().finding.remedy;
        assert_eq!(remedy.contains("limit set /ci/ --read-bytes 1000kB"), is_advised, "{client}: {remedy}");
    }
}

#[test]
fn the_advised_limit_expires_fits_the_harm_and_spares_others() {
    let create = |record: &mut Record| {
        record.set("keys", NOW, |n| 3150 + 150 * n);
        record.set("data_bytes", START..STEPS, |_| 5_000_000);
        record.set("data_bytes", NOW, |n| 20_000_000 + 15_000_000 * n);
    };
    let in_teams = |record: &mut Record| {
        for team in 0..6 {
            record.writes(NOW, "ci", &format!("/registry/configmaps/team-{team}/"), 25, 2_500_000);
        }
        record.writes(NOW, "ci", "/registry/configmaps/kube-system/", 5, 500);
    };
    let found = [
        advice("/registry/configmaps/ci/cache", |_| {}),
        advice("-a '`$\0b", |_| {}),
        advice("/registry/configmaps/ci/", create),
        advice("/registry/configmaps/", in_teams),
        advice("/registry/configmaps/", |record| {
            create(record);
            in_teams(record);
        }),
        // Another client in a quiet namespace is below the rate, but one in a busy namespace would share it.
        advice("/registry/configmaps/", |record| {
            in_teams(record);
            record.writes(160..161, "app", "/registry/configmaps/default/", 1, 100);
        }),
        advice("/registry/configmaps/", |record| {
            in_teams(record);
            record.writes(160..161, "app", "/registry/configmaps/team-1/", 1, 100);
        }),
        // Another client writes there, all namespaces would share one rate, and nodes would fail.
        advice("/app/", |_| {}),
        advice("/app/hot", |_| {}),
        advice("/ci/", |record| record.set("limit_rejections", NOW, |_| 100)),
        advice("hot", |record| record.writes(NOW, "app", "", 1, 100)),
        advice("/ci/", |record| record.0.error = if record.0.id == 3 { "timeout" } else { "" }.into()),
        advice("/registry/configmaps/", |_| {}),
        advice("/registry/leases/ci/lock", |_| {}),
    ];
    let expected = [
        "/registry/configmaps/ci/cache --exact --write-bytes 200kB --for 1h",
        r"--write-bytes 200kB --for 1h -- $'-a\x20\x27\x60\x24'",
        "/registry/configmaps/ci/ --keys 450 --for 1h",
        "/registry/configmaps/ --each child --write-bytes 40kB --yes --for 1h",
        "/registry/configmaps/ --each child --bytes 10MB --yes --for 1h",
        "/registry/configmaps/ --each child --write-bytes 40kB --yes --for 1h",
        "none",
        "none",
        "none",
        "none",
        "none",
        "none",
        "none",
        "none",
    ];
    assert_eq!(found, expected);
}

#[test]
fn the_code_of_an_event_decides_and_not_its_text() {
    let found = |step, kind, source: &str, text, detail: &str| {
        summary(&diagnose(healthy(), Duration::from_secs(3600), |record| {
            record.event(step, kind, text);
            let event = record.0.events.last_mut().unwrap();
            event.source = source.into();
            event.detail = detail.into();
        }))
    };
    for (step, name, text, is_reported) in [
        (START, "event a.rs:1", "the member has a torn index", true),
        (START, "starting", "new words", false),
        (190, "starting", "new words", true),
        (190, "routine", "new words", false),
        (190, "slow-request", "new words", false),
        (190, "event a.rs:1", "the repair took too long", true),
    ] {
        let found = found(step, "warning", &crate::diagnosis::LogCode::source("a.rs:1", name), text, "");
        assert_eq!(found.contains("member-complains"), is_reported, "{name}, {text}: {found}");
    }
    assert!(found(190, "change", "alarms", "new words", "active=CORRUPT,NOSPACE").contains("quota-exceeded"));
    assert!(!found(190, "change", "alarms", "NOSPACE is over", "active=").contains("quota-exceeded"));
}
