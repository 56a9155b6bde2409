//! The rules, by subject. Each file starts with its thresholds. docs/DOCTOR.md lists the codes.

mod availability;
mod clients;
mod data;
mod disks;
mod groups;
mod limit_advice;
mod load;
#[cfg(test)]
mod observation_tests;
#[cfg(test)]
mod replica_tests;
mod replicas;
mod settings;
mod setup;
mod space;
#[cfg(test)]
pub(crate) mod tests;
mod witness;

pub(crate) use disks::MIN_SYNCS;

use crate::diagnosis::cluster::{Cluster, Findings};

/// Causes come before their effects: a stalled disk makes a member lag, and a runaway writer fills the quota.
pub(crate) fn apply(cluster: &Cluster, findings: &mut Findings) {
    disks::apply(cluster, findings);
    findings.for_each(cluster, |facts| {
        clients::rejected_connections(cluster.details(facts.member_id)?, clients::Port::Peer)
    });
    availability::apply(cluster, findings);
    witness::apply(cluster, findings);
    data::apply(cluster, findings);
    replicas::apply(cluster, findings);
    load::apply(cluster, findings);
    space::apply(cluster, findings);
    setup::apply(cluster, findings);
    settings::apply(cluster, findings);
    clients::apply(cluster, findings);
    findings.for_each(cluster, |facts| data::at_risk(cluster.details(facts.member_id)?));
}
