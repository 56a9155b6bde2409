//! The input of the rules, and the list of findings that they fill.

use std::cmp::Reverse;

use server_base::admin_api::gravenpb::finding::Severity;
use server_base::admin_api::gravenpb::{
    AlarmFacts, Finding, MemberDetails, MemberFacts, MemberReport, RecentFacts,
};

use crate::backup::Risk;
use crate::diagnosis::diagnostic_record::{self, Timeline};
use crate::diagnosis::observations::Observations;
use crate::diagnosis::words::{display_name, is_among, names, remedy, sentence};

/// What is known about a cluster.
#[derive(Clone, Debug, Default)]
pub struct Cluster {
    members: Vec<MemberReport>,
    pub(crate) endpoints: Vec<Endpoint>,
    pub(crate) observations: Observations,
}

/// A client endpoint at which something is wrong.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Endpoint {
    /// It does not respond.
    Unreachable {
        /// As the user gave it.
        address: String,
        /// The reason.
        error: String,
    },
    /// It belongs to another cluster.
    Foreign {
        /// As the user gave it.
        address: String,
        /// The id of that cluster.
        cluster_id: u64,
    },
    /// It does not serve metrics, so only its status is known.
    WithoutMetrics {
        /// As the user gave it.
        address: String,
        /// The reason.
        error: String,
    },
    /// It reports only its metrics, because the caller is not authenticated.
    Restricted {
        /// The reason.
        error: String,
    },
    /// This address closes a new connection before the client has sent anything.
    Closing(String),
    /// This address is a learner that serves only its status until a snapshot has arrived.
    ReceivesSnapshot(String),
}

impl Cluster {
    /// Sorts the members by name, and sets `is_leader` and `lag_entries` from their facts.
    pub fn new(mut members: Vec<MemberReport>, endpoints: Vec<Endpoint>) -> Cluster {
        members.sort_by_key(|member| (member.name.is_empty(), member.name.clone(), member.id));
        let facts = || members.iter().filter_map(|member| member.facts.as_ref());
        let newest = facts()
            .filter(|facts| facts.leader != 0)
            .max_by_key(|facts| (facts.term, facts.leader == facts.member_id));
        let leader = newest.map(|facts| facts.leader);
        let of_leader = facts().find(|facts| Some(facts.member_id) == leader).map(|facts| facts.commit_index);
        let commit_index = of_leader.or(facts().map(|facts| facts.commit_index).max()).unwrap_or(0);
        for member in &mut members {
            member.is_leader = Some(member.id) == leader;
            member.lag_entries =
                member.facts.as_ref().map_or(0, |facts| commit_index.saturating_sub(facts.applied_index));
        }
        Cluster { members, endpoints, observations: Observations::default() }
    }

    /// Adds what is known besides the facts.
    pub fn with_observations(self, observations: Observations) -> Cluster {
        Cluster { observations, ..self }
    }

    pub(crate) fn details(&self, id: u64) -> Option<&MemberDetails> {
        self.observations.details.iter().find(|details| details.member_id == id)
    }

    pub(crate) fn timelines(&self) -> Vec<Timeline<'_>> {
        diagnostic_record::timelines(&self.observations.records)
    }

    pub(crate) fn timeline(&self, id: u64) -> Option<Timeline<'_>> {
        self.timelines().into_iter().find(|own| own.record.id == id)
    }

    /// The rows of the table.
    pub fn members(&self) -> &[MemberReport] {
        &self.members
    }

    pub(crate) fn has_witness(&self) -> bool {
        self.examined().any(|(_, facts)| facts.witness.is_some())
    }

    /// The members that reported facts.
    pub(crate) fn examined(&self) -> impl Iterator<Item = (&MemberReport, &MemberFacts)> {
        self.members.iter().filter_map(|member| Some((member, member.facts.as_ref()?)))
    }
}

pub(crate) fn recent(facts: &MemberFacts) -> RecentFacts {
    facts.recent.unwrap_or_default()
}

/// A finding without its members.
pub(crate) struct Problem {
    pub(crate) severity: Severity,
    pub(crate) code: &'static str,
    /// Without the first capital and the final period, so that the members' names can precede it.
    pub(crate) cause: String,
    pub(crate) remedy: String,
}

impl Problem {
    pub(crate) fn new(
        severity: Severity,
        code: &'static str,
        cause: impl Into<String>,
        remedy: impl Into<String>,
    ) -> Problem {
        Problem { severity, code, cause: cause.into(), remedy: remedy.into() }
    }

    /// With the remedy that the same symptom has in the record.
    pub(crate) fn of_symptom(severity: Severity, code: &'static str, cause: impl Into<String>) -> Problem {
        Problem::new(severity, code, cause, remedy(code))
    }

    /// Whether the two differ at most in their figures.
    fn is_like(&self, other: &Problem) -> bool {
        let words = |cause: &str| cause.replace(|letter: char| letter.is_ascii_digit() || letter == '.', "");
        (self.severity, self.code, &self.remedy) == (other.severity, other.code, &other.remedy)
            && words(&self.cause) == words(&other.cause)
    }
}

/// Findings of one severity stay in the order of the rules, which puts causes before their effects.
#[derive(Default)]
pub(crate) struct Findings(Vec<Finding>);

impl Findings {
    /// `members` is empty for a problem of the whole cluster.
    pub(crate) fn add(&mut self, members: &[&MemberReport], problem: Problem) {
        let Problem { severity, code, cause, remedy } = problem;
        debug_assert!(is_code(code), "{code} is missing in CODES");
        let cause = match members {
            [] => sentence(&cause),
            _ => format!("{}: {cause}.", names(members)),
        };
        let members = members.iter().map(|member| member.id).collect();
        self.0.push(Finding { severity: severity.into(), code: code.to_owned(), members, cause, remedy });
    }

