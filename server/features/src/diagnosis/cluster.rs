//! The input of the rules, and the list of findings that they fill.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use server_base::admin_api::gravenpb::finding::Severity;
use server_base::admin_api::gravenpb::{
    FailedRequests, Finding, MemberDetails, MemberFacts, MemberReport, RecentFacts, RecordedMember,
};

use crate::diagnosis::diagnostic_record::{self, Timeline};
use crate::diagnosis::rules::MIN_SYNCS;
use crate::diagnosis::words::{display_name, duration, names, remedy, sentence};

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

/// What is known about a cluster besides its members' facts.
///
/// A member knows only `details` and `records`. The rest is what `gravenctl` sees as a client.
#[derive(Clone, Debug, Default)]
pub struct Observations {
    /// The first entry of a member counts.
    pub details: Vec<MemberDetails>,
    /// The responses to `record_request`. A record that was not read has only its error.
    pub records: Vec<RecordedMember>,
    /// The same with longer steps, for what began before the last `DEFAULT_SINCE`.
    pub long_records: Vec<RecordedMember>,
    /// How far findings look back.
    pub since: Duration,
    /// The advertised client URLs of the members that reported facts.
    pub client_urls: Vec<ClientUrlCheck>,
    /// By member id. Empty if no comparison was attempted.
    pub data: BTreeMap<u64, Result<DataReading, String>>,
    /// The cluster is the store of Kubernetes, and has never had users.
    pub is_kubernetes_store: bool,
}

/// The result of a request to an advertised client URL.
#[derive(Clone, Debug)]
pub struct ClientUrlCheck {
    /// The member that advertises the URL.
    pub member_id: u64,
    /// As in the member list.
    pub url: String,
    /// The id of the member that responds there, or the error.
    pub responder: Result<u64, String>,
}

/// The hash of a member's keys and history.
#[derive(Clone, Copy, Debug, Default)]
pub struct DataReading {
    /// The compact revision and the last revision of the hash. Only hashes of the same revisions can be compared.
    pub revisions: (i64, i64),
    /// As from `HashKV`.
    pub hash: u32,
    /// The applied index and the store's revision, if the member had nothing to apply during the reading.
    pub idle_at: Option<(u64, i64)>,
}

/// The totals of failed requests, by method and gRPC code.
#[derive(Clone, Debug, Default)]
pub struct FailureCounts(BTreeMap<(String, String), u64>);

impl FailureCounts {
    /// From method, code and total.
    pub fn new<'a>(totals: impl IntoIterator<Item = (&'a str, &'a str, u64)>) -> FailureCounts {
        FailureCounts(
            totals.into_iter().map(|(method, code, total)| ((method.into(), code.into()), total)).collect(),
        )
    }

    /// The failures after the `earlier` reading.
    pub fn since(&self, earlier: &FailureCounts) -> Vec<FailedRequests> {
        let failed = self.0.iter().map(|(key, total)| FailedRequests {
            method: key.0.clone(),
            code: key.1.clone(),
            count: total.saturating_sub(earlier.0.get(key).copied().unwrap_or(0)),
        });
        failed.filter(|failed| failed.count > 0).collect()
    }
}

/// What a diagnosis has covered, as phrases. They contain names from the network.
///
/// It says for which subjects the rules had their input. A rule without input has no finding, which proves nothing.
#[derive(Debug, Default)]
pub struct Coverage {
    /// The subjects that were checked for known causes.
    pub checked: Vec<String>,
    /// The other subjects, each with its reason.
    pub not_checked: Vec<String>,
}

impl Cluster {
    /// What [`Cluster::troubles`] covers with these `ignored` codes.
    pub fn coverage(&self, ignored: &[String]) -> Coverage {
        let (observations, mut coverage) = (&self.observations, Coverage::default());
        coverage.add(self, "the present state", "no response", |_| true);
        if observations.since.is_zero() {
            coverage.not_checked.push("the past (--since 0)".to_owned());
        } else {
            let period = duration(u64::try_from(observations.since.as_micros()).unwrap_or(u64::MAX));
            coverage.add(self, &format!("the last {period}"), "no record was read", |facts| {
                observations.records.iter().any(|one| one.id == facts.member_id && one.error.is_empty())
            });
        }
        coverage.add(self, "the certificates and the disk space", "not reported", |facts| {
            !facts.graven_version.is_empty()
        });
        coverage.add(self, "the disk speed", "too few writes", |facts| recent(facts).syncs >= MIN_SYNCS);
        coverage.add(self, "the settings", "not reported", |facts| {
            self.details(facts.member_id).is_some_and(|details| !details.settings.is_empty())
        });
        coverage.add(self, "the client URLs", "not tried", |facts| {
            observations.client_urls.iter().any(|check| check.member_id == facts.member_id)
        });
        coverage.add(self, "the data", "not compared with another member", |facts| self.is_compared(facts));
        coverage.add(self, "the backup", "no --backup-url", |facts| facts.backup.is_some());
        if !ignored.is_empty() {
            coverage.not_checked.push(format!("{} (--ignore)", ignored.join(", ")));
        }
        coverage.not_checked.push("what clients see, and any cause that doctor does not know".to_owned());
        coverage
    }

