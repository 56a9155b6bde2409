//! The rules, by subject. Each subject starts with its thresholds. `codes.rs` lists the codes.

mod availability;
mod cgroups;
mod clients;
mod data;
mod disks;
mod limit_advice;
mod load;
mod load_summary;
#[cfg(test)]
mod observation_tests;
#[cfg(test)]
mod replica_tests;
mod replicas;
mod setup;
mod space;
#[cfg(test)]
pub(crate) mod tests;
mod witness;

use std::collections::BTreeMap;

pub(crate) use disks::MIN_SYNCS;
pub use load_summary::{FIELD_MANAGER, has_large_reads, summarize_loads};
use server_base::admin_api::gravenpb::MemberReport;

use crate::diagnosis::cluster::{Cluster, Findings};
use crate::diagnosis::words::names;

/// Causes come before their effects: a stalled disk makes a member lag, and a runaway writer fills the quota.
pub(crate) fn apply(cluster: &Cluster, findings: &mut Findings) {
    cgroups::apply_to_cgroups(cluster, findings);
    disks::apply(cluster, findings);
    findings.for_each(cluster, |facts| {
        clients::rejected_connections(cluster.details(facts.member_id)?, clients::Port::Peer)
    });
    availability::apply(cluster, findings);
    witness::apply_to_witness(cluster, findings);
    data::apply(cluster, findings);
    replicas::apply(cluster, findings);
    load::apply(cluster, findings);
    space::apply(cluster, findings);
    setup::apply(cluster, findings);
    setup::apply_to_flags(cluster, findings);
    clients::apply(cluster, findings);
    findings.for_each(cluster, |facts| data::at_risk(cluster.details(facts.member_id)?));
}

/// Members that should agree on a value, grouped by the value that they have.
#[derive(Default)]
struct Groups<'a>(BTreeMap<String, Vec<&'a MemberReport>>);

impl<'a> Groups<'a> {
    fn add(&mut self, value: String, member: &'a MemberReport) {
        self.0.entry(value).or_default().push(member);
    }

    fn differ(&self) -> bool {
        self.0.len() > 1
    }

    fn member_count(&self) -> usize {
        self.0.values().map(Vec::len).sum()
    }

    /// The members that disagree with the majority of the voters, or all if there is none.
    fn minority(&self) -> Vec<&'a MemberReport> {
        let voters = |group: &[&MemberReport]| group.iter().filter(|member| !member.is_learner).count();
        let all: usize = self.0.values().map(|group| voters(group)).sum();
        self.0.values().filter(|group| voters(group) * 2 <= all).flatten().copied().collect()
    }

    /// For example `100 on m1, m2; 10 on m3`.
    fn describe(&self) -> String {
        let groups = self.0.iter().map(|(value, members)| format!("{value} on {}", names(members)));
        groups.collect::<Vec<_>>().join("; ")
    }
}
