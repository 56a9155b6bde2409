//! The input of the rules, and the list of findings that they fill.

use std::cmp::Reverse;

use server_base::admin_api::gravenpb::finding::Severity;
use server_base::admin_api::gravenpb::{Finding, MemberDetails, MemberFacts, MemberReport, RecentFacts};

use crate::diagnosis::codes::is_code;
use crate::diagnosis::diagnostic_record::{self, Timeline};
use crate::diagnosis::observations::Observations;
use crate::diagnosis::words::{display_name, names, remedy, sentence};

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
