//! Clusters with a witness: writes with one copy, a witness that gives no vote, and a member that refuses to lead.

use server_base::admin_api::gravenpb::finding::Severity::{Critical, Warning};
use server_base::admin_api::gravenpb::{MemberFacts, MemberReport};

use crate::diagnosis::WitnessState::{self, Alone, Changed, Refused, Unreachable};
use crate::diagnosis::cluster::{Cluster, Findings, Problem};
use crate::diagnosis::words::names;

pub(super) fn apply_to_witness(cluster: &Cluster, findings: &mut Findings) {
    for (state, code) in
        [(Alone, "one-copy"), (Changed, "witness-changed"), (Unreachable, "witness-unreachable")]
    {
        findings.for_each(cluster, |facts| {
            state.is_in(facts).then(|| Problem::new(Warning, code, state.summary(), state.general_remedy()))
        });
    }
}

fn member_in(cluster: &Cluster, state: WitnessState) -> Option<(&MemberReport, &MemberFacts)> {
    cluster.examined().find(|(_, facts)| state.is_in(facts))
}

/// Explains why no member leads while the voters `down` do not respond.
pub(super) fn without_leader_or_witness(cluster: &Cluster, down: &[&MemberReport], findings: &mut Findings) {
    if let Some((member, facts)) = member_in(cluster, Refused) {
        let (summary, revision) = (Refused.summary(), facts.revision);
        let cause = format!("{summary}. It has the data up to revision {revision}; its log gives the time");
        findings.add(&[member], Problem::new(Critical, "witness-refused", cause, Refused.general_remedy()));
    } else if member_in(cluster, Unreachable).or(member_in(cluster, Changed)).is_some() {
        let cause = "there is no quorum: a member does not respond, and the witness gives no vote. Writes and \
                     linearizable reads fail";
        let remedy = format!(
            "Start or reconnect {}, or make the witness reachable. Only if neither is possible, run \
             `gravenutl witness force --data-dir DIR` on the remaining member's machine. With --dry-run it shows \
             whether the backup has later writes.",
            names(down)
        );
        findings.add(&[], Problem::new(Critical, "no-quorum", cause, remedy));
    } else {
        let cause = "there is no leader, although a member and the witness respond";
        let remedy = "If this outlasts an election, check that member's disk, and read its log.";
        findings.add(&[], Problem::new(Critical, "no-leader", cause, remedy));
    }
}

#[cfg(test)]
mod tests {
    use server_base::admin_api::gravenpb::{Finding, WitnessFacts};

    use super::*;
    use crate::diagnosis::Scrape;
    use crate::diagnosis::rules::tests::healthy;

    /// Two members, of which the second may be down. `states` are those of the first; `None` means no witness.
    fn findings(states: Option<&[WitnessState]>, leader: u64, is_peer_down: bool) -> Vec<Finding> {
        let mut members = healthy();
        members.truncate(2);
        for facts in members.iter_mut().filter_map(|member| member.facts.as_mut()) {
            facts.leader = leader;
            facts.peers.retain(|peer| peer.id != 3 && !is_peer_down);
        }
        members[0].facts.as_mut().unwrap().witness = states.map(|states| WitnessFacts {
            is_alone: states.contains(&Alone),
            is_refused: states.contains(&Refused),
            is_unreachable: states.contains(&Unreachable),
            is_changed: states.contains(&Changed),
        });
        if is_peer_down {
            (members[1].facts, members[1].error) = (None, "refused".to_owned());
        }
        Cluster::new(members, Vec::new()).diagnose()
    }

    #[test]
    fn each_state_has_its_finding_and_no_advice_for_three_members() {
        let cases: [(&[WitnessState], u64, bool, &str, &str); 7] = [
            (&[], 1, false, "", ""),
            (&[Unreachable], 1, false, "witness-unreachable", "--witness"),
            (&[Changed], 1, false, "witness-changed", "witness remove"),
            (&[Alone], 1, true, "member-down one-copy", "member remove 2"),
            (&[], 0, true, "no-leader member-down", "election"),
            (&[Refused], 0, true, "witness-refused", "witness force"),
            (&[Unreachable], 0, true, "no-quorum witness-unreachable", "witness force"),
        ];
        for (states, leader, is_peer_down, codes, remedy) in cases {
            let found = findings(Some(states), leader, is_peer_down);
            assert_eq!(found.iter().map(|one| &one.code[..]).collect::<Vec<_>>().join(" "), codes);
            assert!(found.first().is_none_or(|first| first.remedy.contains(remedy)), "{found:?}");
            assert!(!format!("{found:?}").contains("force-new-cluster"), "{found:?}");
        }
    }

    #[test]
    fn two_members_without_a_witness_are_advised_to_add_one() {
        let found = findings(None, 1, false);
        assert!(
            found[0].code == "even-voters" && found[0].remedy.contains("gravenctl witness add"),
            "{found:?}"
        );
    }

    #[test]
    fn the_metrics_give_the_same_states() {
        let states = |text: &str| {
            let facts = Scrape::parse(text).facts(0);
            let states =
                [Alone, Refused, Unreachable, Changed].into_iter().filter(|state| state.is_in(&facts));
            facts.witness.map(|_| states.collect::<Vec<_>>())
        };
        assert_eq!(states("etcd_server_has_leader 1\n"), None);
        assert_eq!(states("graven_witness_reachable 1\ngraven_witness_alone 1\n"), Some(vec![Alone]));
        assert_eq!(states("graven_witness_reachable 1\ngraven_witness_changed 1\n"), Some(vec![Changed]));
        let text = "graven_witness_reachable 0\ngraven_witness_refused 1\ngraven_witness_complete_at_seconds 61\n\
                    etcd_debugging_mvcc_current_revision 17\n";
        assert_eq!(states(text), Some(vec![Refused, Unreachable]));
        let data = crate::diagnosis::data_of_member(&Scrape::parse(text).witness_view().unwrap());
        assert_eq!(data, "the data up to revision 17, with every write until 1970-01-01 00:01:01 UTC");
    }
}
