//! Facts from metrics in Prometheus' text format, under etcd's names and Graven's.

use std::time::Duration;

use base::text::Series;
use server_base::admin_api::gravenpb::witness_view::Problem;
use server_base::admin_api::gravenpb::{
    AlarmFacts, BackupFacts, CertificateFacts, MemberFacts, PeerFacts, ReplicaFacts, WitnessView,
};

use crate::backup::Risk;
use crate::diagnosis::{
    CgroupLimit, Counters, FailureCounts, Overload, ThrottledTimes, add_backup_risk, witness_facts,
};

/// A follower's metrics say that it has a leader, but not which.
const UNKNOWN_LEADER: u64 = u64::MAX;

/// The series of one response to `GET /metrics`.
#[derive(Clone, Debug, Default)]
pub struct Scrape(Vec<Series>);

fn member_id_in(series: &Series, label: &str) -> u64 {
    u64::from_str_radix(series.label(label), 16).unwrap_or(0)
}

fn millis(seconds: f64) -> i64 {
    (seconds * 1000.0) as i64
}

impl Scrape {
    /// Skips invalid lines, and the many series of Go and gRPC, except the results of calls.
    pub fn parse(text: &str) -> Scrape {
        let is_result = |line: &str| line.starts_with("grpc_server_handled_total") && !line.ends_with(" 0");
        let lines = text
            .lines()
            .filter(|line| is_result(line) || !(line.starts_with("grpc_") || line.starts_with("go_")));
        Scrape(lines.filter_map(Series::parse).collect())
    }

    fn all(&self, name: &str) -> impl Iterator<Item = &Series> {
        self.0.iter().filter(move |series| series.name == name)
    }

    fn value(&self, name: &str) -> Option<f64> {
        self.all(name).next().map(|series| series.value)
    }

    /// 0 if it is missing or negative.
    fn count(&self, name: &str) -> u64 {
        self.value(name).unwrap_or(0.0) as u64
    }

    /// The series that are not 0.
    fn set(&self, name: &str) -> impl Iterator<Item = &Series> {
        self.all(name).filter(|series| series.value > 0.0)
    }

    fn label(&self, name: &str, label: &str) -> String {
        self.set(name).next().map_or("", |series| series.label(label)).to_owned()
    }

    /// The ids of all listed members, its own first, each with whether it is known to be a learner.
    pub fn members(&self) -> Vec<(u64, bool)> {
        let own = self.member_id();
        let others = self.set("etcd_network_known_peers").map(|series| member_id_in(series, "Remote"));
        let others = others.filter(|id| *id != own).map(|id| (id, false));
        [(own, self.count("etcd_server_is_learner") > 0)].into_iter().chain(others).collect()
    }

    /// 0 if these are not the metrics of a member.
    pub fn member_id(&self) -> u64 {
        self.set("etcd_server_id").next().map_or(0, |series| member_id_in(series, "server_id"))
    }

    /// etcd compares the length of its file with the quota.
    fn quota_used_bytes(&self) -> u64 {
        self.count_or("graven_quota_used_bytes", "etcd_mvcc_db_total_size_in_bytes")
    }

    /// The value of `name`, or of `fallback` for a member that does not have it.
    fn count_or(&self, name: &str, fallback: &str) -> u64 {
        self.value(name).map_or_else(|| self.count(fallback), |value| value as u64)
    }

    /// The counters from which recent figures follow.
    pub fn counters(&self) -> Counters {
        let mut below = 0;
        let syncs = self.all("etcd_disk_wal_fsync_duration_seconds_bucket").map(|series| {
            let bound = series.label("le").parse().unwrap_or(f64::INFINITY);
            let count = series.value as u64;
            ((bound * 1e6).round() as u64, count.saturating_sub(std::mem::replace(&mut below, count)))
        });
        Counters {
            syncs: syncs.collect(),
            quota_used_bytes: self.quota_used_bytes(),
            revision: self.count("etcd_debugging_mvcc_current_revision"),
            leader_changes: self.count("etcd_server_leader_changes_seen_total"),
            rejected_for_memory: self.count("graven_refused_for_memory_total"),
            rejected_logins: self.count("graven_logins_refused_total"),
            slow_watchers: self.count("etcd_debugging_mvcc_slow_watcher_total"),
        }
    }

