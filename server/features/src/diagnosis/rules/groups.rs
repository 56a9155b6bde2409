//! Members that should agree on a value, grouped by the value that they have.

use std::collections::BTreeMap;

use server_base::admin_api::gravenpb::MemberReport;

use crate::diagnosis::words::names;

#[derive(Default)]
pub(super) struct Groups<'a>(BTreeMap<String, Vec<&'a MemberReport>>);

impl<'a> Groups<'a> {
    pub(super) fn add(&mut self, value: String, member: &'a MemberReport) {
        self.0.entry(value).or_default().push(member);
    }

    pub(super) fn differ(&self) -> bool {
        self.0.len() > 1
    }

    pub(super) fn member_count(&self) -> usize {
        self.0.values().map(Vec::len).sum()
    }

    /// The members that disagree with the majority of the voters, or all if there is none.
    pub(super) fn minority(&self) -> Vec<&'a MemberReport> {
        let voters = |group: &[&MemberReport]| group.iter().filter(|member| !member.is_learner).count();
        let all: usize = self.0.values().map(|group| voters(group)).sum();
        self.0.values().filter(|group| voters(group) * 2 <= all).flatten().copied().collect()
    }

    /// For example `100 on m1, m2; 10 on m3`.
    pub(super) fn describe(&self) -> String {
        let groups = self.0.iter().map(|(value, members)| format!("{value} on {}", names(members)));
        groups.collect::<Vec<_>>().join("; ")
    }
}
