//! Says for which subjects the rules had their input. A rule without input has no finding, which proves nothing.

use server_base::admin_api::gravenpb::{MemberFacts, MemberReport};

use crate::diagnosis::cluster::{Cluster, recent};
use crate::diagnosis::rules::MIN_SYNCS;
use crate::diagnosis::words::{duration, names};

/// What a diagnosis has covered, as phrases. They contain names from the network.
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