    /// The requests that have failed since the member started.
    pub fn failures(&self) -> FailureCounts {
        let failed = self.set("grpc_server_handled_total").filter(|series| series.label("grpc_code") != "OK");
        let overloads = self
            .set("graven_writes_rejected_total")
            .map(|series| (Overload::METHOD, series.label("cause"), series.value as u64));
        FailureCounts::new(
            failed
                .map(|series| (series.label("grpc_method"), series.label("grpc_code"), series.value as u64))
                .chain(overloads),
        )
    }

    /// For how long the limits of the member's cgroups have been used up since it started.
    pub fn throttled_times(&self) -> ThrottledTimes {
        let times = self.all(ThrottledTimes::METRIC).filter_map(|series| {
            let limit = CgroupLimit::from_labels(series.label("resource"), series.label("limit"))?;
            Some((limit, Duration::try_from_secs_f64(series.value).ok()?))
        });
        ThrottledTimes(times.collect())
    }

    /// False if no user or role was ever added.
    pub fn may_have_users(&self) -> bool {
        self.value("etcd_debugging_auth_revision").is_none_or(|revision| revision > 1.0)
    }

    /// The facts that the metrics contain. `time_ms` is the member's time.
    pub fn facts(&self, time_ms: i64) -> MemberFacts {
        let (member_id, is_leader) = (self.member_id(), self.count("etcd_server_is_leader") > 0);
        let time = |name| self.value(name).map_or(0, millis);
        let started_ms = self.value("process_start_time_seconds").map_or(time_ms, millis);
        let stall_ms = time("graven_disk_stall_seconds").max(time("graven_database_stall_seconds"));
        let alarms = self.set("etcd_debugging_server_alarms").map(|series| AlarmFacts {
            member_id: member_id_in(series, "server_id"),
            name: series.label("alarm_type").to_owned(),
        });
        let certificates = self.all("graven_certificate_expiry_seconds").map(|series| CertificateFacts {
            file: series.label("file").to_owned(),
            common_name: series.label("common_name").to_owned(),
            expires_at_ms: millis(series.value),
        });
        let mut facts = MemberFacts {
            member_id,
            graven_version: self.label("graven_build_info", "version"),
            etcd_version: self.label("etcd_server_version", "server_version"),
            cluster_version: self.label("etcd_cluster_version", "cluster_version"),
            time_ms,
            uptime_ms: time_ms.saturating_sub(started_ms).max(0).cast_unsigned(),
            leader: self.leader(),
            commit_index: self.count("etcd_server_proposals_committed_total"),
            applied_index: self.count("etcd_server_proposals_applied_total"),
            peers: self.peers(is_leader),
            alarms: alarms.collect(),
            revision: self.count("etcd_debugging_mvcc_current_revision").cast_signed(),
            compact_revision: self.count("etcd_debugging_mvcc_compact_revision").cast_signed(),
            compacted_at_ms: time("etcd_debugging_mvcc_db_compaction_last"),
            keys: self.count("etcd_debugging_mvcc_keys_total"),
            file_bytes: self.count_or("graven_db_file_bytes", "etcd_mvcc_db_total_size_in_bytes"),
            in_use_bytes: self.count_or("graven_db_in_use_bytes", "etcd_mvcc_db_total_size_in_use_in_bytes"),
            quota_bytes: self.count("etcd_server_quota_backend_bytes"),
            quota_used_bytes: self.quota_used_bytes(),
            stall_ms: stall_ms.max(0).cast_unsigned(),
            corruptions: self
                .count("graven_scrub_damage_total")
                .saturating_add(self.count("graven_log_renewals_total")),
            repaired_at_ms: time("graven_last_repair_seconds"),
            open_files: self.count("process_open_fds"),
            max_open_files: self.count("process_max_fds"),
            watchers: self.count("etcd_debugging_mvcc_watcher_total"),
            certificates: certificates.collect(),
            backup: self.backup(),
            ..MemberFacts::default()
        };
        if let Some(risk) = Risk::from_name(&self.label("graven_backup_at_risk", "file_system")) {
            add_backup_risk(&mut facts, risk);
        }
        facts.witness = self.witness_view().as_ref().map(witness_facts);
        facts.replica = self.value("graven_replica_staleness_seconds").map(|seconds| ReplicaFacts {
            lag_ms: seconds.is_finite().then_some((seconds * 1000.0) as u64),
            is_diverged: self.count("graven_replica_diverged") > 0,
            is_over_quota: (1..facts.quota_used_bytes).contains(&facts.quota_bytes),
        });
        facts
    }

