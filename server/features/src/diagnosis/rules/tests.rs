//! Each rule on both sides of its threshold. `tests/system/doctor` plants the troubles on real processes.

use server_base::admin_api::gravenpb::finding::Severity;
use server_base::admin_api::gravenpb::{
    AlarmFacts, BackupFacts, CertificateFacts, LoadFacts, MemberFacts, MemberReport, PeerFacts, RecentFacts,
    WatcherFacts,
};

use crate::diagnosis::{Cluster, Endpoint};

const DAY_MS: i64 = 24 * 3600 * 1000;
const NOW_MS: i64 = 20_000 * DAY_MS;

/// Three members under load, of which the first leads.
pub(crate) fn healthy() -> Vec<MemberReport> {
    let member = |id| {
        let peer =
            |other| PeerFacts { id: other, is_connected: true, is_active: id == 1, ..PeerFacts::default() };
        let load = LoadFacts {
            client: "app".into(),
            reads: 90_000,
            read_bytes: 50_000_000,
            writes: 9000,
            ..LoadFacts::default()
        };
        let facts = MemberFacts {
            member_id: id,
            graven_version: "0.3.0".into(),
            time_ms: NOW_MS,
            uptime_ms: 60_000,
            leader: 1,
            peers: (1..=3).filter(|other| *other != id).map(peer).collect(),
            revision: 100_000,
            keys: 50_000,
            quota_bytes: 2 << 30,
            quota_used_bytes: 300 << 20,
            in_use_bytes: 400 << 20,
            recent: Some(RecentFacts {
                window_ms: 30_000,
                syncs: 1000,
                revisions: 1000,
                ..RecentFacts::default()
            }),
            loads: vec![load],
            ..MemberFacts::default()
        };
        let peer_urls = vec![format!("http://m{id}:2380")];
        MemberReport { id, name: format!("m{id}"), peer_urls, facts: Some(facts), ..MemberReport::default() }
    };
    (1..=3).map(member).collect()
}

fn codes(members: Vec<MemberReport>) -> String {
    let findings = Cluster::new(members, Vec::new()).diagnose();
    findings.into_iter().map(|finding| finding.code).collect::<Vec<_>>().join(" ")
}

type Change = fn(&mut MemberFacts, &mut RecentFacts);

fn changed(change: Change) -> Vec<MemberReport> {
    let mut members = healthy();
    for facts in members.iter_mut().filter_map(|member| member.facts.as_mut()) {
        let mut recent = facts.recent.unwrap();
        change(facts, &mut recent);
        facts.recent = Some(recent);
    }
    members
}

fn expiring(days: i64) -> Vec<CertificateFacts> {
    vec![CertificateFacts { expires_at_ms: NOW_MS + days * DAY_MS, ..CertificateFacts::default() }]
}

fn backup(age_ms: u64) -> Option<BackupFacts> {
    Some(BackupFacts { is_restorable: true, age_ms, max_lag_ms: 10_000, ..BackupFacts::default() })
}

fn behind(lag_revisions: u64) -> Vec<WatcherFacts> {
    vec![WatcherFacts { lag_revisions, ..WatcherFacts::default() }]
}

