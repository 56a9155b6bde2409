//! All rules on a cluster of one voter and two replicas.

use server_base::admin_api::gravenpb::{
    BackupFacts, Finding, MemberDetails, MemberFacts, MemberReport, ReplicaFacts, Setting,
};

use super::tests::healthy;
use crate::diagnosis::{Cluster, DataReading, Observations, Scrape};

const CURRENT: ReplicaFacts = ReplicaFacts { lag_ms: Some(500), is_diverged: false, is_over_quota: false };

struct Case {
    members: Vec<MemberReport>,
    observations: Observations,
}

impl Case {
    fn facts(&mut self, id: usize) -> &mut MemberFacts {
        self.members[id - 1].facts.as_mut().unwrap()
    }

    fn report(&mut self, id: usize, state: ReplicaFacts) {
        self.facts(id).replica = Some(state);
    }

    fn set_flag(&mut self, flag: &str, value: &str) {
        let settings = vec![Setting { flag: flag.into(), value: value.into() }];
        let details =
            |member_id| MemberDetails { member_id, settings: settings.clone(), ..Default::default() };
        self.observations.details = (1..=3).map(details).collect();
    }

    fn cut_off(&mut self, id: usize) {
        self.facts(id).leader = 0;
        for from in 1..=3 {
            for peer in self.facts(from).peers.iter_mut().filter(|peer| from == id || peer.id == id as u64) {
                peer.is_connected = false;
                peer.is_active = false;
            }
        }
    }

    fn stop(&mut self, id: usize) {
        self.cut_off(id);
        self.members[id - 1].facts = None;
        self.members[id - 1].error = "refused".into();
    }

    fn make_second_a_voter(&mut self) {
        self.members[1].is_learner = false;
        self.facts(2).replica = None;
    }
}

type Change = fn(&mut Case);

fn diagnose(change: Change) -> Vec<Finding> {
    let mut case = Case { members: healthy(), observations: Observations::default() };
    for id in [2, 3] {
        case.members[id - 1].is_learner = true;
        case.facts(id).uptime_ms = 3_000_000;
        case.report(id, CURRENT);
    }
    change(&mut case);
    Cluster::new(case.members, Vec::new()).with_observations(case.observations).diagnose()
}

#[test]
fn a_replicas_troubles_are_its_own() {
    let cases: &[(&str, &str, Change)] = &[
        ("", "", |_| {}),
        ("", "", |c| c.report(3, ReplicaFacts { lag_ms: Some(10_000), ..CURRENT })),
        ("replica-stale [3]", "up to 10 s old", |c| {
            c.report(3, ReplicaFacts { lag_ms: Some(10_001), ..CURRENT })
        }),
        ("", "", |c| {
            c.report(3, ReplicaFacts { lag_ms: Some(15_000), ..CURRENT });
            c.set_flag("election-timeout", "30000");
        }),
        ("replica-stale [3]", "unknown age", |c| c.report(3, ReplicaFacts::default())),
        ("replica-stale [3]", "no leader", |c| {
            c.cut_off(3);
            c.facts(3).is_lagging = true;
        }),
        ("member-down [3], leader-changes []", "quorum is not affected", |c| {
            c.stop(3);
            c.facts(1).recent.as_mut().unwrap().leader_changes = 9;
        }),
        ("no-quorum [], replica-stale [2, 3]", "gravenutl force", |c| {
            c.stop(1);
            (2..=3).for_each(|id| c.facts(id).leader = 0);
        }),
        ("replica-diverged [3]", "", |c| c.report(3, ReplicaFacts { is_diverged: true, ..CURRENT })),
        ("replica-over-quota [3]", "", |c| {
            c.report(3, ReplicaFacts { is_over_quota: true, ..CURRENT });
            c.facts(3).quota_bytes = 1000;
        }),
        ("data-differs [2, 3]", "The voters", |c| {
            let reading = |id: u64| DataReading { hash: u32::from(id == 1), ..DataReading::default() };
            c.observations.data = (1..=3).map(|id| (id, Ok(reading(id)))).collect();
        }),
        ("", "", |c| c.set_flag("max-learners", "3")),
        ("no-learner-slot [2, 3]", "--max-learners=3", |c| c.set_flag("max-learners", "2")),
        ("even-voters []", "Add or remove", Case::make_second_a_voter),
        ("member-down [3], even-voters []", "Add or remove", |c| {
            c.make_second_a_voter();
            c.stop(3);
        }),
    ];
    for (codes, text, change) in cases {
        let findings = diagnose(*change);
        let found: Vec<_> = findings.iter().map(|one| format!("{} {:?}", one.code, one.members)).collect();
        let all = format!("{findings:?}");
        assert_eq!(found.join(", "), *codes, "{all}");
        assert!(all.contains(text) && !all.contains("promote"), "{all}");
    }
}