    fn leader(&self) -> u64 {
        match self.count("etcd_server_has_leader") {
            _ if self.count("etcd_server_is_leader") > 0 => self.member_id(),
            0 => 0,
            _ => UNKNOWN_LEADER,
        }
    }

    /// The part of a member's view that its metrics contain. `None` if it has no witness.
    pub fn witness_view(&self) -> Option<WitnessView> {
        let problem = if self.value("graven_witness_reachable")? < 1.0 {
            Problem::Unreachable
        } else if self.count("graven_witness_changed") > 0 {
            // The metrics do not say how the record has changed.
            Problem::Malformed
        } else {
            Problem::None
        };
        Some(WitnessView {
            member_id: self.member_id(),
            responded: true,
            leader: self.leader(),
            is_alone: self.count("graven_witness_alone") > 0,
            waits_for: if self.count("graven_witness_refused") > 0 { UNKNOWN_LEADER } else { 0 },
            revision: self.count("etcd_debugging_mvcc_current_revision").cast_signed(),
            problem: problem.into(),
            problem_text: "the member's log has the reason".to_owned(),
            remedy: "start the other member, or follow the remedy in that log".to_owned(),
            writes: self.count("graven_witness_writes_total"),
            complete_at_ms: self.value("graven_witness_complete_at_seconds").map_or(0, millis),
            ..WitnessView::default()
        })
    }

    fn peers(&self, is_leader: bool) -> Vec<PeerFacts> {
        let peers = self.members().into_iter().skip(1).map(|(id, _)| {
            let is_connected =
                self.set("etcd_network_active_peers").any(|series| member_id_in(series, "Remote") == id);
            let drift =
                self.all("graven_peer_clock_drift_seconds").find(|series| member_id_in(series, "To") == id);
            let clock_drift_ms = drift.map_or(0, |series| millis(series.value));
            PeerFacts {
                id,
                is_connected,
                is_active: is_leader && is_connected,
                clock_drift_ms,
                ..PeerFacts::default()
            }
        });
        peers.collect()
    }

    fn backup(&self) -> Option<BackupFacts> {
        let age = self.value("graven_backup_age_seconds")?;
        Some(BackupFacts {
            is_restorable: age.is_finite(),
            age_ms: if age.is_finite() { (age * 1000.0) as u64 } else { 0 },
            revision: self.count("graven_backup_revision").cast_signed(),
            max_lag_ms: 0,
            failures: self.count("graven_backup_failures_total"),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = r#"# HELP etcd_server_id Server or member ID
etcd_server_id{server_id="a"} 1
etcd_server_is_leader 1
etcd_server_quota_backend_bytes 2.147483648e+09
etcd_network_known_peers{Local="a",Remote="a"} 1
etcd_network_known_peers{Local="a",Remote="b"} 1
etcd_network_known_peers{Local="a",Remote="c"} 0
etcd_network_active_peers{Local="a",Remote="b",} 1 1700000000
etcd_disk_wal_fsync_duration_seconds_bucket{le="0.001"} 3
etcd_disk_wal_fsync_duration_seconds_bucket{le="+Inf"} 5
graven_peer_clock_drift_seconds{To="b"} -2.5
graven_backup_age_seconds +Inf
graven_certificate_expiry_seconds{common_name="é \"x\",y=\"} 1\n",file="a\\b"} 7
"#;

    #[test]
    fn reads_labels_exponents_and_histograms() {
        let scrape = Scrape::parse(TEXT);
        let facts = scrape.facts(0);
        assert_eq!((facts.member_id, facts.leader, facts.quota_bytes), (10, 10, 2 << 30));
        assert_eq!(
            facts.peers,
            [PeerFacts {
                id: 11,
                is_connected: true,
                is_active: true,
                clock_drift_ms: -2500,
                url_error: String::new()
            }]
        );
        assert!(!facts.backup.unwrap().is_restorable);
        let (file, common_name) = ("a\\b".to_owned(), "é \"x\",y=\"} 1\n".to_owned());
        assert_eq!(facts.certificates, [CertificateFacts { file, common_name, expires_at_ms: 7000 }]);
        assert_eq!(scrape.counters().syncs, [(1000, 3), (u64::MAX, 2)]);
    }
}
