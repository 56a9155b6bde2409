//! Applies all rules to a cluster.

use server_base::admin_api::gravenpb::Finding;
use server_base::admin_api::gravenpb::finding::Severity;

use crate::diagnosis::cluster::{Cluster, Findings};
use crate::diagnosis::migration::{self, EtcdSettings};
use crate::diagnosis::rules;
use crate::diagnosis::troubles::{self, Trouble};

/// The code of the finding that a member states about a snapshot that it sends or receives.
pub const SNAPSHOT_TRANSFER: &str = "snapshot-transfer";

/// Appends one note for each receiver that the findings of members name. Ignores their other findings.
pub fn add_transfers(troubles: &mut Vec<Trouble>, stated: impl IntoIterator<Item = Finding>) {
    for transfer in stated.into_iter().filter(|finding| finding.code == SNAPSHOT_TRANSFER) {
        let is_same = |known: &Finding| known.code == transfer.code && known.members == transfer.members;
        if !troubles.iter().any(|known| is_same(&known.finding)) {
            troubles.push(Finding { severity: Severity::Note.into(), ..transfer }.into());
        }
    }
}

impl Cluster {
    /// The findings, worst first.
    pub fn diagnose(&self) -> Vec<Finding> {
        self.troubles(None, &[]).into_iter().map(|trouble| trouble.finding).collect()
    }

    /// Like [`Cluster::diagnose`], with the obstacles to replacing etcd members by Graven.
    pub fn diagnose_before_migration(&self, settings: &[EtcdSettings]) -> Vec<Finding> {
        self.troubles(Some(settings), &[]).into_iter().map(|trouble| trouble.finding).collect()
    }

    /// The findings with their periods, without those whose codes are `ignored`.
    pub fn troubles(&self, before_migration: Option<&[EtcdSettings]>, ignored: &[String]) -> Vec<Trouble> {
        let mut findings = Findings::default();
        rules::apply(self, &mut findings);
        if let Some(settings) = before_migration {
            migration::apply(self, settings, &mut findings);
        }
        troubles::collect(self, findings, ignored)
    }
}