#[test]
fn only_the_leader_says_where_the_backup_ends() {
    fn stale() -> Option<BackupFacts> {
        let backup = BackupFacts { is_restorable: true, revision: 2, ..BackupFacts::default() };
        Some(BackupFacts { age_ms: 13_000, max_lag_ms: 1000, ..backup })
    }
    const LAST_KNOWN: &str =
        "As last known here, the backup had revision 2 and was current 13 s ago; it may have later writes.";
    let cases: [(&str, Change); 3] = [
        ("The backup is 13 s old, and ends at revision 2.", |c| c.facts(1).backup = stale()),
        (LAST_KNOWN, |c| {
            c.stop(1);
            c.facts(2).backup = stale();
        }),
        (LAST_KNOWN, |c| {
            c.stop(1);
            (2..=3).for_each(|id| c.facts(id).leader = 0);
            c.facts(2).backup = stale();
        }),
    ];
    for (cause, change) in cases {
        let finding = diagnose(change).into_iter().find(|one| one.code == "backup-stale").unwrap();
        assert_eq!(finding.cause, cause);
        assert_eq!(finding.remedy.contains("restore --list"), cause == LAST_KNOWN);
    }
}

#[test]
fn metrics_show_a_replica() {
    let state = |text: &str| Scrape::parse(text).facts(0).replica;
    assert_eq!(state("etcd_server_is_learner 1"), None);
    assert_eq!(state("graven_replica_staleness_seconds 0.5"), Some(CURRENT));
    assert_eq!(
        state("graven_replica_staleness_seconds +Inf\ngraven_replica_diverged 1"),
        Some(ReplicaFacts { is_diverged: true, ..ReplicaFacts::default() })
    );
}

#[test]
fn forcing_is_advised_only_if_the_voters_are_silent() {
    use crate::diagnosis::PeerProbe;

    fn probed(case: &mut Case, probe: PeerProbe) {
        case.stop(1);
        case.members[0].error = probe.to_string();
        case.members[0].set_probe(probe.kind());
        (2..=3).for_each(|id| case.facts(id).leader = 0);
    }
    let cases: [(&str, &str, Change); 3] = [
        ("no voter responds", "gravenutl force", |c| probed(c, PeerProbe::Silent("timeout".into()))),
        ("expired", "certificates", |c| probed(c, PeerProbe::Refused("expired".into()))),
        ("another cluster", "add it again", |c| probed(c, PeerProbe::OtherCluster(8))),
    ];
    for (cause, remedy, change) in cases {
        let findings = diagnose(change);
        let (first, all) = (&findings[0], format!("{findings:?}"));
        assert!(first.cause.to_lowercase().contains(cause) && first.remedy.contains(remedy), "{all}");
        assert_eq!(all.contains("gravenutl force"), remedy == "gravenutl force", "{all}");
        assert_eq!(all.contains("catches up by itself"), cause != "another cluster", "{all}");
    }
}