#[test]
fn thresholds() {
    let cases: &[(&str, Change)] = &[
        ("", |_, _| {}),
        ("", |_, r| (r.sync_p50_us, r.sync_p99_us) = (10_000, 900_000)),
        ("", |_, r| (r.sync_p50_us, r.syncs) = (50_000, 9)),
        ("disk-slow", |_, r| r.sync_p50_us = 10_001),
        ("", |f, _| f.stall_ms = 1999),
        ("disk-stalled", |f, _| (f.stall_ms, f.is_lagging) = (2000, true)),
        ("disk-stalled", |_, r| r.stalled_syncs = 1),
        ("", |f, _| (f.disk_bytes, f.disk_free_bytes) = (1 << 40, 1 << 30)),
        ("disk-nearly-full", |f, _| (f.disk_bytes, f.disk_free_bytes) = (1 << 40, 1 << 29)),
        ("disk-full", |f, _| f.is_disk_full = true),
        ("disk-corrupt", |f, _| f.repaired_at_ms = NOW_MS - 1),
        ("", |f, _| f.repaired_at_ms = NOW_MS - DAY_MS),
        ("wrong-passwords", |_, r| r.rejected_logins = 1),
        ("", |_, r| r.leader_changes = 3),
        ("leader-changes", |_, r| r.leader_changes = 4),
        ("no-leader", |f, _| f.leader = 0),
        ("", |_, r| r.growth_bytes = 80 << 20),
        ("", |f, r| r.growth_bytes = if f.member_id == 2 { 90 << 20 } else { 0 }),
        ("fast-growth", |_, r| r.growth_bytes = 90 << 20),
        ("runaway-writer", |f, r| (r.growth_bytes, f.loads[0].write_bytes) = (90 << 20, 1 << 20)),
        ("fast-growth", |f, r| {
            (r.growth_bytes, f.loads[0].write_bytes, f.loads[0].writes) = (90 << 20, 100, 0)
        }),
        ("runaway-writer", |f, r| {
            (r.growth_bytes, r.revisions) = (90 << 20, 100);
            (f.loads[0].write_bytes, f.loads[0].writes) = (100, 10);
        }),
        ("", |_, r| (r.growth_bytes, r.revisions) = (90 << 20, 49)),
        ("hammering-reader", |f, _| f.loads[0].reads = 500),
        ("", |f, r| (f.slow_watchers, r.slow_watchers_ms) = (behind(5000), 4999)),
        ("", |f, r| (f.slow_watchers, r.slow_watchers_ms) = (behind(99), 5000)),
        ("stuck-watcher", |f, r| (f.slow_watchers, r.slow_watchers_ms) = (behind(100), 5000)),
        ("", |f, _| (f.open_files, f.max_open_files) = (268, 400)),
        ("too-many-connections", |f, _| (f.open_files, f.max_open_files) = (269, 400)),
        ("", |f, _| (f.open_files, f.max_open_files, f.graven_version) = (319, 400, String::new())),
        ("", |f, _| f.quota_used_bytes = 1600 << 20),
        ("quota-near", |f, _| f.quota_used_bytes = 1700 << 20),
        ("", |f, r| (f.quota_bytes, r.growth_bytes) = (0, 1 << 40)),
        ("quota-exceeded", |f, _| f.alarms = vec![AlarmFacts { member_id: 9, name: "NOSPACE".into() }]),
        ("data-corrupt", |f, _| f.alarms = vec![AlarmFacts { member_id: 2, name: "CORRUPT".into() }]),
        ("no-compaction", |f, _| f.keys = 25_000),
        ("no-compaction", |f, _| (f.keys, f.in_use_bytes) = (25_000, 50 << 20)),
        ("", |f, _| (f.keys, f.has_auto_compaction) = (10, true)),
        ("", |f, _| (f.keys, f.compact_revision) = (10, 5)),
        ("", |f, _| (f.keys, f.compact_revision, f.compacted_at_ms) = (10, 5, NOW_MS - 300_000)),
        ("no-compaction", |f, _| (f.keys, f.compact_revision, f.compacted_at_ms) = (10, 5, NOW_MS - DAY_MS)),
        ("", |f, _| f.file_bytes = 1 << 30),
        ("fragmented", |f, _| (f.file_bytes, f.graven_version) = (1 << 30, String::new())),
        ("", |f, _| f.certificates = expiring(14)),
        ("certificate-expiring", |f, _| f.certificates = expiring(13)),
        ("certificate-expired disk-slow", |f, r| (f.certificates, r.sync_p50_us) = (expiring(-1), 20_000)),
        ("", |f, _| f.backup = backup(if f.member_id == 2 { 30_000 } else { 90_000 })),
        ("backup-stale", |f, _| f.backup = backup(30_001)),
        ("backup-at-risk", |f, _| {
            f.alarms = vec![AlarmFacts { member_id: 2, name: "BACKUP_ON_OVERLAY".into() }]
        }),
        ("quotas-differ", |f, _| f.quota_bytes *= f.member_id),
        ("versions-differ", |f, _| f.graven_version = f.member_id.to_string()),
    ];
    for (number, (expected, change)) in cases.iter().enumerate() {
        assert_eq!(codes(changed(*change)), *expected, "case {number}");
    }
}

