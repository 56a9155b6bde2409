//! The rules, by subject. Each file starts with its thresholds, which docs/DOCTOR.md lists too.

mod availability;
mod disks;
mod load;
mod setup;
mod space;
#[cfg(test)]
pub(crate) mod tests;

use crate::cluster::{Cluster, Findings};

/// Causes come before their effects: a stalled disk makes a member lag, and a runaway writer fills the quota.
pub(crate) fn apply(cluster: &Cluster, findings: &mut Findings) {
    disks::apply(cluster, findings);
    availability::apply(cluster, findings);
    load::apply(cluster, findings);
    space::apply(cluster, findings);
    setup::apply(cluster, findings);
}