    /// Applies a rule to each member that reported facts. Members with the same problem share one finding.
    pub(crate) fn for_each<P: IntoIterator<Item = Problem>>(
        &mut self,
        cluster: &Cluster,
        rule: impl Fn(&MemberFacts) -> P,
    ) {
        self.apply_rule(cluster, &|facts| rule(facts).into_iter().collect());
    }

    /// It is not generic, so that it is not compiled again for each rule.
    fn apply_rule(&mut self, cluster: &Cluster, rule: &dyn Fn(&MemberFacts) -> Vec<Problem>) {
        let mut problems: Vec<(Vec<&MemberReport>, Problem, bool)> = Vec::new();
        for (member, facts) in cluster.examined() {
            for problem in rule(facts) {
                let is_own =
                    |members: &[&MemberReport]| members.last().is_some_and(|last| last.id == member.id);
                let same = problems.iter_mut().find(|(members, known, _)| {
                    known.is_like(&problem) && (!is_own(members) || known.cause == problem.cause)
                });
                match same {
                    Some((members, ..)) if is_own(members) => {}
                    Some((members, known, differs)) => {
                        members.push(member);
                        *differs |= known.cause != problem.cause;
                    }
                    None => problems.push((vec![member], problem, false)),
                }
            }
        }
        for (members, mut problem, differs) in problems {
            if differs {
                problem.cause += &format!(". The figures are those of {}", display_name(members[0]));
            }
            self.add(&members, problem);
        }
    }

    pub(crate) fn sorted(mut self) -> Vec<Finding> {
        self.0.sort_by_key(|finding| Reverse(finding.severity));
        self.0
    }
}

// The risk of a backup's directory, and its encoding in [`MemberFacts`].
//
// A risk is not an alarm: it rejects no request. It is sent in the list of alarms, as `doctor.proto` documents.
// Only these functions know that.

/// Adds the risk to the facts of its member.
pub fn add_backup_risk(facts: &mut MemberFacts, risk: Risk) {
    facts.alarms.push(AlarmFacts { member_id: facts.member_id, name: alarm_name(risk) });
}

/// The risk that a member reports.
pub(crate) fn backup_risk(facts: &MemberFacts) -> Option<Risk> {
    facts.alarms.iter().find_map(|alarm| Risk::ALL.into_iter().find(|risk| alarm_name(*risk) == alarm.name))
}

fn alarm_name(risk: Risk) -> String {
    format!("BACKUP_ON_{}", risk.name().to_uppercase())
}

// The codes of all findings, in the order of docs/DOCTOR.md.

const CODES: &str = "\
    no-quorum no-leader two-clusters election leader-changes leader-lost leader-contact-lost member-down \
    member-not-started member-lagging member-paused cpu-throttled member-crashed member-restarted \
    member-complains next-start-fails snapshot-transfer endpoint-unreachable wrong-peer-url wrong-client-url \
    client-url-unreachable network-partition peer-unreachable connections-lost slow-network data-differs \
    data-corrupt data-at-risk keys-deleted disk-full disk-nearly-full disk-slow disk-stalled io-throttled \
    disk-corrupt quota-exceeded quota-near no-compaction fast-growth fragmented slow-requests load-changed \
    usage-changed checkpoints-behind too-many-writes runaway-writer hammering-reader resource-leak \
    too-many-connections lock-contended requests-failed requests-rejected requests-unsuccessful \
    limit-rejects stuck-watcher slow-clients clients-disconnected stream-limit unknown-path \
    certificate-expired certificate-expiring clients-rejected peers-rejected handshakes-failed \
    wrong-passwords audit-failing settings-differ setting-changed cluster-changed force-new-cluster \
    even-voters versions-differ quotas-differ learner-not-promoted clock-drift clock-jumped backup-stale \
    backup-failing backup-at-risk one-copy witness-refused witness-unreachable witness-changed replica-stale \
    replica-diverged replica-over-quota no-learner-slot not-examined data-not-compared no-metrics \
    metrics-only no-record migration-etcd-version migration-etcd-outdated migration-v2 migration-v2-keys \
    migration-downgrade migration-unknown-member migration-flag migration-flags-unknown migration-learner \
    migration-settings";

/// Whether a finding can have this code.
pub fn is_code(code: &str) -> bool {
    is_among(code, CODES)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::diagnosis::Scrape;

    #[test]
    fn a_risk_in_the_metrics_becomes_the_documented_alarm() {
        for (risk, label, name) in [
            (Risk::Tmpfs, "tmpfs", "BACKUP_ON_TMPFS"),
            (Risk::Overlay, "overlay", "BACKUP_ON_OVERLAY"),
            (Risk::Data, "data", "BACKUP_ON_DATA"),
        ] {
            let id = "etcd_server_id{server_id=\"a\"} 1";
            let text = format!("{id}\ngraven_backup_at_risk{{file_system=\"{label}\"}} 1\n");
            let facts = Scrape::parse(&text).facts(0);
            assert_eq!(facts.alarms, [AlarmFacts { member_id: 10, name: name.to_owned() }]);
            assert_eq!(backup_risk(&facts), Some(risk));
        }
    }

    #[test]
    fn the_manual_lists_the_same_codes() {
        let (_, table) = include_str!("../../../../docs/DOCTOR.md").split_once("## The codes").unwrap();
        let cells = table.lines().filter_map(|row| row.split('|').nth(2));
        let listed = Vec::from_iter(cells.flat_map(|cell| cell.split('`').skip(1).step_by(2)));
        assert_eq!(listed.join(" "), CODES);
    }
}
