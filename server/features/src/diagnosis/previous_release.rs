//! The form in which 0.6.0 reports facts. Only this file knows it, and 0.8.0 no longer needs it.
//!
//! That release has no fields for a replica, a witness or a probe. It lists the first two among the alarms, and begins a
//! member's error with the result of the probe. Without them, its rules and ours would give a pair or a replica the
//! advice for other clusters.

use server_base::admin_api::gravenpb::member_report::Probe;
use server_base::admin_api::gravenpb::{AlarmFacts, MemberFacts, MemberReport, ReplicaFacts, WitnessFacts};

const LAG_PREFIX: &str = "REPLICA_LAG_MS=";

const PROBES: [(&str, Probe); 4] = [
    ("silent: ", Probe::Silent),
    ("name not resolved: ", Probe::Unresolved),
    ("refused: ", Probe::Refused),
    ("a member of another cluster responds", Probe::OtherCluster),
];

/// Repeats the replica and the witness among the alarms, for the peer port.
pub fn add_previous_form(facts: &mut MemberFacts) {
    let (replica, witness) = (facts.replica.unwrap_or_default(), facts.witness.unwrap_or_default());
    let flags = [
        ("REPLICA", facts.replica.is_some()),
        ("REPLICA_DIVERGED", replica.is_diverged),
        ("REPLICA_OVER_QUOTA", replica.is_over_quota),
        ("WITNESS", facts.witness.is_some()),
        ("WITNESS_ALONE", witness.is_alone),
        ("WITNESS_REFUSED", witness.is_refused),
        ("WITNESS_UNREACHABLE", witness.is_unreachable),
        ("WITNESS_CHANGED", witness.is_changed),
    ];
    let names = flags.into_iter().filter(|(_, is_set)| *is_set).map(|(name, _)| name.to_owned());
    let lag = replica.lag_ms.map(|lag_ms| format!("{LAG_PREFIX}{lag_ms}"));
    let member_id = facts.member_id;
    facts.alarms.extend(names.chain(lag).map(|name| AlarmFacts { member_id, name }));
}

/// Moves the replica and the witness from the alarms to their fields.
pub fn read_previous_facts(facts: &mut MemberFacts) {
    let is_fact =
        |alarm: &mut AlarmFacts| ["REPLICA", "WITNESS"].iter().any(|start| alarm.name.starts_with(start));
    let names: Vec<_> = facts.alarms.extract_if(.., is_fact).map(|alarm| alarm.name).collect();
    let has = |wanted: &str| names.iter().any(|name| name == wanted);
    facts.replica = facts.replica.or(has("REPLICA").then(|| ReplicaFacts {
        lag_ms: names.iter().find_map(|name| name.strip_prefix(LAG_PREFIX)?.parse().ok()),
        is_diverged: has("REPLICA_DIVERGED"),
        is_over_quota: has("REPLICA_OVER_QUOTA"),
    }));
    facts.witness = facts.witness.or(has("WITNESS").then(|| WitnessFacts {
        is_alone: has("WITNESS_ALONE"),
        is_refused: has("WITNESS_REFUSED"),
        is_unreachable: has("WITNESS_UNREACHABLE"),
        is_changed: has("WITNESS_CHANGED"),
    }));
}

/// The same, and the probe, for `gravenctl` at a member that is not upgraded yet.
pub fn read_previous_report(report: &mut MemberReport) {
    report.facts.iter_mut().for_each(read_previous_facts);
    if let Some((_, probe)) = PROBES.into_iter().find(|(start, _)| report.error.starts_with(start)) {
        report.set_probe(probe);
    }
}

/// Whether a learner of 0.6.0 has rejected a call because it waits for a snapshot. Only its error says so.
pub fn is_previous_snapshot_error(error: &str) -> bool {
    error.contains("it is receiving the leader's data")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_alarms_of_the_previous_release_are_sent_and_become_fields() {
        let cases = [
            ("NOSPACE", None, None),
            ("NOSPACE REPLICA", Some(ReplicaFacts::default()), None),
            (
                "NOSPACE REPLICA REPLICA_DIVERGED REPLICA_LAG_MS=800",
                Some(ReplicaFacts { lag_ms: Some(800), is_diverged: true, is_over_quota: false }),
                None,
            ),
            (
                "NOSPACE REPLICA REPLICA_OVER_QUOTA",
                Some(ReplicaFacts { is_over_quota: true, ..Default::default() }),
                None,
            ),
            (
                "NOSPACE WITNESS WITNESS_ALONE WITNESS_UNREACHABLE",
                None,
                Some(WitnessFacts { is_alone: true, is_unreachable: true, ..Default::default() }),
            ),
            (
                "NOSPACE WITNESS WITNESS_REFUSED WITNESS_CHANGED",
                None,
                Some(WitnessFacts { is_refused: true, is_changed: true, ..Default::default() }),
            ),
        ];
        for (names, replica, witness) in cases {
            let alarm = |name: &str| AlarmFacts { member_id: 7, name: name.to_owned() };
            let previous = MemberFacts {
                member_id: 7,
                alarms: names.split(' ').map(alarm).collect(),
                ..Default::default()
            };
            let current =
                MemberFacts { alarms: vec![alarm("NOSPACE")], replica, witness, ..previous.clone() };
            let mut sent = current.clone();
            add_previous_form(&mut sent);
            assert_eq!(sent.alarms, previous.alarms);
            for mut received in [sent, previous, current.clone()] {
                read_previous_facts(&mut received);
                assert_eq!(received, current);
            }
        }
    }

    #[test]
    fn the_start_of_an_error_of_the_previous_release_becomes_the_probe() {
        for (error, probe) in [
            ("silent: dial a: Connection refused", Probe::Silent),
            ("name not resolved: dial a: no such host", Probe::Unresolved),
            ("refused: silent: ", Probe::Refused),
            ("a member of another cluster responds at that URL, with the cluster ID 8", Probe::OtherCluster),
            ("i/o timeout", Probe::None),
        ] {
            let mut report = MemberReport { error: error.to_owned(), ..MemberReport::default() };
            read_previous_report(&mut report);
            assert_eq!(report.probe(), probe, "{error}");
        }
    }

    #[test]
    fn a_learner_of_the_previous_release_names_its_snapshot_in_the_error() {
        assert!(is_previous_snapshot_error(
            "etcdserver: this learner is not ready: it is receiving the leader's data; use another member"
        ));
        assert!(!is_previous_snapshot_error("etcdserver: rpc not supported for learner"));
    }
}
