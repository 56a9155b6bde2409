//! `graven_replica_*` on a replica, and `graven_learner_*` on a leader that has learners.

use server_base::admin_api::gravenpb::{LearnerLag, ReplicaStatusResponse};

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
            *text += &format!("# HELP {name} {help}\n# TYPE {name} gauge\n");
            text.extend(samples.iter().map(|sample| format!("{name}{sample}\n")));
        }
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
