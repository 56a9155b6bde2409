//! The series of features that not every member uses: backups, limits, replicas and the witness.

use features::backup::{Backup, Health, Risk};
use features::diagnosis::WitnessState::{self, Alone, Changed, Refused, Unreachable};
use server_base::admin_api::gravenpb::{
    LearnerLag, LimitStatus, LimitUsage, ReplicaStatusResponse, WitnessView,
};

use super::{Metrics, declare, render_value};

pub(super) type BackupReader = Box<dyn Fn() -> (Health, Option<Risk>) + Send + Sync>;

impl Metrics {
    /// Reports this backup from now on. A member has at most one.
    pub(crate) fn attach_backup(&self, backup: &Backup) {
        let (health, risk) = (backup.health_reader(), backup.risk_reader());
        self.backup.get_or_init(|| Box::new(move || (health(), risk())));
    }

    /// `None` without `--backup-url`.
    pub(crate) fn backup(&self) -> Option<(Health, Option<Risk>)> {
        self.backup.get().map(|read| read())
    }
}

/// `graven_backup_*`: the state of the continuous backup.
pub(super) fn render_health(health: Health, text: &mut String) {
    let age = health.restorable.map_or("+Inf".to_owned(), |mark| mark.time.age().as_secs_f64().to_string());
    let revision = health.restorable.map_or(0, |mark| mark.revision);
    let families: [(&str, &dyn std::fmt::Display, &str); 9] = [
        ("age_seconds", &age, "Age of the newest state that can be restored."),
        ("revision", &revision, "The newest revision that can be restored."),
        ("healthy", &u8::from(health.is_healthy), "Whether the backup is recent and its store responds."),
        ("is_writer", &u8::from(health.is_writer), "Whether this member writes the backup."),
        ("buffered_bytes", &health.buffered_bytes, "Changes in memory that are not known to be backed up."),
        ("written_bytes_total", &health.written_bytes, "Bytes sent to the backup, after compression."),
        ("checkpoints_total", &health.checkpoints, "Checkpoints written to the backup."),
        ("failures_total", &health.failures, "Rounds of the backup that ended with an error."),
        ("gaps_total", &health.gaps, "Times that the backup restarted after a gap."),
    ];
    for (name, value, help) in families {
        render_value(text, &format!("graven_backup_{name}"), help, value);
    }
}

pub(super) fn render_risk(found: Option<Risk>, text: &mut String) {
    let name = "graven_backup_at_risk";
    let help = "Whether the backup's directory is on a file system that is lost together with the member.";
    declare(text, name, help);
    for risk in Risk::ALL {
        let (label, value) = (risk.name(), u8::from(found == Some(risk)));
        text.push_str(&format!("{name}{{file_system=\"{label}\"}} {value}\n"));
    }
}

/// A name, a help text, and the value for one bound.
type Family = (&'static str, &'static str, fn(&LimitUsage) -> u64);

const FAMILIES: [Family; 3] = [
    ("graven_limit_max", "A bound of a limit.", |usage| usage.bound.unwrap_or_default().max),
    ("graven_limit_used", "The size or the cluster's rate under a bound.", |usage| usage.used),
    ("graven_limit_rejected_total", "Requests that this member rejected for a bound.", |usage| {
        usage.rejected_here
    }),
];

/// The metrics of limits. They name a limit by its id, because the metrics port tells no keys and no users.
pub(crate) fn render_limits(limits: &[LimitStatus], text: &mut String) {
    if limits.is_empty() {
        return;
    }
    for (name, help, value) in FAMILIES {
        declare(text, name, help);
        for LimitStatus { id, usage, .. } in limits {
            for usage in usage {
                let measure = features::limiter::measure_name(usage.bound.unwrap_or_default().measure());
                *text += &format!("{name}{{id=\"{id}\",measure=\"{measure}\"}} {}\n", value(usage));
            }
        }
    }
}

/// `graven_replica_*` on a replica, and `graven_learner_*` on a leader that has learners.
pub(crate) fn render_replicas(status: &ReplicaStatusResponse, text: &mut String) {
    let seconds = |ms: u64| (ms as f64 / 1000.0).to_string();
    let own = |value: String| Vec::from_iter(status.is_replica.then(|| format!(" {value}")));
    let each = |value: &dyn Fn(&LearnerLag) -> String| {
        Vec::from_iter(
            status.learners.iter().map(|lag| format!("{{member=\"{:x}\"}} {}", lag.member_id, value(lag))),
        )
    };
    for (name, help, samples) in [
        (
            "graven_replica_staleness_seconds",
            "This replica has every write that was acknowledged at least this long ago.",
            own(if status.is_staleness_known { seconds(status.staleness_ms) } else { "+Inf".to_owned() }),
        ),
        (
            "graven_replica_diverged",
            "Whether this replica serves no data, because its hash differs.",
            own(u8::from(status.is_diverged).to_string()),
        ),
        (
            "graven_learner_lag_entries",
            "Committed entries that a learner has not acknowledged.",
            each(&|lag| lag.lag_entries.to_string()),
        ),
        (
            "graven_learner_lag_seconds",
            "The age of the oldest committed entry that a learner has not acknowledged.",
            each(&|lag| seconds(lag.lag_ms)),
        ),
    ] {
        if !samples.is_empty() {
            declare(text, name, help);
            text.extend(samples.iter().map(|sample| format!("{name}{sample}\n")));
        }
    }
}

/// `graven_witness_*`: what a member knows of its witness. A member without one has none of these.
pub(crate) fn render_witness(view: &WitnessView, text: &mut String) {
    let states = WitnessState::of(view);
    let gauge = |state| u64::from(states.contains(&state));
    for (name, value, help) in [
        (
            "alone",
            gauge(Alone),
            "Whether this member commits without its peer, so that writes have one copy.",
        ),
        ("reachable", 1 - gauge(Unreachable), "Whether this member can read and write the witness in time."),
        ("changed", gauge(Changed), "Whether this member does not trust the witness's record."),
        (
            "refused",
            gauge(Refused),
            "Whether this member may not lead, because its peer may have later writes.",
        ),
        (
            "complete_at_seconds",
            view.complete_at_ms.max(0).cast_unsigned() / 1000,
            "Without a leader, the last time at which this member is known to have had every write.",
        ),
        ("writes_total", view.writes, "Writes of this member to the witness."),
    ] {
        render_value(text, &format!("graven_witness_{name}"), help, value);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_replicas_and_their_leader_have_series() {
        let samples = |status| {
            let mut text = String::new();
            render_replicas(&status, &mut text);
            text.lines().filter(|line| !line.starts_with('#')).collect::<Vec<_>>().join(", ")
        };
        assert_eq!(samples(ReplicaStatusResponse::default()), "");
        assert_eq!(
            samples(ReplicaStatusResponse { is_replica: true, ..Default::default() }),
            "graven_replica_staleness_seconds +Inf, graven_replica_diverged 0"
        );
        let learners = vec![LearnerLag { member_id: 10, lag_entries: 3, lag_ms: 1500, is_active: false }];
        assert_eq!(
            samples(ReplicaStatusResponse { learners, ..Default::default() }),
            r#"graven_learner_lag_entries{member="a"} 3, graven_learner_lag_seconds{member="a"} 1.5"#
        );
    }
}
