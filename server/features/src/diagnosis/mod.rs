//! The rules of `gravenctl doctor` and of the RPC `Diagnose`: pure functions from facts about members to findings.
//!
//! This crate does no I/O and reads no clock. A member collects the facts from its peers, and `gravenctl` also from
//! etcd's metrics ([`Scrape`]). Facts come from the network, so no rule may panic on any figure. A figure that a member
//! does not report is 0, and causes no finding.
//!
//! `diagnostic_record` finds symptoms in what the members have recorded, whatever their cause. `rules` know causes and
//! remedies, and see the present, also of etcd. `troubles` makes one finding of what belongs together, and `brief`
//! shortens it to two lines.
//!
//! Load alone is never a warning. A warning reports harm, such as a quota that will soon be full, and names the load
//! that causes it.

mod backup_risk;
mod brief;
mod cgroup_limits;
mod cluster;
mod codes;
mod counters;
mod coverage;
mod diagnostic_record;
mod migration;
mod observations;
mod peer_probe;
mod rules;
mod scrape;
mod troubles;
mod witness;
mod words;

pub use backup_risk::add_backup_risk;
pub use cgroup_limits::{CgroupLimit, ThrottledTimes};
pub use cluster::{Cluster, Endpoint};
pub use codes::is_code;
pub use counters::Counters;
pub use coverage::Coverage;
pub use diagnostic_record::{DEFAULT_SINCE, LogCode, MAX_SINCE, client_name, record_request};
pub use migration::EtcdSettings;
pub use observations::{ClientUrlCheck, DataReading, FailureCounts, Observations};
pub use peer_probe::{PeerProbe, PeerState};
pub use rules::{FIELD_MANAGER, has_large_reads, summarize_loads};
pub use scrape::Scrape;
use server_base::admin_api::gravenpb::Finding;
use server_base::admin_api::gravenpb::finding::Severity;
pub use troubles::Trouble;
pub use witness::{WitnessState, data_of_member, is_witness_ok, witness_copies, witness_facts};
pub use words::{Overload, age_of_data, display_name, duration, lag_text, replica_facts};

use crate::diagnosis::cluster::Findings;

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
    #[cfg(any(test, feature = "testing"))]
    pub fn diagnose(&self) -> Vec<Finding> {
        self.troubles(None, &[]).into_iter().map(|trouble| trouble.finding).collect()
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