#[test]
fn a_full_disk_is_critical_only_while_writes_are_rejected() {
    let changes: [Change; 2] = [
        |f, _| (f.disk_bytes, f.disk_free_bytes, f.is_disk_full) = (1 << 30, 5 << 20, true),
        |f, _| (f.disk_bytes, f.disk_free_bytes) = (1 << 30, 0),
    ];
    let first = |change| Cluster::new(changed(change), Vec::new()).diagnose().remove(0);
    let found = changes.map(first).map(|found| format!("{:?} {}", found.severity(), found.code));
    assert_eq!(found, ["Critical disk-full", "Warning disk-full"]);
}

/// The third member as the others see it. It reports no facts.
fn third(is_connected: bool, is_active: bool) -> Vec<MemberReport> {
    let mut members = healthy();
    (members[2].facts, members[2].error) = (None, "timeout".into());
    for facts in members.iter_mut().filter_map(|member| member.facts.as_mut()) {
        facts.peers[1] = PeerFacts { id: 3, is_connected, is_active, ..PeerFacts::default() };
    }
    members
}

#[test]
fn the_leader_tells_why_a_member_does_not_respond() {
    assert_eq!(codes(third(false, false)), "member-down");
    assert_eq!(codes(third(true, false)), "member-down");
    assert_eq!(codes(third(false, true)), "wrong-peer-url");
    assert_eq!(codes(third(true, true)), "not-examined");
    for (is_active, expected) in [(true, "wrong-peer-url"), (false, "member-down")] {
        let mut members = third(true, is_active);
        members[1].facts.as_mut().unwrap().peers[1].url_error = "refused".into();
        assert_eq!(codes(members), expected);
    }
}

#[test]
fn a_member_that_is_down_explains_one_unreachable_endpoint() {
    let endpoint = || Endpoint::Unreachable { address: "a".into(), error: "refused".into() };
    let count = |members, endpoints| Cluster::new(members, endpoints).diagnose().len();
    assert_eq!(count(third(false, false), vec![endpoint()]), 1);
    assert_eq!(count(healthy(), vec![endpoint()]), 1);
    assert_eq!(count(third(false, false), vec![endpoint(), endpoint()]), 3);
}

#[test]
fn a_learner_that_receives_a_snapshot_is_critical_only_if_no_member_is_examined() {
    for (members, severity) in [(Vec::new(), Severity::Critical), (healthy(), Severity::Note)] {
        let endpoint = Endpoint::ReceivesSnapshot("a".into());
        let findings = Cluster::new(members, vec![endpoint]).diagnose();
        let found: Vec<_> = findings.iter().map(|found| (found.code.as_str(), found.severity())).collect();
        assert_eq!(found, [("snapshot-transfer", severity)]);
    }
}

#[test]
fn the_clock_that_disagrees_with_the_majority_is_blamed() {
    let members = changed(|f, _| {
        let offset = |id| if id == 2 { -5000 } else { 0 };
        f.peers.iter_mut().for_each(|peer| peer.clock_drift_ms = offset(peer.id) - offset(f.member_id));
    });
    let causes: Vec<_> =
        Cluster::new(members, Vec::new()).diagnose().into_iter().map(|found| found.cause).collect();
    assert_eq!(causes, ["m2: the clock is 5.0 s behind the other members'."]);
}

#[test]
fn an_endpoint_that_closes_connections_points_to_the_limit_of_files() {
    let found = |members| Cluster::new(members, vec![Endpoint::Closing("a".into())]).troubles(None, &[]);
    let brief = found(Vec::new())[0].brief();
    assert!(brief.cause.contains("limit of open files") && brief.remedy.contains("leaks"), "{brief:?}");
    let full = changed(|f, _| (f.open_files, f.max_open_files) = (305, 400));
    for (members, code) in [(full, "too-many-connections"), (third(false, false), "member-down")] {
        assert_eq!(Vec::from_iter(found(members).into_iter().map(|one| one.finding.code)), [code]);
    }
}
