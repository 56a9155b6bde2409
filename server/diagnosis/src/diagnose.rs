//! Applies all rules to a cluster.

use admin_api::gravenpb::Finding;

use crate::cluster::{Cluster, Findings};
use crate::migration::{self, EtcdSettings};
use crate::rules;

impl Cluster {
    /// The findings, worst first.
    pub fn diagnose(&self) -> Vec<Finding> {
        let mut findings = Findings::default();
        rules::apply(self, &mut findings);
        findings.sorted()
    }

    /// Like [`Cluster::diagnose`], with the obstacles to replacing etcd members by Graven.
    pub fn diagnose_before_migration(&self, settings: &[EtcdSettings]) -> Vec<Finding> {
        let mut findings = Findings::default();
        rules::apply(self, &mut findings);
        migration::apply(self, settings, &mut findings);
        findings.sorted()
    }
}