    /// Whether another member has a hash of the same revisions.
    fn is_compared(&self, facts: &MemberFacts) -> bool {
        let data = &self.observations.data;
        let Some(Ok(own)) = data.get(&facts.member_id) else { return false };
        data.values().flatten().filter(|reading| reading.revisions == own.revisions).count() > 1
    }
}

impl Coverage {
    /// Names members only if the subject was checked for some and not for others.
    fn add(
        &mut self,
        cluster: &Cluster,
        subject: &str,
        reason: &str,
        has_input: impl Fn(&MemberFacts) -> bool,
    ) {
        let (with, without): (Vec<&MemberReport>, Vec<_>) =
            cluster.members().iter().partition(|member| member.facts.as_ref().is_some_and(&has_input));
        let (silent, without): (Vec<&MemberReport>, Vec<_>) =
            without.into_iter().partition(|member| member.facts.is_none());
        let phrase = |members: &[&MemberReport]| {
            if members.len() == cluster.members().len() {
                subject.to_owned()
            } else {
                format!("{subject} of {}", names(members))
            }
        };
        if !with.is_empty() {
            self.checked.push(phrase(&with));
        }
        for (members, reason) in [(without, reason), (silent, "no response")] {
            if !members.is_empty() {
                self.not_checked.push(format!("{} ({reason})", phrase(&members)));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use server_base::admin_api::gravenpb::RecordedMember;

    use crate::diagnosis::rules::tests::healthy;
    use crate::diagnosis::{Cluster, DEFAULT_SINCE, DataReading, Observations};

    #[test]
    fn a_subject_is_checked_only_for_the_members_that_gave_its_input() {
        let mut members = healthy();
        members[0].facts.as_mut().unwrap().recent = None;
        members[2].facts.as_mut().unwrap().graven_version.clear();
        let record = |id, error: &str| RecordedMember { id, error: error.into(), ..Default::default() };
        let reading = |last| Ok(DataReading { revisions: (0, last), ..DataReading::default() });
        let observations = Observations {
            since: DEFAULT_SINCE,
            records: vec![record(1, ""), record(2, "timeout")],
            data: [(1, reading(9)), (2, reading(8)), (3, reading(9))].into(),
            ..Observations::default()
        };
        let cluster = Cluster::new(members, Vec::new()).with_observations(observations);
        let coverage = cluster.coverage(&["data-at-risk".to_owned()]);
        let checked = [
            "the present state",
            "the last 30 min of m1",
            "the certificates and the disk space of m1, m2",
            "the disk speed of m2, m3",
            "the data of m1, m3",
        ];
        assert_eq!(coverage.checked, checked);
        let not_checked = [
            "the last 30 min of m2, m3 (no record was read)",
            "the certificates and the disk space of m3 (not reported)",
            "the disk speed of m1 (too few writes)",
            "the settings (not reported)",
            "the client URLs (not tried)",
            "the data of m2 (not compared with another member)",
            "the backup (no --backup-url)",
            "data-at-risk (--ignore)",
            "what clients see, and any cause that doctor does not know",
        ];
        assert_eq!(coverage.not_checked, not_checked);
    }

    #[test]
    fn a_silent_member_is_not_given_the_reason_of_the_others() {
        let mut members = healthy();
        members[0].facts.as_mut().unwrap().recent = None;
        members[2].facts = None;
        let mut phrases = Cluster::new(members, Vec::new()).coverage(&[]).not_checked;
        phrases.retain(|phrase| phrase.starts_with("the disk speed"));
        assert_eq!(phrases, ["the disk speed of m1 (too few writes)", "the disk speed of m3 (no response)"]);
    }
}
